//! Collects the metrics of one scrape, and hides the series that its reader may not see.

use super::{Access, Answer, StatusCode};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use prometheus::core::Metric as _;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Histogram, TextEncoder};
use std::time::Duration;

pub(in crate::monitoring) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Numbers of one name.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    /// How they are called.
    pub name: &'static str,
    /// How they behave.
    kind: MetricType,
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
        Self { name, kind: MetricType::GAUGE, help, hidden: Hidden::Sum }
    }

    /// Numbers that only grow.
    #[must_use]
    pub const fn counter(name: &'static str, help: &'static str) -> Self {
        Self { name, kind: MetricType::COUNTER, help, hidden: Hidden::Sum }
    }

    /// Times.
    #[must_use]
    pub const fn histogram(name: &'static str, help: &'static str) -> Self {
        Self { name, kind: MetricType::HISTOGRAM, help, hidden: Hidden::Sum }
    }

    /// Chooses what replaces hidden series.
    #[must_use]
    pub const fn if_hidden(self, hidden: Hidden) -> Self {
        Self { hidden, ..self }
    }
}

/// Names and values that tell the numbers of a family apart.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// The value of a series. Prometheus stores each as an `f64`.
pub trait Number: Copy {
    /// The nearest `f64`.
    fn to_f64(self) -> f64;
}

macro_rules! numbers {
    ($($number:ty),*) => {
        $(impl Number for $number {
            fn to_f64(self) -> f64 {
                self as f64
            }
        })*
    };
}

numbers!(u8, u32, u64, usize, i32, i64, f64);

impl Number for Offset {
    fn to_f64(self) -> f64 {
        self.0.to_f64()
    }
}

impl<T: Number> Number for &T {
    fn to_f64(self) -> f64 {
        (*self).to_f64()
    }
}

/// The series of each family, in the order of their names.
#[derive(Debug, Default)]
pub struct Page(SortedMap<&'static str, (Family, Vec<Metric>)>);

impl Page {
    /// Adds a number.
    pub fn add(&mut self, family: &Family, labels: Labels<'_>, value: impl Number) {
        self.push(family, series(labels, value.to_f64()));
    }

    /// Adds times.
    pub fn times(&mut self, family: &Family, labels: Labels<'_>, histogram: &Histogram) {
        let mut series = histogram.metric();
        series.set_label(label_pairs(labels));
        self.push(family, series);
    }

    /// The page as this reader may see it.
    #[must_use]
    pub fn answer(&self, access: &Access) -> Answer {
        let mut body = String::new();
        for (family, all) in self.0.values() {
            let shown = hide(all, family.hidden, access);
            if !shown.is_empty() {
                body += &encode(family.name, family.kind, family.help, shown);
            }
        }
        Answer { status: StatusCode::OK, content_type: PROMETHEUS, body }
    }

    fn push(&mut self, family: &Family, series: Metric) {
        self.0.entry(family.name).or_insert_with(|| (*family, Vec::new())).1.push(series);
    }
}

/// Replaces the series that the reader may not see.
fn hide(all: &[Metric], hidden: Hidden, access: &Access) -> Vec<Metric> {
    let mut shown = Vec::new();
    let mut combined = SortedMap::<Vec<(&str, &str)>, f64>::new();
    for series in all {
        let mut labels: Vec<_> =
            series.get_label().iter().map(|it| (it.name(), it.value())).collect();
        if labels.iter().all(|(label, value)| is_visible(label, value, access)) {
            shown.push(series.clone());
            continue;
        }
        let combine: fn(f64, f64) -> f64 = match hidden {
            Hidden::Sum => |a, b| a + b,
            Hidden::Max => f64::max,
            Hidden::Min => f64::min,
            Hidden::Omit => continue,
        };
        let value = series.get_gauge().get_value();
        labels.retain(|(label, _)| !NAME_LABELS.contains(label) && *label != "partition");
        combined.entry(labels).and_modify(|known| *known = combine(*known, value)).or_insert(value);
    }
    shown.extend(combined.iter().map(|(labels, value)| series(labels, *value)));
    shown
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

/// The text of one series, which takes much less memory than its `Metric`.
pub(crate) fn line(name: &str, labels: Labels<'_>, value: f64) -> String {
    let text = encode(name, MetricType::GAUGE, "", vec![series(labels, value)]);
    let (_type, line) = text.split_once('\n').expect("the type comes first");
    line.to_owned()
}

/// A series for a family of gauges or of counters.
fn series(labels: Labels<'_>, value: f64) -> Metric {
    let (mut gauge, mut counter) = (Gauge::default(), Counter::default());
    gauge.set_value(value);
    counter.set_value(value);
    let mut series = Metric::from_label(label_pairs(labels));
    series.set_gauge(gauge);
    series.set_counter(counter);
    series
}

fn label_pairs(labels: Labels<'_>) -> Vec<LabelPair> {
    let pair = |&(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value.to_owned());
        pair
    };
    labels.iter().map(pair).collect()
}

fn encode(name: &str, kind: MetricType, help: &str, series: Vec<Metric>) -> String {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_field_type(kind);
    family.set_help(help.to_owned());
    family.set_metric(series);
    TextEncoder.encode_to_string(&[family]).expect("the family has a name and a series")
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_sys::latency::histogram;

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
        let (mut page, times) = (Page::default(), histogram());
        [200, 9_000_000]
            .map(Duration::from_micros)
            .iter()
            .for_each(|took| times.observe(seconds(*took)));
        page.times(&Family::histogram("took", "How long"), &[("api", "Fetch")], &times);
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
