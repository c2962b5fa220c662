//! The settings of share groups (KIP-932). A group's own configs override the broker's, within the
//! broker's bounds.

use super::bounded::Bounded;
use super::{Layers, Properties, group_keys, keys};
use std::time::Duration;

/// The longest id of a share group, in bytes. It is part of every share partition's key.
pub const GROUP_ID_MAX: usize = 1000;
/// Kafka's limit for a member id, which is the length of a UUID as text.
pub const MEMBER_ID_MAX: usize = 36;

const RESET: &str = group_keys::SHARE_AUTO_OFFSET_RESET.name;
const DEAD_LETTER_TOPIC: &str = group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name;

/// The dead-letter topic of a group with the configs `own`.
pub fn dead_letter_topic(own: &Properties) -> Option<&str> {
    own.get(DEAD_LETTER_TOPIC).map(|name| name.trim()).filter(|name| !name.is_empty())
}

/// Whether its dead letters have copies of their records.
pub fn copies_records(own: &Properties) -> bool {
    let key = group_keys::ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE;
    key.read(own.get(key.name).map(String::as_str))
}

/// Whether its `share.isolation.level` is `read_committed`.
pub fn reads_committed(own: &Properties) -> bool {
    let level = own.get(group_keys::SHARE_ISOLATION_LEVEL.name);
    level.is_some_and(|level| level.trim().eq_ignore_ascii_case("read_committed"))
}

/// Where a share group starts in a partition for which it has no start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log end.
    Latest,
    /// At the log start.
    Earliest,
    /// At the first record that is at most this many milliseconds old.
    ByDuration(i64),
}

/// The settings of one share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    /// `share.session.timeout.ms`
    pub session: Duration,
    /// `share.heartbeat.interval.ms`
    pub heartbeat_ms: i32,
    /// `share.record.lock.duration.ms`
    pub lock_ms: i32,
    /// `share.delivery.count.limit`
    pub deliveries_max: u8,
    /// `share.partition.max.record.locks`
    pub locks_max: usize,
    /// `share.auto.offset.reset`
    pub reset: OffsetReset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub is_read_committed: bool,
    /// `share.renew.acknowledge.enable`
    pub may_renew: bool,
    /// Whether a record that fails gets a dead letter. It depends on `share.version` too, so the
    /// partition's leader sets it.
    pub has_dead_letters: bool,
}

/// A broker's settings for share groups.
#[derive(Clone, Debug)]
pub struct ShareConfig {
    session_ms: Bounded,
    heartbeat_ms: Bounded,
    lock_ms: Bounded,
    deliveries_max: Bounded,
    locks_max: Bounded,
    /// `group.share.max.size`
    pub members_max: usize,
    /// `group.share.max.share.sessions`
    pub sessions_max: usize,
}

impl ShareConfig {
    /// Reads the settings from the static properties.
    pub fn new(fixed: &Properties) -> Self {
        let count = |key| usize::try_from(Layers::of_static(fixed).get::<i32>(key)).unwrap_or(0);
        Self {
            session_ms: Bounded::new(
                fixed,
                group_keys::SHARE_SESSION_TIMEOUT_MS,
                [
                    keys::GROUP_SHARE_SESSION_TIMEOUT_MS,
                    keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
                    keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
                ],
            ),
            heartbeat_ms: Bounded::new(
                fixed,
                group_keys::SHARE_HEARTBEAT_INTERVAL_MS,
                [
                    keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS,
                    keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
                    keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
                ],
            ),
            lock_ms: Bounded::new(
                fixed,
                group_keys::SHARE_RECORD_LOCK_DURATION_MS,
                [
                    keys::GROUP_SHARE_RECORD_LOCK_DURATION_MS,
                    keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
                    keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
                ],
            ),
            deliveries_max: Bounded::new(
                fixed,
                group_keys::SHARE_DELIVERY_COUNT_LIMIT,
                [
                    keys::GROUP_SHARE_DELIVERY_COUNT_LIMIT,
                    keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
                    keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
                ],
            ),
            locks_max: Bounded::new(
                fixed,
                group_keys::SHARE_PARTITION_MAX_RECORD_LOCKS,
                [
                    keys::GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS,
                    keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
                    keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
                ],
            ),
            members_max: count(keys::GROUP_SHARE_MAX_SIZE),
            sessions_max: count(keys::GROUP_SHARE_MAX_SHARE_SESSIONS),
        }
    }

