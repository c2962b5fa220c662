//! Translates one client's push into Prometheus series. Whatever the client sends, the text is
//! valid and has only names with `PREFIX`.

use super::otlp::{CUMULATIVE, KeyValue, Metric, MetricsData, Number, Scalar};
use crate::monitoring::http::metrics::{Labels, line};
use bytes::Bytes;
use klamm_protocol::collections::{SortedMap, SortedSet};
use prost::{DecodeError, Message as _};

const PREFIX: &str = "kafka_client_";
/// The series of one client, as text.
const CLIENT_BYTES_MAX: usize = 4 << 20;
/// The attributes of a resource, or of a data point.
const ATTRIBUTES_MAX: usize = 16;
/// Longer names and label values are cut.
const CHARS_MAX: usize = 255;

pub(super) struct Series {
    pub(super) name: String,
    pub(super) is_counter: bool,
    pub(super) line: String,
}

#[derive(Debug, PartialEq)]
pub(super) enum Unusable {
    Invalid,
    TooLarge,
}

impl From<DecodeError> for Unusable {
    fn from(_: DecodeError) -> Self {
        Self::Invalid
    }
}

/// `identity` is added to each series, and overrides attributes of the same name. All bytes that
/// are read or formatted are added to `work`.
pub(super) fn translate(
    payload: Bytes,
    identity: Labels<'_>,
    work: &mut usize,
) -> Result<Vec<Series>, Unusable> {
    *work += payload.len();
    let (mut all, mut seen, limit) = (Vec::new(), SortedSet::new(), *work + CLIENT_BYTES_MAX);
    for resource in MetricsData::decode(payload)?.resource_metrics {
        let shared = labels(resource.resource.map(|it| it.attributes).unwrap_or_default());
        for metric in resource.scope_metrics.into_iter().flat_map(|scope| scope.metrics) {
            let Metric { name, gauge, sum } = Metric::decode(metric)?;
            let Some(points) = sum.or(gauge) else { continue };
            let name = format!(
                "{PREFIX}{}",
                sanitize(name.strip_prefix("org.apache.kafka.").unwrap_or(&name))
            );
            let is_counter = points.is_monotonic && points.aggregation_temporality == CUMULATIVE;
            for point in points.data_points {
                let value = match point.value {
                    Some(Number::Double(value)) => value,
                    Some(Number::Int(value)) => value as f64,
                    None => continue,
                };
                let own = labels(point.attributes);
                let attributes =
                    shared.iter().chain(&own).map(|(name, value)| (name.as_str(), value.as_str()));
                let mut merged = SortedMap::new();
                merged.extend(
                    attributes
                        .chain(identity.iter().copied())
                        .filter(|(_, value)| !value.is_empty()),
                );
                let text = line(&name, &merged.into_iter().collect::<Vec<_>>(), value);
                *work += text.len();
                if *work > limit {
                    return Err(Unusable::TooLarge);
                }
                let (series, _value) = text.rsplit_once(' ').expect("the value comes last");
                if seen.insert(series.to_owned()) {
                    all.push(Series { name: name.clone(), is_counter, line: text });
                }
            }
        }
    }
    Ok(all)
}

fn labels(attributes: Vec<KeyValue>) -> Vec<(String, String)> {
    let label = |KeyValue { key, value }| {
        let value = match value?.value? {
            Scalar::Text(text) => text.chars().take(CHARS_MAX).collect(),
            Scalar::Flag(flag) => flag.to_string(),
            Scalar::Int(number) => number.to_string(),
            Scalar::Double(number) => format!("{number:?}"),
        };
        // Prometheus reserves names that begin with two underscores, and allows none that begin
        // with a digit.
        let name = sanitize(&key);
        Some((
            if name.starts_with(|c: char| c.is_ascii_alphabetic()) {
                name
            } else {
                format!("key_{name}")
            },
            value,
        ))
    };
    attributes.into_iter().take(ATTRIBUTES_MAX).filter_map(label).collect()
}

fn sanitize(name: &str) -> String {
    name.chars().take(CHARS_MAX).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::otlp::{
        AnyValue, NumberDataPoint, Points, Resource, ResourceMetrics, ScopeMetrics,
    };
    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> Vec<KeyValue> {
        let value = |text: &str| Some(AnyValue { value: Some(Scalar::Text(text.to_owned())) });
        pairs
            .iter()
            .map(|(key, text)| KeyValue { key: (*key).to_owned(), value: value(text) })
            .collect()
    }

    fn lines(
        name: &str,
        shared: &[(&str, &str)],
        points: &[(&[(&str, &str)], Number)],
    ) -> Result<Vec<String>, Unusable> {
        let data_points = points
            .iter()
            .map(|(own, value)| NumberDataPoint {
                value: Some(*value),
                attributes: attributes(own),
            })
            .collect();
        let metric = Metric {
            name: name.to_owned(),
            gauge: Some(Points { data_points, ..Points::default() }),
            sum: None,
        };
        let scope_metrics = vec![ScopeMetrics { metrics: vec![metric.encode_to_vec().into()] }];
        let resource_metrics = vec![ResourceMetrics {
            resource: Some(Resource { attributes: attributes(shared) }),
            scope_metrics,
        }];
        let series = translate(
            MetricsData { resource_metrics }.encode_to_vec().into(),
            &[("client_id", "c")],
            &mut 0,
        )?;
        Ok(series.into_iter().map(|series| series.line).collect())
    }

    #[test]
    fn a_series_has_the_attributes_of_its_resource_and_its_point() {
        let found = lines(
            "org.apache.kafka.consumer.lag.max",
            &[("group_id", "g")],
            &[(&[("topic", "t")], Number::Double(1.5))],
        );
        assert_eq!(
            found.unwrap(),
            ["kafka_client_consumer_lag_max{client_id=\"c\",group_id=\"g\",topic=\"t\"} 1.5\n"]
        );
    }

    #[test]
    fn a_client_cannot_break_the_page_repeat_a_series_or_pass_for_another() {
        let own = [
            ("client.id", "other"),
            ("__name__", "up"),
            ("1", "a\"\n\\"),
            ("a.b", "1"),
            ("a-b", "2"),
            ("empty", ""),
        ];
        let found =
            lines("x} 1\nup", &[], &[(&own, Number::Int(1)), (&own, Number::Int(22))]).unwrap();
        assert_eq!(
            found,
            [concat!(
                r#"kafka_client_x__1_up{a_b="2",client_id="c",key_1="a\"\n\\",key___name__="up"} 1"#,
                "\n"
            )]
        );
    }

    #[test]
    fn a_push_that_is_invalid_or_expands_too_much_is_not_exported() {
        assert_eq!(
            translate(Bytes::from_static(&[0xff; 9]), &[], &mut 0).err(),
            Some(Unusable::Invalid)
        );
        let long = "x".repeat(CHARS_MAX);
        assert_eq!(
            lines(&long, &[(&long, &long)], &vec![(&[][..], Number::Int(1)); 10_000]).err(),
            Some(Unusable::TooLarge)
        );
    }
}
