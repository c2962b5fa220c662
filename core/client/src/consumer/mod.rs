//! The consumer: reads partitions in order, from a given position or the group's committed offsets,
//! and returns records when polled.
//!
//! Partitions are assigned manually or by the group. It never blocks. `part.rs` holds one
//! partition's state, `fetch.rs` fetches, `list_offsets.rs` looks up offsets by time, `group.rs`
//! talks to the coordinator, `offsets.rs` commits, `member.rs` is the classic protocol and
//! `consumer_protocol.rs` is KIP-848.

use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::assign::Assignor;
use super::cluster::Cluster;
use super::io::Common;
use super::links::{LinkEffect, Outcome};
use super::producer::Token;
use super::{GroupOffsets, Topic, TopicPartition};
use crate::{Effect, Input};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::rng::stream;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::record::Record;

mod consumer_protocol;
mod fetch;
mod group;
mod list_offsets;
mod member;
mod offsets;
mod part;
mod subscription;
#[cfg(test)]
mod tests;

use group::Group;
use part::{Part, Position};

/// A position to seek to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// At this offset.
    Offset(Offset),
    /// At the log start.
    Earliest,
    /// At the log end.
    Latest,
    /// At the first record with this timestamp or a later one, or at the log end if there is none.
    At(Timestamp),
}

/// `auto.offset.reset`: what to do if there is no committed offset, or the position is out of
/// range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reset {
    /// Start at the log start.
    Earliest,
    /// Start at the log end.
    #[default]
    Latest,
    /// Report [`Event::NoPosition`], and wait for the application to seek.
    None,
}

/// `isolation.level`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Return all records below the high watermark.
    #[default]
    ReadUncommitted,
    /// Return no records of open or aborted transactions.
    ReadCommitted,
}

/// The consumer's configuration. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct Config {
    /// The connection settings.
    pub common: Common,
    /// The group to commit offsets to, and to join when subscribed to topics.
    pub group: Option<GroupConfig>,
    /// `auto.offset.reset`
    pub reset: Reset,
    /// `isolation.level`
    pub isolation: Isolation,
    /// `client.rack`: the client's rack, for fetching from the closest replica (KIP-392).
    pub rack: String,
    /// `fetch.min.bytes`
    pub fetch_min_bytes: i32,
    /// `fetch.max.wait.ms`
    pub fetch_max_wait: Duration,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
    /// `max.partition.fetch.bytes`. As much again may be prefetched before the next poll.
    pub partition_max_bytes: i32,
    /// The maximum size of a decompressed batch, in bytes.
    pub decompressed_max_bytes: usize,
}

/// `group.protocol`: the rebalance protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The group leader computes the assignment, and a rebalance waits for all members.
    #[default]
    Classic,
    /// The coordinator computes the assignment, and each member reconciles independently (KIP-848).
    /// The coordinator also sets the session timeout and the heartbeat interval.
    Consumer {
        /// `group.remote.assignor`: the preferred server-side assignor.
        assignor: Option<String>,
    },
}

/// The consumer's group configuration. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// `group.id`
    pub id: String,
    /// `group.protocol`
    pub protocol: Protocol,
    /// `group.instance.id`: makes this a static member, which keeps its partitions across a
    /// restart.
    pub instance: Option<String>,
    /// `session.timeout.ms`
    pub session_timeout: Duration,
    /// `heartbeat.interval.ms`
    pub heartbeat_interval: Duration,
    /// `max.poll.interval.ms`: how long the application may process records before it polls again,
    /// and how long a rebalance waits for it.
    pub max_poll_interval: Duration,
    /// `partition.assignment.strategy`, in order of preference. Rebalances are cooperative only if
    /// all assignors are.
    pub assignors: Vec<Assignor>,
    /// `auto.commit.interval.ms`, or `None` with `enable.auto.commit=false`.
    pub auto_commit: Option<Duration>,
}

impl GroupConfig {
    /// Kafka's defaults.
    #[must_use]
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            protocol: Protocol::Classic,
            instance: None,
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(3),
            max_poll_interval: Duration::from_secs(300),
            assignors: vec![Assignor::Range, Assignor::CooperativeSticky],
            auto_commit: Some(Duration::from_secs(5)),
        }
    }
}

