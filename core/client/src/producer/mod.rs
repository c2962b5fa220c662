//! The producer: batches records, sends them to partition leaders, retries without reordering, and
//! reports each record's outcome.
//!
//! With `idempotent` (the default), a record is written once however often it is retried, for the
//! lifetime of the producer. So when sequence numbers must be reset, a record that may already be
//! written fails with an indeterminate outcome. The producer never blocks: it rejects records when
//! its buffer is full. See `queue.rs` for batching, `partitioning.rs` for partitioning and
//! `send.rs` for requests.

use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::cluster::Cluster;
use super::io::Common;
use super::links::{LinkEffect, Outcome};
use super::{Topic, TopicPartition};
use crate::{Effect, Input};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, ProducerEpoch, ProducerId};
use klamm_protocol::rng::stream;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::Payload;

mod partitioning;
mod queue;
mod send;
#[cfg(test)]
mod tests;
pub mod transactional;

use partitioning::TopicPartitioner;
pub use queue::Token;
use queue::{BatchNo, BatchOptions, Linger, Pending, Queue};

/// The limit of requests in flight to one broker (`max.in.flight.requests.per.connection`). It also
/// limits a partition's batches from the oldest incomplete one to the newest sent one, to as many
/// as a broker retains per producer.
const IN_FLIGHT_MAX: usize = 5;

/// Which replicas must have a record before it counts as written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Acks {
    /// None. The record is sent once, and there is no response.
    None,
    /// The leader.
    Leader,
    /// All in-sync replicas.
    #[default]
    All,
}

/// How to choose the partition of a record that does not specify one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// By key hash, or as in KIP-794 without a key. Kafka's default.
    #[default]
    BuiltIn,
    /// By key hash, or round-robin without a key. Kafka's default up to 2.3.
    KeyHash,
    /// One partition until its batch is full, then another, ignoring keys (KIP-480).
    UniformSticky,
    /// Round-robin, ignoring keys.
    RoundRobin,
    /// By the CRC-32 of the key, as in librdkafka. Round-robin if the key is absent or empty.
    Crc32,
}

/// The producer's configuration. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct Config {
    /// The connection settings.
    pub common: Common,
    /// `acks`
    pub acks: Acks,
    /// `enable.idempotence`, which requires acks=all. Without it, each partition has at most one
    /// request in flight, to preserve order.
    pub idempotent: bool,
    /// `linger.ms`: how long a batch waits for more records.
    pub linger: Duration,
    /// `batch.size` in bytes before compression. A larger record gets its own batch.
    pub batch_size: usize,
    /// `compression.type`
    pub compression: Compression,
    /// `compression.*.level`; `None` for the codec's default.
    pub compression_level: Option<i32>,
    /// `buffer.memory`: the limit of queued and in-flight bytes, before compression.
    pub buffer_memory: usize,
    /// `max.request.size` in bytes.
    pub max_request_size: usize,
    /// `delivery.timeout.ms`: a record fails this long after its batch was created, or at its next
    /// failed attempt if it is in flight then. Unlike in Kafka's client, a record is not added to a
    /// batch that has less than half of this time left.
    pub delivery_timeout: Duration,
    /// `partitioner.class`
    pub partitioner: Partitioner,
    /// `partitioner.availability.timeout.ms`: the partitioner avoids brokers that accept no request
    /// for this long. Zero disables that.
    pub availability_timeout: Duration,
}

impl Config {
    /// Kafka's defaults.
    #[must_use]
    pub fn new(common: Common) -> Self {
        Self {
            common,
            acks: Acks::All,
            idempotent: true,
            linger: Duration::from_millis(5),
            batch_size: 16_384,
            compression: Compression::None,
            compression_level: None,
            buffer_memory: 32 << 20,
            max_request_size: 1 << 20,
            delivery_timeout: Duration::from_secs(120),
            partitioner: Partitioner::BuiltIn,
            availability_timeout: Duration::ZERO,
        }
    }
}

/// A command from the application to the producer.
#[derive(Clone, Debug)]
pub enum Command {
    /// Writes a record. Its outcome is reported with its token.
    Send(NewRecord),
    /// Disables lingering until all earlier records have an outcome. [`Event::Flushed`] follows.
    Flush {
        /// Returned in [`Event::Flushed`].
        token: Token,
    },
    /// Fails all pending records, and closes all connections.
    Close,
}

/// A record to be written.
#[derive(Clone, Debug)]
pub struct NewRecord {
    /// An opaque id, returned with the record's outcome.
    pub token: Token,
    /// The destination topic.
    pub topic: Topic,
    /// The destination partition, or `None` to use the partitioner.
    pub partition: Option<PartitionIndex>,
    /// The record's timestamp, or `None` for the current time.
    pub timestamp: Option<Timestamp>,
    /// The key, value and headers.
    pub payload: Payload,
}

