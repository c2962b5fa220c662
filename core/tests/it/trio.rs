//! Three benches, each a voter, and the network between them. Requests arrive and store operations
//! complete at once, and time advances from deadline to deadline.

use crate::bench::{Bench, START, advanced, first_error, opened, properties, request};
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_config::{BrokerConfig, Endpoint, LogDir};
use klamm_core::broker::io::{Halt, Lane, Peer, Unreachable};
use klamm_core::broker::{Broker, Config, Effect, Input, ProduceBatches, fetched_of};
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{
    BrokerId, CallId, ConnId, CorrelationId, DirId, LeaderEpoch, ListenerId, LogId, Offset, Uuid,
};
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Identity;
use klamm_protocol::{ApiKey, Request, RequestHeader, Response};
use klamm_testkit::produce;
use klamm_testkit::store::{MemoryLog, MemoryStore};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// One node.
struct Member {
    /// Its queued store operations are those that are held.
    bench: Bench,
    is_up: bool,
    seed: u64,
    /// The size of its tail cache, if it is not the default.
    tail_bytes: Option<u64>,
    /// How far its wall clock is ahead, in ms.
    clock_error: i64,
    /// The calls of other nodes that await a response, by connection and request.
    pending_calls: BTreeMap<(ConnId, CorrelationId), (i32, CallId)>,
    /// Selects the operations to hold.
    slow: Option<Slow>,
    /// Modifies the responses that this node receives from others.
    tamper: Option<fn(&mut Response)>,
}

type Slow = Box<dyn Fn(&StoreOp) -> bool>;

/// The cluster and one client.
pub(crate) struct Trio {
    members: BTreeMap<i32, Member>,
    inputs: VecDeque<(i32, Input)>,
    /// Frozen nodes, with their queued inputs.
    frozen: BTreeMap<i32, Vec<Input>>,
    pub(crate) notes: Vec<(i32, String)>,
    /// A node's requests with these APIs are dropped.
    lost: BTreeSet<(i32, ApiKey)>,
    /// Nodes whose replica fetches are dropped.
    dropped_fetches: BTreeSet<i32>,
    /// How many connections the next killed node still accepts and then closes.
    lingering_accepts: usize,
    /// A node that halts is noted and killed, and does not fail the test.
    may_halt: bool,
    now: Now,
    next: i32,
}

const CLIENTS: std::ops::RangeInclusive<u64> = 1..=3;
const NODES: [i32; 3] = [1, 2, 3];
/// The first has the metadata log, so that the first topic goes into the second.
const DIRS: [DirId; 2] = [DirId(0), DirId(1)];

fn config(node: i32, fixed: &[(&str, &str)]) -> BrokerConfig {
    let mut all = properties(fixed);
    all.entry("controller.quorum.voters".to_owned())
        .or_insert("1@n1:9093,2@n2:9093,3@n3:9093".to_owned());
    all.entry("min.insync.replicas".to_owned()).or_insert("2".to_owned());
    all.entry("broker.rack".to_owned()).or_insert(format!("r{node}"));
    let endpoint = |name: &str, port| Endpoint {
        name: name.to_owned(),
        host: format!("n{node}"),
        port,
        security: 0,
    };
    let dirs = DIRS
        .iter()
        .map(|dir| LogDir { path: format!("/data-{}", dir.0), id: directory(node, *dir) })
        .collect();
    let mut config = BrokerConfig::new(
        BrokerId(node),
        "the-cluster",
        vec![endpoint("PLAINTEXT", 9092)],
        dirs,
        all,
    )
    .expect("valid");
    config.controllers = vec![endpoint("CONTROLLER", 9093)];
    config
}

fn directory(node: i32, dir: DirId) -> Uuid {
    Uuid([u8::try_from(node + 16 * i32::from(dir.0)).expect("few nodes"); 16])
}

