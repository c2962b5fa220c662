//! Generates a run's cluster, settings and fault schedule from a seed. Each concern draws from its
//! own random stream, so that adding one does not change the others.

pub(crate) mod bounds;
mod clocks;
mod compaction;
mod delays;
mod describe;
mod fault;
mod features;
mod fetchers;
mod generate;
mod group;
pub(crate) mod limits;
pub(crate) mod mistakes;
mod names;
pub(crate) mod nodes;
mod old_disks;
mod plain;
pub(crate) mod profile;
mod queries;
mod quorum;
mod schedule;
pub(crate) mod security;
mod serialize;
pub(crate) mod tiering;
mod topics;
mod traffic;
pub(crate) mod transactions;
mod triggered_crash;
mod validate;

use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::batch::Compression;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

pub use compaction::CompactionKnobs;
pub(crate) use fault::DRIFT_MAX;
pub use fault::{CorruptFile, Fault, FileKind};
pub use features::{IdleKnobs, KafkaKnobs};
pub use fetchers::FetcherKnobs;
pub use group::{ConsumerKnobs, GroupKnobs};
pub use mistakes::Mistake;
pub(crate) use names::{CLUSTER, LOG_DIRS, controller_endpoint};
pub(crate) use plain::SIMPLER;
pub use quorum::{QuorumKnobs, QuorumTimeouts};
pub(crate) use schedule::STALL_BEYOND_LOAD;
pub use security::SecurityKnobs;
pub use tiering::{TieringKnobs, WrongBucket};
pub use topics::TopicKnobs;
pub use traffic::Traffic;
pub use transactions::{DeadLetterKnobs, ShareKnobs, ShareReset, StreamsKnobs, TransactionKnobs};

/// The path of [`Fault`] in the manual of release 1a180d84.
///
/// ```
/// let _: fn(klamm_sim::plan::current::Fault) -> klamm_sim::app::Fault = |fault| fault;
/// ```
pub mod current {
    pub use super::Fault;
}

pub(crate) const MS: u64 = 1_000_000;
/// In nanoseconds.
pub(crate) const SECOND: u64 = 1_000 * MS;

/// How long clients run by default before the cluster is healed and drained.
pub(crate) const LOAD: u64 = 32 * SECOND;

/// The number of partitions per topic, as in Jepsen's kafka workload.
pub const PARTITIONS: u32 = 2;

/// The number of the only node of a single-node plan.
pub(crate) const NODE: u32 = 1;

/// The most nodes that a plan may have.
pub const NODES_MAX: u32 = 1_000;

/// `group.max.bytes`
pub(crate) const GROUP_BYTES_MAX: usize = 50_000;

