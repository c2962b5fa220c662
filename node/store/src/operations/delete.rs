//! Deletes a log, or its oldest segments.

use crate::commit::Committer;
use crate::completions::Operation;
use crate::format::deletion::{log_deletion, unused_stray_name};
use crate::format::io::{sync_dir, sync_file};
use crate::format::names::deleted_name;
use crate::log::{FileOp, Log, LogTable};
use crate::permits::Activity;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::Offset;
use klamm_sys::fs::Open;
use std::io;
use std::sync::Arc;
use tracing::warn;

/// Durably renames the log's folder and completes `op`. Then it removes the folder, unless it is
/// only set `aside`.
pub(crate) async fn delete(
    committer: &Arc<Committer>,
    table: &LogTable,
    log: &Arc<Log>,
    op: Operation,
    aside: bool,
) {
    committer.release(log).await;
    let hidden = if aside {
        unused_stray_name(&log.dir.fs, &log.folder).await
    } else {
        deleted_name(&log.folder, log.id.0)
    };
    let outcome = rename_folder(log, &hidden, aside).await;
    table.end_deletion(log);
    log.cx.files.forget_log(log.id);
    log.state().delete();
    log.idle.notify();
    let is_renamed = outcome.is_ok();
    log.finish(op, outcome);
    if is_renamed && !aside {
        log.dir.remove_deleted_folder(hidden).await;
    }
}

async fn rename_folder(log: &Log, hidden: &str, aside: bool) -> Outcome {
    log.dir.check_online()?;
    if !log.state().has_folder() {
        return Err(StoreFault::Gone);
    }
    if aside {
        sync_files(log)
            .await
            .map_err(|error| log.dir.take_offline(format!("syncing {}: {error}", log.folder)))?;
    }
    log.dir.bounds.remove(&log.folder).await.map_err(|error| log.dir.bounds_failed(&error))?;
    let renamed = async {
        log.dir.fs.rename(&log.folder, hidden).await?;
        log.dir.sync_names().await
    };
    renamed
        .await
        .map_err(|error| log.dir.take_offline(format!("renaming {}: {error}", log.folder)))?;
    log.dir.forget_point(&log.folder);
    Ok(Stored::Done)
}

/// No recovery repairs a folder that is set aside, and the operator may bring it back. One that
/// cannot be opened must not fail its directory.
async fn sync_files(log: &Log) -> io::Result<()> {
    let _permit = log.permits().acquire(Activity::Recover).await;
    let skip = |error: &io::Error| {
        warn!("{}: setting it aside without syncing all its files: {error}", log.folder)
    };
    let Ok(entries) = log.dir.fs.list(&log.folder).await.inspect_err(skip) else { return Ok(()) };
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        if let Ok(file) = log
            .dir
            .fs
            .open(&format!("{}/{}", log.folder, entry.name), Open::Existing)
            .await
            .inspect_err(skip)
        {
            sync_file(&file).await?;
        }
    }
    sync_dir(&log.dir.fs, &log.folder).await
}

/// Removes the segments that end at or `below` that offset. Their files are deleted concurrently
/// with later writes, and then `op` completes.
pub(crate) async fn discard(
    committer: &Arc<Committer>,
    log: &Arc<Log>,
    op: Operation,
    start: Offset,
    below: Offset,
) {
    // No checkpoint syncs a discarded segment, and a crash may still leave its file.
    let first_kept = log.state().base_of(below);
    committer.flush_below(log, first_kept).await;
    let removed = {
        let mut state = log.state();
        let (start, refusal) = (state.start().max(start), state.refusal());
        state.set_start(start);
        state
            .segments_mut()
            .map(|segments| (segments.remove_below(below), segments.first_base()))
            .ok_or(refusal)
    };
    let (bases, first_kept) = match removed {
        Ok(removed) => removed,
        Err(fault) => return log.finish(op, Err(fault)),
    };
    bases.iter().for_each(|base| log.cx.files.retire(log.id, *base));
    log.cx.files.set_first(log.id, first_kept);
    if bases.is_empty() {
        return log.finish(op, Ok(Stored::Done));
    }
    log_deletion(
        &log.folder,
        bases.iter().copied(),
        format_args!("the log start offset is {start}"),
    );
    log.enqueue_file_op(FileOp::delete_segments(op, bases, first_kept));
}
