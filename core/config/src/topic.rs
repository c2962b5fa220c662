//! The effective configuration of a topic (its overrides on top of the broker's defaults), and
//! validation of changes.
//!
//! Source: Kafka's `LogConfig`. The table of keys is in `topic_keys.rs`.

use super::{Key, Layers, Properties, remote, table, topic_keys};
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::batch::Compression;
use std::collections::BTreeSet;

pub use super::topic_values::has_policy;

/// The topic key `name`.
#[must_use]
pub fn key(name: &str) -> Option<&'static Key> {
    table::find(topic_keys::ALL, name)
}

/// Validates the settings `own` that a topic would have.
///
/// # Errors
/// A setting is invalid. The message is Kafka's, and is returned as INVALID_CONFIG.
pub fn validate(own: &Properties, layers: Layers<'_>) -> Result<(), String> {
    validate_keys(own)?;
    validate_lags(own, layers)?;
    if remote::is_enabled(own, layers) && !layers.fixed.contains_key(remote::URL) {
        return Err(remote::DISABLED.to_owned());
    }
    remote::validate(false, None, own, layers)
}

/// Validates each config on its own.
///
/// # Errors
/// A name is unknown, or a value is invalid.
pub fn validate_keys(own: &Properties) -> Result<(), String> {
    if let Some(unknown) = own.keys().find(|name| key(name).is_none()) {
        return Err(format!("Unknown topic config name: {unknown}"));
    }
    for key in topic_keys::ALL {
        if let Some(text) = own.get(key.name) {
            key.parse(text)?;
        }
    }
    Ok(())
}

/// The minimum and the maximum compaction lag.
pub fn lags(own: &Properties, layers: Layers<'_>) -> (i64, i64) {
    (
        layers.of_topic(topic_keys::MIN_COMPACTION_LAG_MS, own),
        layers.of_topic(topic_keys::MAX_COMPACTION_LAG_MS, own),
    )
}

/// Checks that the minimum compaction lag does not exceed the maximum.
pub fn validate_lags(own: &Properties, layers: Layers<'_>) -> Result<(), String> {
    let (min, max) = lags(own, layers);
    if min > max {
        return Err(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms \
             ({max})"
        ));
    }
    Ok(())
}

/// Validates a broker's default retention time for topics.
///
/// # Errors
/// The retention is zero. A single topic may ask for that, but as the default for all topics it was
/// more likely meant as "unlimited". The message is Kafka's.
pub fn validate_retention(ms: Option<&str>) -> Result<(), String> {
    if ms.is_some_and(|ms| ms.trim().parse() == Ok(0_i64)) {
        return Err(
            "log.retention.ms must be unlimited (-1) or, equal or greater than 1".to_owned()
        );
    }
    Ok(())
}

/// What happens to old segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cleanup {
    /// They are deleted by time and size.
    pub delete: bool,
    /// They are reduced to the newest record of each key.
    pub compact: bool,
}

/// Which timestamp a stored record has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimestampType {
    /// The time set by its producer.
    #[default]
    Create,
    /// The time of its append.
    Append,
}

/// Which replicas are throttled while they are not in sync (KIP-73).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Throttled {
    /// Every replica of the topic.
    All,
    /// No replica.
    #[default]
    None,
    /// These pairs of a partition and a broker.
    Some(BTreeSet<(PartitionIndex, BrokerId)>),
}

impl Throttled {
    /// Whether the replica of `partition` on `broker` is throttled.
    #[must_use]
    pub fn has(&self, partition: PartitionIndex, broker: BrokerId) -> bool {
        match self {
            Self::All => true,
            Self::None => false,
            Self::Some(pairs) => pairs.contains(&(partition, broker)),
        }
    }

    fn of(items: &[String]) -> Self {
        let pair = |item: &String| {
            let (partition, broker) = item.split_once(':')?;
            Some((PartitionIndex(partition.parse().ok()?), BrokerId(broker.parse().ok()?)))
        };
        match items {
            [] => Self::None,
            [only] if only == "*" => Self::All,
            items => Self::Some(items.iter().filter_map(pair).collect()),
        }
    }
}

