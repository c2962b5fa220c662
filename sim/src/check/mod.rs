//! The oracle, which observes the nodes of both tiers from the inside: their store operations,
//! their responses, and their state after every event. The rules are those of
//! `klamm_metadata::invariant`. This module keeps the history and the cross-node state that they
//! need.

mod access;
pub(crate) mod at_rest;
mod broker_reports;
pub(crate) mod bucket;
mod catch_up;
mod committed_log;
mod compacted;
mod configs;
mod convergence;
mod coordinators;
mod copies;
pub(crate) mod corruption;
pub mod derived;
mod effects;
mod epochs;
pub(crate) mod features;
mod fetch_responses;
mod kafka_compat;
mod last_known_elr;
mod markers;
mod metadata;
mod min_isr;
mod old_disks;
mod producer_ids;
mod producers;
mod quorum;
mod quotas;
mod replica;
mod responses;
#[cfg(madsim)]
pub(crate) mod restore;
mod retention;
mod rule_hooks;
mod rules;
mod sole_copy;
mod stale_logs;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod time;
pub(crate) mod values;

use crate::model::by_offset::ByOffset;
use crate::model::reference::{Moment, Reference};
use committed_log::CommittedLog;
pub use convergence::Progress;
use klamm_config::Durability;
use klamm_core::broker::View;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::{Assignments, Monotonic, Verdict};
use klamm_metadata::quorum::{ElectionState, Replica as Voter};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    BrokerId, LeaderEpoch, LogId, Offset, PartitionIndex, ProducerId, Ticket, Uuid,
};
pub(crate) use old_disks::CopiedReplicas;
use replica::{Replica, Voters};
use std::collections::BTreeSet;

/// The file with a voter's vote.
const ELECTION_FILE: &str = "__cluster_metadata-0/quorum-state";

const MIN_ISR: &str = "min.insync.replicas";

/// All images are compared while the product of brokers and topics is below this.
const IMAGES_COMPARED_UP_TO: usize = 100_000;

/// The last observed state of a replica. While it is unchanged, there is nothing to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    local_start: Offset,
    end: Offset,
    durable: Offset,
    high: Offset,
    /// A leader's epoch, the partition epoch, and a bit mask of the counted and the proposed ISR.
    leadership: Option<(LeaderEpoch, i32, u64)>,
    /// `None` while the start of a tiered log is unknown.
    log_start: Option<Offset>,
}

/// A partition that a node leads.
#[derive(Debug)]
struct Leadership {
    epoch: LeaderEpoch,
    since: Moment,
    /// The replicas that count towards its high watermark.
    counted: BTreeSet<BrokerId>,
    /// Its ISR has been below the minimum, and its metadata has not shown the end of that.
    is_below_min: bool,
}

/// What is known of one node.
#[derive(Debug, Default)]
struct NodeState {
    directory: Uuid,
    process_id: u64,
    logs: SortedMap<LogId, PartitionId>,
    replicas: SortedMap<PartitionId, Replica>,
    fingerprints: SortedMap<PartitionId, Fingerprint>,
    led: SortedMap<PartitionId, Leadership>,
    /// Election states that are being saved.
    saving: SortedMap<Ticket, ElectionState>,
    /// Producer snapshots that are being saved.
    snapshots: SortedMap<Ticket, epochs::Snapshot>,
    switches: SortedMap<Ticket, copies::Switch>,
    creations: stale_logs::Creations,
    /// The highest offset of a DeleteRecords request to it, by topic and partition.
    deletions: SortedMap<(String, PartitionIndex), Offset>,
    decisions: SortedMap<ProducerId, markers::Decision>,
    /// Logs that are being restarted empty.
    restarting: SortedMap<Ticket, PartitionId>,
    /// Logs that are being cleaned.
    cleaning: SortedMap<Ticket, LogId>,
    /// Logs that are being deleted.
    deleting: SortedMap<Ticket, (PartitionId, Replica)>,
    applied: Offset,
    configs: configs::Expected,
    /// It has lost durable data. The registration of a process that started after the loss reports
    /// that, but a registration of an earlier process may still be committed.
    has_lost: bool,
    /// It has started on an earlier copy of its disks.
    has_old_disks: bool,
    /// The replicas that it lost with its second disk, tracked in the same way.
    lost: BTreeSet<PartitionId>,
    /// The ids of those disks.
    lost_directories: SortedSet<Uuid>,
    /// Processes that could not open the replacement for one of those disks.
    processes_with_lost_disk: SortedSet<Uuid>,
    /// Those replicas that have no new log yet.
    missing: BTreeSet<PartitionId>,
    /// Its processes since the loss, or all of them if it lost nothing.
    incarnations: SortedSet<Uuid>,
    /// The start offsets of its logs when it was stopped cleanly.
    stopped: SortedMap<PartitionId, Offset>,
    /// The last registration under which it crashed, in page-cache mode.
    crashed_epoch: Option<i64>,
    /// The end of the metadata log that it dropped as corrupt, which a leader may still count.
    metadata_floor: Option<Offset>,
    /// A disk operation failed in this incarnation.
    has_failed: bool,
    last_saves: kafka_compat::LastSaves,
    has_exited: bool,
    corruptions: Vec<corruption::Corruption>,
    /// The logs that are re-replicated after corruption, each with the end of the committed records
    /// that it had.
    replacing: SortedMap<PartitionId, Offset>,
    /// Its current process, and the logs that this one has open.
    incarnation: Uuid,
    open_logs: SortedSet<PartitionId>,
    /// Up to where each log is synced, in a run that loses a page cache.
    synced: SortedMap<PartitionId, Offset>,
}

