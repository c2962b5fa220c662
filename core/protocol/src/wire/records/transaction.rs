//! Records of `__transaction_state`, as in Kafka's `TransactionLogKey` and `TransactionLogValue`.

use crate::id::{PartitionIndex, ProducerEpoch, ProducerId};
use crate::time::Timestamp;
use crate::wire::macros::message;
use crate::wire::message::{decode_versioned, encode_versioned};
use crate::wire::primitive::Malformed;
use crate::wire::record::Payload;

message! {
    /// A transactional id.
    TransactionLogKey {
        transactional_id: String = ..,
    }
}

message! {
    /// Its producer and its current transaction.
    TransactionLogValue {
        producer_id: ProducerId = ..,
        previous_producer_id: ProducerId = 1..; tag 0; default ProducerId(-1),
        next_producer_id: ProducerId = 1..; tag 1; default ProducerId(-1),
        producer_epoch: ProducerEpoch = ..,
        transaction_timeout_ms: i32 = ..,
        transaction_status: i8 = ..,
        transaction_partitions: Option<Vec<PartitionsSchema>> = ..,
        transaction_last_update_timestamp_ms: Timestamp = ..,
        transaction_start_timestamp_ms: Timestamp = ..,
        client_transaction_version: i16 = 1..; tag 2,
    }

    PartitionsSchema {
        topic: String = ..,
        partition_ids: Vec<PartitionIndex> = ..,
    }
}

/// The record that sets the state of a transactional id, or deletes it.
#[must_use]
pub fn encode(transactional_id: &str, value: Option<&TransactionLogValue>) -> Payload {
    let key = TransactionLogKey { transactional_id: transactional_id.to_owned() };
    Payload {
        key: Some(encode_versioned(&key, 0, i16::MAX)),
        value: value.map(|value| encode_versioned(value, 1, 1)),
        headers: Vec::new(),
    }
}

/// The transactional id of a record, and its state unless the record deletes it.
///
/// # Errors
/// The record is of another kind or version, or is cut short.
pub fn decode(payload: &Payload) -> Result<(String, Option<TransactionLogValue>), Malformed> {
    let (_, key): (_, TransactionLogKey) =
        decode_versioned(payload.key.clone().unwrap_or_default(), 0, i16::MAX)?;
    let value = payload.value.clone().map(|value| decode_versioned(value, 1, 1)).transpose()?;
    Ok((key.transactional_id, value.map(|(_, value)| value)))
}
