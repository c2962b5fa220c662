//! The settings of streams groups (KIP-1071). A group's own configs override the broker's, within
//! the broker's bounds.

use super::bounded::Bounded;
use super::table::{GroupKey, ValueType};
use super::{Layers, Properties, group_keys, keys};
use std::collections::BTreeSet;
use std::time::Duration;

/// The settings of one streams group.
#[derive(Clone, Debug)]
pub struct StreamsSettings {
    /// `streams.session.timeout.ms`
    pub session: Duration,
    /// `streams.heartbeat.interval.ms`
    pub heartbeat_ms: i32,
    /// `streams.num.standby.replicas`
    pub standby_replicas: usize,
    /// `streams.initial.rebalance.delay.ms`
    pub initial_delay: Duration,
    /// `streams.assignment.interval.ms`
    pub assignment_interval: Duration,
    /// `group.streams.max.size`
    pub members_max: usize,
    /// `streams.task.offset.interval.ms`
    pub task_offset_interval_ms: i32,
    /// `streams.acceptable.recovery.lag`
    pub acceptable_recovery_lag: i64,
    /// `streams.rack.aware.assignment.tags`
    pub rack_aware_tags: Vec<String>,
}

/// A broker's settings for streams groups.
#[derive(Clone, Debug)]
pub struct StreamsConfig {
    session_ms: Bounded,
    heartbeat_ms: Bounded,
    standby_replicas: Bounded,
    initial_delay_ms: Bounded,
    assignment_interval_ms: Bounded,
    members_max: i32,
    task_offset_interval_ms: i32,
    task_offset_interval_min_ms: i32,
    acceptable_recovery_lag: i64,
    rack_aware_tags: Vec<String>,
    warmup_replicas_max: i32,
    assignors: Vec<String>,
}

impl StreamsConfig {
    /// Reads the settings from the static properties.
    pub fn new(fixed: &Properties) -> Self {
        let layers = Layers::of_static(fixed);
        Self {
            session_ms: Bounded::new(
                fixed,
                group_keys::STREAMS_SESSION_TIMEOUT_MS,
                [
                    keys::GROUP_STREAMS_SESSION_TIMEOUT_MS,
                    keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
                    keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
                ],
            ),
            heartbeat_ms: Bounded::new(
                fixed,
                group_keys::STREAMS_HEARTBEAT_INTERVAL_MS,
                [
                    keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS,
                    keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
                    keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
                ],
            ),
            standby_replicas: Bounded::from_zero(
                group_keys::STREAMS_NUM_STANDBY_REPLICAS,
                layers.get(keys::GROUP_STREAMS_NUM_STANDBY_REPLICAS),
                layers.get(keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS),
            ),
            initial_delay_ms: Bounded::from_zero(
                group_keys::STREAMS_INITIAL_REBALANCE_DELAY_MS,
                layers.get(keys::GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS),
                i32::MAX,
            ),
            assignment_interval_ms: Bounded::from_zero(
                group_keys::STREAMS_ASSIGNMENT_INTERVAL_MS,
                group_keys::STREAMS_ASSIGNMENT_INTERVAL_MS.default_value(),
                15_000,
            ),
            members_max: layers.get(keys::GROUP_STREAMS_MAX_SIZE),
            task_offset_interval_ms: layers.get(keys::GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS),
            task_offset_interval_min_ms: layers
                .get(keys::GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS),
            acceptable_recovery_lag: layers.get(keys::GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG),
            rack_aware_tags: layers.get(keys::GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS),
            warmup_replicas_max: layers.get(keys::GROUP_STREAMS_MAX_WARMUP_REPLICAS),
            assignors: layers.get(keys::GROUP_STREAMS_ASSIGNORS),
        }
    }

    /// The settings of a group with the configs `own`.
    pub fn of(&self, own: &Properties) -> StreamsSettings {
        StreamsSettings {
            session: self.session_ms.duration_of(own),
            heartbeat_ms: self.heartbeat_ms.of(own),
            standby_replicas: self.standby_replicas.of(own).try_into().unwrap_or(0),
            initial_delay: self.initial_delay_ms.duration_of(own),
            assignment_interval: self.assignment_interval_ms.duration_of(own),
            members_max: self.members_max.try_into().unwrap_or(0),
            task_offset_interval_ms: set_in(own, group_keys::STREAMS_TASK_OFFSET_INTERVAL_MS)
                .map_or(self.task_offset_interval_ms, |ms| {
                    ms.max(self.task_offset_interval_min_ms)
                }),
            acceptable_recovery_lag: set_in(own, group_keys::STREAMS_ACCEPTABLE_RECOVERY_LAG)
                .unwrap_or(self.acceptable_recovery_lag),
            rack_aware_tags: set_in(own, group_keys::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS)
                .unwrap_or_else(|| self.rack_aware_tags.clone()),
        }
    }

