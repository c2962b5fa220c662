//! What the journal of one log directory has done since the start, for its metrics.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub struct JournalCounters {
    pub commits: Counter,
    pub entries: Counter,
    pub bytes: Counter,
    /// Logs that waited for a commit, and synced their own files for lack of room.
    pub overflows: Counter,
    pub checkpoints: Counter,
}
