//! This node's view of the metadata log: the committed image, the uncommitted records and, on the
//! active controller, the planned image.
//!
//! ```text
//!   committed image ──► records in the log ──► planned image
//!   what brokers act on                        what the active controller makes plans from
//! ```
//!
//! It does no I/O: the owner of the log reports appends, truncations and commits.

use super::image::{Change, Image, ReplayError};
use super::record::{self, Record};
use klamm_protocol::id::Offset;
use klamm_protocol::mutant;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use std::collections::VecDeque;

/// Identifies a proposal that waits to be committed. Ids increase and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub u64);

/// A batch that is in the log and not committed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Uncommitted {
    /// Its base offset.
    base: Offset,
    /// The batch is committed when the high watermark reaches this offset.
    end: Offset,
    size: Size,
    records: Vec<Record>,
}

/// A batch's size in the log, and its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Size {
    bytes: u32,
    time: Timestamp,
}

impl Size {
    fn of(header: &BatchHeader) -> Self {
        Self { bytes: header.bytes, time: header.max_timestamp }
    }
}

/// The state that only the active controller has.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Active {
    planned: Image,
}

/// The metadata log's state on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Controller {
    committed: Image,
    /// The log is committed and replayed up to here.
    applied: Offset,
    /// The timestamp of the last replayed batch.
    applied_time: Timestamp,
    /// The changes from a restored snapshot, to be reported by the next `commit`.
    unreported_changes: Vec<Change>,
    /// The log end offset.
    end: Offset,
    uncommitted: VecDeque<Uncommitted>,
    /// The committed records of a transaction that has not ended (KIP-868), with their offsets.
    /// Only Kafka begins one.
    transaction: Option<Vec<(i64, Record)>>,
    active: Option<Active>,
    /// The pending proposals, each with the offset that must be committed. They stay pending when
    /// this node loses the leadership.
    waiting: VecDeque<(CommitId, Offset)>,
    next: u64,
}

/// The result of advancing the high watermark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// What the records changed, in order.
    pub changes: Vec<Change>,
    /// The proposals that are now committed.
    pub done: Vec<CommitId>,
    /// The size of the committed batches.
    pub bytes: u64,
}

