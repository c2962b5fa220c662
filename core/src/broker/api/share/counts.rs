//! What has become of the records of each share group, in the partitions that this process has led.

use crate::broker::context::Context;
use klamm_coordinator::share::Counts;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Beyond that, the group that has been idle for the longest time is forgotten.
const GROUPS_MAX: usize = 1000;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    counts: Counts,
    changed: Instant,
    next_warning: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupCounts(SortedMap<Arc<str>, Entry>);

impl GroupCounts {
    pub(super) fn add(&mut self, cx: &mut Context, group: &Arc<str>, counts: Counts) {
        if let Some(discarded) = self.count(cx.now(), group, counts) {
            cx.warn(format!(
                "share group {group:?} has archived {discarded} record(s) on this broker without a \
                 dead letter, because they were rejected or reached the delivery limit; set \
                 errors.deadletterqueue.topic.name to keep such records"
            ));
        }
    }

    /// Counts records that were deleted before their dead letters could copy them.
    pub(super) fn add_uncopied(&mut self, cx: &mut Context, group: &Arc<str>, records: i64) {
        let counts = Counts { discarded: records, ..Counts::default() };
        if let Some(discarded) = self.count(cx.now(), group, counts) {
            cx.warn(format!(
                "share group {group:?} has discarded {discarded} record(s) on this broker; the \
                 latest have dead letters without a copy, because retention or compaction removed \
                 them first"
            ));
        }
    }

    /// Returns the group's number of discarded records, if a warning about them is due.
    fn count(&mut self, now: Instant, group: &Arc<str>, counts: Counts) -> Option<i64> {
        if counts == Counts::default() {
            return None;
        }
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(group) {
            let oldest = self.0.iter().min_by_key(|(_, entry)| entry.changed);
            let oldest = oldest.expect("it is full").0.clone();
            self.0.remove(&oldest);
        }
        let entry = self.0.entry(group.clone()).or_default();
        entry.counts.add(counts);
        entry.changed = now;
        if counts.discarded == 0 || now < entry.next_warning {
            return None;
        }
        entry.next_warning = now.after(WARNING_INTERVAL);
        Some(entry.counts.discarded)
    }

    pub(crate) fn of(&self, group: &str) -> Counts {
        self.0.get(group).map(|entry| entry.counts).unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, Counts)> {
        self.0.iter().map(|(group, entry)| (group, entry.counts))
    }
}
