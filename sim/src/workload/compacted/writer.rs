//! Writes keys and tombstones to one partition of the compacted topic. It is an idempotent producer
//! that retries each batch until it is acknowledged.

use super::{TOPIC, Written};
use crate::plan::CompactionKnobs;
use crate::random::Random as _;
use crate::workload::script::Client;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, Sequence};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::PartitionProduceResponse;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Header, Identity, Payload};
use std::time::Duration;

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

pub(crate) async fn run(mut client: Client, partition: i32, knobs: CompactionKnobs, seed: u64) {
    let mut rng = rng::stream(seed, &format!("writer of keys {partition}"));
    client.await_topics().await;
    let Some(id) = client.init_producer_id(RETRY_BACKOFF).await else { return };
    let mut identity = Identity { id, epoch: ProducerEpoch(0), sequence: Sequence(0) };
    while client.turn(RETRY_BACKOFF).await {
        let (records, batch) = new_batch(&mut rng, knobs.keys, client.wall(), identity);
        client.shared().borrow_mut().compacted_batches_in_flight += 1;
        client.shared().borrow_mut().compacted.entry(partition).or_default().begin(records);
        let result = produce_until_acknowledged(&mut client, partition, &batch, identity).await;
        identity.sequence.0 += batch.header().records;

        let think = Duration::from_millis(rng.random_range(0..=knobs.think_ms));
        let extra_pause = client.shared().borrow().extra_pause;
        client.delay_turn(extra_pause + think);
        let shared = &mut *client.shared().borrow_mut();
        shared.compacted_batches_in_flight -= 1;
        let ledger = shared.compacted.entry(partition).or_default();
        if let Err(what) = ledger.acknowledged(result.base_offset.0, result.log_start_offset.0) {
            shared.violations.push(format!("{TOPIC}-{partition}: {what}"));
        }
    }
}

/// The records are numbered from 1, in the order of their sequence numbers.
fn new_batch(
    rng: &mut Rng,
    keys: u32,
    time: Timestamp,
    identity: Identity,
) -> (Vec<Written>, Batch) {
    let codec = if rng.random_bool(0.3) { Compression::Lz4 } else { Compression::None };
    let mut builder = BatchBuilder::new(codec, None);
    let mut records = Vec::new();
    for delta in 1..=rng.random_range(1..5) {
        let number = i64::from(identity.sequence.0 + delta);
        let key = rng.random_range(0..keys);
        let is_tombstone = rng.random_ratio(1, 4);
        records.push(Written { number, key, is_tombstone, at: time.0 });
        let value = (!is_tombstone).then(|| vec![b'.'; rng.random_range(0..100)].into());
        let name = Bytes::from_static(b"number");
        let headers = vec![Header { name, value: Some(number.to_string().into()) }];
        builder.push(time, &Payload { key: Some(key.to_string().into()), value, headers });
    }
    (records, builder.finish(identity))
}

/// It continues while the run is draining.
async fn produce_until_acknowledged(
    client: &mut Client,
    partition: i32,
    batch: &Batch,
    identity: Identity,
) -> PartitionProduceResponse {
    const SEQUENCE_ERRORS: [ErrorCode; 2] =
        [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::INVALID_PRODUCER_EPOCH];
    loop {
        if let Ok(result) = client.produce((TOPIC, partition), batch).await {
            let code = result.error_code;
            if code.is_none() {
                return result;
            } else if SEQUENCE_ERRORS.contains(&code) && client.may_be_at_stale_leader() {
                client.try_next_node();
            } else if SEQUENCE_ERRORS.contains(&code) || code == ErrorCode::INVALID_RECORD {
                client.violation(format!(
                    "{TOPIC}-{partition}: the next batch (sequence {}) was rejected with {code}",
                    identity.sequence.0
                ));
            }
        }
        client.turn(RETRY_BACKOFF).await;
    }
}
