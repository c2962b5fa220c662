//! Background file operations: saving and removing small files, and deleting segments. They are ordered per log or directory, and run
//! concurrently with writes.

use super::dir::Dir;
use super::files::Kind;
use super::inventory::offset_of;
use super::log::Log;
use super::meta::{parent, remove_if_there, replace, sync_dir};
use super::recover::{EPOCHS_FILE, snapshot_path};
use super::tasks::lock;
use super::{Shared, Slip};
use crate::sys::fs::{AnyFs, Open};
use bytes::Bytes;
use klamm_core::collections::SortedSet;
use klamm_core::id::Offset;
use klamm_core::log::aborted::index_path;
use klamm_core::log::checkpoint::{self, STARTS_FILE};
use klamm_core::probe;
use klamm_core::store::StoreFault;
use klamm_core::store::op::{Outcome, Stored};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// Something to be done beside the writes.
pub(crate) enum Chore {
    /// Replaces a small file.
    Save { slip: Slip, path: String, bytes: Bytes },
    /// Removes a small file.
    Remove { slip: Slip, path: String },
    /// Unlinks segments, oldest first, and the producer snapshots below the first one that stays.
    Unlink { slip: Slip, folder: String, bases: Vec<Offset>, first: Offset },
}

impl Chore {
    fn snapshot_at(&self) -> Option<Offset> {
        if let Self::Save { path, .. } = self { snapshot_at(path) } else { None }
    }
}

/// As of which offset that file holds a log's producers, if it does.
fn snapshot_at(path: &str) -> Option<Offset> {
    offset_of(path.strip_suffix(".snapshot")?.rsplit('/').next()?)
}

/// Whose chores.
enum Owner {
    Dir(Arc<Dir>),
    Log(Arc<Log>),
}

/// Puts a chore of the directory itself behind its others.
pub(crate) fn enqueue_for_dir(shared: &Arc<Shared>, dir: &Arc<Dir>, chore: Chore) {
    let start = {
        let mut state = lock(&dir.state);
        state.chores.push_back(chore);
        !std::mem::replace(&mut state.chores_running, true)
    };
    if start {
        spawn(shared, Owner::Dir(Arc::clone(dir)));
    }
}

/// Puts a chore of a log behind its others.
pub(crate) fn enqueue_for_log(shared: &Arc<Shared>, log: &Arc<Log>, chore: Chore) {
    let start = {
        let mut state = lock(&log.state);
        if !state.exists {
            drop(state);
            let (Chore::Save { slip, .. } | Chore::Remove { slip, .. } | Chore::Unlink { slip, .. }) = chore;
            return shared.finish(slip, &log.dir, Err(StoreFault::Gone));
        }
        state.chores.push_back(chore);
        !std::mem::replace(&mut state.chores_running, true)
    };
    if start {
        spawn(shared, Owner::Log(Arc::clone(log)));
    }
}

fn spawn(shared: &Arc<Shared>, owner: Owner) {
    let shared = Arc::clone(shared);
    let spawner = shared.spawner.clone();
    spawner.spawn(async move {
        while let Some(chore) = owner.take() {
            run(&shared, &owner, chore).await;
        }
        if let Owner::Log(log) = &owner {
            log.idle.ring();
        }
    });
}

impl Owner {
    fn dir(&self) -> &Arc<Dir> {
        match self {
            Self::Dir(dir) => dir,
            Self::Log(log) => &log.dir,
        }
    }

    /// Recovery believes the file of the epochs as far as a snapshot reaches: one that was issued before a failure to save them was heard of fails, too.
    async fn save(&self, path: &str, bytes: Bytes) -> Outcome {
        if let (Self::Log(log), Some(at)) = (self, snapshot_at(path)) {
            let state = &mut *lock(&log.state);
            if state.epochs_unsaved {
                probe!("a snapshot shares the fate of the epochs before it");
                return Err(StoreFault::Full);
            }
            // A snapshot takes two syncs, and a roll may take none: else deletions would wait ever longer, behind snapshots of what they delete.
            let is_base =
                |next: &Offset| state.body.as_ref().is_some_and(|body| body.active.base == *next || body.sealed.contains_key(next));
            if state.chores.iter().find_map(Chore::snapshot_at).filter(is_base).is_some_and(|next| at < next && next <= state.start) {
                probe!("a snapshot below the log's start is passed over");
                return Ok(Stored::Superseded);
            }
            if let Some(body) = &mut state.body {
                body.snapshots.insert(at);
            }
        }
        if path == STARTS_FILE {
            raise_starts(self.dir(), checkpoint::decode(&String::from_utf8_lossy(&bytes)).unwrap_or_default()).await?;
        }
        let saved = outcome(self.dir(), "replacing", path, replace(&self.dir().fs, path, bytes).await);
        if let Self::Log(log) = self
            && path.ends_with(EPOCHS_FILE)
        {
            lock(&log.state).epochs_unsaved = saved.is_err();
        }
        saved
    }