/// The configuration, workload and faults that a seed generates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u32,
    /// The number of dedicated controllers. They are the first nodes, and the rest are brokers
    /// only. If 0, every node has both roles.
    pub controllers: u32,
    /// The default replication factor.
    pub replication: i16,
    /// The default `min.insync.replicas`.
    pub min_isr: u32,
    /// The topics under test, followed by the topic for non-idempotent producers.
    pub topics: Vec<TopicKnobs>,
    /// Set if the voters of the metadata quorum change during the run.
    pub quorum: Option<QuorumKnobs>,
    /// The quorum's timeouts, if they are not the defaults.
    #[serde(default, rename = "patience")]
    pub quorum_timeouts: Option<QuorumTimeouts>,
    /// The approximate interval between partition reassignments, in ns.
    pub reassign: Option<u64>,
    /// The approximate interval between changes of a topic's `min.insync.replicas`, in ns.
    #[serde(rename = "minimum")]
    pub min_isr_change_interval: Option<u64>,
    /// The number of racks. Some clients fetch from the replica in their rack (KIP-392). If 0, no
    /// racks are configured.
    pub racks: u32,
    /// The number of log directories per broker, each on its own disk.
    pub disks: u32,
    /// The approximate interval between replica moves across log directories, in ns.
    pub move_dirs: Option<u64>,
    /// The throttle for those moves and for replicas that catch up, in bytes per second.
    pub throttle: Option<u64>,
    /// `broker.session.timeout.ms`
    pub session_ms: u64,
    /// `replica.lag.time.max.ms`
    pub lag_ms: u64,
    /// The replica fetchers' settings, if they are not the defaults.
    #[serde(default)]
    pub fetchers: Option<FetcherKnobs>,
    /// `leader.imbalance.check.interval.seconds`
    pub imbalance_s: u64,
    /// The percentage of restarts that are soon followed by the crash of another node.
    pub relay: u32,
    /// The percentage of restarts after which the node is soon shut down again, possibly before it
    /// has loaded its logs.
    #[serde(default)]
    pub recall: u32,
    /// The number of keys. Two keys share a topic.
    pub keys: u32,
    /// `log.durability`
    #[serde(with = "serialize::durability")]
    pub durability: Durability,
    /// `internal.segment.bytes` of the topics.
    pub segment_bytes: u32,
    /// The size of the broker's cache of recent batches.
    pub tail_bytes: u64,
    /// Bytes between index entries.
    pub index_interval: u64,
    /// The number of index entries written at once.
    pub index_run: usize,
    /// The maximum number of open files.
    pub open_files: usize,
    /// Whether requests and responses are encoded and decoded.
    pub codec: bool,
    /// The minimum and maximum network delay, in ns.
    pub delay: (u64, u64),
    /// The producers' settings.
    pub producers: Vec<ProducerKnobs>,
    /// Whether clients send in bursts with pauses in between ([`Traffic`]).
    #[serde(default)]
    pub is_light: bool,
    /// The number of readers.
    pub readers: u32,
    /// How records of the topics under test are deleted, if at all.
    pub trim: Option<Trim>,
    /// The approximate interval between an operator's changes, in ns.
    pub operator: Option<u64>,
    /// Snapshot and retention settings that keep the metadata log short, if any.
    pub metadata: Option<MetadataKnobs>,
    /// Consumer groups.
    pub groups: Vec<GroupKnobs>,
    /// Whether offsets expire after a minute, and groups idle for longer than that at the end of
    /// the run. The groups still have members, so they must keep their offsets.
    pub idles: bool,
    /// The number of fetch session slots per broker, if limited.
    pub fetch_sessions: Option<u32>,
    /// The compacted topic and the log cleaner's settings, if any.
    #[serde(default)]
    pub compaction: Option<CompactionKnobs>,
    /// Whether clients also use the partitions of other workloads, so that features interact.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_topics: bool,
    /// The dead letters of the share group, if the run has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetterKnobs>,
    /// Whether some members of the streams groups, if the run has any, are static.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_static_streams_members: bool,
    /// Tiered storage, if the run has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiering: Option<TieringKnobs>,
    /// Transactional clients, if the run has them.
    #[serde(default)]
    pub transactions: Option<TransactionKnobs>,
    /// A share group that reads their topics.
    #[serde(default)]
    pub share_group: Option<ShareKnobs>,
    /// A streams group that reads their topics.
    #[serde(default)]
    pub streams_group: Option<StreamsKnobs>,
    /// An authorizer, SASL and quotas.
    #[serde(default)]
    pub security: Option<SecurityKnobs>,
    /// Set if some nodes of the mesh imitate Apache Kafka.
    #[serde(default)]
    pub kafka: Option<KafkaKnobs>,
    /// Whether the limits on producers and groups are small enough to be reached.
    #[serde(default)]
    pub has_small_limits: bool,
    /// Whether a consumer group is limited to three members, which some exceed.
    #[serde(default)]
    pub has_small_groups: bool,
    /// Whether the nodes' files omit the replication settings, if the defaults are the same.
    #[serde(default)]
    pub prefers_defaults: bool,
    /// Whether `connections.max.idle.ms` is short. Only the madsim tier has idle connections.
    #[serde(default)]
    pub closes_idle_connections: bool,
    /// `log.journal.bytes`
    #[serde(default)]
    pub journal_bytes: u64,
    /// `log.recovery.interval.bytes`
    #[serde(default)]
    pub recovery_bytes: u64,
    /// `log.dir.stall.timeout.ms`
    #[serde(default)]
    pub disk_stall_ms: u64,
    /// The approximate interval between an operator's reassignment plans and offset resets, in ns.
    #[serde(default)]
    pub commands: Option<u64>,
    /// The percentage of starts before which an operator runs a command on the node's disks.
    #[serde(default)]
    pub offline_commands: u32,
    /// Whether a lag monitor watches the groups.
    #[serde(default)]
    pub has_lag_monitor: bool,
    /// Whether operators act early when they can meet a transient state.
    #[serde(default)]
    pub aims_operators: bool,
    /// The optional phases on the idle cluster.
    #[serde(default)]
    pub idle: IdleKnobs,
    /// The nodes' properties, in place of those that the other fields would give them.
    #[serde(skip)]
    pub properties: Option<Vec<(&'static str, String)>>,
    /// When to record the state of all nodes.
    pub look_at: Option<u64>,
    /// How long clients run before the cluster is healed and drained, in ns.
    pub load: u64,
    /// The ids of the clients that are left out.
    pub absent: BTreeSet<u32>,
    /// The faults and their times in ns, sorted by time.
    pub faults: Vec<(u64, Fault)>,
}

