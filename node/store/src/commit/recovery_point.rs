//! Keeps the recovery point of a log close to its end, by syncing sealed segments.

use crate::log::Log;
use crate::segment::segments::{Round, Segments};
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use std::sync::Arc;

/// How many segments may follow one with acknowledged records before the saved recovery point has
/// passed those records.
const SEGMENTS_AHEAD: usize = 2;

/// Before a roll, waits for the recovery point to catch up. A full disk does not block the roll.
pub(crate) async fn keep_point_up(log: &Arc<Log>) -> Result<(), StoreFault> {
    let synced = log.state().segments().map(Segments::synced);
    if synced.is_some_and(|synced| is_point_behind(log, synced)) {
        probe!("a new segment waits for the recovery point");
        sync_sealed_when_free(log).await;
        log.dir.save_point(&log.folder).await;
        return log.dir.check_online();
    }
    Ok(())
}

/// Whether recovery would treat corruption just below `synced` as a torn tail, although the log has
/// rolled [`SEGMENTS_AHEAD`] times since.
pub(super) fn is_point_behind(log: &Log, synced: Offset) -> bool {
    let has_rolled = log
        .state()
        .segments()
        .is_some_and(|segments| segments.has_at_least(SEGMENTS_AHEAD, synced));
    has_rolled && log.dir.saved_point(&log.folder) < synced
}

pub(super) async fn sync_sealed_when_free(log: &Arc<Log>) {
    // A round that has taken some of them moves the recovery point itself, when it ends.
    log.idle.until(|| !log.syncs().is_running()).await;
    sync_sealed(log).await;
}

/// Syncs the sealed segments of a log, and moves its recovery point past them. No other sync of its
/// files may be running.
pub(super) async fn sync_sealed(log: &Arc<Log>) {
    let Some(round) = log.state().segments_mut().and_then(Segments::begin_sealed_round) else {
        return;
    };
    log.syncs().set_syncing_sealed(true);
    if log.flush(&round).await.is_ok() {
        advance_point(log, &round);
    }
    log.syncs().set_syncing_sealed(false);
    log.idle.notify();
}

/// Moves the recovery point to the active segment, when all sealed ones are durable.
pub(super) fn advance_point(log: &Log, round: &Round) {
    if round.sealed && log.dir.point(&log.folder).is_none_or(|point| point < round.active) {
        log.dir.set_point(&log.folder, round.active);
    }
}
