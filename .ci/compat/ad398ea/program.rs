//! A program written against release ad398ea. It must compile and pass unchanged with every later version.

use bytes::Bytes;
use klamm::client::{Client, Machine};
use klamm::clock::Clock;
use klamm::fs::{Entry, File, Fs, Open, Space};
use klamm::store::{self, Identity, MetaProperties, Options, Store};
use klamm_core::broker::io::{Effect, Input, batches_of};
use klamm_core::broker::{Broker, Config, RecoveredNode};
use klamm_core::client::io::{self as client, Address, Common};
use klamm_core::client::producer::transactional::{self, Command, Event, TransactionalProducer};
use klamm_core::client::producer::{self, NewRecord, Token};
use klamm_core::config::{BrokerConfig, Endpoint, LogDir};
use klamm_core::id::{BrokerId, ConnId, CorrelationId, DirId, ListenerId, Uuid};
use klamm_core::probe::{self, Mutant, Mutation};
use klamm_core::time::{Instant, Now, Timestamp};
use klamm_core::wire::api::list_transactions::ListTransactionsRequest;
use klamm_core::wire::extension::{ExtensionRequest, ExtensionResponse, api_name};
use klamm_core::wire::{self, ApiKey, Frame, Request, RequestHeader, Response};
use klamm_sim::app::{Fault, Process, World};
use klamm_sim::chance::Chance;
use klamm_sim::cluster::pace::DiskPace;
use klamm_sim::disk::Disk;
use klamm_sim::plan::{Plan, Spoilt};
use klamm_sim::shrink::{Tried, shrink};
use klamm_sim::tape::Tape;
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A file system, or one of its files, with only the required methods.
#[derive(Clone)]
struct Own<T>(T);

macro_rules! delegate {
    ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty $(= $wrap:ident)?;)*) => {$(
        async fn $name(&self, $($arg: $type),*) -> io::Result<$result> {
            self.0.$name($($arg),*).await $(.map($wrap))?
        }
    )*};
}

impl<F: Fs> Fs for Own<F> {
    type File = Own<F::File>;

    delegate! {
        open(path: &str, how: Open) -> Self::File = Own;
        lock(path: &str) -> Self::File = Own;
        rename(from: &str, to: &str) -> ();
        remove_file(path: &str) -> ();
        create_dir(path: &str) -> ();
        remove_dir(path: &str) -> ();
        list(path: &str) -> Vec<Entry>;
        sync_dir(path: &str) -> ();
        space() -> Space;
    }
}

impl<F: File> File for Own<F> {
    delegate! {
        write_at(at: u64, pieces: &[Bytes]) -> ();
        read_at(at: u64, len: usize) -> Bytes;
        set_len(len: u64) -> ();
        sync() -> ();
        size() -> u64;
    }
}

/// The key of a request or response, by an exhaustive match.
macro_rules! key {
    ($type:ident, $body:expr) => {
        key! { $type, $body;
            Produce, Fetch, ListOffsets, Metadata, OffsetCommit, OffsetFetch, FindCoordinator, JoinGroup, Heartbeat, LeaveGroup, SyncGroup,
            DescribeGroups, ListGroups, ApiVersions, CreateTopics, DeleteTopics, DeleteRecords, InitProducerId, OffsetForLeaderEpoch,
            DescribeConfigs, AlterConfigs, AlterReplicaLogDirs, DescribeLogDirs, CreatePartitions, DeleteGroups, ElectLeaders,
            IncrementalAlterConfigs, AlterPartitionReassignments, ListPartitionReassignments, OffsetDelete, Vote, BeginQuorumEpoch,
            EndQuorumEpoch, DescribeQuorum, AlterPartition, UpdateFeatures, Envelope, FetchSnapshot, DescribeCluster, BrokerRegistration,
            BrokerHeartbeat, UnregisterBroker, AllocateProducerIds, ConsumerGroupHeartbeat, ConsumerGroupDescribe, ControllerRegistration,
            AssignReplicasToDirs, ListConfigResources, DescribeTopicPartitions, AddRaftVoter, RemoveRaftVoter, UpdateRaftVoter,
        }
    };
    ($type:ident, $body:expr; $($api:ident,)*) => {
        match $body { $($type::$api(_) => ApiKey::$api),* }
    };
}

fn without_length(frame: Frame) -> Bytes {
    frame.bytes().expect("it refers to no file").slice(4..)
}

fn finish_io(pace: &DiskPace) {
    pace.begun().into_iter().for_each(|(number, _)| pace.finish(number));
}

fn block_on<T>(pace: &DiskPace, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => return done,
            Poll::Pending => finish_io(pace),
        }
    }
}

/// Drives a broker and its store in virtual time, with one request in flight.
struct Driver {
    broker: Broker,
    store: Store<Own<Disk>>,
    pace: DiskPace,
    now: Now,
    /// The APIs that have travelled in envelopes.
    enveloped: Vec<&'static str>,
}

