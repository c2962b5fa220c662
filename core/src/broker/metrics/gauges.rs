//! What an operator watches of a broker, gathered in one look: it costs a few words for each replica here, and nothing between two looks.
//!
//! Decides nothing. What a number is called, and what it means that it is high, is said where it is shown.

use crate::broker::Broker;
use crate::broker::context::Context;
use crate::broker::replica::{METADATA, Traffic};
use crate::broker::storage::LogManager;
use crate::broker::view::View;
use crate::controller::Image;
use crate::id::{BrokerId, DirId, LeaderEpoch, Offset, PartitionIndex};
use crate::log::Log;
use crate::partition::leader::Leader;
use crate::partition::{Partition, Role};
use crate::quorum::Quorum;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A broker as its operator watches it.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// Which node.
    pub node: BrokerId,
    /// Why it does not serve, in words for its operator; `None` if it does.
    pub unready: Option<String>,
    /// The cluster, as the active controller sees it: only there.
    pub cluster: Option<ClusterGauges>,
    /// The metadata quorum.
    pub quorum: QuorumGauges,
    /// The replicas that lie here, but for that of the metadata log; by the names of their topics.
    pub replicas: Vec<ReplicaGauges>,
    /// What went in and out since the process began, by the names of the topics.
    pub traffic: BTreeMap<Arc<str>, Traffic>,
    /// The log directories.
    pub dirs: Vec<DirGauges>,
    /// Open connections, by the name of their listener.
    pub connections: BTreeMap<String, usize>,
    /// How often an ISR became smaller here.
    pub isr_shrinks: u64,
    /// How often an ISR became larger here.
    pub isr_expands: u64,
}

/// What only the active controller knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterGauges {
    /// All topics.
    pub topics: usize,
    /// All partitions.
    pub partitions: usize,
    /// Partitions without a leader.
    pub leaderless: usize,
    /// Partitions whose leader is not the preferred one.
    pub imbalanced: usize,
    /// Brokers that serve.
    pub active_brokers: usize,
    /// Brokers that are registered and may not lead.
    pub fenced_brokers: usize,
}

/// The metadata quorum, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumGauges {
    /// Who leads it, where that is known.
    pub leader: Option<BrokerId>,
    /// In which epoch.
    pub epoch: LeaderEpoch,
    /// Up to where the metadata log is known to be committed.
    pub high: Option<Offset>,
    /// Where the log ends here.
    pub end: Offset,
    /// What each voter lacks; empty but for the leader.
    pub lags: Vec<(BrokerId, u64)>,
}

/// A replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaGauges {
    /// Its topic.
    pub topic: Arc<str>,
    /// Which partition of it.
    pub partition: PartitionIndex,
    /// The first offset.
    pub start: Offset,
    /// Behind the last one.
    pub end: Offset,
    /// Up to where it is committed.
    pub high: Offset,
    /// Bytes of all its segments.
    pub bytes: u64,
    /// How many segments.
    pub segments: usize,
    /// Bytes that the cleaner may clean and has not; `None` of a topic that is not compacted.
    pub uncleaned_bytes: Option<u64>,
    /// Its log cannot be used.
    pub is_offline: bool,
    /// What a leader knows of the others.
    pub leader: Option<LeaderGauges>,
}

/// A partition as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderGauges {
    /// Assigned replicas.
    pub replicas: usize,
    /// Those in sync.
    pub in_sync: usize,
    /// Fewer than `min.insync.replicas`: acks=all is refused.
    pub is_under_min: bool,
}

/// A log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirGauges {
    /// As the operator wrote it.
    pub path: String,
    /// It cannot be used any more.
    pub is_offline: bool,
    /// It takes no more records of clients.
    pub is_full: bool,
    /// Free bytes of its file system, when it was last looked at.
    pub free: Option<u64>,
    /// All bytes of its file system.
    pub total: Option<u64>,
}

impl View<'_> {
    /// Computes all gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let Broker { cx, metadata, replicas, api, .. } = self.broker();
        let image = metadata.image();
        let mut partitions: Vec<ReplicaGauges> =
            self.partitions().filter(|p| p.id != METADATA).map(|p| ReplicaGauges::of(cx, image, p)).collect();
        partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        let listeners = cx.config().endpoints.iter().chain(&cx.config().controllers);
        let mut connections: BTreeMap<String, usize> = listeners.map(|listener| (listener.name.clone(), 0)).collect();
        api.connections.listeners().for_each(|id| *connections.entry(cx.config().endpoint(id).name.clone()).or_default() += 1);
        Gauges {
            node: self.id(),
            unready: self.unready(),
            cluster: metadata.is_active().then(|| ClusterGauges::of(image)),
            quorum: metadata.quorum().map(|quorum| QuorumGauges::of(quorum, replicas.log(METADATA))).unwrap_or_default(),
            replicas: partitions,
            traffic: replicas.traffic().iter().filter_map(|(id, traffic)| Some((image.topic_by_id(*id)?.name.clone(), *traffic))).collect(),
            dirs: replicas.storage().dirs().map(|dir| DirGauges::of(cx, replicas.storage(), dir)).collect(),
            connections,
            isr_shrinks: replicas.isr_shrinks(),
            isr_expands: replicas.isr_expands(),
        }
    }
}

impl ClusterGauges {
    fn of(image: &Image) -> Self {
        let fenced = image.brokers().values().filter(|broker| broker.is_fenced).count();
        Self {
            topics: image.topics().count(),
            partitions: image.topics().map(|topic| topic.partitions.len()).sum(),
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
            high: quorum.high(),
            end: log.map_or(Offset::ZERO, Log::end),
            lags: quorum.voter_lags(),
        }
    }
}

impl ReplicaGauges {
    fn of(cx: &Context, image: &Image, partition: &Partition) -> Self {
        let log = partition.open_log();
        let dirty_bytes = |log: &Log| log.dirt(partition.high(), &partition.config, cx.wall()).map_or(0, |dirt| dirt.dirty_bytes);
        Self {
            topic: partition.topic.clone(),
            partition: partition.id.index,
            start: log.map_or(Offset::ZERO, Log::start),
            end: log.map_or(Offset::ZERO, Log::end),
            high: partition.high(),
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
