//! Makes appends durable. Small ones share a commit of the journal. For the others, each round
//! syncs the files of all logs that wait (group commit).
//!
//! A log has at most one sync in progress, of either kind. Sealed segments are synced in the
//! background, which advances the recovery point.

mod journal;
mod recovery_point;
mod waiting;

pub(crate) use recovery_point::keep_point_up;

use super::completions::Operation;
use super::journal::Leftovers;
use super::log::{DirContext, Log, SyncRequests};
use super::segment::segments::Round;
use super::tasks::at_most;
use journal::Journal;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::probe;
use recovery_point::{advance_point, is_point_behind, sync_sealed, sync_sealed_when_free};
use std::sync::Arc;
use waiting::WaitingLogs;

/// The number of logs that a round syncs concurrently.
const SYNCS_AT_ONCE: usize = 16;

/// Schedules the syncs of one log directory.
pub(crate) struct Committer {
    cx: Arc<DirContext>,
    journal: Journal,
    /// The logs for the next round.
    next_round: WaitingLogs<Arc<Log>>,
    /// The logs with sealed segments to sync in the background.
    sealed: WaitingLogs<Arc<Log>>,
}

impl Committer {
    /// `pending` has the journal entries from before the start whose logs have not opened.
    pub(crate) fn new(cx: &Arc<DirContext>, pending: Leftovers) -> Arc<Self> {
        Arc::new(Self {
            cx: Arc::clone(cx),
            journal: Journal::new(cx.options.journal_file_bytes(), pending),
            next_round: WaitingLogs::new(),
            sealed: WaitingLogs::new(),
        })
    }

    /// Drops the logs, whose queued jobs may refer to the committer.
    pub(crate) fn clear(&self) {
        self.next_round.take_all();
        self.sealed.take_all();
        self.journal.clear();
    }

    /// Makes everything written to `log` so far durable, and then completes `op`. Only the log's
    /// writer may call it.
    pub(crate) fn sync(self: &Arc<Self>, log: &Arc<Log>, op: Operation) {
        let refusal = log.state().for_change().err();
        match refusal {
            Some(fault) => log.finish(op, Err(fault)),
            None => self.request_sync(log, Some(op)),
        }
    }

    fn request_sync(self: &Arc<Self>, log: &Arc<Log>, op: Option<Operation>) {
        if log.syncs().request(op) {
            self.schedule(log);
        }
    }

    fn schedule(self: &Arc<Self>, log: &Arc<Log>) {
        let is_staged = log.staging().staged_bytes().is_some();
        if log.is_metadata() {
            // Heartbeats and elections wait for this sync, so it waits for no round.
            let (this, log) = (Arc::clone(self), Arc::clone(log));
            self.cx.spawner.spawn(async move { this.sync_files(log).await });
        } else if is_staged {
            self.request_commit(log);
        } else {
            self.request_round(log);
        }
    }

    /// Adds a log whose sync is scheduled to the next round. Rounds follow each other, and each
    /// syncs all logs that asked before it began.
    fn request_round(self: &Arc<Self>, log: &Arc<Log>) {
        self.next_round.insert(log.id, Arc::clone(log));
        if self.next_round.start() {
            let this = Arc::clone(self);
            self.cx.spawner.spawn(async move {
                while let Some(logs) = this.next_round.take_all() {
                    at_most(SYNCS_AT_ONCE, logs.into_iter().map(|log| this.sync_files(log))).await;
                }
            });
        }
    }

    /// Syncs the sealed segments of `log` in the background and advances its recovery point, so
    /// that no acknowledgement waits for a whole segment.
    pub(crate) fn request_sealed(self: &Arc<Self>, log: &Arc<Log>) {
        if self.sealed.insert(log.id, Arc::clone(log)) {
            log.syncs().on_background_queued();
        }
        if self.sealed.start() {
            let this = Arc::clone(self);
            self.cx.spawner.spawn(async move {
                while let Some(log) = this.sealed.take_first() {
                    sync_sealed_when_free(&log).await;
                    log.syncs().on_background_done();
                    log.idle.notify();
                    log.dir.save_point(&log.folder).await;
                }
            });
        }
    }

    async fn sync_files(self: &Arc<Self>, log: Arc<Log>) {
        let requests = log.syncs().take_requests();
        let Some(round) = log.begin_round() else {
            let refusal = log.state().refusal();
            return self.complete(&log, requests, Err(refusal));
        };
        let outcome = acknowledge(&log, &round, log.flush(&round).await).await;
        if outcome.is_ok() {
            log.staging().on_flushed();
        }
        self.complete(&log, requests, outcome);
    }

    /// Answers the requests that a sync has covered, and schedules the next one if more have
    /// arrived.
    fn complete(self: &Arc<Self>, log: &Arc<Log>, requests: SyncRequests, outcome: Outcome) {
        let has_more = log.syncs().complete(&requests);
        requests.into_iter().flatten().for_each(|op| log.finish(op, outcome.clone()));
        log.idle.notify();
        if has_more {
            self.schedule(log);
        }
    }
}

/// The result of a sync, given the outcome of its I/O. It first advances the durable bound and the
/// recovery point, because above both, recovery takes corruption for a torn tail.
async fn acknowledge(log: &Arc<Log>, round: &Round, outcome: Result<(), StoreFault>) -> Outcome {
    // The records may be in segments that were sealed meanwhile and are being synced in the
    // background.
    log.idle.until(|| !log.syncs().is_syncing_sealed()).await;
    outcome.and(log.dir.check_online())?;
    log.dir.advance_bound(&log.folder, round.end, round.epoch).await?;
    advance_point(log, round);
    // Once for each segment.
    log.dir.save_point(&log.folder).await;
    // From here on, a roll waits for the recovery point.
    if let Some(segments) = log.state().segments_mut() {
        segments.set_synced(round.end);
    }
    if is_point_behind(log, round.end) {
        probe!("the log went on by segments during a sync");
        sync_sealed(log).await;
        log.dir.save_point(&log.folder).await;
        log.dir.check_online()?;
    }
    Ok(Stored::Synced { end: round.end })
}
