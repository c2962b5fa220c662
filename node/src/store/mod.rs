//! Executes `StoreOp`s on files, with per-log ordering, group commit per disk, and reads that overtake writes. The contract is documented
//! in `klamm_core::store`.
//!
//! The store is async but needs no runtime, threads or timers, only an `Fs`. The caller calls `start` and polls `completion`, and all work
//! happens inside that poll. The node polls it from a task; the simulator's mesh polls it on disk completions. The core decides what to
//! truncate, roll or retain. The store owns the recovery points and the clean shutdown marker.
//!
//! Only the public items are generic over `Fs`. All others use `AnyFs`, and are compiled once.
//!
//! | File | Holds |
//! |---|---|
//! | `tasks` | the executor within the store |
//! | `anew` | emptying a log and restarting it at another offset |
//! | `dir` | one log directory: online state, recovery points |
//! | `sync` `journal` | group commit · the write-ahead journal for small appends |
//! | `log` | one log in memory, its queue of writes |
//! | `write` `shape` `side` `read` | appends and rolls · create, truncate, delete · small files and unlinking · locate, load, find by time |
//! | `clean` `swap` | compaction: copying the retained records · swapping the copy in |
//! | `index` `window` `files` | offset and time index · walking batches · the cache of open files |
//! | `cursor` `layout` `checksum` | verifying batch headers · the recorded gaps of a segment · checksums of small files |
//! | `permits` `retired` `space` | bounds on operations that hold files · deleted segments that are still open · free-space checks |
//! | `open` `recover` `inventory` `walk` `replay` | startup: directories · recovering one log · listing its files · scanning its batches · epochs and producers |
//! | `decode` | reading records for the cleaner and for searches by time, mostly on other threads |
//! | `write_times` | file times of segments whose records have no timestamps |
//! | `bound` `bounds` `reconcile` | the synced range of a log · the file that records it · checking a start against it |
//! | `repair` `salvage` | offline repair of a corrupt log · finding its intact batches |
//! | `takeover` | preparing directories that Apache Kafka wrote |
//! | `deletions` | the log line for deleted segments |
//! | `meta` | small text files, and how one is replaced |

mod anew;
mod bound;
mod bounds;
mod checksum;
mod clean;
#[doc(hidden)]
pub mod contract;
mod cursor;
mod decode;
mod deletions;
mod dir;
mod files;
mod first_snapshot;
mod index;
mod inventory;
mod journal;
mod layout;
mod log;
mod meta;
mod open;
mod permits;
mod read;
mod reconcile;
mod recover;
pub mod repair;
mod replay;
mod retired;
mod salvage;
mod shape;
mod side;
mod space;
mod swap;
mod sync;
pub mod takeover;
mod tasks;
mod walk;
mod window;
mod write;
mod write_times;

pub use bounds::{BOUNDS_FILE, synced_ends};
pub use files::Files;
pub use journal::JOURNAL_FILES;
pub use meta::{Identity, MetaProperties};
pub use open::{CLEAN_FILE, OpenError, Opened, format, open, properties, put_checkpoint};

pub(crate) use files::Awaited;
pub(crate) use meta::replace;
pub(crate) use open::lock_dir;
pub(crate) use space::SpacePolicy;
pub(crate) use write_times::write_times;

use crate::sys::fs::Fs;
use clean::Order;
use dir::Dir;
use files::OpenFiles;
use klamm_core::collections::SortedMap;
use klamm_core::id::{DirId, LogId, Ticket, Uuid};
use klamm_core::store::StoreFault;
use klamm_core::store::op::{self, StoreOp, Stored};
use log::{Append, Job, Log};
use read::Query;
use side::Chore;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tasks::{Spawner, Tasks, lock};

pub use crate::compat::store::Outcome;

