//! Executes `StoreOp`s on files, with per-log ordering, group commit per disk, and reads that overtake writes. The contract is documented
//! in `klamm_core::store`.
//!
//! The store is async but needs no runtime, threads or timers, only an `Fs`. The caller calls `start` and polls `completion`, and all work
//! happens inside that poll. Directories share only the cache of open files, so the node runs each on a thread of its own; the simulator's
//! mesh polls them all on disk completions. The core decides what to truncate, roll or retain. The store owns the recovery points and the clean shutdown marker.
//!
//! Only the public items are generic over `Fs`. All others use `AnyFs`, and are compiled once.
//!
//! | File | Holds |
//! |---|---|
//! | `router` `directory` | finding an operation's directory · the operations in progress there |
//! | `tasks` `close` | the executor of one directory · its clean shutdown |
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
mod close;
#[doc(hidden)]
pub mod contract;
mod cursor;
mod decode;
mod deletions;
mod dir;
mod directory;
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
mod router;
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

pub(crate) use directory::Directory;
pub(crate) use files::Awaited;
pub(crate) use meta::replace;
pub(crate) use open::lock_dir;
pub(crate) use router::Router;
pub(crate) use space::SpacePolicy;
pub(crate) use write_times::write_times;

use crate::sys::fs::Fs;
use bytes::Bytes;
use directory::{Shared, Slip};
use files::OpenFiles;
use klamm_core::collections::SortedMap;
use klamm_core::id::{DirId, Ticket};
use klamm_core::store::StoreFault;
use klamm_core::store::op::{self, StoreOp};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::mem::take;
use std::task::{Context, Poll};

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

/// A store over one or more log directories; see the file header.
pub struct Store<F: Fs> {
    router: Router,
    directories: SortedMap<DirId, Directory>,
    /// The outcomes of operations that belong to no directory.
    refused: VecDeque<(Ticket, op::Outcome)>,
    files: OpenFiles,
    fs: PhantomData<fn() -> F>,
}

impl<F: Fs> Store<F> {
    /// Gives each directory a journal of at most `bytes`, through which syncs of small appends share one disk write. Call it before the first
    /// operation. `salt` must be unpredictable for clients.
    pub fn use_journal(&mut self, bytes: u64, salt: u64) {
        self.directories.values().for_each(|directory| directory.use_journal(bytes, salt));
    }

    /// Begins an operation. Its outcome comes from `completion`, once, whatever happens.
    pub fn start(&mut self, ticket: Ticket, op: StoreOp) {
        match self.router.route(&op) {
            Ok(dir) => self.directories[&dir].start(ticket, op),
            Err(fault) => self.refused.push_back((ticket, Err(fault))),
        }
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
        self.directories.values_mut().for_each(|directory| directory.turn(cx));
        self.take_done().map_or(Poll::Pending, Poll::Ready)
    }

    fn take_done(&mut self) -> Option<(Ticket, op::Outcome)> {
        self.refused.pop_front().or_else(|| self.directories.values().find_map(Directory::take_done))
    }

    /// What has been submitted and has not ended; outcomes that wait to be taken do not count. A driver holds back when it is too much.
    #[must_use]
    pub fn outstanding(&self) -> Outstanding {
        let add = |sum: Outstanding, more: Outstanding| Outstanding { ops: sum.ops + more.ops, bytes: sum.bytes + more.bytes };
        self.directories.values().map(Directory::outstanding).fold(Outstanding::default(), add)
    }

    /// Resolves regions to files; connections hold a clone.
    #[must_use]
    pub fn files(&self) -> Files<F> {
        Files::new(self.files.clone())
    }

    /// Finishes what was submitted, makes everything durable and marks each directory as cleanly shut down, with `mark` as the file's content.
    /// Outcomes that nobody took are lost. A directory that is offline, or holds a damaged log, gets no mark.
    pub async fn close(mut self, mark: Bytes) -> Vec<(DirId, Result<(), StoreFault>)> {
        let mut outcomes = Vec::new();
        for (dir, directory) in take(&mut self.directories) {
            outcomes.push((dir, directory.close(mark.clone()).await));
        }
        outcomes
    }

    pub(crate) fn set_space_policy(&self, policy: SpacePolicy) {
        self.files.set_policy(policy);
    }

    /// For a driver that runs each directory on a thread of its own.
    pub(crate) fn into_parts(mut self) -> (Router, SortedMap<DirId, Directory>) {
        (take(&mut self.router), take(&mut self.directories))
    }
}

impl<F: Fs> Drop for Store<F> {
    /// Abandons the operations in progress, and frees the files and locks.
    fn drop(&mut self) {
        self.directories.clear();
    }
}
