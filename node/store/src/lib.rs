//! Executes `StoreOp`s on files, with per-log ordering, group commit per disk, and reads that
//! overtake writes. The contract is documented in `klamm_log::store`.
//!
//! The store is async but needs no runtime, threads or timers, only a file system. The caller calls
//! `start` and polls `completion`, and all work happens inside that poll. Directories share only
//! the cache of open files, so the node runs each on threads of its own; the simulator's mesh polls
//! them all on disk completions. The core decides what to truncate, roll or retain. The store owns
//! the recovery points and the clean shutdown marker.
//!
//! Each layer imports only from those below it, which a test enforces:
//!
//! | Layer | Owns |
//! |---|---|
//! | `open` | startup: locks the directories, recovers their logs and creates their workers |
//! | `worker` | one directory at run time: its executor, and the dispatch of operations |
//! | `operations` `close` `router` | create, delete, roll, truncate and restart · the clean shutdown · which directory has a log |
//! | `commit` `compaction` | group commit, the journal's commits and checkpoints · copying retained records, and the swap |
//! | `log` `repair` `takeover` | one log: its state, writer, reads and small files · offline repair · preparing Apache Kafka's directories |
//! | `recovery` `legacy` | loading one log from its files · converting a directory from and to the format before version 12 |
//! | `directory` `journal` | online state, recovery points, free space · the journal's files and their replay |
//! | `segment` | indexes, reading batches, the cache of open files, the segments of a log |
//! | `format` | file names and which are the node's own, the format version, state files, checksums, durable bounds |
//! | `completions` `queue` `permits` | outstanding operations · a serial queue · limits on operations that hold files |
//! | `tasks` `options` `pacer` | the executor · the settings · how much bulk I/O may be in flight |
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod close;
mod commit;
mod compaction;
mod completions;
#[cfg(any(test, feature = "contract"))]
pub mod contract;
mod directory;
mod format;
mod journal;
mod legacy;
mod log;
mod open;
mod operations;
mod options;
mod pacer;
mod permits;
mod queue;
mod recovery;
pub mod repair;
mod router;
mod segment;
pub mod takeover;
mod tasks;
mod worker;

pub use completions::Outstanding;
pub use format::bounds::{BOUNDS_FILE, synced_ends};
pub use format::names::{CLEAN_FILE, KAFKA_CLEAN_FILE, OLD_BOUNDS_FILE, VERSION_FILE};
pub use format::ownership::{is_volume_entry, obstacles_to_format, undo_interrupted_format};
pub use format::properties::{Identity, MetaProperties};
pub use format::replace::replace;
pub use format::state_file::{ESSENTIAL_FILES, is_corrupt, with_header};
pub use format::version::{FORMAT_VERSION, newer_format};
pub use journal::{JOURNAL_FILES, JournalCounters};
pub use open::{OpenError, format, lock_dir, properties, put_checkpoint};
pub use options::{Options, SpacePolicy};
pub use pacer::Pacer;
pub use router::Router;
pub use segment::cache::{Awaited, Files};
pub use segment::write_times::write_times;
pub use worker::Worker;

use bytes::Bytes;
use klamm_log::log::FoundDir;
use klamm_log::store::{Outcome, StoreFault, StoreOp};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, Ticket};
use klamm_sys::fs::AnyFs;

use std::collections::VecDeque;
use std::future::{Future, poll_fn};

use std::mem::take;
use std::sync::Arc;
use std::task::{Context, Poll};

/// A store, and what it found.
pub struct Opened {
    /// The store; directories that could not be opened are offline.
    pub store: Store,
    /// What each directory held.
    pub dirs: Vec<(DirId, Result<FoundDir, OpenError>)>,
}

/// Opens the directories and recovers all of their logs.
pub async fn open(dirs: Vec<(DirId, AnyFs)>, identity: &Identity, options: Options) -> Opened {
    let (router, workers, files, dirs) = open::open_boxed(dirs, identity, options).await;
    Opened { store: Store { router, workers, refused: VecDeque::new(), files }, dirs }
}

/// A store over one or more log directories; see the file header.
pub struct Store {
    router: Router,
    workers: SortedMap<DirId, Worker>,
    /// The outcomes of operations that belong to no directory.
    refused: VecDeque<(Ticket, Outcome)>,
    files: Files,
}

impl Store {
    /// Begins an operation. Its outcome comes from `completion`, once, whatever happens.
    pub fn start(&mut self, ticket: Ticket, op: StoreOp) {
        match self.router.route(&op) {
            Ok(dir) => self.workers[&dir].start(ticket, op),
            Err(fault) => self.refused.push_back((ticket, Err(fault))),
        }
    }

    /// The next operation that has ended. Works on all of them while it is polled; pending for ever
    /// when nothing is outstanding.
    pub fn completion(&mut self) -> impl Future<Output = (Ticket, Outcome)> + Send {
        poll_fn(|cx| self.poll_completion(cx))
    }

    /// As `completion`.
    pub fn poll_completion(&mut self, cx: &mut Context<'_>) -> Poll<(Ticket, Outcome)> {
        if let Some(done) = self.take_done() {
            return Poll::Ready(done);
        }
        self.workers.values_mut().for_each(|worker| worker.turn(cx));
        self.take_done().map_or(Poll::Pending, Poll::Ready)
    }

    fn take_done(&mut self) -> Option<(Ticket, Outcome)> {
        self.refused.pop_front().or_else(|| self.workers.values().find_map(Worker::take_done))
    }

    /// What has been submitted and has not ended; outcomes that wait to be taken do not count. A
    /// driver holds back when it is too much.
    #[must_use]
    pub fn outstanding(&self) -> Outstanding {
        let add = |sum: Outstanding, more: Outstanding| Outstanding {
            ops: sum.ops + more.ops,
            bytes: sum.bytes + more.bytes,
        };
        self.workers.values().map(Worker::outstanding).fold(Outstanding::default(), add)
    }

    /// Resolves regions to files; connections hold a clone.
    #[must_use]
    pub fn files(&self) -> Files {
        self.files.clone()
    }

    /// Finishes what was submitted, makes everything durable and marks each directory as cleanly
    /// shut down, with `mark` as the file's content. Uncollected results are discarded. A directory
    /// gets no marker if it is offline, holds a corrupt log, or was too full for a log's
    /// transaction index, producer snapshot or leader epochs.
    pub async fn close(mut self, mark: Bytes) -> Vec<(DirId, Result<(), StoreFault>)> {
        let mut outcomes = Vec::new();
        for (dir, worker) in take(&mut self.workers) {
            outcomes.push((dir, worker.close(mark.clone()).await));
        }
        outcomes
    }

    /// What each directory's journal has counted.
    pub fn journal_counters(&self) -> Vec<(DirId, Arc<JournalCounters>)> {
        self.workers.iter().map(|(dir, worker)| (*dir, worker.journal_counters())).collect()
    }

    /// For a driver that runs each directory on threads of its own.
    pub fn into_parts(mut self) -> (Router, SortedMap<DirId, Worker>) {
        (take(&mut self.router), take(&mut self.workers))
    }
}

impl Drop for Store {
    /// Abandons the operations in progress, and frees the files and locks.
    fn drop(&mut self) {
        self.workers.clear();
    }
}
