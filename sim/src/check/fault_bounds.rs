//! Which faults the cluster can be expected to survive now, and which partitions need an operator
//! after those that it has had.

use super::Facts;
use super::facts::{broker_of, is_in_known_directory, node_of, partitions};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_core::broker::View;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};
use std::collections::BTreeMap;
use std::ops::Range;

/// The members of the ISR and the ELR. One that a reassignment will remove keeps nothing.
fn lasting_members(state: &PartitionState) -> impl Iterator<Item = BrokerId> {
    state.isr.iter().chain(&state.elr).copied().filter(|it| !state.removing.contains(it))
}

impl Facts {
    /// The brokers other than `node` that are known to have a partition's committed records.
    fn other_holders(&self, node: u32, state: &PartitionState) -> impl Iterator<Item = BrokerId> {
        lasting_members(state).filter(move |it| {
            node_of(*it) != node && is_in_known_directory(&self.image, state, *it)
        })
    }

    /// Whether this node may lose its disk: all committed records are also on another electable
    /// replica.
    #[must_use]
    pub fn can_lose_disk(&self, node: u32) -> bool {
        // A broker that moved it to a disk that was then lost is assumed to have it, until another
        // one can lead.
        let has_log =
            |id, member| self.broker(member).is_none_or(|it| !it.losses.missing.contains(&id));
        let mut held = partitions(self.image.topics()).filter(|(_, id, state)| {
            state.replicas.contains(&broker_of(node)) && !self.may_lose(*id)
        });
        !self.has_unreported_loss(node)
            && held.all(|(_, id, state)| self.other_holders(node, state).any(|it| has_log(id, it)))
    }

    /// The node's replicas whose committed records another member of the ISR or ELR has too, by
    /// folder.
    pub(crate) fn replicated(&self, node: u32) -> BTreeMap<String, PartitionId> {
        let replicated = partitions(self.image.topics()).filter(|(.., state)| {
            state.replicas.contains(&broker_of(node))
                && self.other_holders(node, state).next().is_some()
                && !self.has_unreported_loss(node)
        });
        replicated.map(|(topic, id, _)| (format!("{topic}-{}", id.index), id)).collect()
    }

    /// Whether another node is eligible for each partition of these nodes.
    pub(super) fn has_eligible_replicas_besides(&self, nodes: &[u32]) -> bool {
        let is_victim = |id: &BrokerId| nodes.contains(&node_of(*id));
        partitions(self.image.topics()).all(|(_, id, state)| {
            lasting_members(state).any(|member| !is_victim(&member))
                || !state.replicas.iter().any(is_victim)
                || self.may_lose(id)
        })
    }

    /// Whether a node is a voter whose disk the quorum can lose without losing availability or
    /// data. In the committed voter set, and in any uncommitted one in some log, no voter has lost
    /// a disk yet and a majority keeps theirs.
    #[must_use]
    pub(crate) fn can_lose_voter_disk(&self, node: u32) -> bool {
        let high = self.committed_high(View::METADATA);
        let log = self.committed_logs.get(&View::METADATA);
        let committed =
            log.and_then(|log| log.voters.values().next_back()).unwrap_or(&self.first_voters);
        let replicas = self.nodes.values().filter_map(|state| state.replicas.get(&View::METADATA));
        let planned = replicas.flat_map(|replica| replica.voters(high..)).map(|(_, voters)| voters);
        let id = broker_of(node);
        committed.iter().any(|voter| voter.0 == id)
            && std::iter::once(committed).chain(planned).all(|voters| {
                let left = voters.iter().filter(|voter| voter.0 != id).count();
                voters.iter().all(|voter| self.node_with_disk(voter).is_some())
                    && left > voters.len() / 2
            })
    }

    /// A second node is corrupted only in the same partitions as the first. A majority of the
    /// voters must keep their metadata logs.
    pub(crate) fn may_corrupt(&self, node: u32, folder: &str) -> bool {
        let is_shared = |first| {
            folder != METADATA_FOLDER
                && self.is_corrupt(first, folder, Offset::ZERO..Offset(i64::MAX))
        };
        self.first_corrupted.is_none_or(|first| first == node || is_shared(first))
    }

    /// Whether corruption was injected at one of these offsets.
    pub(super) fn is_corrupt(&self, node: u32, folder: &str, offsets: Range<Offset>) -> bool {
        let mut all = self.nodes.get(&node).into_iter().flat_map(|it| &it.losses.corruptions);
        all.any(|it| {
            it.folder == folder && it.offsets.start < offsets.end && offsets.start < it.offsets.end
        })
    }

    /// Partitions that a broker holds while another one is in sync.
    #[must_use]
    pub(crate) fn partitions_with_other_isr(&self, broker: BrokerId) -> Vec<PartitionId> {
        let selected = partitions(self.image.topics()).filter(|(.., state)| {
            state.replicas.contains(&broker) && state.isr.iter().any(|member| *member != broker)
        });
        selected.map(|(_, id, _)| id).collect()
    }

    /// The partitions without an ISR and an ELR, with their topics.
    fn without_candidates(&self) -> impl Iterator<Item = (&str, PartitionId, &PartitionState)> {
        partitions(self.image.topics()).filter(|(.., it)| it.isr.is_empty() && it.elr.is_empty())
    }

    /// Partitions that have no electable replica until an operator chooses one, with their topic
    /// names: every ISR or ELR member may have lost data, and the last leader has a new disk.
    #[must_use]
    pub(crate) fn unelectable_partitions(&self) -> BTreeMap<PartitionId, String> {
        let stranded = self.without_candidates().filter(|(_, id, state)| {
            let mut nodes = state.replicas.iter().filter_map(|member| self.broker(*member));
            state.leader.is_none()
                && state.last_known_elr.is_empty()
                && nodes.any(|node| node.losses.affect(*id))
        });
        stranded.map(|(topic, id, _)| (id, topic.to_owned())).collect()
    }

    /// The partitions whose election may be waiting for a log that corrupt files have made
    /// unusable, with their topics.
    pub(crate) fn awaiting_destroyed(&self) -> BTreeMap<PartitionId, String> {
        let waiting = self.without_candidates().filter(|(_, id, _)| self.destroyed.contains(id));
        waiting.map(|(topic, id, _)| (id, topic.to_owned())).collect()
    }
}
