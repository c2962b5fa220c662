//! The operations in progress in one log directory. It has its own executor, permits and memory, so a blocked disk holds up no other.

use super::clean::Order;
use super::decode::Decoding;
use super::dir::Dir;
use super::files::OpenFiles;
use super::log::{self, Append, Job, Log};
use super::permits::Permits;
use super::read::{self, Query};
use super::router::Routes;
use super::side::{self, Chore};
use super::tasks::{Spawner, Tasks, lock};
use super::{Options, Outstanding, close, journal, meta, space};
use bytes::Bytes;
use klamm_core::collections::SortedMap;
use klamm_core::id::{LogId, Ticket, Uuid};
use klamm_core::store::StoreFault;
use klamm_core::store::op::{self, StoreOp, Stored};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

/// An operation that must be answered.
pub(crate) struct Slip {
    ticket: Ticket,
    pub(super) bytes: u64,
}

#[derive(Default)]
struct Completions {
    done: VecDeque<(Ticket, op::Outcome)>,
    outstanding: Outstanding,
    /// Logs whose routes go once `done` is empty, so that the router's refusals overtake no outcome.
    removed: Vec<LogId>,
}

#[derive(Default)]
struct Logs {
    by_id: SortedMap<LogId, Arc<Log>>,
    /// Without those whose deletion was issued.
    by_name: SortedMap<String, LogId>,
    /// Logs that are being deleted, and still hold their folder names.
    deleting: SortedMap<String, Arc<Log>>,
}

/// What all tasks of a directory share.
pub(crate) struct Shared {
    pub(super) files: OpenFiles,
    pub(super) permits: Permits,
    pub(super) spawner: Spawner,
    pub(super) options: Options,
    pub(super) decoding: Decoding,
    dir: Arc<Dir>,
    logs: Mutex<Logs>,
    routes: Routes,
    completions: Mutex<Completions>,
}

impl Shared {
    /// Completes an operation. None succeeds once its directory is offline.
    pub(super) fn finish(&self, slip: Slip, dir: &Dir, outcome: op::Outcome) {
        self.answer(slip, dir.offline().map_or(outcome, Err));
    }

    fn answer(&self, slip: Slip, outcome: op::Outcome) {
        let mut completions = lock(&self.completions);
        completions.outstanding.ops -= 1;
        completions.outstanding.bytes -= slip.bytes;
        completions.done.push_back((slip.ticket, outcome));
    }

    fn log(&self, id: LogId) -> Option<Arc<Log>> {
        lock(&self.logs).by_id.get(&id).cloned()
    }

    pub(super) fn logs(&self) -> Vec<Arc<Log>> {
        lock(&self.logs).by_id.values().cloned().collect()
    }

    /// Whether the log's deletion has not been issued.
    pub(super) fn is_listed(&self, log: &Log) -> bool {
        lock(&self.logs).by_name.get(&log.folder) == Some(&log.id)
    }

    /// Removes a log that could not be created.
    pub(super) fn unlist(&self, log: &Log) {
        // A log of the same name may have been issued behind this one's deletion.
        if self.is_listed(log) {
            lock(&self.logs).by_name.remove(&log.folder);
        }
        lock(&self.logs).by_id.remove(&log.id);
        lock(&self.completions).removed.push(log.id);
    }

    /// Removes a deleted log.
    pub(super) fn forget(&self, log: &Log) {
        self.unlist(log);
        lock(&self.logs).deleting.retain(|_, deleting| deleting.id != log.id);
        self.files.forget_log(log.id);
    }
}

pub(crate) struct Directory {
    shared: Arc<Shared>,
    tasks: Tasks,
}

impl Directory {
    pub(super) fn new(
        dir: Arc<Dir>,
        recovered: Vec<Arc<Log>>,
        files: OpenFiles,
        routes: Routes,
        permits: Permits,
        options: Options,
    ) -> Self {
        let (tasks, mut logs) = (Tasks::default(), Logs::default());
        for log in recovered {
            routes.insert(log.id, dir.id);
            files.place(log.id, &dir.fs, &permits, &log.folder);
            logs.by_name.insert(log.folder.clone(), log.id);
            logs.by_id.insert(log.id, log);
        }
        let (spawner, decoding, logs, completions) = (tasks.spawner(), Decoding::new(&dir.fs), Mutex::new(logs), Mutex::default());
        Self { shared: Arc::new(Shared { files, permits, spawner, options, decoding, dir, logs, routes, completions }), tasks }
    }

