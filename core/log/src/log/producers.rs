//! The state of idempotent producers in a partition: the last five batches of each, used to detect
//! duplicates.
//!
//! It always equals the result of replaying the log. The snapshot file has Kafka's format
//! (`ProducerStateManager`), with one entry per retained batch, oldest first. Kafka's reader keeps
//! only a producer's last entry; klamm keeps all of them. The state of transactions follows the
//! entries, where Kafka's reader ignores it.

use super::aborted::Aborted;
use super::transactions::Transactions;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::BATCHES_REMEMBERED;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::{mutant, probe, required};
use std::collections::VecDeque;

/// The reason of a `StoreFault::Damaged` for a log whose records are intact. `StoreOp::Reopen` then
/// opens it without those producers.
pub const SNAPSHOTS_LOST: &str = "all producer snapshots are corrupt or missing, and only they \
                                  had the producers of the deleted segments";

/// The largest snapshot that a leader sends and a follower accepts. It holds at least 250,000
/// producers.
pub const COPIED_BYTES_MAX: usize = 64 << 20;

const VERSION: i16 = 1;
const ENTRY_BYTES: usize = 8 + 2 + 4 + 8 + 4 + 8 + 4 + 8;

/// A batch that was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BatchMetadata {
    /// Its last sequence.
    pub last_sequence: Sequence,
    /// Its last offset.
    pub last_offset: Offset,
    /// The last offset minus the first. The sequences differ by the same amount.
    pub offset_delta: i32,
    /// Its largest timestamp.
    pub timestamp: Timestamp,
}

/// What a snapshot has for a producer without batches, as in Kafka.
const NO_BATCH: BatchMetadata = BatchMetadata {
    last_sequence: Sequence(-1),
    last_offset: Offset::UNKNOWN,
    offset_delta: 0,
    timestamp: Timestamp::NONE,
};

/// One producer's newest incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Producer {
    /// Its epoch.
    pub epoch: ProducerEpoch,
    /// Its newest batches, oldest first; at most `BATCHES_REMEMBERED`. Empty if only a transaction
    /// marker has this epoch.
    pub batches: VecDeque<BatchMetadata>,
}

impl Producer {
    fn push(&mut self, batch: BatchMetadata) {
        if self.batches.len() == BATCHES_REMEMBERED {
            self.batches.pop_front();
        }
        // Most producers of a flood send one batch, and doubling would reserve eight for the
        // others.
        self.batches.reserve_exact(1);
        self.batches.push_back(batch);
    }
}

/// All producers of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Producers {
    by_id: SortedMap<ProducerId, Producer>,
    transactions: Transactions,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is new: append it.
    Accept,
    /// It is already in the log. Respond as for the original, but no earlier than for that.
    Duplicate {
        /// The original's first offset.
        base: Offset,
        /// The original's last offset.
        last: Offset,
        /// The original's largest timestamp.
        timestamp: Timestamp,
    },
}

/// A malformed snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadSnapshot;

impl Producers {
    /// Applies a batch that is in the log, which may be a transaction marker.
    pub fn replay_batch(&mut self, batch: &Batch) {
        let Some(marker) = Marker::of(batch) else { return self.replay(batch.header()) };
        self.in_epoch(batch.header());
        self.transactions.on_marker(batch.header(), marker);
    }

