//! Per-group configuration. Names, validation and error messages follow Kafka's `GroupConfig`.

use super::bounded::Bounded;
use super::consumer_groups::{ConsumerGroups, Timeouts};
use super::table::GroupKey;
use super::{Key, Properties, Value, group_keys, table};
use std::time::Duration;

const SESSION: &str = group_keys::CONSUMER_SESSION_TIMEOUT_MS.name;
const HEARTBEAT: &str = group_keys::CONSUMER_HEARTBEAT_INTERVAL_MS.name;

/// The group key `name`.
#[must_use]
pub fn key(name: &str) -> Option<&'static Key> {
    table::find(group_keys::ALL, name)
}

/// The configs that a change must be validated with: those that it sets, and the session timeout or
/// heartbeat interval that goes with one.
pub fn affected(before: &Properties, after: &Properties) -> Properties {
    let mut affected = super::changed(before, after);
    for pair in [
        [SESSION, HEARTBEAT],
        [group_keys::SHARE_SESSION_TIMEOUT_MS.name, group_keys::SHARE_HEARTBEAT_INTERVAL_MS.name],
        [
            group_keys::STREAMS_SESSION_TIMEOUT_MS.name,
            group_keys::STREAMS_HEARTBEAT_INTERVAL_MS.name,
        ],
    ] {
        if pair.into_iter().any(|name| before.get(name) != after.get(name)) {
            affected.extend(
                pair.into_iter()
                    .filter_map(|name| Some((name.to_owned(), after.get(name)?.clone()))),
            );
        }
    }
    affected
}

/// Validates a group's settings.
///
/// # Errors
/// A setting is invalid.
pub fn validate(own: &Properties, groups: &ConsumerGroups) -> Result<(), String> {
    for (name, text) in own {
        let key = key(name).ok_or_else(|| format!("Unknown group config name: {name}"))?;
        let value = key.parse(text)?;
        if name != SESSION && name != HEARTBEAT {
            continue;
        }
        let (min, max) = if name == SESSION {
            (groups.min.session_ms, groups.max.session_ms)
        } else {
            (groups.min.heartbeat_ms, groups.max.heartbeat_ms)
        };
        if !matches!(value, Value::Number(value) if (i64::from(min)..=i64::from(max)).contains(&value))
        {
            return Err(format!("{name} must be in the range {min} to {max} inclusive."));
        }
    }
    assignment_interval(group_keys::CONSUMER_ASSIGNMENT_INTERVAL_MS).validate(own)?;
    assignment_interval(group_keys::SHARE_ASSIGNMENT_INTERVAL_MS).validate(own)?;
    let timeouts = timeouts(own, groups.timeouts, groups.min, groups.max);
    if timeouts.session_ms > timeouts.heartbeat_ms {
        Ok(())
    } else {
        Err(format!("{SESSION} must be greater than {HEARTBEAT}"))
    }
}

/// The maximum is the default of Kafka's `group.*.max.assignment.interval.ms`.
fn assignment_interval(key: GroupKey<i32>) -> Bounded {
    Bounded::from_zero(key, key.default_value(), 15_000)
}

/// The least time between two assignments of a large consumer group with these settings.
#[must_use]
pub fn consumer_assignment_interval(own: &Properties) -> Duration {
    assignment_interval(group_keys::CONSUMER_ASSIGNMENT_INTERVAL_MS).duration_of(own)
}

/// The timeouts of a group with these settings: its own, or else the broker's. They are clamped to
/// the bounds, which may have changed since they were set.
#[must_use]
pub fn timeouts(own: &Properties, broker: Timeouts, min: Timeouts, max: Timeouts) -> Timeouts {
    let set = |name: &str| own.get(name).and_then(|text| text.trim().parse::<i32>().ok());
    // Contradictory bounds were rejected at startup.
    let within = |value: i32, min: i32, max: i32| value.max(min).min(max);
    Timeouts {
        session_ms: set(SESSION)
            .map_or(broker.session_ms, |ms| within(ms, min.session_ms, max.session_ms)),
        heartbeat_ms: set(HEARTBEAT)
            .map_or(broker.heartbeat_ms, |ms| within(ms, min.heartbeat_ms, max.heartbeat_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(set: &[(&str, &str)]) -> Result<(), String> {
        let own =
            set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        validate(&own, &ConsumerGroups::new(&Properties::new()).expect("defaults"))
    }

    #[test]
    fn group_settings_are_bounded_by_the_broker() {
        assert_eq!(verdict(&[(SESSION, "50000"), (HEARTBEAT, "15000")]), Ok(()));
        assert_eq!(
            verdict(&[(SESSION, "44999")]),
            Err(format!("{SESSION} must be in the range 45000 to 60000 inclusive."))
        );
        assert_eq!(
            verdict(&[(HEARTBEAT, "1")]),
            Err(format!("{HEARTBEAT} must be in the range 5000 to 15000 inclusive."))
        );
        assert_eq!(verdict(&[("nope", "1")]), Err("Unknown group config name: nope".to_owned()));
        assert!(verdict(&[(SESSION, "soon")]).is_err());
    }

    #[test]
    fn stored_settings_are_clamped_to_the_current_bounds() {
        let groups = ConsumerGroups::new(&Properties::new()).expect("defaults");
        let own = Properties::from([(SESSION.to_owned(), "90000".to_owned())]);
        assert_eq!(
            timeouts(&own, groups.timeouts, groups.min, groups.max),
            Timeouts { session_ms: 60_000, heartbeat_ms: 5_000 }
        );
    }

    #[test]
    fn an_assignment_interval_is_at_most_15_seconds() {
        for name in ["consumer.assignment.interval.ms", "share.assignment.interval.ms"] {
            assert_eq!(verdict(&[(name, "15000")]), Ok(()));
            let why = format!("{name} must be in the range 0 to 15000 inclusive.");
            assert_eq!(verdict(&[(name, "15001")]), Err(why));
        }
        let own = Properties::from([("consumer.assignment.interval.ms".into(), "500".into())]);
        assert_eq!(consumer_assignment_interval(&own), Duration::from_millis(500));
        assert_eq!(consumer_assignment_interval(&Properties::new()), Duration::from_secs(1));
    }
}
