//! A transaction coordinator sends markers only after its decision is committed. Otherwise its
//! successor could decide differently.

use super::Oracle;
use crate::model::reference::records_of;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerEpoch};
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::api::write_txn_markers::WriteTxnMarkersRequest;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::transaction;

/// `PrepareCommit` and `PrepareAbort` in the transaction log.
const PREPARE_STATES: [i8; 2] = [2, 3];

/// The record with a coordinator's latest decision for a producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    partition: PartitionId,
    epoch: LeaderEpoch,
    offset: Offset,
    /// What its markers say. If a full disk refuses the record, the coordinator reloads, and may
    /// resend those of the previous transaction.
    producer_epoch: ProducerEpoch,
    is_commit: bool,
}

impl Decision {
    fn is_uncommitted(self, partition: &Partition) -> bool {
        partition.leader().is_some_and(|leader| {
            leader.epoch == self.epoch && leader.high_watermark() <= self.offset
        })
    }
}

impl Oracle {
    /// A node appends batches to any log.
    pub(super) fn record_decisions(&mut self, node: u32, partition: &Partition, batches: &[Batch]) {
        if &*partition.topic != TRANSACTIONS_TOPIC {
            return;
        }
        let Some(leader) = partition.leader() else { return };
        for record in batches.iter().flat_map(records_of) {
            if let Ok((_, Some(state))) = transaction::decode(&record.payload)
                && PREPARE_STATES.contains(&state.transaction_status)
            {
                let decision = Decision {
                    partition: partition.id,
                    epoch: leader.epoch,
                    offset: record.offset,
                    producer_epoch: state.producer_epoch,
                    is_commit: state.transaction_status == PREPARE_STATES[0],
                };
                self.node_mut(node).decisions.insert(state.producer_id, decision);
            }
        }
    }

    /// Only the first markers after a decision are checked, since it stays committed.
    pub(super) fn check_markers(
        &mut self,
        node: u32,
        view: View<'_>,
        request: &WriteTxnMarkersRequest,
    ) {
        for marker in &request.markers {
            let producer = marker.producer_id;
            let content = (marker.producer_epoch, marker.transaction_result);
            let decision = self
                .node_mut(node)
                .decisions
                .remove(&producer)
                .filter(|it| (it.producer_epoch, it.is_commit) == content);
            if decision.is_some_and(|it| {
                view.partition(it.partition).is_some_and(|partition| it.is_uncommitted(partition))
            }) {
                self.report(
                    node,
                    Err(format!(
                        "sent the markers of producer {} before their decision was committed",
                        producer.0
                    )),
                );
            }
        }
    }
}
