//! An idempotent producer that sends raw batches one at a time, including duplicates of
//! acknowledged batches, batches with an old epoch and batches after a sequence gap. Every response
//! is predictable, whatever faults the node has had.

use super::SharedState;
use crate::random::Random as _;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, Response};
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The topic that only this producer writes to.
pub const TOPIC: &str = "sequences";
/// The number of batches per producer that a broker retains for deduplication (KAFKA-5494).
const REMEMBERED: usize = 5;

/// A batch's position in its producer's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sent {
    epoch: i16,
    sequence: i32,
    records: i32,
}

impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}, sequence {}, {} records", self.epoch, self.sequence, self.records)
    }
}

/// The request in flight, which determines the expected response.
#[derive(Clone, Copy, Debug)]
enum InFlight {
    Id,
    /// A new batch, or a retry of one with an unknown outcome.
    Next(Sent),
    /// A duplicate of a batch that was acknowledged at this offset.
    Duplicate(Sent, i64),
    /// A batch with the previous epoch.
    Zombie(Sent),
    /// A batch after a sequence gap.
    Gap(Sent),
}

/// Tests the broker's sequence and epoch checks.
pub struct Sequences {
    think: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    id: Option<ProducerId>,
    epoch: i16,
    sequence: i32,
    /// The unacknowledged batch, which is retried until it is written.
    pending: Option<Sent>,
    /// The newest batches of this epoch, with their offsets.
    acknowledged: VecDeque<(Sent, i64)>,
    in_flight: Option<InFlight>,
}

impl Sequences {
    /// Pauses up to `think` between two batches.
    #[must_use]
    pub fn new(think: Duration, shared: SharedState, seed: u64) -> Self {
        Self {
            think,
            shared,
            rng: rng::stream(seed, "sequence actor"),
            next: Instant::default(),
            id: None,
            epoch: 0,
            sequence: 0,
            pending: None,
            acknowledged: VecDeque::new(),
            in_flight: None,
        }
    }

    fn choose(&mut self) -> InFlight {
        if let Some(pending) = self.pending {
            return InFlight::Next(pending);
        }
        let fresh = Sent {
            epoch: self.epoch,
            sequence: self.sequence,
            records: self.rng.random_range(1..4),
        };
        // An invalid batch can be rejected only after the broker has seen a batch of this epoch.
        let Some((newest, _)) = self.acknowledged.back().copied() else { return self.begin(fresh) };
        match self.rng.random_range(0..20) {
            0..6 => {
                let (sent, offset) =
                    self.acknowledged[self.rng.random_range(0..self.acknowledged.len())];
                InFlight::Duplicate(sent, offset)
            }
            6 if self.epoch > 0 => InFlight::Zombie(Sent { epoch: self.epoch - 1, ..newest }),
            7 => InFlight::Gap(Sent { sequence: self.sequence + 7, ..fresh }),
            8 => {
                self.epoch += 1;
                self.sequence = 0;
                self.acknowledged.clear();
                self.begin(Sent { epoch: self.epoch, sequence: 0, ..fresh })
            }
            _ => self.begin(fresh),
        }
    }

    fn begin(&mut self, sent: Sent) -> InFlight {
        self.pending = Some(sent);
        InFlight::Next(sent)
    }

