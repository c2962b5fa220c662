//! The settings of streams groups (KIP-1071). A group's own configs override the broker's, within
//! the broker's bounds.

use super::Properties;
use super::bounded::{Bounded, int};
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
        let get = |name: &str| int(fixed, &format!("group.streams.{name}"));
        Self {
            session_ms: Bounded::new(fixed, "streams.session.timeout.ms"),
            heartbeat_ms: Bounded::new(fixed, "streams.heartbeat.interval.ms"),
            standby_replicas: Bounded::from_zero(
                "streams.num.standby.replicas",
                get("num.standby.replicas"),
                get("max.standby.replicas"),
            ),
            initial_delay_ms: Bounded::from_zero(
                "streams.initial.rebalance.delay.ms",
                get("initial.rebalance.delay.ms"),
                i32::MAX,
            ),
            assignment_interval_ms: Bounded::from_zero(
                "streams.assignment.interval.ms",
                1_000,
                15_000,
            ),
            members_max: get("max.size"),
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