/// The effective, typed configuration of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TopicConfig {
    /// What happens to old segments.
    pub cleanup: Cleanup,
    /// The codec to store batches in; `None` keeps each batch's own.
    pub compression: Option<Compression>,
    /// The gzip compression level. −1 is gzip's own default.
    pub gzip_level: i32,
    /// The lz4 compression level.
    pub lz4_level: i32,
    /// The zstd compression level.
    pub zstd_level: i32,
    /// How long tombstones stay, in ms.
    pub delete_retention_ms: i64,
    /// Whether share groups may write dead letters to it.
    pub takes_dead_letters: bool,
    /// How long a deleted file stays before it is unlinked, in ms.
    pub file_delete_delay_ms: i64,
    /// The followers whose fetches are throttled.
    pub throttled_followers: Throttled,
    /// The leaders whose responses to followers are throttled.
    pub throttled_leaders: Throttled,
    /// Sync after this many records, in either durability mode.
    pub flush_messages: i64,
    /// Sync after this many ms, in either durability mode.
    pub flush_ms: i64,
    /// Bytes of log between two index entries.
    pub index_interval_bytes: u32,
    /// The largest batch accepted, in bytes.
    pub max_message_bytes: u32,
    /// The largest record accepted in a compressed batch, in decompressed bytes.
    pub max_decompressed_message_bytes: u32,
    /// How far a record's time may lie ahead of the clock, in ms.
    pub timestamp_after_max_ms: i64,
    /// Its limits are `local.retention.*`. They delete no record, so a timestamp in the future does
    /// not delay them.
    pub is_local_tier: bool,
    /// How far a record's time may lie behind the clock, in ms.
    pub timestamp_before_max_ms: i64,
    /// Which timestamp records have.
    pub timestamp_type: TimestampType,
    /// A record is compacted at the latest after this time, in ms.
    pub max_compaction_lag_ms: i64,
    /// A record is not compacted before this time, in ms.
    pub min_compaction_lag_ms: i64,
    /// The dirty ratio that triggers compaction, in parts per million.
    pub min_cleanable_dirty_ppm: u32,
    /// In-sync replicas that an acks=all write needs.
    pub min_insync_replicas: u32,
    /// Whether a segment's space is preallocated.
    pub preallocate: bool,
    /// The maximum size of a partition. `None` is unlimited.
    pub retention_bytes: Option<u64>,
    /// The retention time, in ms. `None` is unlimited.
    pub retention_ms: Option<i64>,
    /// The maximum size of a segment.
    pub segment_bytes: u32,
    /// The maximum size of an index.
    pub segment_index_bytes: u32,
    /// The maximum jitter by which a segment rolls early, in ms.
    pub segment_jitter_ms: i64,
    /// When a segment is closed even if it is not full, in ms.
    pub segment_ms: i64,
    /// Whether a replica outside of the ISR may lead.
    pub unclean_election: bool,
}

