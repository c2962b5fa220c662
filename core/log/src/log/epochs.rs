//! The start offset of each leader epoch (Kafka's `LeaderEpochFileCache`, KIP-101, KIP-279), and
//! the `leader-epoch-checkpoint` format.

use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::required;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use std::fmt::Write as _;

/// The start offset of each epoch. Both are strictly increasing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Epochs(Vec<(LeaderEpoch, Offset)>);

impl Epochs {
    /// Records that `epoch` appended at `start`. Does nothing if the epoch is already known or
    /// older.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        if self.latest().is_some_and(|latest| epoch <= latest) {
            return;
        }
        // An epoch that started at or after this offset has no records below it, so it is dropped
        // as if it had never written.
        self.0.retain(|(_, at)| *at < start);
        self.0.push((epoch, start));
    }

    /// The newest epoch that has written.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.0.last().map(|(epoch, _)| *epoch)
    }

    /// The entries, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.0
    }

    /// The largest known epoch at or below `requested`, and its end offset
    /// (`OffsetForLeaderEpoch`). An epoch older than all known ones ends where the first known one
    /// starts: a follower's later records of that epoch were never committed, or have been deleted
    /// here (Kafka's `LeaderEpochFileCache.endOffsetFor`).
    #[must_use]
    pub fn end_of(&self, requested: LeaderEpoch, log_end: Offset) -> (LeaderEpoch, Offset) {
        let next = self.0.partition_point(|(epoch, _)| *epoch <= requested);
        let known = next.checked_sub(1).map_or(requested, |at| self.0[at].0);
        (known, self.0.get(next).map_or(log_end, |(_, start)| *start))
    }

    /// The epoch of the record at `offset`. `None` below the first entry.
    #[must_use]
    pub fn at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let next = self.0.partition_point(|(_, start)| *start <= offset);
        Some(self.0.get(next.checked_sub(1)?)?.0)
    }

    /// Whether a batch that was read back from this log has the epoch in which it was written. No
    /// checksum covers the epoch, because leaders overwrite it.
    #[must_use]
    pub fn matches_batch(&self, header: &BatchHeader) -> bool {
        let expected = self.at(header.base_offset);
        required!(RottenEpochTaken, expected.is_none_or(|epoch| epoch == header.leader_epoch))
    }

    /// How many of the leading `batches` from a leader in epoch `current` may be appended: a
    /// batch's epoch must be neither below that of its predecessor nor above `current`
    /// (KAFKA-18723).
    #[must_use]
    pub fn valid_prefix_len(&self, batches: &[Batch], current: LeaderEpoch) -> usize {
        let mut last = self.latest().unwrap_or(LeaderEpoch(-1));
        for (count, batch) in batches.iter().enumerate() {
            let epoch = batch.header().leader_epoch;
            if !required!(RottenEpochTaken, (last..=current).contains(&epoch)) {
                return count;
            }
            last = epoch;
        }
        batches.len()
    }

    /// Removes the epochs that start at or after `end`.
    pub fn truncate_from_end(&mut self, end: Offset) {
        self.0.retain(|(_, start)| *start < end);
    }

    /// Removes the epochs that have no record in `start..end`. An empty log keeps its newest epoch,
    /// as it does when its records are deleted. Otherwise it would not learn that an unclean leader
    /// never had them.
    pub fn truncate_to(&mut self, start: Offset, end: Offset) {
        let is_emptied = start == end && start > Offset::ZERO;
        self.truncate_from_end(if is_emptied { end.plus(1) } else { end });
    }

    /// Moves the start to `start`. The epoch that contains `start` now starts there, and older ones
    /// are removed.
    pub fn truncate_from_start(&mut self, start: Offset) {
        let keep = self.0.partition_point(|(_, at)| *at <= start).saturating_sub(1);
        self.0.drain(..keep);
        if let Some(first) = self.0.first_mut() {
            first.1 = first.1.max(start);
        }
    }

    /// The file's text: the version, the count, and one `epoch offset` per line.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.0.len());
        for (epoch, start) in &self.0 {
            writeln!(text, "{epoch} {start}").expect("writing to a String cannot fail");
        }
        text
    }

    /// Parses the file's text. `None` if it is malformed or not increasing.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        if lines.next()? != "0" {
            return None;
        }
        let count: usize = lines.next()?.parse().ok()?;
        let mut entries: Vec<(LeaderEpoch, Offset)> = Vec::new();
        for line in lines {
            let (epoch, start) = line.split_once(' ')?;
            let entry = (LeaderEpoch(epoch.parse().ok()?), Offset(start.parse().ok()?));
            if entries.last().is_some_and(|last| last.0 >= entry.0 || last.1 >= entry.1) {
                return None;
            }
            entries.push(entry);
        }
        (entries.len() == count).then_some(Self(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Epochs {
        let mut epochs = Epochs::default();
        for (epoch, start) in [(1, 0), (3, 10), (4, 20)] {
            epochs.assign(LeaderEpoch(epoch), Offset(start));
        }
        epochs
    }

    #[test]
    fn an_empty_epoch_is_replaced_by_the_next() {
        let mut epochs = three();
        epochs.assign(LeaderEpoch(5), Offset(20));
        assert_eq!(epochs.entries().last(), Some(&(LeaderEpoch(5), Offset(20))));
        assert_eq!(epochs.entries().len(), 3);
        epochs.assign(LeaderEpoch(2), Offset(99));
        assert_eq!(epochs.latest(), Some(LeaderEpoch(5)), "an old epoch changes nothing");
    }

    #[test]
    fn an_unknown_epoch_resolves_to_the_largest_below_it() {
        let (epochs, end) = (three(), Offset(30));
        assert_eq!(epochs.end_of(LeaderEpoch(0), end), (LeaderEpoch(0), Offset(0)));
        assert_eq!(Epochs::default().end_of(LeaderEpoch(3), end), (LeaderEpoch(3), end));
        assert_eq!(epochs.end_of(LeaderEpoch(2), end), (LeaderEpoch(1), Offset(10)));
        assert_eq!(epochs.end_of(LeaderEpoch(3), end), (LeaderEpoch(3), Offset(20)));
        assert_eq!(epochs.end_of(LeaderEpoch(9), end), (LeaderEpoch(4), end));
        assert_eq!(epochs.at(Offset(19)), Some(LeaderEpoch(3)));
    }

    #[test]
    fn truncation_keeps_epochs_that_have_records() {
        let mut epochs = three();
        epochs.truncate_from_end(Offset(20));
        assert_eq!(epochs.latest(), Some(LeaderEpoch(3)));
        epochs.truncate_from_start(Offset(12));
        assert_eq!(epochs.entries(), [(LeaderEpoch(3), Offset(12))]);
    }

    #[test]
    fn an_empty_log_keeps_its_last_epoch() {
        let of = |start: i64, end: i64| {
            let mut epochs = three();
            epochs.truncate_to(Offset(start), Offset(end));
            epochs.latest()
        };
        assert_eq!(
            [of(0, 20), of(20, 20), of(19, 19)],
            [Some(LeaderEpoch(3)), Some(LeaderEpoch(4)), Some(LeaderEpoch(3))]
        );
        assert_eq!(of(0, 0), None, "nothing was ever deleted");
    }

    #[test]
    fn the_checkpoint_round_trips_and_rejects_malformed_text() {
        assert_eq!(Epochs::decode(&three().encode()), Some(three()));
        for text in ["", "1\n0\n", "0\n2\n1 0\n", "0\n2\n2 0\n1 5\n", "0\n1\n1 x\n"] {
            assert_eq!(Epochs::decode(text), None, "{text:?}");
        }
    }
}
