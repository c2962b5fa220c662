//! Broker settings for consumer groups (KIP-848), whose timeouts are set by the coordinator. Names
//! and validation follow Kafka.

use super::{BrokerKey, Layers, Properties, keys};

/// The session timeout and heartbeat interval of a group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timeouts {
    /// `group.consumer.session.timeout.ms`
    pub session_ms: i32,
    /// `group.consumer.heartbeat.interval.ms`
    pub heartbeat_ms: i32,
}

/// Which groups may change their protocol while they have members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Migration {
    /// Classic groups become consumer groups.
    pub upgrades: bool,
    /// Consumer groups become classic groups.
    pub downgrades: bool,
}

impl Migration {
    /// `bidirectional`
    pub const BOTH: Self = Self { upgrades: true, downgrades: true };

    fn named(policy: &str) -> Self {
        let is = |word: &str| {
            policy.eq_ignore_ascii_case(word) || policy.eq_ignore_ascii_case("bidirectional")
        };
        Self { upgrades: is("upgrade"), downgrades: is("downgrade") }
    }
}

/// The settings of consumer groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConsumerGroups {
    /// The default for groups without their own settings.
    pub timeouts: Timeouts,
    /// The minimum that a group may set: `group.consumer.min.…`
    pub min: Timeouts,
    /// The maximum that a group may set: `group.consumer.max.…`
    pub max: Timeouts,
    /// `group.consumer.migration.policy`
    pub migration: Migration,
    /// `group.consumer.max.size`
    pub max_size: i32,
    /// `group.consumer.assignors`, not empty
    pub assignors: Vec<String>,
}

impl ConsumerGroups {
    /// Reads the settings.
    ///
    /// # Errors
    /// The settings are inconsistent. The message is Kafka's.
    pub(super) fn new(fixed: &Properties) -> Result<Self, String> {
        let layers = Layers::of_static(fixed);
        let [session_ms, min_session_ms, max_session_ms] = bounded(
            layers,
            [
                keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
            ],
        )?;
        let [heartbeat_ms, min_heartbeat_ms, max_heartbeat_ms] = bounded(
            layers,
            [
                keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
            ],
        )?;
        if heartbeat_ms >= session_ms {
            return Err(format!(
                "{} must be less than {}",
                keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS
            ));
        }
        let assignors = layers.get(keys::GROUP_CONSUMER_ASSIGNORS);
        if assignors.is_empty() {
            return Err(format!("{} must not be empty", keys::GROUP_CONSUMER_ASSIGNORS));
        }
        Ok(Self {
            timeouts: Timeouts { session_ms, heartbeat_ms },
            min: Timeouts { session_ms: min_session_ms, heartbeat_ms: min_heartbeat_ms },
            max: Timeouts { session_ms: max_session_ms, heartbeat_ms: max_heartbeat_ms },
            migration: Migration::named(&layers.get(keys::GROUP_CONSUMER_MIGRATION_POLICY)),
            max_size: layers.get(keys::GROUP_CONSUMER_MAX_SIZE),
            assignors,
        })
    }
}

/// The values of a key, and of the keys for its minimum and its maximum.
fn bounded(layers: Layers<'_>, keys: [BrokerKey<i32>; 3]) -> Result<[i32; 3], String> {
    let [key, min_key, max_key] = keys;
    let [value, min, max] = keys.map(|key| layers.get(key));
    if max < min {
        return Err(format!("{max_key} must be greater than or equal to {min_key}"));
    }
    if value < min {
        return Err(format!("{key} must be greater than or equal to {min_key}"));
    }
    if value > max {
        return Err(format!("{key} must be less than or equal to {max_key}"));
    }
    Ok([value, min, max])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(set: &[(&str, &str)]) -> Result<ConsumerGroups, String> {
        let full = |name| format!("group.consumer.{name}");
        ConsumerGroups::new(
            &set.iter().map(|(name, value)| (full(name), (*value).to_owned())).collect(),
        )
    }

    #[test]
    fn the_defaults_are_kafkas() {
        let assignors = vec!["uniform".to_owned(), "range".to_owned()];
        let groups = read(&[]).expect("they fit together");
        assert_eq!(groups.timeouts, Timeouts { session_ms: 45_000, heartbeat_ms: 5_000 });
        assert_eq!(groups.max, Timeouts { session_ms: 60_000, heartbeat_ms: 15_000 });
        assert_eq!(
            (groups.min, groups.max_size, groups.assignors),
            (groups.timeouts, i32::MAX, assignors)
        );
    }

    #[test]
    fn inconsistent_settings_are_rejected() {
        let words = |set: &[(&str, &str)]| read(set).expect_err("it does not fit");
        let too_short = words(&[("session.timeout.ms", "44999")]);
        assert_eq!(
            too_short,
            "group.consumer.session.timeout.ms must be greater than or equal to \
             group.consumer.min.session.timeout.ms"
        );
        let too_long = words(&[("session.timeout.ms", "60001")]);
        assert_eq!(
            too_long,
            "group.consumer.session.timeout.ms must be less than or equal to \
             group.consumer.max.session.timeout.ms"
        );
        assert!(
            words(&[("min.session.timeout.ms", "70000")])
                .contains("max.session.timeout.ms must be greater")
        );
        let short = [("min.session.timeout.ms", "1"), ("session.timeout.ms", "5000")];
        assert!(words(&short).contains("heartbeat.interval.ms must be less than"));
        assert!(words(&[("assignors", "")]).contains("must not be empty"));
        let other = read(&[
            ("assignors", "range"),
            ("min.session.timeout.ms", "6000"),
            ("session.timeout.ms", "6000"),
        ])
        .expect("it fits");
        assert_eq!((other.assignors, other.timeouts.session_ms), (vec!["range".to_owned()], 6_000));
    }
}