/// Flips the last bit of the records.
pub(crate) fn flip(records: &mut Records) {
    let mut bytes = records.bytes().expect("records in transit are in memory").to_vec();
    if let Some(last) = bytes.last_mut() {
        *last ^= 1;
        *records = Bytes::from(bytes).into();
    }
}

/// The first connection id of other nodes on the brokers' listener.
const PEERS: ConnId = ConnId(10_000);
/// The first connection id of the controller listener.
pub(crate) const QUORUM: ConnId = ConnId(20_000);

/// The connection of a node's lane on the listener whose connections begin at `first`.
fn peer_conn(first: ConnId, node: i32, lane: u64) -> ConnId {
    ConnId(first.0 + u64::try_from(node).expect("positive") * 100 + lane)
}

fn folder(topic: &str) -> String {
    format!("{topic}-0")
}

impl Trio {
    /// Three brokers that serve.
    pub(crate) fn new(fixed: &[(&str, &str)]) -> Self {
        let member = |node: i32| {
            let mut bench = Bench::idle(Config::new(config(node, fixed)));
            bench.store.faults.batches_per_load = Some(20);
            Member {
                bench,
                is_up: false,
                seed: u64::try_from(node).expect("positive"),
                tail_bytes: None,
                clock_error: 0,
                pending_calls: BTreeMap::new(),
                slow: None,
                tamper: None,
            }
        };
        let mut trio = Self {
            members: NODES.iter().map(|node| (*node, member(*node))).collect(),
            inputs: VecDeque::new(),
            frozen: BTreeMap::new(),
            notes: Vec::new(),
            lost: BTreeSet::new(),
            dropped_fetches: BTreeSet::new(),
            lingering_accepts: 0,
            may_halt: false,
            now: START,
            next: 0,
        };
        NODES.iter().for_each(|node| trio.start(*node));
        trio.advance(Duration::from_secs(10));
        trio
    }

    fn member(&mut self, node: i32) -> &mut Member {
        self.members.get_mut(&node).expect("a node of three")
    }

    fn store(&self, node: i32) -> &MemoryStore {
        &self.members[&node].bench.store
    }

    fn store_mut(&mut self, node: i32) -> &mut MemoryStore {
        &mut self.member(node).bench.store
    }

    pub(crate) fn broker(&self, node: i32) -> &Broker {
        assert!(self.is_up(node), "node {node} is down");
        &self.members[&node].bench.broker
    }

    /// Starts the node's process with the contents of its disks.
    pub(crate) fn start(&mut self, node: i32) {
        self.start_without(node, &[]);
    }

    /// Restarts the node with another config file.
    pub(crate) fn restart_with(&mut self, node: i32, fixed: &[(&str, &str)]) {
        self.kill(node);
        self.member(node).bench.config = config(node, fixed);
        self.start(node);
        self.advance(Duration::from_secs(20));
    }

    pub(crate) fn is_up(&self, node: i32) -> bool {
        self.members[&node].is_up
    }

    /// Reconnects a client to the node's current process, as this user.
    pub(crate) fn reconnect_as(&mut self, client: u64, node: i32, user: &str) {
        assert!(self.is_up(node));
        self.reconnect(node, ConnId(client), ListenerId(0), Some(user));
        self.settle();
    }

    fn reconnect(&mut self, node: i32, conn: ConnId, listener: ListenerId, user: Option<&str>) {
        self.inputs.push_back((node, Input::Closed { conn }));
        self.inputs.push_back((node, opened(conn, listener, user)));
    }

    /// Starts the node with its topic directory offline.
    pub(crate) fn start_without_topics(&mut self, node: i32) {
        self.start_without(node, &DIRS[1..]);
    }

    /// Restarts all nodes without a tail cache, so that every read goes to disk.
    pub(crate) fn disable_tail_caches(&mut self) {
        for node in NODES {
            self.member(node).tail_bytes = Some(0);
            self.kill(node);
            self.start(node);
            self.advance(Duration::from_secs(20));
        }
    }

