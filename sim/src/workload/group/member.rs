//! A group member: the consumer state machine, driven by an application that processes records,
//! commits, polls late, hangs, crashes, leaves and rejoins.

use super::ledger::Ledger;
use super::quirks::{LateJoin, OldClaims, is_duplicate};
use super::tap::Tap;
use crate::random::Random as _;
use crate::workload::{SharedState, decode, key_of, keys_of};
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_checker::history::{self, Action, Completion, Key, Polled, Process};
use klamm_client::consumer::{Command, Config, Consumer, Event, GroupConfig, Protocol, Reset};
use klamm_client::io::Common;
use klamm_client::producer::Token;
use klamm_client::{Effect, Input};
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId, Offset};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::record::Record;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The commit interval while the run drains.
const LAST_COMMITS: Duration = Duration::from_millis(500);
/// `max.poll.records` while the run drains.
const LAST_RECORDS: usize = 500;
/// The base delay before a rejected member restarts.
const REJECTED_BACKOFF: Duration = Duration::from_secs(1);

/// How a member behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The common client configuration.
    pub common: Common,
    /// `client.rack`, or empty.
    pub rack: String,
    /// The group configuration.
    pub group: GroupConfig,
    /// The topics it reads.
    pub topics: BTreeSet<Topic>,
    /// `max.poll.records`
    pub max_records: usize,
    /// The longest time that it takes to process the records of one poll.
    pub think: Duration,
    /// The approximate interval between disruptions.
    pub disruption_interval: Duration,
    /// Whether each incarnation picks one of the two protocols at random.
    pub is_mixed: bool,
    /// Whether it claims its previous partitions after it was evicted.
    pub claims_old: bool,
    /// When it first starts.
    pub starts_at: Instant,
}

impl Options {
    fn next_disruption(&self, now: Now, rng: &mut Rng) -> Instant {
        now.at.after(self.disruption_interval.mul_f64(rng.random_range(0.5..1.5)))
    }
}

/// A running process.
struct Running {
    machine: Consumer,
    /// It does not poll before this time.
    busy: Option<Instant>,
    next_disruption: Instant,
    commits: Instant,
    /// The process is suspended until this time, and its inputs are queued.
    suspended_until: Option<Instant>,
    waiting: VecDeque<ToClient>,
    /// The node that each connection leads to.
    conns: SortedMap<ConnId, String>,
    closing: bool,
    /// Whether its last subscription omitted a topic.
    is_partial: bool,
    /// The protocol of this incarnation.
    is_classic: bool,
    old_claims: OldClaims,
    duplicate: Option<LateJoin>,
}

enum State {
    Running(Box<Running>),
    Stopped {
        until: Instant,
    },
    /// Permanently fenced by another member with the same instance id.
    Fenced,
}

/// A member of a group.
pub struct MemberActor {
    options: Options,
    shared: SharedState,
    seed: u64,
    rng: Rng,
    state: State,
    incarnation: u64,
    tap: Tap,
    process: Process,
    is_polling: bool,
    /// Changes of its assignment since its last poll ended.
    changes: Vec<Vec<Key>>,
    /// The next expected offset of each partition.
    next: SortedMap<TopicPartition, i64>,
    /// The partitions whose committed offsets it has fetched.
    fetched_offsets: BTreeSet<TopicPartition>,
    out: VecDeque<FromClient>,
}

/// A disruptive action of the application.
#[derive(Clone, Copy, Debug)]
enum Disruption {
    Crash,
    Leave,
    Hang,
    PollLate,
    CommitLower,
    Resubscribe,
}

impl MemberActor {
    /// Creates a member that has not started yet.
    #[must_use]
    pub fn new(options: Options, shared: SharedState, seed: u64) -> Self {
        let process = shared.borrow_mut().process();
        shared.borrow_mut().groups.entry(options.group.id.clone()).or_default();
        shared.borrow_mut().group_processes.insert(process);
        Self {
            rng: rng::stream(seed, "member actor"),
            state: State::Stopped { until: options.starts_at },
            options,
            shared,
            seed,
            incarnation: 0,
            tap: Tap::default(),
            process,
            is_polling: false,
            changes: Vec::new(),
            next: SortedMap::new(),
            fetched_offsets: BTreeSet::new(),
            out: VecDeque::new(),
        }
    }

    fn is_draining(&self) -> bool {
        self.shared.borrow().draining
    }

