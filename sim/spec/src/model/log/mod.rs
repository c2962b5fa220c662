//! A partition's log: the list of all batches ever appended. Producer state, transactions and
//! leader epochs are derived from that list.
//!
//! Actions wait until their writes are replicated, so the high watermark is the log end offset.

mod fetch;
mod offsets;
mod produce;
mod producers;
mod read;

pub(crate) use fetch::{LONG_POLL_MS, Sessions};

use super::admin::{Operation, Resource};
use super::differences::Difference;
use super::rule::{Call, check};
use super::{Model, Partition};
use crate::reads;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::wire::records::marker::Marker;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    start: Offset,
    entries: Vec<Rc<Entry>>,
    verifications: BTreeMap<ProducerId, producers::Verification>,
}

/// One batch.
#[derive(Clone)]
pub(crate) struct Entry {
    pub header: BatchHeader,
    pub records: Vec<Record>,
    marker: Option<Marker>,
    /// False until a response shows the time that the broker chose, and a marker's coordinator
    /// epoch.
    is_time_known: bool,
    /// False until a fetch shows the size of a batch that the broker recompressed.
    is_size_known: bool,
    /// Whether the batch may be the first of a segment. A fetch may end at a segment boundary.
    may_roll: bool,
}

/// States are compared in this form. The checksum stands for the records.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}@{}", self.header.crc, self.header.leader_epoch)
    }
}

impl Entry {
    fn decode(batch: &Batch) -> Option<Self> {
        let records = Records::of(batch, 1 << 24).ok()?.collect::<Result<_, _>>().ok()?;
        Some(Self {
            header: *batch.header(),
            records,
            marker: Marker::of(batch),
            is_time_known: true,
            is_size_known: true,
            may_roll: false,
        })
    }
}

impl Log {
    /// Whether nothing was ever appended.
    pub(crate) fn is_unused(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn start(&self) -> Offset {
        self.start
    }

    pub(crate) fn end(&self) -> Offset {
        self.entries.last().map_or(Offset::ZERO, |it| it.header.next_offset())
    }

    /// The batches from the one that holds `offset`, even if they are deleted.
    pub(crate) fn entries_from(&self, offset: Offset) -> &[Rc<Entry>] {
        &self.entries[self.entries.partition_point(|it| it.header.last_offset() < offset)..]
    }

    pub(crate) fn last_stable(&self) -> Offset {
        self.transactions()
            .iter()
            .find(|it| it.end.is_none())
            .map_or(self.end(), |it| it.first.max(self.start))
    }

    pub(crate) fn is_marker(&self, offset: Offset) -> bool {
        self.entries_from(offset).first().is_some_and(|it| it.marker.is_some())
    }

    /// Whether the offset holds a record of an aborted transaction.
    pub(crate) fn is_aborted(&self, offset: Offset) -> bool {
        let entries = self.entries_from(offset);
        let markers = entries.iter().filter_map(|it| Some((it.header.base_offset, it.marker?)));
        let batch = entries.first().map(|it| &it.header).filter(|it| it.is_transactional());
        let end = batch.and_then(|it| reads::transaction_end(it.producer_id, markers));
        end.is_some_and(|(marker, is_commit)| !is_commit && offset < marker)
    }

    /// The offset up to which a consumer with this isolation level can read.
    pub(crate) fn readable_end(&self, isolation_level: i8) -> Offset {
        reads::readable_end(isolation_level, self.end(), self.last_stable())
    }
}

impl Partition {
    /// The largest leader epoch up to `epoch`, and its end offset (KIP-279).
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        if epoch == NO_EPOCH || epoch >= self.leader_epoch {
            return (epoch == self.leader_epoch).then(|| (epoch, self.log.end()));
        }
        let entries = self.log.entries_from(self.log.start);
        let (older, newer) =
            entries.split_at(entries.partition_point(|it| it.header.leader_epoch <= epoch));
        let end =
            newer.first().map_or(self.log.end(), |it| it.header.base_offset.max(self.log.start));
        Some((older.last().map_or(epoch, |it| it.header.leader_epoch), end))
    }