impl TopicConfig {
    /// The effective config of a topic with the settings `own`. Values that no longer parse are
    /// skipped.
    #[must_use]
    pub fn new(own: &Properties, layers: Layers<'_>) -> Self {
        let long = |key| layers.of_topic::<i64>(key, own);
        let int = |key| layers.of_topic::<i32>(key, own);
        let flag = |key| layers.of_topic::<bool>(key, own);
        // The table allows no negative value for these.
        let size = |key| int(key).unsigned_abs();
        let limit = |key| Some(long(key)).filter(|n| *n >= 0);
        let throttled = |key| Throttled::of(&layers.of_topic::<Vec<String>>(key, own));
        Self {
            cleanup: cleanup(own, layers),
            compression: compression(own, layers),
            gzip_level: int(topic_keys::COMPRESSION_GZIP_LEVEL),
            lz4_level: int(topic_keys::COMPRESSION_LZ4_LEVEL),
            zstd_level: int(topic_keys::COMPRESSION_ZSTD_LEVEL),
            delete_retention_ms: long(topic_keys::DELETE_RETENTION_MS),
            takes_dead_letters: flag(topic_keys::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE),
            file_delete_delay_ms: long(topic_keys::FILE_DELETE_DELAY_MS),
            throttled_followers: throttled(topic_keys::FOLLOWER_REPLICATION_THROTTLED_REPLICAS),
            throttled_leaders: throttled(topic_keys::LEADER_REPLICATION_THROTTLED_REPLICAS),
            flush_messages: long(topic_keys::FLUSH_MESSAGES),
            flush_ms: long(topic_keys::FLUSH_MS),
            index_interval_bytes: size(topic_keys::INDEX_INTERVAL_BYTES),
            max_message_bytes: size(topic_keys::MAX_MESSAGE_BYTES),
            max_decompressed_message_bytes: size(topic_keys::MAX_DECOMPRESSED_MESSAGE_BYTES),
            timestamp_after_max_ms: long(topic_keys::MESSAGE_TIMESTAMP_AFTER_MAX_MS),
            is_local_tier: false,
            timestamp_before_max_ms: long(topic_keys::MESSAGE_TIMESTAMP_BEFORE_MAX_MS),
            timestamp_type: timestamp_type(own, layers),
            max_compaction_lag_ms: long(topic_keys::MAX_COMPACTION_LAG_MS),
            min_compaction_lag_ms: long(topic_keys::MIN_COMPACTION_LAG_MS),
            min_cleanable_dirty_ppm: dirty_ppm(own, layers),
            min_insync_replicas: size(topic_keys::MIN_INSYNC_REPLICAS),
            preallocate: flag(topic_keys::PREALLOCATE),
            retention_bytes: limit(topic_keys::RETENTION_BYTES).map(i64::unsigned_abs),
            retention_ms: limit(topic_keys::RETENTION_MS),
            segment_bytes: match layers.of_topic(topic_keys::INTERNAL_SEGMENT_BYTES, own) {
                Some(bytes) => u32::try_from(bytes).unwrap_or(1),
                None => size(topic_keys::SEGMENT_BYTES),
            },
            segment_index_bytes: size(topic_keys::SEGMENT_INDEX_BYTES),
            segment_jitter_ms: long(topic_keys::SEGMENT_JITTER_MS),
            segment_ms: match long(topic_keys::MAX_COMPACTION_LAG_MS) {
                // To be compacted within the lag, records must be in a sealed segment by then
                // (Kafka's `LogConfig.maxSegmentMs`).
                lag if lag > 0 && cleanup(own, layers).compact => {
                    long(topic_keys::SEGMENT_MS).min(lag)
                }
                _ => long(topic_keys::SEGMENT_MS),
            },
            unclean_election: flag(topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE),
        }
    }
}

fn cleanup(own: &Properties, layers: Layers<'_>) -> Cleanup {
    let has = |policy| has_policy(policy, own, layers);
    // The default in a broker's file may have changed since the topic was tiered.
    Cleanup { delete: has("delete"), compact: has("compact") && !own.contains_key(remote::ID) }
}

fn compression(own: &Properties, layers: Layers<'_>) -> Option<Compression> {
    match layers.of_topic(topic_keys::COMPRESSION_TYPE, own).as_str() {
        "uncompressed" => Some(Compression::None),
        "gzip" => Some(Compression::Gzip),
        "snappy" => Some(Compression::Snappy),
        "lz4" => Some(Compression::Lz4),
        "zstd" => Some(Compression::Zstd),
        _ => None,
    }
}

fn timestamp_type(own: &Properties, layers: Layers<'_>) -> TimestampType {
    match layers.of_topic(topic_keys::MESSAGE_TIMESTAMP_TYPE, own).as_str() {
        "LogAppendTime" => TimestampType::Append,
        _ => TimestampType::Create,
    }
}