/// A retention limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Retention {
    /// `retention.ms`
    Ms(i64),
    /// `retention.bytes`
    Bytes(u64),
}

/// A producer client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProducerKnobs {
    /// 0, 1 or −1.
    pub acks: i16,
    /// Whether it is idempotent, which is the case with acks −1. Other producers also retry, so
    /// their duplicates are expected, and they use separate keys.
    pub idempotent: bool,
    /// The number of processes that share the producer.
    pub processes: usize,
    /// `linger.ms`
    #[serde(with = "serialize::ns")]
    pub linger: Duration,
    /// `batch.size`
    pub batch_size: usize,
    /// `compression.type`
    #[serde(with = "serialize::compression")]
    pub compression: Compression,
    /// `request.timeout.ms`
    #[serde(with = "serialize::ns")]
    pub request_timeout: Duration,
    /// `delivery.timeout.ms`
    #[serde(with = "serialize::ns")]
    pub delivery_timeout: Duration,
    /// The longest pause between sends.
    #[serde(with = "serialize::ns")]
    pub think: Duration,
    /// Records are padded to this size.
    pub record_bytes: usize,
    /// Record timestamps differ from the current time by up to this many ms.
    pub time_spread_ms: i64,
    /// `buffer.memory`
    pub buffer_memory: usize,
    /// The percentage of successful writes that are answered with NOT_ENOUGH_REPLICAS_AFTER_APPEND.
    /// Apache Kafka may do that, but klamm never does.
    #[serde(default, rename = "doubts")]
    pub spurious_error_percent: u32,
    /// The maximum number of records to send.
    #[serde(default)]
    pub records: Option<u64>,
}

/// Picks a cluster size, usually a small one: few bugs need many nodes, and small clusters expose
/// them sooner. One run in sixteen has up to nine brokers and five controllers.
fn node_count(rng: &mut Rng) -> u32 {
    let few = *pick(rng, &[1, 2, 3, 3, 3, 4, 5]);
    if rng.random_ratio(1, 16) { rng.random_range(6..=14) } else { few }
}

/// Picks the number of dedicated controllers. If 0, every node has both roles.
fn controllers_of(nodes: u32, rng: &mut Rng) -> u32 {
    match nodes {
        3 | 4 if rng.random_ratio(1, 3) => 1,
        5 if rng.random_ratio(1, 3) => 3,
        ..=5 => 0,
        6.. => rng.random_range(nodes.saturating_sub(9).clamp(1, 5)..=(nodes - 2).min(5)),
    }
}

