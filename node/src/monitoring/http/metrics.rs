//! Writes metrics in the Prometheus text format.
//!
//! No client library is used: values are collected for each scrape, and many established metric
//! names have suffixes that OpenMetrics, which those libraries write, does not allow.

use super::{Access, Answer, StatusCode};
use klamm_protocol::collections::SortedMap;
use klamm_sys::latency::{BOUNDS_US, Counted};
use std::fmt::{Display, Write as _};
use std::time::Duration;

pub(in crate::monitoring) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// How a number behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It goes up and down.
    Gauge,
    /// It only grows, until the process ends.
    Counter,
    /// How long something took.
    Histogram,
}

/// Numbers of one name.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    /// How they are called.
    pub name: &'static str,
    /// How they behave.
    pub kind: Kind,
    /// What they mean.
    pub help: &'static str,
    hidden: Hidden,
}

/// What a reader gets in place of the series whose topic, group or certificate it may not describe:
/// one series without those labels.
#[derive(Clone, Copy, Debug)]
pub enum Hidden {
    /// Their sum. This is the default.
    Sum,
    /// Their largest value.
    Max,
    /// Their smallest value.
    Min,
    /// No series.
    Omit,
}

/// The labels that ACLs protect.
const NAME_LABELS: [&str; 3] = ["topic", "consumer_group", "subject"];

impl Family {
    /// Numbers that go up and down.
    #[must_use]
    pub const fn gauge(name: &'static str, help: &'static str) -> Self {
        Self { name, kind: Kind::Gauge, help, hidden: Hidden::Sum }
    }

    /// Numbers that only grow.
    #[must_use]
    pub const fn counter(name: &'static str, help: &'static str) -> Self {
        Self { name, kind: Kind::Counter, help, hidden: Hidden::Sum }
    }

    /// Times.
    #[must_use]
    pub const fn histogram(name: &'static str, help: &'static str) -> Self {
        Self { name, kind: Kind::Histogram, help, hidden: Hidden::Sum }
    }

    /// Chooses what replaces hidden series.
    #[must_use]
    pub const fn if_hidden(self, hidden: Hidden) -> Self {
        Self { hidden, ..self }
    }
}

