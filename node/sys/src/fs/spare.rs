//! A file of zeros and some empty files in each log directory. They are given up when the disk runs
//! out of space or inodes, so that the node can still start, vote and delete data.

use super::{is_full, private};
use klamm_config::quorum::METADATA_FOLDER;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// The file's name. Releases that do not know it delete it at startup, like the empty files.
const SPARE_FILE: &str = "spare-space.tmp";
/// Its full size.
const SPARE_BYTES: u64 = 4 << 20;
/// It grows and shrinks by this much at a time, so that another process that keeps filling the disk
/// does not get all of it at once.
const STEP_BYTES: u64 = 128 << 10;
/// The number of empty files. Replacing a small file needs two inodes, and returns them.
const SPARE_INODES: u64 = 16;

fn inode_file(number: u64) -> String {
    format!("spare-inode-{number:02}.tmp")
}

/// The names of all spare files.
pub(super) fn spare_files() -> impl Iterator<Item = String> {
    (0..SPARE_INODES).map(inode_file).chain([SPARE_FILE.to_owned()])
}

pub(super) fn is_spare_file(name: &str) -> bool {
    name.starts_with("spare-") && spare_files().any(|spare| spare == name)
}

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
            Some((_, name))
                if name.ends_with(".log")
                    || name.ends_with(".cleaned")
                    || name == "partition.metadata" =>
            {
                Self::Nothing
            }
            Some(_) => Self::Half,
        }
    }

    /// The claim of a new folder. A log's is `topic-partition`, or at first that with `.ID-delete`.
    /// The others are the guards that a start needs.
    pub(super) fn of_folder(path: &str) -> Self {
        let is_log = path.ends_with("-delete") || path.ends_with(|c: char| c.is_ascii_digit());
        if is_log { Self::Nothing } else { Self::All }
    }
}

/// The spare files of one log directory.
#[derive(Debug)]
pub(super) struct Spare {
    root: PathBuf,
    is_complete: AtomicBool,
    resizing: Mutex<()>,
}

impl Spare {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            is_complete: AtomicBool::new(false),
            resizing: Mutex::new(()),
        }
    }

    /// Whether all is known to be set aside.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete.load(Relaxed)
    }

    /// Restores the files, unless the `free` bytes of the file system are too few to set any aside.
    pub(super) fn replenish(&self, free: u64) -> io::Result<()> {
        if free < 2 * SPARE_BYTES {
            return Ok(());
        }
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let file = private::file().create(true).truncate(false).open(self.root.join(SPARE_FILE))?;
        let mut len = file.metadata()?.len();
        let zeros = vec![0; STEP_BYTES as usize];
        while len < SPARE_BYTES {
            file.write_all_at(&zeros, len)?;
            len += STEP_BYTES;
        }
        for number in 0..SPARE_INODES {
            private::file()
                .create(true)
                .truncate(false)
                .open(self.root.join(inode_file(number)))?;
        }
        self.is_complete.store(true, Relaxed);
        Ok(())
    }

    /// Runs `write`. While it fails on a full disk, releases spare space and runs it again.
    pub(super) fn retry<T>(
        &self,
        claim: Claim,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match write() {
                Err(error) if is_full(&error) && self.release(claim) => {}
                outcome => return outcome,
            }
        }
    }

    /// Releases one step of space and one inode, since the error does not say which is lacking.
    /// `false` if the claim is used up.
    fn release(&self, claim: Claim) -> bool {
        let (bytes_kept, inodes_kept) = match claim {
            Claim::Nothing => return false,
            Claim::Half => (SPARE_BYTES / 2, SPARE_INODES / 2),
            Claim::All => (0, 0),
        };
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_complete.store(false, Relaxed);
        let has_freed_inode = (inodes_kept..SPARE_INODES)
            .rev()
            .any(|number| fs::remove_file(self.root.join(inode_file(number))).is_ok());
        self.shrink(bytes_kept).unwrap_or(false) || has_freed_inode
    }

    fn shrink(&self, floor: u64) -> io::Result<bool> {
        let file = private::file().open(self.root.join(SPARE_FILE))?;
        let len = file.metadata()?.len();
        if len > floor {
            file.set_len(len.saturating_sub(STEP_BYTES).max(floor))?;
        }
        Ok(len > floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_releases_spare_space_by_the_importance_of_the_file() {
        let root = tempfile::tempdir().unwrap();
        let spare = Spare::new(root.path());
        let len = || fs::metadata(root.path().join(SPARE_FILE)).unwrap().len();
        // The disk has no other free space than what the spare file has released.
        let write = |path: &str, bytes: u64| {
            let fits = || {
                if SPARE_BYTES - len() >= bytes {
                    Ok(())
                } else {
                    Err(io::ErrorKind::StorageFull.into())
                }
            };
            (spare.retry(Claim::of(path), fits).is_ok(), len())
        };
        spare.replenish(u64::MAX).unwrap();
        assert_eq!(write("t-0/00000000000000000000.log", 1), (false, SPARE_BYTES));
        assert_eq!(
            klamm_store::JOURNAL_FILES.map(|name| write(name, 1)),
            [(false, SPARE_BYTES); 2]
        );
        assert_eq!(write("t-0/00000000000000000000.index", 1), (true, SPARE_BYTES - STEP_BYTES));
        assert_eq!(
            write("t-0/00000000000000000009.snapshot.tmp", 3 << 20),
            (false, SPARE_BYTES / 2)
        );
        assert_eq!(write("__cluster_metadata-0/quorum-state.tmp", 3 << 20), (true, 1 << 20));
        assert_eq!(write("__cluster_metadata-0/00000000000000000000.log", 5 << 20), (false, 0));
        spare.replenish(SPARE_BYTES).unwrap();
        assert_eq!((spare.is_complete(), len()), (false, 0), "the disk is still nearly full");
        spare.replenish(u64::MAX).unwrap();
        assert_eq!((spare.is_complete(), len()), (true, SPARE_BYTES));
    }

    #[test]
    fn a_disk_without_inodes_releases_spare_ones_by_the_importance_of_the_file() {
        let root = tempfile::tempdir().unwrap();
        let spare = Spare::new(root.path());
        let free = || SPARE_INODES + 1 - fs::read_dir(&root).unwrap().count() as u64;
        let create = |path: &str, inodes: u64| {
            let fits =
                || if free() >= inodes { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) };
            (spare.retry(Claim::of(path), fits).is_ok(), free())
        };
        spare.replenish(u64::MAX).unwrap();
        assert_eq!(create("t-0/00000000000000000000.index", 9), (false, 8));
        assert_eq!(create("__cluster_metadata-0/quorum-state.tmp", 10), (true, 10));
        spare.replenish(u64::MAX).unwrap();
        assert_eq!(free(), 0);
    }
}