    fn running(&mut self) -> Option<&mut Running> {
        if let State::Running(running) = &mut self.state { Some(running) } else { None }
    }

    fn pause(&mut self, most: Duration) -> Duration {
        most.mul_f64(self.rng.random_range(0.0..1.0))
    }

    // Lifecycle.

    fn start(&mut self, now: Now) {
        self.incarnation += 1;
        if self.incarnation > 1 {
            self.process = self.shared.borrow_mut().process();
            self.shared.borrow_mut().group_processes.insert(self.process);
        }
        self.next.clear();
        self.fetched_offsets.clear();
        self.changes.clear();
        let seed = (self.seed << 16).wrapping_add(self.incarnation);
        self.tap = Tap::of(seed);
        let mut group = self.options.group.clone();
        if self.options.is_mixed && self.rng.random_bool(0.5) {
            group.protocol = Protocol::Classic;
        }
        let is_classic = group.protocol == Protocol::Classic;
        let config = Config {
            group: Some(group),
            reset: Reset::Earliest,
            fetch_max_wait: Duration::from_millis(300),
            rack: self.options.rack.clone(),
            ..Config::new(self.options.common.clone())
        };
        let machine = Consumer::new(config, seed);
        let next_disruption = self.options.next_disruption(now, &mut self.rng);
        self.state = State::Running(Box::new(Running {
            machine,
            busy: None,
            next_disruption,
            commits: now.at,
            suspended_until: None,
            waiting: VecDeque::new(),
            conns: SortedMap::new(),
            closing: false,
            is_partial: false,
            is_classic,
            old_claims: OldClaims::default(),
            duplicate: None,
        }));
        self.subscribe(now, self.options.topics.clone());
        self.start_poll(now);
    }

    fn subscribe(&mut self, now: Now, topics: BTreeSet<Topic>) {
        let action = Action::Subscribe { keys: keys_of(&topics) };
        self.shared.borrow_mut().recorder.invoke(now.at.0, self.process, action.clone());
        self.shared.borrow_mut().recorder.complete(now.at.0, self.process, Completion::ok(action));
        self.command(now, Command::Subscribe { topics });
    }

    /// Ends the process without leaving the group.
    fn crash(&mut self, now: Now, downtime: Duration) {
        let State::Running(running) =
            std::mem::replace(&mut self.state, State::Stopped { until: now.at.after(downtime) })
        else {
            return;
        };
        let mut shared = self.shared.borrow_mut();
        if !std::mem::take(&mut self.is_polling) {
            shared.recorder.invoke(now.at.0, self.process, Action::Crash);
        }
        shared.recorder.complete(now.at.0, self.process, Completion::info("the consumer crashed"));
        let ledger = shared.groups.get_mut(&self.options.group.id);
        if let Some(ownership) = ledger.and_then(|ledger| ledger.ownership.as_mut()) {
            ownership.remove_process(self.tap.process());
        }
        self.out.extend(running.conns.into_keys().map(|conn| FromClient::Close { conn }));
    }

    fn close(&mut self, now: Now) {
        let State::Running(running) = &mut self.state else { return };
        running.closing = true;
        running.busy = None;
        self.end_poll(now, Polled::new());
        self.command(now, Command::Close);
    }

    // The consumer state machine.

    fn command(&mut self, now: Now, command: Command) {
        self.input(now, Input::App(command));
    }

    fn input(&mut self, now: Now, input: Input<Command>) {
        let State::Running(running) = &mut self.state else { return };
        running.machine.handle_input(now, input);
        self.drain(now);
    }

    fn drain(&mut self, now: Now) {
        while let State::Running(running) = &mut self.state
            && let Some(effect) = running.machine.poll_effect()
        {
            match effect {
                Effect::Connect { conn, to } => {
                    let conn = external_conn(self.incarnation, conn);
                    // Identify the node regardless of which address it has.
                    running
                        .conns
                        .insert(conn, to.host.chars().take_while(|it| *it != '.').collect());
                    self.out.push_back(FromClient::Connect { conn, to });
                }
                Effect::Send { conn, call, version, mut request, expects_response: answered } => {
                    let conn = external_conn(self.incarnation, conn);
                    let call = CallId(self.incarnation << 32 | call.0);
                    if self.options.claims_old {
                        running.old_claims.rewrite(&mut request);
                    }
                    running.duplicate =
                        LateJoin::of(now.at, conn, call, version, &request, &mut self.rng)
                            .or(running.duplicate.take());
                    let node = running.conns.get(&conn).map_or("", String::as_str);
                    let shared = &mut *self.shared.borrow_mut();
                    let ledger = shared.group(&self.options.group.id);
                    self.tap.on_request(now.at.0, call, node, &request, ledger);
                    self.out.push_back(FromClient::Send { conn, call, version, request, answered });
                }
                Effect::Close { conn, .. } => {
                    let conn = external_conn(self.incarnation, conn);
                    running.conns.remove(&conn);
                    self.out.push_back(FromClient::Close { conn });
                }
                Effect::Event(event) => self.on_event(now, event),
            }
        }
    }

