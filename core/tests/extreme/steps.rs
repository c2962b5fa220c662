//! No input may keep a broker with much state from serving its clients.
//!
//! The work of an input is the number of its allocations and deallocations, so a scan that makes
//! none goes unnoticed. A task that proceeds in steps stays within `BUDGET` at any size. The others
//! are listed in docs/reference/limits.md, and have a budget per item.

use crate::answer;
use crate::bench::{Bench, CLIENT, NODE, advanced, opened, request};
use crate::node::{init_transactions, ready};
use klamm_core::broker::{Config, Input};
use klamm_metadata::controller::features::SUPPORTED;
use klamm_protocol::id::{
    BrokerId, ConnId, CorrelationId, ListenerId, Offset, PartitionIndex, Uuid,
};
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, Feature, Listener,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// About 15 ms in a release build. It is well below the target of 50 ms, so that a task without
/// steps exceeds it at sizes that a debug build reaches in seconds.
const BUDGET: u64 = 30_000;

const GROUPS: u64 = 4_000;
const TRANSACTIONAL_IDS: u64 = 10_000;
const TOPICS: u64 = 3_000;
const CONNECTIONS: u64 = 10_000;

const ME: BrokerId = BrokerId(1);
const OTHER: BrokerId = BrokerId(2);
const SECOND: Duration = Duration::from_secs(1);

/// Drives a broker and counts the work of each input. It omits the invariant checks of `Bench`,
/// which read all state.
struct Meter {
    bench: Bench,
    now: Now,
    /// The work of each input of the current task.
    work: Vec<u64>,
    overruns: Vec<String>,
}

impl Meter {
    fn new(fixed: &[(&str, &str)]) -> Self {
        let (mut bench, _) = ready(&[&[("node.memory.bytes", "4294967296")], fixed].concat());
        bench.store.faults.batches_per_load = None;
        Self { now: bench.now(), bench, work: Vec::new(), overruns: Vec::new() }
    }

    /// Runs a task, in which no input may exceed `BUDGET`.
    fn in_steps(&mut self, name: &str, task: impl FnOnce(&mut Self)) {
        self.with_long_steps(name, &[], task);
    }

    /// The same, but the longest inputs have the budgets in `long`, in descending order.
    fn with_long_steps(&mut self, name: &str, long: &[u64], task: impl FnOnce(&mut Self)) {
        self.work.clear();
        task(self);
        self.work.sort_unstable_by(|a, b| b.cmp(a));
        self.work.truncate(long.len() + 1);
        let budgets = [long, &[BUDGET]].concat();
        let line = format!("{name}: the longest inputs took {:?} of {budgets:?}", self.work);
        println!("{line}");
        if self.work.iter().zip(budgets).any(|(work, budget)| *work > budget) {
            self.overruns.push(line);
        }
    }

    fn finish(self) {
        assert!(self.overruns.is_empty(), "over budget:\n{}", self.overruns.join("\n"));
    }

    fn input(&mut self, input: Input) {
        let counted =
            allocation_counter::measure(|| self.bench.broker.handle_input(self.now, input));
        let frees = counted.count_total.saturating_sub_signed(counted.count_current);
        self.work.push(counted.count_total + frees);
        while let Some(effect) = self.bench.broker.poll_effect() {
            self.bench.record(effect);
        }
    }

    /// Completes a store operation, or else ticks at a deadline within `limit`.
    fn step(&mut self, limit: Now) -> bool {
        if let Some(completion) = self.bench.execute_next() {
            self.input(completion);
        } else if let Some((at, _)) = self.bench.broker.deadline().filter(|it| it.0 <= limit.at) {
            self.now = advanced(self.now, at.max(self.now.at));
            self.input(Input::Tick);
        } else {
            return false;
        }
        true
    }

    fn advance(&mut self, by: Duration) {
        let end = advanced(self.now, self.now.at.after(by));
        while self.step(end) {}
        self.now = end;
    }