    /// Checks what the table of group keys cannot express.
    pub fn validate(&self, own: &Properties) -> Result<(), String> {
        let keys = [
            self.session_ms,
            self.heartbeat_ms,
            self.standby_replicas,
            self.assignment_interval_ms,
        ];
        keys.into_iter().try_for_each(|key| key.validate(own))?;
        let (key, min) =
            (group_keys::STREAMS_TASK_OFFSET_INTERVAL_MS, self.task_offset_interval_min_ms);
        if set_in(own, key).is_some_and(|ms| ms < min) {
            return Err(format!("{key} must be greater than or equal to {min}"));
        }
        let (key, max) = (group_keys::STREAMS_NUM_WARMUP_REPLICAS, self.warmup_replicas_max);
        if set_in(own, key).is_some_and(|count| count > max) {
            return Err(format!("{key} must be less than or equal to {max}"));
        }
        let key = group_keys::STREAMS_ASSIGNOR_NAME;
        if let Some(name) = set_in(own, key).flatten().filter(|it| !self.assignors.contains(it)) {
            return Err(format!(
                "{key} '{name}' is not a registered task assignor. Registered assignors are: [{}].",
                self.assignors.join(", ")
            ));
        }
        validate_tags(own)?;
        self.session_ms.validate_above(self.heartbeat_ms, own)
    }
}

fn set_in<T: ValueType>(own: &Properties, key: GroupKey<T>) -> Option<T> {
    own.get(key.name).map(|text| key.read(Some(text)))
}

fn validate_tags(own: &Properties) -> Result<(), String> {
    let key = group_keys::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS;
    let tags = set_in(own, key).unwrap_or_default();
    if tags.iter().collect::<BTreeSet<_>>().len() < tags.len() {
        return Err(format!("{key} must not contain duplicate tag keys."));
    }
    if tags.iter().any(String::is_empty) {
        return Err(format!("Configuration '{key}' values must not be empty."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(prefix: &str, set: &[(&str, &str)]) -> Properties {
        set.iter().map(|(name, value)| (format!("{prefix}{name}"), (*value).to_owned())).collect()
    }

    #[test]
    fn a_group_overrides_the_settings_that_its_members_are_sent() {
        let set = |interval, lag, tags| {
            [
                ("task.offset.interval.ms", interval),
                ("acceptable.recovery.lag", lag),
                ("rack.aware.assignment.tags", tags),
            ]
        };
        let config = StreamsConfig::new(&properties("group.streams.", &set("20000", "7", "a, b")));
        let of = |own: &[(&str, &str)]| {
            let it = config.of(&properties("streams.", own));
            (it.task_offset_interval_ms, it.acceptable_recovery_lag, it.rack_aware_tags.join("+"))
        };
        assert_eq!(of(&[]), (20_000, 7, "a+b".to_owned()));
        assert_eq!(of(&set("1", "5000000000", "")), (15_000, 5_000_000_000, String::new()));
    }

    #[test]
    fn invalid_group_configs_get_kafkas_messages() {
        let config = StreamsConfig::new(&Properties::new());
        for (name, valid, invalid, why) in [
            ("task.offset.interval.ms", "15000", "14999", "must be greater than or equal to 15000"),
            ("num.warmup.replicas", "20", "21", "must be less than or equal to 20"),
            ("rack.aware.assignment.tags", "a,b", "a, a", "must not contain duplicate tag keys."),
            (
                "assignor.name",
                "sticky",
                "x",
                "'x' is not a registered task assignor. Registered assignors are: [sticky].",
            ),
        ] {
            let verdict = |value| config.validate(&properties("streams.", &[(name, value)]));
            assert_eq!(verdict(valid), Ok(()));
            assert_eq!(verdict(invalid), Err(format!("streams.{name} {why}")));
        }
    }
}