    fn on_event(&mut self, now: Now, event: Event) {
        match event {
            Event::Records { records } => self.on_records(now, records),
            Event::Assigned { parts } | Event::Revoked { parts } | Event::Lost { parts } => {
                self.next.retain(|part, _| !parts.contains(part));
                self.fetched_offsets.retain(|part| !parts.contains(part));
                let keys: Vec<Key> = parts.iter().filter_map(key_of).collect();
                if !keys.is_empty() {
                    self.changes.push(keys);
                }
            }
            Event::Corrupt { part, at } => self
                .violation(format!("a member received a corrupt record at offset {at} of {part}")),
            Event::Refused { error } => self.on_rejected(now, error),
            Event::Closed => {
                let downtime = self.pause(3 * REJECTED_BACKOFF);
                self.state = State::Stopped { until: now.at.after(downtime) };
            }
            Event::Committed { .. } | Event::NoPosition { .. } => {}
        }
    }

    /// Handles being fenced by a successor with the same instance id, or temporarily rejected.
    fn on_rejected(&mut self, now: Now, error: ErrorCode) {
        let is_last = self.is_draining() && error == ErrorCode::FENCED_INSTANCE_ID;
        let downtime = REJECTED_BACKOFF + self.pause(5 * REJECTED_BACKOFF);
        self.crash(now, downtime);
        if is_last {
            self.state = State::Fenced;
        }
    }

    // The application.

    fn start_poll(&mut self, now: Now) {
        let State::Running(running) = &mut self.state else { return };
        running.busy = None;
        if !std::mem::replace(&mut self.is_polling, true) {
            self.shared.borrow_mut().recorder.invoke(now.at.0, self.process, Action::poll());
        }
        let max_records = if self.is_draining() { LAST_RECORDS } else { self.options.max_records };
        self.command(now, Command::Poll { max_records });
    }

    fn on_records(&mut self, now: Now, records: Vec<(TopicPartition, Vec<Record>)>) {
        let mut polled = Polled::new();
        for (part, records) in records {
            self.check(&part, &records);
            let offsets = records.iter().map(|record| record.offset.0);
            self.shared.borrow_mut().group(&self.options.group.id).process(&part, offsets);
            let Some(key) = key_of(&part) else { continue };
            let seen = records.iter().filter_map(|record| {
                let value = record.payload.value.as_deref().and_then(decode)?;
                Some(history::Record::at(history::Offset(record.offset.0), value))
            });
            polled.insert(key, seen.collect());
        }
        self.end_poll(now, polled);
        let think = if self.is_draining() {
            Duration::from_millis(1)
        } else {
            self.pause(self.options.think)
        };
        let commits = self.is_draining() || self.rng.random_ratio(1, 3);
        if let State::Running(running) = &mut self.state {
            running.busy = Some(now.at.after(think));
        }
        if commits {
            self.command(now, Command::Commit { token: Token(0), offsets: None });
        }
    }

    /// Checks that the records are contiguous and were produced by a client.
    fn check(&mut self, part: &TopicPartition, records: &[Record]) {
        if !self.next.contains_key(part) && !self.fetched_offsets.contains(part) {
            self.violation(format!(
                "a member consumed {part} before fetching the group's committed offset"
            ));
        }
        for record in records {
            let at = record.offset.0;
            if let Some(next) = self.next.insert(part.clone(), at + 1).filter(|next| *next != at) {
                match key_of(part)
                    .filter(|key| next < at && self.shared.borrow().may_be_deleted(*key, at - 1))
                {
                    // The position was reset, which the history treats like a rebalance.
                    Some(key) => self.changes.push(vec![key]),
                    None => self.violation(format!(
                        "a member's position in {part} was {next}, but it received offset {at}"
                    )),
                }
            }
            if record.payload.value.as_deref().and_then(decode).is_none() {
                self.violation(format!(
                    "a member received a record that was never produced, at offset {at} of {part}"
                ));
            }
        }
    }