    /// Checks that the broker has a replica, and that the client knows the current leader epoch or
    /// gives none.
    fn on_replica(&self, call: &Call, epoch: LeaderEpoch) -> Result<&Self, ErrorCode> {
        check(self.replicas.contains(&call.broker), ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        check(epoch <= self.leader_epoch, ErrorCode::UNKNOWN_LEADER_EPOCH)?;
        check(epoch == self.leader_epoch || epoch == NO_EPOCH, ErrorCode::FENCED_LEADER_EPOCH)
            .map(|()| self)
    }

    fn on_leader(&self, call: &Call) -> Result<(), ErrorCode> {
        check(self.leader == call.broker, ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }
}

impl Model {
    /// Looks up a partition for a request. Authorization comes first, so that an error does not
    /// reveal whether the topic exists.
    pub(crate) fn access(
        &self,
        operation: Operation,
        topic: &str,
        index: PartitionIndex,
    ) -> Result<&Partition, ErrorCode> {
        check(
            self.allows(operation, Resource::Topic, topic),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        )?;
        self.partition(topic, index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// The result of independent checks, which are given in Kafka's order.
    fn first_error(
        &self,
        checks: &[Result<(), ErrorCode>],
        actual: ErrorCode,
    ) -> Result<(), ErrorCode> {
        check(
            !(self.differs(Difference::ErrorPrecedence) && checks.contains(&Err(actual))),
            actual,
        )?;
        checks.iter().copied().collect()
    }

    /// `shown` if an emptied log may report it in place of the later epoch `expected`.
    fn epoch_of_emptied(
        &self,
        log: &Log,
        expected: LeaderEpoch,
        shown: LeaderEpoch,
    ) -> LeaderEpoch {
        let is_kept = log.start == log.end()
            && log.entries.last().is_some_and(|it| it.header.leader_epoch == shown);
        if is_kept && self.differs(Difference::EmptiedLogKeepsEpoch) {
            shown.min(expected)
        } else {
            expected
        }
    }

    /// A topic config that is a limit.
    pub(crate) fn topic_limit(&self, topic: &str, key: &str) -> i64 {
        self.topic_config(topic, key)
            .trim()
            .parse()
            .ok()
            .filter(|limit| *limit >= 0)
            .unwrap_or(i64::MAX)
    }

    fn uses_append_time(&self, topic: &str) -> bool {
        self.topic_config(topic, "message.timestamp.type") == "LogAppendTime"
    }

    /// Appends a transaction marker, if the partition still exists.
    pub(super) fn append_marker(
        &mut self,
        topic: &str,
        index: PartitionIndex,
        marker: Marker,
        about: Timestamp,
    ) {
        let batch = if self.uses_append_time(topic) {
            marker.batch(about).append_time(about)
        } else {
            marker.batch(about)
        };
        let entry = Entry::decode(&batch).expect("the codec decodes its markers");
        self.append(topic, index, Entry { is_time_known: false, ..entry });
    }

    fn has_small_segments(&self, topic: &str) -> bool {
        let large = [
            ("segment.ms", 24 * 3_600_000),
            ("segment.bytes", 1 << 20),
            ("segment.index.bytes", 1 << 20),
        ];
        large.iter().any(|(key, large)| self.topic_limit(topic, key) < *large)
    }

    /// A copy in another directory or on another broker appends all batches again, and rolls its
    /// segments by the current configuration.
    pub(crate) fn on_moved(&mut self, topic: &str, index: PartitionIndex) {
        let may_roll = self.has_small_segments(topic);
        let partition = self.partition_mut(topic, index).expect("the partition exists");
        partition.was_moved = true;
        partition.deferred.clear();
        if may_roll {
            for entry in &mut partition.log.entries {
                Rc::make_mut(entry).may_roll = true;
            }
        }
    }

    fn append(&mut self, topic: &str, index: PartitionIndex, mut entry: Entry) {
        let may_roll = self.has_small_segments(topic);
        let Some(Partition { log, leader_epoch, .. }) = self.partition_mut(topic, index) else {
            return;
        };
        entry.may_roll = may_roll || log.entries.last().is_some_and(|it| it.may_roll);
        entry.header.base_offset = log.end();
        entry.header.leader_epoch = *leader_epoch;
        for (record, offset) in entry.records.iter_mut().zip(log.end().0..) {
            record.offset = Offset(offset);
        }
        log.end_verification(&entry.header);
        log.entries.push(Rc::new(entry));
    }
}
