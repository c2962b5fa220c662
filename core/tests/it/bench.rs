//! One broker over an in-memory store that the test steps, so that each effect can be observed.

use bytes::Bytes;
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::io::Peer;
use klamm_core::broker::{
    Broker, Config, Effect, Input, ProduceBatches, RecordCheck, RecoveredNode, SecurityEvent,
};
use klamm_log::log::producers::Producers;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::{Cleaned, FoundTime, StoreFault};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{
    BrokerId, ConnId, CorrelationId, DirId, ListenerId, LogId, Offset, PartitionIndex, Ticket, Uuid,
};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use klamm_protocol::wire::batch::{BadBatch, Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::scan::find_time;
use klamm_protocol::wire::work::Work;
use klamm_protocol::{Request, RequestHeader, Response};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

struct MemoryLog {
    dir: DirId,
    name: String,
    topic: Uuid,
    batches: Vec<Batch>,
    /// Batches that survive a crash.
    synced: usize,
    /// The log start offset.
    start: Offset,
}

impl MemoryLog {
    fn end(&self) -> Offset {
        self.batches.last().map_or(self.start, |b| b.header().next_offset())
    }

    /// Where its first segment begins.
    fn base(&self) -> Offset {
        self.batches.first().map_or(self.start, |batch| batch.header().base_offset.min(self.start))
    }

    fn recovered(&self, snapshot: Option<(Offset, Producers)>) -> Recovered {
        let mut found = Recovered {
            start: self.start,
            snapshot: snapshot.as_ref().map(|(at, _)| *at),
            ..Recovered::empty()
        };
        let (known, producers) = snapshot.unwrap_or_default();
        found.producers = producers;
        found.segments[0].base = self.base();
        for batch in &self.batches {
            let header = batch.header();
            found.epochs.assign(header.leader_epoch, header.base_offset);
            if header.base_offset >= known {
                found.producers.replay_batch(batch);
            }
            found.segments[0].append(header);
        }
        found.epochs.truncate_from_start(self.start);
        found.end = self.end();
        found
    }
}

/// A broker, its store, and one client.
pub(crate) struct Bench {
    pub(crate) broker: Broker,
    pub(crate) config: BrokerConfig,
    logs: BTreeMap<LogId, MemoryLog>,
    ops: VecDeque<(Ticket, StoreOp)>,
    /// An operation that is held. Later ones complete meanwhile.
    held: Option<(Ticket, StoreOp)>,
    saved: BTreeMap<(DirId, String), Bytes>,
    /// The directory in which each log was to be created.
    log_dirs: BTreeMap<LogId, DirId>,
    /// The failed directories.
    broken: BTreeSet<DirId>,
    /// The directory where no small file can be saved.
    full: Option<DirId>,
    /// The folder whose next append finds no room.
    refuses_append: Option<String>,
    /// The topic whose logs cannot be loaded.
    unreadable: Option<&'static str>,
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
        bench.connect_node();
        bench.settle();
        bench
    }

    pub(crate) fn config(fixed: &[(&str, &str)], dirs: &[&str]) -> BrokerConfig {
        let fixed: Properties =
            fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let dir = |(path, id): (&&str, u8)| LogDir { path: (*path).to_owned(), id: Uuid([id; 16]) };
        let dirs = dirs.iter().zip(7..).map(dir).collect();
        BrokerConfig::new(
            BrokerId(1),
            "the-cluster",
            vec![endpoint("PLAINTEXT", 9092)],
            dirs,
            fixed,
        )
        .expect("a valid file")
    }

    pub(crate) fn of(config: Config) -> Self {
        let mut bench = Self {
            broker: Broker::new(config.clone(), 7, RecoveredNode::default()),
            config: config.broker,
            logs: BTreeMap::new(),
            ops: VecDeque::new(),
            held: None,
            saved: BTreeMap::new(),
            log_dirs: BTreeMap::new(),
            broken: BTreeSet::new(),
            full: None,
            refuses_append: None,
            unreadable: None,
            seed: 7,
            replies: Vec::new(),
            notes: Vec::new(),
            halted: None,
            called: Vec::new(),
            security: Vec::new(),
            checks: Vec::new(),
            decided: 0,
            now: Now { at: Instant(1), wall: Timestamp(1_000_000) },
            next: 0,
        };
        bench.open(CLIENT);
        bench
    }

    /// Connects another node to the controller listener.
    fn connect_node(&mut self) {
        self.input(Input::Opened {
            conn: NODE,
            listener: ListenerId(1),
            peer: ([127, 0, 0, 1], 6).into(),
            certificate_name: None,
        });
    }

    pub(crate) fn open(&mut self, conn: ConnId) {
        self.open_as(conn, None);
    }

    /// Opens a connection whose client certificate names `user`.
    pub(crate) fn open_as(&mut self, conn: ConnId, user: Option<&str>) {
        self.input(Input::Opened {
            conn,
            listener: ListenerId(0),
            peer: ([127, 0, 0, 1], 5).into(),
            certificate_name: user.map(str::to_owned),
        });
    }

    pub(crate) fn input(&mut self, input: Input) {
        self.broker.handle_input(self.now, input);
        while let Some(effect) = self.broker.poll_effect() {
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
        self.broker.check();
    }

    /// Lets the store do one operation; `false` where there is none.
    pub(crate) fn step(&mut self) -> bool {
        let Some((ticket, op)) = self.ops.pop_front() else { return false };
        if let StoreOp::Create { log, dir, .. } = &op {
            self.log_dirs.insert(*log, *dir);
        }
        if matches!(&op, StoreOp::Delete { log, .. } if !self.log_dirs.contains_key(log)) {
            // A replica that is offline from the start has no log in the store.
            self.input(Input::Stored { ticket, outcome: Err(StoreFault::Gone) });
            return true;
        }
        let dir = self.dir_of(&op);
        let is_unmade = matches!(&op, StoreOp::Delete { log, .. } if !self.logs.contains_key(log));
        let outcome = if self.broken.contains(&dir) && is_unmade {
            // The store has no log whose creation has failed.
            Err(StoreFault::Gone)
        } else if self.broken.contains(&dir) {
            Err(StoreFault::Offline { dir, why: "broken".to_owned() })
        } else if self.full == Some(dir) && matches!(op, StoreOp::Save { .. }) {
            Err(StoreFault::Full)
        } else if matches!(&op, StoreOp::Append { log, .. } if Some(&self.logs[log].name) == self.refuses_append.as_ref())
        {
            self.refuses_append = None;
            Err(StoreFault::Full)
        } else if matches!(&op, StoreOp::Load { log, from, .. } if self.cannot_load(*log, *from)) {
            Err(StoreFault::Gone)
        } else {
            Ok(self.execute(op))
        };
        self.input(Input::Stored { ticket, outcome });
        true
    }

    /// As the node's store, it has nothing below a log's first segment.
    fn cannot_load(&self, log: LogId, from: Offset) -> bool {
        let log = &self.logs[&log];
        from < log.base() || self.unreadable.is_some_and(|topic| log.name.starts_with(topic))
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
            self.set_clock(at.max(self.now.at));
            self.input(Input::Tick);
            self.settle();
        }
        self.set_clock(end);
    }

    fn set_clock(&mut self, at: Instant) {
        self.now.wall.0 += i64::try_from(at.since(self.now.at).as_millis()).expect("short tests");
        self.now.at = at;
    }

    fn dir_of(&self, op: &StoreOp) -> DirId {
        match op {
            StoreOp::Create { dir, .. }
            | StoreOp::Save { dir, .. }
            | StoreOp::Remove { dir, .. }
            | StoreOp::Read { dir, .. } => *dir,
            StoreOp::Space { dir } => *dir,
            StoreOp::Append { log, .. }
            | StoreOp::Sync { log }
            | StoreOp::Load { log, .. }
            | StoreOp::Discard { log, .. }
            | StoreOp::Clean { log, .. }
            | StoreOp::Restart { log, .. }
            | StoreOp::Roll { log, .. }
            | StoreOp::Locate { log, .. }
            | StoreOp::FindTime { log, .. }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Reopen { log }
            | StoreOp::Delete { log, .. } => self.log_dirs[log],
        }
    }

    fn execute(&mut self, op: StoreOp) -> Stored {
        match op {
            StoreOp::Create { log, dir, name, topic } => {
                assert!(
                    self.logs.values().all(|l| (l.dir, &l.name) != (dir, &name)),
                    "{name} is there already"
                );
                self.logs.insert(
                    log,
                    MemoryLog {
                        dir,
                        name,
                        topic,
                        batches: Vec::new(),
                        synced: 0,
                        start: Offset::ZERO,
                    },
                );
                Stored::Done
            }
            StoreOp::Delete { log, .. } => {
                self.logs.remove(&log).expect("deleted once");
                Stored::Done
            }
            StoreOp::Append { log, at, batches } => {
                let log = self.logs.get_mut(&log).expect("made before");
                assert_eq!(at, log.end());
                log.batches.extend(batches);
                Stored::Appended { end: log.end() }
            }
            StoreOp::Sync { log } => {
                let log = self.logs.get_mut(&log).expect("made before");
                log.synced = log.batches.len();
                Stored::Synced { end: log.end() }
            }
            StoreOp::Load { log, from, until, .. } => {
                let inside =
                    |b: &&Batch| b.header().next_offset() > from && b.header().base_offset < until;
                // One batch at a time, so that the caller must continue loading.
                Stored::Loaded(
                    self.logs[&log].batches.iter().filter(inside).take(1).cloned().collect(),
                )
            }
            StoreOp::Discard { log, start, below } => {
                let log = self.logs.get_mut(&log).expect("made before");
                let gone =
                    log.batches.iter().take_while(|b| b.header().next_offset() <= below).count();
                log.batches.drain(..gone);
                log.synced = log.synced.saturating_sub(gone);
                log.start = start;
                Stored::Done
            }
            StoreOp::Restart { log, at } => {
                let log = self.logs.get_mut(&log).expect("made before");
                (log.start, log.synced) = (at, 0);
                log.batches.clear();
                Stored::Reopened(Box::new(log.recovered(None)))
            }
            StoreOp::Remove { dir, name } => {
                self.saved.remove(&(dir, name));
                Stored::Done
            }
            StoreOp::Read { dir, name, from, max_bytes } => {
                let bytes = &self.saved[&(dir, name)];
                let (size, from) =
                    (bytes.len(), usize::try_from(from).expect("small").min(bytes.len()));
                let until = size.min(from + max_bytes as usize);
                Stored::Read { size: size as u64, bytes: bytes.slice(from..until) }
            }
            StoreOp::Save { dir, name, bytes } => {
                self.saved.insert((dir, name), bytes);
                Stored::Done
            }
            StoreOp::Roll { .. } => Stored::Done,
            StoreOp::Clean { dirty, .. } => {
                let fault = Some(StoreFault::Gone);
                Stored::Cleaned(Box::new(Cleaned {
                    dirty,
                    until: Offset::ZERO,
                    segments: Vec::new(),
                    has_gaps: false,
                    bytes: 0,
                    fault,
                }))
            }
            StoreOp::Locate { .. } => Stored::Located(None),
            StoreOp::FindTime { log, time, from, until } => {
                Stored::Found(self.logs[&log].batches.iter().find_map(|batch| {
                    let (offset, time) =
                        find_time(batch, time, from, &mut Work::unlimited()).ok()?.ok()??;
                    (offset < until).then_some(FoundTime {
                        offset,
                        time,
                        epoch: batch.header().leader_epoch,
                    })
                }))
            }
            StoreOp::Space { .. } => Stored::Space { total: 1 << 41, free: 1 << 40 },
            StoreOp::Truncate { log, .. } | StoreOp::Reopen { log } => {
                Stored::Reopened(Box::new(self.logs[&log].recovered(None)))
            }
        }
    }

    /// Sends a request; the store does nothing yet.
    pub(crate) fn send(
        &mut self,
        conn: ConnId,
        version: i16,
        body: impl Into<Request>,
    ) -> CorrelationId {
        let body = body.into();
        self.next += 1;
        let correlation = CorrelationId(self.next);
        let header = RequestHeader::new(body.api(), version, correlation, None);
        self.input(Input::Request { conn, header, body, batches: ProduceBatches::default() });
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
        let wall =
            Timestamp(self.now.wall.0 + i64::try_from(by.as_millis()).expect("not that long"));
        self.now = Now { at: self.now.at.after(by), wall };
        self.input(Input::Tick);
        self.settle();
    }

    /// Produces one batch of `records` records to a partition with acks=all; its error code.
    pub(crate) fn produce(&mut self, topic: &str, index: i32, records: i32) -> ErrorCode {
        self.produce_all(&[(topic, index, records)]).responses[0].partition_responses[0].error_code
    }

    /// Produces one record of a producer with acks=all; the error code.
    pub(crate) fn produce_as(&mut self, topic: &str, index: i32, identity: Identity) -> ErrorCode {
        self.produce_by(identity, &[(topic, index, 1)]).responses[0].partition_responses[0]
            .error_code
    }

    /// Produces a batch for each topic, partition and number of records, with one request and
    /// acks=all.
    pub(crate) fn produce_all(&mut self, named: &[(&str, i32, i32)]) -> ProduceResponse {
        self.produce_by(Identity::NONE, named)
    }

    fn produce_by(&mut self, identity: Identity, named: &[(&str, i32, i32)]) -> ProduceResponse {
        let (request, batches) = self.records(identity, named);
        self.call_produce(9, request, batches)
    }

    fn records(
        &self,
        identity: Identity,
        named: &[(&str, i32, i32)],
    ) -> (ProduceRequest, Vec<Result<Batch, BadBatch>>) {
        let mut request = ProduceRequest { acks: -1, timeout_ms: 1000, ..Default::default() };
        let mut batches = Vec::new();
        for (topic, index, records) in named {
            let mut builder = BatchBuilder::new(Compression::None, None);
            (0..*records).for_each(|_| {
                builder.push(
                    self.now.wall,
                    &Payload { key: None, value: Some("x".into()), headers: vec![] },
                )
            });
            batches.push(Ok(builder.finish(identity)));
            let partition =
                PartitionProduceData { index: PartitionIndex(*index), ..Default::default() };
            request.topic_data.push(TopicProduceData {
                name: (*topic).to_owned(),
                partition_data: vec![partition],
                ..Default::default()
            });
        }
        (request, batches)
    }

    /// Produces a transactional record without a key or a transactional id; the error code.
    pub(crate) fn produce_without_transactional_id(
        &mut self,
        topic: &str,
        identity: Identity,
    ) -> ErrorCode {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(self.now.wall, &Payload::default());
        let request = self.records(identity, &[(topic, 0, 1)]).0;
        self.call_produce(9, request, vec![Ok(builder.finish_transactional(identity))]).responses[0]
            .partition_responses[0]
            .error_code
    }

    /// Produces one record to a topic by its id, with acks=all; the error code.
    pub(crate) fn produce_to(&mut self, topic_id: Uuid, index: i32) -> ErrorCode {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder
            .push(self.now.wall, &Payload { key: None, value: Some("x".into()), headers: vec![] });
        let partition = PartitionProduceData { index: PartitionIndex(index), ..Default::default() };
        let topic =
            TopicProduceData { topic_id, partition_data: vec![partition], ..Default::default() };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 1000,
            topic_data: vec![topic],
            ..Default::default()
        };
        self.call_produce(13, request, vec![Ok(builder.finish(Identity::NONE))]).responses[0]
            .partition_responses[0]
            .error_code
    }

    /// Sends one record to a topic's first partition with acks=all, and leaves the store alone.
    pub(crate) fn begin_produce(&mut self, topic: &str) -> CorrelationId {
        let (request, batches) = self.records(Identity::NONE, &[(topic, 0, 1)]);
        self.send_produce(CLIENT, 9, request, batches)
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
        let request =
            ProduceRequest { acks, timeout_ms, ..self.records(Identity::NONE, &[("t", 0, 1)]).0 };
        self.send_produce(conn, 9, request, vec![Ok(builder.finish(Identity::NONE))])
    }

    fn send_produce(
        &mut self,
        conn: ConnId,
        version: i16,
        request: ProduceRequest,
        batches: Vec<Result<Batch, BadBatch>>,
    ) -> CorrelationId {
        self.next += 1;
        let (correlation, body) = (CorrelationId(self.next), Request::from(request));
        let header = RequestHeader::new(body.api(), version, correlation, None);
        let batches = ProduceBatches::checked(batches);
        self.input(Input::Request { conn, header, body, batches });
        correlation
    }

    fn call_produce(
        &mut self,
        version: i16,
        request: ProduceRequest,
        batches: Vec<Result<Batch, BadBatch>>,
    ) -> ProduceResponse {
        let correlation = self.send_produce(CLIENT, version, request, batches);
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
        self.logs.values().filter(|log| log.name == name).map(|log| log.dir.0).collect()
    }

    /// Gives a folder the id of another topic.
    pub(crate) fn change_topic_id(&mut self, name: &str) {
        self.logs.values_mut().find(|log| log.name == name).expect("its log").topic =
            Uuid([0xee; 16]);
    }

    /// Copies a log, without its records, to another directory.
    pub(crate) fn duplicate_log(&mut self, name: &str, dir: u16) {
        let topic = self.logs.values().find(|log| log.name == name).expect("its log").topic;
        let copy = MemoryLog {
            dir: DirId(dir),
            name: name.to_owned(),
            topic,
            batches: Vec::new(),
            synced: 0,
            start: Offset(0),
        };
        self.logs.insert(LogId(u64::MAX), copy);
    }

    /// Fails or repairs the second directory, from the next startup on.
    pub(crate) fn fail_second_dir(&mut self, is_broken: bool) {
        self.fail_dirs(if is_broken { &[1] } else { &[] });
    }

    /// Fails exactly these directories, from the next startup on.
    pub(crate) fn fail_dirs(&mut self, dirs: &[u16]) {
        self.broken = dirs.iter().copied().map(DirId).collect();
    }

    /// Starts or stops failing the loads of a topic's logs.
    pub(crate) fn refuse_loads(&mut self, topic: Option<&'static str>) {
        self.unreadable = topic;
    }

    /// Starts or stops refusing small files in a directory.
    pub(crate) fn fill(&mut self, dir: Option<u16>) {
        self.full = dir.map(DirId);
    }

    /// The next append to a log of that folder finds no room.
    pub(crate) fn refuse_append(&mut self, folder: &str) {
        self.refuses_append = Some(folder.to_owned());
    }

    /// The folders on disk.
    pub(crate) fn folders(&self) -> Vec<String> {
        let mut names: Vec<String> = self.logs.values().map(|l| l.name.clone()).collect();
        names.sort();
        names
    }

    /// The paths of the small files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &str> {
        self.saved.keys().map(|(_, path)| path.as_str())
    }

    /// What a small file of the first directory holds.
    pub(crate) fn file(&self, path: &str) -> &Bytes {
        &self.saved[&(DirId(0), path.to_owned())]
    }

    /// Corrupts a byte in the middle of a small file.
    pub(crate) fn damage(&mut self, path: &str) {
        let mut bytes = self.file(path).to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.saved.insert((DirId(0), path.to_owned()), bytes.into());
    }

    fn named(&mut self, folder: &str) -> &mut MemoryLog {
        self.logs.values_mut().find(|log| log.name == folder).expect("a log of that name")
    }

    /// The newest producer snapshot that is not beyond the log's end.
    fn snapshot_of(&self, log: &MemoryLog) -> Option<(Offset, Producers)> {
        let offset = |path: &str| {
            path.strip_prefix(&format!("{}/", log.name))?
                .strip_suffix(".snapshot")?
                .parse()
                .ok()
                .map(Offset)
        };
        let saved = self.saved.iter().filter(|((dir, _), _)| *dir == log.dir);
        let known = saved
            .filter_map(|((_, path), bytes)| Some((offset(path)?, bytes)))
            .filter(|(at, _)| *at <= log.end());
        known
            .max_by_key(|(at, _)| *at)
            .map(|(at, bytes)| (at, Producers::decode(bytes.clone()).expect("whole")))
    }

    /// The log start offset of a log.
    pub(crate) fn start_of(&mut self, folder: &str) -> Offset {
        self.named(folder).start
    }

    /// Keeps only this many batches of a log on disk.
    pub(crate) fn truncate(&mut self, folder: &str, batches: usize) {
        self.named(folder).synced = batches;
    }

    /// The process dies and starts again; what was not synced is gone, and operations under way
    /// never happen.
    pub(crate) fn crash(&mut self) {
        self.ops.clear();
        self.replies.clear();
        let found = |(at, dir): (usize, &LogDir)| FoundDir {
            dir: DirId(u16::try_from(at).expect("few directories")),
            id: dir.id,
            clean: None,
            logs: Vec::new(),
            saved: self
                .saved
                .iter()
                .filter(|((dir, _), _)| usize::from(dir.0) == at)
                .map(|((_, name), bytes)| (name.clone(), bytes.clone()))
                .collect(),
        };
        let mut dirs: Vec<FoundDir> = self.config.dirs.iter().enumerate().map(found).collect();
        for (at, mut log) in std::mem::take(&mut self.logs).into_values().enumerate() {
            log.batches.truncate(log.synced);
            let snapshot = self.snapshot_of(&log);
            let id = LogId(u64::try_from(at).expect("few logs"));
            let found = FoundLog {
                log: id,
                name: log.name.clone(),
                topic: log.topic,
                state: Ok(log.recovered(snapshot)),
            };
            dirs[usize::from(log.dir.0)].logs.push(found);
            self.log_dirs.insert(id, log.dir);
            self.logs.insert(id, log);
        }
        self.seed += 1;
        dirs.retain(|dir| !self.broken.contains(&dir.dir));
        let offline = self.broken.iter().map(|dir| (*dir, "broken".to_owned())).collect();
        self.broker = Broker::new(
            Config::new(self.config.clone()),
            self.seed,
            RecoveredNode { dirs, offline, write_times: Vec::new() },
        );
        self.open(CLIENT);
        self.settle();
    }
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
