//! A file of zeros in each log directory that is shrunk when the disk is full, so that the node can still start, vote and delete data.

use super::is_full;
use klamm_core::config::quorum::METADATA_FOLDER;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// The file's name. Releases that do not know it delete it at startup, like any `.tmp` file.
pub(super) const SPARE_FILE: &str = "spare-space.tmp";
/// Its full size.
const SPARE_BYTES: u64 = 4 << 20;
/// It grows and shrinks by this much at a time, so that another process that keeps filling the disk does not get all of it at once.
const STEP_BYTES: u64 = 128 << 10;

/// How much of the spare space a write may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// Records of topics, their copies in the journal, and new partitions.
    Nothing,
    /// Indexes, snapshots and other per-partition files: there may be thousands of them.
    Half,
    /// The metadata log, the quorum state and the directory's own checkpoints.
    All,
}

impl Claim {
    /// The claim of the contents of the file at `path`.
    pub(super) fn of(path: &str) -> Self {
        match path.split_once('/') {
            None if path.starts_with("journal-") => Self::Nothing,
            None => Self::All,
            Some((METADATA_FOLDER, name)) if !name.contains(".checkpoint") => Self::All,
            Some((_, name)) if name.ends_with(".log") || name.ends_with(".cleaned") || name == "partition.metadata" => Self::Nothing,
            Some(_) => Self::Half,
        }
    }
}

/// The spare file of one log directory.
#[derive(Debug)]
pub(super) struct Spare {
    path: PathBuf,
    is_complete: AtomicBool,
    resizing: Mutex<()>,
}

impl Spare {
    pub(super) fn new(root: &Path) -> Self {
        Self { path: root.join(SPARE_FILE), is_complete: AtomicBool::new(false), resizing: Mutex::new(()) }
    }

    /// Whether the file is known to have its full size.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete.load(Relaxed)
    }

    /// Grows the file to its full size, unless the `free` bytes of the file system are too few to set any aside.
    pub(super) fn replenish(&self, free: u64) -> io::Result<()> {
        if free < 2 * SPARE_BYTES {
            return Ok(());
        }
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)?;
        let mut len = file.metadata()?.len();
        let zeros = vec![0; STEP_BYTES as usize];
        while len < SPARE_BYTES {
            file.write_all_at(&zeros, len)?;
            len += STEP_BYTES;
        }
        self.is_complete.store(true, Relaxed);
        Ok(())
    }

    /// Runs `write`. While it fails on a full disk, releases spare space and runs it again.
    pub(super) fn retry<T>(&self, claim: Claim, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match write() {
                Err(error) if is_full(&error) && self.release(claim).unwrap_or(false) => {}
                outcome => return outcome,
            }
        }
    }

    /// Shrinks the file by one step; `false` if the claim is used up.
    fn release(&self, claim: Claim) -> io::Result<bool> {
        let floor = match claim {
            Claim::Nothing => return Ok(false),
            Claim::Half => SPARE_BYTES / 2,
            Claim::All => 0,
        };
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let file = OpenOptions::new().write(true).open(&self.path)?;
        let len = file.metadata()?.len();
        if len <= floor {
            return Ok(false);
        }
        self.is_complete.store(false, Relaxed);
        file.set_len(len.saturating_sub(STEP_BYTES).max(floor))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_releases_spare_space_by_the_importance_of_the_file() {
        let root = std::env::temp_dir().join(format!("klamm-spare-{}", std::process::id()));
        std::fs::create_dir_all(&root).unwrap();
        let spare = Spare::new(&root);
        let len = || std::fs::metadata(root.join(SPARE_FILE)).unwrap().len();
        // The disk has no other free space than what the spare file has released.
        let write = |path: &str, bytes: u64| {
            let fits = || if SPARE_BYTES - len() >= bytes { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) };
            (spare.retry(Claim::of(path), fits).is_ok(), len())
        };
        spare.replenish(u64::MAX).unwrap();
        assert_eq!(write("t-0/00000000000000000000.log", 1), (false, SPARE_BYTES));
        assert_eq!(crate::store::JOURNAL_FILES.map(|name| write(name, 1)), [(false, SPARE_BYTES); 2]);
        assert_eq!(write("t-0/00000000000000000000.index", 1), (true, SPARE_BYTES - STEP_BYTES));
        assert_eq!(write("t-0/00000000000000000009.snapshot.tmp", 3 << 20), (false, SPARE_BYTES / 2));
        assert_eq!(write("__cluster_metadata-0/quorum-state.tmp", 3 << 20), (true, 1 << 20));
        assert_eq!(write("__cluster_metadata-0/00000000000000000000.log", 5 << 20), (false, 0));
        spare.replenish(SPARE_BYTES).unwrap();
        assert_eq!((spare.is_complete(), len()), (false, 0), "the disk is still nearly full");
        spare.replenish(u64::MAX).unwrap();
        assert_eq!((spare.is_complete(), len()), (true, SPARE_BYTES));
        std::fs::remove_dir_all(&root).unwrap();
    }
}
