//! A producer state machine shared by several processes. Each has at most one send in flight, and
//! together they keep several batches in flight.

use super::partition_name;
use super::{SharedState, encode, topic_partition_of};
use crate::random::Random as _;
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_checker::history::{Action, Completion, Key, Offset, Process, Value};
use klamm_client::producer::{
    Acks, Command, Config, Event, Failure, NewRecord, Producer, Token, Why, Written,
};
use klamm_client::{Effect, Input};
use klamm_explore::show;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::record::Payload;
use std::collections::VecDeque;
use std::time::Duration;

/// How a producer client behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The machine's configuration.
    pub config: Config,
    /// How many processes share it.
    pub processes: usize,
    /// The keys it sends to.
    pub keys: Vec<Key>,
    /// A process's longest pause between sends.
    pub think: Duration,
    /// If set, pauses start at the next multiple of this interval, so that the processes send in
    /// bursts.
    pub burst_interval: Option<Duration>,
    /// Records are padded up to this size.
    pub record_bytes: usize,
    /// Timestamps differ from the current time by up to this many ms. If 0, the producer sets them.
    pub time_spread_ms: i64,
    /// The percentage of successful responses that are replaced with
    /// NOT_ENOUGH_REPLICAS_AFTER_APPEND.
    pub injected_error_percent: u32,
    /// The maximum number of records to send.
    pub records: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Sending {
    process: Process,
    key: Key,
    value: Value,
    begun: u64,
}

/// A producer client.
pub struct ProducerActor {
    machine: Producer,
    options: Options,
    shared: SharedState,
    rng: Rng,
    error_rng: Rng,
    idle: Vec<(Instant, Process)>,
    sending: SortedMap<Token, Sending>,
    next_token: u64,
    out: VecDeque<FromClient>,
}

impl ProducerActor {
    /// Creates a producer client.
    #[must_use]
    pub fn new(options: Options, shared: SharedState, seed: u64) -> Self {
        let idle = (0..options.processes)
            .map(|_| (Instant::default(), shared.borrow_mut().process()))
            .collect();
        Self {
            machine: Producer::new(options.config.clone(), seed),
            rng: rng::stream(seed, "producer actor"),
            error_rng: rng::stream(seed, "doubts"),
            options,
            shared,
            idle,
            sending: SortedMap::new(),
            next_token: 0,
            out: VecDeque::new(),
        }
    }

    /// Sends for every process whose pause is over.
    fn send(&mut self, now: Now) {
        if self.shared.borrow().draining {
            return;
        }
        let (due, rest) =
            std::mem::take(&mut self.idle).into_iter().partition(|(at, _)| *at <= now.at);
        self.idle = rest;
        let due: Vec<(Instant, Process)> = due;
        for (_, process) in due {
            if self.options.records == Some(self.next_token) {
                return;
            }
            let key = self.options.keys[self.rng.random_range(0..self.options.keys.len())];
            let value = self.shared.borrow_mut().value(key);
            {
                let mut shared = self.shared.borrow_mut();
                shared.sends_in_flight += 1;
                shared.recorder.invoke(now.at.0, process, Action::send(key, value));
            }
            let token = Token(self.next_token);
            self.next_token += 1;
            self.sending.insert(token, Sending { process, key, value, begun: now.at.0 });
            let size = self.rng.random_range(0..=self.options.record_bytes);
            let value = encode(value, size);
            let (topic, partition) = topic_partition_of(key);
            // With two partitions, Kafka's partitioner maps these keys to partitions 0 and 1. The
            // first topic may gain partitions, so it cannot use them.
            let by_key = if topic == "t0" { None } else { ["21", "abc"].get(partition as usize) };
            self.shared
                .borrow_mut()
                .deleted
                .on_sent(key, value.len() + by_key.map_or(0, |key| key.len()));
            let record = NewRecord {
                token,
                topic: topic.into(),
                partition: by_key.is_none().then_some(PartitionIndex(partition)),
                timestamp: self.time(now),
                payload: Payload {
                    key: by_key.map(|key| (*key).into()),
                    value: Some(value),
                    headers: Vec::new(),
                },
            };
            self.machine.handle_input(now, Input::App(Command::Send(record)));
            self.drain(now);
        }
    }

    /// An explicit timestamp, which applications may set to any value. Most set none.
    fn time(&mut self, now: Now) -> Option<Timestamp> {
        let spread = self.options.time_spread_ms;
        (spread > 0).then(|| Timestamp(now.wall.0 + self.rng.random_range(-spread..=spread)))
    }

    fn drain(&mut self, now: Now) {
        while let Some(effect) = self.machine.poll_effect() {
            match effect {
                Effect::Connect { conn, to } => {
                    self.out.push_back(FromClient::Connect { conn, to })
                }
                Effect::Send { conn, call, version, request, expects_response: answered } => {
                    self.out.push_back(FromClient::Send { conn, call, version, request, answered });
                    if !answered {
                        self.machine.handle_input(now, Input::Written { call });
                    }
                }
                Effect::Close { conn, .. } => self.out.push_back(FromClient::Close { conn }),
                Effect::Event(event) => match event {
                    Event::Settled { part, records, outcome } => {
                        self.on_settled(now, &part, &records, outcome)
                    }
                    Event::Rejected { record, why } => {
                        self.end(now, record, Completion::fail(show::send_error(why)))
                    }
                    Event::Flushed { .. } => {}
                },
            }
        }
    }

