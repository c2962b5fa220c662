//! The settings of tiered storage (KIP-405, KIP-950), and the hidden configs in which the
//! controller records where a topic is in the bucket.

use super::table::TopicKey;
use super::topic_keys::{self, REMOTE_LOG_COPY_DISABLE};
use super::topic_values::has_policy;
use super::{Layers, Properties, keys};
use klamm_protocol::id::LeaderEpoch;
use std::fmt;
use std::time::Duration;

/// The broker property that names the bucket.
pub const URL: &str = keys::REMOTE_LOG_STORAGE_URL.name;
/// The topic config that enables tiering.
pub const ENABLE: &str = topic_keys::REMOTE_STORAGE_ENABLE.name;
/// A hidden topic config: its [`RemoteTopicId`]. A topic is tiered exactly if it has one. As a
/// cluster default, the last one that was issued.
pub const ID: &str = "klamm.remote.id";
/// A hidden topic config: its [`Origin`]. A request that creates a topic may set it to
/// [`Origin::Restored`].
pub const ORIGIN: &str = "klamm.remote.origin";
/// The value of [`ORIGIN`] in a request that restores a topic which is not tiered. It is not
/// stored.
pub const RESTORED_UNTIERED: &str = "restored";

/// A hidden cluster default: the generations that the bucket has. An operator may set it to
/// [`TAKE_OVER`].
pub const GENERATIONS: &str = "klamm.remote.generations";
/// The value of [`GENERATIONS`] in a request that takes the bucket over. It is not stored.
pub const TAKE_OVER: &str = "take-over";

/// A hidden config of each broker: the [`checksum`] of its [`URL`], which is itself not shown.
pub const URL_CHECKSUM: &str = "klamm.remote.url.checksum";

/// The prefix of a hidden cluster default for each closed series. Its value is the last number
/// issued in that series.
const CLOSED: &str = "klamm.remote.closed.";

/// Kafka's message, for a cluster without a bucket.
pub const DISABLED: &str = "Tiered Storage functionality is disabled in the broker. Topic cannot \
                            be configured with remote log storage.";

/// Whether only the controller sets this config. `DescribeConfigs` shows it only to a request that
/// names it.
#[must_use]
pub fn is_hidden(name: &str) -> bool {
    [ID, ORIGIN, GENERATIONS, URL_CHECKSUM].contains(&name)
        || name.starts_with(CLOSED)
        || name == super::quorum::SKIPPED_OFFSETS
}

/// Identifies a bucket without revealing its URL.
#[must_use]
pub fn checksum(url: &str) -> u32 {
    crc32c::crc32c(url.trim().trim_end_matches('/').as_bytes())
}

/// The top folder of one cluster in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub u64);

impl Owner {
    /// Reads what `Display` wrote.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self).filter(|owner| owner.to_string() == text)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The folder of a tiered topic. Each time that tiering is enabled, the topic gets another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemoteTopicId {
    /// The folder of the cluster that issued it.
    pub owner: Owner,
    /// Rises within a cluster.
    pub number: u64,
    /// Drawn by each active controller. It keeps ids distinct even if the metadata log is rolled
    /// back.
    pub series: u32,
}

impl RemoteTopicId {
    /// Reads what `Display` wrote.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (owner, rest) = text.split_once("/topics/")?;
        let (number, series) = rest.split_once('-')?;
        let id = Self {
            owner: Owner::parse(owner)?,
            number: number.parse().ok()?,
            series: u32::from_str_radix(series, 16).ok()?,
        };
        Some(id).filter(|id| id.to_string() == text)
    }

    /// The id in the configs of a topic, or in the cluster defaults.
    #[must_use]
    pub fn of(configs: &Properties) -> Option<Self> {
        Self::parse(configs.get(ID)?)
    }

    /// The cluster default that closes its series.
    pub fn closing_key(self) -> String {
        format!("{CLOSED}{:08x}", self.series)
    }

    /// The same topic in a copy of its cluster's folder.
    #[must_use]
    pub fn within(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// The cluster that issued it.
    #[must_use]
    pub fn owner(self) -> Owner {
        self.owner
    }
}

