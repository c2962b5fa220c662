//! The drawings of a run's page, as SVG: time goes to the right in all of them, at the same scale.

use super::{Done, Name, Times, escaped};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The width of all drawings, and of the words to the left of them.
const WIDTH: u32 = 1200;
const LEFT: u32 = 100;
const LANE: u32 = 16;
const HEIGHT: u32 = 240;
/// Operations that would be drawn within so much of each other are one dot: a page shows a hundred
/// thousand.
const DOT: u32 = 2;
/// Latencies are drawn from 0.1 ms to 100 s, each tenfold as high as the next.
const DECADES: [(&str, f64); 7] = [
    ("0.1 ms", 1e5),
    ("1 ms", 1e6),
    ("10 ms", 1e7),
    ("0.1 s", 1e8),
    ("1 s", 1e9),
    ("10 s", 1e10),
    ("100 s", 1e11),
];
const SECOND: u64 = 1_000_000_000;

/// A lane for each kind of fault.
pub(super) fn faults(times: &Times) -> String {
    let Times { bands, until, .. } = times;
    let kinds: BTreeSet<&str> = bands.iter().map(|band| band.kind.as_str()).collect();
    if kinds.is_empty() {
        return String::new();
    }
    let height = LANE * u32::try_from(kinds.len()).expect("few kinds");
    let mut svg = open("Faults", height);
    for (lane, kind) in kinds.iter().enumerate() {
        let y = LANE * u32::try_from(lane).expect("few kinds");
        let _ = write!(
            svg,
            "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>",
            LEFT - 8,
            y + LANE - 4,
            escaped(kind)
        );
        for band in bands.iter().filter(|band| band.kind == *kind) {
            let (from, wide) =
                (x(band.from, *until), (x(band.until, *until) - x(band.from, *until)).max(1.0));
            let seconds = (band.until - band.from) as f64 / SECOND as f64;
            let title = format!("{} {}, {seconds:.1} s", band.kind, band.what);
            let _ = write!(
                svg,
                "<rect class=\"band\" x=\"{from:.1}\" y=\"{}\" width=\"{wide:.1}\" \
                 height=\"{}\"><title>{}</title></rect>",
                y + 2,
                LANE - 4,
                escaped(&title)
            );
        }
    }
    svg + "</svg>"
}

/// How long each operation took, by when it began.
pub(super) fn latency(done: &[Done], times: &Times) -> String {
    let until = times.until;
    let mut svg = open("Latency", HEIGHT + LANE);
    svg += &shades(times);
    for (label, nanos) in DECADES {
        svg += &level(high(nanos), label);
    }
    svg += &seconds(until);
    for name in Name::ALL {
        let cells: BTreeSet<(u32, u32)> =
            done.iter().filter(|done| done.name == name).map(|done| cell(done, until)).collect();
        let path = cells.iter().fold(String::new(), |mut path, (x, y)| {
            let _ = write!(path, "M{x} {y}h{DOT}");
            path
        });
        let _ = write!(svg, "<path class=\"dots {}\" d=\"{path}\"/>", name.class());
    }
    svg + "</svg>" + &legend()
}

/// How many operations ended in each second.
pub(super) fn rate(done: &[Done], times: &Times) -> String {
    let until = times.until;
    let mut counts: BTreeMap<Name, BTreeMap<u64, u32>> = BTreeMap::new();
    for done in done {
        *counts
            .entry(done.name)
            .or_default()
            .entry((done.began + done.took) / SECOND)
            .or_default() += 1;
    }
    let most = counts.values().flat_map(BTreeMap::values).copied().max().unwrap_or(1);
    let y = |count: u32| f64::from(HEIGHT) * (1.0 - f64::from(count) / f64::from(most));
    let mut svg = open("Operations per second", HEIGHT + LANE);
    svg += &shades(times);
    for count in [0, most / 2, most] {
        svg += &level(y(count), &count.to_string());
    }
    svg += &seconds(until);
    for (name, by_second) in &counts {
        svg += &if matches!(name, Name::Poll | Name::Send) {
            curve(*name, by_second, until, y)
        } else {
            bars(*name, by_second, until, y)
        };
    }
    svg + "</svg>" + &legend()
}