fn dirty_ppm(own: &Properties, layers: Layers<'_>) -> u32 {
    // The table limits it to 0..=1, but Kafka also accepts NaN, with which no log is ever dirty
    // enough.
    let ratio = layers.of_topic(topic_keys::MIN_CLEANABLE_DIRTY_RATIO, own);
    if ratio.is_finite() { (ratio * 1_000_000.0) as u32 } else { 1_000_000 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Source, Value};

    fn properties(pairs: &[(&str, &str)]) -> Properties {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn with<T>(fixed: &[(&str, &str)], check: impl FnOnce(Layers<'_>) -> T) -> T {
        let fixed = properties(fixed);
        check(Layers::of_static(&fixed))
    }

    #[test]
    fn unset_configs_have_kafkas_defaults() {
        let config = with(&[], |layers| TopicConfig::new(&Properties::new(), layers));
        assert_eq!(config.retention_ms, Some(604_800_000));
        assert_eq!(config.retention_bytes, None);
        assert_eq!(config.max_message_bytes, 1_048_588);
        assert_eq!(config.segment_bytes, 1 << 30);
        assert_eq!(config.cleanup, Cleanup { delete: true, compact: false });
        assert_eq!(config.compression, None);
        assert_eq!(config.timestamp_after_max_ms, 3_600_000);
        assert_eq!(config.min_cleanable_dirty_ppm, 500_000);
    }

    #[test]
    fn the_highest_layer_and_the_finest_unit_take_precedence() {
        let topic_key = key("retention.ms").expect("a key");
        let retention = |own: &[(&str, &str)], fixed: &[(&str, &str)]| {
            with(fixed, |layers| topic_key.effective(&properties(own), layers))
        };
        assert_eq!(
            retention(&[], &[("log.retention.hours", "2")]),
            (Some(Value::Number(7_200_000)), Source::Static)
        );
        assert_eq!(
            retention(&[], &[("log.retention.hours", "2"), ("log.retention.minutes", "3")]),
            (Some(Value::Number(180_000)), Source::Static)
        );
        assert_eq!(
            retention(&[], &[("log.retention.hours", "-1")]),
            (Some(Value::Number(-1)), Source::Static)
        );
        assert_eq!(
            retention(&[("retention.ms", "5")], &[("log.retention.ms", "6")]),
            (Some(Value::Number(5)), Source::Topic)
        );
        let (cluster, broker, none) = (
            properties(&[("log.retention.ms", "7")]),
            properties(&[("log.retention.ms", "8")]),
            Properties::new(),
        );
        let layers = Layers { broker: &broker, cluster: &cluster, ..Layers::of_static(&none) };
        assert_eq!(topic_key.effective(&none, layers), (Some(Value::Number(8)), Source::Broker));
    }

    #[test]
    fn synonyms_are_listed_in_kafkas_order() {
        let own = properties(&[("retention.ms", "5")]);
        // Confirmed on Kafka 4.3: hours in the file are no synonym of the milliseconds.
        assert_eq!(
            with(&[("log.retention.hours", "2")], |l| key("retention.ms")
                .expect("a key")
                .synonyms(&Properties::new(), l)),
            vec![]
        );
        let shown = with(&[("log.retention.ms", "6")], |l| {
            key("retention.ms").expect("a key").synonyms(&own, l)
        });
        let named: Vec<_> =
            shown.iter().map(|s| (s.name.as_str(), s.value.as_deref(), s.source)).collect();
        assert_eq!(
            named,
            [
                ("retention.ms", Some("5"), Source::Topic),
                ("log.retention.ms", Some("6"), Source::Static),
                ("log.retention.hours", Some("168"), Source::Default)
            ]
        );
    }

    #[test]
    fn invalid_settings_get_kafkas_messages() {
        let refuse = |own: &[(&str, &str)]| {
            with(&[], |layers| validate(&properties(own), layers).expect_err("refused"))
        };
        assert_eq!(refuse(&[("nope", "1")]), "Unknown topic config name: nope");
        assert_eq!(
            refuse(&[("retention.ms", "x")]),
            "Invalid value x for configuration retention.ms: Not a number of type LONG"
        );
        assert_eq!(
            refuse(&[("min.compaction.lag.ms", "10"), ("max.compaction.lag.ms", "5")]),
            "conflict topic config setting min.compaction.lag.ms (10) > max.compaction.lag.ms (5)"
        );
        assert!(refuse(&[("remote.storage.enable", "true")]).starts_with("Tiered Storage"));
        assert_eq!(
            with(&[], |layers| validate(&properties(&[("cleanup.policy", "")]), layers)),
            Ok(())
        );
    }
}
