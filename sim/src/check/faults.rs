//! What faults have destroyed, and whether the controller knows of it.

use super::corruption::Corruption;
use super::facts::broker_of;
use super::node_state::NodeState;
use super::replica::Replica;
use super::{Facts, Oracle};
use klamm_core::broker::View;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{BrokerId, Offset, PartitionId, Uuid};
use std::collections::BTreeSet;

/// What one node has lost.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// It has lost durable data. The registration of a process that started after the loss reports
    /// that, but a registration of an earlier process may still be committed.
    pub(super) has_lost: bool,
    /// It has started on an earlier copy of its disks.
    pub(super) has_old_disks: bool,
    /// The replicas that it lost with its second disk, tracked in the same way.
    pub(super) replicas: BTreeSet<PartitionId>,
    /// Those replicas that have no new log yet.
    pub(super) missing: BTreeSet<PartitionId>,
    pub(super) corruptions: Vec<Corruption>,
    /// The ids of the lost disks.
    directories: SortedSet<Uuid>,
    /// Processes that could not open the replacement for one of those disks.
    processes_with_lost_disk: SortedSet<Uuid>,
    /// Its processes since the loss, or all of them if it lost nothing.
    incarnations: SortedSet<Uuid>,
}

impl Losses {
    pub(super) fn on_start(&mut self, incarnation: Uuid, offline: &[Uuid]) {
        self.incarnations.insert(incarnation);
        if offline.iter().any(|dir| self.directories.contains(dir)) {
            self.processes_with_lost_disk.insert(incarnation);
        }
    }

    /// Whether it may ever have lost records of this replica.
    pub(super) fn affect(&self, id: PartitionId) -> bool {
        self.has_lost || self.replicas.contains(&id)
    }
}

/// A node's replicas at the moment of a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopiedReplicas(SortedMap<PartitionId, Replica>);

impl Oracle {
    /// A node's disk is formatted as `directory`. All of its previous content is gone.
    pub fn on_formatted(&mut self, node: u32, directory: Uuid) {
        self.rules.on_formatted(&self.facts, node);
        let losses = Losses { has_lost: self.is_registered(node), ..Losses::default() };
        self.facts.nodes.insert(node, NodeState::formatted(directory, losses));
    }

    /// A node has lost these replicas, along with the disk that held them.
    pub fn on_disk_lost(&mut self, node: u32, directory: Uuid, replicas: BTreeSet<PartitionId>) {
        let losses = &mut self.facts.node_mut(node).losses;
        losses.directories.insert(directory);
        losses.missing.extend(&replicas);
        losses.replicas.extend(replicas);
        losses.incarnations.clear();
    }

    /// A process crashes in this state.
    pub(crate) fn on_crash_in_state(&mut self, node: u32, view: View<'_>) {
        self.on_crash(node, view.broker_epoch());
    }

    /// A process that was registered with this epoch crashes.
    pub(crate) fn on_crash(&mut self, node: u32, broker_epoch: Option<i64>) {
        if self.is_page_cache_mode {
            self.rules.of_disk(node).broker_reports.on_crash(broker_epoch);
        }
    }

    /// A machine has lost power, and with it the data that page-cache durability does not protect.
    pub(crate) fn on_power_loss(&mut self, node: u32) {
        if self.is_page_cache_mode {
            let has_lost = self.is_registered(node);
            let losses = &mut self.facts.node_mut(node).losses;
            losses.has_lost = has_lost;
            losses.incarnations.clear();
        }
    }

    pub(crate) fn on_corrupted(&mut self, node: u32, corruption: Corruption) {
        self.facts.first_corrupted.get_or_insert(node);
        self.facts.node_mut(node).losses.corruptions.push(corruption);
    }

    /// Corrupt files beside a log may have made it unusable.
    pub(crate) fn on_replica_destroyed(&mut self, node: u32, folder: &str, id: PartitionId) {
        let offsets = Offset::ZERO..Offset::ZERO;
        self.on_corrupted(node, Corruption { folder: folder.to_owned(), offsets });
        self.on_disk_lost(node, Uuid::ZERO, [id].into());
        self.facts.destroyed.insert(id);
    }

    pub(crate) fn on_disks_copied(&self, node: u32) -> CopiedReplicas {
        CopiedReplicas(self.nodes[&node].replicas_on_disk())
    }

    /// The node's disks are replaced by that copy. It is down, and keeps its directory ids.
    pub(crate) fn on_disks_rolled_back(&mut self, node: u32, copied: CopiedReplicas) {
        let directory = self.facts.node_mut(node).directory;
        self.on_formatted(node, directory);
        self.rules.cluster.elections.on_rolled_back(directory);
        let state = self.facts.node_mut(node);
        state.replicas = copied.0;
        state.losses.has_old_disks = true;
    }

    /// An operator accepts any data loss in a partition.
    pub fn accept_data_loss(&mut self, id: PartitionId) {
        self.facts.accepted_losses.insert(id);
    }
}

impl Facts {
    fn is_registered(&self, node: u32) -> bool {
        self.image.brokers().contains_key(&broker_of(node))
    }

    /// Whether a broker has lost data that its next registration will report.
    pub(super) fn has_lost(&self, member: BrokerId, id: PartitionId) -> bool {
        let Some(NodeState { losses, .. }) = self.broker(member) else { return false };
        (losses.affect(id) && self.awaits_registration(member, losses))
            || (losses.replicas.contains(&id) && self.registered_lost_disk(member, losses))
    }

    /// Whether another node has lost data, and the controller does not know yet.
    #[must_use]
    pub(crate) fn has_unreported_loss(&self, node: u32) -> bool {
        self.nodes.iter().any(|(other, NodeState { losses, .. })| {
            *other != node
                && (losses.has_lost || !losses.replicas.is_empty())
                && self.awaits_registration(broker_of(*other), losses)
        })
    }

    /// Whether the registered process lists a lost disk, because it could not open the new disk and
    /// mistook it for the lost one (adr/0006).
    fn registered_lost_disk(&self, member: BrokerId, losses: &Losses) -> bool {
        self.image.brokers().get(&member).is_some_and(|broker| {
            losses.processes_with_lost_disk.contains(&broker.incarnation)
                && broker.directories.iter().any(|dir| losses.directories.contains(dir))
        })
    }

    fn awaits_registration(&self, member: BrokerId, losses: &Losses) -> bool {
        let registered = self.image.brokers().get(&member);
        registered.is_none_or(|broker| !losses.incarnations.contains(&broker.incarnation))
    }
}