    /// Injects NOT_ENOUGH_REPLICAS_AFTER_APPEND. Apache Kafka may return it for a batch that it has
    /// written, whereas klamm waits for enough replicas.
    fn inject_error(&mut self, response: &mut Response) {
        let Response::Produce(response) = response else { return };
        if self.options.injected_error_percent == 0 || self.shared.borrow().healed_since.is_some() {
            return;
        }
        for result in response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses)
        {
            if result.error_code == ErrorCode::NONE
                && self.error_rng.random_ratio(self.options.injected_error_percent, 100)
            {
                result.error_code = ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND;
                result.base_offset = klamm_protocol::id::Offset(-1);
            }
        }
    }

    fn on_settled(
        &mut self,
        now: Now,
        part: &TopicPartition,
        records: &[Token],
        outcome: Result<Written, Failure>,
    ) {
        for (at, token) in records.iter().enumerate() {
            let Some(sending) = self.sending.get(token).copied() else { continue };
            if (part.topic.to_string(), part.partition.0) != topic_partition_of(sending.key) {
                self.shared.borrow_mut().violations.push(format!(
                    "a record for {} was written to {part}",
                    partition_name(sending.key)
                ));
            }
            if let Err(failure) = &outcome {
                self.check_failure(sending, failure);
            }
            let completion = match outcome {
                Ok(Written { base, .. }) => {
                    self.on_written(sending, base.map(|base| Offset(base.0 + at as i64)))
                }
                Err(Failure { why, maybe_written: true }) => {
                    Completion::info(show::send_error(why))
                }
                Err(Failure { why, maybe_written: false }) => {
                    Completion::fail(show::send_error(why))
                }
            };
            self.end(now, *token, completion);
        }
    }

    /// Reports a violation if a send with acks=all began after the cluster was healed.
    fn check_failure(&self, sending: Sending, failure: &Failure) {
        let mut shared = self.shared.borrow_mut();
        if shared.may_reject_timestamps && failure.why == Why::Refused(ErrorCode::INVALID_TIMESTAMP)
        {
            return;
        }
        if self.options.config.acks == Acks::All
            && shared.healed_since.is_some_and(|from| sending.begun >= from)
        {
            let Sending { key, value, begun, .. } = sending;
            let what = format!(
                "liveness: a send to {} failed after all faults ended: {} (value {}, sent at \
                 {begun})",
                partition_name(key),
                show::send_error(failure.why),
                value.0
            );
            shared.violations.push(what);
        }
    }

    fn on_written(&mut self, sending: Sending, offset: Option<Offset>) -> Completion {
        let seen = offset.map_or_else(
            || Action::send(sending.key, sending.value),
            |at| Action::sent(sending.key, at, sending.value),
        );
        if self.options.config.acks != Acks::All {
            // There is no guarantee: the record may be lost with the leader.
            return Completion::info("acknowledged without acks=all").seeing(seen);
        }
        let mut shared = self.shared.borrow_mut();
        shared.acknowledged += 1;
        if let Some(offset) = offset {
            let reached = shared.acknowledged_offsets.entry(sending.key).or_insert(offset);
            *reached = offset.max(*reached);
        }
        Completion::ok(seen)
    }

    fn end(&mut self, now: Now, token: Token, completion: Completion) {
        let Some(sending) = self.sending.remove(&token) else { return };
        let mut shared = self.shared.borrow_mut();
        shared.sends_in_flight -= 1;
        shared.recorder.complete(now.at.0, sending.process, completion);
        // A process number is not reused after an unknown outcome.
        let process = if shared.recorder.is_retired(sending.process) {
            shared.process()
        } else {
            sending.process
        };
        let think = self.options.think.mul_f64(self.rng.random_range(0.0..1.0));
        let from = self.options.burst_interval.map_or(now.at, |burst_interval| {
            Instant(now.at.0.next_multiple_of(burst_interval.as_nanos() as u64))
        });
        self.idle.push((from.after(think + shared.extra_pause), process));
    }
}

impl Actor for ProducerActor {
    fn handle(&mut self, now: Now, input: ToClient) {
        let input = match input {
            ToClient::Tick => Input::Tick,
            ToClient::Connected { conn } => Input::Connected { conn },
            ToClient::Closed { conn } => Input::Closed { conn },
            ToClient::Answer { call, mut response } => {
                self.inject_error(&mut response);
                Input::Response { call, response }
            }
        };
        self.machine.handle_input(now, input);
        self.drain(now);
        self.send(now);
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        let machine = self.machine.deadline().map(|(at, _)| at);
        let idle = if self.shared.borrow().draining {
            None
        } else {
            self.idle.iter().map(|(at, _)| *at).min()
        };
        machine.into_iter().chain(idle).min()
    }
}