    pub(super) fn use_journal(&self, bytes: u64, salt: u64) {
        self.shared.dir.journal.configure(bytes, salt);
    }

    /// Begins an operation that the router has assigned to this directory.
    pub(crate) fn start(&self, ticket: Ticket, op: StoreOp) {
        let bytes = bytes_of(&op);
        {
            let outstanding = &mut lock(&self.shared.completions).outstanding;
            outstanding.ops += 1;
            outstanding.bytes += bytes;
        }
        dispatch(&self.shared, Slip { ticket, bytes }, op);
    }

    /// Works on all operations. `cx` is woken when there is more to do.
    pub(crate) fn turn(&mut self, cx: &Context<'_>) {
        self.tasks.turn(cx);
    }

    pub(crate) fn take_done(&self) -> Option<(Ticket, op::Outcome)> {
        let completions = &mut *lock(&self.shared.completions);
        if completions.done.is_empty() {
            completions.removed.drain(..).for_each(|log| self.shared.routes.remove(log));
        }
        completions.done.pop_front()
    }

    pub(super) fn outstanding(&self) -> Outstanding {
        lock(&self.shared.completions).outstanding
    }

    /// See [`Store::close`](super::Store::close).
    pub(crate) async fn close(mut self, mark: Bytes) -> Result<(), StoreFault> {
        poll_fn(|cx| {
            self.turn(cx);
            // The next start resumes a compaction.
            self.shared.logs().iter().filter(|log| lock(&log.state).cleaning.is_some()).for_each(|log| log.end_cleaning());
            if self.outstanding().ops == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let outcome = Arc::new(Mutex::new(None));
        close::spawn(&self.shared, &self.shared.dir, mark, &outcome);
        poll_fn(|cx| {
            self.turn(cx);
            lock(&outcome).take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Drop for Directory {
    /// Breaks the reference cycles, so that files and locks are freed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A lock may be poisoned, and a second panic would abort the process without a message.
            return;
        }
        self.tasks.clear();
        self.shared.dir.clear();
        lock(&self.shared.logs).deleting.clear();
    }
}

fn bytes_of(op: &StoreOp) -> u64 {
    if let StoreOp::Append { batches, .. } = op {
        return batches.iter().map(|batch| u64::from(batch.header().bytes)).sum();
    }
    if let StoreOp::Save { bytes, .. } = op { bytes.len() as u64 } else { 0 }
}

fn dispatch(shared: &Arc<Shared>, slip: Slip, op: StoreOp) {
    match op {
        StoreOp::Create { log, name, topic, .. } => create(shared, slip, log, name, topic),
        StoreOp::Append { log, at, batches } => write(shared, log, slip, |slip| Job::Append(Append { slip, at, batches })),
        StoreOp::Roll { log, at } => write(shared, log, slip, |slip| Job::Roll { slip, at }),
        StoreOp::Sync { log } => write(shared, log, slip, |slip| Job::Sync { slip }),
        StoreOp::Truncate { log, to } => write(shared, log, slip, |slip| Job::Truncate { slip, to }),
        StoreOp::Restart { log, at } => write(shared, log, slip, |slip| Job::Restart { slip, at }),
        StoreOp::Discard { log, start, below } => write(shared, log, slip, |slip| Job::Discard { slip, start, below }),
        StoreOp::Clean { log, dirty, until, terms } => {
            write(shared, log, slip, |slip| Job::Clean { slip, order: Order { dirty, until, terms } });
        }
        StoreOp::Reopen { log } => write(shared, log, slip, |slip| Job::Reopen { slip }),
        StoreOp::Delete { log, aside } => delete(shared, log, slip, aside),
        StoreOp::Locate { log, from, until, max_bytes } => read(shared, log, slip, Query::Locate { from, until, max_bytes }),
        StoreOp::Load { log, from, until, max_bytes } => read(shared, log, slip, Query::Load { from, until, max_bytes }),
        StoreOp::FindTime { log, time, from, until } => read(shared, log, slip, Query::FindTime { time, from, until }),
        StoreOp::Save { name, bytes, .. } => change_file(shared, slip, &name.clone(), |slip| Chore::Save { slip, path: name, bytes }),
        StoreOp::Remove { name, .. } => change_file(shared, slip, &name.clone(), |slip| Chore::Remove { slip, path: name }),
        StoreOp::Read { name, from, max_bytes, .. } => read_file(shared, slip, name, from, max_bytes),
        StoreOp::Space { .. } => check_space(shared, slip),
        _ => unreachable!("the store handles every operation of its core"),
    }
}

fn write(shared: &Arc<Shared>, log: LogId, slip: Slip, job: impl FnOnce(Slip) -> Job) {
    match shared.log(log).filter(|log| shared.is_listed(log)) {
        Some(log) => log::enqueue(shared, &log, job(slip)),
        None => shared.answer(slip, Err(StoreFault::Gone)),
    }
}

fn create(shared: &Arc<Shared>, slip: Slip, id: LogId, name: String, topic: Uuid) {
    assert!(meta::is_log_folder(&name), "{name:?} is not topic-partition");
    let log = Arc::new(Log::new(id, Arc::clone(&shared.dir), name.clone(), None, None));
    {
        let mut logs = lock(&shared.logs);
        logs.by_id.insert(id, Arc::clone(&log));
        lock(&log.state).predecessor = logs.deleting.get(&name).cloned();
        assert!(logs.by_name.insert(name, id).is_none(), "folder {} is created twice", log.folder);
    }
    log::enqueue(shared, &log, Job::Create { slip, topic });
}

fn delete(shared: &Arc<Shared>, id: LogId, slip: Slip, aside: bool) {
    let Some(log) = shared.log(id).filter(|log| shared.is_listed(log)) else { return shared.answer(slip, Err(StoreFault::Gone)) };
    // From now on the name is free, and everything else that is issued for the old log finds it gone.
    {
        let mut logs = lock(&shared.logs);
        logs.by_name.remove(&log.folder);
        logs.deleting.insert(log.folder.clone(), Arc::clone(&log));
    }
    log::enqueue(shared, &log, Job::Delete { slip, aside });
}

fn read(shared: &Arc<Shared>, log: LogId, slip: Slip, query: Query) {
    let Some(log) = shared.log(log) else { return shared.answer(slip, Err(StoreFault::Gone)) };
    let task = Arc::clone(shared);
    shared.spawner.spawn(async move {
        let outcome = read::read(&task, &log, query).await;
        task.finish(slip, &log.dir, outcome);
    });
}

fn change_file(shared: &Arc<Shared>, slip: Slip, path: &str, change: impl FnOnce(Slip) -> Chore) {
    let Some((folder, _)) = path.split_once('/') else { return side::enqueue_for_dir(shared, &shared.dir, change(slip)) };
    let id = lock(&shared.logs).by_name.get(folder).copied();
    match id.and_then(|id| shared.log(id)) {
        // Behind the writes issued before, so that a folder is there and a truncation is done; beside those that follow.
        Some(log) => log::enqueue(shared, &log, Job::Chore(change(slip))),
        None => shared.answer(slip, Err(StoreFault::Gone)),
    }
}

fn read_file(shared: &Arc<Shared>, slip: Slip, path: String, from: u64, max_bytes: u32) {
    let task = Arc::clone(shared);
    shared.spawner.spawn(async move {
        let outcome = side::read_part(&task.dir, &path, from, max_bytes).await;
        task.finish(slip, &task.dir, outcome);
    });
}

fn check_space(shared: &Arc<Shared>, slip: Slip) {
    let (task, dir) = (Arc::clone(shared), Arc::clone(&shared.dir));
    shared.spawner.spawn(async move {
        // The core asks once a second. A failure takes the directory offline, which `finish` reports.
        journal::tick(&task, &dir);
        let _ = dir.flush_bounds().await;
        let outcome = space::check(&task.files, &dir).await;
        let is_low = matches!(outcome, Ok(Stored::Space { free, .. }) if task.files.policy().is_low(free));
        journal::set_space_low(&task, &dir, is_low);
        task.finish(slip, &dir, outcome);
    });
}
