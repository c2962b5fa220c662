//! The shared fixture of the component tests: the lowest layers of broker 1, with an in-memory
//! store and a recording outbox.
//!
//! Nothing happens by itself. A test completes store operations, delivers events and advances the
//! clock.

use super::config::{Config, RecoveredNode, SmallFiles};
use super::context::{Completion, Context, Phase, StoreOutcome};
use super::io::Halt;
use super::metadata::{MetadataEvent, MetadataManager};
use super::replica::{METADATA, ReplicaEvent, ReplicaManager};
use super::storage::LogManager;
use crate::broker::Effect;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_config::{BrokerConfig, Endpoint, LogDir};
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::{Image, Record};
use klamm_protocol::address::Address;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    BrokerId, CallId, ConnId, DirId, LeaderEpoch, LogId, Offset, PartitionIndex, Ticket, Uuid,
};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Identity;
use klamm_protocol::wire::records::metadata::{
    BrokerEndpoint, ConfigRecord, ControllerFeature, PartitionRecord, RegisterBrokerRecord,
    RegisterControllerRecord, TopicRecord,
};
use klamm_protocol::{Request, Response};
use klamm_testkit::produce;
use klamm_testkit::store::{MemoryLog, MemoryStore};
use std::time::Duration;

pub(crate) const ME: BrokerId = BrokerId(1);
pub(crate) const PEER: BrokerId = BrokerId(2);
pub(crate) const CONTROLLER: BrokerId = BrokerId(3);
/// The broker epoch of every broker in `Fixture::running`.
pub(crate) const BROKER_EPOCH: i64 = 10;
/// The id of the topic in the tests.
pub(crate) const TOPIC: Uuid = Uuid([9; 16]);
pub(crate) const T0: PartitionId = PartitionId { topic: TOPIC, index: PartitionIndex(0) };
pub(crate) const T1: PartitionId = PartitionId { topic: TOPIC, index: PartitionIndex(1) };

/// The configuration of broker 1 with one log directory.
pub(crate) fn config(properties: &[(&str, &str)]) -> Config {
    config_with_dirs(1, properties)
}

pub(crate) fn config_with_dirs(dirs: u16, properties: &[(&str, &str)]) -> Config {
    let endpoint = Endpoint {
        name: "PLAINTEXT".to_owned(),
        host: "localhost".to_owned(),
        port: 9092,
        security: 0,
    };
    let dirs =
        (0..dirs).map(|dir| LogDir { path: format!("/data{dir}"), id: dir_id(dir) }).collect();
    let properties =
        properties.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Config::new(BrokerConfig::new(ME, "c", vec![endpoint], dirs, properties).unwrap())
}

pub(crate) fn dir_id(dir: u16) -> Uuid {
    Uuid([7 + u8::try_from(dir).unwrap(); 16])
}

/// What the store recovers from a first directory that was not shut down cleanly.
pub(crate) fn recovered(logs: Vec<FoundLog>, files: &[(&str, &[u8])]) -> RecoveredNode {
    let saved =
        files.iter().map(|(name, bytes)| ((*name).to_owned(), bytes.to_vec().into())).collect();
    RecoveredNode {
        dirs: vec![FoundDir { dir: DirId(0), id: dir_id(0), clean: None, logs, saved }],
        offline: Vec::new(),
        write_times: Vec::new(),
    }
}

/// A recovered log of `TOPIC`.
pub(crate) fn found_log(folder: &str, state: Result<Recovered, StoreFault>) -> FoundLog {
    FoundLog { log: LogId(1), name: folder.to_owned(), topic: TOPIC, state }
}

pub(crate) fn found_metadata_log(state: Result<Recovered, StoreFault>) -> FoundLog {
    FoundLog { log: LogId(0), name: METADATA_FOLDER.to_owned(), topic: METADATA.topic, state }
}

pub(crate) fn corrupt_at(offset: i64) -> StoreFault {
    StoreFault::Damaged { at: Offset(offset), why: "bad checksum".to_owned() }
}

pub(crate) fn reopened(log: Recovered) -> StoreOutcome {
    Ok(Stored::Reopened(Box::new(log)))
}

/// A batch of one record, as the leader of `epoch` wrote it.
pub(crate) fn batch(base: i64, epoch: i32) -> Batch {
    produce::batch(Timestamp(1), 1, Identity::NONE).stamp(Offset(base), LeaderEpoch(epoch))
}

/// A request of connection 1.
pub(crate) fn token(seq: u64) -> Token {
    Token { conn: ConnId(1), seq }
}

