//! Three brokers, each a voter, over in-memory stores. Requests between them arrive at once, and
//! time advances from deadline to deadline.

use bytes::Bytes;
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::io::{Halt, Lane, Unreachable};
use klamm_core::broker::{
    Broker, Config, Effect, Input, ProduceBatches, RecoveredNode, fetched_of,
};
use klamm_log::log::checkpoint::{SYNCED_METADATA, encode_tail};
use klamm_log::log::producers::Producers;
use klamm_log::log::segments::Segment;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::{Located, Region, StoreFault};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{
    BrokerId, CallId, ConnId, CorrelationId, DirId, LeaderEpoch, ListenerId, LogId, Offset,
    PartitionIndex, Ticket, Uuid,
};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, BatchHeader, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::{Chunk, Records};
use klamm_protocol::{ApiKey, Request, RequestHeader, Response};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// An in-memory log. Every append is durable.
#[derive(Clone, Debug)]
struct MemoryLog {
    dir: DirId,
    name: String,
    topic: Uuid,
    base: Offset,
    /// The producer snapshot that was saved at `base`.
    producers: Producers,
    batches: Vec<Batch>,
    /// Where segments begin.
    rolls: BTreeSet<Offset>,
    /// A corrupt batch that was found in it.
    damage: Option<Offset>,
}

impl MemoryLog {
    fn end(&self) -> Offset {
        self.batches.last().map_or(self.base, |b| b.header().next_offset())
    }

    fn state(&self) -> Result<Recovered, StoreFault> {
        if let Some(at) = self.damage {
            return Err(StoreFault::Damaged { at, why: "a bit has rotted".to_owned() });
        }
        let mut found = Recovered {
            start: self.base,
            segments: vec![Segment::empty(self.base)],
            ..Recovered::empty()
        };
        found.producers = self.producers.clone();
        for batch in &self.batches {
            let header = batch.header();
            found.epochs.assign(header.leader_epoch, header.base_offset);
            found.producers.replay_batch(batch);
            found.segments[0].append(header);
        }
        found.end = self.end();
        Ok(found)
    }

    fn inside(&self, from: Offset, until: Offset) -> impl Iterator<Item = &Batch> {
        self.batches
            .iter()
            .filter(move |b| b.header().next_offset() > from && b.header().next_offset() <= until)
    }
}

/// One broker and its disk.
struct Member {
    config: BrokerConfig,
    broker: Option<Broker>,
    logs: BTreeMap<LogId, MemoryLog>,
    saved: BTreeMap<(DirId, String), Bytes>,
    /// Directories whose disk has failed.
    failed: BTreeSet<DirId>,
    /// Directories whose disk is full.
    full: BTreeSet<DirId>,
    /// The free space of the others.
    free_bytes: u64,
    /// Logs that must be reopened before a truncation or an append, because a full disk has refused
    /// a write.
    closed: BTreeSet<LogId>,
    seed: u64,
    /// The size of its tail cache, if it is not the default.
    tail_bytes: Option<u64>,
    /// The calls of other nodes that await a response, by connection and request.
    pending_calls: BTreeMap<(ConnId, CorrelationId), (i32, CallId)>,
    /// Reads that fail, by log.
    read_faults: BTreeMap<LogId, Offset>,
    /// The batch that fails its checksum. Its header is intact, so only a load notices.
    corrupt_batch: Option<(LogId, BatchHeader)>,
    /// Selects the operations to hold.
    slow: Option<Slow>,
    /// The operations that are held.
    held: Vec<(Ticket, StoreOp)>,
    /// Modifies the responses that this node receives from others.
    tamper: Option<fn(&mut Response)>,
}

/// What a node's disks held at one time.
#[derive(Default)]
pub(crate) struct DiskCopy {
    logs: BTreeMap<LogId, MemoryLog>,
    saved: BTreeMap<(DirId, String), Bytes>,
}

/// The name under which a member keeps the mark of a clean shutdown.
const CLEAN: &str = "clean";

type Slow = Box<dyn Fn(&StoreOp) -> bool>;

/// The cluster and one client.
pub(crate) struct Trio {
    members: BTreeMap<i32, Member>,
    inputs: VecDeque<(i32, Input)>,
    /// Frozen nodes, with their queued inputs.
    frozen: BTreeMap<i32, Vec<Input>>,
    /// The responses to the client.
    replies: BTreeMap<CorrelationId, Response>,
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
    /// How far the wall clocks of nodes are ahead, in ms.
    clock_errors: BTreeMap<i32, i64>,
    next: i32,
}

