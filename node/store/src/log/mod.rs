//! One log in memory, and what needs no other log: its queue of writes, appends, reads, small
//! files, and syncing its own files.
//!
//! Three watermarks: accepted (the end of the queue) ≥ written (`Segments::end`, readable) ≥
//! synced.

mod append;
mod context;
mod file_ops;
mod flush;
pub(super) mod read;
mod state;
mod syncs;
mod table;
mod writer;

pub(crate) use context::DirContext;
pub(crate) use file_ops::{DirFileOps, FileOp, read_part};
pub(crate) use state::LogState;
pub(crate) use syncs::SyncRequests;
pub(crate) use table::LogTable;
pub(crate) use writer::Append;

use super::completions::Operation;
use super::directory::Dir;
use super::format::swap::{Compacted, save_compacted};
use super::journal::Staging;
use super::permits::Permits;
use super::queue::SerialQueue;
use super::segment::segments::Segments;
use super::tasks::{Signal, lock};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::store::Outcome;
use klamm_log::store::StoreFault;
use klamm_protocol::id::LogId;
use std::sync::{Arc, Mutex, MutexGuard};
use syncs::Syncs;
use writer::Job;

pub(crate) struct Log {
    pub(crate) id: LogId,
    /// `topic-partition`
    pub(crate) folder: String,
    pub(crate) dir: Arc<Dir>,
    pub(crate) cx: Arc<DirContext>,
    /// Notified when a sync, a file operation, a compaction or a rewrite has ended.
    pub(crate) idle: Signal,
    state: Mutex<LogState>,
    syncs: Mutex<Syncs>,
    staging: Mutex<Staging>,
    writes: SerialQueue<Job>,
    file_ops: SerialQueue<FileOp>,
}

impl Log {
    pub(crate) fn new(
        id: LogId,
        folder: String,
        cx: &Arc<DirContext>,
        state: LogState,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            folder,
            dir: Arc::clone(&cx.dir),
            cx: Arc::clone(cx),
            idle: Signal::default(),
            state: Mutex::new(state),
            syncs: Mutex::default(),
            staging: Mutex::default(),
            writes: SerialQueue::default(),
            file_ops: SerialQueue::default(),
        })
    }

    pub(crate) fn is_metadata(&self) -> bool {
        self.folder == METADATA_FOLDER
    }

    pub(crate) fn permits(&self) -> &Permits {
        self.cx.permits(self.is_metadata())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, LogState> {
        lock(&self.state)
    }

    pub(crate) fn syncs(&self) -> MutexGuard<'_, Syncs> {
        lock(&self.syncs)
    }

    pub(crate) fn staging(&self) -> MutexGuard<'_, Staging> {
        lock(&self.staging)
    }

    /// See [`DirContext::finish`].
    pub(crate) fn finish(&self, op: Operation, outcome: Outcome) {
        self.cx.finish(op, outcome);
    }

    /// Lets the file cache open its segments.
    pub(crate) fn register_files(&self) {
        self.cx.files.place(self.id, &self.dir.fs, self.permits(), &self.folder);
    }

    /// Aborts a compaction, and waits until nothing but the caller works on the files.
    pub(crate) async fn quiesce(&self) {
        self.abort_compaction();
        self.idle
            .until(|| {
                self.syncs().is_idle()
                    && !self.file_ops.is_running()
                    && !self.state().is_compacting()
            })
            .await;
    }

    pub(crate) fn abort_compaction(&self) {
        self.state().abort_compaction();
        self.idle.notify();
    }

    /// `None` if the log has no gaps, or is not open.
    pub(crate) fn compacted(&self) -> Option<Compacted> {
        self.state().segments().and_then(Segments::compacted)
    }

    /// Durably records what compaction has done, or is about to do.
    pub(crate) async fn save_compacted(&self, compacted: Compacted) -> Result<(), StoreFault> {
        let saved = save_compacted(&self.dir.fs, &self.folder, compacted).await;
        saved.map_err(|error| {
            self.dir.fault("recording the compaction gaps of", &self.folder, &error)
        })?;
        if let Some(segments) = self.state().segments_mut() {
            segments.set_compacted(compacted);
        }
        self.record_cleaned_size().await
    }

    /// Records the size of the compacted segments in the log's durable bound.
    pub(crate) async fn record_cleaned_size(&self) -> Result<(), StoreFault> {
        let cleaned = self.state().segments().map(Segments::cleaned_size).unwrap_or_default();
        self.dir
            .bounds
            .update(&self.folder, |bound| bound.cleaned = cleaned)
            .await
            .map_err(|error| self.dir.bounds_failed(&error))
    }
}
