//! What the journal of one log directory has done since the start, for its metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// A count that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Its current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters of one journal.
#[derive(Debug, Default)]
pub struct JournalCounters {
    /// Frames that were written and synced.
    pub commits: Counter,
    /// The entries in those frames.
    pub entries: Counter,
    /// The bytes of those frames.
    pub bytes: Counter,
    /// Logs that waited for a commit, and synced their own files for lack of room.
    pub overflows: Counter,
    /// Completed checkpoints.
    pub checkpoints: Counter,
}
