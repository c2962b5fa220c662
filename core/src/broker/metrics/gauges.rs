//! A snapshot of the broker's metrics. It is computed on demand, at a small cost per replica and no
//! cost between scrapes.
//!
//! Metric names and help texts are defined where the metrics are exported.

use crate::broker::Broker;
use crate::broker::context::Context;
use crate::broker::metadata::internal_topics;
use crate::broker::replica::{METADATA, Traffic};
use crate::broker::storage::LogManager;
use crate::broker::view::View;
use klamm_log::log::Log;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{Partition, Role};
use klamm_metadata::controller::Image;
use klamm_metadata::quorum::Quorum;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::{BrokerId, DirId, LeaderEpoch, Offset, PartitionIndex};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The metrics of one broker.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// The node id.
    pub node: BrokerId,
    /// Why the node is not ready, as a message for the operator. `None` if it is ready.
    pub unready: Option<String>,
    /// Cluster-wide metrics. Only the active controller has them.
    pub cluster: Option<ClusterGauges>,
    /// The metadata quorum.
    pub quorum: QuorumGauges,
    /// The local replicas except the metadata log, sorted by topic name.
    pub replicas: Vec<ReplicaGauges>,
    /// Traffic since the process started, by topic name.
    pub traffic: BTreeMap<Arc<str>, Traffic>,
    /// The log directories.
    pub dirs: Vec<DirGauges>,
    /// Open connections, by listener name.
    pub connections: BTreeMap<String, usize>,
    /// The number of ISR shrinks on this broker.
    pub isr_shrinks: u64,
    /// The number of ISR expansions on this broker.
    pub isr_expands: u64,
}

/// Cluster-wide metrics of the active controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterGauges {
    /// The number of topics.
    pub topics: usize,
    /// The number of partitions.
    pub partitions: usize,
    /// Partitions without a leader.
    pub leaderless: usize,
    /// Partitions whose leader is not the preferred one.
    pub imbalanced: usize,
    /// Registered brokers that are not fenced.
    pub active_brokers: usize,
    /// Registered brokers that are fenced.
    pub fenced_brokers: usize,
}

/// The metadata quorum, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumGauges {
    /// The quorum leader, if known.
    pub leader: Option<BrokerId>,
    /// The current epoch.
    pub epoch: LeaderEpoch,
    /// The high watermark of the metadata log, if known.
    pub high: Option<Offset>,
    /// The local log end offset.
    pub end: Offset,
    /// The lag of each voter. Empty except on the leader.
    pub lags: Vec<(BrokerId, u64)>,
}

/// The metrics of a local replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaGauges {
    /// The topic name.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: PartitionIndex,
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The high watermark.
    pub high: Offset,
    /// The total size of the segments.
    pub bytes: u64,
    /// The number of segments.
    pub segments: usize,
    /// Cleanable bytes that have not been compacted yet. `None` if the topic is not compacted.
    pub uncleaned_bytes: Option<u64>,
    /// Whether the replica is offline.
    pub is_offline: bool,
    /// Replication metrics, if this replica is the leader.
    pub leader: Option<LeaderGauges>,
}

/// A partition as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderGauges {
    /// The number of assigned replicas.
    pub replicas: usize,
    /// The size of the ISR.
    pub in_sync: usize,
    /// Whether the ISR is smaller than `min.insync.replicas`, so that acks=all is rejected.
    pub is_under_min: bool,
}

/// The metrics of a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirGauges {
    /// The path as configured.
    pub path: String,
    /// Whether the directory is offline.
    pub is_offline: bool,
    /// Whether it rejects produce requests for lack of space.
    pub is_full: bool,
    /// Free bytes of its file system at the last check.
    pub free: Option<u64>,
    /// The size of its file system.
    pub total: Option<u64>,
}