/// The snapshot and retention settings of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetadataKnobs {
    /// `metadata.log.max.record.bytes.between.snapshots`
    pub snapshot_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`
    pub snapshot_ms: u64,
    /// `metadata.max.retention.bytes`
    pub retention_bytes: u64,
    /// `internal.metadata.log.segment.bytes`
    pub segment_bytes: u64,
    /// `controller.quorum.fetch.snapshot.max.bytes`
    #[serde(rename = "piece_bytes")]
    pub chunk_bytes: u64,
    /// A node to which these settings do not apply, so that it keeps its whole log.
    #[serde(rename = "spared")]
    pub exempt_node: Option<u32>,
    /// Whether nodes crash while a snapshot is written or replaces a log.
    #[serde(rename = "deadly")]
    pub crashes_in_swap: bool,
}

/// Half of the runs have frequent snapshots and short metadata logs.
fn metadata(rng: &mut Rng) -> Option<MetadataKnobs> {
    let knobs = MetadataKnobs {
        snapshot_bytes: *pick(rng, &[1, 200, 1_000, 1 << 20]),
        snapshot_ms: *pick(rng, &[0, 500, 5_000]),
        retention_bytes: *pick(rng, &[0, 0, 2_000, 1 << 20]),
        segment_bytes: *pick(rng, &[200, 1_000, 1 << 20]),
        chunk_bytes: *pick(rng, &[50, 500, 1 << 20]),
        exempt_node: *pick(rng, &[None, Some(1), Some(2)]),
        crashes_in_swap: rng.random_bool(0.5),
    };
    rng.random_bool(0.5).then_some(knobs)
}

/// How records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trim {
    /// The topics' retention.
    pub retention: Option<Retention>,
    /// The approximate interval between DeleteRecords requests, in ns.
    pub every: Option<u64>,
}

/// A third of the runs delete records.
fn trim(rng: &mut Rng) -> Option<Trim> {
    let retention = *pick(
        rng,
        &[
            None,
            Some(Retention::Ms(3_000)),
            Some(Retention::Ms(12_000)),
            Some(Retention::Bytes(8_000)),
        ],
    );
    let every = *pick(rng, &[None, Some(SECOND), Some(4 * SECOND)]);
    (rng.random_ratio(1, 3) && (retention.is_some() || every.is_some()))
        .then_some(Trim { retention, every })
}

fn operator(rng: &mut Rng) -> Option<u64> {
    *pick(rng, &[None, Some(SECOND), Some(4 * SECOND)])
}

// Inlined into every caller, the generator makes them very slow to compile.
#[inline(never)]
fn pick<'a, T>(rng: &mut Rng, from: &'a [T]) -> &'a T {
    &from[rng.random_range(0..from.len())]
}

/// The first producer of a run is always one whose records must not be lost.
fn producer(first: bool, rng: &mut Rng) -> ProducerKnobs {
    let acks = if first { -1 } else { *pick(rng, &[-1, -1, 1, 0]) };
    let request_timeout = Duration::from_millis(*pick(rng, &[500, 1_000, 3_000, 10_000]));
    ProducerKnobs {
        acks,
        idempotent: acks == -1,
        processes: rng.random_range(2..=8),
        linger: Duration::from_millis(*pick(rng, &[0, 0, 1, 5, 20])),
        batch_size: *pick(rng, &[1, 200, 2_000, 16_384]),
        compression: *pick(
            rng,
            &[
                Compression::None,
                Compression::None,
                Compression::Gzip,
                Compression::Snappy,
                Compression::Lz4,
                Compression::Zstd,
            ],
        ),
        request_timeout,
        delivery_timeout: request_timeout * rng.random_range(3..20),
        think: Duration::from_millis(*pick(rng, &[5, 30, 100])),
        record_bytes: *pick(rng, &[0, 20, 200, 2_000]),
        time_spread_ms: 0,
        buffer_memory: 32 << 20,
        spurious_error_percent: 0,
        records: None,
    }
}

/// Draws further settings from a separate stream, so that they do not change the producers that a
/// seed generates.
fn refine(mut knobs: ProducerKnobs, rng: &mut Rng) -> ProducerKnobs {
    knobs.time_spread_ms = *pick(rng, &[0, 0, 2, 1_000]);
    knobs.buffer_memory = *pick(rng, &[32 << 20, 32 << 20, 32 << 20, 20_000]);
    // Compression would dominate the run time, and faults do not depend on a batch's contents.
    if rng.random_ratio(2, 3) {
        knobs.compression = Compression::None;
    }
    knobs
}
