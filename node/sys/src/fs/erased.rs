//! The file system and file types that the node uses: any [`Fs`] or [`File`] behind a trait object.

use super::{Entry, File, Fs, Open, Space};
use bytes::Bytes;
use klamm_protocol::time::Timestamp;
use std::any::Any;
use std::io;
use std::ops::Deref;
use std::os::fd::BorrowedFd;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// A boxed future.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type Io<'a, T> = Boxed<'a, io::Result<T>>;
type Work = Box<dyn FnOnce(AnyFs) -> Io<'static, Box<dyn Any + Send>> + Send>;

const READ_ATTEMPTS: u32 = 3;

/// Any implementation of [`Fs`].
#[derive(Clone)]
pub struct AnyFs(Arc<dyn DynFs>);

/// A file of an [`AnyFs`].
#[derive(Clone)]
pub struct AnyFile(Arc<dyn DynFile>);

// Public types that hold one have these traits.
impl UnwindSafe for AnyFs {}
impl RefUnwindSafe for AnyFs {}

impl AnyFs {
    /// Wraps a file system.
    pub fn new(fs: impl Fs) -> Self {
        Self(Arc::new(Erased(fs)))
    }

    /// Whether one is a clone of the other.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// See [`Fs::together`].
    pub async fn together<T, W>(
        &self,
        work: impl FnOnce(Self) -> W + Send + 'static,
    ) -> io::Result<T>
    where
        T: Send + 'static,
        W: Future<Output = io::Result<T>> + Send + 'static,
    {
        let work: Work =
            Box::new(|fs| Box::pin(async { Ok(Box::new(work(fs).await?) as Box<dyn Any + Send>) }));
        Ok(*self.0.together(work).await?.downcast().expect("the work returned this type"))
    }
}

impl AnyFile {
    /// Wraps a file.
    pub fn new(file: impl File) -> Self {
        Self(Arc::new(Erased(file)))
    }

    /// [`File::read_at`], with retries.
    pub async fn read_at(&self, at: u64, len: usize) -> io::Result<Bytes> {
        retry(|| self.0.read_at(at, len)).await
    }

    /// [`File::warm`], with retries.
    pub async fn warm(&self, at: u64, len: usize) -> io::Result<()> {
        retry(|| self.0.warm(at, len)).await
    }

    /// [`File::read_at`], without retries: for callers that lose only a connection if it fails.
    pub async fn read_once(&self, at: u64, len: usize) -> io::Result<Bytes> {
        self.0.read_at(at, len).await
    }
}

/// A read that fails for good costs a replica or a log directory, which a transient error must not.
async fn retry<'a, T>(read: impl Fn() -> Io<'a, T>) -> io::Result<T> {
    for _ in 1..READ_ATTEMPTS {
        match read().await {
            Ok(done) => return Ok(done),
            Err(error) => tracing::warn!("retrying a failed read from a log directory: {error}"),
        }
    }
    read().await
}