/// Names and values that tell the numbers of a family apart.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// A page of metrics, in the making. Families stand in the order of their names.
#[derive(Debug, Default)]
pub struct Page(SortedMap<&'static str, Section>);

/// The series of one family.
#[derive(Debug)]
struct Section {
    family: Family,
    /// The lines that every reader gets.
    open: String,
    named: Vec<Named>,
}

/// A series with one of the `NAME_LABELS`.
#[derive(Debug)]
struct Named {
    labels: Vec<(&'static str, String)>,
    value: String,
}

impl Page {
    /// Adds a number.
    pub fn add(&mut self, family: &Family, labels: &[(&'static str, &str)], value: impl Display) {
        let section = self.section(family);
        if labels.iter().any(|(label, _)| NAME_LABELS.contains(label)) {
            let labels =
                labels.iter().map(|(label, value)| (*label, (*value).to_owned())).collect();
            section.named.push(Named { labels, value: value.to_string() });
        } else {
            line(&mut section.open, family.name, "", labels, value);
        }
    }

    /// Adds times.
    pub fn times(&mut self, family: &Family, labels: Labels<'_>, counted: &Counted) {
        let lines = &mut self.section(family).open;
        let bounds =
            BOUNDS_US.iter().map(|bound| seconds(Duration::from_micros(*bound)).to_string());
        let counts = counted.below.iter().chain([&counted.count]);
        for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(counts) {
            let labels: Vec<_> = labels.iter().copied().chain([("le", bound.as_str())]).collect();
            line(lines, family.name, "_bucket", &labels, count);
        }
        line(lines, family.name, "_sum", labels, seconds(counted.sum));
        line(lines, family.name, "_count", labels, counted.count);
    }

    /// The page as this reader may see it.
    #[must_use]
    pub fn answer(&self, access: &Access) -> Answer {
        let mut body = String::new();
        self.0.values().for_each(|section| section.write(&mut body, access));
        Answer { status: StatusCode::OK, content_type: PROMETHEUS, body }
    }

    fn section(&mut self, family: &Family) -> &mut Section {
        self.0.entry(family.name).or_insert_with(|| Section {
            family: *family,
            open: String::new(),
            named: Vec::new(),
        })
    }
}

impl Section {
    fn write(&self, to: &mut String, access: &Access) {
        let Family { name, kind, help, hidden } = self.family;
        let kind = match kind {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
            Kind::Histogram => "histogram",
        };
        write!(to, "# HELP {name} {help}\n# TYPE {name} {kind}\n{}", self.open)
            .expect("a string takes all");
        let mut combined = SortedMap::<Vec<(&str, &str)>, f64>::new();
        for Named { labels, value } in &self.named {
            let mut labels: Vec<(&str, &str)> =
                labels.iter().map(|(label, value)| (*label, value.as_str())).collect();
            if labels.iter().all(|(label, value)| is_visible(label, value, access)) {
                line(to, name, "", &labels, value);
                continue;
            }
            let combine: fn(f64, f64) -> f64 = match hidden {
                Hidden::Sum => |a, b| a + b,
                Hidden::Max => f64::max,
                Hidden::Min => f64::min,
                Hidden::Omit => continue,
            };
            let value = value.parse().expect("every value is a number");
            labels.retain(|(label, _)| !NAME_LABELS.contains(label) && *label != "partition");
            combined
                .entry(labels)
                .and_modify(|known| *known = combine(*known, value))
                .or_insert(value);
        }
        combined.iter().for_each(|(labels, value)| line(to, name, "", labels, value));
    }
}

fn is_visible(label: &str, value: &str, access: &Access) -> bool {
    match label {
        "topic" => access.sees_topic(value),
        "consumer_group" => access.sees_group(value),
        // The subject of a trusted certificate may be the name of a user.
        "subject" => access.sees_cluster(),
        _ => true,
    }
}

/// Seconds as Prometheus wants them.
#[must_use]
pub fn seconds(duration: Duration) -> f64 {
    duration.as_secs_f64()
}

pub(crate) fn line(
    to: &mut String,
    name: &str,
    part: &str,
    labels: Labels<'_>,
    value: impl Display,
) {
    to.push_str(name);
    to.push_str(part);
    for (at, (label, value)) in labels.iter().enumerate() {
        to.push(if at == 0 { '{' } else { ',' });
        to.push_str(label);
        to.push_str("=\"");
        escape(to, value);
        to.push('"');
    }
    let close = if labels.is_empty() { "" } else { "}" };
    writeln!(to, "{close} {value}").expect("a string takes all");
}

fn escape(to: &mut String, value: &str) {
    for c in value.chars() {
        match c {
            '\\' => to.push_str("\\\\"),
            '"' => to.push_str("\\\""),
            '\n' => to.push_str("\\n"),
            c => to.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_sys::latency::Histogram;

    const LAG: Family = Family::gauge("lag", "How far");

    #[test]
    fn a_group_name_cannot_break_the_format() {
        let mut page = Page::default();
        page.add(&LAG, &[("cluster", "a\"b\\c\nd"), ("x", "")], 7);
        page.add(&LAG, &[], 8);
        assert_eq!(
            page.answer(&Access::Unrestricted).body,
            "# HELP lag How far\n# TYPE lag gauge\nlag{cluster=\"a\\\"b\\\\c\\nd\",x=\"\"} 7\nlag \
             8\n"
        );
    }

    #[test]
    fn hidden_series_are_combined_without_their_names() {
        let shown = |hidden| {
            let (mut page, family) = (Page::default(), LAG.if_hidden(hidden));
            page.add(&family, &[("cluster", "a"), ("topic", "t"), ("partition", "0")], 7);
            page.add(&family, &[("cluster", "a"), ("consumer_group", "g")], 2);
            page.answer(&Access::Nothing).body.lines().skip(2).collect::<String>()
        };
        let expected = ["lag{cluster=\"a\"} 9", "lag{cluster=\"a\"} 7", "lag{cluster=\"a\"} 2", ""];
        assert_eq!([Hidden::Sum, Hidden::Max, Hidden::Min, Hidden::Omit].map(shown), expected);
    }

    #[test]
    fn times_are_buckets_sum_and_count() {
        let (mut page, times) = (Page::default(), Histogram::default());
        [200, 9_000_000].map(Duration::from_micros).iter().for_each(|took| times.add(*took));
        page.times(&Family::histogram("took", "How long"), &[("api", "Fetch")], &times.counted());
        let body = page.answer(&Access::Unrestricted).body;
        let lines: Vec<_> = body.lines().collect();
        assert_eq!(
            lines[2..5],
            [
                "took_bucket{api=\"Fetch\",le=\"0.0001\"} 0",
                "took_bucket{api=\"Fetch\",le=\"0.00025\"} 1",
                "took_bucket{api=\"Fetch\",le=\"0.0005\"} 1"
            ]
        );
        assert_eq!(
            lines[15..],
            [
                "took_bucket{api=\"Fetch\",le=\"+Inf\"} 2",
                "took_sum{api=\"Fetch\"} 9.0002",
                "took_count{api=\"Fetch\"} 2"
            ]
        );
    }
}
