//! Decides when a gap in a producer's sequence numbers is reported.
//!
//! After `OUT_OF_ORDER_SEQUENCE_NUMBER`, librdkafka renumbers the unacknowledged batches of all its
//! partitions (KIP-360), which duplicates those that were written. But after a leader change or a
//! retriable error, a batch can simply overtake the retry of its predecessor. From then on, a gap
//! is reported only when its batch arrives a second time, because a producer retries in order.

use super::ReplicaManager;
use klamm_log::partition::Role;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionId, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::probe;
use klamm_protocol::wire::batch::BatchHeader;

/// For one partition. Beyond that, gaps are reported at once.
const DEFERRED_MAX: usize = 256;

/// The partitions whose producers may have batches to retry, each with the batches that were
/// deferred since.
#[derive(Clone, Debug, Default)]
pub(super) struct SequenceGaps(
    SortedMap<PartitionId, SortedSet<(ProducerId, ProducerEpoch, Sequence)>>,
);

impl SequenceGaps {
    pub(super) fn remove(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }
}

impl ReplicaManager {
    /// Call this when producers may have batches to retry: after a leader change, or a retriable
    /// error.
    pub(crate) fn expect_retries(&mut self, id: PartitionId) {
        // A log that was never open has no sequence numbers yet.
        if self.get(id).is_some_and(|partition| {
            partition.incarnation > 0 || !matches!(partition.role, Role::Opening)
        }) {
            self.sequence_gaps.0.insert(id, SortedSet::new());
        }
    }

    /// The error for a batch that does not continue its producer's sequence, in a partition that
    /// this broker leads.
    pub(super) fn sequence_error(&mut self, id: PartitionId, header: &BatchHeader) -> ErrorCode {
        let batch = (header.producer_id, header.producer_epoch, header.base_sequence);
        if self
            .sequence_gaps
            .0
            .get_mut(&id)
            .is_some_and(|deferred| deferred.len() < DEFERRED_MAX && deferred.insert(batch))
        {
            probe!("a sequence gap is not reported before its batch is retried");
            return ErrorCode::NOT_ENOUGH_REPLICAS;
        }
        // Until the whole ISR has fetched from this leader, a member may still have the batch and
        // be elected with it.
        if self.leader(id).is_some_and(|leader| {
            leader.isr().is_some_and(|isr| isr.committed(leader.log.end()).is_none())
        }) {
            probe!("a sequence gap is not reported before the whole ISR has fetched");
            return ErrorCode::NOT_ENOUGH_REPLICAS;
        }
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    }
}
