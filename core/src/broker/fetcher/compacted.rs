//! Decides whether a follower can continue its log with batches that the leader has already compacted (docs/adr/0007).
//!
//! Any removed offset may have held a tombstone or a transaction marker for a record that the follower has. The key would then survive here, or an
//! aborted transaction would end with its producer's next commit. Only records from the same leader epoch are safe, because a leader removes no
//! tombstone or marker while a follower catches up.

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
    if log.end() <= log.start().max(data.log_start_offset) && log.producers().transactions().oldest().is_none() {
        replicas.begin_filling(id, epoch);
        return false;
    }
    let Some(compacted) = first_compacted(log.end(), log.has_gaps(), batches) else { return false };
    // Only committed records are compacted, but a repair leaves gaps too. The log may go only if it certainly does not count: it lacks committed
    // records, or it is not electable and cannot have joined the ISR, which takes all batches of earlier epochs.
    let is_electable = image.partition(id).is_some_and(|state| state.isr.contains(&cx.me()) || state.elr.contains(&cx.me()));
    let is_out_of_sync = log.end() < data.high_watermark || (!is_electable && compacted.leader_epoch < epoch);
    if !is_out_of_sync || replicas.was_filled_in(id, epoch) || mutant!(CatchUpMissesTombstones) {
        return false;
    }
    probe!("a follower restarts because its leader has compacted what it lacks");
    cx.info(format!("{}: re-replicating the log: the leader has compacted beyond the local log end offset {}", log.name(), log.end()));
    replicas.restart_at(cx, id, data.log_start_offset);
    true
}

/// The first batch that lacks records or follows a gap. A log without gaps accepts one only before the first batch of a response.
fn first_compacted(mut end: Offset, has_gaps: bool, batches: &[Batch]) -> Option<&BatchHeader> {
    for (at, header) in batches.iter().map(Batch::header).enumerate() {
        if header.base_offset > end {
            return (at == 0 || has_gaps).then_some(header);
        }
        if header.records <= header.last_offset_delta {
            return Some(header);
        }
        end = header.next_offset();
    }
    None
}