    fn start_without(&mut self, node: i32, offline: &[DirId]) {
        let now = self.now_at(node);
        let member = self.member(node);
        member.seed += 100;
        member.is_up = true;
        member.bench.start_process(member.seed, offline, |mut config, dirs| {
            // The id of an offline directory is unknown.
            offline.iter().for_each(|dir| config.dirs[usize::from(dir.0)].id = Uuid::ZERO);
            let mut config = Config::of(config, DIRS[0], dirs).expect("valid");
            config.tail_bytes_max = member.tail_bytes.unwrap_or(config.tail_bytes_max);
            config
        });
        let broker = &mut member.bench.broker;
        for conn in CLIENTS.chain(PEERS.0..PEERS.0 + 1000) {
            broker.handle_input(now, opened(ConnId(conn), ListenerId(0), None));
        }
        for conn in QUORUM.0..QUORUM.0 + 1000 {
            broker.handle_input(now, opened(ConnId(conn), ListenerId(1), None));
        }
        self.inputs.push_back((node, Input::Tick));
        self.settle();
    }

    /// Kills the node's process. What it has written stays.
    pub(crate) fn kill(&mut self, node: i32) {
        let member = self.member(node);
        member.is_up = false;
        let lost = std::mem::take(&mut member.pending_calls);
        self.inputs.retain(|(to, _)| *to != node);
        self.frozen.remove(&node);
        for other in self.members.values_mut() {
            other.pending_calls.retain(|_, (from, _)| *from != node);
        }
        for (from, call) in lost.into_values() {
            self.fail_call(from, call, Unreachable::Lost);
        }
        // Its connections close; those of its next process have the same numbers.
        for lane in 0..100 {
            for (listener, first) in [(ListenerId(0), PEERS), (ListenerId(1), QUORUM)] {
                for other in NODES {
                    self.reconnect(other, peer_conn(first, node, lane), listener, None);
                }
            }
        }
        self.settle();
    }

    /// Kills the process. It still accepts this many connections, and then closes them.
    pub(crate) fn kill_while_accepting(&mut self, node: i32, connections: usize) {
        self.lingering_accepts = connections;
        self.kill(node);
    }

    /// Sends a heartbeat of `from` to `to` over a connection that `to` never sees closed.
    pub(crate) fn heartbeat_half_open(&mut self, from: i32, to: i32) {
        self.heartbeat_late(
            from,
            self.broker(from).view().broker_epoch().expect("it is registered"),
            to,
        );
    }

    /// The same, with the broker epoch of a process that may have exited.
    pub(crate) fn heartbeat_late(&mut self, from: i32, broker_epoch: i64, to: i32) {
        let body = BrokerHeartbeatRequest {
            broker_id: BrokerId(from),
            broker_epoch,
            current_metadata_offset: Offset(1 << 40),
            ..Default::default()
        };
        self.send_by(QUORUM.0, to, 1, body, Vec::new());
    }

    /// Requests a shutdown.
    pub(crate) fn stop(&mut self, node: i32) {
        self.inputs.push_back((node, Input::Stop));
        self.settle();
    }

    /// The next start of a node that is down finds the marks of a clean shutdown.
    pub(crate) fn mark_clean(&mut self, node: i32) {
        self.store_mut(node).is_clean = true;
    }

    /// Pauses the process. Its inputs are queued.
    pub(crate) fn freeze(&mut self, node: i32) {
        self.frozen.insert(node, Vec::new());
    }

    /// Resumes the process, which handles its queued inputs.
    pub(crate) fn thaw(&mut self, node: i32) {
        let later = self.frozen.remove(&node).expect("it stands still");
        self.inputs.extend(later.into_iter().map(|input| (node, input)));
        self.settle();
    }

    /// Drops the node's requests with this API from now on.
    pub(crate) fn drop_requests(&mut self, node: i32, api: ApiKey) {
        self.lost.insert((node, api));
    }