/// What an operator may set.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Bytes between two index entries (`index.interval.bytes`).
    pub index_interval_bytes: u64,
    /// The index files of the active segment are written when so many entries wait: a reader of the files lags behind, nothing else does.
    pub index_run: usize,
    /// How many files are cached, synced or not. The bounds on concurrent reads, syncs and truncations follow from it.
    pub open_files: usize,
    /// How many logs are recovered at once.
    pub recoveries: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { index_interval_bytes: 4096, index_run: 64, open_files: 512, recoveries: 8 }
    }
}

/// What was submitted and has not been answered yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outstanding {
    /// Operations.
    pub ops: usize,
    /// Bytes to be appended or saved.
    pub bytes: u64,
}

/// An operation that must be answered.
pub(crate) struct Slip {
    ticket: Ticket,
    bytes: u64,
}

#[derive(Default)]
struct Desk {
    done: VecDeque<(Ticket, op::Outcome)>,
    outstanding: Outstanding,
}

/// What all tasks of the store share.
pub(crate) struct Shared {
    dirs: SortedMap<DirId, Arc<Dir>>,
    logs: Mutex<Logs>,
    files: OpenFiles,
    desk: Mutex<Desk>,
    spawner: Spawner,
    options: Options,
    decoding: decode::Decoding,
}

struct Logs {
    by_id: SortedMap<LogId, Arc<Log>>,
    by_name: SortedMap<(DirId, String), LogId>,
    /// Logs whose deletion was issued and has not yet given their names free.
    leaving: SortedMap<(DirId, String), Arc<Log>>,
}

impl Shared {
    /// Answers an operation. Nothing ends well any more once its directory is offline.
    fn finish(&self, slip: Slip, dir: &Dir, outcome: op::Outcome) {
        let outcome = dir.offline().map_or(outcome, Err);
        self.answer(slip, outcome);
    }

    fn answer(&self, slip: Slip, outcome: op::Outcome) {
        let mut desk = lock(&self.desk);
        desk.outstanding.ops -= 1;
        desk.outstanding.bytes -= slip.bytes;
        desk.done.push_back((slip.ticket, outcome));
    }

    fn log(&self, id: LogId) -> Option<Arc<Log>> {
        lock(&self.logs).by_id.get(&id).cloned()
    }

    fn forget(&self, log: &Log) {
        {
            let mut logs = lock(&self.logs);
            logs.by_id.remove(&log.id);
            logs.leaving.retain(|_, leaving| leaving.id != log.id);
        }
        self.files.forget_log(log.id);
    }
}

/// A store over one or more log directories; see the file header.
pub struct Store<F: Fs> {
    shared: Arc<Shared>,
    tasks: Tasks,
    fs: PhantomData<fn() -> F>,
}

impl<F: Fs> Store<F> {
    /// Gives each directory a journal of at most `bytes`, through which syncs of small appends share one disk write. Call it before the first
    /// operation. `salt` must be unpredictable for clients.
    pub fn use_journal(&mut self, bytes: u64, salt: u64) {
        self.shared.dirs.values().for_each(|dir| dir.journal.configure(bytes, salt));
    }

    /// Begins an operation. Its outcome comes from `completion`, once, whatever happens.
    pub fn start(&mut self, ticket: Ticket, op: StoreOp) {
        let bytes = bytes_of(&op);
        {
            let outstanding = &mut lock(&self.shared.desk).outstanding;
            outstanding.ops += 1;
            outstanding.bytes += bytes;
        }
        route(&self.shared, Slip { ticket, bytes }, op);
    }

    /// The next operation that has ended. Works on all of them while it is polled; pending for ever when nothing is outstanding.
    pub fn completion(&mut self) -> impl Future<Output = (Ticket, op::Outcome)> + Send {
        poll_fn(|cx| self.poll_completion(cx))
    }

    /// As `completion`.
    pub fn poll_completion(&mut self, cx: &mut Context<'_>) -> Poll<(Ticket, op::Outcome)> {
        if let Some(done) = self.take_done() {
            return Poll::Ready(done);
        }
        self.tasks.turn(cx);
        self.take_done().map_or(Poll::Pending, Poll::Ready)
    }