    /// The settings of a group with the configs `own`.
    pub fn of(&self, own: &Properties) -> ShareSettings {
        let is =
            |name, value| own.get(name).is_some_and(|text| text.trim().eq_ignore_ascii_case(value));
        ShareSettings {
            session: self.session_ms.duration_of(own),
            heartbeat_ms: self.heartbeat_ms.of(own),
            lock_ms: self.lock_ms.of(own),
            deliveries_max: self.deliveries_max.of(own).try_into().unwrap_or(u8::MAX),
            locks_max: self.locks_max.of(own).try_into().unwrap_or(0),
            reset: own
                .get(RESET)
                .and_then(|text| OffsetReset::parse(text))
                .unwrap_or(OffsetReset::Latest),
            is_read_committed: reads_committed(own),
            may_renew: !is(group_keys::SHARE_RENEW_ACKNOWLEDGE_ENABLE.name, "false"),
            has_dead_letters: false,
        }
    }

    /// The longest session timeout that a group can have.
    pub fn longest_session(&self) -> Duration {
        Duration::from_millis(self.session_ms.largest().unsigned_abs().into())
    }

    /// Checks what the table of group keys cannot express.
    pub fn validate(&self, own: &Properties) -> Result<(), String> {
        for key in
            [self.session_ms, self.heartbeat_ms, self.lock_ms, self.deliveries_max, self.locks_max]
        {
            key.validate(own)?;
        }
        if let Some(text) = own.get(RESET).filter(|text| OffsetReset::parse(text).is_none()) {
            let expected = "The value must be either 'earliest', 'latest' or of the format \
                            'by_duration:<PnDTnHnMn.nS.>'.";
            return Err(format!("Invalid value {text} for configuration {RESET}: {expected}"));
        }
        if dead_letter_topic(own).is_some_and(|name| name.starts_with("__")) {
            return Err(format!("{DEAD_LETTER_TOPIC}: DLQ topic name must not start with '__'"));
        }
        self.session_ms.validate_above(self.heartbeat_ms, own)
    }
}

impl OffsetReset {
    fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            other => duration_ms(&other.strip_prefix("by_duration:")?.to_ascii_uppercase())
                .map(Self::ByDuration),
        }
    }
}

/// Reads `PnDTnHnMn.nS`, in which each unit is optional. `jiff` would also accept `P1W` and
/// `PT1.5H`, which Java refuses.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut total = 0.0;
    for (mut rest, units) in
        [(date, &[('D', 86_400.0)][..]), (time, &[('H', 3600.0), ('M', 60.0), ('S', 1.0)])]
    {
        for (unit, seconds) in units {
            let Some((amount, after)) = rest.split_once(*unit) else { continue };
            let is_number =
                amount.bytes().all(|byte| byte.is_ascii_digit() || (byte == b'.' && *unit == 'S'));
            if !is_number {
                return None;
            }
            total += amount.parse::<f64>().ok()? * seconds;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some((total * 1000.0).round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_java_reads_them() {
        for (text, ms) in
            [("PT1H", 3_600_000), ("p2d", 172_800_000), ("P1DT1M0.5S", 86_460_500), ("PT0S", 0)]
        {
            assert_eq!(
                OffsetReset::parse(&format!("by_duration:{text}")),
                Some(OffsetReset::ByDuration(ms)),
                "{text}"
            );
        }
        for text in
            ["", "P", "PT", "1h", "-PT1H", "PT-1H", "P1H", "PT1M1H", "PT1.5H", "P1W", "PT1E3S"]
        {
            assert_eq!(OffsetReset::parse(&format!("by_duration:{text}")), None, "{text}");
        }
    }

    #[test]
    fn a_group_overrides_its_broker_within_bounds() {
        let config = ShareConfig::new(&Properties::new());
        let own = |value: &str| {
            Properties::from([("share.delivery.count.limit".to_owned(), value.to_owned())])
        };
        assert_eq!(
            [Properties::new(), own("7"), own("20")].map(|own| config.of(&own).deliveries_max),
            [5, 7, 10]
        );
        assert_eq!(config.validate(&own("10")), Ok(()));
        assert_eq!(
            config.validate(&own("11")),
            Err("share.delivery.count.limit must be in the range 2 to 10 inclusive.".to_owned())
        );
    }
}
