//! Counters for metrics: traffic by topic, and ISR changes. No decision depends on them.

use super::ReplicaManager;
use crate::broker::context::Context;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, PartitionId, Uuid};
use std::fmt;

/// The traffic of a topic's local partitions since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of batches appended by clients and coordinators.
    pub bytes_in: u64,
    /// Records in those batches.
    pub records_in: u64,
    /// Bytes fetched by clients.
    pub bytes_out: u64,
    /// Bytes fetched from leaders.
    pub replicated_in: u64,
    /// Bytes fetched by followers.
    pub replicated_out: u64,
}

#[derive(Clone, Default)]
pub(super) struct Counters {
    topics: SortedMap<Uuid, Traffic>,
    isr_shrinks: u64,
    isr_expands: u64,
}

impl fmt::Debug for Counters {
    /// Exhaustive exploration compares brokers by their `Debug` output, and counters must not make
    /// equal states differ.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Counters")
    }
}

impl Counters {
    pub(super) fn topic(&mut self, topic: Uuid) -> &mut Traffic {
        self.topics.entry(topic).or_default()
    }

    pub(super) fn remove_topic(&mut self, topic: Uuid) {
        self.topics.remove(&topic);
    }

    pub(super) fn count_isr_change(&mut self, size_before: usize, size_after: usize) {
        self.isr_shrinks += u64::from(size_after < size_before);
        self.isr_expands += u64::from(size_after > size_before);
    }
}

impl ReplicaManager {
    pub(crate) fn traffic(&self) -> &SortedMap<Uuid, Traffic> {
        &self.counters.topics
    }

    pub(crate) fn isr_shrinks(&self) -> u64 {
        self.counters.isr_shrinks
    }

    pub(crate) fn isr_expands(&self) -> u64 {
        self.counters.isr_expands
    }

    /// Counts the bytes of a fetch response, which goes to `follower` or else to a client.
    pub(crate) fn count_served(
        &mut self,
        cx: &Context,
        id: PartitionId,
        follower: Option<BrokerId>,
        bytes: u64,
    ) {
        let Some(follower) = follower else {
            return self.counters.topic(id.topic).bytes_out += bytes;
        };
        self.counters.topic(id.topic).replicated_out += bytes;
        if let Some(partition) = self.table.get(&id) {
            self.quotas.charge_leader(cx, partition, follower, bytes);
        }
    }

    /// Counts the bytes that a follower has fetched from its leader.
    pub(crate) fn count_fetched(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        bytes: u64,
    ) {
        if let Some(partition) = self.table.get(&id) {
            self.quotas.charge_follower(cx, image, partition, bytes);
        }
        if bytes > 0 {
            self.counters.topic(id.topic).replicated_in += bytes;
        }
    }
}
