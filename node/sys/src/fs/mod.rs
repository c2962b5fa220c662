//! The file system interface that the store uses, and its real implementation. The simulator
//! provides an `Fs` that injects faults. Users of a file system take it as an `AnyFs`.
//!
//! Paths are relative to one log directory, use `/` as the separator, and never contain `..`.
//! Nothing is durable until it is synced: a file's contents and length by `File::sync`, and
//! directory entries (created, renamed, removed) by `Fs::sync_dir`.
//!
//! The real implementation retries two errors that are not disk failures: running out of file
//! descriptors (`shortage`), and a full disk if the write may use the spare space (`spare`). It
//! keeps no error state. Other users get no access to what it creates (`private`).

#[cfg(not(madsim))]
mod capacity;
mod erased;
#[cfg(not(madsim))]
mod lock;
#[cfg(not(madsim))]
mod preallocate;
#[cfg(not(madsim))]
pub mod private;
#[cfg(not(madsim))]
mod real;
#[cfg(not(madsim))]
mod shortage;
#[cfg(not(madsim))]
mod spare;
#[cfg(not(madsim))]
mod threads;

pub use erased::{AnyFile, AnyFs, Boxed};
#[cfg(not(madsim))]
pub use real::{Disk, DiskFile};

use bytes::Bytes;
use klamm_protocol::time::Timestamp;
use std::future::Future;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// How a file is opened; always for reading and writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Open {
    /// Must be there (`NotFound` otherwise).
    Existing,
    /// Must not be there (`AlreadyExists` otherwise).
    New,
    /// Made if it is not there, emptied if it is.
    Empty,
}

/// A file system's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// All of them.
    pub total: u64,
    /// Those that can still be written.
    pub free: u64,
}

/// One name in a folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// Its last path component.
    pub name: String,
    /// Whether it is a folder.
    pub is_dir: bool,
    /// Bytes of a file; 0 for a folder.
    pub len: u64,
}

/// The files below one log directory.
///
/// A full disk is `ErrorKind::StorageFull` or `QuotaExceeded`. All futures may be dropped before
/// their end only together with the whole store.
pub trait Fs: Clone + Send + Sync + 'static {
    /// An open file.
    type File: File;

    /// Runs `work` with one hand-over to another thread, instead of one for each step. It must use
    /// only the file system that it is given, wait for nothing else, and let none of its files
    /// escape.
    fn together<T, W>(
        &self,
        work: impl FnOnce(Self) -> W + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send
    where
        T: Send + 'static,
        W: Future<Output = io::Result<T>> + Send,
    {
        work(self.clone())
    }

    /// Opens a file. Making one changes its folder, which wants `sync_dir`.
    fn open(&self, path: &str, how: Open) -> impl Future<Output = io::Result<Self::File>> + Send;
    /// Gives a file or folder another name, atomically; a file of that name is replaced.
    fn rename(&self, from: &str, to: &str) -> impl Future<Output = io::Result<()>> + Send;
    /// Removes a file. Open handles can still read it.
    fn remove_file(&self, path: &str) -> impl Future<Output = io::Result<()>> + Send;
    /// Makes a folder (`AlreadyExists` if it is there).
    fn create_dir(&self, path: &str) -> impl Future<Output = io::Result<()>> + Send;
    /// Removes an empty folder. Of a symbolic link to a folder, only the link is removed.
    fn remove_dir(&self, path: &str) -> impl Future<Output = io::Result<()>> + Send;
    /// The files and folders in a folder, sorted; the root is `""`. Symbolic links are followed.
    fn list(&self, path: &str) -> impl Future<Output = io::Result<Vec<Entry>>> + Send;
    /// Makes the names in a folder durable; the root is `""`.
    fn sync_dir(&self, path: &str) -> impl Future<Output = io::Result<()>> + Send;
    /// How large the file system is.
    fn space(&self) -> impl Future<Output = io::Result<Space>> + Send;
    /// Makes the file `path` if need be and locks it against other processes, until the last handle
    /// of it is dropped. `WouldBlock` if another holds it.
    fn lock(&self, path: &str) -> impl Future<Output = io::Result<Self::File>> + Send;
    /// When a file was last written, if that is known.
    fn modified(&self, _path: &str) -> impl Future<Output = Option<Timestamp>> + Send {
        async { None }
    }
    /// Sets some space aside, if there is enough, for the writes that a node needs to recover from
    /// a full disk.
    fn keep_spare(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
    /// Takes the access of other users from the root, and from these files and folders in it.
    fn make_private(&self, _names: Vec<String>) -> impl Future<Output = ()> + Send {
        async {}
    }
    /// Opens an existing segment to restore acknowledged records. Unlike new records, these may use
    /// the space that was set aside.
    fn open_to_restore(&self, path: &str) -> impl Future<Output = io::Result<Self::File>> + Send {
        self.open(path, Open::Existing)
    }
    /// A monotonic clock that times the disk's operations. While it stands still, bulk work does
    /// not yield to commits.
    fn clock(&self) -> Duration {
        Duration::ZERO
    }
}

/// A handle of an open file; the file is closed with its last clone.
pub trait File: Clone + Send + Sync + 'static {
    /// Writes the pieces one behind the other from byte `at`. After an error any part of them may
    /// be there.
    fn write_at(&self, at: u64, pieces: &[Bytes]) -> impl Future<Output = io::Result<()>> + Send;
    /// Like `write_at`, at the end of a file that keeps growing. It may allocate disk space beyond
    /// the new end.
    fn append_at(&self, at: u64, pieces: &[Bytes]) -> impl Future<Output = io::Result<()>> + Send {
        self.write_at(at, pieces)
    }
    /// Reads `len` bytes from byte `at`; fewer only where the file ends.
    fn read_at(&self, at: u64, len: usize) -> impl Future<Output = io::Result<Bytes>> + Send;
    /// Cuts the file, or lengthens it by zeros.
    fn set_len(&self, len: u64) -> impl Future<Output = io::Result<()>> + Send;
    /// Makes bytes and length durable (`fdatasync`).
    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send;
    /// Whether `len` bytes from byte `at` can be read without waiting for the disk, as far as that
    /// can be told at once.
    fn is_warm(&self, _at: u64, _len: usize) -> bool {
        true
    }
    /// Brings those bytes into memory, as far as the file reaches.
    fn warm(&self, _at: u64, _len: usize) -> impl Future<Output = io::Result<()>> + Send {
        async { Ok(()) }
    }
    /// A hint to begin writing these bytes to the disk. It makes nothing durable, and the next sync
    /// reports any error.
    fn start_writeback(&self, _at: u64, _len: u64) {}
    /// A hint to drop these bytes from the page cache, unless they are unsynced.
    fn evict(&self, _at: u64, _len: u64) {}
    /// Its descriptor, for `sendfile`.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Its length in bytes.
    fn size(&self) -> impl Future<Output = io::Result<u64>> + Send;
}

/// Whether the error says that the disk is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
