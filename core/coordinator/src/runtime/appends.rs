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
}

#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightAppends {
    planned: Mark,
    /// Each append with its end offset, which is unknown until the log has assigned it.
    appends: VecDeque<(Mark, Option<Offset>)>,
    high: Offset,
}

impl InFlightAppends {
    /// Whether the append is below the high watermark.
    pub(crate) fn is_committed(&self, mark: Mark) -> bool {
        self.appends.front().is_none_or(|(first, _)| mark < *first)
    }

    /// Numbers the next append.
    pub(crate) fn plan(&mut self) -> Mark {
        self.planned = Mark(self.planned.0 + 1);
        self.appends.push_back((self.planned, None));
        self.planned
    }

    /// Notes that the loaded records are committed once the high watermark reaches `end`.
    pub(crate) fn loaded_up_to(&mut self, end: Offset) {
        assert!(self.appends.is_empty(), "no append is planned while the shard loads");
        self.appends.push_back((Mark::LOADED, Some(end)));
        self.drop_committed();
    }

    /// Notes that the append is in the log and ends at `end`.
    pub(crate) fn set_end_offset(&mut self, mark: Mark, end: Offset) {
        let flight = self.appends.iter_mut().rfind(|(planned, _)| *planned == mark);
        flight.expect("a planned append is in flight").1 = Some(end);
        self.drop_committed();
    }

    /// Advances the high watermark.
    pub(crate) fn set_high_watermark(&mut self, high: Offset) {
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
