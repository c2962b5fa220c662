//! Writes keys and tombstones to one partition of the compacted topic. It is an idempotent producer
//! that retries each batch until it is acknowledged.

use super::{TOPIC, Written};
use crate::plan::CompactionKnobs;
use crate::random::Random as _;
use crate::workload::SharedState;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Header, Identity, Payload};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The backoff before a batch is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Writes to one partition of the compacted topic.
pub struct Writer {
    partition: i32,
    knobs: CompactionKnobs,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    id: Option<ProducerId>,
    sequence: i32,
    number: i64,
    /// The unacknowledged batch and its encoding.
    pending: Option<(Vec<Written>, Bytes)>,
}

impl Writer {
    /// Creates a writer for `partition`.
    #[must_use]
    pub fn new(partition: i32, knobs: CompactionKnobs, shared: SharedState, seed: u64) -> Self {
        let rng = rng::stream(seed, &format!("writer of keys {partition}"));
        Self {
            partition,
            knobs,
            shared,
            rng,
            next: Instant::default(),
            id: None,
            sequence: 0,
            number: 0,
            pending: None,
        }
    }

    fn begin(&mut self, now: Now, id: ProducerId) -> Bytes {
        let codec = if self.rng.random_bool(0.3) { Compression::Lz4 } else { Compression::None };
        let mut builder = BatchBuilder::new(codec, None);
        let mut batch = Vec::new();
        for _ in 0..self.rng.random_range(1..5) {
            self.number += 1;
            let key = self.rng.random_range(0..self.knobs.keys);
            let is_tombstone = self.rng.random_ratio(1, 4);
            batch.push(Written { number: self.number, key, is_tombstone, at: now.wall.0 });
            let value = (!is_tombstone).then(|| vec![b'.'; self.rng.random_range(0..100)].into());
            let number = Header {
                name: Bytes::from_static(b"number"),
                value: Some(self.number.to_string().into()),
            };
            builder.push(
                Timestamp(now.wall.0),
                &Payload { key: Some(key.to_string().into()), value, headers: vec![number] },
            );
        }
        let identity = Identity { id, epoch: ProducerEpoch(0), sequence: Sequence(self.sequence) };
        let bytes: Bytes =
            builder.finish(identity).pieces().flat_map(|piece| piece.to_vec()).collect();
        let mut shared = self.shared.borrow_mut();
        shared.compacted_batches_in_flight += 1;
        shared.compacted.entry(self.partition).or_default().begin(batch.clone());
        self.pending = Some((batch, bytes.clone()));
        bytes
    }

    fn on_produce_response(
        &mut self,
        now: Now,
        connection: &mut Connection,
        response: &PartitionProduceResponse,
    ) {
        let is_sequence_error =
            [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::INVALID_PRODUCER_EPOCH]
                .contains(&response.error_code);
        if is_sequence_error && self.shared.borrow().may_be_stale_leader(connection, now.at) {
            return connection.try_next_node(now);
        }
        let mut shared = self.shared.borrow_mut();
        let verdict = match response.error_code {
            ErrorCode::NONE => {
                let Some((batch, _)) = self.pending.take() else { return };
                self.sequence += i32::try_from(batch.len()).expect("few records");
                shared.compacted_batches_in_flight -= 1;
                shared
                    .compacted
                    .entry(self.partition)
                    .or_default()
                    .acknowledged(response.base_offset.0, response.log_start_offset.0)
            }
            code if is_sequence_error || code == ErrorCode::INVALID_RECORD => {
                Err(format!("the next batch (sequence {}) was rejected with {code}", self.sequence))
            }
            _ => Ok(()),
        };
        if let Err(what) = verdict {
            shared.violations.push(format!("{TOPIC}-{}: {what}", self.partition));
        }
    }
}

impl Task for Writer {
    fn next(&self) -> Option<Instant> {
        (self.pending.is_some() || !self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(RETRY_BACKOFF);
        if !self.shared.borrow().topics_created {
            return;
        }
        let Some(id) = self.id else {
            let request = InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: i32::MAX,
                ..Default::default()
            };
            return connection.send_request(now, 4, Request::InitProducerId(request));
        };
        let records = match &self.pending {
            Some((_, bytes)) => bytes.clone(),
            None => self.begin(now, id),
        };
        let partition_data = vec![PartitionProduceData {
            index: PartitionIndex(self.partition),
            records: Some([records].into_iter().collect()),
        }];
        let topic_data =
            vec![TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() }];
        connection.send_request(
            now,
            11,
            Request::Produce(ProduceRequest {
                transactional_id: None,
                acks: -1,
                timeout_ms: 3_000,
                topic_data,
            }),
        );
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        if let Response::InitProducerId(result) = response
            && result.error_code == ErrorCode::NONE
        {
            self.id = Some(result.producer_id);
        }
        let Response::Produce(result) = response else { return };
        for result in result.responses.iter().flat_map(|topic| &topic.partition_responses) {
            if should_try_next_node(result.error_code) {
                return connection.try_next_node(now);
            }
            self.on_produce_response(now, connection, result);
        }
        if self.pending.is_none() {
            let rest = self.shared.borrow().extra_pause;
            self.next = now.at.after(
                rest + Duration::from_millis(self.rng.random_range(0..=self.knobs.think_ms)),
            );
        }
    }
}