    /// Forgets the producer snapshots below `first`, and tells where they lie.
    fn take_snapshots_below(&self, first: Offset) -> SortedSet<Offset> {
        let Self::Log(log) = self else { return SortedSet::new() };
        let Some(body) = &mut lock(&log.state).body else { return SortedSet::new() };
        let kept = body.snapshots.split_off(&first);
        std::mem::replace(&mut body.snapshots, kept)
    }

    fn take(&self) -> Option<Chore> {
        fn pop(chores: &mut VecDeque<Chore>, running: &mut bool) -> Option<Chore> {
            let chore = chores.pop_front();
            *running = chore.is_some();
            chore
        }
        match self {
            Self::Dir(dir) => {
                let state = &mut *lock(&dir.state);
                pop(&mut state.chores, &mut state.chores_running)
            }
            Self::Log(log) => {
                let state = &mut *lock(&log.state);
                pop(&mut state.chores, &mut state.chores_running)
            }
        }
    }
}

async fn run(shared: &Arc<Shared>, owner: &Owner, chore: Chore) {
    let dir = owner.dir();
    let online = dir.offline().map_or(Ok(()), Err);
    match chore {
        Chore::Save { slip, path, bytes } => {
            let outcome = match online {
                Ok(()) => owner.save(&path, bytes).await,
                Err(fault) => Err(fault),
            };
            shared.finish(slip, dir, outcome);
        }
        Chore::Remove { slip, path } => {
            let outcome = match online {
                Ok(()) => outcome(dir, "removing", &path, remove(&dir.fs, &path).await),
                Err(fault) => Err(fault),
            };
            shared.finish(slip, dir, outcome);
        }
        Chore::Unlink { slip, folder, bases, first } => {
            let snapshots = owner.take_snapshots_below(first);
            let online = if online.is_ok() { raise_starts(dir, [(folder.clone(), first)].into()).await } else { online };
            let outcome = match online {
                Ok(()) => outcome(dir, "deleting segments of", &folder, discard(&dir.fs, &folder, &bases, snapshots).await),
                Err(fault) => Err(fault),
            };
            shared.finish(slip, dir, outcome);
        }
    }
}

/// Durably records that these logs may start at these offsets, before a checkpoint or a deleted segment says so.
async fn raise_starts(dir: &Dir, starts: BTreeMap<String, Offset>) -> Result<(), StoreFault> {
    for (folder, start) in starts {
        dir.bounds.update(&folder, |bound| bound.start = bound.start.max(start)).await.map_err(|error| dir.bounds_failed(&error))?;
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
        let bytes = if len == 0 { Bytes::new() } else { file.read_at(from, usize::try_from(len).expect("32 bits")).await? };
        Ok(Stored::Read { size, bytes })
    };
    read.await.map_err(|error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound { StoreFault::Gone } else { dir.take_offline(format!("reading {path}: {error}")) }
    })
}

async fn remove(fs: &AnyFs, path: &str) -> io::Result<()> {
    remove_if_there(fs, path).await?;
    sync_dir(fs, parent(path)).await
}

async fn discard(fs: &AnyFs, folder: &str, bases: &[Offset], snapshots: SortedSet<Offset>) -> io::Result<()> {
    unlink(fs, folder, bases).await?;
    // Those of clean stops do not begin a segment.
    for snapshot in snapshots.into_iter().filter(|snapshot| bases.binary_search(snapshot).is_err()) {
        remove_if_there(fs, &snapshot_path(folder, snapshot)).await?;
    }
    Ok(())
}

/// Removes segments one by one, each durably before the next: a crash leaves no hole in the middle of a log.
pub(crate) async fn unlink(fs: &AnyFs, folder: &str, bases: &[Offset]) -> io::Result<()> {
    for base in bases {
        for kind in Kind::ALL {
            remove_if_there(fs, &kind.path(folder, *base)).await?;
        }
        remove_if_there(fs, &snapshot_path(folder, *base)).await?;
        remove_if_there(fs, &index_path(folder, *base)).await?;
        sync_dir(fs, folder).await?;
    }
    Ok(())
}