impl fmt::Display for RemoteTopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/topics/{}-{:08x}", self.owner, self.number, self.series)
    }
}

/// How a topic came to be tiered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It was created as a tiered topic.
    Created,
    /// It existed before, so its log may start above 0 without a manifest.
    Altered {
        /// The checksum of the bucket's URL at that time. In any other bucket, a missing manifest
        /// means that the URL is wrong.
        bucket: u32,
    },
    /// Its first `partitions` have no leader until their manifests are copied from `source`.
    Restored {
        /// The topic of the lost cluster.
        source: RemoteTopicId,
        /// How many partitions that had.
        partitions: i32,
        /// Their first leader epoch, above all that `source` has.
        leader_epoch: LeaderEpoch,
    },
}

impl Origin {
    /// Reads what `Display` wrote.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split(',').collect::<Vec<_>>()[..] {
            ["created"] => Some(Self::Created),
            ["altered", bucket] => {
                Some(Self::Altered { bucket: u32::from_str_radix(bucket, 16).ok()? })
            }
            ["restored", source, partitions, epoch] => Some(Self::Restored {
                source: RemoteTopicId::parse(source)?,
                partitions: partitions.parse().ok()?,
                // The epochs must have room to rise.
                leader_epoch: LeaderEpoch(
                    epoch.parse().ok().filter(|epoch| (0..i32::MAX / 2).contains(epoch))?,
                ),
            }),
            _ => None,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Created => f.write_str("created"),
            Self::Altered { bucket } => write!(f, "altered,{bucket:08x}"),
            Self::Restored { source, partitions, leader_epoch } => {
                write!(f, "restored,{source},{partitions},{leader_epoch}")
            }
        }
    }
}

/// The settings of a tiered topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredTopic {
    /// Its folder in the bucket.
    pub id: RemoteTopicId,
    /// How it came to be tiered.
    pub origin: Origin,
    /// `remote.log.copy.disable`
    pub is_copy_disabled: bool,
    /// Its local limits are the total ones, so each replica should have all records.
    pub keeps_all_locally: bool,
    /// `None` is unlimited.
    pub local_retention_ms: Option<i64>,
    /// `None` is unlimited.
    pub local_retention_bytes: Option<u64>,
    /// `None` if uploads are not delayed.
    pub copy_lag: Option<CopyLag>,
}

/// A segment is uploaded once it reaches either lag (KIP-1241). `None` is never reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyLag {
    /// The age of its newest record.
    pub ms: Option<i64>,
    /// The size of the segments after it.
    pub bytes: Option<u64>,
}

impl TieredTopic {
    /// `None` unless the topic with the configs `own` is tiered.
    pub fn new(own: &Properties, layers: Layers<'_>) -> Option<Self> {
        let id = RemoteTopicId::of(own)?;
        let (local_ms, total_ms) = limits(BY_TIME, own, layers);
        let (local_bytes, total_bytes) = limits(BY_SIZE, own, layers);
        let lag = |key, local: i64| match layers.of_topic(key, own) {
            -1 => local,
            lag => lag,
        };
        let lag_ms = lag(topic_keys::REMOTE_COPY_LAG_MS, local_ms);
        let lag_bytes = lag(topic_keys::REMOTE_COPY_LAG_BYTES, local_bytes);
        Some(Self {
            id,
            origin: own.get(ORIGIN).and_then(|text| Origin::parse(text)).unwrap_or(Origin::Created),
            is_copy_disabled: layers.of_topic(REMOTE_LOG_COPY_DISABLE, own),
            keeps_all_locally: local_ms == total_ms && local_bytes == total_bytes,
            local_retention_ms: Some(local_ms).filter(|ms| *ms >= 0),
            local_retention_bytes: u64::try_from(local_bytes).ok(),
            copy_lag: (lag_ms != 0 && lag_bytes != 0).then(|| CopyLag {
                ms: Some(lag_ms).filter(|ms| *ms > 0),
                bytes: u64::try_from(lag_bytes).ok(),
            }),
        })
    }
}

