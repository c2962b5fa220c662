//! The replicas on this broker, by partition. The table records which of them were borrowed
//! mutably, so that neither fetch sessions nor the invariant checks after each input need to visit
//! all of them.

use super::by_topic::ByTopic;
use klamm_log::log::Log;
use klamm_log::partition::follower::Follower;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{Owner, Partition};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, PartitionId, Uuid};
use std::ops::Deref;
use std::sync::Arc;

/// Beyond this many touched replicas, all count as touched.
const TRACKED_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaTable {
    all: ByTopic,
    /// The ids of the topics that have a replica here, without the metadata log.
    names: SortedMap<Arc<str>, Uuid>,
    /// The number of replicas in each log directory.
    counts: SortedMap<DirId, usize>,
    /// Replicas that may have changed, until `poll_changed` reports them.
    changed: SortedSet<PartitionId>,
    touched: Tracked,
    /// Replicas that became leader since `forget_touched`.
    elected: Tracked,
}

#[derive(Clone, Debug, Default)]
struct Tracked {
    /// Every replica is included, and `some` is empty.
    all: bool,
    /// Sorted, without duplicates.
    some: Vec<PartitionId>,
}

impl Tracked {
    fn add(&mut self, id: PartitionId) {
        if self.all {
            return;
        }
        let Err(at) = self.some.binary_search(&id) else { return };
        self.some.insert(at, id);
        if self.some.len() > TRACKED_MAX {
            self.add_all();
        }
    }

    fn add_all(&mut self) {
        self.all = true;
        self.some.clear();
    }
}

impl Deref for ReplicaTable {
    type Target = ByTopic;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl ReplicaTable {
    pub(super) fn topic_id(&self, name: &str) -> Option<Uuid> {
        self.names.get(name).copied()
    }

    pub(super) fn count_in(&self, dir: DirId) -> usize {
        self.counts.get(&dir).copied().unwrap_or(0)
    }

    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.changed.insert(id);
        self.get_mut_unreported(id)
    }

    /// For recording a fetch itself, which must not make the replica count as changed.
    pub(super) fn get_mut_unreported(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.touched.add(id);
        self.all.get_mut(&id)
    }

    pub(super) fn log(&self, id: PartitionId) -> Option<&Log> {
        self.get(&id)?.open_log()
    }

    pub(super) fn leader(&self, id: PartitionId) -> Option<&Leader> {
        self.get(&id)?.leader()
    }

    pub(super) fn log_mut(&mut self, id: PartitionId) -> Option<&mut Log> {
        self.get_mut(id)?.open_log_mut()
    }

    pub(super) fn leader_mut(&mut self, id: PartitionId) -> Option<&mut Leader> {
        self.get_mut(id)?.leader_mut()
    }

    pub(super) fn isr_mut(&mut self, id: PartitionId) -> Option<&mut Isr> {
        self.leader_mut(id)?.isr_mut()
    }

    pub(super) fn follower_mut(&mut self, id: PartitionId) -> Option<&mut Follower> {
        self.get_mut(id)?.follower_mut()
    }

    /// For changes that no fetch can observe: the replicas do not count as changed.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.touched.add_all();
        self.all.values_mut()
    }

    pub(super) fn insert(&mut self, partition: Partition) {
        if partition.owner != Owner::Controller {
            self.names.insert(partition.topic.clone(), partition.id.topic);
        }
        self.changed.insert(partition.id);
        self.touched.add(partition.id);
        *self.counts.entry(partition.dir).or_default() += 1;
        self.all.insert(partition);
    }

    /// The replica has moved to another log directory.
    pub(super) fn set_dir(&mut self, id: PartitionId, dir: DirId) {
        let Some(partition) = self.get_mut(id) else { return };
        let former = std::mem::replace(&mut partition.dir, dir);
        *self.counts.entry(former).or_default() -= 1;
        *self.counts.entry(dir).or_default() += 1;
    }

    pub(super) fn remove(&mut self, id: PartitionId) -> Option<Partition> {
        let partition = self.all.remove(&id)?;
        *self.counts.entry(partition.dir).or_default() -= 1;
        self.changed.insert(id);
        if self.of_topic(id.topic).next().is_none()
            && self.topic_id(&partition.topic) == Some(id.topic)
        {
            self.names.remove(&partition.topic);
        }
        Some(partition)
    }

    pub(super) fn poll_changed(&mut self) -> Option<PartitionId> {
        self.changed.pop_first()
    }

    pub(crate) fn has_unreported_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The replicas that may have changed since `forget_touched`, each once.
    pub(crate) fn touched(&self) -> impl Iterator<Item = &Partition> {
        let all = self.all.values().take(if self.touched.all { usize::MAX } else { 0 });
        all.chain(self.touched.some.iter().filter_map(|id| self.all.get(id)))
    }

    pub(crate) fn is_touched(&self, id: PartitionId) -> bool {
        self.touched.all || self.touched.some.contains(&id)
    }

    /// Records an election, which may be over before the next check.
    pub(super) fn record_election(&mut self, id: PartitionId) {
        self.elected.add(id);
    }

    /// Whether the replica became leader since `forget_touched`. Always `false` after more than
    /// `TRACKED_MAX` elections.
    pub(crate) fn was_elected(&self, id: PartitionId) -> bool {
        self.elected.some.contains(&id)
    }

    pub(super) fn forget_touched(&mut self) {
        for tracked in [&mut self.touched, &mut self.elected] {
            tracked.all = false;
            tracked.some.clear();
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.touched.add_all();
    }
}

#[cfg(test)]
mod tests;