/// An event from the producer to the application. Each record is reported once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The outcome of one batch. A partition's batches are reported in the order in which they were
    /// written.
    Settled {
        /// The batch's partition.
        part: TopicPartition,
        /// The tokens of its records, in order.
        records: Vec<Token>,
        /// The outcome of all these records.
        outcome: Result<Written, Failure>,
    },
    /// A record failed before it was added to a batch.
    Rejected {
        /// The record's token.
        record: Token,
        /// The cause. The record was definitely not written.
        why: Why,
    },
    /// All records sent before the flush have an outcome.
    Flushed {
        /// The token of the command.
        token: Token,
    },
}

/// The position of a written batch in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The first record's offset; the others are consecutive. `None` with acks=0, and for a
    /// duplicate whose offset the broker no longer retains.
    pub base: Option<Offset>,
    /// The log append time, if the topic uses `LogAppendTime`.
    pub append_time: Option<Timestamp>,
}

/// Records that were not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The cause.
    pub why: Why,
    /// Whether an attempt had an indeterminate outcome, so the records may be in the log.
    pub maybe_written: bool,
}

/// The cause of a record's failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The delivery timeout expired before a broker acknowledged the record.
    TimedOut,
    /// The buffer is full. Send the record again after the next `Settled`.
    BufferFull,
    /// The record exceeds `max.request.size`.
    TooLarge,
    /// A broker returned this error.
    Refused(ErrorCode),
    /// The producer was closed.
    Closed,
}

/// The state of an idempotent producer's id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Identity {
    NotNeeded,
    Needed { from: Instant, failures: u32 },
    Requested { failures: u32 },
    Assigned { id: ProducerId, epoch: ProducerEpoch },
}

/// The context of a request in flight.
#[derive(Clone, Debug)]
enum CallContext {
    Produce {
        broker: BrokerId,
        batches: Vec<(TopicPartition, BatchNo)>,
    },
    InitProducerId,
    /// A request of the transactional producer that wraps this one.
    Transaction(transactional::Call),
}

/// The limits that a transactional producer places on the wrapped producer.
#[derive(Clone, Debug)]
struct Scope {
    transactional_id: String,
    /// In transaction version 2, a batch adds its partition to the transaction.
    is_v2: bool,
    /// Otherwise only these partitions may be written to.
    added: BTreeSet<TopicPartition>,
}

#[derive(Clone, Debug)]
struct Flush {
    token: Token,
    /// The flush waits for all records with a lower serial number.
    before: u64,
}

