//! Executes the operations of one log directory. It has its own executor, permits and memory, so a
//! blocked disk holds up no other.

use super::commit::Committer;
use super::compaction::{self, Order};
use super::completions::{Operation, Outstanding};
use super::directory::space;
use super::format::names::is_log_folder;
use super::journal::{JournalCounters, Leftovers};
use super::log::read::{self, Query};
use super::log::{Append, DirFileOps, read_part};
use super::log::{DirContext, FileOp, Log, LogState, LogTable};
use super::router::Routes;
use super::tasks::{Tasks, lock};
use super::{close, operations};
use bytes::Bytes;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_protocol::id::{LogId, Ticket, Uuid};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

/// Runs the operations of one log directory.
pub struct Worker {
    cx: Arc<DirContext>,
    logs: Arc<LogTable>,
    committer: Arc<Committer>,
    file_ops: DirFileOps,
    routes: Routes,
    tasks: Tasks,
}

impl Worker {
    /// `tasks` is the executor behind the spawner of `cx`.
    pub(super) fn new(
        cx: Arc<DirContext>,
        tasks: Tasks,
        routes: Routes,
        journal: Leftovers,
    ) -> Self {
        Self {
            committer: Committer::new(&cx, journal),
            cx,
            logs: Arc::default(),
            file_ops: DirFileOps::default(),
            routes,
            tasks,
        }
    }

    pub(super) fn add_recovered(&self, id: LogId, folder: String, state: LogState) {
        let log = Log::new(id, folder, &self.cx, state);
        self.routes.insert(id, self.cx.dir.id);
        log.register_files();
        self.logs.insert(&log);
    }

    pub(super) fn journal_counters(&self) -> Arc<JournalCounters> {
        self.committer.journal_counters()
    }

    /// Call this before starting operations that `turn` will run at once. It prevents a redundant
    /// wake-up.
    pub fn begin_turn(&self) {
        self.tasks.forget_waker();
    }

    /// Works on all operations. `cx` is woken when there is more to do.
    pub fn turn(&mut self, cx: &Context<'_>) {
        self.tasks.turn(cx);
    }

    /// Gives `send` all outcomes, if there are any.
    pub fn deliver(&self, send: impl FnOnce(Vec<(Ticket, Outcome)>)) {
        let outcomes: Vec<_> = std::iter::from_fn(|| self.cx.completions.take()).collect();
        if !outcomes.is_empty() {
            send(outcomes);
        }
        self.remove_routes();
    }

    pub(super) fn take_done(&self) -> Option<(Ticket, Outcome)> {
        let done = self.cx.completions.take();
        if done.is_none() {
            self.remove_routes();
        }
        done
    }

    /// Only after all outcomes are delivered, so that the router's refusals overtake none.
    fn remove_routes(&self) {
        self.logs.take_removed().into_iter().for_each(|log| self.routes.remove(log));
    }

    pub(super) fn outstanding(&self) -> Outstanding {
        self.cx.completions.outstanding()
    }

