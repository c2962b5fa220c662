//! Writes keys and tombstones to one partition of the compacted topic. It is an idempotent producer
//! that retries each batch until it is acknowledged.

use super::{TOPIC, Written};
use crate::plan::CompactionKnobs;
use crate::random::Random as _;
use crate::workload::Book;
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
const AGAIN: Duration = Duration::from_millis(50);

/// Writes to one partition of the compacted topic.
pub struct Writer {
    partition: i32,
    knobs: CompactionKnobs,
    book: Book,
    rng: Rng,
    next: Instant,
    id: Option<ProducerId>,
    sequence: i32,
    number: i64,
    /// The unacknowledged batch and its encoding.
    open: Option<(Vec<Written>, Bytes)>,
}

impl Writer {
    /// Creates a writer for `partition`.
    #[must_use]
    pub fn new(partition: i32, knobs: CompactionKnobs, book: Book, seed: u64) -> Self {
        let rng = rng::stream(seed, &format!("writer of keys {partition}"));
        Self {
            partition,
            knobs,
            book,
            rng,
            next: Instant::default(),
            id: None,
            sequence: 0,
            number: 0,
            open: None,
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
        let mut book = self.book.borrow_mut();
        book.writing += 1;
        book.compacted.entry(self.partition).or_default().begin(batch.clone());
        self.open = Some((batch, bytes.clone()));
        bytes
    }

    fn answered(
        &mut self,
        now: Now,
        connection: &mut Connection,
        answer: &PartitionProduceResponse,
    ) {
        let is_sequence_error =
            [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::INVALID_PRODUCER_EPOCH]
                .contains(&answer.error_code);
        if is_sequence_error && self.book.borrow().may_be_stale_leader(connection, now.at) {
            return connection.try_next_node(now);
        }
        let mut book = self.book.borrow_mut();
        let verdict = match answer.error_code {
            ErrorCode::NONE => {
                let Some((batch, _)) = self.open.take() else { return };
                self.sequence += i32::try_from(batch.len()).expect("few records");
                book.writing -= 1;
                book.compacted
                    .entry(self.partition)
                    .or_default()
                    .acknowledged(answer.base_offset.0, answer.log_start_offset.0)
            }
            code if is_sequence_error || code == ErrorCode::INVALID_RECORD => {
                Err(format!("the next batch (sequence {}) was rejected with {code}", self.sequence))
            }
            _ => Ok(()),
        };
        if let Err(what) = verdict {
            book.violations.push(format!("{TOPIC}-{}: {what}", self.partition));
        }
    }
}

impl Task for Writer {
    fn next(&self) -> Option<Instant> {
        (self.open.is_some() || !self.book.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(AGAIN);
        if !self.book.borrow().topics_made {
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
        let records = match &self.open {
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
        if let Response::InitProducerId(answer) = response
            && answer.error_code == ErrorCode::NONE
        {
            self.id = Some(answer.producer_id);
        }
        let Response::Produce(answer) = response else { return };
        for answer in answer.responses.iter().flat_map(|topic| &topic.partition_responses) {
            if should_try_next_node(answer.error_code) {
                return connection.try_next_node(now);
            }
            self.answered(now, connection, answer);
        }
        if self.open.is_none() {
            let rest = self.book.borrow().rest;
            self.next = now.at.after(
                rest + Duration::from_millis(self.rng.random_range(0..=self.knobs.think_ms)),
            );
        }
    }
}
