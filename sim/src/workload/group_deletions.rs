//! How often each group has been deleted. The oracle counts the committed tombstones, and the
//! clients' checks read the counts.

use super::Locked;
use klamm_protocol::collections::SortedMap;

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupDeletions(Locked<SortedMap<String, u64>>);

impl GroupDeletions {
    pub(crate) fn add(&self, group: String) {
        *self.0.lock().entry(group).or_default() += 1;
    }

    pub(crate) fn count(&self, group: &str) -> u64 {
        self.0.lock().get(group).copied().unwrap_or(0)
    }
}
