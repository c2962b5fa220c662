//! Every topic configuration key of Kafka 4.3, with the types, defaults and valid values that Kafka
//! reports.
//!
//! `server` lists the broker properties that apply if the topic sets no value, in order of
//! precedence.

use super::key::{Key, Kind, Valid};

/// One topic configuration and the broker properties that supply its default.
#[derive(Clone, Copy, Debug)]
pub struct TopicKey {
    /// The configuration itself.
    pub key: Key,
    /// The broker properties that apply if the topic sets no value, in order of precedence.
    pub server: &'static [(&'static str, Unit)],
    /// Whether it is hidden from listings.
    pub is_internal: bool,
}

/// The unit of a broker property whose topic configuration is in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// The same unit as the topic configuration.
    Same,
    /// Minutes.
    Minutes,
    /// Hours.
    Hours,
}

/// Every topic configuration, by name, hidden ones included.
#[must_use]
pub fn keys() -> &'static [TopicKey] {
    KEYS
}

/// The topic configuration `name`.
#[must_use]
pub fn key(name: &str) -> Option<&'static TopicKey> {
    KEYS.binary_search_by(|k| k.key.name.cmp(name)).ok().map(|at| &KEYS[at])
}

/// Every topic configuration, by name.
pub(super) const KEYS: &[TopicKey] = &[
    TopicKey {
        key: Key {
            name: "cleanup.policy",
            kind: Kind::List,
            default: Some("delete"),
            valid: Valid::Words(&["compact", "delete"]),
            doc: "The cleanup policy for old segments: `delete`, `compact` (keep the latest \
                  record of each key), both, or empty for neither.",
        },
        server: &[("log.cleanup.policy", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "compression.gzip.level",
            kind: Kind::Int,
            default: Some("-1"),
            valid: Valid::BetweenOr(1, 9, -1),
            doc: "The gzip compression level, used when the broker recompresses.",
        },
        server: &[("compression.gzip.level", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "compression.lz4.level",
            kind: Kind::Int,
            default: Some("9"),
            valid: Valid::Between(1, 17),
            doc: "Has no effect: klamm always compresses LZ4 at its fast level.",
        },
        server: &[("compression.lz4.level", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "compression.type",
            kind: Kind::String,
            default: Some("producer"),
            valid: Valid::Words(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
            doc: "The compression codec of stored batches; `producer` keeps the codec that the \
                  producer used.",
        },
        server: &[("compression.type", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "compression.zstd.level",
            kind: Kind::Int,
            default: Some("3"),
            valid: Valid::Between(-131072, 22),
            doc: "The zstd compression level, used when the broker recompresses.",
        },
        server: &[("compression.zstd.level", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "delete.retention.ms",
            kind: Kind::Long,
            default: Some("86400000"),
            valid: Valid::AtLeast(0),
            doc: "How long tombstones are retained in a compacted topic.",
        },
        server: &[("log.cleaner.delete.retention.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "file.delete.delay.ms",
            kind: Kind::Long,
            default: Some("60000"),
            valid: Valid::AtLeast(0),
            doc: "Has no effect on a topic: the broker's `log.segment.delete.delay.ms` applies.",
        },
        server: &[("log.segment.delete.delay.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "flush.messages",
            kind: Kind::Long,
            default: Some("9223372036854775807"),
            valid: Valid::AtLeast(1),
            doc: "Has no effect: klamm syncs every append with `log.durability=fsync` and none \
                  with `page-cache`.",
        },
        server: &[("log.flush.interval.messages", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "flush.ms",
            kind: Kind::Long,
            default: Some("9223372036854775807"),
            valid: Valid::AtLeast(0),
            doc: "Has no effect: klamm syncs every append with `log.durability=fsync` and none \
                  with `page-cache`.",
        },
        server: &[
            ("log.flush.interval.ms", Unit::Same),
            ("log.flush.scheduler.interval.ms", Unit::Same),
        ],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "follower.replication.throttled.replicas",
            kind: Kind::List,
            default: Some(""),
            valid: Valid::Throttled,
            doc: "Followers whose replication is throttled: `partition:broker` pairs, or `*` for \
                  all.",
        },
        server: &[],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "index.interval.bytes",
            kind: Kind::Int,
            default: Some("4096"),
            valid: Valid::AtLeast(0),
            doc: "Only affects when a segment rolls: klamm writes an index entry about every 4096 \
                  bytes.",
        },
        server: &[("log.index.interval.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "internal.segment.bytes",
            kind: Kind::Int,
            default: None,
            valid: Valid::Any,
            doc: "The segment size, without a lower bound; for tests only.",
        },
        server: &[],
        is_internal: true,
    },
    TopicKey {
        key: Key {
            name: "leader.replication.throttled.replicas",
            kind: Kind::List,
            default: Some(""),
            valid: Valid::Throttled,
            doc: "Leaders whose replication is throttled: `partition:broker` pairs, or `*` for \
                  all.",
        },
        server: &[],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "local.retention.bytes",
            kind: Kind::Long,
            default: Some("-2"),
            valid: Valid::AtLeast(-2),
            doc: "How much of a tiered partition stays on the brokers' disks; -2 is \
                  `retention.bytes`.",
        },
        server: &[("log.local.retention.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "local.retention.ms",
            kind: Kind::Long,
            default: Some("-2"),
            valid: Valid::AtLeast(-2),
            doc: "How long records of a tiered topic stay on the brokers' disks; -2 is \
                  `retention.ms`.",
        },
        server: &[("log.local.retention.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "max.compaction.lag.ms",
            kind: Kind::Long,
            default: Some("9223372036854775807"),
            valid: Valid::AtLeast(1),
            doc: "The maximum time that a record remains ineligible for compaction.",
        },
        server: &[("log.cleaner.max.compaction.lag.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "max.message.bytes",
            kind: Kind::Int,
            default: Some("1048588"),
            valid: Valid::AtLeast(0),
            doc: "The maximum size of a record batch, after compression.",
        },
        server: &[("message.max.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "message.timestamp.after.max.ms",
            kind: Kind::Long,
            default: Some("3600000"),
            valid: Valid::AtLeast(0),
            doc: "How far a record's timestamp may be ahead of the broker's clock.",
        },
        server: &[("log.message.timestamp.after.max.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "message.timestamp.before.max.ms",
            kind: Kind::Long,
            default: Some("9223372036854775807"),
            valid: Valid::AtLeast(0),
            doc: "How far a record's timestamp may be behind the broker's clock.",
        },
        server: &[("log.message.timestamp.before.max.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "message.timestamp.type",
            kind: Kind::String,
            default: Some("CreateTime"),
            valid: Valid::Words(&["CreateTime", "LogAppendTime"]),
            doc: "Whether a record's timestamp is its create time or its log append time.",
        },
        server: &[("log.message.timestamp.type", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "min.cleanable.dirty.ratio",
            kind: Kind::Double,
            default: Some("0.5"),
            valid: Valid::Between(0, 1),
            doc: "The minimum ratio of uncompacted to total log size for a log to be compacted.",
        },
        server: &[("log.cleaner.min.cleanable.ratio", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "min.compaction.lag.ms",
            kind: Kind::Long,
            default: Some("0"),
            valid: Valid::AtLeast(0),
            doc: "The minimum time that a record remains uncompacted.",
        },
        server: &[("log.cleaner.min.compaction.lag.ms", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "min.insync.replicas",
            kind: Kind::Int,
            default: Some("1"),
            valid: Valid::AtLeast(1),
            doc: "The minimum number of in-sync replicas required for a write with acks=all.",
        },
        server: &[("min.insync.replicas", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "preallocate",
            kind: Kind::Boolean,
            default: Some("false"),
            valid: Valid::Any,
            doc: "Has no effect: a segment file is never longer than its records.",
        },
        server: &[("log.preallocate", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "remote.log.copy.disable",
            kind: Kind::Boolean,
            default: Some("false"),
            valid: Valid::Any,
            doc: "Stops the uploads of a tiered topic. What was uploaded stays readable.",
        },
        server: &[],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "remote.log.delete.on.disable",
            kind: Kind::Boolean,
            default: Some("false"),
            valid: Valid::Any,
            doc: "Must be true to disable tiering, which deletes the uploaded records.",
        },
        server: &[],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "remote.storage.enable",
            kind: Kind::Boolean,
            default: Some("false"),
            valid: Valid::Any,
            doc: "Whether the topic uses tiered storage. The brokers need \
                  `remote.log.storage.url`.",
        },
        server: &[],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "retention.bytes",
            kind: Kind::Long,
            default: Some("-1"),
            valid: Valid::Any,
            doc: "The maximum size of a partition before its oldest segments are deleted; -1 \
                  means no limit.",
        },
        server: &[("log.retention.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "retention.ms",
            kind: Kind::Long,
            default: Some("604800000"),
            valid: Valid::AtLeast(-1),
            doc: "How long records are retained before their segments are deleted; -1 means no \
                  limit.",
        },
        server: &[
            ("log.retention.ms", Unit::Same),
            ("log.retention.minutes", Unit::Minutes),
            ("log.retention.hours", Unit::Hours),
        ],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "segment.bytes",
            kind: Kind::Int,
            default: Some("1073741824"),
            valid: Valid::AtLeast(1048576),
            doc: "The maximum size of a log segment.",
        },
        server: &[("log.segment.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "segment.index.bytes",
            kind: Kind::Int,
            default: Some("10485760"),
            valid: Valid::AtLeast(4),
            doc: "The maximum size of a segment's offset index.",
        },
        server: &[("log.index.size.max.bytes", Unit::Same)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "segment.jitter.ms",
            kind: Kind::Long,
            default: Some("0"),
            valid: Valid::AtLeast(0),
            doc: "The maximum jitter subtracted from `segment.ms`, so that segments do not all \
                  roll at once.",
        },
        server: &[("log.roll.jitter.ms", Unit::Same), ("log.roll.jitter.hours", Unit::Hours)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "segment.ms",
            kind: Kind::Long,
            default: Some("604800000"),
            valid: Valid::AtLeast(1),
            doc: "The time after which a segment is rolled even if it is not full.",
        },
        server: &[("log.roll.ms", Unit::Same), ("log.roll.hours", Unit::Hours)],
        is_internal: false,
    },
    TopicKey {
        key: Key {
            name: "unclean.leader.election.enable",
            kind: Kind::Boolean,
            default: Some("false"),
            valid: Valid::Any,
            doc: "Whether a replica outside the ISR may be elected leader as a last resort, which \
                  can lose records.",
        },
        server: &[("unclean.leader.election.enable", Unit::Same)],
        is_internal: false,
    },
];
