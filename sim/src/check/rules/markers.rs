//! A transaction coordinator sends markers only after its decision is committed. Otherwise its
//! successor could decide differently.

use super::coordinators::{Status, states_of};
use crate::check::rule::{Node, Rule};
use klamm_core::broker::Effect;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId};
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::batch::Batch;

/// The latest decision for each producer, until its first markers are sent. It stays committed.
#[derive(Debug, Default)]
pub(crate) struct Markers(SortedMap<ProducerId, Decision>);

/// The record with a coordinator's decision.
#[derive(Debug)]
struct Decision {
    partition: PartitionId,
    epoch: LeaderEpoch,
    offset: Offset,
    /// The epoch in its markers, and whether they commit. If a full disk refuses the record, the
    /// coordinator reloads, and may resend those of the previous transaction.
    markers: (ProducerEpoch, bool),
}

impl Rule for Markers {
    fn on_append(&mut self, _: Node<'_>, partition: &Partition, batches: &[Batch]) -> Verdict {
        let leader = partition.leader().filter(|_| &*partition.topic == TRANSACTIONS_TOPIC);
        let Some(epoch) = leader.map(|it| it.epoch) else { return Ok(()) };
        for (offset, _, state) in batches.iter().flat_map(states_of) {
            if let Status::Prepare { is_commit } = state.status {
                let markers = (state.value.producer_epoch, is_commit);
                let decision = Decision { partition: partition.id, epoch, offset, markers };
                self.0.insert(state.value.producer_id, decision);
            }
        }
        Ok(())
    }

    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Call { body: Request::WriteTxnMarkers(request), .. } = effect else {
            return Ok(());
        };
        for marker in &request.markers {
            if let Some(decision) = self.0.remove(&marker.producer_id)
                && decision.markers == (marker.producer_epoch, marker.transaction_result)
                && let Some(leader) =
                    node.view.partition(decision.partition).and_then(Partition::leader)
                && leader.epoch == decision.epoch
                && leader.high_watermark() <= decision.offset
            {
                return Err(format!(
                    "sent the markers of producer {} before their decision was committed",
                    marker.producer_id.0
                ));
            }
        }
        Ok(())
    }
}