impl Driver {
    fn start(disk: Own<Disk>, pace: DiskPace) -> Self {
        let (owner, directory) = (Identity { cluster: "frozen-program-0000000".into(), node: BrokerId(1) }, Uuid([7; 16]));
        block_on(&pace, store::format(&disk, &MetaProperties { owner: owner.clone(), directory })).expect("an empty disk");
        let opened = block_on(&pace, store::open(vec![(DirId(0), disk)], &owner, Options::default()));
        let dirs = opened.dirs.into_iter().map(|(_, found)| found.expect("a formatted disk")).collect();
        let endpoints = vec![Endpoint { name: "PLAINTEXT".into(), host: "broker".into(), port: 9092, security: 0 }];
        let properties =
            ["num.partitions", "replication.factor", "min.isr"].map(|key| (format!("transaction.state.log.{key}"), "1".into()));
        let log_dirs = vec![LogDir { path: "/data".into(), id: directory }];
        let config = BrokerConfig::new(owner.node, &owner.cluster, endpoints, log_dirs, properties.into()).expect("valid properties");
        let broker = Broker::new(Config::new(config), 1, RecoveredNode { dirs, ..Default::default() });
        let now = Now { at: Instant(0), wall: Timestamp(1_700_000_000_000) };
        let mut driver = Self { broker, store: opened.store, pace, now, enveloped: Vec::new() };
        (0..1_000).for_each(|_| drop(driver.step()));
        driver.handle(Input::Opened { conn: ConnId(1), listener: ListenerId(0), peer: ([10, 0, 0, 1], 40_000).into() });
        driver
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Tick | Input::Opened { .. } | Input::Request { .. } | Input::Stored { .. } => self.broker.handle(self.now, input),
            Input::Closed { conn: _ } | Input::Answer { call: _, outcome: _, batches: _ } | Input::Stop => unreachable!(),
        }
    }

    /// Lets a millisecond pass, and returns the response if it has come.
    fn step(&mut self) -> Option<Frame> {
        self.now = Now { at: self.now.at.after(Duration::from_millis(1)), wall: Timestamp(self.now.wall.0 + 1) };
        assert!(self.now.at < Instant(60_000_000_000), "no progress: {}", self.broker.summary());
        self.handle(Input::Tick);
        finish_io(&self.pace);
        while let Poll::Ready((ticket, outcome)) = self.store.poll(&mut Context::from_waker(Waker::noop())) {
            self.handle(Input::Stored { ticket, outcome });
        }
        loop {
            match self.broker.poll()? {
                Effect::Reply { conn: _, correlation, version, body } => return Some(wire::encode_response(correlation, version, &body)),
                Effect::Store { ticket, op } => self.store.submit(ticket, op),
                Effect::Done { .. } | Effect::Mute { .. } | Effect::Unmute { .. } | Effect::Note { .. } => {}
                other @ (Effect::Call { .. } | Effect::HangUp { .. } | Effect::Close { .. } | Effect::Halt { .. }) => panic!("{other:?}"),
            }
        }
    }

    /// Sends a request, and receives its response, through the codec.
    fn ask(&mut self, version: i16, request: &Request) -> Response {
        let api = key!(Request, request);
        let sent = RequestHeader { api, version, correlation: CorrelationId(7), client_id: None };
        let (header, body) = wire::decode_request(without_length(wire::encode_request(&sent, request))).expect("a valid request");
        assert_eq!(header, sent);
        self.enveloped.extend((api == ApiKey::Envelope).then(|| api_name(api, version)));
        self.handle(Input::Request { conn: ConnId(1), header, batches: batches_of(&body), body });
        let frame = std::iter::repeat_with(|| self.step()).flatten().next().expect("the iterator is endless");
        let (correlation, response) = wire::decode_response(api, version, without_length(frame)).expect("a valid response");
        assert_eq!((correlation, key!(Response, &response)), (sent.correlation, api));
        response
    }

    /// Runs a client until its next event.
    fn event<M: Machine>(&mut self, machine: &mut M) -> M::Event {
        loop {
            let input = match machine.poll() {
                Some(client::Effect::Event(event)) => return event,
                Some(client::Effect::Connect { conn, to: _ }) => client::Input::Connected { conn },
                Some(client::Effect::Send { conn: _, call, version, request, answered: _ }) => {
                    client::Input::Answer { call, response: Box::new(self.ask(version, &request)) }
                }
                Some(client::Effect::Close { conn: _, why: _ }) | None => {
                    self.step();
                    client::Input::Tick
                }
            };
            machine.handle(self.now, input);
        }
    }
}