    /// Starts or stops dropping the node's replica fetches.
    pub(crate) fn drop_fetches(&mut self, node: i32, is_dropped: bool) {
        self.dropped_fetches.remove(&node);
        self.dropped_fetches.extend(is_dropped.then_some(node));
    }

    /// Stops dropping requests.
    pub(crate) fn stop_dropping(&mut self) {
        self.lost.clear();
    }

    /// Starts or stops modifying the responses that the node receives.
    pub(crate) fn tamper(&mut self, node: i32, change: Option<fn(&mut Response)>) {
        self.member(node).tamper = change;
    }

    /// Holds the store operations that `slow` selects until they are released. Others complete
    /// meanwhile.
    pub(crate) fn hold(&mut self, node: i32, slow: impl Fn(&StoreOp) -> bool + 'static) {
        self.member(node).slow = Some(Box::new(slow));
    }

    /// Completes the held operations. Later ones are held again.
    pub(crate) fn release_held(&mut self, node: i32) {
        while self.is_up(node)
            && let Some(completion) = self.member(node).bench.execute_next()
        {
            self.inputs.push_back((node, completion));
        }
        self.settle();
    }

    /// Completes the held operations, and holds no more.
    pub(crate) fn stop_holding(&mut self, node: i32) {
        self.member(node).slow = None;
        self.release_held(node);
    }