    fn take_done(&self) -> Option<(Ticket, op::Outcome)> {
        lock(&self.shared.desk).done.pop_front()
    }

    /// What has been submitted and has not ended; outcomes that wait to be taken do not count. A driver holds back when it is too much.
    #[must_use]
    pub fn outstanding(&self) -> Outstanding {
        lock(&self.shared.desk).outstanding
    }

    /// Resolves regions to files; connections hold a clone.
    #[must_use]
    pub fn files(&self) -> Files<F> {
        Files::new(self.shared.files.clone())
    }

    pub(crate) fn set_space_policy(&self, policy: SpacePolicy) {
        self.shared.files.set_policy(policy);
    }

    /// The lanes for decompression, which connections share with the store.
    pub(crate) fn offload(&self) -> crate::sys::offload::Offload {
        self.shared.decoding.offload()
    }
}

impl<F: Fs> Drop for Store<F> {
    /// Parts the circles of references, so that files and locks are freed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The panic may have left a lock behind that nobody can take any more; a second one would end the process without a word.
            return;
        }
        self.tasks.clear();
        for dir in self.shared.dirs.values() {
            dir.clear();
        }
        lock(&self.shared.logs).leaving.clear();
    }
}

fn bytes_of(op: &StoreOp) -> u64 {
    match op {
        StoreOp::Append { batches, .. } => batches.iter().map(|batch| u64::from(batch.header().bytes)).sum(),
        StoreOp::Save { bytes, .. } => bytes.len() as u64,
        StoreOp::Create { .. }
        | StoreOp::Delete { .. }
        | StoreOp::Roll { .. }
        | StoreOp::Sync { .. }
        | StoreOp::Truncate { .. }
        | StoreOp::Restart { .. }
        | StoreOp::Clean { .. }
        | StoreOp::Read { .. }
        | StoreOp::Discard { .. }
        | StoreOp::Reopen { .. }
        | StoreOp::Locate { .. }
        | StoreOp::Load { .. }
        | StoreOp::FindTime { .. }
        | StoreOp::Remove { .. }
        | StoreOp::Space { .. } => 0,
        _ => 0,
    }
}

fn route(shared: &Arc<Shared>, slip: Slip, op: StoreOp) {
    match op {
        StoreOp::Create { log, dir, name, topic } => create(shared, slip, log, dir, name, topic),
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
        StoreOp::Save { dir, name, bytes } => chore(shared, slip, dir, &name.clone(), |slip| Chore::Save { slip, path: name, bytes }),
        StoreOp::Remove { dir, name } => chore(shared, slip, dir, &name.clone(), |slip| Chore::Remove { slip, path: name }),
        StoreOp::Read { dir, name, from, max_bytes } => read_file(shared, slip, dir, name, from, max_bytes),
        StoreOp::Space { dir } => space(shared, slip, dir),
        _ => unreachable!("the store handles every operation of its core"),
    }
}

fn write(shared: &Arc<Shared>, log: LogId, slip: Slip, job: impl FnOnce(Slip) -> Job) {
    match shared.log(log) {
        Some(log) if lock(&shared.logs).by_name.get(&(log.dir.id, log.folder.clone())) == Some(&log.id) => {
            log::enqueue(shared, &log, job(slip))
        }
        // Its deletion was issued before.
        Some(_) | None => shared.answer(slip, Err(StoreFault::Gone)),
    }
}