/// The keys of a local limit, and of the total one.
type LimitKeys = (TopicKey<i64>, TopicKey<i64>);

const BY_TIME: LimitKeys = (topic_keys::LOCAL_RETENTION_MS, topic_keys::RETENTION_MS);
const BY_SIZE: LimitKeys = (topic_keys::LOCAL_RETENTION_BYTES, topic_keys::RETENTION_BYTES);
/// A local limit that equals the total one.
const INHERITED: i64 = -2;

/// The local limit, and the total one.
fn limits((local, total): LimitKeys, own: &Properties, layers: Layers<'_>) -> (i64, i64) {
    let (local, total) = (layers.of_topic(local, own), layers.of_topic(total, own));
    (if local == INHERITED { total } else { local }, total)
}

/// Whether a topic with these configs asks for tiering.
pub fn is_enabled(own: &Properties, layers: Layers<'_>) -> bool {
    layers.of_topic(topic_keys::REMOTE_STORAGE_ENABLE, own)
}

/// Checks how the tiering configs of a topic fit its others. The rules are those of Kafka's
/// `LogConfig`.
///
/// `stored` are the configs that the topic has been tiered with. A rule does not apply if its
/// configs are still the same.
pub fn validate(
    was_tiered: bool,
    stored: Option<&Properties>,
    own: &Properties,
    layers: Layers<'_>,
) -> Result<(), String> {
    let is_changed = |name: &str| stored.is_none_or(|stored| stored.get(name) != own.get(name));
    if !is_enabled(own, layers) {
        if was_tiered && !layers.of_topic(topic_keys::REMOTE_LOG_DELETE_ON_DISABLE, own) {
            return Err("It is invalid to disable remote storage without deleting remote data. \
                        To keep that data readable and only stop uploads, set \
                        remote.log.copy.disable=true. To delete it, also set \
                        remote.log.delete.on.disable=true."
                .to_owned());
        }
        return Ok(());
    }
    if is_changed(topic_keys::CLEANUP_POLICY.name) && has_policy("compact", own, layers) {
        return Err("A compacted topic cannot be tiered: cleanup.policy must be delete, or empty."
            .to_owned());
    }
    for (key, total_key) in [BY_SIZE, BY_TIME] {
        let (local, total) = limits((key, total_key), own, layers);
        let is_limit_changed = is_changed(key.name) || is_changed(total_key.name);
        if is_limit_changed && total >= 0 && !(0..=total).contains(&local) {
            return Err(format!(
                "Invalid value {local} for configuration {key}: Value must not exceed \
                 {total_key} ({total})"
            ));
        }
        if (is_limit_changed || is_changed(REMOTE_LOG_COPY_DISABLE.name))
            && local != total
            && layers.of_topic(REMOTE_LOG_COPY_DISABLE, own)
        {
            return Err(format!(
                "With {REMOTE_LOG_COPY_DISABLE}=true, {key} must be -2 or equal to {total_key}, \
                 because no more records are uploaded."
            ));
        }
    }
    validate_copy_lags(stored.map(|stored| (stored, layers)), own, layers)
}