/// Observes all nodes and checks the invariants.
#[derive(Debug)]
pub struct Oracle {
    nodes: SortedMap<u32, NodeState>,
    durability: Durability,
    /// The voters of the metadata quorum until its log records a voter set.
    first_voters: Voters,
    committed_logs: SortedMap<PartitionId, CommittedLog>,
    /// Partitions that may lose committed records, because an operator has accepted that.
    accepted_losses: BTreeSet<PartitionId>,
    leaders: Assignments<(PartitionId, LeaderEpoch), u32>,
    quorum_leaders: Assignments<LeaderEpoch, u32>,
    votes: Assignments<(Uuid, LeaderEpoch), Voter>,
    voter_epochs: Monotonic<Uuid, i32>,
    /// The durable end of the metadata log on each lost disk.
    lost_disks: SortedMap<Voter, Offset>,
    producer_ids: producer_ids::ProducerIds,
    /// No last replica has lost its producer snapshots, which are the only record of the producers
    /// of deleted batches.
    keeps_producers: bool,
    /// One machine will lose the records that it has not synced.
    loses_page_cache: bool,
    /// The offsets below which a producer can no longer retry a batch.
    retries_from: SortedMap<(PartitionId, ProducerId), Offset>,
    first_corrupted: Option<u32>,
    /// The partitions of which corrupt files may have made a replica unusable.
    destroyed: BTreeSet<PartitionId>,
    access: access::Access,
    /// The plan's properties of a broker. A node may run with a wrong file, and must not delete by
    /// it.
    correct_file: Option<klamm_config::Properties>,
    stores: store::Stores,
    coordinators: Option<Box<coordinators::Coordinators>>,
    /// By partition, epoch and first offset, the checksum of a batch that is durable.
    batches: SortedMap<(PartitionId, LeaderEpoch), ByOffset<u32>>,
    registrations: Monotonic<i32, i64>,
    announced: kafka_compat::Announced,
    /// The hash of the metadata image at each offset.
    images: Assignments<Offset, u64>,
    /// The newest metadata that any node has applied, and the offset up to which it was applied.
    image: Image,
    applied: Offset,
    /// The names of topics that were deleted.
    deleted: BTreeSet<String>,
    reference: Reference,
    rules: Option<Box<rules::Rules>>,
    tiering: Option<Box<bucket::BucketState>>,
    time: Option<time::TrueTime>,
    features: features::Features,
    violations: Vec<String>,
}

impl Oracle {
    /// An oracle for a new cluster with these initial voters, whose brokers complete appends
    /// according to `durability`.
    #[must_use]
    pub fn new(first_voters: BTreeSet<Voter>, durability: Durability) -> Self {
        Self {
            durability,
            nodes: SortedMap::new(),
            first_voters,
            committed_logs: SortedMap::new(),
            accepted_losses: BTreeSet::new(),
            leaders: Assignments::new("leadership"),
            quorum_leaders: Assignments::new("leadership of the metadata quorum"),
            votes: Assignments::new("the vote"),
            voter_epochs: Monotonic::new("the voter's epoch"),
            lost_disks: SortedMap::new(),
            producer_ids: producer_ids::ProducerIds::new(),
            keeps_producers: false,
            loses_page_cache: false,
            retries_from: SortedMap::new(),
            first_corrupted: None,
            destroyed: BTreeSet::new(),
            access: access::Access::default(),
            correct_file: None,
            stores: store::Stores::default(),
            coordinators: None,
            batches: SortedMap::new(),
            registrations: Monotonic::new("broker epoch"),
            announced: kafka_compat::Announced::default(),
            images: Assignments::new("metadata of offset"),
            image: Image::default(),
            applied: Offset(-1),
            deleted: BTreeSet::new(),
            reference: Reference::default(),
            rules: None,
            tiering: None,
            time: None,
            features: features::Features::default(),
            violations: Vec::new(),
        }
    }

