//! The transactional producer: the records and offsets of a transaction become visible to
//! `read_committed` consumers together, or not at all.
//!
//! A transaction begins with its first record, and ends with [`Command::Commit`] or
//! [`Command::Abort`]. If any of its records fails, the commit aborts it.
//!
//! In the original protocol a delayed request can reach the next transaction (KAFKA-17754). So
//! after a transaction in which any request went unanswered, this producer gets a new epoch before
//! it begins another.

mod calls;

pub(super) use calls::Call;

use super::{CallContext, Failure, Identity, NewRecord, Producer, Scope, Token, Why};
use crate::links::Outcome;
use crate::{Effect, GroupOffsets, Input};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, ProducerEpoch, ProducerId};
use klamm_protocol::time::{Instant, Now};
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::time::Duration;

/// The transactional producer's configuration. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct Config {
    /// How records are sent. It must be idempotent. Its `delivery_timeout` also limits how long
    /// each request to a coordinator is retried.
    pub producer: super::Config,
    /// `transactional.id`. A new producer with the same id aborts the open transaction of the
    /// previous one, and fences it.
    pub transactional_id: String,
    /// `transaction.timeout.ms`: after this the coordinator aborts a transaction.
    pub transaction_timeout: Duration,
    /// Whether to use transaction version 2 (KIP-890) if the cluster has it.
    pub allows_v2: bool,
}

impl Config {
    /// Kafka's defaults.
    #[must_use]
    pub fn new(producer: super::Config, transactional_id: impl Into<String>) -> Self {
        Self {
            producer,
            transactional_id: transactional_id.into(),
            transaction_timeout: Duration::from_secs(60),
            allows_v2: true,
        }
    }
}

/// A command from the application to the transactional producer.
#[derive(Clone, Debug)]
pub enum Command {
    /// Writes a record in the current transaction. It is rejected between `Commit` or `Abort` and
    /// `Ended`. A record that exceeds [`room`](TransactionalProducer::room) fails, and the
    /// transaction with it.
    Send(NewRecord),
    /// Commits the transaction, together with a consumer's offsets if there are any. `Ended`
    /// follows.
    Commit(Option<GroupOffsets>),
    /// Aborts the transaction. `Ended` follows.
    Abort,
    /// Closes all connections. An open transaction stays until it times out, or another producer
    /// with this id starts.
    Close,
}

/// An event from the transactional producer to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Earlier producers with this id are fenced, and their transactions have ended. Records may be
    /// sent before this, and wait for it.
    Ready,
    /// The outcome of some records. Written records are not committed yet.
    Records(super::Event),
    /// The outcome of `Commit` or `Abort`.
    Ended(Result<(), TransactionError>),
    /// The producer has stopped working, outside of `Commit` or `Abort`. Create another.
    Failed(ErrorCode),
}

/// Why a transaction did not end as the application asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionError {
    /// It was aborted instead of committed. The producer can begin another.
    Aborted(Why),
    /// The producer has stopped working, usually because it is fenced. A commit may or may not have
    /// succeeded.
    Fatal(ErrorCode),
}

impl std::fmt::Display for TransactionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Aborted(Why::Refused(code)) => write!(f, "the transaction was aborted: {code}"),
            Self::Aborted(Why::TooLarge) => {
                f.write_str("the transaction was aborted: a record is too large")
            }
            Self::Aborted(Why::TimedOut | Why::BufferFull | Why::Closed) => {
                f.write_str("the transaction was aborted: a record was not delivered")
            }
            Self::Fatal(code) => write!(f, "the transactional producer failed: {code}"),
        }
    }
}

impl std::error::Error for TransactionError {}

/// The current transaction.
#[derive(Clone, Debug, Default)]
struct Transaction {
    /// Whether the coordinator may know of it.
    has_begun: bool,
    /// Why it cannot be committed.
    failure: Option<Why>,
    /// Whether the application has asked to commit or to abort it.
    is_commit: Option<bool>,
    /// The offsets that are still to be committed.
    offsets: Option<GroupOffsets>,
    is_group_added: bool,
    /// One of its requests may still arrive, or its sequence numbers have a gap.
    needs_new_epoch: bool,
}

impl Transaction {
    fn is_aborting(&self) -> bool {
        self.failure.is_some() || self.is_commit == Some(false)
    }
}

/// The sans-IO transactional producer.
#[derive(Clone, Debug)]
pub struct TransactionalProducer {
    producer: Producer,
    timeout_ms: i32,
    allows_v2: bool,
    /// The most recently received producer id and epoch.
    current: Option<(ProducerId, ProducerEpoch)>,
    transaction: Transaction,
    fatal: Option<ErrorCode>,
    coordinator: Option<BrokerId>,
    group_coordinator: Option<(String, BrokerId)>,
    retries: calls::Retries,
    events: VecDeque<Event>,
}