    /// Runs until nothing more can happen without time passing.
    pub(crate) fn settle(&mut self) {
        let mut steps = 0;
        while let Some((node, input)) = self.inputs.pop_front() {
            steps += 1;
            assert!(
                steps < 100_000,
                "the nodes never come to rest, though no time passes: node {node} gets {input:?}"
            );
            let now = self.now_at(node);
            if let Some(later) = self.frozen.get_mut(&node) {
                later.push(input);
                continue;
            }
            if self.is_up(node) {
                for effect in self.member(node).bench.handle(now, input) {
                    self.carry_out(node, effect);
                }
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the bench handles all other effects")]
    fn carry_out(&mut self, node: i32, effect: Effect) {
        let member = self.member(node);
        match effect {
            Effect::Reply { conn, correlation, body, .. } if !CLIENTS.contains(&conn.0) => {
                self.reply(node, conn, correlation, body)
            }
            Effect::Call { call, to, version, body } => self.call(node, call, &to, version, body),
            Effect::HangUp { call } => {
                for member in self.members.values_mut() {
                    member.pending_calls.retain(|_, pending| *pending != (node, call));
                }
            }
            Effect::Store { ticket, op } if !member.slow.as_ref().is_some_and(|slow| slow(&op)) => {
                let outcome = member.bench.store.execute(op);
                self.inputs.push_back((node, Input::Stored { ticket, outcome }));
            }
            Effect::Note { text, .. } => self.notes.push((node, text)),
            Effect::Halt { why } => self.halt(node, why),
            Effect::Close { conn, why } => {
                self.notes.push((node, format!("closed: {why}")));
                // A broker connects again.
                if (PEERS.0..QUORUM.0).contains(&conn.0) {
                    self.reconnect(node, conn, ListenerId(0), None);
                }
            }
            other => member.bench.record(other),
        }
    }

    fn call(&mut self, node: i32, call: CallId, to: &Peer, version: i16, body: Request) {
        let target = if to.id.0 > 0 {
            to.id.0
        } else {
            NODES[usize::from(to.address.host.as_bytes()[1] - b'1')]
        };
        if self.lost.contains(&(node, body.api()))
            || (to.lane == Lane::Replica && self.dropped_fetches.contains(&node))
        {
            return self.fail_call(node, call, Unreachable::Lost);
        }
        if !self.is_up(target) {
            let why =
                if self.lingering_accepts > 0 { Unreachable::Lost } else { Unreachable::Refused };
            self.lingering_accepts = self.lingering_accepts.saturating_sub(1);
            return self.fail_call(node, call, why);
        }
        self.next += 1;
        let correlation = CorrelationId(self.next);
        let first = if to.address.port == 9093 { QUORUM } else { PEERS };
        let conn = peer_conn(first, node, to.lane as u64);
        self.member(target).pending_calls.insert((conn, correlation), (node, call));
        let client_id = Some(format!("node-{node}"));
        let header = RequestHeader::new(body.api(), version, correlation, client_id);
        let batches = ProduceBatches::default();
        self.inputs.push_back((target, Input::Request { conn, header, body, batches }));
    }

    fn fail_call(&mut self, node: i32, call: CallId, why: Unreachable) {
        let answer = Input::Answer { call, outcome: Err(why), batches: Vec::new() };
        self.inputs.push_back((node, answer));
    }

    fn reply(&mut self, node: i32, conn: ConnId, correlation: CorrelationId, body: Response) {
        let Some((from, call)) = self.member(node).pending_calls.remove(&(conn, correlation))
        else {
            return;
        };
        let mut body = self.read_regions(node, body);
        self.members[&from].tamper.inspect(|change| change(&mut body));
        let batches = fetched_of(&body);
        self.inputs.push_back((from, Input::Answer { call, outcome: Ok(body), batches }));
    }

    fn halt(&mut self, node: i32, why: Halt) {
        match why {
            Halt::Stopped => self.notes.push((node, "stopped".to_owned())),
            why if self.may_halt => self.notes.push((node, format!("{why:?}"))),
            Halt::Misconfigured { why } => {
                self.notes.push((node, why));
                // Its last requests are answered before `kill` reuses the ids of its connections.
                self.member(node).is_up = false;
                self.settle();
            }
            Halt::Unregistered { .. }
            | Halt::DirsOffline { .. }
            | Halt::Metadata { .. }
            | Halt::MetadataConflict { .. } => {
                panic!("node {node} halts: {why:?}")
            }
        }
        self.kill(node);
    }

    /// Replaces the regions in a node's response with their bytes.
    pub(crate) fn read_regions(&self, node: i32, body: Response) -> Response {
        self.store(node).read_regions(body)
    }

    /// Advances time, deadline by deadline.
    pub(crate) fn advance(&mut self, by: Duration) {
        self.settle();
        let end = self.now.at.after(by);
        let due = |trio: &Self| {
            let is_running = |node: &i32| trio.is_up(*node) && !trio.frozen.contains_key(node);
            let running = NODES.into_iter().filter(is_running);
            let all = running.filter_map(|node| Some((trio.broker(node).deadline()?.0, node)));
            all.min().filter(|(at, _)| *at <= end)
        };
        while let Some((at, node)) = due(self) {
            self.now = advanced(self.now, at.max(self.now.at));
            self.inputs.push_back((node, Input::Tick));
            self.settle();
        }
        self.now = advanced(self.now, end);
    }

    /// Sets a node's wall clock so many ms ahead.
    pub(crate) fn set_clock_error(&mut self, node: i32, ms: i64) {
        self.member(node).clock_error = ms;
    }

    fn now_at(&self, node: i32) -> Now {
        Now { wall: Timestamp(self.now.wall.0 + self.members[&node].clock_error), ..self.now }
    }

    /// Sends a request of the client to one node.
    pub(crate) fn send(
        &mut self,
        node: i32,
        version: i16,
        body: impl Into<Request>,
        batches: Vec<Batch>,
    ) -> CorrelationId {
        self.send_by(1, node, version, body, batches)
    }

    /// Sends a request of one of the clients. Responses are ordered per client.
    pub(crate) fn send_by(
        &mut self,
        client: u64,
        node: i32,
        version: i16,
        body: impl Into<Request>,
        batches: Vec<Batch>,
    ) -> CorrelationId {
        self.next += 1;
        let correlation = CorrelationId(self.next);
        let input = request(ConnId(client), version, correlation, body.into(), batches);
        self.inputs.push_back((node, input));
        self.settle();
        correlation
    }

    /// The response to a request, if it has arrived.
    pub(crate) fn answer(&mut self, correlation: CorrelationId) -> Option<Response> {
        self.members.values_mut().find_map(|member| member.bench.answer(correlation))
    }

    /// Sends a request and waits for its response.
    pub(crate) fn ask(&mut self, node: i32, version: i16, body: impl Into<Request>) -> Response {
        let correlation = self.send(node, version, body, Vec::new());
        for _ in 0..300 {
            if let Some(answer) = self.answer(correlation) {
                return answer;
            }
            self.advance(Duration::from_millis(100));
        }
        panic!("no answer; notes: {:?}", self.notes)
    }

    /// Creates a topic of one partition with this many replicas.
    pub(crate) fn create(&mut self, name: &str, replicas: i16, configs: &[(&str, &str)]) {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        };
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: 1,
            replication_factor: replicas,
            configs: configs.iter().map(config).collect(),
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() };
        let Response::CreateTopics(made) = self.ask(1, 7, request) else {
            panic!("another answer")
        };
        assert_eq!(made.topics[0].error_code, ErrorCode::NONE);
        self.advance(Duration::from_secs(2));
    }

    /// The node that considers itself the leader of the topic's partition.
    pub(crate) fn leader(&self, topic: &str) -> i32 {
        let line = format!(" {topic}-0 leader");
        let leads = |node: &i32| self.is_up(*node) && self.broker(*node).summary().contains(&line);
        NODES.into_iter().find(leads).unwrap_or_else(|| panic!("{topic} has no leader"))
    }

    /// The followers of the topic's partition.
    pub(crate) fn followers(&self, topic: &str) -> Vec<i32> {
        let leader = self.leader(topic);
        NODES.iter().copied().filter(|node| *node != leader).collect()
    }

    /// The offset at which a node's metadata log was created or last restarted.
    pub(crate) fn metadata_start(&self, node: i32) -> Offset {
        self.store(node).folder(METADATA_FOLDER).origin
    }

    /// The state of a node's replica.
    pub(crate) fn state(&self, node: i32, topic: &str) -> String {
        let summary = self.broker(node).summary();
        let line = summary
            .lines()
            .find_map(|line| line.trim().strip_prefix(&format!("{topic}-0 ")).map(str::to_owned));
        line.unwrap_or_else(|| panic!("node {node} has no {topic}: {summary}"))
    }

    /// The ISR that the leader has confirmed.
    pub(crate) fn isr(&self, topic: &str) -> Vec<i32> {
        let state = self.state(self.leader(topic), topic);
        let members = state.split(['[', ']']).nth(1).unwrap_or_else(|| panic!("no ISR: {state}"));
        members.split(',').map(|id| id.parse().expect("a broker id")).collect()
    }

    /// The log start offset, high watermark, durable offset and log end offset of a node's replica.
    pub(crate) fn ends(&self, node: i32, topic: &str) -> [i64; 4] {
        let state = self.state(node, topic);
        let text =
            state.split("; start").nth(1).unwrap_or_else(|| panic!("it is not open: {state}"));
        let numbers = text
            .split(';')
            .next()
            .expect("a piece")
            .split(|c: char| !c.is_ascii_digit())
            .filter(|piece| !piece.is_empty());
        let numbers: Vec<i64> = numbers.map(|piece| piece.parse().expect("a number")).collect();
        numbers.try_into().expect("four numbers")
    }

    /// Produces `batches` batches of one record each with these acks; the error code.
    pub(crate) fn produce(&mut self, topic: &str, batches: usize, acks: i16) -> ErrorCode {
        self.produce_many(topic, batches, 1, acks)
    }

    /// The same with so many records in each batch.
    pub(crate) fn produce_many(
        &mut self,
        topic: &str,
        batches: usize,
        records: usize,
        acks: i16,
    ) -> ErrorCode {
        let leader = self.leader(topic);
        for _ in 0..batches {
            let correlation = self.begin_produce(leader, topic, records, acks);
            let code = self.produced(correlation);
            if code != ErrorCode::NONE {
                return code;
            }
        }
        ErrorCode::NONE
    }

    /// Produces one record of a producer with acks=all; the error code.
    pub(crate) fn produce_as(&mut self, topic: &str, identity: Identity) -> ErrorCode {
        let leader = self.leader(topic);
        let correlation = self.begin_produce_as(leader, topic, 1, -1, identity);
        self.produced(correlation)
    }

    /// Waits briefly for the response to a produce request; its error code.
    fn produced(&mut self, correlation: CorrelationId) -> ErrorCode {
        self.advance(Duration::from_millis(20));
        match self.answer(correlation) {
            Some(Response::Produce(body)) => first_error(&body),
            other => panic!("another answer: {other:?}"),
        }
    }

    /// Sends one batch of this many records to a node, without waiting for the response.
    pub(crate) fn begin_produce(
        &mut self,
        node: i32,
        topic: &str,
        records: usize,
        acks: i16,
    ) -> CorrelationId {
        self.begin_produce_as(node, topic, records, acks, Identity::NONE)
    }

    pub(crate) fn begin_produce_as(
        &mut self,
        node: i32,
        topic: &str,
        records: usize,
        acks: i16,
        identity: Identity,
    ) -> CorrelationId {
        let batch = produce::batch(self.now.wall, records, identity);
        self.send(node, 9, produce::request(acks, 10_000, &[(topic, 0)]), vec![batch])
    }

    fn replica(&self, node: i32, topic: &str) -> &MemoryLog {
        self.store(node).folder(&folder(topic))
    }

    fn replica_mut(&mut self, node: i32, topic: &str) -> &mut MemoryLog {
        self.store_mut(node).folder_mut(&folder(topic))
    }

    /// The batch of a node's replica that holds an offset.
    fn batch_mut(&mut self, node: i32, topic: &str, at: i64) -> &mut Batch {
        let mut batches = self.replica_mut(node, topic).batches.iter_mut();
        batches.find(|batch| batch.header().next_offset() > Offset(at)).expect("the batch exists")
    }

    /// Corrupts a batch of a node's replica. A read or the next startup finds it.
    pub(crate) fn corrupt_batch(
        &mut self,
        node: i32,
        topic: &str,
        at: i64,
        is_found_at_start: bool,
    ) {
        let corruption = &mut self.replica_mut(node, topic).corruption;
        corruption.on_read = Some(Offset(at));
        if is_found_at_start {
            corruption.on_recovery = Some(Offset(at));
        }
    }

    /// Starts or stops failing the reads with which a node opens the log in a folder.
    pub(crate) fn fail_reads(&mut self, node: i32, folder: Option<&'static str>) {
        self.store_mut(node).faults.fails_reads = folder;
    }

    /// A bit flips in the records of a batch of a node's replica.
    pub(crate) fn corrupt_records(&mut self, node: i32, topic: &str, at: i64) {
        let header = *self.batch_mut(node, topic, at).header();
        self.replica_mut(node, topic).corruption.records = Some(header);
    }

    /// A bit flips in each of a node's small files with this suffix.
    pub(crate) fn corrupt_files(&mut self, node: i32, suffix: &str) {
        let files = self.store_mut(node).files_mut();
        for (_, file) in files.iter_mut().filter(|((_, name), _)| name.ends_with(suffix)) {
            let mut records = file.clone().into();
            flip(&mut records);
            *file = records.bytes().expect("in memory");
        }
    }

    /// Corrupts the base offset of a batch, which no checksum covers.
    pub(crate) fn corrupt_base_offset(&mut self, node: i32, topic: &str, at: i64, to: i64) {
        let batch = self.batch_mut(node, topic, at);
        *batch = batch.stamp(Offset(to), batch.header().leader_epoch);
    }

    /// Corrupts the leader epoch of a batch, which no checksum covers.
    pub(crate) fn corrupt_leader_epoch(&mut self, node: i32, topic: &str, at: i64, epoch: i32) {
        let batch = self.batch_mut(node, topic, at);
        *batch = batch.stamp(batch.header().base_offset, LeaderEpoch(epoch));
    }

    /// The number of logs of a partition on a node's disks.
    pub(crate) fn copies(&self, node: i32, topic: &str) -> usize {
        self.members[&node].bench.dirs_with(&folder(topic)).len()
    }

    /// The base offsets of the batches of a node's replica.
    pub(crate) fn bases(&self, node: i32, topic: &str) -> Vec<i64> {
        self.replica(node, topic).batches.iter().map(|batch| batch.header().base_offset.0).collect()
    }

    /// The log of a node's replica, until its next start.
    pub(crate) fn log(&self, node: i32, topic: &str) -> LogId {
        self.store(node).find(&folder(topic)).expect("the folder exists")
    }

    /// The disk under a node's replica fails.
    pub(crate) fn fail_disk(&mut self, node: i32, topic: &str) {
        let dir = self.replica(node, topic).dir;
        self.store_mut(node).faults.failed.insert(dir);
    }

    /// The disk of the topics of a node that is down is replaced by an empty one.
    pub(crate) fn replace_disk(&mut self, node: i32) {
        self.member(node).bench.config.dirs[1].id = directory(node, DirId(2));
        self.store_mut(node).erase(DIRS[1]);
    }

    pub(crate) fn copy_disks(&self, node: i32) -> MemoryStore {
        self.store(node).clone()
    }

    /// Replaces the contents of the disks of a node that is down.
    pub(crate) fn restore_disks(&mut self, node: i32, mut copy: MemoryStore) {
        copy.faults = self.store(node).faults.clone();
        *self.store_mut(node) = copy;
    }

    pub(crate) fn allow_halts(&mut self) {
        self.may_halt = true;
    }

    /// Sets the free space that a node's disks report. Writes still succeed.
    pub(crate) fn set_free_bytes(&mut self, node: i32, bytes: u64) {
        self.store_mut(node).faults.free_bytes = Some(bytes);
    }

    /// The disk of a node's topics fills up: the metadata has another one.
    pub(crate) fn fill_disk(&mut self, node: i32) {
        self.store_mut(node).faults.full.insert(DIRS[1]);
    }

    /// The disk of the metadata of a node that is down fills up, and has lost a small file.
    pub(crate) fn fill_first_disk_without(&mut self, node: i32, name: &str) {
        let store = self.store_mut(node);
        store.faults.full.insert(DIRS[0]);
        store.files_mut().remove(&(DIRS[0], name.to_owned())).expect("it was there");
    }

    /// A small file on that disk.
    pub(crate) fn on_first_disk(&self, node: i32, name: &str) -> Option<String> {
        self.text(node, DIRS[0], name)
    }

    /// Whether that disk has a small file.
    pub(crate) fn is_on_first_disk(&self, node: i32, name: &str) -> bool {
        self.on_first_disk(node, name).is_some()
    }

    /// Frees the space on the node's full disks.
    pub(crate) fn free_space(&mut self, node: i32) {
        self.store_mut(node).faults.full.clear();
    }

    /// Writes a small file beside a node's replica, while the node is down.
    pub(crate) fn write(&mut self, node: i32, topic: &str, name: &str, text: &str) {
        let path = (self.replica(node, topic).dir, name.to_owned());
        self.store_mut(node).files_mut().insert(path, text.to_owned().into());
    }

    /// A small file beside a node's replica.
    pub(crate) fn saved(&self, node: i32, topic: &str, name: &str) -> Option<String> {
        self.text(node, self.replica(node, topic).dir, name)
    }

    fn text(&self, node: i32, dir: DirId, name: &str) -> Option<String> {
        let bytes = self.store(node).files().get(&(dir, name.to_owned()))?;
        Some(String::from_utf8_lossy(bytes).into_owned())
    }
}