pub(crate) fn at_ms(ms: u64) -> Instant {
    Instant::default().after(Duration::from_millis(ms))
}

pub(crate) fn address(id: BrokerId) -> Address {
    Address { host: format!("host{id}"), port: 9092 }
}

/// The registration of an unfenced broker.
pub(crate) fn registration(broker_id: BrokerId, incarnation_id: Uuid) -> Record {
    let Address { host, port } = address(broker_id);
    Record::RegisterBroker(RegisterBrokerRecord {
        broker_id,
        incarnation_id,
        broker_epoch: BROKER_EPOCH,
        end_points: vec![BrokerEndpoint {
            name: "PLAINTEXT".to_owned(),
            host,
            port,
            security_protocol: 0,
        }],
        fenced: false,
        log_dirs: vec![dir_id(0)],
        ..Default::default()
    })
}

/// The registration of `CONTROLLER`, with one feature.
pub(crate) fn controller_registration(feature: &str) -> Record {
    Record::RegisterController(RegisterControllerRecord {
        controller_id: CONTROLLER,
        features: vec![ControllerFeature { name: feature.to_owned(), ..Default::default() }],
        ..Default::default()
    })
}

pub(crate) fn topic(name: &str) -> Record {
    Record::Topic(TopicRecord { name: name.to_owned(), topic_id: TOPIC })
}

pub(crate) fn topic_config(topic: &str, name: &str, value: &str) -> Record {
    Record::Config(ConfigRecord {
        resource_type: 2,
        resource_name: topic.to_owned(),
        name: name.to_owned(),
        value: Some(value.to_owned()),
    })
}

/// The whole state of a partition, whose leader is the first member of `isr`. `epoch` is both its
/// leader epoch and its partition epoch.
pub(crate) fn partition(
    id: PartitionId,
    replicas: &[BrokerId],
    isr: &[BrokerId],
    epoch: i32,
) -> Record {
    Record::Partition(PartitionRecord {
        topic_id: id.topic,
        partition_id: id.index,
        replicas: replicas.to_vec(),
        isr: isr.to_vec(),
        leader: isr.first().copied().unwrap_or(BrokerId(-1)),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: epoch,
        directories: vec![dir_id(0); replicas.len()],
        ..Default::default()
    })
}

/// Asserts that `test` fails while `mutation` is active.
pub(crate) fn catches(mutation: klamm_protocol::probe::Mutation, test: fn()) {
    klamm_protocol::probe::activate(Some(mutation));
    let outcome = std::panic::catch_unwind(test);
    klamm_protocol::probe::activate(None);
    assert!(outcome.is_err(), "{} was not caught", mutation.name());
}

#[derive(Clone)]
pub(crate) struct Fixture {
    pub(crate) cx: Context,
    pub(crate) replicas: ReplicaManager,
    pub(crate) image: Image,
    /// The small files of the first directory.
    pub(crate) files: SmallFiles,
    /// The effects that no test has taken yet.
    effects: Vec<Effect>,
    store: MemoryStore,
}

/// A store with the small files of `recovered`, and its logs without their batches.
fn store_of(recovered: &RecoveredNode) -> MemoryStore {
    let mut store = MemoryStore::default();
    for FoundDir { dir, logs, saved, .. } in &recovered.dirs {
        for FoundLog { log, name, topic, state } in logs {
            let end = state.as_ref().map_or(Offset::ZERO, |log| log.end);
            store.insert(*log, MemoryLog::new(*dir, name, *topic, end));
        }
        for (name, bytes) in saved {
            store.files_mut().insert((*dir, name.clone()), bytes.clone());
        }
    }
    store
}

impl Fixture {
    /// A node in `Phase::Loading`.
    pub(crate) fn new(config: Config, recovered: RecoveredNode) -> Self {
        let files = recovered.dirs.first().map(|dir| dir.saved.clone()).unwrap_or_default();
        let store = store_of(&recovered);
        let tail_bytes_max = config.tail_bytes_max;
        let mut cx = Context::new(config, 7);
        let storage = LogManager::new(&mut cx, recovered, &files);
        let replicas = ReplicaManager::new(&cx, storage, tail_bytes_max);
        Self { cx, replicas, image: Image::default(), files, effects: Vec::new(), store }
    }

    /// A node in `Phase::Loading`, with the default configuration and an empty directory.
    pub(crate) fn loading() -> Self {
        Self::new(config(&[]), RecoveredNode::default())
    }