/// Checks that no upload is delayed for longer than the local retention, unless the two values were
/// the same `before`.
pub fn validate_copy_lags(
    before: Option<(&Properties, Layers<'_>)>,
    own: &Properties,
    layers: Layers<'_>,
) -> Result<(), String> {
    for (key, limit_keys) in
        [(topic_keys::REMOTE_COPY_LAG_BYTES, BY_SIZE), (topic_keys::REMOTE_COPY_LAG_MS, BY_TIME)]
    {
        let values = |(own, layers): (&Properties, Layers<'_>)| {
            (layers.of_topic(key, own), limits(limit_keys, own, layers).0)
        };
        let (lag, local) = values((own, layers));
        if (0..lag).contains(&local) && before.map(values) != Some((lag, local)) {
            return Err(format!(
                "Invalid value {lag} for configuration {key}: Value must not exceed {} (effective \
                 value: {local})",
                limit_keys.0
            ));
        }
    }
    Ok(())
}

/// A broker's static settings.
#[derive(Clone, Copy, Debug)]
pub struct RemoteConfig {
    /// `remote.log.segment.bytes`
    pub segment_bytes: u64,
    pub(crate) upload_buffer_bytes: u64,
    /// `remote.log.cache.bytes`
    pub cache_bytes: u64,
    /// `remote.log.upload.interval.ms`
    pub upload_interval: Duration,
    /// `remote.log.manager.task.interval.ms`
    pub task_interval: Duration,
    /// `remote.log.orphan.check.interval.ms`
    pub orphan_interval: Duration,
    /// `remote.log.manager.task.retry.backoff.ms`
    pub backoff: Duration,
    /// `remote.log.manager.task.retry.backoff.max.ms`
    pub backoff_max: Duration,
}

impl RemoteConfig {
    /// Reads the settings from the static properties.
    pub fn new(fixed: &Properties) -> Self {
        let size = |key| Layers::of_static(fixed).get::<i64>(key).unsigned_abs();
        let time = |key| Duration::from_millis(size(key));
        Self {
            segment_bytes: size(keys::REMOTE_LOG_SEGMENT_BYTES.widen()),
            upload_buffer_bytes: size(keys::REMOTE_LOG_UPLOAD_BUFFER_BYTES),
            cache_bytes: size(keys::REMOTE_LOG_CACHE_BYTES),
            upload_interval: time(keys::REMOTE_LOG_UPLOAD_INTERVAL_MS),
            task_interval: time(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS),
            orphan_interval: time(keys::REMOTE_LOG_ORPHAN_CHECK_INTERVAL_MS),
            backoff: time(keys::REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS),
            backoff_max: time(keys::REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS),
        }
    }

    /// The most bytes that uploads may have in transit.
    pub fn window_max(&self) -> u64 {
        self.upload_buffer_bytes.max(self.segment_bytes)
    }

    /// At most a consumer's default `max.partition.fetch.bytes`, so that one fetch takes a whole
    /// block.
    pub fn block_bytes(&self) -> u64 {
        (self.segment_bytes / 8).min(1 << 20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tiered(set: &[(&str, &str)]) -> Properties {
        let fixed = [(ENABLE, "true"), (ID, "0000000000000001/topics/1-00000001")];
        fixed.iter().chain(set).map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    #[test]
    fn a_copy_lag_of_minus_one_is_the_local_retention() {
        let none = Properties::new();
        let lag = |set: &[(&str, &str)]| {
            let topic = TieredTopic::new(&tiered(set), Layers::of_static(&none));
            topic.expect("it is tiered").copy_lag.map(|lag| (lag.ms, lag.bytes))
        };
        let (ms, bytes) = ("remote.copy.lag.ms", "remote.copy.lag.bytes");
        assert_eq!(lag(&[(bytes, "5")]), None);
        assert_eq!(lag(&[(ms, "5"), (bytes, "0")]), None);
        assert_eq!(lag(&[(ms, "5")]), Some((Some(5), None)));
        assert_eq!(
            lag(&[(ms, "-1"), ("local.retention.bytes", "7")]),
            Some((Some(604_800_000), Some(7)))
        );
        assert_eq!(lag(&[(ms, "-1"), ("retention.ms", "-1")]), Some((None, None)));
    }

    #[test]
    fn a_changed_copy_lag_may_not_exceed_the_local_retention() {
        let none = Properties::new();
        let layers = Layers::of_static(&none);
        let with = |lag| tiered(&[("remote.copy.lag.ms", lag), ("local.retention.ms", "10")]);
        assert_eq!(validate(false, None, &with("10"), layers), Ok(()));
        let why = "Invalid value 11 for configuration remote.copy.lag.ms: Value must not exceed \
                   local.retention.ms (effective value: 10)";
        assert_eq!(validate(true, Some(&with("10")), &with("11"), layers), Err(why.to_owned()));
        assert_eq!(validate(true, Some(&with("11")), &with("11"), layers), Ok(()));
    }
}
