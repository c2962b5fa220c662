//! The lock on a log directory. It excludes both Kafka, which takes an `fcntl` record lock, and
//! klamm, whose first release takes only `flock`. On a local Linux file system the two kinds do not
//! conflict with each other, so both are taken.

use klamm_protocol::collections::SortedSet;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// Device and inode of the files that this process has locked. Closing any descriptor of a file
/// releases the process's record lock on it, so such a file must not be opened a second time.
static HELD: Mutex<SortedSet<(u64, u64)>> = Mutex::new(SortedSet::new());

/// A held lock; dropping it unlocks.
#[derive(Debug)]
pub(super) struct Lock {
    file: Arc<File>,
    id: (u64, u64),
}

impl Lock {
    /// Creates the file if necessary and locks it. Fails with `WouldBlock` if it is locked already.
    pub(super) fn acquire(path: &Path) -> io::Result<Self> {
        let id_of = |meta: fs::Metadata| (meta.dev(), meta.ino());
        let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
        if fs::metadata(path).is_ok_and(|meta| held.contains(&id_of(meta))) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let file = super::private::file().create(true).truncate(false).open(path)?;
        let id = id_of(file.metadata()?);
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            // POSIX allows either EACCES or EAGAIN for a conflict.
            Err(Errno::ACCESS) => return Err(io::ErrorKind::WouldBlock.into()),
            outcome => outcome?,
        }
        match file.try_lock() {
            // On NFS the two kinds do conflict, so the obstacle may be our own record lock. There
            // `flock` alone excludes both.
            Err(TryLockError::WouldBlock) => {
                fcntl_lock(&file, FlockOperation::NonBlockingUnlock)?;
                file.try_lock()?;
            }
            outcome => outcome?,
        }
        held.insert(id);
        Ok(Self { file: Arc::new(file), id })
    }

    /// The locked file. Drop it before the lock.
    pub(super) fn file(&self) -> Arc<File> {
        Arc::clone(&self.file)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
        // Closing is not enough: a child process shares an `flock` between its fork and its exec.
        let _ = self.file.unlock();
        held.remove(&self.id);
    }
}
