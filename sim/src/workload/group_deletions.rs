//! How often each group has been deleted. The oracle counts the committed tombstones, and the
//! clients' checks read the counts.

use klamm_protocol::collections::SortedMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A run has one thread. The mutex keeps the public types that hold this `Send` and `Sync`.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupDeletions(Arc<Mutex<SortedMap<String, u64>>>);

impl GroupDeletions {
    pub(crate) fn add(&self, group: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_default() += 1;
    }

    pub(crate) fn count(&self, group: &str) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(group).copied().unwrap_or(0)
    }
}
