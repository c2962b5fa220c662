//! Finds the first record with the largest timestamp (KIP-734) through searches by time.
//!
//! The first search, for the largest timestamp of the segments, normally finds it. If that record
//! is below the log start offset, the timestamps under it are bisected.

use klamm_log::store::FoundTime;
use klamm_protocol::time::Timestamp;

#[derive(Clone, Copy, Debug)]
pub(super) struct MaxTimestamp {
    best: Option<FoundTime>,
    /// No record has a larger timestamp.
    limit: i64,
    /// The timestamp of the search in flight.
    searched: i64,
}

impl MaxTimestamp {
    /// The first search is for `limit`.
    pub(super) fn new(limit: Timestamp) -> Self {
        Self { best: None, limit: limit.0, searched: limit.0 }
    }

    /// Takes the result of a search. Returns the timestamp of the next one, unless `best` is final.
    pub(super) fn advance(&mut self, found: Option<FoundTime>) -> Option<Timestamp> {
        match found {
            Some(_) => self.best = found,
            None => self.limit = self.searched.checked_sub(1)?,
        }
        let least = self
            .best
            .map_or(Some(0), |best| best.time.0.checked_add(1))
            .filter(|least| *least <= self.limit)?;
        // Any record narrows the range more than a bisection from 0 would.
        self.searched = if self.best.is_some() { least.midpoint(self.limit) } else { least };
        Some(Timestamp(self.searched))
    }

    pub(super) fn best(&self) -> Option<FoundTime> {
        self.best
    }
}
