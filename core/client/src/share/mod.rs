//! The share consumer (KIP-932): a member of a share group, which gets records under a lock and
//! acknowledges each of them.
//!
//! It fetches only while the application waits for records. A record that is not acknowledged is
//! delivered again when its lock expires or its consumer closes. `membership` sends the heartbeats,
//! `sessions` the fetches and acknowledgements, and `records` decodes the acquired records.

mod membership;
mod records;
mod sessions;

use super::cluster::Cluster;
use super::io::Common;
use super::links::{LinkEffect, Outcome};
use super::producer::Token;
use super::{Effect, Input, Topic, TopicPartition};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::stream;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::record::Record;
use membership::Membership;
use sessions::Session;
use std::collections::VecDeque;
use std::time::Duration;

/// The share consumer's configuration. Names and defaults are Kafka's. The start offset and the
/// isolation level are group configs.
#[derive(Clone, Debug)]
pub struct Config {
    /// The connection settings.
    pub common: Common,
    /// `group.id`
    pub group: String,
    /// The topics to subscribe to.
    pub topics: Vec<String>,
    /// `fetch.max.wait.ms`. An acknowledgement may wait this long for a fetch from the same broker.
    pub fetch_max_wait: Duration,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// The maximum size of a decompressed batch, in bytes.
    pub decompressed_max_bytes: usize,
}

impl Config {
    /// Kafka's defaults.
    #[must_use]
    pub fn new(
        common: Common,
        group: impl Into<String>,
        topics: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        Self {
            common: Common { auto_create_topics: false, ..common },
            group: group.into(),
            topics: topics.into_iter().map(Into::into).collect(),
            fetch_max_wait: Duration::from_millis(500),
            fetch_max_bytes: 50 << 20,
            decompressed_max_bytes: 64 << 20,
        }
    }
}

/// The outcome of processing a delivered record. The numbers are Kafka's `AcknowledgeType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// It was processed.
    Accept = 1,
    /// It should be delivered again, unless it has reached the group's delivery limit.
    Release = 2,
    /// It cannot be processed, and is not delivered again.
    Reject = 3,
}

/// Identifies a delivery when it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    broker: BrokerId,
    partition: PartitionId,
    offset: Offset,
}

impl Receipt {
    /// The broker that holds the lock.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.broker
    }
}

/// A record that this consumer has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Its partition.
    pub part: TopicPartition,
    /// Its offset, timestamp, key, value and headers.
    pub record: Record,
    /// The delivery count, including this delivery.
    pub count: i16,
    /// When the fetch that acquired it was sent.
    pub fetched_at: Instant,
    /// When its lock expires at the earliest.
    pub locked_until: Instant,
    /// For [`Command::Acknowledge`].
    pub receipt: Receipt,
}

/// A command from the application to the share consumer.
#[derive(Clone, Debug)]
pub enum Command {
    /// Requests records. One [`Event::Records`] follows as soon as any are available.
    Poll {
        /// The maximum number of records to return; at least one.
        max_records: usize,
    },
    /// Acknowledges deliveries. [`Event::Acknowledged`] follows.
    Acknowledge {
        /// Returned with the outcome.
        token: Token,
        /// The acknowledgement of each delivery.
        acknowledgements: Vec<(Receipt, Acknowledgement)>,
    },
    /// Sends the remaining acknowledgements, releases all other records, and leaves the group.
    /// [`Event::Closed`] follows.
    Close,
}

/// An event from the share consumer to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// At least one record.
    Records(Vec<Delivery>),
    /// The outcome of an [`Acknowledge`](Command::Acknowledge).
    Acknowledged {
        /// The token of the command.
        token: Token,
        /// The acknowledgements that were not confirmed. Their records may be delivered again. The
        /// others are stored.
        failed: Vec<(Receipt, ErrorCode)>,
    },
    /// Acquired records cannot be decoded. They are released, so they reach the delivery limit
    /// unless another member can read them.
    Corrupt {
        /// Their partition.
        part: TopicPartition,
        /// The first of them.
        at: Offset,
    },
    /// The group or a topic cannot be used, for example because of ACLs. The consumer keeps
    /// retrying.
    Failed(ErrorCode),
    /// The consumer is closed.
    Closed,
}

type PartitionId = (Uuid, PartitionIndex);

/// What a request in flight is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Membership,
    Session(BrokerId),
}

