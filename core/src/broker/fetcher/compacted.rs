//! Decides whether a follower can continue its log with batches that the leader has already
//! compacted (docs/internals/adr/0007).
//!
//! Any removed offset may have held a tombstone or a transaction marker for a record that the
//! follower has. The key would then survive here, or an aborted transaction would end with its
//! producer's next commit. A leader removes none of them while a follower is out of sync, so one
//! that has merely been away continues its log, which may be the only intact copy of old records.
//! But `klamm repair` can drop a marker at any time, so after a leader change it continues no open
//! transaction past a gap.

use crate::broker::context::Context;
use crate::broker::replica::{ReplicaManager, is_metadata_current};
use klamm_log::log::Log;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::{guard, probe};

/// What a follower does with fetched batches.
pub(super) enum Step {
    Append,
    /// It drops them, and fetches them again after a backoff.
    Wait,
    /// They cannot safely continue the log, which restarts at the leader's log start offset.
    Restart,
}

pub(super) fn next_step(
    cx: &Context,
    image: &Image,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    data: &PartitionData,
    batches: &[Batch],
) -> Step {
    let Some(follower) = replicas.follower(id).filter(|_| !batches.is_empty()) else {
        return Step::Append;
    };
    let log = &follower.log;
    if log.end() <= log.start().max(data.log_start_offset)
        && log.producers().transactions().oldest().is_none()
    {
        return if replicas.prepare_copy(cx, image, id) { Step::Append } else { Step::Wait };
    }
    let Some((offset, compacted)) = first_compacted(log.end(), log.has_gaps(), batches) else {
        return Step::Append;
    };
    if !is_metadata_current(cx, image) {
        return Step::Wait;
    }
    // Only committed records are compacted, but a repair leaves gaps too. The log may go only if it
    // certainly does not count: it lacks committed records, or it is not electable and cannot have
    // joined the ISR, which takes all batches of earlier epochs.
    let is_in_elr = image.partition(id).is_some_and(|state| state.elr.contains(&cx.me()));
    let is_out_of_sync =
        log.end() < data.high_watermark || (!is_in_elr && compacted.leader_epoch < follower.epoch);
    let is_at_risk = replicas.may_miss_tombstones(cx, image, id, offset)
        || (replicas.may_predate_repair(cx, image, id)
            && is_transaction_open_at(log, batches, offset));
    if is_out_of_sync && guard!(CatchUpMissesTombstones, is_at_risk) {
        Step::Restart
    } else {
        Step::Append
    }
}

/// Whether a transaction that is open in `log` has no marker in the batches before `offset`.
fn is_transaction_open_at(log: &Log, batches: &[Batch], offset: Offset) -> bool {
    let markers = batches
        .iter()
        .map(Batch::header)
        .filter(|header| header.is_control() && header.base_offset < offset);
    let ended: SortedSet<ProducerId> = markers.map(|header| header.producer_id).collect();
    log.producers().transactions().open_producers().any(|producer| !ended.contains(&producer))
}

pub(super) fn restart(
    cx: &mut Context,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    at: Offset,
) {
    let Some(log) = replicas.log(id) else { return };
    probe!("a follower restarts because its leader has compacted what it lacks");
    cx.info(format!(
        "{}: re-replicating the log: the leader has removed records beyond the local log end \
         offset {}",
        log.name(),
        log.end()
    ));
    replicas.restart_at(cx, id, at);
}

/// The first batch that lacks records or follows a gap, with the end of its predecessor.
/// A log without gaps accepts one only before the first batch of a response.
fn first_compacted(
    mut end: Offset,
    has_gaps: bool,
    batches: &[Batch],
) -> Option<(Offset, &BatchHeader)> {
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