impl Config {
    /// Kafka's defaults, without a group.
    #[must_use]
    pub fn new(common: Common) -> Self {
        Self {
            common: Common { auto_create_topics: false, ..common },
            group: None,
            reset: Reset::Latest,
            isolation: Isolation::ReadUncommitted,
            rack: String::new(),
            fetch_min_bytes: 1,
            fetch_max_wait: Duration::from_millis(500),
            fetch_max_bytes: 50 << 20,
            partition_max_bytes: 1 << 20,
            decompressed_max_bytes: 64 << 20,
        }
    }
}

/// A command from the application to the consumer.
#[derive(Clone, Debug)]
pub enum Command {
    /// Assigns exactly these partitions manually, and leaves the group.
    Assign {
        /// The partitions to read.
        parts: BTreeSet<TopicPartition>,
    },
    /// Subscribes to topics, whose partitions the group assigns. An empty set leaves the group.
    /// Requires a group.
    Subscribe {
        /// The topics to read.
        topics: BTreeSet<Topic>,
    },
    /// Marks all delivered records as processed, and requests more. One [`Event::Records`] follows
    /// as soon as any are available.
    Poll {
        /// The maximum number of records to return; at least one.
        max_records: usize,
    },
    /// Sets a partition's position. Ignored if the partition is not assigned.
    Seek {
        /// The partition.
        part: TopicPartition,
        /// The new position.
        to: Target,
    },
    /// Suspends reading from partitions.
    Pause {
        /// The partitions to pause.
        parts: BTreeSet<TopicPartition>,
    },
    /// Resumes reading from paused partitions.
    Resume {
        /// The partitions to resume.
        parts: BTreeSet<TopicPartition>,
    },
    /// Commits offsets. [`Event::Committed`] follows. Requires a group.
    Commit {
        /// Returned with the outcome.
        token: Token,
        /// The next offset to read in each partition. `None` commits all delivered records.
        offsets: Option<BTreeMap<TopicPartition, Offset>>,
    },
    /// Auto-commits if enabled, leaves the group, and closes all connections. [`Event::Closed`]
    /// follows.
    Close,
}

/// An event from the consumer to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The result of a `Poll`: at least one record, in order within each partition.
    Records {
        /// The records, by partition.
        records: Vec<(TopicPartition, Vec<Record>)>,
    },
    /// The group assigned these partitions to the member, in addition to those it owns.
    Assigned {
        /// The added partitions.
        parts: BTreeSet<TopicPartition>,
    },
    /// The group revoked these partitions, after an auto-commit if that is enabled.
    Revoked {
        /// The revoked partitions.
        parts: BTreeSet<TopicPartition>,
    },
    /// The member was removed from its group. Other members may already be reading these
    /// partitions.
    Lost {
        /// The lost partitions.
        parts: BTreeSet<TopicPartition>,
    },
    /// The outcome of a commit.
    Committed {
        /// The token of the command.
        token: Token,
        /// `Err` if the coordinator rejected the commit or could not be reached in time.
        outcome: Result<(), ErrorCode>,
    },
    /// There is no committed offset or the position is out of range, and `auto.offset.reset` is
    /// `none`. Seek to continue.
    NoPosition {
        /// The partition.
        part: TopicPartition,
    },
    /// The records at the position cannot be decoded. Seek to continue.
    Corrupt {
        /// The partition.
        part: TopicPartition,
        /// The offset that would have been next.
        at: Offset,
    },
    /// The group rejected the member. Subscribe to try again. With `TOPIC_AUTHORIZATION_FAILED`, a
    /// fetch was denied, and is retried.
    Refused {
        /// The broker's error.
        error: ErrorCode,
    },
    /// The consumer is closed.
    Closed,
}

/// The context of a request in flight.
#[derive(Clone, Debug)]
enum CallContext {
    Fetch { broker: BrokerId, requested: BTreeMap<TopicPartition, Offset> },
    Lookup { requested: SortedMap<TopicPartition, Target> },
    Group(group::GroupCall),
}