impl Deref for AnyFs {
    type Target = dyn DynFs;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Deref for AnyFile {
    type Target = dyn DynFile;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

/// The methods of [`Fs`].
pub trait DynFs: Send + Sync {
    fn together(&self, work: Work) -> Io<'_, Box<dyn Any + Send>>;
    fn open<'a>(&'a self, path: &'a str, how: Open) -> Io<'a, AnyFile>;
    fn open_to_restore<'a>(&'a self, path: &'a str) -> Io<'a, AnyFile>;
    fn lock<'a>(&'a self, path: &'a str) -> Io<'a, AnyFile>;
    fn rename<'a>(&'a self, from: &'a str, to: &'a str) -> Io<'a, ()>;
    fn remove_file<'a>(&'a self, path: &'a str) -> Io<'a, ()>;
    fn create_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()>;
    fn remove_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()>;
    fn list<'a>(&'a self, path: &'a str) -> Io<'a, Vec<Entry>>;
    fn sync_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()>;
    fn space(&self) -> Io<'_, Space>;
    fn modified<'a>(&'a self, path: &'a str) -> Boxed<'a, Option<Timestamp>>;
    fn keep_spare(&self) -> Boxed<'_, ()>;
    fn make_private(&self, names: Vec<String>) -> Boxed<'_, ()>;
    fn clock(&self) -> Duration;
}

/// The methods of [`File`].
pub trait DynFile: Send + Sync {
    fn write_at<'a>(&'a self, at: u64, pieces: &'a [Bytes]) -> Io<'a, ()>;
    fn append_at<'a>(&'a self, at: u64, pieces: &'a [Bytes]) -> Io<'a, ()>;
    fn read_at(&self, at: u64, len: usize) -> Io<'_, Bytes>;
    fn set_len(&self, len: u64) -> Io<'_, ()>;
    fn sync(&self) -> Io<'_, ()>;
    fn size(&self) -> Io<'_, u64>;
    fn is_warm(&self, at: u64, len: usize) -> bool;
    fn warm(&self, at: u64, len: usize) -> Io<'_, ()>;
    fn start_writeback(&self, at: u64, len: u64);
    fn evict(&self, at: u64, len: u64);
    fn descriptor(&self) -> Option<BorrowedFd<'_>>;
}

struct Erased<T>(T);

impl<F: Fs> DynFs for Erased<F> {
    fn together(&self, work: Work) -> Io<'_, Box<dyn Any + Send>> {
        Box::pin(self.0.together(|fs| work(AnyFs::new(fs))))
    }
    fn open<'a>(&'a self, path: &'a str, how: Open) -> Io<'a, AnyFile> {
        Box::pin(async move { self.0.open(path, how).await.map(AnyFile::new) })
    }
    fn open_to_restore<'a>(&'a self, path: &'a str) -> Io<'a, AnyFile> {
        Box::pin(async { self.0.open_to_restore(path).await.map(AnyFile::new) })
    }
    fn lock<'a>(&'a self, path: &'a str) -> Io<'a, AnyFile> {
        Box::pin(async { self.0.lock(path).await.map(AnyFile::new) })
    }
    fn rename<'a>(&'a self, from: &'a str, to: &'a str) -> Io<'a, ()> {
        Box::pin(self.0.rename(from, to))
    }
    fn remove_file<'a>(&'a self, path: &'a str) -> Io<'a, ()> {
        Box::pin(self.0.remove_file(path))
    }
    fn create_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()> {
        Box::pin(self.0.create_dir(path))
    }
    fn remove_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()> {
        Box::pin(self.0.remove_dir(path))
    }
    fn list<'a>(&'a self, path: &'a str) -> Io<'a, Vec<Entry>> {
        Box::pin(self.0.list(path))
    }
    fn sync_dir<'a>(&'a self, path: &'a str) -> Io<'a, ()> {
        Box::pin(self.0.sync_dir(path))
    }
    fn space(&self) -> Io<'_, Space> {
        Box::pin(self.0.space())
    }
    fn modified<'a>(&'a self, path: &'a str) -> Boxed<'a, Option<Timestamp>> {
        Box::pin(self.0.modified(path))
    }
    fn keep_spare(&self) -> Boxed<'_, ()> {
        Box::pin(self.0.keep_spare())
    }
    fn make_private(&self, names: Vec<String>) -> Boxed<'_, ()> {
        Box::pin(self.0.make_private(names))
    }
    fn clock(&self) -> Duration {
        self.0.clock()
    }
}

impl<F: File> DynFile for Erased<F> {
    fn write_at<'a>(&'a self, at: u64, pieces: &'a [Bytes]) -> Io<'a, ()> {
        Box::pin(self.0.write_at(at, pieces))
    }
    fn append_at<'a>(&'a self, at: u64, pieces: &'a [Bytes]) -> Io<'a, ()> {
        Box::pin(self.0.append_at(at, pieces))
    }
    fn read_at(&self, at: u64, len: usize) -> Io<'_, Bytes> {
        Box::pin(self.0.read_at(at, len))
    }
    fn set_len(&self, len: u64) -> Io<'_, ()> {
        Box::pin(self.0.set_len(len))
    }
    fn sync(&self) -> Io<'_, ()> {
        Box::pin(self.0.sync())
    }
    fn size(&self) -> Io<'_, u64> {
        Box::pin(self.0.size())
    }
    fn is_warm(&self, at: u64, len: usize) -> bool {
        self.0.is_warm(at, len)
    }
    fn warm(&self, at: u64, len: usize) -> Io<'_, ()> {
        Box::pin(self.0.warm(at, len))
    }
    fn start_writeback(&self, at: u64, len: u64) {
        self.0.start_writeback(at, len);
    }
    fn evict(&self, at: u64, len: u64) {
        self.0.evict(at, len);
    }
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.0.descriptor()
    }
}