    fn end_poll(&mut self, now: Now, polled: Polled) {
        if !std::mem::take(&mut self.is_polling) {
            return;
        }
        let changes = std::mem::take(&mut self.changes);
        let completion = changes
            .into_iter()
            .fold(Completion::ok(Action::polled(polled)), Completion::rebalanced);
        self.shared.borrow_mut().recorder.complete(now.at.0, self.process, completion);
    }

    fn violation(&self, what: String) {
        let group = &self.options.group.id;
        self.shared.borrow_mut().violations.push(format!("group {group}: {what}"));
    }

    // Disruptions.

    fn disrupt(&mut self, now: Now) {
        let disruption = [
            Disruption::Crash,
            Disruption::Leave,
            Disruption::Hang,
            Disruption::PollLate,
            Disruption::CommitLower,
            Disruption::Resubscribe,
        ][self.rng.random_range(0..6)];
        let group = &self.options.group;
        let long = group.session_timeout.mul_f64(self.rng.random_range(0.3..2.5));
        let busy = group.max_poll_interval.mul_f64(self.rng.random_range(0.3..1.6));
        match disruption {
            Disruption::Crash => self.crash(now, long),
            Disruption::Leave => self.close(now),
            Disruption::Hang => {
                if let Some(running) = self.running() {
                    running.suspended_until = Some(now.at.after(long));
                }
            }
            // Only a member that is processing records can delay its next poll.
            Disruption::PollLate => {
                if let Some(until) = self.running().and_then(|running| running.busy.as_mut()) {
                    *until = now.at.after(busy);
                }
            }
            Disruption::CommitLower => self.commit_lower(now),
            Disruption::Resubscribe => self.resubscribe(now),
        }
    }

    /// Commits lower offsets, like an application that wants to reread records.
    fn commit_lower(&mut self, now: Now) {
        let back = self.rng.random_range(0..8);
        let offsets: BTreeMap<TopicPartition, Offset> = self
            .next
            .iter()
            .map(|(part, next)| (part.clone(), Offset((next - back).max(0))))
            .collect();
        if !offsets.is_empty() {
            self.command(now, Command::Commit { token: Token(1), offsets: Some(offsets) });
        }
    }

    /// Subscribes to all its topics, or to all but one.
    fn resubscribe(&mut self, now: Now) {
        let mut topics = self.options.topics.clone();
        if topics.len() > 1 && self.rng.random_bool(0.5) && !self.is_draining() {
            let left_out = self.rng.random_range(0..topics.len());
            let left_out = topics.iter().nth(left_out).cloned();
            topics.retain(|topic| Some(topic) != left_out.as_ref());
        }
        self.end_poll(now, Polled::new());
        let is_partial = topics != self.options.topics;
        if let State::Running(running) = &mut self.state {
            running.is_partial = is_partial;
            // In the consumer protocol, a static member's subscription takes effect immediately.
            let GroupConfig { id, instance, .. } = &self.options.group;
            let instance = instance.clone().filter(|_| is_partial && running.is_classic);
            self.shared.borrow_mut().groups.entry(id.clone()).or_default().changed.extend(instance);
        }
        self.subscribe(now, topics);
        if self.running().is_none_or(|running| running.busy.is_none()) {
            self.start_poll(now);
        }
    }

    /// Handles expired timers.
    fn tick(&mut self, now: Now) {
        match &mut self.state {
            State::Fenced => {}
            State::Stopped { until } => {
                if *until <= now.at || self.shared.borrow().draining {
                    self.start(now);
                }
            }
            State::Running(running) if running.closing => self.input(now, Input::Tick),
            State::Running(running) => {
                let is_disruption_due = running.next_disruption <= now.at;
                let commits = running.commits <= now.at;
                let busy = running.busy.is_some_and(|at| at <= now.at);
                if commits {
                    running.commits = now.at.after(LAST_COMMITS);
                }
                if is_disruption_due {
                    running.next_disruption = self.options.next_disruption(now, &mut self.rng);
                }
                let duplicate = running.duplicate.take_if(|duplicate| duplicate.at <= now.at);
                if let Some(LateJoin { conn, call, version, request, .. }) = duplicate {
                    let shared = &mut *self.shared.borrow_mut();
                    if let Some(ownership) = &mut shared.group(&self.options.group.id).ownership {
                        ownership.on_duplicate_join(now.at.0, self.tap.process());
                    }
                    let (request, answered) = (Box::new(request), true);
                    self.out.push_back(FromClient::Send { conn, call, version, request, answered });
                }
                self.input(now, Input::Tick);
                if busy {
                    self.start_poll(now);
                }
                if is_disruption_due && !self.is_draining() {
                    self.disrupt(now);
                }
                if commits && self.is_draining() {
                    self.finish(now);
                }
            }
        }
    }