impl View<'_> {
    /// Computes all gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let Broker { cx, metadata, replicas, api, .. } = self.broker();
        let image = metadata.image();
        let mut partitions: Vec<ReplicaGauges> = self
            .partitions()
            .filter(|p| p.id != METADATA)
            .map(|p| ReplicaGauges::of(cx, image, p))
            .collect();
        partitions.shared_sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        let listeners = cx.config().endpoints.iter().chain(&cx.config().controllers);
        let mut connections: BTreeMap<String, usize> =
            listeners.map(|listener| (listener.name.clone(), 0)).collect();
        for id in api.connections.listeners() {
            *connections.entry(cx.config().listener_name(id).to_owned()).or_default() += 1;
        }
        Gauges {
            node: self.id(),
            unready: self.unready(),
            cluster: metadata.is_active().then(|| ClusterGauges::of(image)),
            quorum: metadata
                .quorum()
                .map(|quorum| QuorumGauges::of(quorum, replicas.log(METADATA)))
                .unwrap_or_default(),
            replicas: partitions,
            traffic: replicas
                .traffic()
                .iter()
                .filter_map(|(id, traffic)| Some((image.topic_by_id(*id)?.name.clone(), *traffic)))
                .collect(),
            dirs: replicas
                .storage()
                .dirs()
                .map(|dir| DirGauges::of(cx, replicas.storage(), dir))
                .collect(),
            connections,
            isr_shrinks: replicas.isr_shrinks(),
            isr_expands: replicas.isr_expands(),
        }
    }
}

impl View<'_> {
    /// For the offsets and the transaction topic: how many partitions have fewer replicas than
    /// configured, although there are enough brokers.
    #[must_use]
    pub fn internal_partitions_lacking_replicas(&self) -> [(&'static str, usize); 2] {
        let [offsets, transactions, _] =
            internal_topics::lacking_replicas(&self.broker().cx, self.image());
        [offsets, transactions].map(|(topic, _, partitions)| (topic, partitions))
    }
}

impl ClusterGauges {
    fn of(image: &Image) -> Self {
        let fenced = image.brokers().values().filter(|broker| broker.is_fenced).count();
        Self {
            topics: image.topics().count(),
            partitions: image.partition_count(),
            leaderless: image.leaderless().len(),
            imbalanced: image.imbalanced().len(),
            active_brokers: image.brokers().len() - fenced,
            fenced_brokers: fenced,
        }
    }
}

impl QuorumGauges {
    fn of(quorum: &Quorum, log: Option<&Log>) -> Self {
        Self {
            leader: quorum.leader().map(|(leader, _)| leader),
            epoch: quorum.epoch(),
            high: quorum.high_watermark(),
            end: log.map_or(Offset::ZERO, Log::end),
            lags: quorum.voter_lags(),
        }
    }
}

impl ReplicaGauges {
    fn of(cx: &Context, image: &Image, partition: &Partition) -> Self {
        let log = partition.open_log();
        let dirty_bytes = |log: &Log| {
            log.dirty_section(partition.high_watermark(), &partition.config, cx.time().earliest())
                .map_or(0, |dirt| dirt.dirty_bytes)
        };
        Self {
            topic: partition.topic.clone(),
            partition: partition.id.index,
            start: log.map_or(Offset::ZERO, Log::start),
            end: log.map_or(Offset::ZERO, Log::end),
            high: partition.high_watermark(),
            bytes: log.map_or(0, |log| log.segments().bytes()),
            segments: log.map_or(0, |log| log.segments().all().len()),
            uncleaned_bytes: log.filter(|_| partition.config.cleanup.compact).map(dirty_bytes),
            is_offline: matches!(partition.role, Role::Offline { .. }),
            leader: partition.leader().and_then(Leader::isr).map(|isr| LeaderGauges {
                replicas: image.partition(partition.id).map_or(0, |state| state.replicas.len()),
                in_sync: isr.confirmed().len(),
                is_under_min: isr.is_under_min(),
            }),
        }
    }
}

impl DirGauges {
    fn of(cx: &Context, storage: &LogManager, dir: DirId) -> Self {
        Self {
            path: cx.dir(dir).path.clone(),
            is_offline: !storage.is_online(dir),
            is_full: storage.is_full(dir),
            free: storage.free_bytes(dir),
            total: storage.total_bytes(dir),
        }
    }
}
