//! The real file system.

use super::capacity::Capacity;
use super::lock::Lock;
use super::spare::{Claim, Spare, is_spare_file, spare_files};
use super::threads::{Closer, Threads};
use super::{Entry, File, Fs, Open, Space, preallocate, private, shortage};
use crate::latency;
use crate::syscalls;
use bytes::Bytes;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::time::Timestamp;
use prometheus::Histogram;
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
    syncs: Histogram,
    spare: Arc<Spare>,
    seems_full: Arc<AtomicBool>,
    lacks_inodes: Arc<AtomicBool>,
}

/// A file of the real file system.
#[derive(Clone, Debug)]
pub struct DiskFile {
    file: Arc<fs::File>,
    from: Thread,
    syncs: Histogram,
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
    /// The folder `root`, which is created durably, with its parents, if it is missing.
    ///
    /// # Errors
    /// As the file system reports.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        let absolute = std::path::absolute(&root)?;
        let missing = absolute.ancestors().take_while(|folder| !folder.exists()).count();
        private::folder().recursive(true).create(&root)?;
        for parent in absolute.ancestors().skip(1).take(missing) {
            fs::File::open(parent)?.sync_all()?;
        }
        Ok(Self::as_is(root))
    }

    /// The folder `root` as it is, which may be nothing: then every use of it fails.
    #[must_use]
    pub fn as_is(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        let (spare, from) = (Arc::new(Spare::new(&root)), Thread::Shared(Arc::new(Threads::new())));
        Self {
            root,
            from,
            syncs: latency::histogram(),
            spare,
            seems_full: Arc::default(),
            lacks_inodes: Arc::default(),
        }
    }

    /// How long the syncs of its files took.
    #[must_use]
    pub fn syncs(&self) -> Histogram {
        self.syncs.clone()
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
        DiskFile { file, from, syncs: self.syncs(), spare, claim, _release: release.map(Arc::new) }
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
                Err(error) if shortage::free_descriptors(&error) => Ok(ControlFlow::Continue(work)),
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

    async fn together<T, W>(&self, work: impl FnOnce(Self) -> W + Send + 'static) -> io::Result<T>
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
        let (claim, path, spare) =
            (Claim::of_folder(path), self.path(path), Arc::clone(&self.spare));
        self.from.wait(move || spare.retry(claim, || private::folder().create(&path))).await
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
        let (space, lacked_inodes) =
            (capacity.space(), self.lacks_inodes.swap(capacity.lacks_inodes(), Ordering::Relaxed));
        if capacity.lacks_inodes() && !lacked_inodes {
            warn!(
                "log directory {} is running out of inodes, so it counts as full; delete \
                 files or topics there",
                self.root.display()
            );
        }
        Ok(if self.seems_full.load(Ordering::Relaxed) { Space { free: 0, ..space } } else { space })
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
            let _ =
                self.from.wait(move || spare.replenish(Capacity::of(&root)?.space().free)).await;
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
        let (file, syncs) = (Arc::clone(&self.file), self.syncs.clone());
        self.from
            .wait_here(move || {
                let began = Instant::now();
                file.sync_data()?;
                syncs.observe(began.elapsed().as_secs_f64());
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
        let mut slices: Vec<IoSlice<'_>> = group.iter().map(|piece| IoSlice::new(piece)).collect();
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
