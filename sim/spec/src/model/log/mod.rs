//! A partition's log: the list of all batches ever appended. Producer state, transactions and
//! leader epochs are derived from that list.
//!
//! On the idle cluster, actions wait until their writes are replicated, so the high watermark is
//! the log end offset. Under faults, the list has the committed batches.

mod fetch;
mod offsets;
mod produce;
mod producers;
mod read;
mod session;
mod states;

pub(crate) use fetch::LONG_POLL_MS;
pub(crate) use session::{Session, Sessions};
pub(crate) use states::{Read, States};

use super::admin::Operation;
use super::differences::Difference;
use super::register::{IDLE, Moment};
use super::rule::{Call, check, require};
use super::{Model, Partition};
use crate::reads::{self, RECORDS_BYTES_MAX, count_before, records_of};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::wire::records::marker::Marker;
use std::collections::BTreeMap;
use std::fmt;

const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    start: Offset,
    entries: Vec<Entry>,
    verifications: BTreeMap<ProducerId, producers::Verification>,
}

/// One batch.
#[derive(Clone)]
pub(crate) struct Entry {
    /// As it is stored.
    pub header: BatchHeader,
    /// As it was produced, until a response shows how it is stored.
    pub batch: Batch,
    committed_at: Moment,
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
    #[inline]
    fn new(batch: &Batch) -> Self {
        Self {
            header: *batch.header(),
            batch: batch.clone(),
            committed_at: IDLE,
            marker: Marker::of(batch),
            is_time_known: true,
            is_size_known: true,
            may_roll: false,
        }
    }

    /// `None` if the records are invalid.
    fn decode(batch: &Batch) -> Option<Self> {
        let mut records = Records::of(batch, RECORDS_BYTES_MAX).ok()?;
        records.all(|it| it.is_ok()).then(|| Self::new(batch))
    }

    #[inline]
    pub(crate) fn records(&self) -> Vec<Record> {
        let mut records = records_of(&self.batch);
        if self.header.is_log_append_time() {
            records.iter_mut().for_each(|it| it.timestamp = self.header.max_timestamp);
        }
        records
    }
}

impl Log {
    pub(crate) const fn new() -> Self {
        Self { start: Offset::ZERO, entries: Vec::new(), verifications: BTreeMap::new() }
    }

    /// Appends a batch that the cluster has committed.
    #[inline]
    pub(crate) fn commit(&mut self, now: Moment, batch: &Batch) -> Result<(), String> {
        let BatchHeader { base_offset, leader_epoch, .. } = *batch.header();
        let (end, last) = (self.end(), self.entries.last().map(|it| it.header.leader_epoch));
        require!(
            base_offset == end && last <= Some(leader_epoch),
            "a committed batch (offset {base_offset}, epoch {leader_epoch}) does not continue the \
             log (end offset {end}, last epoch {})",
            last.unwrap_or(NO_EPOCH)
        );
        self.entries.push(Entry { committed_at: now, ..Entry::new(batch) });
        Ok(())
    }

    /// The last batch that was committed before that moment.
    #[inline]
    pub(crate) fn last_before(&self, moment: Moment) -> Option<&BatchHeader> {
        let count = count_before(self.entries.len(), |at| self.entries[at].committed_at < moment);
        self.entries[..count].last().map(|it| &it.header)
    }

    /// Whether nothing was ever appended.
    pub(crate) fn is_unused(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn start(&self) -> Offset {
        self.start
    }

    #[inline]
    pub(crate) fn end(&self) -> Offset {
        self.entries.last().map_or(Offset::ZERO, |it| it.header.next_offset())
    }

    /// The batches from the one that holds `offset`, even if they are deleted.
    #[inline]
    pub(crate) fn entries_from(&self, offset: Offset) -> &[Entry] {
        let all = &self.entries;
        &all[count_before(all.len(), |at| all[at].header.next_offset() <= offset)..]
    }

    /// The batch that holds `offset`.
    #[inline]
    pub(crate) fn at(&self, offset: Offset) -> Option<&Entry> {
        self.entries_from(offset).first()
    }

    /// The offset of the producer's next marker, and whether that commits.
    #[inline]
    fn marker_after(&self, producer: ProducerId, offset: Offset) -> Option<(Offset, bool)> {
        reads::transaction_end(producer, self.entries_from(offset).iter().map(|it| &it.batch))
    }

    pub(crate) fn last_stable(&self) -> Offset {
        self.transactions()
            .iter()
            .find(|it| it.end.is_none())
            .map_or(self.end(), |it| it.first.max(self.start))
    }

    pub(crate) fn is_marker(&self, offset: Offset) -> bool {
        self.at(offset).is_some_and(|it| it.marker.is_some())
    }

    /// Whether the offset holds a record of an aborted transaction.
    pub(crate) fn is_aborted(&self, offset: Offset) -> bool {
        let batch = self.at(offset).filter(|it| it.header.is_transactional());
        let end = batch.and_then(|it| self.marker_after(it.header.producer_id, offset));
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
        self.check_topic_acl(operation, topic)?;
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
        self.append(topic, index, Entry { is_time_known: false, ..Entry::new(&batch) });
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
        partition.log.entries.iter_mut().for_each(|it| it.may_roll |= may_roll);
    }

    fn append(&mut self, topic: &str, index: PartitionIndex, mut entry: Entry) {
        let may_roll = self.has_small_segments(topic);
        let Some(Partition { log, leader_epoch, .. }) = self.partition_mut(topic, index) else {
            return;
        };
        entry.may_roll = may_roll || log.entries.last().is_some_and(|it| it.may_roll);
        entry.header.base_offset = log.end();
        entry.header.leader_epoch = *leader_epoch;
        entry.batch = entry.batch.stamp(log.end(), *leader_epoch);
        log.end_verification(&entry.header);
        log.entries.push(entry);
    }
}
