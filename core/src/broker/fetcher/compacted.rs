//! Decides whether a follower can continue its log with batches that the leader has already compacted (docs/adr/0007).
//!
//! Any removed offset may have held a tombstone or a transaction marker for a record that the follower has. The key would then survive here, or an
//! aborted transaction would end with its producer's next commit. A leader removes none of them while a follower is out of sync, so one that
//! has merely been away continues its log, which may be the only intact copy of old records.

use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use crate::controller::Image;
use crate::id::Offset;
use crate::partition::PartitionId;
use crate::wire::api::fetch::PartitionData;
use crate::wire::batch::{Batch, BatchHeader};
use crate::{mutant, probe};

/// Restarts the log at the leader's log start offset if `batches` cannot safely continue it. Returns whether it did.
pub(super) fn restart_if_overtaken(
    cx: &mut Context,
    image: &Image,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    data: &PartitionData,
    batches: &[Batch],
) -> bool {
    let Some(follower) = replicas.follower(id).filter(|_| !batches.is_empty()) else { return false };
    let (log, epoch) = (&follower.log, follower.epoch);
    let Some(state) = image.partition(id) else { return false };
    let is_empty = log.end() <= log.start().max(data.log_start_offset) && log.producers().transactions().oldest().is_none();
    let reaches_high_watermark = batches.last().is_some_and(|last| last.header().leader_epoch == epoch) && log.end() >= data.high_watermark;
    if state.isr.contains(&cx.me()) && reaches_high_watermark {
        replicas.note_in_sync(id);
        return false;
    }
    if is_empty {
        replicas.begin_filling(id, epoch);
        return false;
    }
    let Some((offset, compacted)) = first_compacted(log.end(), log.has_gaps(), batches) else { return false };
    // Only committed records are compacted, but a repair leaves gaps too. The log may go only if it certainly does not count: it lacks committed
    // records, or it is not electable and cannot have joined the ISR, which takes all batches of earlier epochs.
    let is_electable = state.isr.contains(&cx.me()) || state.elr.contains(&cx.me());
    let is_out_of_sync = log.end() < data.high_watermark || (!is_electable && compacted.leader_epoch < epoch);
    if !is_out_of_sync
        || !replicas.may_miss_tombstones(id, epoch, offset, state.adding.contains(&cx.me()))
        || mutant!(CatchUpMissesTombstones)
    {
        return false;
    }
    probe!("a follower restarts because its leader has compacted what it lacks");
    cx.info(format!("{}: re-replicating the log: the leader has compacted beyond the local log end offset {}", log.name(), log.end()));
    replicas.restart_at(cx, id, data.log_start_offset);
    true
}

/// The first batch that lacks records or follows a gap, with the end of its predecessor.
/// A log without gaps accepts one only before the first batch of a response.
fn first_compacted(mut end: Offset, has_gaps: bool, batches: &[Batch]) -> Option<(Offset, &BatchHeader)> {
    for (at, header) in batches.iter().map(Batch::header).enumerate() {
        if header.base_offset > end {
            return (at == 0 || has_gaps).then_some((end, header));
        }
        if header.records <= header.last_offset_delta {
            return Some((end, header));
        }
        end = header.next_offset();
    }
    None
}
