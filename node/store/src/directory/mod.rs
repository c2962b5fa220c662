//! What the logs of one log directory share on disk: its lock and online state, the durable bounds,
//! the recovery points and free space.

mod names;
mod points;
pub(super) mod space;

use super::format::bound::Bound;
use super::format::bounds::{BOUNDS_FILE, Bounds};
use super::format::deletion::{Removal, remove_folder};
use super::tasks::lock;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::store::StoreFault;
use klamm_protocol::id::{DirId, LeaderEpoch, Offset};
use klamm_protocol::probe;
use klamm_sys::fs::{AnyFile, AnyFs, is_full};
use names::NameSyncs;
use points::RecoveryPoints;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

/// One log directory.
pub(crate) struct Dir {
    pub(crate) id: DirId,
    pub(crate) fs: AnyFs,
    pub(crate) bounds: Bounds,
    /// Why the directory is offline.
    offline: OnceLock<String>,
    lock_file: Mutex<Option<AnyFile>>,
    /// Before this start, the node has moved a log between any of its directories.
    has_moved_logs: AtomicBool,
    points: RecoveryPoints,
    names: NameSyncs,
    /// Folders of deleted logs that still hold open files.
    busy_folders: Mutex<Vec<String>>,
}

impl Dir {
    pub(crate) fn new(
        id: DirId,
        fs: AnyFs,
        lock_file: Option<AnyFile>,
        points: BTreeMap<String, Offset>,
        bounds: Bounds,
    ) -> Self {
        let (offline, lock_file, has_moved_logs) =
            (OnceLock::new(), Mutex::new(lock_file), AtomicBool::new(false));
        let (points, names, busy_folders) =
            (RecoveryPoints::new(points), NameSyncs::default(), Mutex::default());
        Self { id, fs, bounds, offline, lock_file, has_moved_logs, points, names, busy_folders }
    }

    pub(crate) fn unlock(&self) {
        *lock(&self.lock_file) = None;
    }

    pub(crate) fn has_moved_logs(&self) -> bool {
        self.has_moved_logs.load(Ordering::Relaxed)
    }

    pub(crate) fn set_has_moved_logs(&self) {
        self.has_moved_logs.store(true, Ordering::Relaxed);
    }

    /// The fault of every operation, once the directory is offline.
    pub(crate) fn offline(&self) -> Option<StoreFault> {
        self.offline.get().cloned().map(|why| StoreFault::Offline { dir: self.id, why })
    }

    pub(crate) fn check_online(&self) -> Result<(), StoreFault> {
        self.offline().map_or(Ok(()), Err)
    }

    /// Takes the directory offline until the next start. The first reason is kept.
    pub(crate) fn take_offline(&self, why: String) -> StoreFault {
        probe!("a log directory went offline");
        let why = self.offline.get_or_init(|| why).clone();
        StoreFault::Offline { dir: self.id, why }
    }

    /// The fault for a failed write. Anything but a full disk takes the directory offline.
    pub(crate) fn fault(&self, doing: &str, path: &str, error: &io::Error) -> StoreFault {
        if is_full(error) {
            return StoreFault::Full;
        }
        self.take_offline(format!("{doing} {path}: {error}"))
    }

    /// Removes the folder of a deleted log. If it is busy, each check of the free space tries
    /// again.
    pub(crate) async fn remove_deleted_folder(&self, folder: String) {
        match remove_folder(&self.fs, &folder).await {
            Ok(Removal::Done) => {}
            Ok(Removal::Busy) => lock(&self.busy_folders).push(folder),
            Err(error) => drop(self.take_offline(format!("removing {folder}: {error}"))),
        }
    }

    async fn remove_busy_folders(&self) {
        let folders = std::mem::take(&mut *lock(&self.busy_folders));
        for folder in folders {
            self.remove_deleted_folder(folder).await;
        }
    }

    /// Records that a log is synced up to `end`. For the metadata log the record is durable at
    /// once, because votes depend on it.
    pub(crate) async fn advance_bound(
        &self,
        folder: &str,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), StoreFault> {
        let advanced =
            self.bounds.update(folder, |bound| (bound.end, bound.epoch) = (end, epoch)).await;
        advanced.map_err(|error| self.bounds_failed(&error))?;
        if folder == METADATA_FOLDER { self.flush_bounds().await } else { Ok(()) }
    }

    /// Durably changes the bound of a log, before its files stop covering the old one.
    pub(crate) async fn relax_bound(
        &self,
        folder: &str,
        change: impl FnOnce(&mut Bound),
    ) -> Result<(), StoreFault> {
        self.bounds.update(folder, change).await.map_err(|error| self.bounds_failed(&error))?;
        self.flush_bounds().await
    }

    pub(crate) async fn flush_bounds(&self) -> Result<(), StoreFault> {
        self.bounds.flush().await.map_err(|error| self.bounds_failed(&error))
    }

    pub(crate) fn bounds_failed(&self, error: &io::Error) -> StoreFault {
        self.take_offline(format!("writing {BOUNDS_FILE}: {error}"))
    }
}

#[cfg(test)]
impl Dir {
    /// An empty directory, and the guard that deletes it.
    pub(crate) async fn temporary() -> (Self, tempfile::TempDir) {
        let root = tempfile::tempdir().unwrap();
        let fs = AnyFs::new(klamm_sys::fs::Disk::new(root.path()).unwrap());
        (
            Self::new(DirId(0), fs.clone(), None, BTreeMap::new(), Bounds::read(fs).await.unwrap()),
            root,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_disk_stays_online_and_any_other_error_is_final() {
        let (dir, _root) = Dir::temporary().await;
        assert_eq!(dir.fault("writing", "a", &io::ErrorKind::StorageFull.into()), StoreFault::Full);
        assert_eq!(dir.check_online(), Ok(()));
        let first = dir.fault("writing", "a", &io::Error::other("bad sector"));
        assert_eq!(
            first,
            StoreFault::Offline { dir: dir.id, why: "writing a: bad sector".to_owned() }
        );
        assert_eq!(dir.take_offline("a later error".to_owned()), first);
    }
}
