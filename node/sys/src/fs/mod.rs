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
mod shortage;
#[cfg(not(madsim))]
mod spare;
#[cfg(not(madsim))]
mod threads;

pub use erased::{AnyFile, AnyFs, Boxed};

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

    /// Does `work` at one go: where each of its steps would cost a hand-over to another thread, all
    /// of it costs one. It is given these files to work on, must wait for nothing but them, and
    /// must not give any of them away.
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
    /// Removes a file. Who has it open goes on reading it.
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

#[cfg(not(madsim))]
pub use real::{Disk, DiskFile};

#[cfg(not(madsim))]
mod real {
    use super::capacity::Capacity;
    use super::lock::Lock;
    use super::spare::{Claim, Spare, is_spare_file, spare_files};
    use super::threads::{Closer, Threads};
    use super::{Entry, File, Fs, Open, Space, preallocate, private, shortage};
    use crate::latency::Histogram;
    use crate::syscalls;
    use bytes::Bytes;
    use klamm_protocol::collections::SharedSort as _;
    use klamm_protocol::time::Timestamp;
    use rustix::buffer::spare_capacity;
    use rustix::io::{pread, pwritev};
    use std::fs;
    use std::io::{self, IoSlice};
    use std::mem::MaybeUninit;
    use std::ops::ControlFlow;
    use std::os::fd::{AsFd, BorrowedFd};
    use std::path::{Path, PathBuf};
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, LazyLock};
    use std::task::{Context, Poll, Waker};
    use std::time::{Duration, Instant, UNIX_EPOCH};
    use tracing::warn;

    /// Reads up to this size are tried in place, if the page cache has them; larger ones go to a
    /// thread at once.
    const READ_IN_PLACE_BYTES: usize = 64 << 10;
    /// Larger writes leave the directory's other operations to another thread.
    const WRITE_IN_PLACE_BYTES: usize = 64 << 10;
    /// A range is taken for cached by a look at one byte in so many: the kernel reads ahead, and
    /// drops, in about such steps.
    const PROBE_BYTES: usize = 128 << 10;
    /// How many pieces one `pwritev` takes (`IOV_MAX`).
    const PIECES_PER_WRITE: usize = 1024;

    /// A folder of the real file system. What may wait for the disk runs on blocking threads that
    /// only its clones share. Small writes into the page cache run in place, since each log
    /// directory has threads of its own.
    #[derive(Clone, Debug)]
    pub struct Disk {
        root: PathBuf,
        from: Thread,
        syncs: Arc<Histogram>,
        spare: Arc<Spare>,
        seems_full: Arc<AtomicBool>,
        lacks_inodes: Arc<AtomicBool>,
    }

    /// A file of the real file system.
    #[derive(Clone, Debug)]
    pub struct DiskFile {
        file: Arc<fs::File>,
        from: Thread,
        syncs: Arc<Histogram>,
        spare: Arc<Spare>,
        claim: Claim,
        /// Declared after `file`, so that it is dropped last.
        _release: Option<Arc<Release>>,
    }

    /// What happens when the last handle of a file is dropped.
    #[derive(Debug)]
    #[expect(dead_code, reason = "the fields act when they are dropped")]
    enum Release {
        /// A later close would release the lock of the next holder in this process.
        Unlock(Lock),
        Close(Closer),
    }

    /// What kind of thread asks.
    #[derive(Clone, Debug)]
    enum Thread {
        /// Others wait for it: what may wait for the disk goes to another.
        Shared(Arc<Threads>),
        /// It may wait itself.
        Waiting,
    }

    impl Disk {
        /// The folder `root`, which is made (with its parents) if it is not there.
        ///
        /// # Errors
        /// As the file system says.
        pub fn new(root: impl Into<PathBuf>) -> io::Result<Self> {
            let root = root.into();
            private::folder().recursive(true).create(&root)?;
            Ok(Self::as_is(root))
        }

        /// The folder `root` as it is, which may be nothing: then every use of it fails.
        #[must_use]
        pub fn as_is(root: impl Into<PathBuf>) -> Self {
            let root = root.into();
            let (spare, from) =
                (Arc::new(Spare::new(&root)), Thread::Shared(Arc::new(Threads::new())));
            Self {
                root,
                from,
                syncs: Arc::default(),
                spare,
                seems_full: Arc::default(),
                lacks_inodes: Arc::default(),
            }
        }

        /// How long the syncs of its files took.
        #[must_use]
        pub fn syncs(&self) -> Arc<Histogram> {
            Arc::clone(&self.syncs)
        }

        /// For `klamm dev --chaos`: until the result is dropped, every operation that needs a
        /// blocking thread hangs. That includes all syncs.
        pub fn stall(&self) -> impl Send + use<> {
            if let Thread::Shared(threads) = &self.from { Some(threads.occupy()) } else { None }
        }

        /// For `klamm dev --chaos`: reports no free space, or the true amount again.
        pub fn set_full(&self, is_full: bool) {
            self.seems_full.store(is_full, Ordering::Relaxed);
        }

        fn path(&self, path: &str) -> PathBuf {
            assert!(!path.split('/').any(|part| part == ".."), "{path:?} leaves its log directory");
            self.root.join(path)
        }

        fn handle(&self, file: Arc<fs::File>, claim: Claim, lock: Option<Lock>) -> DiskFile {
            let release = lock.map(Release::Unlock).or_else(|| match &self.from {
                Thread::Shared(threads) => {
                    Some(Release::Close(Closer::new(Arc::clone(&file), Arc::clone(threads))))
                }
                Thread::Waiting => None,
            });
            let (from, spare) = (self.from.clone(), Arc::clone(&self.spare));
            DiskFile {
                file,
                from,
                syncs: self.syncs(),
                spare,
                claim,
                _release: release.map(Arc::new),
            }
        }
    }

    impl Thread {
        /// Runs `work` on a thread that may wait.
        async fn wait<T: Send + 'static>(
            &self,
            work: impl FnOnce() -> io::Result<T> + Send + 'static,
        ) -> io::Result<T> {
            match self {
                Self::Shared(threads) => threads.run(work).await,
                Self::Waiting => work(),
            }
        }

        /// Like `wait`, for work that a client may be waiting for: it avoids the hand-off to
        /// another thread where that is possible.
        async fn wait_here<T: Send + 'static>(
            &self,
            work: impl FnOnce() -> io::Result<T> + Send + 'static,
        ) -> io::Result<T> {
            match self {
                Self::Shared(threads) => threads.run_here(work).await,
                Self::Waiting => work(),
            }
        }

        /// Like `wait`, for work that opens a file: it is retried until a descriptor is available.
        /// The thread is released between attempts.
        async fn wait_to_open<T: Send + 'static>(
            &self,
            mut work: impl Fn() -> io::Result<T> + Send + 'static,
        ) -> io::Result<T> {
            loop {
                let attempt = move || match work() {
                    Err(error) if shortage::relieve(&error) => Ok(ControlFlow::Continue(work)),
                    outcome => outcome.map(ControlFlow::Break),
                };
                match self.wait(attempt).await? {
                    ControlFlow::Continue(again) => work = again,
                    ControlFlow::Break(done) => return Ok(done),
                }
            }
        }
    }

    /// The outcome of what never waits for another thread.
    fn at_once<T>(work: impl Future<Output = T>) -> T {
        match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => {
                unreachable!("work on files alone, on a thread that may wait, is never pending")
            }
        }
    }

    impl Fs for Disk {
        type File = DiskFile;

        async fn together<T, W>(
            &self,
            work: impl FnOnce(Self) -> W + Send + 'static,
        ) -> io::Result<T>
        where
            T: Send + 'static,
            W: Future<Output = io::Result<T>> + Send,
        {
            let here = Self { from: Thread::Waiting, ..self.clone() };
            let permit = match &self.from {
                Thread::Shared(threads) => threads.together_permit().await,
                Thread::Waiting => None,
            };
            let run = move || {
                let _permit = permit;
                at_once(work(here))
            };
            self.from.wait(run).await
        }

        async fn open(&self, path: &str, how: Open) -> io::Result<DiskFile> {
            let (claim, path, spare) = (Claim::of(path), self.path(path), Arc::clone(&self.spare));
            let mut options = private::file();
            options
                .create_new(how == Open::New)
                .create(how == Open::Empty)
                .truncate(how == Open::Empty);
            // Deleting the records of an active segment needs a new, empty one.
            let claim_to_create = if claim == Claim::Nothing { Claim::Half } else { claim };
            let file = self
                .from
                .wait_to_open(move || spare.retry(claim_to_create, || options.open(&path)))
                .await?;
            Ok(self.handle(Arc::new(file), claim, None))
        }

        async fn open_to_restore(&self, path: &str) -> io::Result<DiskFile> {
            Ok(DiskFile { claim: Claim::Half, ..self.open(path, Open::Existing).await? })
        }

        async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            let (from, to, spare) = (self.path(from), self.path(to), Arc::clone(&self.spare));
            self.from.wait(move || spare.retry(Claim::All, || fs::rename(&from, &to))).await
        }

        async fn remove_file(&self, path: &str) -> io::Result<()> {
            let path = self.path(path);
            self.from.wait(move || fs::remove_file(path)).await
        }

        async fn create_dir(&self, path: &str) -> io::Result<()> {
            let path = self.path(path);
            self.from.wait(move || private::folder().create(path)).await
        }

        async fn remove_dir(&self, path: &str) -> io::Result<()> {
            let path = self.path(path);
            self.from
                .wait(
                    move || {
                        if path.is_symlink() { fs::remove_file(path) } else { fs::remove_dir(path) }
                    },
                )
                .await
        }

        async fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
            let (path, is_root) = (self.path(folder), folder.is_empty());
            let entries = self.from.wait_to_open(move || list(&path, is_root)).await;
            entries.map_err(|error| {
                if is_root {
                    error
                } else {
                    io::Error::new(error.kind(), format!("cannot list {folder}: {error}"))
                }
            })
        }

        async fn sync_dir(&self, path: &str) -> io::Result<()> {
            let path = self.path(path);
            self.from.wait_to_open(move || fs::File::open(&path)?.sync_all()).await
        }

        async fn space(&self) -> io::Result<Space> {
            let root = self.root.clone();
            let capacity = self.from.wait(move || Capacity::of(&root)).await?;
            let (space, lacked_inodes) = (
                capacity.space(),
                self.lacks_inodes.swap(capacity.lacks_inodes(), Ordering::Relaxed),
            );
            if capacity.lacks_inodes() && !lacked_inodes {
                warn!(
                    "log directory {} is running out of inodes, so it counts as full; delete \
                     files or topics there",
                    self.root.display()
                );
            }
            Ok(if self.seems_full.load(Ordering::Relaxed) {
                Space { free: 0, ..space }
            } else {
                space
            })
        }

        async fn lock(&self, path: &str) -> io::Result<DiskFile> {
            let (path, spare) = (self.path(path), Arc::clone(&self.spare));
            let lock = self
                .from
                .wait_to_open(move || spare.retry(Claim::All, || Lock::acquire(&path)))
                .await?;
            Ok(self.handle(lock.file(), Claim::All, Some(lock)))
        }

        async fn modified(&self, path: &str) -> Option<Timestamp> {
            let path = self.path(path);
            let time = self.from.wait(move || fs::metadata(path)?.modified()).await.ok()?;
            time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok().map(Timestamp)
        }

        #[expect(clippy::disallowed_methods, reason = "this is the clock of a real disk")]
        fn clock(&self) -> Duration {
            static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
            ORIGIN.elapsed()
        }

        async fn keep_spare(&self) {
            if !self.spare.is_complete() {
                let (root, spare) = (self.root.clone(), Arc::clone(&self.spare));
                // The next call tries again; a failing disk is reported by the writes that matter.
                let _ = self
                    .from
                    .wait(move || spare.replenish(Capacity::of(&root)?.space().free))
                    .await;
            }
        }

        async fn make_private(&self, names: Vec<String>) {
            let root = self.root.clone();
            if let Err(error) = self.from.wait(move || make_private(&root, names)).await {
                warn!(
                    "other users may be able to read {}: {error}; run `chmod -R o=` on it as its \
                     owner",
                    self.root.display()
                );
            }
        }
    }

    impl DiskFile {
        async fn write(&self, at: u64, pieces: &[Bytes], is_append: bool) -> io::Result<()> {
            let len = pieces.iter().map(Bytes::len).sum::<usize>();
            if len <= WRITE_IN_PLACE_BYTES {
                return self.spare.retry(self.claim, || write_all(&self.file, at, pieces));
            }
            let (file, spare, claim, pieces) =
                (Arc::clone(&self.file), Arc::clone(&self.spare), self.claim, pieces.to_vec());
            let write = move || {
                if is_append {
                    preallocate::before_append(&file, at, len as u64);
                }
                spare.retry(claim, || write_all(&file, at, &pieces))
            };
            self.from.wait_here(write).await
        }
    }

    impl File for DiskFile {
        fn descriptor(&self) -> Option<BorrowedFd<'_>> {
            Some(self.file.as_fd())
        }

        async fn write_at(&self, at: u64, pieces: &[Bytes]) -> io::Result<()> {
            self.write(at, pieces, false).await
        }

        async fn append_at(&self, at: u64, pieces: &[Bytes]) -> io::Result<()> {
            self.write(at, pieces, true).await
        }

        async fn read_at(&self, at: u64, len: usize) -> io::Result<Bytes> {
            if len <= READ_IN_PLACE_BYTES
                && let Some(bytes) = read_cached(&self.file, at, len)
            {
                return Ok(bytes);
            }
            let file = Arc::clone(&self.file);
            // Allocated here: glibc has an arena for each thread, and each would keep its own peak.
            let buffer = Vec::with_capacity(len);
            self.from.wait(move || read_full(&file, at, len, buffer)).await
        }

        fn is_warm(&self, at: u64, len: usize) -> bool {
            let end = at + len as u64;
            (at..end)
                .step_by(PROBE_BYTES)
                .chain([end.saturating_sub(1)])
                .all(|at| syscalls::is_cached(self.file.as_fd(), at))
        }

        async fn warm(&self, at: u64, len: usize) -> io::Result<()> {
            let file = Arc::clone(&self.file);
            self.from.wait(move || read_through(&file, at, len)).await
        }

        async fn set_len(&self, len: u64) -> io::Result<()> {
            let file = Arc::clone(&self.file);
            self.from.wait(move || file.set_len(len)).await
        }

        #[expect(
            clippy::disallowed_methods,
            reason = "it is measured where it happens, and nothing is decided by it"
        )]
        async fn sync(&self) -> io::Result<()> {
            let (file, syncs) = (Arc::clone(&self.file), Arc::clone(&self.syncs));
            self.from
                .wait_here(move || {
                    let began = Instant::now();
                    file.sync_data()?;
                    syncs.add(began.elapsed());
                    Ok(())
                })
                .await
        }

        fn start_writeback(&self, at: u64, len: u64) {
            // It waits for room in the disk's queue.
            if let Thread::Shared(threads) = &self.from {
                let file = Arc::clone(&self.file);
                threads.hint(move || syscalls::start_writeback(file.as_fd(), at, len));
            }
        }

        fn evict(&self, at: u64, len: u64) {
            syscalls::evict(self.file.as_fd(), at, len);
        }

        async fn size(&self) -> io::Result<u64> {
            Ok(self.file.metadata()?.len())
        }
    }

    fn list(path: &Path, is_root: bool) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // A name that is not UTF-8 is none of ours.
            let Ok(name) = entry.file_name().into_string() else { continue };
            let meta = match entry.metadata() {
                // Deleted since the folder was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                meta => meta?,
            };
            match if meta.is_symlink() { fs::metadata(entry.path()) } else { Ok(meta) } {
                Ok(meta) if meta.is_dir() => entries.push(Entry { name, is_dir: true, len: 0 }),
                Ok(meta) if meta.is_file() && !is_spare_file(&name) => {
                    entries.push(Entry { name, is_dir: false, len: meta.len() })
                }
                Ok(_) => {}
                // A broken link may stand for a partition or a segment on a disk that is not
                // mounted. It is listed as one, so that using it fails.
                Err(_) => entries.push(Entry { name, is_dir: is_root, len: 0 }),
            }
        }
        entries.shared_sort();
        Ok(entries)
    }

    /// Either a private root or private entries suffice. The root of a volume often belongs to
    /// another user.
    fn make_private(root: &Path, names: Vec<String>) -> io::Result<()> {
        let mut entries = Ok(());
        for name in names.into_iter().chain(spare_files()) {
            match private::revoke_with_files(&root.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => entries = Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        private::revoke(root).or(entries)
    }

    fn write_all(file: &fs::File, mut at: u64, pieces: &[Bytes]) -> io::Result<()> {
        for group in pieces.chunks(PIECES_PER_WRITE) {
            let mut slices: Vec<IoSlice<'_>> =
                group.iter().map(|piece| IoSlice::new(piece)).collect();
            let mut rest = &mut slices[..];
            IoSlice::advance_slices(&mut rest, 0);
            while !rest.is_empty() {
                let written = match pwritev(file, rest, at) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => written,
                    Err(rustix::io::Errno::INTR) => continue,
                    Err(error) => return Err(error.into()),
                };
                at += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
        }
        Ok(())
    }

    /// The bytes, if all of them are in the page cache, or the file ends among them.
    fn read_cached(file: &fs::File, at: u64, len: usize) -> Option<Bytes> {
        let mut buffer = vec![0; len];
        let got = syscalls::read_if_cached(file.as_fd(), &mut buffer, at)?;
        if got < len && at + (got as u64) < file.metadata().ok()?.len() {
            return None;
        }
        buffer.truncate(got);
        Some(buffer.into())
    }

    /// Brings bytes into the page cache, by one large request to the disk where it takes one.
    /// Copying them costs less than a call for each page.
    fn read_through(file: &fs::File, mut at: u64, len: usize) -> io::Result<()> {
        syscalls::prefetch(file.as_fd(), at, len);
        let (end, mut buffer) = (at + len as u64, [MaybeUninit::uninit(); READ_IN_PLACE_BYTES]);
        while at < end {
            match pread(file, &mut buffer[..READ_IN_PLACE_BYTES.min((end - at) as usize)], at) {
                Ok(([], _)) => break,
                Ok((read, _)) => at += read.len() as u64,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn read_full(file: &fs::File, at: u64, len: usize, mut buffer: Vec<u8>) -> io::Result<Bytes> {
        while buffer.len() < len {
            let position = at + buffer.len() as u64;
            match pread(file, spare_capacity(&mut buffer), position) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocator may have given more room than was asked for.
        buffer.truncate(len);
        Ok(buffer.into())
    }
}
