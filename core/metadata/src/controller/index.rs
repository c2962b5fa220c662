//! Indexes of the topics and partitions, so that neither fencing a broker nor creating a topic
//! scans all of them.
//!
//! It is derived state, maintained during replay, and can be rebuilt from the partitions.

use super::image::Partition;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::topic::name::collision_key;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What the controller looks up.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct Index {
    assigned: SortedMap<BrokerId, BTreeSet<PartitionId>>,
    led: SortedMap<BrokerId, BTreeSet<PartitionId>>,
    leaderless: BTreeSet<PartitionId>,
    imbalanced: BTreeSet<PartitionId>,
    partition_count: usize,
    /// The topic names that differ from their `collision_key`, after that key.
    dotted_names: BTreeSet<(String, Arc<str>)>,
}

impl Index {
    /// Every partition that has a replica on `broker`.
    pub(super) fn assigned(&self, broker: BrokerId) -> impl Iterator<Item = PartitionId> + '_ {
        self.assigned.get(&broker).into_iter().flatten().copied()
    }

    /// Whether `broker` leads any partition.
    pub(super) fn leads(&self, broker: BrokerId) -> bool {
        self.led.contains_key(&broker)
    }

    /// The partitions without a leader.
    pub(super) fn leaderless(&self) -> &BTreeSet<PartitionId> {
        &self.leaderless
    }

    /// The partitions whose preferred replica is not the leader.
    pub(super) fn imbalanced(&self) -> &BTreeSet<PartitionId> {
        &self.imbalanced
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// A topic name with a period that has this `collision_key`.
    pub(super) fn dotted_name(&self, key: &str) -> Option<&str> {
        let (found, name) = self.dotted_names.range((key.to_owned(), Arc::default())..).next()?;
        (found == key).then_some(name)
    }

    pub(super) fn add_topic(&mut self, name: &Arc<str>) {
        if name.contains('.') {
            self.dotted_names.insert((collision_key(name), Arc::clone(name)));
        }
    }

    pub(super) fn remove_topic(&mut self, name: &Arc<str>) {
        self.dotted_names.remove(&(collision_key(name), Arc::clone(name)));
    }

    /// Updates the index for a partition that changed from `before` to `after`.
    pub(super) fn update(
        &mut self,
        id: PartitionId,
        before: Option<&Partition>,
        after: Option<&Partition>,
    ) {
        // Most changes keep the replicas.
        let is_reassigned = before.map(|it| &it.replicas) != after.map(|it| &it.replicas);
        if let Some(before) = before {
            self.partition_count -= 1;
            for broker in before.replicas.iter().filter(|_| is_reassigned) {
                remove(&mut self.assigned, *broker, id);
            }
            if let Some(leader) = before.leader {
                remove(&mut self.led, leader, id);
            }
            self.leaderless.remove(&id);
            self.imbalanced.remove(&id);
        }
        if let Some(after) = after {
            self.partition_count += 1;
            for broker in after.replicas.iter().filter(|_| is_reassigned) {
                self.assigned.entry(*broker).or_default().insert(id);
            }
            match after.leader {
                Some(leader) => self.led.entry(leader).or_default().insert(id),
                None => self.leaderless.insert(id),
            };
            if after.leader != after.replicas.first().copied() {
                self.imbalanced.insert(id);
            }
        }
    }

    /// Rebuilds the index from the topics.
    #[cfg(test)]
    pub(super) fn recount<'a>(topics: impl Iterator<Item = &'a super::image::Topic>) -> Self {
        let mut index = Self::default();
        for topic in topics {
            index.add_topic(&topic.name);
            for (at, partition) in &topic.partitions {
                index.update(PartitionId { topic: topic.id, index: *at }, None, Some(partition));
            }
        }
        index
    }
}

fn remove(of: &mut SortedMap<BrokerId, BTreeSet<PartitionId>>, broker: BrokerId, id: PartitionId) {
    if let Some(ids) = of.get_mut(&broker) {
        ids.remove(&id);
        if ids.is_empty() {
            of.remove(&broker);
        }
    }
}