    /// Restores the full subscription and commits, while the run drains.
    fn finish(&mut self, now: Now) {
        if matches!(&self.state, State::Running(running) if running.is_partial) {
            self.resubscribe(now);
        }
        // Commits stop once the groups have settled. The offsets then age, but must not expire
        // while the group has members.
        if !self.shared.borrow().groups_settled {
            self.command(now, Command::Commit { token: Token(2), offsets: None });
        }
    }

    fn handle_input(&mut self, now: Now, input: ToClient) {
        let State::Running(running) = &mut self.state else {
            return self.tick(now);
        };
        match input {
            ToClient::Tick => self.tick(now),
            ToClient::Connected { conn } => {
                if let Some(conn) = internal_conn(self.incarnation, conn) {
                    self.input(now, Input::Connected { conn });
                }
            }
            ToClient::Closed { conn } => {
                running.conns.remove(&conn);
                if let Some(conn) = internal_conn(self.incarnation, conn) {
                    self.input(now, Input::Closed { conn });
                }
            }
            ToClient::Answer { call, response } => {
                if call.0 >> 32 != self.incarnation || is_duplicate(call) {
                    return;
                }
                if let Some(duplicate) = running.duplicate.as_mut()
                    && !self.fetched_offsets.is_empty()
                {
                    duplicate.on_response(now.at, &response, &mut self.rng);
                }
                let record =
                    |ledger: &mut Ledger| self.tap.on_response(now.at.0, call, &response, ledger);
                self.shared.borrow_mut().with_group(&self.options.group.id, record);
                if let Response::OffsetFetch(result) = &*response {
                    for topic in &result.topics {
                        let fetched = topic.partitions.iter().filter(|it| it.error_code.is_none());
                        let part = |index| TopicPartition::new(topic.name.as_str(), index);
                        self.fetched_offsets.extend(fetched.map(|it| part(it.partition_index.0)));
                    }
                }
                self.input(now, Input::Response { call: CallId(call.0 & 0xffff_ffff), response });
            }
        }
    }
}

/// The external id of a connection, which is unique across incarnations.
fn external_conn(incarnation: u64, conn: ConnId) -> ConnId {
    ConnId(incarnation << 32 | conn.0)
}

/// The id of a connection in this incarnation's state machine, if it belongs to that.
fn internal_conn(incarnation: u64, conn: ConnId) -> Option<ConnId> {
    (conn.0 >> 32 == incarnation).then_some(ConnId(conn.0 & 0xffff_ffff))
}

impl Actor for MemberActor {
    fn handle(&mut self, now: Now, input: ToClient) {
        self.shared.borrow_mut().deleted.advance(now.wall);
        if let State::Running(running) = &mut self.state
            && let Some(until) = running.suspended_until
        {
            running.waiting.push_back(input);
            if now.at < until {
                return;
            }
            running.suspended_until = None;
            while let State::Running(running) = &mut self.state
                && let Some(input) = running.waiting.pop_front()
            {
                self.handle_input(now, input);
            }
            return;
        }
        self.handle_input(now, input);
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Fenced => None,
            State::Stopped { until } => Some(*until),
            State::Running(running) => {
                if running.suspended_until.is_some() {
                    return running.suspended_until;
                }
                let machine = running.machine.deadline().map(|(at, _)| at);
                if running.closing {
                    return machine;
                }
                let duplicate = running.duplicate.as_ref().map(|duplicate| duplicate.at);
                let commits = self.is_draining().then_some(running.commits);
                let disruption = Some(running.next_disruption);
                [machine, running.busy, duplicate, disruption, commits].into_iter().flatten().min()
            }
        }
    }
}