    /// The producer of a batch. A new epoch starts without batches.
    fn in_epoch(&mut self, header: &BatchHeader) -> &mut Producer {
        let producer = self
            .by_id
            .entry(header.producer_id)
            .or_insert(Producer { epoch: header.producer_epoch, batches: VecDeque::new() });
        if producer.epoch != header.producer_epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }
        producer
    }

    /// Applies a batch that is in the log. Batches without a producer id change nothing, and
    /// markers need [`replay_batch`](Self::replay_batch).
    pub fn replay(&mut self, header: &BatchHeader) {
        if !header.is_idempotent() || header.is_control() {
            return;
        }
        if header.is_transactional() {
            self.transactions.on_batch(header);
        }
        self.in_epoch(header).push(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: header.last_offset(),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        });
    }

    /// What to do with a batch that a producer sends (Kafka's `ProducerAppendInfo`). Batches
    /// without a producer id are always accepted.
    ///
    /// # Errors
    /// `INVALID_PRODUCER_EPOCH` for a fenced incarnation. `OUT_OF_ORDER_SEQUENCE_NUMBER` if a batch
    /// is missing before this one, or this one is older than the retained batches.
    /// `INVALID_TXN_STATE` for a batch outside of the producer's open transaction.
    pub fn check_batch(&self, header: &BatchHeader) -> Result<Verdict, ErrorCode> {
        if !header.is_idempotent() {
            return Ok(Verdict::Accept);
        }
        // KIP-360: a producer whose state has expired continues with its current sequence.
        let Some(producer) = self.by_id.get(&header.producer_id) else {
            return Ok(Verdict::Accept);
        };
        if header.producer_epoch < producer.epoch {
            probe!("a fenced producer epoch is refused");
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        // This applies only to a new batch: a duplicate may have been written before the
        // transaction began.
        let is_outside = !header.is_transactional()
            && self.transactions.first_offset(header.producer_id).is_some();
        let accept =
            if is_outside { Err(ErrorCode::INVALID_TXN_STATE) } else { Ok(Verdict::Accept) };
        if header.producer_epoch > producer.epoch || producer.batches.is_empty() {
            let fresh = header.base_sequence == Sequence(0);
            return if fresh { accept } else { Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER) };
        }
        let duplicate = producer.batches.iter().rev().find(|batch| {
            batch.last_sequence == header.last_sequence()
                && batch.offset_delta == header.last_offset_delta
        });
        let newest = producer.batches.back().expect("checked above");
        mutant!(WindowOne, let duplicate = duplicate.filter(|batch| *batch == newest));
        if let Some(batch) = duplicate {
            probe!("a duplicate batch is acknowledged with its original offset");
            mutant!(DupWrongOffset, let batch = newest);
            let last = batch.last_offset;
            return Ok(Verdict::Duplicate {
                base: last.plus(-i64::from(batch.offset_delta)),
                last,
                timestamp: batch.timestamp,
            });
        }
        if header.base_sequence == newest.last_sequence.plus(1) {
            return accept;
        }
        probe!("a sequence out of order is refused");
        Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)
    }

    /// Checks a marker before it is appended. `bumps_epoch`: it is of transaction version 2, where
    /// every transaction ends in a new epoch.
    pub fn check_marker(&self, marker: Marker, bumps_epoch: bool) -> Result<(), ErrorCode> {
        let Some(producer) = self.get(marker.producer) else { return Ok(()) };
        // KIP-1228: a late copy of the previous transaction's marker has the epoch of the open one.
        let is_late = bumps_epoch
            && marker.epoch == producer.epoch
            && self.transactions.first_offset(marker.producer).is_some();
        if marker.epoch < producer.epoch || is_late {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        if marker.coordinator_epoch < self.transactions.coordinator_epoch(marker.producer) {
            return Err(ErrorCode::TRANSACTION_COORDINATOR_FENCED);
        }
        Ok(())
    }

    /// The transactions of these producers.
    #[must_use]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The aborted transactions, which recovery completes from their index files.
    pub fn aborted_mut(&mut self) -> &mut Aborted {
        self.transactions.aborted_mut()
    }

    /// The producer with that id, if it is remembered.
    #[must_use]
    pub fn get(&self, id: ProducerId) -> Option<&Producer> {
        self.by_id.get(&id)
    }

    /// Which producers are remembered.
    pub fn ids(&self) -> impl Iterator<Item = ProducerId> {
        self.by_id.keys().copied()
    }

    /// How many producers are remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether none is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The timestamp of a producer's last batch. Between transactions, that of its last marker if
    /// it is later.
    pub fn last_timestamp(&self, id: ProducerId) -> Timestamp {
        let batch = self.get(id).and_then(|producer| producer.batches.back());
        let marker = if self.transactions.first_offset(id).is_some() {
            Timestamp::NONE
        } else {
            self.transactions.since(id)
        };
        batch.map_or(Timestamp::NONE, |batch| batch.timestamp).max(marker)
    }

    /// Forgets producers whose last batch or marker is older than `before`
    /// (`producer.id.expiration.ms`), unless they have an open transaction.
    pub fn expire(&mut self, before: Timestamp) {
        self.retain(|id, producer, transactions| {
            // Most producers are recent, and need no lookup.
            let is_recent = producer.batches.back().is_some_and(|batch| batch.timestamp >= before)
                || transactions.since(id) >= before;
            mutant!(ProducersForgotten, let is_recent = !is_recent);
            is_recent || transactions.first_offset(id).is_some()
        });
    }

    /// Forgets the older half of the producers that have only a marker in their epoch. They have no
    /// batch that a retry could duplicate.
    pub(super) fn evict_marker_only(&mut self) {
        let is_evictable = |id, producer: &Producer| {
            required!(WritersEvicted, producer.batches.is_empty())
                && self.transactions.first_offset(id).is_none()
        };
        let evictable = self.by_id.iter().filter(|(id, producer)| is_evictable(**id, producer));
        let mut by_age: Vec<_> =
            evictable.map(|(id, _)| (self.transactions.since(*id), *id)).collect();
        by_age.sort_unstable();
        let evicted: SortedSet<_> = by_age[..by_age.len() / 2].iter().map(|(_, id)| *id).collect();
        self.retain(|id, _, _| !evicted.contains(&id));
    }

    fn retain(&mut self, keeps: impl Fn(ProducerId, &Producer, &Transactions) -> bool) {
        let removed: Vec<_> = self
            .by_id
            .extract_if(.., |id, producer| !keeps(*id, producer, &self.transactions))
            .map(|(id, _)| id)
            .collect();
        if !removed.is_empty() {
            self.transactions.retain(|id| removed.binary_search(&id).is_err());
        }
    }

    /// The state from which to replay a log that starts at `offset`. It omits the producers whose
    /// retained batches are all at or above that offset: they can no longer retry an earlier batch.
    #[must_use]
    pub fn before(&self, offset: Offset) -> Self {
        let mut by_id = self.by_id.clone();
        by_id.retain(|_, producer| {
            producer.batches.front().is_none_or(|oldest| oldest.last_offset < offset)
        });
        for producer in by_id.values_mut() {
            producer.batches.retain(|batch| batch.last_offset < offset);
        }
        let mut transactions = self.transactions.before(offset);
        transactions.retain(|id| by_id.contains_key(&id));
        Self { by_id, transactions }
    }

    /// The state for a replica whose log restarts at `offset`. It has no open transactions: a
    /// replay reopens those that have records left, and the others have nothing to hide from
    /// consumers.
    pub fn for_restart_at(&self, offset: Offset) -> Self {
        let Self { by_id, transactions } = self.before(offset);
        Self { by_id, transactions: transactions.before(Offset::ZERO) }
    }

    /// The snapshot file's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let count: usize = self.by_id.values().map(|producer| producer.batches.len().max(1)).sum();
        let mut body = BytesMut::with_capacity(4 + count * ENTRY_BYTES);
        body.put_u32(u32::try_from(count).expect("fewer than 2^32 batches are remembered"));
        for (id, producer) in &self.by_id {
            let marker = producer
                .batches
                .is_empty()
                .then(|| BatchMetadata { timestamp: self.transactions.since(*id), ..NO_BATCH });
            for batch in producer.batches.iter().chain(&marker) {
                body.put_i64(id.0);
                body.put_i16(producer.epoch.0);
                body.put_i32(batch.last_sequence.0);
                body.put_i64(batch.last_offset.0);
                body.put_i32(batch.offset_delta);
                body.put_i64(batch.timestamp.0);
                body.put_i32(self.transactions.coordinator_epoch(*id));
                body.put_i64(self.transactions.first_offset(*id).unwrap_or(Offset::UNKNOWN).0);
            }
        }
        self.transactions.encode(&mut body);
        let mut file = BytesMut::with_capacity(6 + body.len());
        file.put_i16(VERSION);
        file.put_u32(crc32c::crc32c(&body));
        file.put_slice(&body);
        file.freeze()
    }

    /// Reads a snapshot file. One that Kafka wrote has no aborted transactions: see
    /// [`Aborted::import`].
    ///
    /// # Errors
    /// `BadSnapshot` if the version, checksum or length is wrong.
    pub fn decode(mut file: Bytes) -> Result<Self, BadSnapshot> {
        if file.len() < 10 || file.get_i16() != VERSION || file.get_u32() != crc32c::crc32c(&file) {
            return Err(BadSnapshot);
        }
        let count = file.get_u32() as usize;
        let trailer = file.get(count.saturating_mul(ENTRY_BYTES)..).ok_or(BadSnapshot)?;
        let has_trailer = !trailer.is_empty();
        let mut producers = Self {
            by_id: SortedMap::new(),
            transactions: Transactions::decode(trailer).ok_or(BadSnapshot)?,
        };
        for _ in 0..count {
            let id = ProducerId(file.get_i64());
            let epoch = ProducerEpoch(file.get_i16());
            let batch = BatchMetadata {
                last_sequence: Sequence(file.get_i32()),
                last_offset: Offset(file.get_i64()),
                offset_delta: file.get_i32(),
                timestamp: Timestamp(file.get_i64()),
            };
            let coordinator_epoch = file.get_i32();
            let first_offset = Offset(file.get_i64());
            if !has_trailer {
                producers
                    .transactions
                    .restore(id, first_offset, coordinator_epoch, batch.timestamp)
                    .ok_or(BadSnapshot)?;
            }
            let producer =
                producers.by_id.entry(id).or_insert(Producer { epoch, batches: VecDeque::new() });
            if producer.epoch != epoch {
                return Err(BadSnapshot);
            }
            if batch.last_offset != NO_BATCH.last_offset {
                producer.push(batch);
            }
        }
        Ok(producers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    fn header(sequence: i32, time: i64, is_transactional: bool) -> BatchHeader {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(Timestamp(time), &Payload::default());
        let identity =
            Identity { id: ProducerId(1), epoch: ProducerEpoch(0), sequence: Sequence(sequence) };
        let batch = if is_transactional {
            builder.finish_transactional(identity)
        } else {
            builder.finish(identity)
        };
        BatchHeader { base_offset: Offset(sequence.into()), ..*batch.header() }
    }

    fn in_transaction() -> Producers {
        let mut producers = Producers::default();
        [header(0, 10, false), header(1, 30, true), header(2, 20, true)]
            .iter()
            .for_each(|it| producers.replay(it));
        producers
    }

    #[test]
    fn a_duplicate_from_before_the_open_transaction_is_recognized() {
        assert!(matches!(
            in_transaction().check_batch(&header(0, 10, false)),
            Ok(Verdict::Duplicate { base: Offset(0), .. })
        ));
        assert_eq!(
            in_transaction().check_batch(&header(3, 10, false)),
            Err(ErrorCode::INVALID_TXN_STATE)
        );
    }

    #[test]
    fn a_restarted_log_gets_the_earlier_batches_but_no_open_transaction() {
        let mut copy = in_transaction().for_restart_at(Offset(2));
        assert_eq!(copy.transactions().oldest(), None);
        assert!(matches!(
            copy.check_batch(&header(1, 30, true)),
            Ok(Verdict::Duplicate { base: Offset(1), .. })
        ));
        assert_eq!(copy.check_batch(&header(2, 20, true)), Ok(Verdict::Accept));
        copy.replay(&header(2, 20, true));
        assert_eq!(copy.transactions().oldest(), Some((Offset(2), ProducerId(1))));
    }

    #[test]
    fn the_last_timestamp_in_a_transaction_is_that_of_its_last_batch() {
        assert_eq!(in_transaction().last_timestamp(ProducerId(1)), Timestamp(20));
    }
}