    /// Makes this a serving member of a cluster of three, without a metadata log.
    pub(crate) fn running(mut self) -> Self {
        self.cx.status_mut().set_phase(Phase::Running);
        self.cx.status_mut().set_broker_epoch(Some(BROKER_EPOCH));
        self.cx.set_controller(Some((CONTROLLER, address(CONTROLLER))));
        let incarnation = self.cx.status().incarnation();
        self.apply([ME, PEER, CONTROLLER].map(|id| registration(id, incarnation)));
        self
    }

    /// A running broker with an online replica of `t-0`, in epoch 0.
    pub(crate) fn hosting(replicas: &[BrokerId], isr: &[BrokerId]) -> Self {
        let mut f = Self::loading().running();
        f.apply([topic("t"), partition(T0, replicas, isr, 0)]);
        f.flush();
        f
    }

    /// Commits metadata records.
    pub(crate) fn apply(&mut self, records: impl IntoIterator<Item = Record>) {
        let changes: Vec<_> =
            records.into_iter().map(|record| self.image.replay(&record).unwrap()).collect();
        self.replicas.apply_changes(&mut self.cx, &self.image, &changes);
    }

    /// Advances the clock. No timer fires.
    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.cx.set_clock(Now {
            at: self.cx.now().after(Duration::from_millis(ms)),
            wall: Timestamp(self.cx.own_clock().wall.0 + ms.cast_signed()),
        });
    }

    /// Lets time pass until the outstanding writes count as stalled.
    pub(crate) fn stall(&mut self) {
        for _ in 0..9 {
            self.advance_ms(250);
            let now = self.cx.now();
            self.cx.disks_mut().check(now, Duration::from_secs(2), Duration::from_millis(200));
        }
    }

    /// `PEER` fetches `t-0` at `offset`.
    pub(crate) fn peer_fetches(&mut self, offset: i64) {
        self.replicas.on_follower_fetch(
            &mut self.cx,
            &self.image,
            T0,
            (PEER, BROKER_EPOCH),
            Offset::ZERO..Offset(offset),
        );
    }

    pub(crate) fn check(&self) {
        self.replicas.check(&self.cx, &self.image);
    }

    /// Removes and returns the effects that `pick` accepts.
    pub(crate) fn take<T>(&mut self, pick: impl Fn(&Effect) -> Option<T>) -> Vec<T> {
        self.effects.extend(std::iter::from_fn(|| self.cx.poll_effect()));
        let mut taken = Vec::new();
        self.effects.retain(|effect| pick(effect).map(|picked| taken.push(picked)).is_none());
        taken
    }

    /// Takes the log lines.
    pub(crate) fn notes(&mut self) -> Vec<String> {
        self.take(
            |effect| if let Effect::Note { text, .. } = effect { Some(text.clone()) } else { None },
        )
    }

    pub(crate) fn halts(&mut self) -> Vec<Halt> {
        self.take(|effect| if let Effect::Halt { why } = effect { Some(why.clone()) } else { None })
    }

    /// Takes the requests to other nodes.
    pub(crate) fn calls(&mut self) -> Vec<(CallId, Request)> {
        self.take(|effect| {
            if let Effect::Call { call, body, .. } = effect {
                Some((*call, body.clone()))
            } else {
                None
            }
        })
    }

    /// Takes the responses to clients.
    pub(crate) fn responses(&mut self) -> Vec<(Token, Response)> {
        let response = |completion| {
            if let Completion::Response(token, body) = completion {
                Some((token, body))
            } else {
                None
            }
        };
        std::iter::from_fn(|| self.cx.poll_completion()).filter_map(response).collect()
    }

    pub(crate) fn events(&mut self) -> Vec<ReplicaEvent> {
        std::iter::from_fn(|| self.replicas.poll_event()).collect()
    }

    /// Takes the oldest store operation that `is_wanted`.
    pub(crate) fn op(&mut self, is_wanted: impl Fn(&StoreOp) -> bool) -> Option<(Ticket, StoreOp)> {
        self.next_op(|_, _, op| is_wanted(op))
    }

    fn next_op(
        &mut self,
        is_wanted: impl Fn(&ReplicaManager, Ticket, &StoreOp) -> bool,
    ) -> Option<(Ticket, StoreOp)> {
        self.effects.extend(std::iter::from_fn(|| self.cx.poll_effect()));
        let is_match = |effect: &Effect| matches!(effect, Effect::Store { ticket, op } if is_wanted(&self.replicas, *ticket, op));
        let at = self.effects.iter().position(is_match)?;
        let Effect::Store { ticket, op } = self.effects.remove(at) else {
            unreachable!("matched above")
        };
        Some((ticket, op))
    }

    /// Completes the oldest store operation that `is_wanted`, which must be one of the
    /// `ReplicaManager`, with the given outcome. The store carries it out unless that is a fault.
    #[track_caller]
    pub(crate) fn complete(&mut self, is_wanted: impl Fn(&StoreOp) -> bool, outcome: StoreOutcome) {
        let (ticket, op) = self.op(is_wanted).expect("the operation was submitted");
        assert!(self.replicas.awaits(ticket), "{op:?} belongs to another component");
        if outcome.is_ok() {
            drop(self.execute(ticket, op));
        } else {
            self.cx.complete_ticket(ticket);
        }
        self.replicas.on_stored(&mut self.cx, &self.image, ticket, outcome);
    }

    /// Carries out a store operation.
    pub(crate) fn execute(&mut self, ticket: Ticket, op: StoreOp) -> StoreOutcome {
        self.cx.complete_ticket(ticket);
        let outcome = self.store.execute(op);
        self.files = self.store.files_in(DirId(0));
        outcome
    }

    /// The batches that the store has appended to a replica's log.
    pub(crate) fn appended(&self, id: PartitionId) -> Vec<Batch> {
        self.store.log(self.replicas.table()[&id].log).unwrap().batches.clone()
    }

    /// Completes one operation of the `ReplicaManager`, and returns whether there was one. Those
    /// that reopen a log are left to the test.
    pub(crate) fn flush_one(&mut self) -> bool {
        self.replicas.flush_checkpoints(&mut self.cx);
        let reopens = |op: &StoreOp| {
            matches!(
                op,
                StoreOp::Truncate { .. } | StoreOp::Restart { .. } | StoreOp::Reopen { .. }
            )
        };
        let Some((ticket, op)) =
            self.next_op(|replicas, ticket, op| replicas.awaits(ticket) && !reopens(op))
        else {
            return false;
        };
        let outcome = self.execute(ticket, op);
        self.replicas.on_stored(&mut self.cx, &self.image, ticket, outcome);
        true
    }

    pub(crate) fn flush(&mut self) {
        while self.flush_one() {}
    }

    /// Lets a second pass, after which the store reports `free` bytes in the only directory.
    pub(crate) fn measure_space(&mut self, free: u64) {
        if self.replicas.storage().deadline().is_none() {
            self.replicas.start(&mut self.cx, &self.image, false);
        }
        self.advance_ms(1000);
        while self.replicas.deadline().is_some_and(|(at, _)| at <= self.cx.now()) {
            self.replicas.on_timer(&mut self.cx, &self.image);
        }
        self.complete(
            |op| matches!(op, StoreOp::Space { .. }),
            Ok(Stored::Space { total: 1 << 40, free }),
        );
    }

    /// Starts to open the metadata log, of which this node is the only voter.
    pub(crate) fn open_metadata(&mut self) -> MetadataManager {
        MetadataManager::new(&mut self.cx, &mut self.replicas, &self.files)
    }

    /// Runs the metadata log and its quorum until they are idle, and returns their events. `image`
    /// then is the committed one.
    pub(crate) fn run_metadata(&mut self, metadata: &mut MetadataManager) -> Vec<MetadataEvent> {
        let mut events = Vec::new();
        loop {
            self.image = metadata.image().clone();
            metadata.tick_quorum(&mut self.cx, &self.replicas);
            if let Some(event) = self.replicas.poll_event() {
                if let ReplicaEvent::MetadataLog(event) = event {
                    metadata.on_log_event(&mut self.cx, &mut self.replicas, event);
                }
            } else if let Some(event) = metadata.poll_event() {
                if matches!(event, MetadataEvent::Loaded) {
                    self.cx.status_mut().set_phase(Phase::Joining);
                }
                events.push(event);
            } else if let Some((ticket, op)) = self.next_op(|_, ticket, _| metadata.awaits(ticket))
            {
                let outcome = self.execute(ticket, op);
                metadata.on_stored(&mut self.cx, &mut self.replicas, ticket, outcome);
            } else if !metadata.step_quorum(&mut self.cx, &mut self.replicas) && !self.flush_one() {
                return events;
            }
        }
    }

    /// Opens the metadata log and wins the election. The node is in `Phase::Joining`, and is not
    /// the active controller yet.
    pub(crate) fn lead_metadata(&mut self) -> MetadataManager {
        let mut metadata = self.open_metadata();
        let events = self.run_metadata(&mut metadata);
        assert!(matches!(events.last(), Some(MetadataEvent::ReadyToActivate)), "{events:?}");
        metadata
    }
}
