//! The state of one transactional id, and its record in `__transaction_state`.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::records::transaction::{PartitionsSchema, TransactionLogValue};
use std::collections::BTreeSet;

/// Estimated memory of a transactional id without its name and partitions.
const ID_BYTES: usize = 512;
/// Estimated memory of a topic in a transaction, without its name.
const TOPIC_BYTES: usize = 512;
const PARTITION_BYTES: usize = 16;

/// Partitions by topic name.
pub type Partitions = SortedMap<String, BTreeSet<PartitionIndex>>;

/// One incarnation of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// The highest epoch that a producer gets. The one above is left for the markers that fence it.
    pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

    pub(super) fn bumped(self) -> Self {
        Self { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }
}

/// The state of a transaction.
///
/// ```text
///   Empty, Complete ──► Ongoing ──► Prepare ──► Complete
///                                   (markers are being written)
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The producer has not begun a transaction.
    Empty,
    /// The transaction has partitions and no outcome yet.
    Ongoing,
    /// The outcome is decided, and the markers are being written.
    Prepare {
        /// Whether it commits rather than aborts.
        is_commit: bool,
    },
    /// All markers are written.
    Complete {
        /// Whether it commits rather than aborts.
        is_commit: bool,
    },
}

impl Status {
    /// In the order of their numbers in a record.
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::Prepare { is_commit: true },
        Self::Prepare { is_commit: false },
        Self::Complete { is_commit: true },
        Self::Complete { is_commit: false },
    ];
    /// Kafka's names, in the same order. It never writes the last two.
    pub const NAMES: [&str; 8] = [
        "Empty",
        "Ongoing",
        "PrepareCommit",
        "PrepareAbort",
        "CompleteCommit",
        "CompleteAbort",
        "Dead",
        "PrepareEpochFence",
    ];

    fn number(self) -> usize {
        Self::ALL.iter().position(|status| *status == self).expect("every status is listed")
    }

    /// The name that Kafka's tools print.
    pub fn name(self) -> &'static str {
        Self::NAMES[self.number()]
    }
}

/// A transactional id's producer, and its current or last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The current producer id and epoch.
    pub producer: Producer,
    /// The id that it had before its epochs ran out.
    pub(super) previous_id: ProducerId,
    /// The id that it gets when this transaction is complete, because its epochs have run out.
    pub(super) next_id: ProducerId,
    /// The incarnation that may ask again for the current one (KIP-360). As in Kafka, this is not
    /// in the record.
    pub(super) retrying: Option<Producer>,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// The state of the transaction.
    pub status: Status,
    /// The partitions in the transaction.
    pub partitions: Partitions,
    pub(super) updated: Timestamp,
    /// When the transaction began.
    pub started: Timestamp,
    /// Whether it follows transaction version 2, in which every transaction ends with an epoch bump
    /// (KIP-890).
    pub(super) is_v2: bool,
}

impl Transaction {
    pub(super) fn new(producer: Producer, timeout_ms: i32) -> Self {
        Self {
            producer,
            previous_id: ProducerId::NONE,
            next_id: ProducerId::NONE,
            retrying: None,
            timeout_ms,
            status: Status::Empty,
            partitions: Partitions::new(),
            updated: Timestamp::NONE,
            started: Timestamp::NONE,
            is_v2: false,
        }
    }

    /// Whether it has begun and not all its markers are written.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.status, Status::Ongoing | Status::Prepare { .. })
    }

    /// Estimated memory, with the name `id`.
    pub(super) fn bytes(&self, id: &str) -> usize {
        let topics = self
            .partitions
            .iter()
            .map(|(topic, indexes)| TOPIC_BYTES + topic.len() + indexes.len() * PARTITION_BYTES);
        ID_BYTES + id.len() + topics.sum::<usize>()
    }

    pub(super) fn to_value(&self) -> TransactionLogValue {
        let topic = |(topic, indexes): (&String, &BTreeSet<PartitionIndex>)| PartitionsSchema {
            topic: topic.clone(),
            partition_ids: indexes.iter().copied().collect(),
        };
        TransactionLogValue {
            producer_id: self.producer.id,
            previous_producer_id: self.previous_id,
            next_producer_id: self.next_id,
            producer_epoch: self.producer.epoch,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: i8::try_from(self.status.number()).expect("the number fits"),
            transaction_partitions: (self.status != Status::Empty)
                .then(|| self.partitions.iter().map(topic).collect()),
            transaction_last_update_timestamp_ms: self.updated,
            transaction_start_timestamp_ms: self.started,
            client_transaction_version: if self.is_v2 { 2 } else { 0 },
        }
    }

    /// `None` if the status is unknown.
    pub(super) fn from_value(value: TransactionLogValue) -> Option<Self> {
        let topics = value.transaction_partitions.unwrap_or_default().into_iter();
        Some(Self {
            producer: Producer { id: value.producer_id, epoch: value.producer_epoch },
            previous_id: value.previous_producer_id,
            next_id: value.next_producer_id,
            retrying: None,
            timeout_ms: value.transaction_timeout_ms,
            status: *Status::ALL.get(usize::try_from(value.transaction_status).ok()?)?,
            partitions: topics
                .map(|topic| (topic.topic, topic.partition_ids.into_iter().collect()))
                .collect(),
            updated: value.transaction_last_update_timestamp_ms,
            started: value.transaction_start_timestamp_ms,
            is_v2: value.client_transaction_version >= 2,
        })
    }
}