fn create(shared: &Arc<Shared>, slip: Slip, id: LogId, dir: DirId, name: String, topic: Uuid) {
    let Some(dir) = shared.dirs.get(&dir) else { return shared.answer(slip, Err(no_dir(dir))) };
    assert!(meta::is_log_folder(&name), "{name:?} is not topic-partition");
    let log = Arc::new(Log::new(id, Arc::clone(dir), name.clone(), None, None));
    {
        let mut logs = lock(&shared.logs);
        assert!(logs.by_id.insert(id, Arc::clone(&log)).is_none(), "log {id} is created twice");
        let name = (dir.id, name);
        lock(&log.state).predecessor = logs.leaving.get(&name).cloned();
        assert!(logs.by_name.insert(name, id).is_none(), "folder {} is created twice", log.folder);
    }
    log::enqueue(shared, &log, Job::Create { slip, topic });
}

fn delete(shared: &Arc<Shared>, id: LogId, slip: Slip, aside: bool) {
    let Some(log) = shared.log(id) else { return shared.answer(slip, Err(StoreFault::Gone)) };
    // From now on the name is free, and everything else that is issued for the old log finds it gone.
    let name = (log.dir.id, log.folder.clone());
    let mut logs = lock(&shared.logs);
    if logs.by_name.get(&name) != Some(&id) {
        drop(logs);
        return shared.answer(slip, Err(StoreFault::Gone));
    }
    logs.by_name.remove(&name);
    logs.leaving.insert(name, Arc::clone(&log));
    drop(logs);
    log::enqueue(shared, &log, Job::Delete { slip, aside });
}

fn read(shared: &Arc<Shared>, log: LogId, slip: Slip, query: Query) {
    let Some(log) = shared.log(log) else { return shared.answer(slip, Err(StoreFault::Gone)) };
    let shared = Arc::clone(shared);
    let spawner = shared.spawner.clone();
    spawner.spawn(async move {
        let outcome = read::read(&shared, &log, query).await;
        shared.finish(slip, &log.dir, outcome);
    });
}

fn chore(shared: &Arc<Shared>, slip: Slip, dir: DirId, path: &str, chore: impl FnOnce(Slip) -> Chore) {
    let Some(dir) = shared.dirs.get(&dir) else { return shared.answer(slip, Err(no_dir(dir))) };
    let Some((folder, _)) = path.split_once('/') else { return side::enqueue_for_dir(shared, dir, chore(slip)) };
    let log = {
        let logs = lock(&shared.logs);
        logs.by_name.get(&(dir.id, folder.to_owned())).and_then(|id| logs.by_id.get(id)).cloned()
    };
    match log {
        // Behind the writes issued before, so that a folder is there and a truncation is done; beside those that follow.
        Some(log) => log::enqueue(shared, &log, Job::Chore(chore(slip))),
        None => shared.answer(slip, Err(StoreFault::Gone)),
    }
}

fn read_file(shared: &Arc<Shared>, slip: Slip, dir: DirId, path: String, from: u64, max_bytes: u32) {
    let Some(dir) = shared.dirs.get(&dir).cloned() else { return shared.answer(slip, Err(no_dir(dir))) };
    let shared = Arc::clone(shared);
    let spawner = shared.spawner.clone();
    spawner.spawn(async move {
        let outcome = side::read_part(&dir, &path, from, max_bytes).await;
        shared.finish(slip, &dir, outcome);
    });
}

fn space(shared: &Arc<Shared>, slip: Slip, dir: DirId) {
    let Some(dir) = shared.dirs.get(&dir).cloned() else { return shared.answer(slip, Err(no_dir(dir))) };
    let shared = Arc::clone(shared);
    let spawner = shared.spawner.clone();
    spawner.spawn(async move {
        // The core asks once a second. A failure takes the directory offline, which `finish` reports.
        journal::tick(&shared, &dir);
        let _ = dir.flush_bounds().await;
        let outcome = space::check(&shared.files, &dir).await;
        let is_low = matches!(outcome, Ok(Stored::Space { free, .. }) if shared.files.policy().is_low(free));
        journal::set_space_low(&shared, &dir, is_low);
        shared.finish(slip, &dir, outcome);
    });
}

fn no_dir(dir: DirId) -> StoreFault {
    StoreFault::Offline { dir, why: "it could not be opened at startup".into() }
}