    fn ask(&mut self, conn: ConnId, version: i16, body: impl Into<Request>) -> Response {
        let limit = advanced(self.now, self.now.at.after(SECOND));
        self.input(request(conn, version, CorrelationId(0), body.into(), Vec::new()));
        while self.bench.replies.is_empty() || self.bench.outstanding() > 0 {
            assert!(self.step(limit), "no response; {:?}", self.bench.notes.last());
        }
        self.bench.replies.remove(0).2
    }

    fn restart(&mut self) {
        self.bench.start_process(8, &[], |config, _| Config::new(config));
        self.input(opened(CLIENT, ListenerId(0), None));
        self.input(opened(NODE, ListenerId(1), None));
        self.advance(SECOND);
    }

    fn set_fenced(&mut self, broker: BrokerId, want_fence: bool) {
        let request = BrokerHeartbeatRequest {
            broker_id: broker,
            broker_epoch: self.bench.broker.view().image().brokers()[&broker].epoch,
            current_metadata_offset: Offset(1 << 40),
            want_fence,
            ..Default::default()
        };
        assert_eq!(answer!(BrokerHeartbeat, self.ask(NODE, 1, request)).is_fenced, want_fence);
    }

    /// The coordinators lose all their shards, and load them again.
    fn reload_coordinators(&mut self) {
        self.set_fenced(ME, true);
        self.advance(5 * SECOND);
    }

    fn groups(&mut self) -> Vec<String> {
        let listed = answer!(ListGroups, self.ask(CLIENT, 4, ListGroupsRequest::default()));
        listed.groups.into_iter().map(|group| group.group_state).collect()
    }

    fn transactional_ids(&self) -> u64 {
        self.bench.broker.view().transaction_gauges().ids as u64
    }

    fn register_other_broker(&mut self) {
        let feature = |&(name, min, max): &(&str, i16, i16)| Feature {
            name: name.to_owned(),
            min_supported_version: min,
            max_supported_version: max,
        };
        let request = BrokerRegistrationRequest {
            broker_id: OTHER,
            cluster_id: "the-cluster".to_owned(),
            incarnation_id: Uuid([2; 16]),
            listeners: vec![Listener { name: "PLAINTEXT".to_owned(), ..Default::default() }],
            features: SUPPORTED.iter().map(feature).collect(),
            log_dirs: vec![Uuid([20; 16])],
            ..Default::default()
        };
        self.ask(NODE, 4, request);
        self.set_fenced(OTHER, false);
    }

    /// Each has one partition, which the other broker leads.
    fn create_topics(&mut self, names: &[String]) {
        let topic = |name: &String| CreatableTopic {
            name: name.clone(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![CreatableReplicaAssignment {
                partition_index: PartitionIndex(0),
                broker_ids: vec![OTHER, ME],
            }],
            ..Default::default()
        };
        let topics = names.iter().map(topic).collect();
        let response = self.ask(CLIENT, 7, CreateTopicsRequest { topics, ..Default::default() });
        assert!(answer!(CreateTopics, response).topics.iter().all(|it| it.error_code.is_none()));
    }

    fn partitions_led(&self) -> u64 {
        let view = self.bench.broker.view();
        view.partitions().filter(|partition| partition.leader().is_some()).count() as u64
    }
}

fn commit(group_id: String) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default();
    let topic = OffsetCommitRequestTopic {
        name: "t".to_owned(),
        partitions: vec![partition],
        ..Default::default()
    };
    OffsetCommitRequest { group_id, topics: vec![topic], ..Default::default() }
}

fn join(group_id: String) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[test]
fn many_groups() {
    let mut meter = Meter::new(&[
        ("offsets.retention.minutes", "1"),
        ("offsets.retention.check.interval.ms", "20000"),
    ]);
    meter.in_steps("creating groups", |meter| {
        for group in (0..GROUPS).map(|number| format!("g{number}")) {
            meter.ask(CLIENT, 9, commit(group.clone()));
            meter.ask(CLIENT, 3, join(group));
        }
    });
    meter.in_steps("expiring sessions", |meter| meter.advance(11 * SECOND));
    assert_eq!(meter.groups(), ["Empty"; GROUPS as usize]);
    meter.in_steps("unloading and loading groups", Meter::reload_coordinators);
    meter.in_steps("loading groups at startup", Meter::restart);
    meter.with_long_steps("listing groups", &[5 * GROUPS], |meter| {
        assert_eq!(meter.groups().len() as u64, GROUPS);
    });
    meter.in_steps("expiring offsets and groups", |meter| meter.advance(90 * SECOND));
    assert!(meter.groups().is_empty());
    meter.finish();
}