    /// See `Store::close`.
    pub async fn close(mut self, mark: Bytes) -> Result<(), StoreFault> {
        poll_fn(|cx| {
            self.turn(cx);
            // The next start resumes a compaction.
            self.logs
                .all()
                .iter()
                .filter(|log| log.state().is_compacting())
                .for_each(|log| log.abort_compaction());
            if self.outstanding().ops == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let outcome = Arc::new(Mutex::new(None));
        let (cx, committer, logs, result) = (
            Arc::clone(&self.cx),
            Arc::clone(&self.committer),
            Arc::clone(&self.logs),
            Arc::clone(&outcome),
        );
        self.cx.spawner.spawn(async move {
            let closed = close::close(&cx, &committer, &logs, mark).await;
            *lock(&result) = Some(closed);
        });
        poll_fn(|cx| {
            self.turn(cx);
            lock(&outcome).take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Begins an operation that the router has assigned to this directory.
    pub fn start(&self, ticket: Ticket, request: StoreOp) {
        let op = self.cx.completions.begin(ticket, bytes_of(&request));
        match request {
            StoreOp::Create { log, name, topic, .. } => self.create(op, log, name, topic),
            StoreOp::Append { log, at, batches } => {
                self.write(log, op, |log, op| log.enqueue_append(Append { op, at, batches }))
            }
            StoreOp::Sync { log } => self.write(log, op, |log, op| {
                let committer = Arc::clone(&self.committer);
                log.enqueue_call(move |log| committer.sync(log, op));
            }),
            StoreOp::Clean { log, dirty, until, terms, peers_cleaned } => {
                let order = Order { dirty, until, terms: terms.into(), peers_cleaned };
                self.write(log, op, |log, op| {
                    log.enqueue_call(move |log| compaction::begin(log, op, order))
                });
            }
            StoreOp::Roll { log, at } => {
                self.change(log, op, move |committer, log, op| async move {
                    log.finish(op, operations::roll(&committer, &log, at).await);
                })
            }
            StoreOp::Truncate { log, to } => {
                self.change(log, op, move |committer, log, op| async move {
                    log.finish(op, operations::truncate(&committer, &log, to).await);
                })
            }
            StoreOp::Restart { log, at } => {
                self.change(log, op, move |committer, log, op| async move {
                    log.finish(op, operations::restart(&committer, &log, at).await);
                })
            }
            StoreOp::Reopen { log } => self.change(log, op, |committer, log, op| async move {
                log.finish(op, operations::reopen(&committer, &log).await);
            }),
            StoreOp::Discard { log, start, below } => {
                self.change(log, op, move |committer, log, op| async move {
                    operations::discard(&committer, &log, op, start, below).await;
                })
            }
            StoreOp::Delete { log, aside } => {
                self.write(log, op, |log, op| self.delete(log, op, aside))
            }
            StoreOp::Locate { log, from, until, max_bytes } => {
                self.read(log, op, Query::Locate { from, until, max_bytes })
            }
            StoreOp::Load { log, from, until, max_bytes } => {
                self.read(log, op, Query::Load { from, until, max_bytes })
            }
            StoreOp::FindTime { log, time, from, until } => {
                self.read(log, op, Query::FindTime { time, from, until })
            }
            StoreOp::Save { name, bytes, .. } => {
                self.change_file(&name, FileOp::save(op, name.clone(), bytes))
            }
            StoreOp::Remove { name, .. } => {
                self.change_file(&name, FileOp::remove(op, name.clone()))
            }
            StoreOp::Read { name, from, max_bytes, .. } => {
                let cx = Arc::clone(&self.cx);
                self.cx.spawner.spawn(async move {
                    cx.finish(op, read_part(&cx.dir, &name, from, max_bytes).await)
                });
            }
            StoreOp::Space { .. } => self.check_space(op),
        }
    }

    fn refuse(&self, op: Operation) {
        self.cx.completions.finish(op, Err(StoreFault::Gone));
    }

    /// Refuses `op` if the deletion of its log has been issued.
    fn write(&self, log: LogId, op: Operation, enqueue: impl FnOnce(&Arc<Log>, Operation)) {
        match self.logs.get(log).filter(|log| self.logs.is_listed(log)) {
            Some(log) => enqueue(&log, op),
            None => self.refuse(op),
        }
    }

    fn change<F: Future<Output = ()> + Send + 'static>(
        &self,
        log: LogId,
        op: Operation,
        task: impl FnOnce(Arc<Committer>, Arc<Log>, Operation) -> F + Send + 'static,
    ) {
        let committer = Arc::clone(&self.committer);
        self.write(log, op, |log, op| log.enqueue_task(|log| task(committer, log, op)));
    }

    fn create(&self, op: Operation, id: LogId, folder: String, topic: Uuid) {
        assert!(is_log_folder(&folder), "{folder:?} is not topic-partition");
        let log = Log::new(id, folder, &self.cx, LogState::creating());
        let (predecessor, logs) = (self.logs.insert(&log), Arc::clone(&self.logs));
        log.enqueue_task(move |log| async move {
            let outcome = operations::create(&log, topic, predecessor).await;
            log.finish(op, outcome.inspect_err(|_| logs.remove(&log)));
        });
    }

    fn delete(&self, log: &Arc<Log>, op: Operation, aside: bool) {
        self.logs.begin_deletion(log);
        let (committer, logs) = (Arc::clone(&self.committer), Arc::clone(&self.logs));
        log.enqueue_task(move |log| async move {
            operations::delete(&committer, &logs, &log, op, aside).await
        });
    }

    fn read(&self, log: LogId, op: Operation, query: Query) {
        let Some(log) = self.logs.get(log) else { return self.refuse(op) };
        let logs = Arc::clone(&self.logs);
        self.cx.spawner.spawn(async move { log.finish(op, read::read(&logs, &log, query).await) });
    }

    fn change_file(&self, path: &str, file_op: FileOp) {
        let Some((folder, _)) = path.split_once('/') else {
            return self.file_ops.enqueue(&self.cx, file_op);
        };
        match self.logs.get_by_name(folder) {
            // After the earlier writes, so that the folder exists and a truncation is done. Later
            // writes do not wait for it.
            Some(log) => log.enqueue_call(|log| log.enqueue_file_op(file_op)),
            None => self.refuse(file_op.into_operation()),
        }
    }

    /// The core asks once a second.
    fn check_space(&self, op: Operation) {
        let (cx, committer) = (Arc::clone(&self.cx), Arc::clone(&self.committer));
        self.cx.spawner.spawn(async move {
            committer.tick();
            // A failure takes the directory offline, which `finish` reports.
            let _ = cx.dir.flush_bounds().await;
            let began = cx.pacer().now();
            let outcome =
                space::check(&cx.files, &cx.dir, || cx.pacer().has_delayed_commits(began)).await;
            committer.set_space_low(
                matches!(outcome, Ok(Stored::Space { free, .. }) if cx.files.policy().is_low(free)),
            );
            cx.finish(op, outcome);
        });
    }
}

impl Drop for Worker {
    /// Breaks the reference cycles, so that files and locks are freed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A lock may be poisoned, and a second panic would abort the process without a message.
            return;
        }
        self.tasks.clear();
        self.committer.clear();
        self.logs.clear();
        self.cx.dir.unlock();
    }
}

fn bytes_of(op: &StoreOp) -> u64 {
    if let StoreOp::Append { batches, .. } = op {
        return batches.iter().map(|batch| u64::from(batch.header().bytes)).sum();
    }
    if let StoreOp::Save { bytes, .. } = op { bytes.len() as u64 } else { 0 }
}
