//! Every topic key of Kafka 4.4, with the types, defaults and valid values that Kafka reports.
//! `table.rs` describes the syntax.

use super::key::Valid::{AtLeast, Between, BetweenOr, Throttled, Words};
use super::keys;
use super::table::table;

table! {
    for TopicKey;

    /// The cleanup policy for old segments: `delete`, `compact` (keep the latest record of each
    /// key), both, or empty for neither.
    CLEANUP_POLICY: List = "delete"; valid Words(&["compact", "delete"]);
        inherits &[keys::LOG_CLEANUP_POLICY.key],
    /// The gzip compression level, used when the broker recompresses.
    COMPRESSION_GZIP_LEVEL: Int = -1; valid BetweenOr(1, 9, -1);
        inherits &[keys::COMPRESSION_GZIP_LEVEL.key],
    /// Has no effect: klamm always compresses LZ4 at its fast level.
    COMPRESSION_LZ4_LEVEL: Int = 9; valid Between(1, 17);
        inherits &[keys::COMPRESSION_LZ4_LEVEL.key],
    /// The compression codec of stored batches; `producer` keeps the codec that the producer used.
    COMPRESSION_TYPE: String = "producer";
        valid Words(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
        inherits &[keys::COMPRESSION_TYPE.key],
    /// The zstd compression level, used when the broker recompresses.
    COMPRESSION_ZSTD_LEVEL: Int = 3; valid Between(-131_072, 22);
        inherits &[keys::COMPRESSION_ZSTD_LEVEL.key],
    /// How long tombstones are retained in a compacted topic.
    DELETE_RETENTION_MS: Long = 86_400_000; valid AtLeast(0);
        inherits &[keys::LOG_CLEANER_DELETE_RETENTION_MS.key],
    /// Whether share groups may write their dead letters to this topic.
    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE: Boolean = false,
    /// Has no effect on a topic: the broker's `log.segment.delete.delay.ms` applies.
    FILE_DELETE_DELAY_MS: Long = 60_000; valid AtLeast(0);
        inherits &[keys::LOG_SEGMENT_DELETE_DELAY_MS.key],
    /// Has no effect: klamm syncs every append with `log.durability=fsync` and none with
    /// `page-cache`.
    FLUSH_MESSAGES: Long = 9_223_372_036_854_775_807; valid AtLeast(1);
        inherits &[keys::LOG_FLUSH_INTERVAL_MESSAGES.key],
    /// Has no effect: klamm syncs every append with `log.durability=fsync` and none with
    /// `page-cache`.
    FLUSH_MS: Long = 9_223_372_036_854_775_807; valid AtLeast(0);
        inherits &[keys::LOG_FLUSH_INTERVAL_MS.key, keys::LOG_FLUSH_SCHEDULER_INTERVAL_MS.key],
    /// Followers whose replication is throttled: `partition:broker` pairs, or `*` for all.
    FOLLOWER_REPLICATION_THROTTLED_REPLICAS: List = ""; valid Throttled,
    /// Only affects when a segment rolls: klamm writes an index entry about every 4096 bytes.
    INDEX_INTERVAL_BYTES: Int = 4096; valid AtLeast(0);
        inherits &[keys::LOG_INDEX_INTERVAL_BYTES.key],
    /// The segment size, without a lower bound; for tests only.
    INTERNAL_SEGMENT_BYTES: Int; is_internal true,
    /// Leaders whose replication is throttled: `partition:broker` pairs, or `*` for all.
    LEADER_REPLICATION_THROTTLED_REPLICAS: List = ""; valid Throttled,
    /// How much of a tiered partition stays on the brokers' disks; -2 is `retention.bytes`.
    LOCAL_RETENTION_BYTES: Long = -2; valid AtLeast(-2);
        inherits &[keys::LOG_LOCAL_RETENTION_BYTES.key],
    /// How long records of a tiered topic stay on the brokers' disks; -2 is `retention.ms`.
    LOCAL_RETENTION_MS: Long = -2; valid AtLeast(-2); inherits &[keys::LOG_LOCAL_RETENTION_MS.key],
    /// The maximum time that a record remains ineligible for compaction.
    MAX_COMPACTION_LAG_MS: Long = 9_223_372_036_854_775_807; valid AtLeast(1);
        inherits &[keys::LOG_CLEANER_MAX_COMPACTION_LAG_MS.key],
    /// The maximum decompressed size of one record in a compressed batch that is produced.
    MAX_DECOMPRESSED_MESSAGE_BYTES: Int = 2_147_483_639; valid Between(1, 2_147_483_639);
        inherits &[keys::MAX_DECOMPRESSED_MESSAGE_BYTES.key],
    /// The maximum size of a record batch, after compression.
    MAX_MESSAGE_BYTES: Int = 1_048_588; valid AtLeast(0); inherits &[keys::MESSAGE_MAX_BYTES.key],
    /// How far a record's timestamp may be ahead of the broker's clock.
    MESSAGE_TIMESTAMP_AFTER_MAX_MS: Long = 3_600_000; valid AtLeast(0);
        inherits &[keys::LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS.key],
    /// How far a record's timestamp may be behind the broker's clock.
    MESSAGE_TIMESTAMP_BEFORE_MAX_MS: Long = 9_223_372_036_854_775_807; valid AtLeast(0);
        inherits &[keys::LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS.key],
    /// Whether a record's timestamp is its create time or its log append time.
    MESSAGE_TIMESTAMP_TYPE: String = "CreateTime"; valid Words(&["CreateTime", "LogAppendTime"]);
        inherits &[keys::LOG_MESSAGE_TIMESTAMP_TYPE.key],
    /// The minimum ratio of uncompacted to total log size for a log to be compacted.
    MIN_CLEANABLE_DIRTY_RATIO: Double = 0.5; valid Between(0, 1);
        inherits &[keys::LOG_CLEANER_MIN_CLEANABLE_RATIO.key],
    /// The minimum time that a record remains uncompacted.
    MIN_COMPACTION_LAG_MS: Long = 0; valid AtLeast(0);
        inherits &[keys::LOG_CLEANER_MIN_COMPACTION_LAG_MS.key],
    /// The minimum number of in-sync replicas required for a write with acks=all.
    MIN_INSYNC_REPLICAS: Int = 1; valid AtLeast(1); inherits &[keys::MIN_INSYNC_REPLICAS.key],
    /// Has no effect: a segment file is never longer than its records.
    PREALLOCATE: Boolean = false; inherits &[keys::LOG_PREALLOCATE.key],
    /// A segment may be uploaded once this many bytes follow it, even before `remote.copy.lag.ms`
    /// has passed; -1 is `local.retention.bytes`.
    REMOTE_COPY_LAG_BYTES: Long = -1; valid AtLeast(-1);
        inherits &[keys::LOG_REMOTE_COPY_LAG_BYTES.key],
    /// How old the newest record of a segment must be before the segment is uploaded; -1 is
    /// `local.retention.ms`.
    REMOTE_COPY_LAG_MS: Long = 0; valid AtLeast(-1); inherits &[keys::LOG_REMOTE_COPY_LAG_MS.key],
    /// Stops the uploads of a tiered topic. What was uploaded stays readable.
    REMOTE_LOG_COPY_DISABLE: Boolean = false,
    /// Must be true to disable tiering, which deletes the uploaded records.
    REMOTE_LOG_DELETE_ON_DISABLE: Boolean = false,
    /// Whether the topic uses tiered storage. The brokers need `remote.log.storage.url`.
    REMOTE_STORAGE_ENABLE: Boolean = false,
    /// The maximum size of a partition before its oldest segments are deleted; -1 means no limit.
    RETENTION_BYTES: Long = -1; inherits &[keys::LOG_RETENTION_BYTES.key],
    /// How long records are retained before their segments are deleted; -1 means no limit.
    RETENTION_MS: Long = 604_800_000; valid AtLeast(-1); inherits &[
        keys::LOG_RETENTION_MS.key,
        keys::LOG_RETENTION_MINUTES.key,
        keys::LOG_RETENTION_HOURS.key,
    ],
    /// The maximum size of a log segment.
    SEGMENT_BYTES: Int = 1_073_741_824; valid AtLeast(1_048_576);
        inherits &[keys::LOG_SEGMENT_BYTES.key],
    /// The maximum size of a segment's offset index.
    SEGMENT_INDEX_BYTES: Int = 10_485_760; valid AtLeast(4);
        inherits &[keys::LOG_INDEX_SIZE_MAX_BYTES.key],
    /// The maximum jitter subtracted from `segment.ms`, so that segments do not all roll at once.
    SEGMENT_JITTER_MS: Long = 0; valid AtLeast(0);
        inherits &[keys::LOG_ROLL_JITTER_MS.key, keys::LOG_ROLL_JITTER_HOURS.key],
    /// The time after which a segment is rolled even if it is not full.
    SEGMENT_MS: Long = 604_800_000; valid AtLeast(1);
        inherits &[keys::LOG_ROLL_MS.key, keys::LOG_ROLL_HOURS.key],
    /// Whether a replica outside the ISR may be elected leader as a last resort, which can lose
    /// records.
    UNCLEAN_LEADER_ELECTION_ENABLE: Boolean = false;
        inherits &[keys::UNCLEAN_LEADER_ELECTION_ENABLE.key],
}
