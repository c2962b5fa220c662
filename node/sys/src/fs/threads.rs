//! The blocking threads of one log directory. A disk that hangs takes only these.

use crate::thread_group;
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, mpsc};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Enough to keep a disk busy. Threads start on demand, and end when they are idle.
const THREADS_MAX: usize = 32;
/// A call of `Fs::together` keeps its thread while it waits for a descriptor, and the operations
/// that hold descriptors need a thread to finish.
const TOGETHER_MAX: usize = 24;
/// Hints in progress. Further ones are dropped.
const HINTS_MAX: usize = 2;

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug)]
pub(super) struct Threads {
    /// Only its pool of blocking threads is used. `None` while it is dropped.
    runtime: Option<Runtime>,
    together: Arc<Semaphore>,
    hints: Arc<Semaphore>,
    /// Each result of `occupy` holds a clone.
    occupants: Arc<()>,
}

// Public types that hold one have these traits.
impl UnwindSafe for Threads {}
impl RefUnwindSafe for Threads {}

impl Threads {
    pub(super) fn new() -> Self {
        let mut builder = Builder::new_current_thread();
        builder
            .max_blocking_threads(THREADS_MAX)
            .thread_name("disk")
            .on_thread_start(|| MAY_BLOCK.set(true));
        let runtime = builder.build().expect("a runtime without drivers takes no resources");
        let [together, hints] =
            [TOGETHER_MAX, HINTS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { runtime: Some(runtime), together, hints, occupants: Arc::default() }
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only `drop` takes it")
    }

    /// Exempt from tokio's budget: the store polls many such futures in one turn, and a future that
    /// is pending only because the budget of that turn is spent wakes itself at once, so that the
    /// turn would never end.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        tokio::task::unconstrained(self.runtime().spawn_blocking(work))
            .await
            .unwrap_or_else(|lost| Err(io::Error::other(lost)))
    }

    /// Like `run`, on the caller's own group of threads if it has one with a thread to spare.
    pub(super) async fn run_here<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let here = if Arc::strong_count(&self.occupants) > 1 {
            Err(work)
        } else {
            thread_group::run_after_poll(work)
        };
        match here {
            Ok(result) => result.await.unwrap_or_else(|lost| Err(io::Error::other(lost))),
            Err(work) => self.run(work).await,
        }
    }

    /// Starts work that may block, and that nothing depends on.
    pub(super) fn hint(&self, work: impl FnOnce() + Send + 'static) {
        if let Ok(permit) = Arc::clone(&self.hints).try_acquire_owned() {
            self.runtime().spawn_blocking(move || {
                work();
                drop(permit);
            });
        }
    }

    /// Blocks all threads until the result is dropped.
    pub(super) fn occupy(&self) -> impl Send + use<> {
        let block = |_| {
            let (release, released) = mpsc::channel::<()>();
            self.runtime().spawn_blocking(move || released.recv());
            release
        };
        (Arc::clone(&self.occupants), (0..THREADS_MAX).map(block).collect::<Vec<_>>())
    }

    pub(super) async fn together_permit(&self) -> Option<OwnedSemaphorePermit> {
        tokio::task::unconstrained(Arc::clone(&self.together).acquire_owned()).await.ok()
    }
}

impl Drop for Threads {
    /// Does not wait for threads that are blocked.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Holds the last reference to a file. `close` can block, and files are dropped by connections and
/// under the lock of the file cache.
#[derive(Debug)]
pub(super) struct Closer {
    file: Option<Arc<File>>,
    threads: Arc<Threads>,
}

impl Closer {
    pub(super) fn new(file: Arc<File>, threads: Arc<Threads>) -> Self {
        Self { file: Some(file), threads }
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        if let Some(file) = self.file.take().filter(|_| !MAY_BLOCK.get()) {
            self.threads.runtime().spawn_blocking(|| drop(file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_blocked_threads_of_one_directory_hold_up_no_other() {
        let (blocked, other, disk) =
            (Threads::new(), Threads::new(), Arc::new(std::sync::RwLock::new(())));
        let frozen = disk.write().expect("it is new");
        for disk in std::iter::repeat_n(Arc::clone(&disk), 1_000) {
            blocked.runtime().spawn_blocking(move || drop(disk.read()));
        }
        let (done, is_done) = mpsc::channel();
        other.runtime().spawn_blocking(move || done.send(()));
        is_done.recv().expect("the work has run");
        drop(blocked);
        drop(frozen);
    }
}
