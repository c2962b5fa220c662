//! Inspects full nodes through the same path as their metrics, to find what the cluster can afford
//! to lose and how far replicas have progressed. Performs no checks.

use crate::check::is_in_known_directory;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Partition as Decided;
use klamm_metadata::quorum::{Replica, Voter};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, DirId, Offset, Uuid};
use std::collections::{BTreeMap, BTreeSet};

/// The observed state of one node.
pub(super) struct NodeSnapshot {
    incarnation: Uuid,
    applied: Offset,
    image: Image,
    voters: BTreeSet<Replica>,
    /// The end offsets of the open logs.
    ends: SortedMap<PartitionId, Offset>,
    on_second_disk: BTreeSet<PartitionId>,
}

impl NodeSnapshot {
    pub(super) fn of(view: View<'_>) -> Self {
        let end = |partition: &Partition| Some((partition.id, partition.open_log()?.end()));
        Self {
            incarnation: view.incarnation(),
            applied: view.applied(),
            image: view.image().clone(),
            voters: view
                .quorum_voters()
                .iter()
                .flat_map(|voters| voters.iter().map(Voter::replica))
                .collect(),
            ends: view.partitions().filter_map(end).collect(),
            on_second_disk: view.held_in(DirId(1)).collect(),
        }
    }
}

/// The observed state of the running nodes.
#[derive(Default)]
pub(super) struct ClusterSnapshot(pub(super) SortedMap<BrokerId, NodeSnapshot>);

impl ClusterSnapshot {
    /// The replicas that a node has on `disk`, its second. One that is still starting has neither
    /// opened their logs nor applied `image`.
    pub(super) fn on_second_disk(
        &self,
        node: BrokerId,
        disk: &Disk,
        image: &Image,
    ) -> BTreeSet<PartitionId> {
        let Some(snapshot) = self.0.get(&node) else { return BTreeSet::new() };
        let files = disk.files();
        let has_folder = |folder: String| files.iter().any(|(path, _)| path.starts_with(&folder));
        let unopened = partitions(image).filter(|(_, id, _)| !snapshot.ends.contains_key(id));
        let found = unopened.filter(|(topic, id, _)| has_folder(format!("{topic}-{}/", id.index)));
        found.map(|(_, id, _)| id).chain(snapshot.on_second_disk.iter().copied()).collect()
    }

    /// Whether each partition on that node has another ISR or ELR member whose log is open and
    /// whose current incarnation is registered with the controller.
    pub(super) fn can_spare(&self, node: BrokerId) -> bool {
        let Some(image) = self.newest() else { return false };
        let keeps = |id, decided: &Decided, member: &BrokerId| {
            let Some((snapshot, known)) = self.0.get(member).zip(image.brokers().get(member))
            else {
                return false;
            };
            let is_available = snapshot.incarnation == known.incarnation
                && snapshot.ends.contains_key(&id)
                && is_in_known_directory(image, decided, *member);
            *member != node && is_available && !decided.removing.contains(member)
        };
        let mut held = partitions(image).filter(|(_, _, decided)| decided.replicas.contains(&node));
        held.all(|(_, id, decided)| {
            decided.isr.iter().chain(&decided.elr).any(|member| keeps(id, decided, member))
        })
    }

    /// Whether that node is one of at least three voters, and the voter set is known to all, is
    /// committed, and has the directory ids in `disks`.
    pub(super) fn can_spare_voter(&self, node: BrokerId, disks: &BTreeMap<BrokerId, Uuid>) -> bool {
        let Some(NodeSnapshot { voters, .. }) = self.0.get(&node) else { return false };
        let is_committed = self
            .0
            .values()
            .any(|snapshot| snapshot.ends.get(&View::METADATA) == Some(&snapshot.applied));
        let are_known = is_committed && self.0.values().all(|snapshot| snapshot.voters == *voters);
        let have_disks = voters.iter().all(|(id, disk)| disks.get(id) == Some(disk));
        are_known && have_disks && voters.len() >= 3 && voters.iter().any(|(id, _)| *id == node)
    }

    fn newest(&self) -> Option<&Image> {
        self.0.values().max_by_key(|snapshot| snapshot.applied).map(|snapshot| &snapshot.image)
    }
}

fn partitions(image: &Image) -> impl Iterator<Item = (&str, PartitionId, &Decided)> {
    image.topics().flat_map(|topic| {
        topic.partitions.iter().map(|(index, decided)| {
            (&*topic.name, PartitionId { topic: topic.id, index: *index }, decided)
        })
    })
}
