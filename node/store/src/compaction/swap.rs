//! Replaces a group of segments with its compacted copy. This is the only step of a compaction that
//! the log's writer executes.

use super::group::Group;
use crate::format::names::Kind;
use crate::format::swap::{carry_out, decide};
use crate::log::Log;
use crate::segment::retired::RETIRED_FILES;
use crate::segment::segments::Segments;
use crate::tasks::lock;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_protocol::probe;
use klamm_sys::fs::is_full;
use std::io;
use std::sync::{Arc, Mutex};

enum Progress {
    Queued,
    Running,
    /// The compaction was aborted first. An earlier job of the writer may be waiting for that.
    Withdrawn,
    Done(Result<(), StoreFault>),
}

/// Fails with `Gone` if a segment of the group has changed, or the compaction is aborted before the
/// writer gets to it.
pub(super) async fn swap_in(log: &Arc<Log>, group: Group, copy: Segment) -> Result<(), StoreFault> {
    let progress = Arc::new(Mutex::new(Progress::Queued));
    let shared = Arc::clone(&progress);
    log.enqueue_task(move |log| async move {
        if matches!(*lock(&shared), Progress::Withdrawn) {
            return;
        }
        *lock(&shared) = Progress::Running;
        let outcome = replace_group(&log, &group, copy).await;
        *lock(&shared) = Progress::Done(outcome);
        log.idle.notify();
    });
    let has_ended = || {
        let progress = &mut *lock(&progress);
        if matches!(progress, Progress::Queued) && log.state().is_compaction_aborted() {
            *progress = Progress::Withdrawn;
        }
        matches!(progress, Progress::Withdrawn | Progress::Done(_))
    };
    log.idle.until(has_ended).await;
    if let Progress::Done(outcome) = &*lock(&progress) {
        outcome.clone()
    } else {
        Err(StoreFault::Gone)
    }
}

async fn replace_group(log: &Log, group: &Group, copy: Segment) -> Result<(), StoreFault> {
    log.dir.check_online()?;
    let is_unchanged =
        |segments: &Segments| group.segments.iter().all(|segment| segments.has_sealed(segment));
    if !is_unchanged(log.state().segments().ok_or(StoreFault::Gone)?) {
        probe!("a segment goes before a cleaning has replaced it");
        return Err(StoreFault::Gone);
    }
    log.state().begin_rewrite();
    let (base, end, bases) = (group.base(), group.end, group.bases());
    let (fs, folder, files) = (&log.dir.fs, &log.folder, &log.cx.files);
    probe!("a cleaned segment takes the place of others");
    let decided = async {
        // Thousands of small segments may be joined, so only as many are opened as stay open. The
        // first is among them, because its name is reused.
        let mut former = Vec::new();
        for base in bases.iter().take(RETIRED_FILES) {
            former.push((*base, files.get(log.id, *base, Kind::Log).await?));
        }
        decide(fs, folder, base, end).await?;
        // Regions that were located earlier are still read from the former files.
        former.into_iter().for_each(|(base, file)| files.retire_as(log.id, base, file));
        files.renamed(log.id, base..end);
        io::Result::Ok(())
    };
    // The next recovery finds out how far it got.
    let failed =
        |error: io::Error| log.dir.take_offline(format!("replacing segments of {folder}: {error}"));
    let outcome = match decided.await {
        // Nothing has changed.
        Err(error) if is_full(&error) => Err(StoreFault::Full),
        Ok(()) => carry_out(fs, folder, base, end, &bases).await.map_err(failed),
        Err(error) => Err(failed(error)),
    };
    if outcome.is_ok() {
        files.renamed(log.id, base..end);
        log.update(|segments| segments.swap(&bases, copy));
    }
    log.state().end_swap();
    outcome
}
