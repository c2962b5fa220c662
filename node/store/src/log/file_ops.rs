//! Background file operations: saving and removing small files, and deleting segments. They are
//! ordered per log or directory, and run concurrently with writes.

use super::Log;
use super::context::DirContext;
use crate::completions::Operation;
use crate::directory::Dir;
use crate::format::deletion::unlink;
use crate::format::io::{remove_if_there, sync_dir};
use crate::format::names::{EPOCHS_FILE, offset_of, parent, snapshot_path};
use crate::format::replace::replace;
use crate::format::replaced;
use crate::queue::SerialQueue;
use crate::recovery::first_snapshot;
use bytes::Bytes;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use klamm_sys::fs::{AnyFs, Open};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

pub(crate) struct FileOp {
    op: Operation,
    change: Change,
}

enum Change {
    Save { path: String, bytes: Bytes },
    Remove { path: String },
    DeleteSegments { bases: Vec<Offset>, first_kept: Offset },
}

impl FileOp {
    pub(crate) fn save(op: Operation, path: String, bytes: Bytes) -> Self {
        Self { op, change: Change::Save { path, bytes } }
    }

    pub(crate) fn remove(op: Operation, path: String) -> Self {
        Self { op, change: Change::Remove { path } }
    }

    /// Deletes segments of a log, oldest first, and the producer snapshots below `first_kept`.
    pub(crate) fn delete_segments(op: Operation, bases: Vec<Offset>, first_kept: Offset) -> Self {
        Self { op, change: Change::DeleteSegments { bases, first_kept } }
    }

    pub(crate) fn into_operation(self) -> Operation {
        self.op
    }

    fn snapshot_at(&self) -> Option<Offset> {
        if let Change::Save { path, .. } = &self.change { snapshot_at(path) } else { None }
    }
}

/// The offset of a producer snapshot; `None` for any other file.
fn snapshot_at(path: &str) -> Option<Offset> {
    named_after(path, ".snapshot")
}

fn named_after(path: &str, suffix: &str) -> Option<Offset> {
    offset_of(path.strip_suffix(suffix)?.rsplit('/').next()?)
}

/// The operations on the files in the root of a log directory.
#[derive(Default)]
pub(crate) struct DirFileOps(Arc<SerialQueue<FileOp>>);

impl DirFileOps {
    pub(crate) fn enqueue(&self, cx: &Arc<DirContext>, file_op: FileOp) {
        if self.0.push(file_op) {
            let (queue, task) = (Arc::clone(&self.0), Arc::clone(cx));
            cx.spawner.spawn(async move {
                while let Some(FileOp { op, change }) = queue.pop() {
                    task.finish(op, apply(&task.dir, change).await);
                }
            });
        }
    }
}

impl Log {
    pub(crate) fn enqueue_file_op(self: &Arc<Self>, file_op: FileOp) {
        if !self.state().has_folder() {
            return self.finish(file_op.op, Err(StoreFault::Gone));
        }
        if self.file_ops.push(file_op) {
            let log = Arc::clone(self);
            self.cx.spawner.spawn(async move {
                while let Some(FileOp { op, change }) = log.file_ops.pop() {
                    log.finish(op, log.apply(change).await);
                }
                log.idle.notify();
            });
        }
    }

    async fn apply(&self, change: Change) -> Outcome {
        self.dir.check_online()?;
        match &change {
            Change::Save { path, .. } if path.ends_with(EPOCHS_FILE) => {
                let saved = apply(&self.dir, change).await;
                self.state().on_epochs_saved(saved.is_ok());
                saved
            }
            Change::Save { path, .. } => {
                let (snapshot, index) = (snapshot_at(path), named_after(path, ".txnindex"));
                let saved = match snapshot.and_then(|at| self.skip_snapshot(at)) {
                    Some(outcome) => outcome,
                    None => apply(&self.dir, change).await,
                };
                if let Some(base) = index {
                    self.state().on_transaction_index_saved(base, saved.is_ok());
                } else if snapshot.is_some() {
                    self.state().on_snapshot_saved(saved.is_ok());
                }
                saved
            }
            Change::Remove { path } => {
                if let Some((folder, offset)) = klamm_log::log::replaced::parse(path) {
                    return outcome(
                        &self.dir,
                        "deleting segments of",
                        folder,
                        replaced::delete(&self.dir.fs, folder, offset).await,
                    );
                }
                let snapshot = snapshot_at(path);
                let removed = apply(&self.dir, change).await?;
                snapshot
                    .zip(self.state().segments_mut())
                    .into_iter()
                    .for_each(|(at, segments)| segments.remove_snapshot(at));
                Ok(removed)
            }
            Change::DeleteSegments { bases, first_kept } => {
                let snapshots = self
                    .state()
                    .segments_mut()
                    .map(|segments| segments.take_snapshots_below(*first_kept))
                    .unwrap_or_default();
                first_snapshot::require(&self.dir, &self.folder, *first_kept).await?;
                raise_starts(&self.dir, [(self.folder.clone(), *first_kept)].into()).await?;
                outcome(
                    &self.dir,
                    "deleting segments of",
                    &self.folder,
                    delete_segments(&self.dir.fs, &self.folder, bases, snapshots).await,
                )
            }
        }
    }

