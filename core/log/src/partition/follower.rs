//! The follower state of a partition: its leader and its high watermark. The broker's fetcher
//! decides what to fetch, for all of a leader's partitions together.
//!
//! Invariants: `high_watermark` ≤ the log end offset, and a diverging tail is truncated before the
//! leader's high watermark is adopted (KAFKA-14704).

use crate::log::Log;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::request::Token;
use std::collections::BTreeSet;
use std::ops::Range;

/// The state of a follower replica.
#[derive(Clone, Debug)]
pub struct Follower {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The leader, or `None` if the partition has none.
    pub leader: Option<BrokerId>,
    /// Its log.
    pub log: Log,
    /// Delayed consumer fetches, rechecked when the high watermark advances.
    pub fetches: BTreeSet<Token>,
    high_watermark: Offset,
    leader_start: Offset,
}

/// What a follower does after `OFFSET_OUT_OF_RANGE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutOfRangeAction {
    /// The leader has deleted the records that the follower needs, or the logs do not overlap.
    /// Delete the whole log and start at this offset.
    Restart(Offset),
    /// The follower is ahead of the leader. Truncate to this offset; the leader epochs reveal any
    /// further divergence.
    Truncate(Offset),
    /// The offset is now within the leader's log. Fetch again.
    Fetch,
}

impl Follower {
    /// Creates the follower state for `log`, in which everything below `high_watermark` is known to
    /// be committed.
    #[must_use]
    pub fn new(
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        log: Log,
        high_watermark: Offset,
    ) -> Self {
        let high_watermark = high_watermark.clamp(log.start(), log.end());
        let leader_start = log.start();
        Self { epoch, leader, log, fetches: BTreeSet::new(), high_watermark, leader_start }
    }

    /// The high watermark.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Decides how to continue, given the offset range `leader_range` of the leader's log.
    #[must_use]
    pub fn on_out_of_range(&self, leader_range: &Range<Offset>) -> OutOfRangeAction {
        let end = self.log.end();
        // KAFKA-2143: an end offset above the leader's was mistaken for one below the leader's
        // start offset. A log that starts above the leader's end offset does not overlap with the
        // leader's log.
        if end < leader_range.start || self.log.start() > leader_range.end {
            OutOfRangeAction::Restart(leader_range.start)
        } else if end > leader_range.end {
            OutOfRangeAction::Truncate(leader_range.end)
        } else {
            OutOfRangeAction::Fetch
        }
    }

    /// Applies the high watermark of a fetch response. Returns whether the local one advanced.
    pub fn update_high_watermark(&mut self, high_watermark: Offset) -> bool {
        let high_watermark = high_watermark.clamp(self.log.start(), self.log.end());
        let has_advanced = high_watermark > self.high_watermark;
        self.high_watermark = self.high_watermark.max(high_watermark);
        // Clients are served up to the lower of the two.
        self.log.on_committed(self.high_watermark.min(self.log.written()));
        has_advanced
    }

    /// Records the leader's log start offset. The leader sends it only once, so it is kept until it
    /// can be applied.
    pub fn update_leader_start(&mut self, start: Offset) {
        self.leader_start = self.leader_start.max(start);
    }

    /// The highest allowed log start offset. Above the durable end offset, a crash would leave an
    /// empty log without producer state.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.leader_start.min(self.high_watermark).min(self.log.durable())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Recovered;
    use crate::log::segments::Segment;
    use crate::log::store::Ops;
    use klamm_config::Durability;
    use klamm_config::layers::Layers;
    use klamm_config::{Properties, TopicConfig};
    use klamm_protocol::id::LogId;
    use klamm_protocol::testing::numbered;
    use klamm_protocol::time::Timestamp;

    fn out_of_range(log: Range<i64>, leader_range: Range<i64>) -> OutOfRangeAction {
        let (start, end) = (Offset(log.start), Offset(log.end));
        let found =
            Recovered { start, end, segments: vec![Segment::empty(start)], ..Recovered::empty() };
        let log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, found);
        Follower::new(LeaderEpoch(1), Some(BrokerId(2)), log, end)
            .on_out_of_range(&(Offset(leader_range.start)..Offset(leader_range.end)))
    }

    #[test]
    fn the_log_start_offset_does_not_pass_the_durable_end() {
        let mut log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, Recovered::empty());
        let none = Properties::new();
        let config = TopicConfig::new(&none, Layers::of_static(&none));
        log.append_as_leader(
            &numbered(0),
            LeaderEpoch(1),
            &config,
            Timestamp(1000),
            &mut Ops::default(),
        );
        let mut follower = Follower::new(LeaderEpoch(1), Some(BrokerId(2)), log, Offset(0));
        follower.update_high_watermark(Offset(1));
        follower.update_leader_start(Offset(1));
        assert_eq!(follower.start(), Offset(0));
        follower.log.on_written(Offset(1));
        follower.log.on_synced(Offset(1));
        assert_eq!(follower.start(), Offset(1), "the leader does not have to send it again");
    }

    #[test]
    fn only_a_log_that_does_not_overlap_the_leaders_is_deleted() {
        assert_eq!(out_of_range(0..9, 10..20), OutOfRangeAction::Restart(Offset(10)));
        assert_eq!(
            out_of_range(9..9, 10..10),
            OutOfRangeAction::Restart(Offset(10)),
            "the leader has deleted everything"
        );
        assert_eq!(out_of_range(15..21, 10..20), OutOfRangeAction::Truncate(Offset(20)));
        assert_eq!(out_of_range(0..21, 0..0), OutOfRangeAction::Truncate(Offset(0)));
        assert_eq!(
            out_of_range(21..21, 0..0),
            OutOfRangeAction::Restart(Offset(0)),
            "an unclean leader has nothing, and this replica deleted everything"
        );
        assert_eq!(out_of_range(21..25, 10..20), OutOfRangeAction::Restart(Offset(10)));
        for end in [10, 15, 20] {
            assert_eq!(
                out_of_range(0..end, 10..20),
                OutOfRangeAction::Fetch,
                "the leader has appended in the meantime"
            );
        }
    }
}