/// The sans-IO consumer.
#[derive(Clone, Debug)]
pub struct Consumer {
    config: Config,
    cluster: Cluster<CallContext>,
    parts: SortedMap<TopicPartition, Part>,
    /// Brokers with a fetch in flight.
    fetching: BTreeSet<BrokerId>,
    /// When the last fetch was sent to each broker.
    fetched_at: SortedMap<BrokerId, Instant>,
    /// How many records the application waits for.
    demand: Option<usize>,
    /// Since when the application has been processing records.
    processing_since: Option<Instant>,
    /// The last partition whose records were delivered. The next poll starts after it, so that none
    /// starves.
    last_delivered: Option<TopicPartition>,
    group: Option<Group>,
    events: VecDeque<Event>,
    wake: Option<(Instant, &'static str)>,
    closing: bool,
    closed: bool,
}

impl Consumer {
    /// Creates a consumer. The seed determines its random choices.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Self {
        let cluster = Cluster::new(config.common.clone(), stream(seed, "consumer"));
        let group = config.group.clone().map(|group| Group::new(group, &config.rack, seed));
        Self {
            config,
            cluster,
            parts: SortedMap::new(),
            fetching: BTreeSet::new(),
            fetched_at: SortedMap::new(),
            demand: None,
            processing_since: None,
            last_delivered: None,
            group,
            events: VecDeque::new(),
            wake: None,
            closing: false,
            closed: false,
        }
    }

