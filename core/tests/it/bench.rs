//! One broker over an in-memory store that the test steps, so that each effect can be observed.
//! `Trio` connects three of them.

use bytes::Bytes;
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::io::Peer;
use klamm_core::broker::{
    Broker, Config, Effect, Input, ProduceBatches, RecordCheck, RecoveredNode, SecurityEvent,
};
use klamm_log::log::FoundDir;
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{
    BrokerId, ConnId, CorrelationId, DirId, ListenerId, LogId, Offset, Ticket, Uuid,
};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, RequestHeader, Response};
use klamm_testkit::produce;
use klamm_testkit::store::{MemoryLog, MemoryStore};
use std::collections::VecDeque;
use std::time::Duration;

/// A broker, its store, and one client.
pub(crate) struct Bench {
    pub(crate) broker: Broker,
    pub(crate) config: BrokerConfig,
    pub(crate) store: MemoryStore,
    ops: VecDeque<(Ticket, StoreOp)>,
    /// An operation that is held. Later ones complete meanwhile.
    held: Option<(Ticket, StoreOp)>,
    /// Each process has a seed of its own.
    seed: u64,
    pub(crate) replies: Vec<(ConnId, CorrelationId, Response)>,
    pub(crate) notes: Vec<String>,
    pub(crate) halted: Option<String>,
    /// The peers that it has called.
    pub(crate) called: Vec<Peer>,
    pub(crate) security: Vec<SecurityEvent>,
    /// The record checks that it has asked for.
    pub(crate) checks: Vec<RecordCheck>,
    /// The number of `Effect::ProduceDecided`.
    pub(crate) decided: usize,
    now: Now,
    next: i32,
}

pub(crate) const CLIENT: ConnId = ConnId(1);
/// The connection of another node.
pub(crate) const NODE: ConnId = ConnId(2);

/// The time at which every test begins.
pub(crate) const START: Now = Now { at: Instant(1), wall: Timestamp(1_000_000) };

/// Both clocks, advanced to `at`.
pub(crate) fn advanced(now: Now, at: Instant) -> Now {
    let ms = i64::try_from(at.since(now.at).as_millis()).expect("tests are short");
    Now { at, wall: Timestamp(now.wall.0 + ms) }
}

/// A new connection, whose client certificate names `user`.
pub(crate) fn opened(conn: ConnId, listener: ListenerId, user: Option<&str>) -> Input {
    let peer = ([127, 0, 0, 1], 5).into();
    Input::Opened { conn, listener, peer, certificate_name: user.map(str::to_owned) }
}

/// A request of a client. Only a produce request has batches.
pub(crate) fn request(
    conn: ConnId,
    version: i16,
    correlation: CorrelationId,
    body: Request,
    batches: Vec<Batch>,
) -> Input {
    let header = RequestHeader::new(body.api(), version, correlation, None);
    let batches = ProduceBatches::checked(batches.into_iter().map(Ok).collect());
    Input::Request { conn, header, body, batches }
}

/// The error code of the first partition.
pub(crate) fn first_error(response: &ProduceResponse) -> ErrorCode {
    response.responses[0].partition_responses[0].error_code
}