#[test]
fn a_client_commits_a_transaction_on_a_broker_with_its_own_driver_and_file_system() {
    let pace = DiskPace::new(Chance::of_seed(1), 1);
    let disk = Disk::new(Chance::of_seed(1), 1, 0, Arc::new(pace.clone()));
    let mut driver = Driver::start(Own(disk.clone()), pace);
    let common = Common::new(vec![Address { host: "broker".into(), port: 9092 }]);
    let mut client = TransactionalProducer::new(transactional::Config::new(producer::Config::new(common), "billing"), 1);
    assert_eq!(driver.event(&mut client), Event::Ready);

    let payload = wire::record::Payload { value: Some("hello".into()), ..Default::default() };
    let record = NewRecord { token: Token(0), topic: "orders".into(), partition: None, timestamp: None, payload };
    client.handle(driver.now, client::Input::App(Command::Send(record)));
    client.handle(driver.now, client::Input::App(Command::Commit(None)));
    let ended = std::iter::repeat_with(|| driver.event(&mut client)).find(|event| !matches!(event, Event::Records(_)));
    assert_eq!(ended, Some(Event::Ended(Ok(()))));
    assert!(driver.enveloped.contains(&"EndTxn"), "{:?}", driver.enveloped);
    let segment = disk.durable_content("orders-0/00000000000000000000.log").expect("the log exists");
    assert!(segment.windows(5).any(|bytes| bytes == b"hello"));

    let (extension, request) = ExtensionRequest::from(ListTransactionsRequest::default()).envelope(1);
    let response = driver.ask(extension.envelope_version(), &request);
    let Some(ExtensionResponse::ListTransactions(listed)) = extension.response(&response) else { panic!("{response:?}") };
    assert_eq!(listed.transaction_states[0].transactional_id, "billing");
}

/// Returns each command as an event.
struct Echo(Option<u8>);

impl Machine for Echo {
    type Command = u8;
    type Event = u8;

    fn handle(&mut self, _: Now, input: client::Input<u8>) {
        use client::Input::{Answer, App, Closed, Connected, Tick, Written};
        match input {
            App(command) => self.0 = Some(command),
            Tick | Connected { .. } | Closed { .. } | Written { .. } | Answer { .. } => {}
        }
    }

    fn poll(&mut self) -> Option<client::Effect<u8>> {
        self.0.take().map(client::Effect::Event)
    }

    fn deadline(&self) -> Option<Instant> {
        None
    }
}

#[test]
fn the_tokio_client_drives_a_machine_of_the_program() {
    let mut client = Client::new(Echo(None), Clock::new(), "echo");
    client.tell(7);
    assert_eq!(client.take_event(), Some(7));
}

#[test]
fn an_application_waits_for_a_paused_broker() {
    let acknowledged = Rc::new(Cell::new(None));
    let shared = acknowledged.clone();
    let send = move |it: Process| {
        let acknowledged = shared.clone();
        async move {
            it.sleep(Duration::from_secs(6)).await;
            it.producer().send("orders", None, "hello").await.expect("it is retried");
            acknowledged.set(Some(it.elapsed()));
        }
    };
    let world = World::new(1).nodes(1).without_faults().fault(Duration::from_secs(5), Fault::Pause(4_000_000_000));
    world.topic("orders", 1).process("sender", send).run_until(|| acknowledged.get().is_some()).expect("a clean run");
    assert!(acknowledged.get() >= Some(Duration::from_secs(9)));
}

#[test]
fn a_plan_with_faults_is_written_to_a_tape_run_and_shrunk() {
    let restart = (600_000_000, Fault::Restart { down: 1_000_000 });
    let faults = vec![(500_000_000, Fault::Spoil { what: Spoilt::Index, pick: 0 }), restart];
    let plan = Plan { load: 1_000_000_000, faults, ..Plan::plain(0, 1) }.with_one_sender(1);
    let tape = Tape::decode(&Tape::of(plan.clone(), None).with_usual("dealy", 1).encode()).expect("a valid tape");
    assert_eq!((&tape.plan, plan.validate(), tape.unknown_entries()), (&plan, Ok(()), vec!["dealy"]));

    let outcome = klamm_sim::run::run(plan);
    assert_eq!((outcome.violations, outcome.faults[restart.1.name()]), (Vec::new(), (1, 1)));

    let breaks = |tape: &Tape| tape.plan.faults.contains(&restart).then(|| "a rule".to_owned());
    let run = |tape: &Tape| Tried { breaks: breaks(tape), virtual_ns: tape.plan.load, inputs: 1, decisions: Default::default() };
    assert_eq!(shrink(tape, 10, &run, &mut |_, _| {}).expect("it breaks a rule").plan.faults, [restart]);
}

#[test]
fn a_mutant_is_switched_on() {
    probe::switch(Some(Mutant::TruncToHw));
    let active: Vec<_> = Mutant::ALL.iter().filter(|mutant| probe::is_on(**mutant)).map(|mutant| mutant.name()).collect();
    assert_eq!((active, probe::is_active(Mutation::TruncToHw)), (vec!["trunc-to-hw"], true));
    probe::switch(None);
}
