//! What the oracle knows of the cluster, and several checks need. Rules only read it.

use super::committed_log::CommittedLog;
use super::features::Features;
use super::node_state::NodeState;
use super::replica::{Replica, Voters};
use super::run::Run;
use super::store::Stores;
use super::time::TrueTime;
use crate::workload::tiering::Uploaded;
use klamm_core::broker::View;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{Partition as PartitionState, Resource, Topic};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher as _};

pub(super) const MIN_ISR: &str = "min.insync.replicas";

/// All images are compared while the product of brokers and topics is below this.
pub(super) const IMAGES_COMPARED_UP_TO: usize = 100_000;

/// The nodes, the committed logs and the newest metadata.
#[derive(Debug, Default)]
pub struct Facts {
    /// The run's clock, in ns.
    pub(super) now: u64,
    pub(super) is_page_cache_mode: bool,
    /// The voters of the metadata quorum until its log records a voter set.
    pub(super) first_voters: Voters,
    pub(super) nodes: SortedMap<u32, NodeState>,
    pub(super) stores: Stores,
    pub(super) committed_logs: SortedMap<PartitionId, CommittedLog>,
    /// The newest metadata that any node has applied, and the offset up to which it was applied.
    pub(super) image: Image,
    pub(super) applied: Offset,
    /// The names of topics that were deleted.
    pub(super) deleted: BTreeSet<String>,
    /// Partitions that may lose committed records, because an operator has accepted that.
    pub(super) accepted_losses: BTreeSet<PartitionId>,
    /// The partitions of which corrupt files may have made a replica unusable.
    pub(super) destroyed: BTreeSet<PartitionId>,
    pub(super) first_corrupted: Option<u32>,
    /// These three are set only in a run that follows a plan.
    pub(super) run: Option<Run>,
    pub(super) time: Option<TrueTime>,
    pub(super) uploaded: Option<Uploaded>,
    /// Statistics, to which rules may add. No check reads them.
    pub(super) features: RefCell<Features>,
}

impl Facts {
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

    pub(crate) fn is_running(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|state| !state.process.has_exited)
    }

    pub(super) fn node_mut(&mut self, node: u32) -> &mut NodeState {
        self.nodes.entry(node).or_default()
    }

    pub(super) fn broker(&self, id: BrokerId) -> Option<&NodeState> {
        self.nodes.get(&node_of(id))
    }

    pub(super) fn replica(&self, node: u32, id: PartitionId) -> Option<&Replica> {
        self.nodes.get(&node)?.replicas.get(&id)
    }

    /// The offset below which a partition's records are known to be committed.
    pub(super) fn committed_high(&self, id: PartitionId) -> Offset {
        self.committed_logs.get(&id).map_or(Offset::ZERO, |log| log.high)
    }

    /// Whether committed records may be lost with the leader: the topic allows unclean elections,
    /// or an operator has requested one.
    pub(super) fn may_lose(&self, id: PartitionId) -> bool {
        self.may_lose_by(&self.image, id)
    }

    /// The same according to a node's metadata.
    pub(super) fn may_lose_by(&self, image: &Image, id: PartitionId) -> bool {
        self.accepted_losses.contains(&id)
            || image.topic_by_id(id.topic).is_some_and(|it| is_unclean(image, &it.name))
    }

    /// The highest offset up to which the bucket has ever had the partition.
    pub(super) fn uploaded(&self, id: PartitionId) -> Offset {
        let end = |all: &Uploaded| Some(all.end(&self.image.topic_by_id(id.topic)?.name, id.index));
        self.uploaded.as_ref().and_then(end).unwrap_or_default()
    }

    /// The log start offset that the metadata has for the partition's current folder.
    pub(super) fn recorded_start(&self, id: PartitionId) -> Offset {
        self.image.tiered_start(id).map_or(Offset::ZERO, |start| start.offset)
    }

    /// The voters according to a replica's log below `to`. Records that it no longer has, or never
    /// had, are committed.
    pub(super) fn voters_below<'a>(&'a self, replica: &'a Replica, to: Offset) -> &'a Voters {
        self.recorded_voters_below(replica, to).unwrap_or(&self.first_voters)
    }

    /// Like `voters_below`, but `None` if no log records a voter set.
    pub(super) fn recorded_voters_below<'a>(
        &'a self,
        replica: &'a Replica,
        to: Offset,
    ) -> Option<&'a Voters> {
        if let Some((_, voters)) = replica.voters(..to).next_back() {
            return Some(voters);
        }
        let committed = &self.committed_logs.get(&View::METADATA)?.voters;
        committed.range(..to.min(replica.known_from())).next_back().map(|(_, voters)| voters)
    }

    /// Whether the committed metadata log records a voter set.
    #[must_use]
    pub(crate) fn has_voters_record(&self) -> bool {
        self.committed_logs.get(&View::METADATA).is_some_and(|log| !log.voters.is_empty())
    }

    /// A voter's node, if it still has the disk with the voter's directory id.
    pub(super) fn node_with_disk(&self, (id, directory): &Voter) -> Option<&NodeState> {
        self.broker(*id).filter(|state| state.directory == *directory)
    }
}

pub(super) fn node_of(broker: BrokerId) -> u32 {
    broker.0.cast_unsigned()
}

pub(super) fn broker_of(node: u32) -> BrokerId {
    BrokerId(node.cast_signed())
}

/// The partitions of these topics.
pub(super) fn partitions<'a>(
    topics: impl Iterator<Item = &'a Topic>,
) -> impl Iterator<Item = (&'a str, PartitionId, &'a PartitionState)> {
    topics.flat_map(|topic| {
        let id = |index| PartitionId { topic: topic.id, index };
        topic.partitions.iter().map(move |(index, state)| (&*topic.name, id(*index), state))
    })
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

/// Whether a topic allows unclean elections.
pub(super) fn is_unclean(image: &Image, topic: &str) -> bool {
    let configs = image.properties(&Resource::topic(topic));
    configs.get("unclean.leader.election.enable").is_some_and(|value| value == "true")
}

/// A topic's own `min.insync.replicas`, if it is set.
pub(super) fn min_isr(image: &Image, topic: &str) -> Option<usize> {
    if !image.has_elr() {
        return None;
    }
    image.properties(&Resource::topic(topic)).get(MIN_ISR)?.parse().ok()
}

pub(super) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = crate::world::trace::Trace::default();
    value.hash(&mut hasher);
    hasher.finish()
}