fn curve(name: Name, by_second: &BTreeMap<u64, u32>, until: u64, y: impl Fn(u32) -> f64) -> String {
    let points = (0..until / SECOND).fold(String::new(), |mut points, second| {
        let count = by_second.get(&second).copied().unwrap_or(0);
        let _ = write!(points, "{:.1},{:.1} ", middle(second, until), y(count));
        points
    });
    format!("<polyline class=\"curve {}\" points=\"{points}\"/>", name.class())
}

/// For what is rare.
fn bars(name: Name, by_second: &BTreeMap<u64, u32>, until: u64, y: impl Fn(u32) -> f64) -> String {
    let path = by_second.iter().fold(String::new(), |mut path, (second, count)| {
        let _ = write!(
            path,
            "M{:.1} {HEIGHT}V{:.1}",
            middle(*second, until),
            y(*count).min(f64::from(HEIGHT - 2))
        );
        path
    });
    format!("<path class=\"dots {}\" d=\"{path}\"/>", name.class())
}

fn middle(second: u64, until: u64) -> f64 {
    x((second * SECOND + SECOND / 2).min(until), until)
}

fn open(title: &str, height: u32) -> String {
    format!(
        "<h2>{title}</h2><svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         aria-label=\"{title}\">"
    )
}

fn shades(times: &Times) -> String {
    let mut svg = String::new();
    for band in &times.bands {
        let (from, to) = (x(band.from, times.until), x(band.until, times.until));
        let _ = write!(
            svg,
            "<rect class=\"shade\" x=\"{from:.1}\" y=\"0\" width=\"{:.1}\" height=\"{HEIGHT}\"/>",
            to - from
        );
    }
    if let Some(at) = times.last_phase.map(|at| x(at, times.until)) {
        let _ = write!(
            svg,
            "<path class=\"turn\" d=\"M{at:.1} 0V{HEIGHT}\"/><text x=\"{:.1}\" y=\"11\" \
             text-anchor=\"end\">final reads</text>",
            at - 4.0
        );
    }
    svg
}

fn level(y: f64, label: &str) -> String {
    format!(
        "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{WIDTH}\"/><text x=\"{}\" y=\"{:.1}\" \
         text-anchor=\"end\">{label}</text>",
        LEFT - 8,
        (y + 4.0).max(10.0)
    )
}

/// About ten marks along the time.
fn seconds(until: u64) -> String {
    let step = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600]
        .into_iter()
        .find(|step| until / SECOND / step <= 12)
        .unwrap_or(3600);
    // The last mark would stand half outside.
    let count = (until / SECOND).saturating_sub(step / 3) / step;
    (0..=count).fold(String::new(), |mut svg, nth| {
        let _ = write!(
            svg,
            "<text x=\"{:.1}\" y=\"{}\">{} s</text>",
            x(nth * step * SECOND, until),
            HEIGHT + LANE - 3,
            nth * step
        );
        svg
    })
}

fn legend() -> String {
    let entry = |name: Name| {
        format!(
            "<span><i style=\"background: var(--{})\"></i>{}</span>",
            name.class(),
            name.label()
        )
    };
    let entries: String = Name::ALL.map(entry).concat();
    format!(
        "<p class=\"legend\">{entries}<span><i style=\"background: var(--fault); opacity: \
         0.3\"></i>fault active</span></p>"
    )
}

fn cell(done: &Done, until: u64) -> (u32, u32) {
    let grid = |at: f64| (at.max(0.0) as u32) / DOT * DOT;
    (grid(x(done.began, until)), grid(high(done.took as f64)))
}

fn x(time: u64, until: u64) -> f64 {
    f64::from(LEFT) + f64::from(WIDTH - LEFT) * time as f64 / until as f64
}

fn high(nanos: f64) -> f64 {
    let (low, top) = (DECADES[0].1.log10(), DECADES[DECADES.len() - 1].1.log10());
    f64::from(HEIGHT) * (1.0 - (nanos.max(1.0).log10().clamp(low, top) - low) / (top - low))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::nemesis::Nemesis;
    use clap::ValueEnum as _;

    #[test]
    fn the_name_of_every_fault_fits_left_of_its_lane() {
        // The mean width of a lowercase letter in DejaVu Sans, the widest common font, at the
        // page's 11 px.
        const LETTER: usize = 7;
        for name in Nemesis::value_variants().iter().filter_map(Nemesis::to_possible_value) {
            assert!(name.get_name().len() * LETTER + 8 <= LEFT as usize, "{}", name.get_name());
        }
    }
}
