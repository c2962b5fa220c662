//! Seals the active segment and begins the next.

use crate::commit::Committer;
use crate::commit::keep_point_up;
use crate::format::names::Kind;
use crate::format::swap::Compacted;
use crate::log::Log;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::Offset;
use std::sync::Arc;

/// After a failure, writes are refused.
pub(crate) async fn roll(committer: &Arc<Committer>, log: &Arc<Log>, at: Offset) -> Outcome {
    begin_segment(committer, log, at)
        .await
        .map(|()| Stored::Done)
        .inspect_err(|fault| drop(log.state().fail(fault.clone())))
}

async fn begin_segment(
    committer: &Arc<Committer>,
    log: &Arc<Log>,
    at: Offset,
) -> Result<(), StoreFault> {
    let (base, end) =
        log.state().for_change().map(|segments| (segments.active().base, segments.end()))?;
    if end > at {
        return Err(StoreFault::Gone);
    }
    if base == at {
        return Ok(());
    }
    if end < at {
        record_gap(log, at).await?;
    }
    keep_point_up(log).await?;
    log.seal(Some(at)).await?;
    let path = Kind::Log.path(&log.folder, at);
    log.cx
        .files
        .create(log.id, at, Kind::Log)
        .await
        .map_err(|error| log.dir.fault("creating", &path, &error))?;
    log.update(|segments| segments.roll(at));
    // The journal records neither the new file's name nor the end of the old segment.
    log.staging().bypass();
    committer.request_sealed(log);
    Ok(())
}

/// Records that offsets below `at` may be missing. The log is synced first, because records lost in
/// a crash would pass for a gap.
async fn record_gap(log: &Arc<Log>, at: Offset) -> Result<(), StoreFault> {
    log.quiesce().await;
    log.seal(Some(at)).await?;
    let outcome = log.flush(&log.begin_round().ok_or(StoreFault::Gone)?).await;
    log.syncs().end_round();
    log.idle.notify();
    outcome?;
    let before = log.compacted().unwrap_or_default();
    log.save_compacted(Compacted { gaps_below: at.max(before.gaps_below), ..before }).await
}
