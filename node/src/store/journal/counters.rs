//! What the journal of one log directory has done since the start, for its metrics.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(in crate::store) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the metrics page reads it"))]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct JournalCounters {
    pub(crate) commits: Counter,
    pub(crate) entries: Counter,
    pub(crate) bytes: Counter,
    /// Logs that waited for a commit, and synced their own files for lack of room.
    pub(crate) overflows: Counter,
    pub(crate) checkpoints: Counter,
}