/// The sans-IO producer.
#[derive(Clone, Debug)]
pub struct Producer {
    config: Config,
    cluster: Cluster<CallContext>,
    queues: SortedMap<TopicPartition, Queue>,
    topics: SortedMap<Topic, TopicPartitioner>,
    identity: Identity,
    scope: Option<Scope>,
    /// Bytes that count against the buffer.
    buffered: usize,
    in_flight: SortedMap<BrokerId, usize>,
    /// Since when each broker with pending batches has accepted no request.
    stalled: SortedMap<BrokerId, Instant>,
    /// The last partition added to a request. The next request starts after it, so that none
    /// starves.
    last_sent: Option<TopicPartition>,
    flushes: VecDeque<Flush>,
    events: VecDeque<Event>,
    serial: u64,
    wake: Option<(Instant, &'static str)>,
    closed: bool,
}

impl Producer {
    /// Creates a producer. The seed determines its random choices.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        assert!(
            !config.idempotent || config.acks == Acks::All,
            "an idempotent producer needs acks=all"
        );
        let cluster = Cluster::new(config.common.clone(), stream(seed, "producer"));
        let identity = if config.idempotent {
            Identity::Needed { from: Instant::default(), failures: 0 }
        } else {
            Identity::NotNeeded
        };
        Self {
            config,
            cluster,
            queues: SortedMap::new(),
            topics: SortedMap::new(),
            identity,
            scope: None,
            buffered: 0,
            in_flight: SortedMap::new(),
            stalled: SortedMap::new(),
            last_sent: None,
            flushes: VecDeque::new(),
            events: VecDeque::new(),
            serial: 0,
            wake: None,
            closed: false,
        }
    }

    /// Handles an input.
    pub fn handle_input(&mut self, now: Now, input: Input<Command>) {
        if self.closed {
            return;
        }
        match input {
            Input::App(Command::Send(record)) => {
                if !self.admit(now, record) {
                    return;
                }
            }
            Input::App(Command::Flush { token }) => {
                self.flushes.push_back(Flush { token, before: self.serial })
            }
            Input::App(Command::Close) => return self.close(),
            Input::Tick
            | Input::Connected { .. }
            | Input::Closed { .. }
            | Input::Response { .. }
            | Input::Written { .. } => {
                for outcome in self.cluster.handle_io(now.at, input) {
                    self.on_outcome(now.at, outcome);
                }
            }
        }
        self.drive(now);
    }

    fn on_outcome(&mut self, now: Instant, outcome: Outcome<CallContext>) {
        match outcome {
            Outcome::Response { context, response } => self.on_response(now, context, &response),
            Outcome::Written { context } => self.on_written(context),
            Outcome::Lost { context } => self.lost(now, context),
        }
    }

    /// The next effect, or `None` until the next input.
    pub fn poll_effect(&mut self) -> Option<Effect<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Some(Effect::Event(event));
        }
        self.cluster.poll().map(LinkEffect::into_effect)
    }

    /// When to send [`Input::Tick`], and the reason.
    #[must_use]
    pub fn deadline(&self) -> Option<(Instant, &'static str)> {
        self.wake
    }

    /// The free buffer space in bytes. Check this to apply backpressure.
    #[must_use]
    pub fn room(&self) -> usize {
        self.config.buffer_memory.saturating_sub(self.buffered)
    }

    /// The size in bytes of the records that have no outcome yet.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.buffered
    }

    fn batch_options(&self) -> BatchOptions {
        BatchOptions {
            codec: self.config.compression,
            level: self.config.compression_level,
            batch_size: self.config.batch_size,
        }
    }

    fn linger(&self) -> Linger {
        // Do not linger when the buffer is full, because lingering batches keep it full.
        let is_urgent = !self.flushes.is_empty() || self.room() < self.config.batch_size;
        Linger(if is_urgent { Duration::ZERO } else { self.config.linger })
    }

    /// Makes all progress that is possible now.
    fn drive(&mut self, now: Now) {
        self.cluster.begin(now.at);
        self.partition_waiting(now);
        self.expire(now.at);
        self.request_producer_id(now.at);
        // In a transaction, only the coordinator bumps the epoch.
        if self.scope.is_none() {
            self.reset_sequences(now.at);
        }
        self.send(now.at);
        self.complete_flushes();
        self.wake = self.next_deadline(now.at);
    }

    fn expire(&mut self, now: Instant) {
        let mut expired = Vec::new();
        for (part, queue) in &mut self.queues {
            expired.extend(queue.expire(now).into_iter().map(|batch| (part.clone(), batch)));
        }
        for (part, batch) in expired {
            let maybe_written = batch.maybe_written;
            self.settle(part, batch, Err(Failure { why: Why::TimedOut, maybe_written }));
        }
    }

    fn settle(&mut self, part: TopicPartition, batch: Pending, outcome: Result<Written, Failure>) {
        self.buffered -= batch.bytes;
        self.events.push_back(Event::Settled { part, records: batch.tokens, outcome });
    }

    fn complete_flushes(&mut self) {
        if self.flushes.is_empty() {
            return;
        }
        let waiting = self.topics.values().filter_map(TopicPartitioner::oldest_waiting);
        let oldest =
            self.queues.values().filter_map(Queue::oldest).chain(waiting).min().unwrap_or(u64::MAX);
        while let Some(flush) = self.flushes.front().filter(|flush| flush.before <= oldest) {
            self.events.push_back(Event::Flushed { token: flush.token });
            self.flushes.pop_front();
        }
    }

    /// The next timer. Work that is already due is waiting for another input, and is excluded.
    fn next_deadline(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let linger = self.linger();
        let queues = self
            .queues
            .values()
            .filter_map(|queue| queue.deadline(now, linger))
            .map(|at| (at, "a batch is due"));
        let waiting = self
            .topics
            .values()
            .filter_map(TopicPartitioner::deadline)
            .map(|at| (at, "a record is given up"));
        let identity = match self.identity {
            Identity::Needed { from, .. } if from > now => {
                Some((from, "ask for a producer id again"))
            }
            Identity::Needed { .. }
            | Identity::Requested { .. }
            | Identity::Assigned { .. }
            | Identity::NotNeeded => None,
        };
        queues.chain(waiting).chain(identity).chain(self.cluster.deadline(now)).min()
    }

    fn close(&mut self) {
        self.closed = true;
        self.wake = None;
        for (part, mut queue) in std::mem::take(&mut self.queues) {
            for batch in queue.drain() {
                let maybe_written = batch.maybe_written || batch.is_in_flight();
                self.settle(part.clone(), batch, Err(Failure { why: Why::Closed, maybe_written }));
            }
        }
        for mut topic_partitioner in std::mem::take(&mut self.topics).into_values() {
            for record in topic_partitioner.drain() {
                self.reject(record.token, Why::Closed);
            }
        }
        for flush in self.flushes.drain(..) {
            self.events.push_back(Event::Flushed { token: flush.token });
        }
        self.cluster.close();
    }

    fn reject(&mut self, record: Token, why: Why) {
        self.events.push_back(Event::Rejected { record, why });
    }
}
