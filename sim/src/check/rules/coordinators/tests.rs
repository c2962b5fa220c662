use super::replay::Replay;
use super::transactions::{State, Transactions};
use bytes::Bytes;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Uuid,
};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::wire::records::transaction::{PartitionsSchema, TransactionLogValue};

const PARTITION: PartitionId = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
const PRODUCER: ProducerId = ProducerId(7);

fn payload(value: Option<&'static str>) -> Payload {
    Payload { key: Some(Bytes::from("key")), value: value.map(Bytes::from), headers: Vec::new() }
}

fn batch(offset: i64, is_transactional: bool, value: Option<&'static str>) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(0), &payload(value));
    let identity = Identity { id: PRODUCER, epoch: ProducerEpoch(0), sequence: Sequence(0) };
    let batch = if is_transactional {
        builder.finish_transactional(identity)
    } else {
        builder.finish(Identity::NONE)
    };
    batch.stamp(Offset(offset), LeaderEpoch(0))
}

fn marker(is_commit: bool) -> Batch {
    Marker { producer: PRODUCER, epoch: ProducerEpoch(0), is_commit, coordinator_epoch: 0 }
        .batch(Timestamp(0))
}

#[test]
fn a_tombstone_deletes_the_pending_offset_before_it() {
    let mut replay = Replay::default();
    replay.apply(&batch(0, true, Some("1")));
    replay.compare(OFFSETS_TOPIC, vec![(PRODUCER, payload(Some("1")))]).unwrap();
    replay.compare(OFFSETS_TOPIC, Vec::new()).unwrap_err();
    replay.apply(&batch(1, false, None));
    replay.apply(&marker(true));
    replay.compare(OFFSETS_TOPIC, Vec::new()).unwrap();
    replay.compare(OFFSETS_TOPIC, vec![(ProducerId::NONE, payload(Some("1")))]).unwrap_err();
}

#[test]
fn a_transaction_completes_only_after_a_marker_with_its_decision() {
    let committing = || {
        let mut transactions = Transactions::default();
        for transaction_status in 0..3 {
            let transaction_partitions = Some(vec![PartitionsSchema {
                topic: "t".to_owned(),
                partition_ids: vec![PARTITION.index],
            }]);
            let value = TransactionLogValue {
                producer_id: PRODUCER,
                transaction_status,
                transaction_partitions,
                ..Default::default()
            };
            let state =
                State::of(Some(TransactionLogValue { producer_epoch: ProducerEpoch(0), ..value }));
            transactions.on_state(PARTITION, "id", state).unwrap();
        }
        transactions.on_batch("t", PARTITION, &batch(0, true, Some("1"))).unwrap();
        transactions
    };
    committing().on_batch("other", PARTITION, &batch(1, true, Some("1"))).unwrap_err();
    committing().on_batch("t", PARTITION, &marker(false)).unwrap_err();
    committing().on_state(PARTITION, "id", State::of(None)).unwrap_err();
    let mut transactions = committing();
    transactions.check_complete("id", |_, _| Some(PARTITION)).unwrap_err();
    transactions.on_batch("t", PARTITION, &marker(true)).unwrap();
    transactions.check_complete("id", |_, _| Some(PARTITION)).unwrap();
}
