//! Tracks which records may legitimately be missing: those that an operator deleted, and those that
//! retention may have deleted. All others must be readable.

use klamm_checker::history::Key;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::time::CLOCK_TOLERANCE_MS;
use klamm_protocol::time::Timestamp;

pub use crate::plan::Retention;

/// The deletions that were requested or that retention allows.
#[derive(Clone, Debug, Default)]
pub struct DeletedRecords {
    retention: Option<Retention>,
    skew_ms: i64,
    wall: Timestamp,
    /// The highest offset in a DeleteRecords request, by key.
    requested: SortedMap<Key, i64>,
    /// An upper bound on the bytes sent, by key.
    sent: SortedMap<Key, u64>,
    /// The log start offsets that the final reader saw.
    starts: SortedMap<Key, i64>,
}

/// An upper bound on the size of a single-record batch, without the value.
const OVERHEAD: u64 = 150;

impl DeletedRecords {
    /// `skew_ms` is how far a node's wall clock may be ahead of the clients'.
    #[must_use]
    pub fn new(retention: Option<Retention>, skew_ms: i64) -> Self {
        Self { retention, skew_ms, ..Self::default() }
    }

    /// Whether any record may have been deleted.
    #[must_use]
    pub fn may_delete(&self) -> bool {
        self.retention.is_some() || !self.requested.is_empty()
    }

    /// Advances the clients' wall clock.
    pub fn advance(&mut self, wall: Timestamp) {
        self.wall = self.wall.max(wall);
    }

    /// Records a request to delete all records below `offset`.
    pub fn on_delete_records(&mut self, key: Key, offset: i64) {
        let requested = self.requested.entry(key).or_default();
        *requested = offset.max(*requested);
    }

    /// Records that a record of this size was sent.
    pub fn on_sent(&mut self, key: Key, bytes: usize) {
        *self.sent.entry(key).or_default() += bytes as u64 + OVERHEAD;
    }

    /// Whether the record at `offset` may have been deleted. `time` is its timestamp, if known.
    #[must_use]
    pub fn may_be_deleted(&self, key: Key, offset: i64, time: Option<i64>) -> bool {
        let by_retention = match self.retention {
            None => false,
            Some(Retention::Ms(keep)) => {
                // A timestamp from a clock that was ahead does not give the record's age. The
                // oracle checks those records by their append time.
                time.is_none_or(|time| {
                    self.wall.0 + self.skew_ms - time >= keep
                        || time > self.wall.0 + CLOCK_TOLERANCE_MS
                })
            }
            Some(Retention::Bytes(keep)) => self.sent.get(&key).is_some_and(|sent| *sent >= keep),
        };
        by_retention || self.requested.get(&key).is_some_and(|requested| offset < *requested)
    }

    /// Records the log start offset that the final reader saw.
    pub fn set_start(&mut self, key: Key, start: i64) {
        let log_start = self.starts.entry(key).or_default();
        *log_start = start.max(*log_start);
    }

    /// The final log start offset.
    #[must_use]
    pub fn start(&self, key: Key) -> i64 {
        self.starts.get(&key).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_or_expired_records_may_be_missing() {
        let mut deleted = DeletedRecords::default();
        deleted.on_delete_records(Key(0), 5);
        assert!(
            deleted.may_be_deleted(Key(0), 4, None)
                && !deleted.may_be_deleted(Key(0), 5, None)
                && !deleted.may_be_deleted(Key(1), 0, None)
        );
        let mut deleted = DeletedRecords::new(Some(Retention::Ms(100)), 10);
        deleted.advance(Timestamp(1_000));
        assert!(
            deleted.may_be_deleted(Key(0), 0, Some(910))
                && !deleted.may_be_deleted(Key(0), 0, Some(911))
        );
        let mut deleted = DeletedRecords::new(Some(Retention::Bytes(1_000)), 0);
        deleted.on_sent(Key(0), 800);
        assert!(!deleted.may_be_deleted(Key(0), 0, None));
        deleted.on_sent(Key(0), 100);
        assert!(deleted.may_be_deleted(Key(0), 0, None));
    }
}
