//! The appends of a coordinator's shard that the high watermark has not passed yet.

use klamm_protocol::id::Offset;
use std::collections::VecDeque;

/// The sequence number of an append since the shard was loaded, starting at 1. It is committed once
/// the high watermark has passed that append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark(pub u64);

impl Mark {
    /// Stands for the records that were in the log when the shard was loaded.
    pub(crate) const LOADED: Self = Self(0);
    /// Is never committed.
    pub(super) const NEVER: Self = Self(u64::MAX);

    /// The mark of the following append.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[derive(Clone, Debug)]
pub(super) struct InFlightAppends {
    planned: Mark,
    /// Each append with its end offset, which is unknown until the log has assigned it.
    appends: VecDeque<(Mark, Option<Offset>)>,
    log_end: Offset,
    high: Offset,
}

impl InFlightAppends {
    /// For a shard that is loaded from a log with this end and high watermark.
    pub(super) fn new(log_end: Offset, high: Offset) -> Self {
        let appends = [(Mark::LOADED, Some(log_end))].into();
        let mut new = Self { planned: Mark::LOADED, appends, log_end, high };
        new.drop_committed();
        new
    }

    pub(super) fn last(&self) -> Mark {
        self.planned
    }

    pub(super) fn log_end(&self) -> Offset {
        self.log_end
    }

    /// Whether the append is below the high watermark.
    pub(super) fn is_committed(&self, mark: Mark) -> bool {
        mark < self.appends.front().map_or(self.planned.next(), |(first, _)| *first)
    }

    /// Numbers the next append.
    pub(super) fn plan(&mut self) -> Mark {
        self.planned = self.planned.next();
        self.appends.push_back((self.planned, None));
        self.planned
    }

    /// Notes that the append is in the log and ends at `end`.
    pub(super) fn set_end_offset(&mut self, mark: Mark, end: Offset) {
        let flight = self.appends.iter_mut().rfind(|(planned, _)| *planned == mark);
        flight.expect("a planned append is in flight").1 = Some(end);
        self.log_end = end;
        self.drop_committed();
    }

    /// Advances the high watermark.
    pub(super) fn set_high_watermark(&mut self, high: Offset) {
        self.high = self.high.max(high);
        self.drop_committed();
    }

    fn drop_committed(&mut self) {
        while self
            .appends
            .pop_front_if(|(_, end)| end.is_some_and(|end| end <= self.high))
            .is_some()
        {}
    }
}
