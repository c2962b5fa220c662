//! An index from brokers to their partitions, so that fencing a broker does not scan all
//! partitions.
//!
//! It is derived state, maintained during replay, and can be rebuilt from the partitions.

use super::image::Partition;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use std::collections::BTreeSet;

/// The sets of partitions that the controller looks up.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct Index {
    assigned: SortedMap<BrokerId, BTreeSet<PartitionId>>,
    led: SortedMap<BrokerId, BTreeSet<PartitionId>>,
    leaderless: BTreeSet<PartitionId>,
    imbalanced: BTreeSet<PartitionId>,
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

    /// Updates the index for a partition that changed from `before` to `after`.
    pub(super) fn update(
        &mut self,
        id: PartitionId,
        before: Option<&Partition>,
        after: Option<&Partition>,
    ) {
        if let Some(before) = before {
            for broker in &before.replicas {
                remove(&mut self.assigned, *broker, id);
            }
            if let Some(leader) = before.leader {
                remove(&mut self.led, leader, id);
            }
            self.leaderless.remove(&id);
            self.imbalanced.remove(&id);
        }
        if let Some(after) = after {
            for broker in &after.replicas {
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
