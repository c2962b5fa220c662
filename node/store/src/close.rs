//! The clean shutdown of a log directory, which lets the next start skip recovery.

use super::commit::Committer;
use super::format::names::CLEAN_FILE;
use super::format::replace::replace;
use super::journal;
use super::log::{DirContext, Log, LogTable};
use super::tasks::at_most;
use bytes::Bytes;
use klamm_log::store::StoreFault;
use std::sync::Arc;

/// Closes a directory that has no outstanding operations.
pub(super) async fn close(
    cx: &DirContext,
    committer: &Arc<Committer>,
    table: &LogTable,
    mark: Bytes,
) -> Result<(), StoreFault> {
    committer.close_journal().await?;
    let closed = at_most(cx.options.recoveries, table.all().into_iter().map(close_log)).await;
    cx.dir.check_online()?;
    cx.dir.flush_bounds().await?;
    cx.dir.save_points().await?;
    closed.into_iter().collect::<Result<(), StoreFault>>()?;
    let journal = journal::journal_files(&cx.dir.fs)
        .await
        .map_err(|error| cx.dir.take_offline(format!("closing the journal: {error}")))?;
    if journal.is_empty() {
        replace(&cx.dir.fs, CLEAN_FILE, mark)
            .await
            .map_err(|error| cx.dir.fault("replacing", CLEAN_FILE, &error))?;
    }
    Ok(())
}

async fn close_log(log: Arc<Log>) -> Result<(), StoreFault> {
    log.quiesce().await;
    log.seal(None)
        .await
        .map_err(|fault| if fault == StoreFault::Gone { log.state().refusal() } else { fault })?;
    let round = log.begin_round().ok_or(StoreFault::Gone)?;
    log.flush(&round).await?;
    log.dir.set_point(&log.folder, round.end);
    log.dir.advance_bound(&log.folder, round.end, round.epoch).await?;
    if log.state().lacks_files() { Err(StoreFault::Full) } else { Ok(()) }
}
