//! The metrics of share groups.

use crate::broker::view::View;
use klamm_coordinator::share::Counts;
use klamm_protocol::collections::SortedMap;
use std::sync::Arc;

/// One share group in the partitions that this broker leads, or has led since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareGauges {
    /// What has become of its records.
    pub counts: Counts,
    /// The records that wait for their dead letters.
    pub archiving: usize,
}

impl View<'_> {
    /// Computes the metrics of each share group.
    #[must_use]
    pub fn share_gauges(&self) -> Vec<(Arc<str>, ShareGauges)> {
        let share = &self.broker().api.share;
        let mut all = SortedMap::<Arc<str>, ShareGauges>::new();
        for (group, counts) in share.counts().iter() {
            all.entry(group.clone()).or_default().counts = counts;
        }
        for (group, records) in share.archiving() {
            all.entry(group.clone()).or_default().archiving += records;
        }
        all.into_iter().collect()
    }
}