impl TransactionalProducer {
    /// Creates a producer. The seed determines its random choices.
    ///
    /// # Panics
    /// If the configuration is not idempotent, or the transactional id is longer than 32,767 bytes.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        assert!(config.producer.idempotent, "a transactional producer must be idempotent");
        assert!(
            i16::try_from(config.transactional_id.len()).is_ok(),
            "a transactional id has at most 32,767 bytes"
        );
        let scope = Scope {
            transactional_id: config.transactional_id,
            is_v2: false,
            added: BTreeSet::new(),
        };
        Self {
            producer: Producer {
                identity: UNINITIALIZED,
                scope: Some(scope),
                wake: Some((Instant::default(), "start")),
                ..Producer::new(config.producer, seed)
            },
            timeout_ms: i32::try_from(config.transaction_timeout.as_millis()).unwrap_or(i32::MAX),
            allows_v2: config.allows_v2,
            current: None,
            transaction: Transaction::default(),
            fatal: None,
            coordinator: None,
            group_coordinator: None,
            retries: calls::Retries::default(),
            events: VecDeque::new(),
        }
    }

    /// Handles an input.
    pub fn handle_input(&mut self, now: Now, input: Input<Command>) {
        match input {
            Input::App(Command::Send(record)) => {
                if !self.send(now, record) && self.producer.events.is_empty() {
                    return;
                }
            }
            Input::App(Command::Commit(offsets)) => self.end(true, offsets),
            Input::App(Command::Abort) => self.end(false, None),
            Input::App(Command::Close) => self.fail(ErrorCode::INVALID_TXN_STATE, false),
            Input::Tick
            | Input::Connected { .. }
            | Input::Closed { .. }
            | Input::Response { .. }
            | Input::Written { .. } => {
                if self.fatal.is_none() {
                    for outcome in self.producer.cluster.handle_io(now.at, input) {
                        self.on_outcome(now.at, outcome);
                    }
                }
            }
        }
        self.drive(now);
    }

    /// The next effect, or `None` until the next input.
    pub fn poll_effect(&mut self) -> Option<Effect<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Some(Effect::Event(event));
        }
        Some(match self.producer.poll_effect()? {
            Effect::Connect { conn, to } => Effect::Connect { conn, to },
            Effect::Send { conn, call, version, request, expects_response } => {
                Effect::Send { conn, call, version, request, expects_response }
            }
            Effect::Close { conn, why } => Effect::Close { conn, why },
            Effect::Event(event) => Effect::Event(Event::Records(event)),
        })
    }

    /// When to send [`Input::Tick`], and the reason.
    #[must_use]
    pub fn deadline(&self) -> Option<(Instant, &'static str)> {
        self.producer.deadline()
    }

    /// The free buffer space in bytes.
    #[must_use]
    pub fn room(&self) -> usize {
        self.producer.room()
    }

    fn scope(&mut self) -> &mut Scope {
        self.producer.scope.as_mut().expect("it was set in `new`")
    }

    /// Returns whether there may be work to do now.
    fn send(&mut self, now: Now, record: NewRecord) -> bool {
        let is_ending = self.transaction.is_commit.map(|_| ErrorCode::INVALID_TXN_STATE);
        if let Some(why) = self.fatal.or(is_ending).map(Why::Refused).or(self.transaction.failure) {
            self.events
                .push_back(Event::Records(super::Event::Rejected { record: record.token, why }));
            return false;
        }
        self.transaction.has_begun |= self.scope().is_v2 || !self.is_initialized();
        self.producer.admit(now, record)
    }

    fn end(&mut self, is_commit: bool, offsets: Option<GroupOffsets>) {
        if let Some(code) = self.fatal {
            return self.events.push_back(Event::Ended(Err(TransactionError::Fatal(code))));
        }
        assert!(self.transaction.is_commit.is_none(), "the transaction is already ending");
        self.transaction.is_commit = Some(is_commit);
        self.transaction.offsets = offsets.filter(|offsets| !offsets.offsets.is_empty());
        self.producer
            .flushes
            .push_back(super::Flush { token: Token(0), before: self.producer.serial });
    }

    fn on_outcome(&mut self, now: Instant, outcome: Outcome<CallContext>) {
        match outcome {
            _ if self.fatal.is_some() => {}
            Outcome::Response { context: CallContext::Transaction(call), response } => {
                self.on_response(now, call, Some(&response))
            }
            Outcome::Lost { context: CallContext::Transaction(call) } => {
                self.on_response(now, call, None)
            }
            Outcome::Response { .. } | Outcome::Written { .. } | Outcome::Lost { .. } => {
                self.producer.on_outcome(now, outcome)
            }
        }
    }

    fn is_initialized(&self) -> bool {
        self.producer.identity != UNINITIALIZED
    }

    fn drive(&mut self, now: Now) {
        self.collect_records();
        if self.fatal.is_some() {
            return;
        }
        self.producer.drive(now);
        self.collect_records();
        self.call_coordinator(now.at);
        self.collect_records();
        if self.fatal.is_none() {
            self.producer.wake = self
                .producer
                .next_deadline(now.at)
                .into_iter()
                .chain(self.retries.deadline(now.at))
                .min();
        }
    }

    /// Forwards the outcomes of records. Once the transaction cannot be committed, the records that
    /// are not in flight fail.
    fn collect_records(&mut self) {
        if self.producer.queues.values().any(super::Queue::needs_sequence_reset) {
            self.transaction.failure = self
                .transaction
                .failure
                .or(self.first_failure())
                .or(Some(Why::Refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)));
            self.transaction.needs_new_epoch = true;
        }
        self.transaction.failure = self.transaction.failure.or(self.first_failure());
        if self.transaction.is_aborting() {
            self.fail_records(
                self.transaction.failure.unwrap_or(Why::Refused(ErrorCode::TRANSACTION_ABORTABLE)),
            );
        }
        for event in self
            .producer
            .events
            .drain(..)
            .filter(|event| !matches!(event, super::Event::Flushed { .. }))
        {
            self.transaction.needs_new_epoch |=
                matches!(event, super::Event::Settled { outcome: Err(_), .. });
            self.events.push_back(Event::Records(event));
        }
    }

    fn first_failure(&self) -> Option<Why> {
        self.producer.events.iter().find_map(|event| match event {
            super::Event::Settled { outcome, .. } => outcome.err().map(|failure| failure.why),
            super::Event::Rejected { why, .. } => Some(*why),
            super::Event::Flushed { .. } => None,
        })
    }

    fn fail_records(&mut self, why: Why) {
        let queues = self.producer.queues.iter_mut();
        let batches: Vec<_> = queues
            .flat_map(|(part, queue)| {
                queue.expire(Instant(u64::MAX)).into_iter().map(|batch| (part.clone(), batch))
            })
            .collect();
        for (part, batch) in batches {
            let maybe_written = batch.maybe_written;
            self.producer.settle(part, batch, Err(Failure { why, maybe_written }));
        }
        for record in self
            .producer
            .topics
            .values_mut()
            .flat_map(super::TopicPartitioner::drain)
            .collect::<Vec<_>>()
        {
            self.producer.buffered -= record.bytes;
            self.producer.reject(record.token, why);
        }
    }

    /// The transaction has ended at the coordinator. `next` is the id and epoch for the next one,
    /// in version 2.
    fn finish(&mut self, next: Option<(ProducerId, ProducerEpoch)>) {
        let Transaction { is_commit, failure, needs_new_epoch, .. } =
            std::mem::take(&mut self.transaction);
        let outcome = match failure {
            Some(why) if is_commit == Some(true) => Err(TransactionError::Aborted(why)),
            Some(_) | None => Ok(()),
        };
        self.events.push_back(Event::Ended(outcome));
        self.scope().added.clear();
        self.producer.flushes.clear();
        if let Some(next) = next {
            self.adopt(next);
        } else if needs_new_epoch {
            self.producer.queues.clear();
            self.producer.identity = UNINITIALIZED;
        }
    }

    /// Sequence numbers restart in a new epoch. The queues that remain have not numbered any batch.
    fn adopt(&mut self, (id, epoch): (ProducerId, ProducerEpoch)) {
        self.producer.queues.retain(|_, queue| !queue.is_empty());
        self.current = Some((id, epoch));
        self.producer.identity = Identity::Assigned { id, epoch };
    }

    fn fail(&mut self, code: ErrorCode, is_reported: bool) {
        if self.fatal.is_some() {
            return;
        }
        self.fatal = Some(code);
        self.producer.close();
        self.collect_records();
        if self.transaction.is_commit.is_some() {
            self.events.push_back(Event::Ended(Err(TransactionError::Fatal(code))));
        } else if is_reported {
            self.events.push_back(Event::Failed(code));
        }
    }
}

/// The wrapped producer neither sends nor asks for an id in this state.
const UNINITIALIZED: Identity = Identity::Requested { failures: 0 };