/// The sans-IO share consumer.
#[derive(Clone, Debug)]
pub struct ShareConsumer {
    config: Config,
    cluster: Cluster<Purpose>,
    membership: Membership,
    sessions: SortedMap<BrokerId, Session>,
    /// For each `Acknowledge` in progress, how many of its acknowledgements have no outcome yet,
    /// and those that have failed.
    outcomes: SortedMap<Token, (usize, Vec<(Receipt, ErrorCode)>)>,
    /// Acquired, and not yet returned.
    buffered: VecDeque<Delivery>,
    /// How many records the application waits for.
    demand: Option<usize>,
    events: VecDeque<Event>,
    wake: Option<Instant>,
    /// While closing, when to stop waiting for brokers.
    closing_until: Option<Instant>,
    is_closed: bool,
}

impl ShareConsumer {
    /// Creates a consumer, which joins its group on its first input. The seed determines its member
    /// id.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        let mut cluster = Cluster::new(config.common.clone(), stream(seed, "share consumer"));
        for topic in &config.topics {
            cluster.want(&Topic::from(topic.as_str()));
        }
        let membership = Membership::new(cluster.rng());
        Self {
            config,
            cluster,
            membership,
            sessions: SortedMap::new(),
            outcomes: SortedMap::new(),
            buffered: VecDeque::new(),
            demand: None,
            events: VecDeque::new(),
            wake: None,
            closing_until: None,
            is_closed: false,
        }
    }

    /// Handles an input.
    pub fn handle_input(&mut self, Now { at: now, .. }: Now, input: Input<Command>) {
        match input {
            _ if self.is_closed => return,
            Input::App(Command::Poll { max_records }) => self.demand = Some(max_records.max(1)),
            Input::App(Command::Acknowledge { token, acknowledgements }) => {
                self.acknowledge(token, acknowledgements)
            }
            Input::App(Command::Close) => {
                self.closing_until.get_or_insert(now.after(self.config.common.request_timeout));
            }
            Input::Tick
            | Input::Connected { .. }
            | Input::Closed { .. }
            | Input::Response { .. }
            | Input::Written { .. } => {
                let outcomes = self.cluster.handle_io(now, input);
                self.on_outcomes(now, outcomes);
            }
        }
        self.drive(now);
    }

    /// The next effect, or `None` until the next input.
    pub fn poll_effect(&mut self) -> Option<Effect<Event>> {
        self.events
            .pop_front()
            .map(Effect::Event)
            .or_else(|| self.cluster.poll().map(LinkEffect::into_effect))
    }

    /// When to send [`Input::Tick`].
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.wake
    }

    fn on_outcomes(&mut self, now: Instant, outcomes: Vec<Outcome<Purpose>>) {
        for outcome in outcomes {
            let (purpose, response) = match outcome {
                Outcome::Response { context, response } => (context, Some(*response)),
                Outcome::Lost { context } | Outcome::Written { context } => (context, None),
            };
            match purpose {
                Purpose::Membership => self.on_membership_response(now, response),
                Purpose::Session(broker) => self.on_session_response(now, broker, response),
            }
        }
    }

    /// Makes all progress that is possible now.
    fn drive(&mut self, now: Instant) {
        self.cluster.begin(now);
        self.return_records(now);
        self.drive_sessions(now);
        self.drive_membership(now);
        if self.closing_until.is_some_and(|until| until <= now || self.membership.has_left()) {
            self.abandon_sessions();
            self.cluster.close();
            self.events.push_back(Event::Closed);
            self.is_closed = true;
            self.wake = None;
            return;
        }
        let own = self
            .sessions
            .values()
            .map(Session::retry_at)
            .chain([self.membership.due()])
            .chain(self.closing_until);
        self.wake =
            own.filter(|at| *at > now).chain(self.cluster.deadline(now).map(|(at, _)| at)).min();
    }

    fn return_records(&mut self, now: Instant) {
        let Some(max) = self.demand.filter(|_| self.closing_until.is_none()) else { return };
        self.buffered.retain(|delivery| now < delivery.locked_until);
        if !self.buffered.is_empty() {
            self.demand = None;
            self.events.push_back(Event::Records(
                self.buffered.drain(..max.min(self.buffered.len())).collect(),
            ));
        }
    }

    fn backoff(&mut self, now: Instant, failures: u32) -> Instant {
        now.after(self.config.common.retry_backoff.after(failures, self.cluster.rng()))
    }
}
