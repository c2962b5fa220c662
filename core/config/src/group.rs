//! Per-group configuration. Names, validation and error messages follow Kafka's `GroupConfig`.

use super::consumer_groups::{ConsumerGroups, Timeouts};
use super::{Key, Kind, Properties, Valid, Value};

const SESSION: &str = "consumer.session.timeout.ms";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";

/// A key overrides the broker's key of that name with the prefix `group.`, if there is one.
static KEYS: [Key; 15] = [
    Key {
        name: HEARTBEAT,
        kind: Kind::Int,
        default: Some("5000"),
        valid: Valid::AtLeast(1),
        doc: "The heartbeat interval given to the members of this consumer group.",
    },
    Key {
        name: SESSION,
        kind: Kind::Int,
        default: Some("45000"),
        valid: Valid::AtLeast(1),
        doc: "How long the coordinator waits for a heartbeat before it removes a member of this \
              consumer group.",
    },
    Key {
        name: "share.auto.offset.reset",
        kind: Kind::String,
        default: Some("latest"),
        valid: Valid::Any,
        doc: "Where a share group starts in a new partition: `latest`, `earliest`, or \
              `by_duration:` and an ISO 8601 duration such as `PT1H`.",
    },
    Key {
        name: "share.delivery.count.limit",
        kind: Kind::Int,
        default: Some("5"),
        valid: Valid::Between(2, 25),
        doc: "How often a record is delivered to a share group before it is archived.",
    },
    Key {
        name: "share.heartbeat.interval.ms",
        kind: Kind::Int,
        default: Some("5000"),
        valid: Valid::AtLeast(1),
        doc: "The heartbeat interval given to the members of a share group.",
    },
    Key {
        name: "share.isolation.level",
        kind: Kind::String,
        default: Some("read_uncommitted"),
        valid: Valid::Words(&["read_committed", "read_uncommitted"]),
        doc: "With `read_committed`, a share group gets no records of open or aborted \
              transactions.",
    },
    Key {
        name: "share.partition.max.record.locks",
        kind: Kind::Int,
        default: Some("2000"),
        valid: Valid::Between(100, 10_000),
        doc: "How many records of a partition a share group can have in flight.",
    },
    Key {
        name: "share.record.lock.duration.ms",
        kind: Kind::Int,
        default: Some("30000"),
        valid: Valid::AtLeast(1),
        doc: "How long a member of a share group holds an acquired record.",
    },
    Key {
        name: "share.renew.acknowledge.enable",
        kind: Kind::Boolean,
        default: Some("true"),
        valid: Valid::Any,
        doc: "Whether the members of a share group may renew their locks.",
    },
    Key {
        name: "share.session.timeout.ms",
        kind: Kind::Int,
        default: Some("45000"),
        valid: Valid::AtLeast(1),
        doc: "How long the coordinator waits for a heartbeat before it removes a member of a \
              share group.",
    },
    Key {
        name: "streams.assignment.interval.ms",
        kind: Kind::Int,
        default: Some("1000"),
        valid: Valid::AtLeast(0),
        doc: "The least time between two assignments of a streams group with more than 100 \
              members. At most 15000.",
    },
    Key {
        name: "streams.heartbeat.interval.ms",
        kind: Kind::Int,
        default: Some("5000"),
        valid: Valid::AtLeast(1),
        doc: "The heartbeat interval given to the members of a streams group.",
    },
    Key {
        name: "streams.initial.rebalance.delay.ms",
        kind: Kind::Int,
        default: Some("3000"),
        valid: Valid::AtLeast(0),
        doc: "How long the coordinator waits for more members before it assigns the tasks of a \
              streams group that was empty.",
    },
    Key {
        name: "streams.num.standby.replicas",
        kind: Kind::Int,
        default: Some("0"),
        valid: Valid::AtLeast(0),
        doc: "The number of standby tasks for each stateful task of a streams group.",
    },
    Key {
        name: "streams.session.timeout.ms",
        kind: Kind::Int,
        default: Some("45000"),
        valid: Valid::AtLeast(1),
        doc: "How long the coordinator waits for a heartbeat before it removes a member of a \
              streams group.",
    },
];

/// Every setting, by name.
#[must_use]
pub fn keys() -> &'static [Key] {
    &KEYS
}

/// The configs that a change must be validated with: those that it sets, and the session timeout or
/// heartbeat interval that goes with one.
pub fn affected(before: &Properties, after: &Properties) -> Properties {
    let mut affected = super::changed(before, after);
    for kind in ["consumer", "share", "streams"] {
        let pair = [format!("{kind}.session.timeout.ms"), format!("{kind}.heartbeat.interval.ms")];
        if pair.iter().any(|name| before.get(name) != after.get(name)) {
            affected.extend(
                pair.iter().filter_map(|name| Some((name.clone(), after.get(name)?.clone()))),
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
        let key = KEYS
            .iter()
            .find(|key| key.name == name)
            .ok_or_else(|| format!("Unknown group config name: {name}"))?;
        let value = key.parse(text)?;
        if !name.starts_with("consumer.") {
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
    let timeouts = timeouts(own, groups.timeouts, groups.min, groups.max);
    if timeouts.session_ms > timeouts.heartbeat_ms {
        Ok(())
    } else {
        Err(format!("{SESSION} must be greater than {HEARTBEAT}"))
    }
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
}