impl Controller {
    /// The committed image.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.committed
    }

    /// The image including the uncommitted proposals. Plans are made from it, so that they never
    /// conflict.
    #[must_use]
    pub fn planned(&self) -> &Image {
        self.active.as_ref().map_or(&self.committed, |active| &active.planned)
    }

    /// The offset of the next record.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The offset up to which the log has been replayed into the image.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.applied
    }

    /// The timestamp of the last replayed batch.
    #[must_use]
    pub fn applied_time(&self) -> Timestamp {
        self.applied_time
    }

    /// The image for a snapshot, and the snapshot's end offset.
    #[must_use]
    pub fn snapshot(&self) -> (&Image, Offset) {
        let end = self.applied;
        mutant!(SnapshotAboveHigh, let end = if self.is_active() { self.end } else { end });
        mutant!(SnapshotAboveHigh, return (self.planned(), end));
        (&self.committed, end)
    }

    /// Whether a transaction is open. No snapshot can be taken then, and a new active controller
    /// must abort it.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Whether this is the active controller, which may make plans.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Adds a batch that a leader appended to the log.
    ///
    /// # Errors
    /// The batch cannot be decoded, which makes the log unusable. The message is for the operator.
    pub fn append(&mut self, batch: &Batch) -> Result<(), String> {
        let base = batch.header().base_offset;
        let end = batch.header().next_offset();
        assert!(base >= self.end, "a batch at {base} of a metadata log that ends at {}", self.end);
        let records = record::read(batch)?.into_iter().map(|(_, record)| record).collect();
        self.uncommitted.push_back(Uncommitted {
            base,
            end,
            size: Size::of(batch.header()),
            records,
        });
        self.end = end;
        Ok(())
    }

    /// Adds a control batch, which does not affect the image.
    pub fn append_control(&mut self, header: &BatchHeader) {
        let base = header.base_offset;
        let end = header.next_offset();
        assert!(
            base >= self.end,
            "a control batch at {base} of a metadata log that ends at {}",
            self.end
        );
        self.uncommitted.push_back(Uncommitted {
            base,
            end,
            size: Size::of(header),
            records: Vec::new(),
        });
        self.end = end;
    }

    /// Reports that the log was truncated to `to`. Returns the proposals that are permanently lost,
    /// because the new leader does not have them.
    pub fn truncate(&mut self, to: Offset) -> Vec<CommitId> {
        assert!(
            to >= self.applied,
            "committed metadata is truncated at {to}, below {}",
            self.applied
        );
        assert!(!self.is_active(), "only a follower truncates its log");
        while self.uncommitted.back().is_some_and(|last| last.end > to) {
            self.uncommitted.pop_back();
        }
        self.end = to;
        let lost = self.waiting.partition_point(|(_, end)| *end <= to);
        self.waiting.split_off(lost).into_iter().map(|(id, _)| id).collect()
    }

    /// Replaces the log below `end` with a snapshot, whose last batch has the timestamp `time`. The
    /// log is then empty, and starts at `end`. The next `commit` reports the changes. Returns the
    /// pending proposals, whose outcome is unknown: a snapshot does not show which records it
    /// includes.
    pub fn restore(&mut self, image: Image, end: Offset, time: Timestamp) -> Vec<CommitId> {
        assert!(
            end >= self.applied,
            "committed metadata goes back from {} to a snapshot at {end}",
            self.applied
        );
        assert!(!self.is_active(), "an active controller never restores a snapshot");
        self.unreported_changes.extend(self.committed.changes_to(&image));
        self.uncommitted.clear();
        self.transaction = None;
        self.committed = image;
        self.applied = end;
        self.applied_time = time;
        self.end = end;
        std::mem::take(&mut self.waiting).into_iter().map(|(id, _)| id).collect()
    }

    /// Allows plans to be made. Call this once this node leads the quorum, and all records from
    /// before its leadership are committed.
    pub fn activate(&mut self) {
        assert!(self.uncommitted.is_empty(), "the log is committed up to {} only", self.applied);
        self.active = Some(Active { planned: self.committed.clone() });
    }

    /// Reports that this node is no longer the leader. The pending proposals are resolved when the
    /// next leader commits or truncates them.
    pub fn deactivate(&mut self) {
        mutant!(RenounceNoSnapshot, self.committed = self.planned().clone());
        self.active = None;
    }

    /// Applies a plan's records to the planned image. Returns the id to wait for, and the batch to
    /// append at `end`.
    ///
    /// A plan without records appends nothing, but its response still waits until the image that it
    /// was made from is committed.
    ///
    /// # Panics
    /// If this is not the active controller, or if the records contradict the planned image. That
    /// is a bug, since plans are made from that image.
    pub fn propose(&mut self, records: Vec<Record>, at: Timestamp) -> (CommitId, Option<Batch>) {
        let active = self.active.as_mut().expect("only the active controller proposes");
        for record in &records {
            if let Err(ReplayError(why)) = active.planned.replay(record) {
                panic!("a plan contradicts the image it was made from: {why}");
            }
        }
        let batch = (!records.is_empty()).then(|| record::batch(&records, at));
        let base = self.end;
        self.end = base.plus(i64::try_from(records.len()).expect("few records"));
        let id = CommitId(self.next);
        self.next += 1;
        self.waiting.push_back((id, self.end));
        if let Some(batch) = &batch {
            self.uncommitted.push_back(Uncommitted {
                base,
                end: self.end,
                size: Size::of(batch.header()),
                records,
            });
        }
        (id, batch)
    }

    /// Replays the records below the high watermark `high`.
    ///
    /// # Errors
    /// A record is inconsistent with the preceding ones. A controller never writes such a log.
    pub fn commit(&mut self, high: Offset) -> Result<Committed, String> {
        let mut committed = Committed {
            changes: std::mem::take(&mut self.unreported_changes),
            ..Committed::default()
        };
        while let Some(first) = self.uncommitted.pop_front_if(|first| first.end <= high) {
            for (at, record) in (first.base.0..).zip(first.records) {
                self.replay(at, record, &mut committed.changes)?;
            }
            committed.bytes += u64::from(first.size.bytes);
            self.applied = first.end;
            self.applied_time = first.size.time;
        }
        while let Some((id, _)) = self.waiting.pop_front_if(|(_, end)| *end <= self.applied) {
            committed.done.push(id);
        }
        Ok(committed)
    }

    fn replay(&mut self, at: i64, record: Record, changes: &mut Vec<Change>) -> Result<(), String> {
        match (record, &mut self.transaction) {
            (Record::BeginTransaction(_), None) => self.transaction = Some(Vec::new()),
            (Record::BeginTransaction(_), Some(_)) => {
                return Err(format!("at offset {at}: a transaction begins within another"));
            }
            (Record::AbortTransaction(_), _) => self.transaction = None,
            (Record::EndTransaction(_), _) => {
                for (at, record) in self.transaction.take().unwrap_or_default() {
                    self.replay(at, record, changes)?;
                }
            }
            (record, Some(held)) => held.push((at, record)),
            (record, None) => changes.push(
                self.committed
                    .replay(&record)
                    .map_err(|ReplayError(why)| format!("at offset {at}: {why}"))?,
            ),
        }
        Ok(())
    }

    /// Checks the invariants that hold after every step.
    pub fn check(&self) {
        let ends = self.uncommitted.iter().map(|batch| batch.end);
        assert!(
            ends.clone().zip(ends.skip(1)).all(|(a, b)| a < b),
            "batches of the metadata log out of order"
        );
        assert!(
            self.applied <= self.end,
            "metadata replayed up to {}, past the end {}",
            self.applied,
            self.end
        );
        let waits = || self.waiting.iter().map(|(_, end)| *end);
        assert!(
            waits().is_sorted() && waits().all(|end| end <= self.end),
            "a proposal waits past the end {} of the metadata log",
            self.end
        );
        if let Some(active) = &self.active
            && self.uncommitted.is_empty()
        {
            assert_eq!(
                self.committed.counts(),
                active.planned.counts(),
                "everything is committed, and the images differ"
            );
        }
    }

    /// Like `check`, but compares every topic, partition and config. Only for tests, since it reads
    /// all metadata.
    #[cfg(test)]
    pub(crate) fn check_all(&self) {
        self.check();
        if let Some(active) = &self.active
            && self.uncommitted.is_empty()
        {
            assert!(
                self.committed == active.planned,
                "everything is committed, and the images differ"
            );
        }
    }

    /// See `Image::share_topics`.
    pub fn share_topics(&mut self, other: &Image) {
        self.committed.share_topics(other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::Uuid;
    use klamm_protocol::testing::panics;
    use klamm_protocol::wire::records::metadata::TopicRecord;

    /// An active controller that has proposed two topics, each in a batch.
    fn proposing() -> Controller {
        let mut controller = Controller::default();
        controller.activate();
        for number in [1, 2] {
            let topic = TopicRecord { name: format!("t{number}"), topic_id: Uuid([number; 16]) };
            controller.propose(vec![Record::Topic(topic)], Timestamp(0));
        }
        controller
    }

    #[test]
    fn transaction_takes_effect_only_when_it_ends() {
        let begin = Record::BeginTransaction(Default::default());
        let topic = Record::Topic(TopicRecord::default());
        for (last, topics) in [
            (Record::EndTransaction(Default::default()), 1),
            (Record::AbortTransaction(Default::default()), 0),
        ] {
            let mut controller = Controller::default();
            for (at, record) in (0..).zip([begin.clone(), topic.clone(), last]) {
                assert_eq!(
                    (controller.is_in_transaction(), controller.image().topics().count()),
                    (at > 0, 0)
                );
                controller
                    .append(
                        &record::batch(&[record], Timestamp(0))
                            .stamp(Offset(at), klamm_protocol::id::LeaderEpoch(1)),
                    )
                    .unwrap();
                controller.commit(Offset(at + 1)).unwrap();
            }
            assert_eq!(
                (controller.is_in_transaction(), controller.image().topics().count()),
                (false, topics)
            );
        }
    }

    #[test]
    fn check_detects_inconsistent_state() {
        let mut committed = proposing();
        committed.check();
        committed.commit(Offset(2)).unwrap();
        committed.check();
        let mut swapped = proposing();
        swapped.uncommitted.swap(0, 1);
        panics("batches of the metadata log out of order", || swapped.check());
        panics("metadata replayed up to 3, past the end 2", || {
            Controller { applied: Offset(3), ..proposing() }.check()
        });
        panics("a proposal waits past the end 1", || {
            Controller { end: Offset(1), ..proposing() }.check()
        });
        panics("the images differ", || {
            Controller { committed: Image::default(), ..committed }.check()
        });
    }
}