    /// Describes what is wrong with a response. Errors unrelated to sequences are ignored.
    fn check_response(
        &mut self,
        in_flight: InFlight,
        response: &PartitionProduceResponse,
    ) -> Option<String> {
        let (code, base) = (response.error_code, response.base_offset.0);
        let is_relevant = [
            ErrorCode::NONE,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            ErrorCode::INVALID_PRODUCER_EPOCH,
        ]
        .contains(&code);
        if !is_relevant {
            return None;
        }
        match in_flight {
            InFlight::Id => None,
            InFlight::Next(sent) if code == ErrorCode::NONE => self.written(sent, base),
            InFlight::Next(sent) => {
                Some(format!("the next batch [{sent}] was rejected with {code}"))
            }
            InFlight::Duplicate(_, offset) if code == ErrorCode::NONE && base == offset => None,
            InFlight::Duplicate(sent, offset) => Some(format!(
                "a retry of the batch [{sent}] acknowledged at offset {offset} returned {code} \
                 and offset {base}"
            )),
            InFlight::Zombie(sent) if code == ErrorCode::NONE => Some(format!(
                "the batch [{sent}] was accepted although the producer epoch is {}",
                self.epoch
            )),
            InFlight::Gap(sent) if code == ErrorCode::NONE => Some(format!(
                "the batch [{sent}] was accepted although the next sequence is {}",
                self.sequence
            )),
            InFlight::Zombie(_) | InFlight::Gap(_) => None,
        }
    }

    fn written(&mut self, sent: Sent, base: i64) -> Option<String> {
        let before = self.acknowledged.back().map(|(before, at)| at + i64::from(before.records));
        self.pending = None;
        self.sequence = sent.sequence + sent.records;
        self.acknowledged.push_back((sent, base));
        if self.acknowledged.len() > REMEMBERED {
            self.acknowledged.pop_front();
        }
        before.filter(|end| base < *end).map(|end| {
            format!(
                "the batch [{sent}] was written at offset {base}, but earlier batches end at {end}"
            )
        })
    }
}

fn request(now: Now, id: ProducerId, sent: Sent) -> ProduceRequest {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for at in 0..sent.records {
        let value = format!("{}:{}", sent.epoch, sent.sequence + at);
        builder
            .push(now.wall, &Payload { key: None, value: Some(value.into()), headers: Vec::new() });
    }
    let identity =
        Identity { id, epoch: ProducerEpoch(sent.epoch), sequence: Sequence(sent.sequence) };
    let records = Some(builder.finish(identity).pieces().cloned().collect());
    let partition_data = vec![PartitionProduceData { index: PartitionIndex(0), records }];
    let topic_data =
        vec![TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() }];
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 3_000, topic_data }
}

impl Task for Sequences {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.think.mul_f64(self.rng.random_range(0.1..1.0)));
        if !self.shared.borrow().topics_created {
            return;
        }
        let Some(id) = self.id else {
            self.in_flight = Some(InFlight::Id);
            let request = InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: i32::MAX,
                ..Default::default()
            };
            return connection.send_request(now, 4, Request::InitProducerId(request));
        };
        let in_flight = self.choose();
        self.in_flight = Some(in_flight);
        let (InFlight::Next(sent)
        | InFlight::Duplicate(sent, _)
        | InFlight::Zombie(sent)
        | InFlight::Gap(sent)) = in_flight
        else {
            return;
        };
        connection.send_request(now, 11, Request::Produce(request(now, id, sent)));
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        match (self.in_flight.take(), response) {
            (Some(InFlight::Id), Response::InitProducerId(result))
                if result.error_code == ErrorCode::NONE =>
            {
                self.id = Some(result.producer_id)
            }
            (Some(in_flight), Response::Produce(result)) => {
                let mut results =
                    result.responses.iter().flat_map(|topic| &topic.partition_responses);
                if results.clone().any(|result| should_try_next_node(result.error_code)) {
                    return connection.try_next_node(now);
                }
                let is_behind = self.shared.borrow().may_be_stale_leader(connection, now.at);
                let found = results.find_map(|result| {
                    self.check_response(in_flight, result)
                        .filter(|_| result.error_code == ErrorCode::NONE || !is_behind)
                });
                if let Some(what) = found {
                    self.shared
                        .borrow_mut()
                        .violations
                        .push(format!("idempotent producer: {what}"));
                }
            }
            (Some(_) | None, _) => {}
        }
    }

    fn on_request_lost(&mut self) {
        self.in_flight = None;
    }
}