#[test]
fn many_transactional_ids() {
    let mut meter = Meter::new(&[
        ("transactional.id.expiration.ms", "20000"),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "10000"),
    ]);
    init_transactions(&mut meter.bench, "id0").expect("there is room");
    meter.in_steps("creating transactional ids", |meter| {
        for number in 1..TRANSACTIONAL_IDS {
            let request = InitProducerIdRequest {
                transactional_id: Some(format!("id{number}")),
                transaction_timeout_ms: 60_000,
                ..Default::default()
            };
            meter.ask(CLIENT, 4, request);
        }
    });
    meter.in_steps("unloading and loading transactional ids", Meter::reload_coordinators);
    assert_eq!(meter.transactional_ids(), TRANSACTIONAL_IDS);
    meter.in_steps("expiring transactional ids", |meter| meter.advance(30 * SECOND));
    assert_eq!(meter.transactional_ids(), 0);
    meter.finish();
}

#[test]
fn many_topics() {
    let mut meter = Meter::new(&[
        ("broker.session.timeout.ms", "600000"),
        ("log.retention.check.interval.ms", "4000"),
        ("producer.id.expiration.check.interval.ms", "4500"),
    ]);
    let names: Vec<_> = (0..TOPICS).map(|number| format!("topic_{number}")).collect();
    let led = meter.partitions_led();
    meter.register_other_broker();
    // The topics are planned and applied, and then two requests with their log directories.
    let long = [250, 65, 45, 25].map(|per_topic| per_topic * TOPICS);
    meter.with_long_steps("creating topics", &long, |meter| {
        meter.create_topics(&names);
        meter.advance(SECOND);
    });
    meter.in_steps("creating one more", |meter| meter.create_topics(&["one_more".to_owned()]));
    meter.with_long_steps("fencing their leader", &[50 * TOPICS, 20 * TOPICS], |meter| {
        meter.set_fenced(OTHER, true)
    });
    assert_eq!(meter.partitions_led(), led + TOPICS + 1);
    meter.with_long_steps("periodic tasks", &[4 * TOPICS], |meter| meter.advance(6 * SECOND));
    meter.with_long_steps("describing all topics", &[6 * TOPICS], |meter| {
        meter.ask(CLIENT, 12, MetadataRequest { topics: None, ..Default::default() });
    });
    meter.with_long_steps("changing a topic default", &[33 * TOPICS], |meter| {
        let config = AlterableConfig {
            name: "log.retention.ms".to_owned(),
            value: Some("1000000".to_owned()),
            ..Default::default()
        };
        let resource =
            AlterConfigsResource { resource_type: 4, configs: vec![config], ..Default::default() };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = answer!(IncrementalAlterConfigs, meter.ask(CLIENT, 1, request));
        assert!(response.responses[0].error_code.is_none());
    });
    meter.with_long_steps("deleting topics", &[45 * TOPICS, 35 * TOPICS], |meter| {
        meter.ask(CLIENT, 5, DeleteTopicsRequest { topic_names: names, ..Default::default() });
        meter.advance(SECOND);
    });
    assert_eq!(meter.partitions_led(), led + 1);
    meter.finish();
}

#[test]
fn many_connections() {
    let mut meter = Meter::new(&[]);
    let connections = || (10..10 + CONNECTIONS).map(ConnId);
    meter.in_steps("opening and closing connections", |meter| {
        connections().for_each(|conn| meter.input(opened(conn, ListenerId(0), None)));
        connections().for_each(|conn| meter.input(Input::Closed { conn }));
    });
    meter.finish();
}