pub(crate) fn properties(fixed: &[(&str, &str)]) -> Properties {
    fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(crate) fn endpoint(name: &str, port: u16) -> Endpoint {
    Endpoint { name: name.to_owned(), host: "localhost".to_owned(), port, security: 0 }
}

impl Bench {
    /// A broker on empty disks, booted.
    pub(crate) fn new(fixed: &[(&str, &str)]) -> Self {
        let mut bench = Self::cold(fixed);
        bench.settle();
        bench
    }

    /// The same, before the store has run any operation.
    pub(crate) fn cold(fixed: &[(&str, &str)]) -> Self {
        let config = Self::config(fixed, &["/data"]);
        Self::of(Config::new(config))
    }

    /// A booted node with a controller listener and two log directories. `change` may modify its
    /// config.
    pub(crate) fn in_cluster(fixed: &[(&str, &str)], change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Self::config(fixed, &["/data", "/more"]);
        config.controllers = vec![endpoint("CONTROLLER", 9093)];
        let mut config = Config::new(config);
        change(&mut config);
        let mut bench = Self::of(config);
        bench.input(opened(NODE, ListenerId(1), None));
        bench.settle();
        bench
    }

    pub(crate) fn config(fixed: &[(&str, &str)], dirs: &[&str]) -> BrokerConfig {
        let dir = |(path, id): (&&str, u8)| LogDir { path: (*path).to_owned(), id: Uuid([id; 16]) };
        let dirs = dirs.iter().zip(7..).map(dir).collect();
        BrokerConfig::new(
            BrokerId(1),
            "the-cluster",
            vec![endpoint("PLAINTEXT", 9092)],
            dirs,
            properties(fixed),
        )
        .expect("a valid file")
    }

    pub(crate) fn of(config: Config) -> Self {
        let mut bench = Self::idle(config);
        bench.store.faults.batches_per_load = Some(1);
        bench.open(CLIENT);
        bench
    }

    /// A broker on empty disks that has had no input.
    pub(crate) fn idle(config: Config) -> Self {
        Self {
            broker: Broker::new(config.clone(), 7, RecoveredNode::default()),
            config: config.broker,
            store: MemoryStore::default(),
            ops: VecDeque::new(),
            held: None,
            seed: 7,
            replies: Vec::new(),
            notes: Vec::new(),
            halted: None,
            called: Vec::new(),
            security: Vec::new(),
            checks: Vec::new(),
            decided: 0,
            now: START,
            next: 0,
        }
    }

    /// Replaces the process, whose outstanding store operations never happen. The new one cannot
    /// open the directories `offline`.
    pub(crate) fn start_process(
        &mut self,
        seed: u64,
        offline: &[DirId],
        configure: impl FnOnce(BrokerConfig, &[FoundDir]) -> Config,
    ) {
        self.ops.clear();
        let all = (0..).map(DirId).zip(self.config.dirs.iter().map(|dir| dir.id));
        let online: Vec<_> = all.filter(|(dir, _)| !offline.contains(dir)).collect();
        let dirs = self.store.open(&online);
        let config = configure(self.config.clone(), &dirs);
        let offline = offline.iter().map(|dir| (*dir, "broken".to_owned())).collect();
        let recovered = RecoveredNode { dirs, offline, write_times: Vec::new() };
        self.broker = Broker::new(config, seed, recovered);
    }

    /// The node loses power and starts again. What was not synced is gone.
    pub(crate) fn crash(&mut self) {
        self.replies.clear();
        self.store.lose_power();
        self.seed += 1;
        let offline: Vec<DirId> = self.store.faults.failed.iter().copied().collect();
        self.start_process(self.seed, &offline, |config, _| Config::new(config));
        self.open(CLIENT);
        self.settle();
    }

    pub(crate) fn open(&mut self, conn: ConnId) {
        self.open_as(conn, None);
    }

    /// Opens a connection whose client certificate names `user`.
    pub(crate) fn open_as(&mut self, conn: ConnId, user: Option<&str>) {
        self.input(opened(conn, ListenerId(0), user));
    }

    pub(crate) fn input(&mut self, input: Input) {
        for effect in self.handle(self.now, input) {
            self.record(effect);
        }
    }

    /// Passes an input to the broker, checks its invariants, and returns its effects.
    pub(crate) fn handle(&mut self, now: Now, input: Input) -> Vec<Effect> {
        self.broker.handle_input(now, input);
        let effects = std::iter::from_fn(|| self.broker.poll_effect()).collect();
        self.broker.check();
        effects
    }

    /// Keeps an effect for the test. A store operation is queued.
    pub(crate) fn record(&mut self, effect: Effect) {
        match effect {
            Effect::Reply { conn, correlation, body, .. } => {
                self.replies.push((conn, correlation, body))
            }
            Effect::Store { ticket, op } => self.ops.push_back((ticket, op)),
            Effect::Note { text, .. } => self.notes.push(text),
            Effect::Halt { why } => self.halted = Some(format!("{why:?}")),
            Effect::Close { why, .. } => self.notes.push(format!("closed: {why}")),
            Effect::Call { to, .. } => self.called.push(to),
            Effect::Security(event) => self.security.push(event),
            Effect::CheckRecords { check, .. } => self.checks.push(*check),
            Effect::ProduceDecided { .. } => self.decided += 1,
            Effect::Done { .. }
            | Effect::Mute { .. }
            | Effect::Unmute { .. }
            | Effect::HangUp { .. }
            | Effect::SetLogLevel { .. } => {}
            other @ Effect::Remote { .. } => panic!("unhandled effect {other:?}"),
        }
    }

    /// Carries out the oldest queued store operation, and returns its completion.
    pub(crate) fn execute_next(&mut self) -> Option<Input> {
        let (ticket, op) = self.ops.pop_front()?;
        Some(Input::Stored { ticket, outcome: self.store.execute(op) })
    }

    /// Lets the store do one operation; `false` where there is none.
    pub(crate) fn step(&mut self) -> bool {
        let Some(completion) = self.execute_next() else { return false };
        self.input(completion);
        true
    }

    /// The time that is passed to the broker.
    pub(crate) fn now(&self) -> Now {
        self.now
    }

    /// The number of queued store operations.
    pub(crate) fn outstanding(&self) -> usize {
        self.ops.len()
    }

    /// Runs all store operations.
    pub(crate) fn settle(&mut self) {
        while self.step() {}
    }

    /// Runs the store operations before the first one that `stop` selects.
    pub(crate) fn settle_until(&mut self, stop: impl Fn(&StoreOp) -> bool) {
        while self.ops.front().is_some_and(|(_, op)| !stop(op)) {
            self.step();
        }
        assert!(!self.ops.is_empty(), "the store was never asked for that");
    }

    /// Runs all store operations, but holds the first one that `slow` selects until it is released.
    pub(crate) fn hold(&mut self, slow: impl Fn(&StoreOp) -> bool) {
        self.settle_until(slow);
        self.held = self.ops.pop_front();
        self.settle();
    }

    /// Runs the held operation and all others.
    pub(crate) fn stop_holding(&mut self) {
        self.ops.push_front(self.held.take().expect("something is held"));
        self.settle();
    }

    /// Advances time, deadline by deadline. Store operations complete at once.
    pub(crate) fn advance(&mut self, by: Duration) {
        let end = self.now.at.after(by);
        while let Some((at, _)) = self.broker.deadline().filter(|(at, _)| *at <= end) {
            self.now = advanced(self.now, at.max(self.now.at));
            self.input(Input::Tick);
            self.settle();
        }
        self.now = advanced(self.now, end);
    }

    /// Sends a request; the store does nothing yet.
    pub(crate) fn send(
        &mut self,
        conn: ConnId,
        version: i16,
        body: impl Into<Request>,
    ) -> CorrelationId {
        self.send_with(conn, version, body.into(), Vec::new())
    }

    fn send_with(
        &mut self,
        conn: ConnId,
        version: i16,
        body: Request,
        batches: Vec<Batch>,
    ) -> CorrelationId {
        self.next += 1;
        let correlation = CorrelationId(self.next);
        self.input(request(conn, version, correlation, body, batches));
        correlation
    }

    /// Sends a request, runs the store, and returns the response.
    pub(crate) fn ask(&mut self, version: i16, body: impl Into<Request>) -> Response {
        self.ask_by(CLIENT, version, body)
    }

    /// The same on another connection.
    pub(crate) fn ask_by(
        &mut self,
        conn: ConnId,
        version: i16,
        body: impl Into<Request>,
    ) -> Response {
        let correlation = self.send(conn, version, body);
        self.settle();
        self.answer(correlation).unwrap_or_else(|| {
            panic!("no answer; notes: {:?}, halted: {:?}", self.notes, self.halted)
        })
    }

    /// Moves only the wall clock.
    pub(crate) fn step_clock(&mut self, ms: i64) {
        self.now.wall.0 += ms;
    }

    /// Advances both clocks in one step, and runs the store.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.now = advanced(self.now, self.now.at.after(by));
        self.input(Input::Tick);
        self.settle();
    }

    /// Produces one batch of `records` records to a partition with acks=all; its error code.
    pub(crate) fn produce(&mut self, topic: &str, index: i32, records: usize) -> ErrorCode {
        first_error(&self.produce_all(&[(topic, index, records)]))
    }

    /// Produces one record of a producer with acks=all; the error code.
    pub(crate) fn produce_as(&mut self, topic: &str, index: i32, identity: Identity) -> ErrorCode {
        let batch = produce::batch(self.now.wall, 1, identity);
        first_error(&self.call_produce(9, acks_all(&[(topic, index)]), vec![batch]))
    }

    /// Produces a batch for each topic, partition and number of records, with one request and
    /// acks=all.
    pub(crate) fn produce_all(&mut self, named: &[(&str, i32, usize)]) -> ProduceResponse {
        let mut partitions = Vec::new();
        let mut batches = Vec::new();
        for (topic, index, records) in named {
            partitions.push((*topic, *index));
            batches.push(produce::batch(self.now.wall, *records, Identity::NONE));
        }
        self.call_produce(9, acks_all(&partitions), batches)
    }

    /// Produces a transactional record without a key or a transactional id; the error code.
    pub(crate) fn produce_without_transactional_id(
        &mut self,
        topic: &str,
        identity: Identity,
    ) -> ErrorCode {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(self.now.wall, &Payload::default());
        let batch = builder.finish_transactional(identity);
        first_error(&self.call_produce(9, acks_all(&[(topic, 0)]), vec![batch]))
    }

    /// Produces one record to a topic by its id, with acks=all; the error code.
    pub(crate) fn produce_to(&mut self, topic_id: Uuid, index: i32) -> ErrorCode {
        let mut request = acks_all(&[("", index)]);
        request.topic_data[0].topic_id = topic_id;
        let batch = produce::batch(self.now.wall, 1, Identity::NONE);
        first_error(&self.call_produce(13, request, vec![batch]))
    }

    /// Sends one record to a topic's first partition with acks=all, and leaves the store alone.
    pub(crate) fn begin_produce(&mut self, topic: &str) -> CorrelationId {
        let batch = produce::batch(self.now.wall, 1, Identity::NONE);
        self.send_with(CLIENT, 9, acks_all(&[(topic, 0)]).into(), vec![batch])
    }

    /// Sends a batch with these timestamps to `t-0`, and leaves the store alone.
    pub(crate) fn send_records(
        &mut self,
        conn: ConnId,
        acks: i16,
        timeout_ms: i32,
        times: &[i64],
    ) -> CorrelationId {
        let mut builder = BatchBuilder::new(Compression::None, None);
        times.iter().for_each(|time| builder.push(Timestamp(*time), &Payload::default()));
        let request = produce::request(acks, timeout_ms, &[("t", 0)]);
        self.send_with(conn, 9, request.into(), vec![builder.finish(Identity::NONE)])
    }

    fn call_produce(
        &mut self,
        version: i16,
        request: ProduceRequest,
        batches: Vec<Batch>,
    ) -> ProduceResponse {
        let correlation = self.send_with(CLIENT, version, request.into(), batches);
        self.settle();
        match self.answer(correlation) {
            Some(Response::Produce(body)) => body,
            other => panic!("another answer: {other:?}"),
        }
    }

    /// Requests a shutdown.
    pub(crate) fn stop(&mut self) {
        self.input(Input::Stop);
    }

    /// Why the broker has halted, if it has.
    pub(crate) fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    /// The response to a request, if it has arrived.
    pub(crate) fn answer(&mut self, correlation: CorrelationId) -> Option<Response> {
        let at = self.replies.iter().position(|(_, c, _)| *c == correlation)?;
        Some(self.replies.remove(at).2)
    }

    /// The directories that have a folder of that name, by their numbers.
    pub(crate) fn dirs_with(&self, name: &str) -> Vec<u16> {
        self.store.logs().filter(|(_, log)| log.name == name).map(|(_, log)| log.dir.0).collect()
    }

    /// Gives a folder the id of another topic.
    pub(crate) fn change_topic_id(&mut self, name: &str) {
        self.store.folder_mut(name).topic = Uuid([0xee; 16]);
    }

    /// Copies a log, without its records, to another directory.
    pub(crate) fn duplicate_log(&mut self, name: &str, dir: u16) {
        let copy = MemoryLog::new(DirId(dir), name, self.store.folder(name).topic, Offset::ZERO);
        self.store.insert(LogId(u64::MAX), copy);
    }

    /// Fails or repairs the second directory, from the next startup on.
    pub(crate) fn fail_second_dir(&mut self, is_broken: bool) {
        self.fail_dirs(if is_broken { &[1] } else { &[] });
    }

    /// Fails exactly these directories, from the next startup on.
    pub(crate) fn fail_dirs(&mut self, dirs: &[u16]) {
        self.store.faults.failed = dirs.iter().copied().map(DirId).collect();
    }

    /// Starts or stops failing the loads of a topic's logs.
    pub(crate) fn refuse_loads(&mut self, topic: Option<&'static str>) {
        self.store.faults.refuses_loads = topic;
    }

    /// Starts or stops refusing small files in a directory.
    pub(crate) fn fill(&mut self, dir: Option<u16>) {
        self.store.faults.refuses_saves = dir.map(DirId);
    }

    /// The next append to a log of that folder finds no room.
    pub(crate) fn refuse_append(&mut self, folder: &str) {
        self.store.faults.refuses_append = Some(folder.to_owned());
    }

    /// The folders on disk.
    pub(crate) fn folders(&self) -> Vec<String> {
        let mut names: Vec<String> = self.store.logs().map(|(_, log)| log.name.clone()).collect();
        names.sort();
        names
    }

    /// The paths of the small files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &str> {
        self.store.files().keys().map(|(_, path)| path.as_str())
    }

    /// What a small file of the first directory holds.
    pub(crate) fn file(&self, path: &str) -> &Bytes {
        &self.store.files()[&(DirId(0), path.to_owned())]
    }

    /// Corrupts a byte in the middle of a small file.
    pub(crate) fn damage(&mut self, path: &str) {
        let mut bytes = self.file(path).to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.store.files_mut().insert((DirId(0), path.to_owned()), bytes.into());
    }

    /// The log start offset of a log.
    pub(crate) fn start_of(&self, folder: &str) -> Offset {
        self.store.folder(folder).start()
    }

    /// Keeps only this many batches of a log on disk.
    pub(crate) fn truncate(&mut self, folder: &str, batches: usize) {
        self.store.folder_mut(folder).synced = batches;
    }
}

fn acks_all(partitions: &[(&str, i32)]) -> ProduceRequest {
    produce::request(-1, 1000, partitions)
}

/// The body of a response, which must be of this API.
#[macro_export]
macro_rules! answer {
    ($kind:ident, $answer:expr) => {
        match $answer {
            klamm_protocol::Response::$kind(body) => body,
            other => panic!("another answer: {other:?}"),
        }
    };
}