    /// The outcome for a producer snapshot that is not to be written. Any other is registered with
    /// the segments.
    fn skip_snapshot(&self, at: Offset) -> Option<Outcome> {
        let state = &mut *self.state();
        // Recovery trusts the leader epoch checkpoint up to the last snapshot.
        if state.are_epochs_unsaved() {
            probe!("a snapshot shares the fate of the epochs before it");
            return Some(Err(StoreFault::Full));
        }
        // A snapshot takes two syncs, and a roll may take none. Deletions would wait ever longer,
        // behind snapshots of what they delete.
        if self
            .file_ops
            .find_map(FileOp::snapshot_at)
            .is_some_and(|next| state.has_segment(next) && at < next && next <= state.start())
        {
            probe!("a snapshot below the log's start is passed over");
            return Some(Ok(Stored::Superseded));
        }
        state.segments_mut()?.add_snapshot(at);
        None
    }
}

async fn apply(dir: &Dir, change: Change) -> Outcome {
    dir.check_online()?;
    match change {
        Change::Save { path, bytes } => {
            if path == START_OFFSETS_FILE {
                raise_starts(
                    dir,
                    checkpoint::decode(&String::from_utf8_lossy(&bytes)).unwrap_or_default(),
                )
                .await?;
            }
            outcome(dir, "replacing", &path, replace(&dir.fs, &path, bytes).await)
        }
        Change::Remove { path } => outcome(dir, "removing", &path, remove(&dir.fs, &path).await),
        Change::DeleteSegments { .. } => unreachable!("only a log has segments"),
    }
}

/// Durably records that these logs may start at these offsets, before a checkpoint or a deleted
/// segment says so.
async fn raise_starts(dir: &Dir, starts: BTreeMap<String, Offset>) -> Result<(), StoreFault> {
    for (folder, start) in starts {
        dir.bounds
            .update(&folder, |bound| bound.start = bound.start.max(start))
            .await
            .map_err(|error| dir.bounds_failed(&error))?;
    }
    dir.flush_bounds().await
}

fn outcome(dir: &Dir, doing: &str, path: &str, result: io::Result<()>) -> Outcome {
    match result {
        Ok(()) => Ok(Stored::Done),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            probe!("a small file's folder is gone");
            Err(StoreFault::Gone)
        }
        Err(error) => Err(dir.fault(doing, path, &error)),
    }
}

/// A part of a small file.
pub(crate) async fn read_part(dir: &Dir, path: &str, from: u64, max_bytes: u32) -> Outcome {
    let read = async {
        let file = dir.fs.open(path, Open::Existing).await?;
        let size = file.size().await?;
        let len = size.saturating_sub(from).min(max_bytes.into());
        let bytes = if len == 0 {
            Bytes::new()
        } else {
            file.read_at(from, usize::try_from(len).expect("32 bits")).await?
        };
        Ok(Stored::Read { size, bytes })
    };
    read.await.map_err(|error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound {
            StoreFault::Gone
        } else {
            dir.take_offline(format!("reading {path}: {error}"))
        }
    })
}

async fn remove(fs: &AnyFs, path: &str) -> io::Result<()> {
    remove_if_there(fs, path).await?;
    sync_dir(fs, parent(path)).await
}

async fn delete_segments(
    fs: &AnyFs,
    folder: &str,
    bases: &[Offset],
    snapshots: SortedSet<Offset>,
) -> io::Result<()> {
    unlink(fs, folder, bases).await?;
    // A snapshot of a clean shutdown is not at the base of a segment.
    for snapshot in snapshots.into_iter().filter(|snapshot| bases.binary_search(snapshot).is_err())
    {
        remove_if_there(fs, &snapshot_path(folder, snapshot)).await?;
    }
    Ok(())
}