    /// Handles an input.
    pub fn handle_input(&mut self, now: Now, input: Input<Command>) {
        if self.closed {
            return;
        }
        let now = now.at;
        match input {
            Input::App(command) => self.command(now, command),
            Input::Tick
            | Input::Connected { .. }
            | Input::Closed { .. }
            | Input::Response { .. }
            | Input::Written { .. } => {
                for outcome in self.cluster.handle_io(now, input) {
                    self.outcome(now, outcome);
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
        self.cluster.poll().map(LinkEffect::into_effect)
    }

    /// When to send [`Input::Tick`], and the reason.
    #[must_use]
    pub fn deadline(&self) -> Option<(Instant, &'static str)> {
        self.wake
    }

    /// The next offset to deliver in each partition, if known.
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, Option<Offset>)> {
        self.parts.iter().map(|(part, state)| (part, state.delivered))
    }

    /// A partition's high watermark as of the last fetch, or its last stable offset with
    /// `read_committed`.
    #[must_use]
    pub fn high_watermark(&self, part: &TopicPartition) -> Option<Offset> {
        self.parts.get(part)?.high_watermark
    }

    /// The partition count of a topic that is being read, as of the last metadata refresh. It may
    /// have grown since.
    #[must_use]
    pub fn partitions(&self, topic: &Topic) -> Option<usize> {
        self.cluster.metadata().topic(topic).map(|topic| topic.partitions.len())
    }

    /// The member id, the generation or member epoch, and the assignment, while in the group.
    #[must_use]
    pub fn membership(&self) -> Option<(&str, i32, &BTreeSet<TopicPartition>)> {
        self.group.as_ref()?.membership()
    }

    /// The positions after the delivered records, for a transaction to commit. `None` without a
    /// group, or if the member has lost its partitions.
    ///
    /// Take them as soon as `Event::Records` arrives. Later the member may be in a generation in
    /// which others have read the same records.
    #[must_use]
    pub fn group_offsets(&self) -> Option<GroupOffsets> {
        let (config, group) = self.config.group.as_ref().zip(self.group.as_ref())?;
        let (member, generation) = if group.is_manual() {
            ("", -1)
        } else {
            group.membership().map(|(id, generation, _)| (id, generation))?
        };
        let offsets = self
            .positions()
            .filter_map(|(part, position)| Some((part.clone(), position?)))
            .collect();
        let instance = config.instance.clone().filter(|_| generation >= 0);
        Some(GroupOffsets {
            group: config.id.clone(),
            member: member.to_owned(),
            instance,
            generation,
            offsets,
        })
    }

    fn command(&mut self, now: Instant, command: Command) {
        match command {
            Command::Assign { parts } => self.assign(now, parts),
            Command::Subscribe { topics } => self.subscribe(now, topics),
            Command::Poll { max_records } => {
                self.mark_processed();
                self.demand = Some(max_records.max(1));
            }
            Command::Seek { part, to } => {
                if let Some(state) = self.parts.get_mut(&part) {
                    state.seek(position_for(to));
                }
            }
            Command::Pause { parts } => self.pause(&parts, true),
            Command::Resume { parts } => self.pause(&parts, false),
            Command::Commit { token, offsets } => self.commit(now, token, offsets),
            Command::Close => {
                self.mark_processed();
                self.demand = None;
                self.closing = true;
                self.leave(now);
            }
        }
    }

    fn mark_processed(&mut self) {
        self.processing_since = None;
        for state in self.parts.values_mut() {
            state.processed = state.delivered;
        }
    }

    fn assign(&mut self, now: Instant, parts: BTreeSet<TopicPartition>) {
        let topics = parts.iter().map(|part| Topic::clone(&part.topic)).collect();
        self.cluster.want_only(&topics);
        self.forget_subscription(now);
        self.parts.retain(|part, _| parts.contains(part));
        for part in parts {
            self.add_part(part);
        }
    }

    fn add_part(&mut self, part: TopicPartition) {
        let start = if self.group.is_some() {
            Position::Committed { requested: false, from: Instant::default() }
        } else {
            self.reset_position()
        };
        self.parts.entry(part).or_insert_with(|| Part::new(start));
    }

    /// The position that `auto.offset.reset` selects.
    fn reset_position(&self) -> Position {
        match self.config.reset {
            Reset::Earliest => position_for(Target::Earliest),
            Reset::Latest => position_for(Target::Latest),
            Reset::None => Position::Unset,
        }
    }

    /// Resets a position by `auto.offset.reset`, or reports that there is none.
    fn reset(&mut self, part: &TopicPartition) {
        let to = self.reset_position();
        let Some(state) = self.parts.get_mut(part) else { return };
        state.seek(to);
        if to == Position::Unset {
            self.events.push_back(Event::NoPosition { part: part.clone() });
        }
    }

    fn pause(&mut self, parts: &BTreeSet<TopicPartition>, paused: bool) {
        for (_, state) in self.parts.iter_mut().filter(|(part, _)| parts.contains(*part)) {
            state.paused = paused;
        }
    }

    fn outcome(&mut self, now: Instant, outcome: Outcome<CallContext>) {
        match outcome {
            Outcome::Response { context: CallContext::Fetch { broker, requested }, response } => {
                self.on_fetched(now, broker, &requested, &response)
            }
            Outcome::Lost { context: CallContext::Fetch { broker, requested } } => {
                self.fetching.remove(&broker);
                for part in requested.keys() {
                    self.clear_preferred_replica(part);
                }
            }
            Outcome::Written { .. } => unreachable!("every consumer request has a response"),
            Outcome::Response { context: CallContext::Lookup { requested }, response } => {
                self.on_list_offsets_response(now, &requested, Some(&response))
            }
            Outcome::Lost { context: CallContext::Lookup { requested } } => {
                self.on_list_offsets_response(now, &requested, None)
            }
            Outcome::Response { context: CallContext::Group(call), response } => {
                self.on_group_response(now, call, Some(&response))
            }
            Outcome::Lost { context: CallContext::Group(call) } => {
                self.on_group_response(now, call, None)
            }
        }
    }

    /// Makes all progress that is possible now.
    fn drive(&mut self, now: Instant) {
        self.cluster.begin(now);
        self.drive_group(now);
        if self.closing {
            return self.finish_closing(now);
        }
        self.list_offsets(now);
        self.deliver_records(now);
        self.fetch(now);
        self.wake = self.next_deadline(now);
    }

    fn finish_closing(&mut self, now: Instant) {
        if self.group.as_ref().is_some_and(|group| !group.has_left()) {
            self.wake = self.next_deadline(now);
            return;
        }
        self.closed = true;
        self.wake = None;
        self.cluster.close();
        self.events.push_back(Event::Closed);
    }

    /// The next timer. Work that is already due is waiting for another input, and is excluded.
    fn next_deadline(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let parts = self.parts.values().filter_map(|state| match state.position {
            Position::Lookup { from, .. } => Some((from, "look an offset up again")),
            Position::Committed { from, .. } => Some((from, "ask for a committed offset again")),
            Position::At { .. } => Some((state.backoff_until, "fetch again")),
            Position::Unset => None,
        });
        let group = self
            .group
            .iter()
            .flat_map(|group| group.deadlines(self.processing_since, self.demand.is_some()));
        parts.chain(group).filter(|(at, _)| *at > now).chain(self.cluster.deadline(now)).min()
    }
}

fn position_for(to: Target) -> Position {
    match to {
        Target::Offset(next) => Position::At { next },
        target @ (Target::Earliest | Target::Latest | Target::At(_)) => {
            Position::Lookup { target, requested: false, from: Instant::default(), failures: 0 }
        }
    }
}