const CLIENTS: std::ops::RangeInclusive<u64> = 1..=3;
const NODES: [i32; 3] = [1, 2, 3];
/// The first has the metadata log, so that the first topic goes into the second.
const DIRS: [DirId; 2] = [DirId(0), DirId(1)];

fn config(node: i32, fixed: &[(&str, &str)]) -> BrokerConfig {
    let mut all: Properties =
        fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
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

/// The first connection id of the controller listener.
pub(crate) const QUORUM: ConnId = ConnId(20_000);

impl Trio {
    /// Three brokers that serve.
    pub(crate) fn new(fixed: &[(&str, &str)]) -> Self {
        let member = |node: i32| Member {
            config: config(node, fixed),
            broker: None,
            logs: BTreeMap::new(),
            saved: BTreeMap::new(),
            failed: BTreeSet::new(),
            full: BTreeSet::new(),
            free_bytes: 1 << 40,
            closed: BTreeSet::new(),
            seed: u64::try_from(node).expect("positive"),
            pending_calls: BTreeMap::new(),
            read_faults: BTreeMap::new(),
            corrupt_batch: None,
            tail_bytes: None,
            slow: None,
            held: Vec::new(),
            tamper: None,
        };
        let mut trio = Self {
            members: NODES.iter().map(|node| (*node, member(*node))).collect(),
            inputs: VecDeque::new(),
            frozen: BTreeMap::new(),
            replies: BTreeMap::new(),
            notes: Vec::new(),
            lost: BTreeSet::new(),
            dropped_fetches: BTreeSet::new(),
            lingering_accepts: 0,
            may_halt: false,
            now: Now { at: Instant(1), wall: Timestamp(1_000_000) },
            clock_errors: BTreeMap::new(),
            next: 0,
        };
        NODES.iter().for_each(|node| trio.start(*node));
        trio.advance(Duration::from_secs(10));
        trio
    }

    fn member(&mut self, node: i32) -> &mut Member {
        self.members.get_mut(&node).expect("a node of three")
    }

    pub(crate) fn broker(&self, node: i32) -> &Broker {
        self.members[&node].broker.as_ref().expect("it is up")
    }

    /// Starts the node's process with the contents of its disks.
    pub(crate) fn start(&mut self, node: i32) {
        self.start_with(node, &DIRS);
    }

    /// Restarts the node with another config file.
    pub(crate) fn restart_with(&mut self, node: i32, fixed: &[(&str, &str)]) {
        self.kill(node);
        self.member(node).config = config(node, fixed);
        self.start(node);
        self.advance(Duration::from_secs(20));
    }

    pub(crate) fn is_up(&self, node: i32) -> bool {
        self.members[&node].broker.is_some()
    }

    /// Reconnects a client to the node's current process, as this user.
    pub(crate) fn reconnect_as(&mut self, client: u64, node: i32, user: &str) {
        assert!(self.is_up(node));
        let (conn, peer) = (ConnId(client), ([127, 0, 0, 1], 5).into());
        let certificate_name = Some(user.to_owned());
        let opened = Input::Opened { conn, listener: ListenerId(0), peer, certificate_name };
        self.inputs.extend([(node, Input::Closed { conn }), (node, opened)]);
        self.settle();
    }

    /// Starts the node with its topic directory offline.
    pub(crate) fn start_without_topics(&mut self, node: i32) {
        self.start_with(node, &DIRS[..1]);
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

    fn start_with(&mut self, node: i32, opened: &[DirId]) {
        let member = self.member(node);
        member.seed += 100;
        let dirs: Vec<FoundDir> = opened
            .iter()
            .map(|dir| member.found(*dir, member.config.dirs[usize::from(dir.0)].id))
            .collect();
        member.saved.remove(&(DIRS[0], CLEAN.to_owned()));
        let missing = DIRS.iter().filter(|dir| !opened.contains(dir));
        let offline: Vec<(DirId, String)> =
            missing.map(|dir| (*dir, "no such folder".to_owned())).collect();
        let mut config = member.config.clone();
        // The id of an offline directory is unknown.
        offline.iter().for_each(|(dir, _)| config.dirs[usize::from(dir.0)].id = Uuid::ZERO);
        let mut config = Config::of(config, DIRS[0], &dirs).expect("valid");
        config.tail_bytes_max = member.tail_bytes.unwrap_or(config.tail_bytes_max);
        let mut broker = Broker::new(
            config,
            member.seed,
            RecoveredNode { dirs, offline, write_times: Vec::new() },
        );
        let peer = ([127, 0, 0, 1], 5).into();
        for conn in CLIENTS.map(ConnId).chain((0..1000).map(|at| ConnId(10_000 + at))) {
            broker.handle_input(
                self.now_at(node),
                Input::Opened { conn, listener: ListenerId(0), peer, certificate_name: None },
            );
        }
        for conn in (0..1000).map(|at| ConnId(QUORUM.0 + at)) {
            broker.handle_input(
                self.now_at(node),
                Input::Opened { conn, listener: ListenerId(1), peer, certificate_name: None },
            );
        }
        self.member(node).broker = Some(broker);
        self.inputs.push_back((node, Input::Tick));
        self.settle();
    }

    /// Kills the node's process.
    pub(crate) fn kill(&mut self, node: i32) {
        let member = self.member(node);
        member.broker = None;
        member.held.clear();
        let lost = std::mem::take(&mut member.pending_calls);
        self.inputs.retain(|(to, _)| *to != node);
        self.frozen.remove(&node);
        for other in NODES.iter().filter(|other| **other != node) {
            self.member(*other).pending_calls.retain(|_, (from, _)| *from != node);
        }
        for (from, call) in lost.into_values() {
            self.inputs.push_back((
                from,
                Input::Answer { call, outcome: Err(Unreachable::Lost), batches: Vec::new() },
            ));
        }
        // Its connections close; those of its next process have the same numbers.
        let first = u64::try_from(node).expect("positive") * 100;
        let conns = (first..first + 100).flat_map(|at| {
            [(ListenerId(0), ConnId(10_000 + at)), (ListenerId(1), ConnId(QUORUM.0 + at))]
        });
        for ((listener, conn), other) in
            conns.flat_map(|conn| NODES.iter().map(move |other| (conn, *other)))
        {
            self.inputs.push_back((other, Input::Closed { conn }));
            self.inputs.push_back((
                other,
                Input::Opened {
                    conn,
                    listener,
                    peer: ([127, 0, 0, 1], 5).into(),
                    certificate_name: None,
                },
            ));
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
        self.next += 1;
        let header = RequestHeader::new(ApiKey::BrokerHeartbeat, 1, CorrelationId(self.next), None);
        self.inputs.push_back((
            to,
            Input::Request {
                conn: QUORUM,
                header,
                body: body.into(),
                batches: ProduceBatches::default(),
            },
        ));
        self.settle();
    }

    /// Requests a shutdown.
    pub(crate) fn stop(&mut self, node: i32) {
        self.inputs.push_back((node, Input::Stop));
        self.settle();
    }

    /// The next start of a node that is down finds the marks of a clean shutdown.
    pub(crate) fn mark_clean(&mut self, node: i32) {
        self.member(node).saved.insert((DIRS[0], CLEAN.to_owned()), Bytes::new());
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
        for (ticket, op) in std::mem::take(&mut self.member(node).held) {
            self.execute(node, ticket, op);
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
            let Some(broker) = &mut self.member(node).broker else { continue };
            broker.handle_input(now, input);
            let effects: Vec<Effect> = std::iter::from_fn(|| broker.poll_effect()).collect();
            broker.check();
            effects.into_iter().for_each(|effect| self.carry_out(node, effect));
        }
    }

    fn carry_out(&mut self, node: i32, effect: Effect) {
        match effect {
            Effect::Reply { conn: ConnId(1..=3), correlation, body, .. } => {
                drop(self.replies.insert(correlation, body))
            }
            Effect::Reply { conn, correlation, body, .. } => {
                let Some((from, call)) =
                    self.member(node).pending_calls.remove(&(conn, correlation))
                else {
                    return;
                };
                let mut body = self.read_regions(node, body);
                self.members[&from].tamper.inspect(|change| change(&mut body));
                let batches = fetched_of(&body);
                self.inputs.push_back((from, Input::Answer { call, outcome: Ok(body), batches }));
            }
            Effect::Call { call, to, version, body } => {
                let target = if to.id.0 > 0 {
                    to.id.0
                } else {
                    NODES[usize::from(to.address.host.as_bytes()[1] - b'1')]
                };
                if self.lost.contains(&(node, body.api()))
                    || (to.lane == Lane::Replica && self.dropped_fetches.contains(&node))
                {
                    return self.inputs.push_back((
                        node,
                        Input::Answer {
                            call,
                            outcome: Err(Unreachable::Lost),
                            batches: Vec::new(),
                        },
                    ));
                }
                if self.members[&target].broker.is_none() {
                    let why = if self.lingering_accepts > 0 {
                        Unreachable::Lost
                    } else {
                        Unreachable::Refused
                    };
                    self.lingering_accepts = self.lingering_accepts.saturating_sub(1);
                    return self.inputs.push_back((
                        node,
                        Input::Answer { call, outcome: Err(why), batches: Vec::new() },
                    ));
                }
                self.next += 1;
                let (lane, correlation) = (to.lane as u64, CorrelationId(self.next));
                let base = if to.address.port == 9093 { QUORUM.0 } else { 10_000 };
                let conn = ConnId(base + u64::try_from(node).expect("positive") * 100 + lane);
                self.member(target).pending_calls.insert((conn, correlation), (node, call));
                let header = RequestHeader::new(
                    body.api(),
                    version,
                    correlation,
                    Some(format!("node-{node}")),
                );
                self.inputs.push_back((
                    target,
                    Input::Request { conn, header, body, batches: ProduceBatches::default() },
                ));
            }
            Effect::HangUp { call } => {
                for member in self.members.values_mut() {
                    member.pending_calls.retain(|_, pending_calls| *pending_calls != (node, call));
                }
            }
            Effect::Store { ticket, op }
                if self.members[&node].slow.as_ref().is_some_and(|slow| slow(&op)) =>
            {
                self.member(node).held.push((ticket, op));
            }
            Effect::Store { ticket, op } => self.execute(node, ticket, op),
            Effect::Note { text, .. } => self.notes.push((node, text)),
            Effect::Halt { why: Halt::Stopped } => {
                self.notes.push((node, "stopped".to_owned()));
                self.kill(node);
            }
            Effect::Halt { why } if self.may_halt => {
                self.notes.push((node, format!("{why:?}")));
                self.kill(node);
            }
            Effect::Halt { why: Halt::Misconfigured { why } } => {
                self.notes.push((node, why));
                // Its last requests are answered before `kill` reuses the ids of its connections.
                self.member(node).broker = None;
                self.settle();
                self.kill(node);
            }
            Effect::Halt { why } => panic!("node {node} halts: {why:?}"),
            Effect::Close { conn, why } => {
                self.notes.push((node, format!("closed: {why}")));
                // A broker connects again.
                if (10_000..QUORUM.0).contains(&conn.0) {
                    self.inputs.push_back((node, Input::Closed { conn }));
                    self.inputs.push_back((
                        node,
                        Input::Opened {
                            conn,
                            listener: ListenerId(0),
                            peer: ([127, 0, 0, 1], 5).into(),
                            certificate_name: None,
                        },
                    ));
                }
            }
            Effect::Done { .. }
            | Effect::Mute { .. }
            | Effect::Unmute { .. }
            | Effect::Security(_)
            | Effect::SetLogLevel { .. }
            | Effect::CheckRecords { .. }
            | Effect::ProduceDecided { .. } => {}
            other @ Effect::Remote { .. } => panic!("unhandled effect {other:?}"),
        }
    }

    /// Reads fake regions: the position is the first batch's base offset, and the length is the
    /// number of batches.
    pub(crate) fn read_regions(&self, node: i32, mut body: Response) -> Response {
        let Response::Fetch(fetch) = &mut body else { return body };
        for answer in fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let Some(records) = &mut answer.records else { continue };
            let mut pieces = Vec::new();
            for chunk in &records.0 {
                match chunk {
                    Chunk::Bytes(bytes) => pieces.push(Chunk::Bytes(bytes.clone())),
                    Chunk::Region(region) => {
                        let first = Offset(i64::try_from(region.position).expect("small"));
                        let batches = self.members[&node].logs[&region.log]
                            .inside(first, Offset(i64::MAX))
                            .take(region.len as usize);
                        for batch in batches {
                            let mut sent =
                                Records(batch.pieces().cloned().map(Chunk::Bytes).collect());
                            if self.members[&node].corrupt_batch
                                == Some((region.log, *batch.header()))
                            {
                                flip(&mut sent);
                            }
                            pieces.extend(sent.0);
                        }
                    }
                }
            }
            *records = Records(pieces);
        }
        body
    }

    fn execute(&mut self, node: i32, ticket: Ticket, op: StoreOp) {
        let outcome = self.member(node).execute(op);
        self.inputs.push_back((node, Input::Stored { ticket, outcome }));
    }

    /// Advances time, deadline by deadline.
    pub(crate) fn advance(&mut self, by: Duration) {
        self.settle();
        let end = self.now.at.after(by);
        let due = |trio: &Self| {
            let going = trio.members.iter().filter(|(node, _)| !trio.frozen.contains_key(node));
            let all = going
                .filter_map(|(node, member)| Some((member.broker.as_ref()?.deadline()?.0, *node)));
            all.min().filter(|(at, _)| *at <= end)
        };
        while let Some((at, node)) = due(self) {
            self.set_clock(at.max(self.now.at));
            self.inputs.push_back((node, Input::Tick));
            self.settle();
        }
        self.set_clock(end);
    }

    /// Sets a node's wall clock so many ms ahead.
    pub(crate) fn set_clock_error(&mut self, node: i32, ms: i64) {
        self.clock_errors.insert(node, ms);
    }

    fn now_at(&self, node: i32) -> Now {
        Now {
            wall: Timestamp(self.now.wall.0 + self.clock_errors.get(&node).unwrap_or(&0)),
            ..self.now
        }
    }

    fn set_clock(&mut self, at: Instant) {
        self.now.wall.0 += i64::try_from(at.since(self.now.at).as_millis()).expect("short tests");
        self.now.at = at;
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
        let body = body.into();
        self.next += 1;
        let correlation = CorrelationId(self.next);
        let header = RequestHeader::new(body.api(), version, correlation, None);
        let batches = ProduceBatches::checked(batches.into_iter().map(Ok).collect());
        self.inputs
            .push_back((node, Input::Request { conn: ConnId(client), header, body, batches }));
        self.settle();
        correlation
    }

    /// The response to a request, if it has arrived.
    pub(crate) fn answer(&mut self, correlation: CorrelationId) -> Option<Response> {
        self.replies.remove(&correlation)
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
        let leads = |node: &&i32| {
            self.members[node]
                .broker
                .as_ref()
                .is_some_and(|it| it.summary().contains(&format!(" {topic}-0 leader")))
        };
        *NODES.iter().find(leads).unwrap_or_else(|| panic!("{topic} has no leader"))
    }

    /// The followers of the topic's partition.
    pub(crate) fn followers(&self, topic: &str) -> Vec<i32> {
        let leader = self.leader(topic);
        NODES.iter().copied().filter(|node| *node != leader).collect()
    }

    /// The log start offset of a node's metadata log.
    pub(crate) fn metadata_start(&self, node: i32) -> Offset {
        self.members[&node]
            .logs
            .values()
            .find(|log| log.name == "__cluster_metadata-0")
            .expect("it has one")
            .base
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
            self.advance(Duration::from_millis(20));
            let code = match self.answer(correlation) {
                Some(Response::Produce(body)) => {
                    body.responses[0].partition_responses[0].error_code
                }
                other => panic!("another answer: {other:?}"),
            };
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
        self.advance(Duration::from_millis(20));
        match self.answer(correlation) {
            Some(Response::Produce(body)) => body.responses[0].partition_responses[0].error_code,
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
        let mut builder = BatchBuilder::new(Compression::None, None);
        (0..records).for_each(|_| {
            builder.push(
                self.now.wall,
                &Payload { key: None, value: Some("x".into()), headers: vec![] },
            )
        });
        let data = PartitionProduceData { index: PartitionIndex(0), ..Default::default() };
        let data = TopicProduceData {
            name: topic.to_owned(),
            partition_data: vec![data],
            ..Default::default()
        };
        let request = ProduceRequest {
            acks,
            timeout_ms: 10_000,
            topic_data: vec![data],
            ..Default::default()
        };
        self.send(node, 9, request, vec![builder.finish(identity)])
    }

    /// Corrupts a batch of a node's replica. A read or the next startup finds it.
    pub(crate) fn corrupt_batch(
        &mut self,
        node: i32,
        topic: &str,
        at: i64,
        is_found_at_start: bool,
    ) {
        let member = self.member(node);
        let (id, log) = member
            .logs
            .iter_mut()
            .find(|(_, log)| log.name == format!("{topic}-0"))
            .expect("its log");
        if is_found_at_start {
            log.damage = Some(Offset(at));
        }
        member.read_faults.insert(*id, Offset(at));
    }

    /// A bit flips in the records of a batch of a node's replica.
    pub(crate) fn corrupt_records(&mut self, node: i32, topic: &str, at: i64) {
        let (log, member) = (self.log(node, topic), self.member(node));
        member.corrupt_batch = member.logs[&log]
            .inside(Offset(at), Offset(i64::MAX))
            .next()
            .map(|batch| (log, *batch.header()));
    }

    /// A bit flips in each of a node's small files with this suffix.
    pub(crate) fn corrupt_files(&mut self, node: i32, suffix: &str) {
        for (_, file) in
            self.member(node).saved.iter_mut().filter(|((_, name), _)| name.ends_with(suffix))
        {
            let mut records = file.clone().into();
            flip(&mut records);
            *file = records.bytes().expect("in memory");
        }
    }

    /// Corrupts the base offset of a batch, which no checksum covers.
    pub(crate) fn corrupt_base_offset(&mut self, node: i32, topic: &str, at: i64, to: i64) {
        let log = self
            .member(node)
            .logs
            .values_mut()
            .find(|log| log.name == format!("{topic}-0"))
            .expect("its log");
        let batch = log
            .batches
            .iter_mut()
            .find(|batch| batch.header().base_offset == Offset(at))
            .expect("the batch");
        *batch = batch.stamp(Offset(to), batch.header().leader_epoch);
    }

    /// Corrupts the leader epoch of a batch, which no checksum covers.
    pub(crate) fn corrupt_leader_epoch(&mut self, node: i32, topic: &str, at: i64, epoch: i32) {
        let log = self
            .member(node)
            .logs
            .values_mut()
            .find(|log| log.name == format!("{topic}-0"))
            .expect("its log");
        let batch = log
            .batches
            .iter_mut()
            .find(|batch| batch.header().base_offset == Offset(at))
            .expect("the batch");
        *batch = batch.stamp(Offset(at), LeaderEpoch(epoch));
    }

    /// The number of logs of a partition on a node's disks.
    pub(crate) fn copies(&self, node: i32, topic: &str) -> usize {
        self.members[&node].logs.values().filter(|log| log.name == format!("{topic}-0")).count()
    }

    /// The base offsets of the batches of a node's replica.
    pub(crate) fn bases(&self, node: i32, topic: &str) -> Vec<i64> {
        let log = self.members[&node]
            .logs
            .values()
            .find(|log| log.name == format!("{topic}-0"))
            .expect("its log");
        log.batches.iter().map(|batch| batch.header().base_offset.0).collect()
    }

    /// The log of a node's replica.
    pub(crate) fn log(&self, node: i32, topic: &str) -> LogId {
        *self.members[&node]
            .logs
            .iter()
            .find(|(_, log)| log.name == format!("{topic}-0"))
            .expect("its log")
            .0
    }

    /// The log directory of a node's replica.
    fn replica_dir(&self, node: i32, topic: &str) -> DirId {
        self.members[&node]
            .logs
            .values()
            .find(|log| log.name == format!("{topic}-0"))
            .expect("its log")
            .dir
    }

    /// The disk under a node's replica fails.
    pub(crate) fn fail_disk(&mut self, node: i32, topic: &str) {
        let dir = self.replica_dir(node, topic);
        self.member(node).failed.insert(dir);
    }

    /// The disk of the topics of a node that is down is replaced by an empty one.
    pub(crate) fn replace_disk(&mut self, node: i32) {
        let member = self.member(node);
        member.config.dirs[1].id = directory(node, DirId(2));
        member.logs.retain(|_, log| log.dir != DIRS[1]);
        member.saved.retain(|(dir, _), _| *dir != DIRS[1]);
    }

    pub(crate) fn copy_disks(&self, node: i32) -> DiskCopy {
        DiskCopy {
            logs: self.members[&node].logs.clone(),
            saved: self.members[&node].saved.clone(),
        }
    }

    /// Replaces the contents of the disks of a node that is down.
    pub(crate) fn restore_disks(&mut self, node: i32, copy: DiskCopy) {
        let member = self.member(node);
        (member.logs, member.saved) = (copy.logs, copy.saved);
    }

    pub(crate) fn allow_halts(&mut self) {
        self.may_halt = true;
    }

    /// Sets the free space that a node's disks report. Writes still succeed.
    pub(crate) fn set_free_bytes(&mut self, node: i32, bytes: u64) {
        self.member(node).free_bytes = bytes;
    }

    /// The disk of a node's topics fills up: the metadata has another one.
    pub(crate) fn fill_disk(&mut self, node: i32) {
        self.member(node).full.insert(DIRS[1]);
    }

    /// The disk of the metadata of a node that is down fills up, and has lost a small file.
    pub(crate) fn fill_first_disk_without(&mut self, node: i32, name: &str) {
        let member = self.member(node);
        member.full.insert(DIRS[0]);
        member.saved.remove(&(DIRS[0], name.to_owned())).expect("it was there");
    }

    /// A small file on that disk.
    pub(crate) fn on_first_disk(&self, node: i32, name: &str) -> Option<String> {
        self.members[&node]
            .saved
            .get(&(DIRS[0], name.to_owned()))
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    /// Whether that disk has a small file.
    pub(crate) fn is_on_first_disk(&self, node: i32, name: &str) -> bool {
        self.on_first_disk(node, name).is_some()
    }

    /// Frees the space on the node's full disks.
    pub(crate) fn free_space(&mut self, node: i32) {
        self.member(node).full.clear();
    }

    /// Writes a small file beside a node's replica, while the node is down.
    pub(crate) fn write(&mut self, node: i32, topic: &str, name: &str, text: &str) {
        let dir = self.replica_dir(node, topic);
        self.member(node)
            .saved
            .insert((dir, name.to_owned()), Bytes::copy_from_slice(text.as_bytes()));
    }

    /// A small file beside a node's replica.
    pub(crate) fn saved(&self, node: i32, topic: &str, name: &str) -> Option<String> {
        let bytes =
            self.members[&node].saved.get(&(self.replica_dir(node, topic), name.to_owned()));
        bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }
}

impl Member {
    fn found(&self, dir: DirId, id: Uuid) -> FoundDir {
        let logs = self.logs.iter().filter(|(_, log)| log.dir == dir);
        let logs = logs
            .map(|(id, log)| FoundLog {
                log: *id,
                name: log.name.clone(),
                topic: log.topic,
                state: log.state(),
            })
            .collect();
        let files = self
            .saved
            .iter()
            .filter(|((of, _), _)| *of == dir)
            .map(|((_, name), bytes)| (name.clone(), bytes.clone()));
        let metadata =
            self.logs.values().find(|log| log.dir == dir && log.name == "__cluster_metadata-0");
        let synced = metadata.and_then(|log| {
            Some(encode_tail((log.batches.last()?.header().leader_epoch, log.end())))
        });
        let saved = files.chain(synced.map(|tail| (SYNCED_METADATA.to_owned(), tail))).collect();
        FoundDir {
            dir,
            id,
            clean: self.saved.get(&(DIRS[0], CLEAN.to_owned())).cloned(),
            logs,
            saved,
        }
    }

    /// The directory that an operation works in.
    fn dir_of(&self, op: &StoreOp) -> Option<DirId> {
        match op {
            StoreOp::Create { dir, .. }
            | StoreOp::Save { dir, .. }
            | StoreOp::Read { dir, .. }
            | StoreOp::Remove { dir, .. }
            | StoreOp::Space { dir } => Some(*dir),
            StoreOp::Delete { log, .. }
            | StoreOp::Append { log, .. }
            | StoreOp::Roll { log, .. }
            | StoreOp::Sync { log }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Restart { log, .. }
            | StoreOp::Clean { log, .. }
            | StoreOp::Discard { log, .. }
            | StoreOp::Reopen { log }
            | StoreOp::Locate { log, .. }
            | StoreOp::Load { log, .. }
            | StoreOp::FindTime { log, .. } => self.logs.get(log).map(|log| log.dir),
        }
    }

    fn execute(&mut self, op: StoreOp) -> Result<Stored, StoreFault> {
        if let Some(dir) = self.dir_of(&op).filter(|dir| self.failed.contains(dir)) {
            return Err(StoreFault::Offline { dir, why: "the disk has failed".to_owned() });
        }
        let is_full = self.dir_of(&op).is_some_and(|dir| self.full.contains(&dir));
        self.refuse(&op, is_full)?;
        let of = |log: LogId| self.logs.get(&log).ok_or(StoreFault::Gone);
        Ok(match op {
            StoreOp::Create { log, name, topic, dir } => {
                self.logs.insert(
                    log,
                    MemoryLog {
                        dir,
                        name,
                        topic,
                        base: Offset::ZERO,
                        producers: Producers::default(),
                        batches: Vec::new(),
                        rolls: BTreeSet::new(),
                        damage: None,
                    },
                );
                Stored::Done
            }
            StoreOp::Delete { log, .. } => {
                self.logs.remove(&log);
                Stored::Done
            }
            StoreOp::Append { log, at, batches } => {
                let log = self.logs.get_mut(&log).ok_or(StoreFault::Gone)?;
                assert_eq!(at, log.end(), "{}", log.name);
                log.batches.extend(batches);
                Stored::Appended { end: log.end() }
            }
            StoreOp::Sync { log } => Stored::Synced { end: of(log)?.end() },
            StoreOp::Truncate { log, to } => {
                let log = self.logs.get_mut(&log).ok_or(StoreFault::Gone)?;
                log.batches.retain(|batch| batch.header().next_offset() <= to);
                log.base = log.base.min(to);
                Stored::Reopened(Box::new(log.state()?))
            }
            StoreOp::Restart { log: id, at } => {
                self.read_faults.remove(&id);
                let log = self.logs.get_mut(&id).ok_or(StoreFault::Gone)?;
                (log.base, log.producers, log.damage) = (at, Producers::default(), None);
                log.batches.clear();
                Stored::Reopened(Box::new(log.state()?))
            }
            StoreOp::Roll { log, at } => {
                self.logs.get_mut(&log).ok_or(StoreFault::Gone)?.rolls.insert(at);
                Stored::Done
            }
            StoreOp::Discard { .. } => Stored::Done,
            StoreOp::Clean { .. } => return Err(StoreFault::Gone),
            StoreOp::Reopen { log } => Stored::Reopened(Box::new(of(log)?.state()?)),
            StoreOp::Locate { log, from, until, .. } => {
                if let Some(at) =
                    self.read_faults.get(&log).filter(|at| (from..until).contains(*at))
                {
                    return Err(StoreFault::Damaged {
                        at: *at,
                        why: "a bit has rotted".to_owned(),
                    });
                }
                let held = of(log)?;
                let until =
                    held.rolls.range(from.plus(1)..).next().map_or(until, |next| until.min(*next));
                let batches: Vec<&Batch> = held.inside(from, until).collect();
                let Some((first, last)) = batches.first().zip(batches.last()) else {
                    return Ok(Stored::Located(None));
                };
                let first = first.header().base_offset;
                let position = u64::try_from(first.0).expect("not negative");
                let region = Region {
                    log,
                    segment: first,
                    version: 0,
                    position,
                    len: u32::try_from(batches.len()).expect("few"),
                    checksum: 0,
                };
                Stored::Located(Some(Located { region, first, next: last.header().next_offset() }))
            }
            StoreOp::Load { log, from, until, .. } => {
                let batches: Vec<Batch> = of(log)?.inside(from, until).take(20).cloned().collect();
                let is_corrupt = |it: &&BatchHeader| {
                    self.read_faults.get(&log) == Some(&it.base_offset)
                        || self.corrupt_batch == Some((log, **it))
                };
                if let Some(header) = batches.iter().map(Batch::header).find(is_corrupt) {
                    return Err(StoreFault::Damaged {
                        at: header.base_offset,
                        why: "a bit has rotted".to_owned(),
                    });
                }
                Stored::Loaded(batches)
            }
            StoreOp::FindTime { .. } => Stored::Found(None),
            StoreOp::Save { dir, name, bytes } => {
                for log in self.logs.values_mut().filter(|log| {
                    log.dir == dir && name == format!("{}/{:020}.snapshot", log.name, log.base.0)
                }) {
                    log.producers = Producers::decode(bytes.clone()).expect("a valid snapshot");
                }
                self.saved.insert((dir, name), bytes);
                Stored::Done
            }
            StoreOp::Remove { dir, name } => {
                self.saved.remove(&(dir, name));
                Stored::Done
            }
            StoreOp::Read { dir, name, from, max_bytes } => {
                let bytes = self.saved.get(&(dir, name)).ok_or(StoreFault::Gone)?;
                let (size, from) =
                    (bytes.len(), usize::try_from(from).expect("small").min(bytes.len()));
                Stored::Read {
                    size: size as u64,
                    bytes: bytes.slice(from..size.min(from + max_bytes as usize)),
                }
            }
            StoreOp::Space { .. } => {
                Stored::Space { total: 1 << 41, free: if is_full { 0 } else { self.free_bytes } }
            }
        })
    }

    /// A full disk refuses some operations, and closes their log.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only operations that need space or reopen a log"
    )]
    fn refuse(&mut self, op: &StoreOp, is_full: bool) -> Result<(), StoreFault> {
        match op {
            StoreOp::Create { .. } | StoreOp::Save { .. } if is_full => Err(StoreFault::Full),
            // The metadata log has space in its last block. Otherwise the node would stop.
            StoreOp::Append { .. } if is_full && self.dir_of(op) == Some(DIRS[0]) => Ok(()),
            StoreOp::Append { log, .. } | StoreOp::Truncate { log, .. }
                if self.closed.contains(log) =>
            {
                Err(StoreFault::Closed)
            }
            StoreOp::Append { log, .. }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Restart { log, .. }
                if is_full =>
            {
                self.closed.insert(*log);
                Err(StoreFault::Full)
            }
            StoreOp::Restart { log, .. } | StoreOp::Reopen { log } => {
                self.closed.remove(log);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
