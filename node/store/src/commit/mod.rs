//! Makes appends durable. Small ones share a commit of the journal. For the others, each round
//! syncs the files of all logs that wait (group commit).
//!
//! A log has at most one sync in progress, of either kind. Sealed segments are synced in the
//! background, which advances the recovery point. One file lists the recovery points of all logs,
//! so logs that are synced together share one write of it.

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

/// A sync whose records are durable, and whose requests are not completed yet.
struct Flushed {
    log: Arc<Log>,
    requests: SyncRequests,
    round: Round,
}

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
            self.cx.spawner.spawn(async move { this.run_round(vec![log]).await });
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
                    this.run_round(logs).await;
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
                while let Some(logs) = this.sealed.take_all() {
                    for log in &logs {
                        sync_sealed_when_free(log).await;
                        log.syncs().on_background_done();
                        log.idle.notify();
                    }
                    for log in &logs {
                        log.dir.save_point(&log.folder).await;
                    }
                }
            });
        }
    }

    /// The logs whose recovery point has moved are acknowledged last, when one write saves all
    /// their points.
    async fn run_round(self: &Arc<Self>, logs: Vec<Arc<Log>>) {
        let syncs = logs.into_iter().map(|log| async move {
            let flushed = self.sync_files(log).await?;
            if !self.cx.dir.is_point_saved(&flushed.log.folder) {
                return Some(flushed);
            }
            self.complete_flushed(flushed).await;
            None
        });
        let rest: Vec<Flushed> =
            at_most(SYNCS_AT_ONCE, syncs).await.into_iter().flatten().collect();
        at_most(SYNCS_AT_ONCE, rest.into_iter().map(|flushed| self.complete_flushed(flushed)))
            .await;
    }

    /// `None` if the sync has failed, and its requests are completed.
    async fn sync_files(self: &Arc<Self>, log: Arc<Log>) -> Option<Flushed> {
        let requests = log.syncs().take_requests();
        let flushed = async {
            let round = log.begin_round().ok_or_else(|| log.state().refusal())?;
            record_sync(&log, &round, log.flush(&round).await).await.map(|()| round)
        };
        match flushed.await {
            Ok(round) => Some(Flushed { log, requests, round }),
            Err(fault) => {
                self.complete(&log, requests, Err(fault));
                None
            }
        }
    }

    async fn complete_flushed(self: &Arc<Self>, Flushed { log, requests, round }: Flushed) {
        let outcome = acknowledge(&log, &round).await;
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

/// Advances the durable bound and the recovery point after the I/O of a sync, because above both,
/// recovery takes corruption for a torn tail.
async fn record_sync(
    log: &Log,
    round: &Round,
    outcome: Result<(), StoreFault>,
) -> Result<(), StoreFault> {
    // The records may be in segments that were sealed meanwhile and are being synced in the
    // background.
    log.idle.until(|| !log.syncs().is_syncing_sealed()).await;
    outcome.and(log.dir.check_online())?;
    log.dir.advance_bound(&log.folder, round.end, round.epoch).await?;
    advance_point(log, round);
    Ok(())
}

/// The result of a sync that is recorded. It first saves the recovery point.
async fn acknowledge(log: &Arc<Log>, round: &Round) -> Outcome {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::names::Kind;
    use crate::log::LogState;
    use crate::segment::segments::Segments;
    use klamm_protocol::id::{LogId, Offset};
    use std::future::poll_fn;
    use std::task::Poll;

    async fn rolled_log(cx: &Arc<DirContext>, id: LogId) -> Arc<Log> {
        let log = Log::new(id, format!("t-{id}"), cx, LogState::creating());
        cx.dir.fs.create_dir(&log.folder).await.unwrap();
        log.register_files();
        for base in [0, 1] {
            cx.files.create(id, Offset(base), Kind::Log).await.unwrap();
        }
        log.state().open(Segments::empty());
        log.update(|segments| segments.roll(Offset(1)));
        log
    }

    #[tokio::test]
    async fn logs_that_have_rolled_together_share_one_write_of_their_recovery_points() {
        type Request = fn(&Arc<Committer>, &Arc<Log>);
        let requests: [Request; 2] =
            [Committer::request_sealed, |committer, log| committer.request_sync(log, None)];
        for request in requests {
            let (cx, mut tasks, _root) = DirContext::temporary().await;
            let mut logs = Vec::new();
            for id in 0..3 * SYNCS_AT_ONCE as u64 {
                logs.push(rolled_log(&cx, LogId(id)).await);
            }
            let committer = Committer::new(&cx, Leftovers::default());
            logs.iter().for_each(|log| request(&committer, log));
            poll_fn(|context| {
                tasks.turn(context);
                cx.dir.check_online().unwrap();
                let is_saved = |log: &Arc<Log>| cx.dir.saved_point(&log.folder) == Offset(1);
                assert!(
                    logs.iter().all(|log| is_saved(log) || log.update(|it| it.synced()).0 == 0),
                    "a sync is acknowledged before its recovery point is saved"
                );
                if logs.iter().all(is_saved) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            assert_eq!(cx.dir.point_writes(), 1);
        }
    }
}
