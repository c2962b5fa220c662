//! What the oracle knows of a node whose disks are replaced by an earlier copy, and when the
//! cluster can be expected to survive that.

use super::replica::Replica;
use super::{NodeState, Oracle};
use klamm_core::broker::View;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset};

/// A node's replicas at the moment of a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopiedReplicas(SortedMap<PartitionId, Replica>);

impl Oracle {
    pub(crate) fn on_disks_copied(&self, node: u32) -> CopiedReplicas {
        let node_state = &self.nodes[&node];
        let deleting = node_state.deleting.values().cloned();
        CopiedReplicas(
            deleting
                .chain(node_state.replicas.iter().map(|(id, replica)| (*id, replica.clone())))
                .collect(),
        )
    }

    /// The node is down, and keeps its directory ids.
    pub(crate) fn on_disks_rolled_back(&mut self, node: u32, copied: CopiedReplicas) {
        let directory = self.node_mut(node).directory;
        self.on_formatted(node, directory);
        self.voter_epochs.reset(&directory);
        let node_state = self.node_mut(node);
        node_state.replicas = copied.0;
        node_state.has_old_disks = true;
    }

    /// Whether no data depends on these nodes alone: another node is eligible for each of their
    /// partitions, and the other voters know all that they have promised in the quorum.
    pub(crate) fn can_roll_back(&self, nodes: &[u32]) -> bool {
        let image = &self.image;
        let is_victim = |id: &BrokerId| nodes.contains(&(id.0 as u32));
        let mut partitions = image.topics().flat_map(|topic| {
            topic.partitions.iter().map(|(index, state)| (topic.id, *index, state))
        });
        let are_held = partitions.all(|(topic, index, state)| {
            let has_other = state
                .isr
                .iter()
                .chain(&state.elr)
                .any(|id| !is_victim(id) && !state.removing.contains(id));
            has_other
                || !state.replicas.iter().any(is_victim)
                || self.may_lose(image, PartitionId { topic, index })
        });
        let (victims, others): (Vec<_>, Vec<_>) =
            self.first_voters.iter().map(|(id, _)| *id).partition(is_victim);
        let knows = |other: &BrokerId, victim: &BrokerId| {
            self.knows_quorum_state_of(
                &self.nodes[&(other.0 as u32)],
                &self.nodes[&(victim.0 as u32)],
            )
        };
        are_held
            && victims
                .iter()
                .all(|victim| !others.is_empty() && others.iter().all(|other| knows(other, victim)))
    }

    fn knows_quorum_state_of(&self, other: &NodeState, victim: &NodeState) -> bool {
        let high = self.committed_high(View::METADATA);
        let log = |node_state: &NodeState| {
            node_state
                .replicas
                .get(&View::METADATA)
                .map_or((Offset::ZERO, Offset::ZERO), |it| (it.compared.min(it.durable), it.end))
        };
        let is_elected = self
            .voter_epochs
            .get(&other.directory)
            .is_some_and(|epoch| self.quorum_leaders.keys().any(|led| led.0 == *epoch));
        log(other).0 >= high.max(log(victim).1)
            && is_elected
            && victim.saving.is_empty()
            && self.voter_epochs.get(&other.directory) >= self.voter_epochs.get(&victim.directory)
    }
}
