//! The settings of streams groups (KIP-1071). A group's own configs override the broker's, within
//! the broker's bounds.

use super::bounded::Bounded;
use super::{Layers, Properties, group_keys, keys};
use std::time::Duration;

/// The settings of one streams group.
#[derive(Clone, Copy, Debug)]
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
        self.session_ms.validate_above(self.heartbeat_ms, own)
    }
}
