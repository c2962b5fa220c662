//! Bounds on concurrent operations that hold files open. One request may name thousands of
//! partitions; without these each would take a descriptor.

use super::pacer::Pacer;
use klamm_protocol::mutant;
use klamm_sys::fs::AnyFs;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// What an operation does. Each kind has its own permits, so that syncs never queue behind reads.
/// The holder of an `Open` permit waits for no other permit, and the holders of the others only for
/// `Open`, or for `Verify` during a `Read`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    /// Opens a file for the cache.
    Open,
    /// Reads a segment and its index.
    Read,
    /// Syncs one file.
    Sync,
    /// Truncates or recovers a log, or syncs all its files to set it aside.
    Recover,
    /// Reads records from the disk for a connection. It takes a blocking thread, of which syncs
    /// need some.
    Warm,
    /// Creates the folder of a log.
    Create,
    /// Compares the checksums of a large region. It takes a buffer and a blocking thread.
    Verify,
}

/// The permits of one log directory. Clones share them.
#[derive(Clone)]
pub(crate) struct Permits {
    semaphores: Arc<[Arc<Semaphore>; 7]>,
    pacer: Arc<Pacer>,
}

impl Permits {
    /// In proportion to its share of the file cache, which follows the descriptor limit.
    pub(crate) fn new(cached_files: usize) -> Self {
        let share = |divisor: usize, min: usize, max: usize| {
            let permits = (cached_files / divisor).clamp(min, max);
            mutant!(DescriptorsUnbounded, let permits = permits + (1 << 20));
            Arc::new(Semaphore::new(permits))
        };
        let fixed = |permits| Arc::new(Semaphore::new(permits));
        let semaphores = [
            share(16, 8, 32),
            share(8, 8, 1_024),
            share(8, 16, 1_024),
            share(24, 4, 64),
            fixed(8),
            fixed(16),
            fixed(16),
        ];
        Self { semaphores: Arc::new(semaphores), pacer: Arc::new(Pacer::new(None)) }
    }

    /// Makes bulk work yield to commits, as timed by the clock of `fs`.
    pub(crate) fn paced(self, fs: &AnyFs) -> Self {
        Self { pacer: Arc::new(Pacer::new(Some(fs.clone()))), ..self }
    }

    pub(crate) fn pacer(&self) -> &Arc<Pacer> {
        &self.pacer
    }

    pub(crate) fn acquire(
        &self,
        activity: Activity,
    ) -> impl Future<Output = OwnedSemaphorePermit> + Send + use<> {
        let semaphore = Arc::clone(&self.semaphores[activity as usize]);
        async move {
            // Unlike waiting, trying does not use up tokio's poll budget, which all tasks of the
            // store share.
            match Arc::clone(&semaphore).try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => semaphore.acquire_owned().await.expect("it is never closed"),
            }
        }
    }
}