    /// A node's disk is formatted as `directory`. All of its previous content is gone.
    pub fn on_formatted(&mut self, node: u32, directory: Uuid) {
        let has_lost = self.image.brokers().contains_key(&BrokerId(node as i32));
        self.access.on_formatted(node);
        let before =
            self.nodes.insert(node, NodeState { directory, has_lost, ..NodeState::default() });
        let metadata = before.as_ref().and_then(|node_state| {
            Some((node_state.directory, node_state.replicas.get(&View::METADATA)?))
        });
        self.lost_disks.extend(
            metadata.map(|(lost, replica)| ((BrokerId(node as i32), lost), replica.durable)),
        );
    }

    /// A node has lost these replicas, along with the disk that held them.
    pub fn on_disk_lost(&mut self, node: u32, directory: Uuid, replicas: BTreeSet<PartitionId>) {
        let node_state = self.node_mut(node);
        node_state.lost_directories.insert(directory);
        node_state.missing.extend(&replicas);
        node_state.lost.extend(replicas);
        node_state.incarnations.clear();
    }

    /// A process crashes in this state.
    pub(crate) fn on_crash_in_state(&mut self, node: u32, view: View<'_>) {
        self.on_crash(node, view.broker_epoch());
    }

    /// A process that was registered with this epoch crashes.
    pub(crate) fn on_crash(&mut self, node: u32, broker_epoch: Option<i64>) {
        if self.durability == Durability::PageCache {
            let node_state = self.node_mut(node);
            node_state.crashed_epoch = node_state.crashed_epoch.max(broker_epoch);
        }
    }

    /// A machine has lost power, and with it the data that page-cache durability does not protect.
    pub(crate) fn on_power_loss(&mut self, node: u32) {
        if self.durability == Durability::Fsync {
            return;
        }
        let has_lost = self.image.brokers().contains_key(&BrokerId(node as i32));
        let node_state = self.node_mut(node);
        node_state.has_lost = has_lost;
        node_state.incarnations.clear();
    }

    /// The newest metadata that any node has applied.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// The offset up to which that metadata was applied.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.applied
    }

    /// The violations found since the last call.
    pub fn take_violations(&mut self) -> Vec<String> {
        if let Some(rules) = &mut self.rules {
            self.violations.append(&mut rules.violations);
        }
        self.violations.extend(self.stores.take_findings());
        std::mem::take(&mut self.violations)
    }

    /// The offset below which a partition's records are known to be committed.
    fn committed_high(&self, id: PartitionId) -> Offset {
        self.committed_logs.get(&id).map_or(Offset::ZERO, |log| log.high)
    }

    fn node_mut(&mut self, node: u32) -> &mut NodeState {
        self.nodes.entry(node).or_default()
    }

    fn report(&mut self, node: u32, verdict: Verdict) {
        if let Err(what) = verdict {
            self.violations.push(format!("invariant: node {node}: {what}"));
        }
    }

    /// Whether committed records may be lost with the leader: the topic allows unclean elections,
    /// or an operator has requested one.
    fn may_lose(&self, image: &Image, id: PartitionId) -> bool {
        if self.accepted_losses.contains(&id) {
            return true;
        }
        let topic = image.topic_by_id(id.topic);
        let setting = topic.and_then(|topic| {
            image.properties(&Resource::topic(&topic.name)).get("unclean.leader.election.enable")
        });
        setting.is_some_and(|value| value == "true")
    }
}

/// Whether a replica is in a directory that its broker has, according to the metadata.
pub(crate) fn is_in_known_directory(
    image: &Image,
    state: &PartitionState,
    member: BrokerId,
) -> bool {
    let known = image.brokers().get(&member).zip(state.directory(member));
    known.is_none_or(|(broker, dir)| broker.has_directory(dir))
}

/// A topic's own `min.insync.replicas`, if it is set.
fn min_isr(image: &Image, topic: &str) -> Option<usize> {
    if !image.has_elr() {
        return None;
    }
    image.properties(&Resource::topic(topic)).get(MIN_ISR)?.parse().ok()
}
