//! One broker in a cluster. The test acts as the other nodes, on the controller listener.

use crate::answer;
use crate::bench::{Bench, NODE};
use klamm_config::LogDir;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::features::SUPPORTED;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{
    BrokerId, ConnId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence,
    Uuid,
};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, Feature, Listener,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;
use klamm_protocol::wire::api::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, PartitionData as QuorumPartition, TopicData as QuorumTopic,
};
use klamm_protocol::wire::api::describe_topic_partitions::{
    DescribeTopicPartitionsRequest, TopicRequest,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponsePartition,
};
use klamm_protocol::wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_protocol::wire::api::vote::VoteRequest;
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

/// The other broker.
const OTHER: BrokerId = BrokerId(2);
const SESSION: Duration = Duration::from_secs(10);

/// A cluster of this broker and another one, which the test plays.
struct Pair {
    bench: Bench,
    epoch: i64,
}

impl Pair {
    fn new(fixed: &[(&str, &str)]) -> Self {
        let mut pair = Self { bench: Bench::in_cluster(fixed, |_| ()), epoch: -1 };
        pair.register(&[("PLAINTEXT", 9092)]);
        pair
    }

    fn register(&mut self, listeners: &[(&str, u16)]) {
        let listener = |(name, port): &(&str, u16)| Listener {
            name: (*name).to_owned(),
            host: "b2".to_owned(),
            port: *port,
            security_protocol: 0,
        };
        let feature = |(name, min, max): &(&str, i16, i16)| Feature {
            name: (*name).to_owned(),
            min_supported_version: *min,
            max_supported_version: *max,
        };
        let request = BrokerRegistrationRequest {
            broker_id: OTHER,
            cluster_id: "the-cluster".to_owned(),
            incarnation_id: Uuid([2; 16]),
            listeners: listeners.iter().map(listener).collect(),
            features: SUPPORTED.iter().map(feature).collect(),
            log_dirs: vec![Uuid([20; 16])],
            previous_broker_epoch: -1,
            ..Default::default()
        };
        let response = answer!(BrokerRegistration, self.bench.ask_by(NODE, 4, request));
        assert_eq!(response.error_code, E::NONE);
        self.epoch = response.broker_epoch;
        assert!(!self.heartbeat());
    }

    /// A heartbeat of the other broker; whether it is fenced.
    fn heartbeat(&mut self) -> bool {
        let request = BrokerHeartbeatRequest {
            broker_id: OTHER,
            broker_epoch: self.epoch,
            current_metadata_offset: Offset(1 << 40),
            ..Default::default()
        };
        answer!(BrokerHeartbeat, self.bench.ask_by(NODE, 1, request)).is_fenced
    }

    /// A topic `t` of one partition on these brokers; its id.
    fn create(&mut self, replicas: &[i32], configs: &[(&str, &str)]) -> Uuid {
        self.create_named("t", replicas, configs)
    }

    fn create_named(&mut self, name: &str, replicas: &[i32], configs: &[(&str, &str)]) -> Uuid {
        let assignments = vec![CreatableReplicaAssignment {
            partition_index: PartitionIndex(0),
            broker_ids: replicas.iter().copied().map(BrokerId).collect(),
        }];
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        };
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments,
            configs: configs.iter().map(config).collect(),
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() };
        let response = answer!(CreateTopics, self.bench.ask(7, request));
        assert_eq!(response.topics[0].error_code, E::NONE);
        response.topics[0].topic_id
    }

    fn partition(&mut self) -> MetadataResponsePartition {
        let topics =
            Some(vec![MetadataRequestTopic { name: Some("t".to_owned()), ..Default::default() }]);
        answer!(Metadata, self.bench.ask(12, MetadataRequest { topics, ..Default::default() }))
            .topics[0]
            .partitions[0]
            .clone()
    }

    /// The other broker, as the leader, changes the ISR.
    fn other_sets_isr(&mut self, topic_id: Uuid, isr: &[i32]) -> E {
        let partition = self.partition();
        let state = |id: &i32| BrokerState { broker_id: BrokerId(*id), broker_epoch: -1 };
        let data = PartitionData {
            partition_index: PartitionIndex(0),
            leader_epoch: partition.leader_epoch,
            new_isr_with_epochs: isr.iter().map(state).collect(),
            // This broker has reported the directory of its replica.
            partition_epoch: 1,
            ..Default::default()
        };
        let request = AlterPartitionRequest {
            broker_id: OTHER,
            broker_epoch: self.epoch,
            topics: vec![TopicData { topic_id, partitions: vec![data] }],
        };
        answer!(AlterPartition, self.bench.ask_by(NODE, 3, request)).topics[0].partitions[0]
            .error_code
    }

    /// The bytes of `t` that the other broker fetches from an offset, without waiting.
    fn fetch(&mut self, topic_id: Uuid, from: i64, by: ConnId) -> Result<usize, E> {
        let partition = FetchPartition {
            current_leader_epoch: LeaderEpoch(-1),
            fetch_offset: Offset(from),
            log_start_offset: Offset(0),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let request = FetchRequest {
            replica_state: ReplicaState { replica_id: OTHER, replica_epoch: self.epoch },
            max_bytes: 1 << 20,
            topics: vec![FetchTopic {
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let fetched = answer!(Fetch, self.bench.ask_by(by, 16, request));
        let partition = &fetched.responses[0].partitions[0];
        if partition.error_code == E::NONE {
            Ok(partition.records.as_ref().map_or(0, |r| r.len()))
        } else {
            Err(partition.error_code)
        }
    }

    fn set(&mut self, kind: i8, resource: &str, name: &str, value: &str) {
        let config = AlterableConfig {
            name: name.to_owned(),
            config_operation: 0,
            value: Some(value.to_owned()),
        };
        let resource = AlterConfigsResource {
            resource_type: kind,
            resource_name: resource.to_owned(),
            configs: vec![config],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        assert_eq!(
            answer!(IncrementalAlterConfigs, self.bench.ask(1, request)).responses[0].error_code,
            E::NONE
        );
    }
}

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const CLIENT: ConnId = ConnId(1);

/// Another node's fetch of the metadata log.
fn metadata_fetch(partition: FetchPartition) -> FetchRequest {
    let mut topic_id = Uuid([0; 16]);
    topic_id.0[15] = 1;
    FetchRequest {
        replica_state: ReplicaState { replica_id: OTHER, replica_epoch: -1 },
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }],
        ..Default::default()
    }
}

/// Its epoch may be higher, and would depose the controller of this cluster.
#[test]
fn a_node_of_another_cluster_cannot_fetch_the_metadata_log() {
    passes!("a fetch comes from a node of another cluster");
    let mut pair = Pair::new(&[]);
    let partition = FetchPartition {
        partition_max_bytes: 1 << 20,
        current_leader_epoch: LeaderEpoch(99),
        ..Default::default()
    };
    let foreign =
        FetchRequest { cluster_id: Some("another".to_owned()), ..metadata_fetch(partition) };
    let response = answer!(Fetch, pair.bench.ask_by(NODE, 17, foreign));
    assert_eq!((response.error_code, response.responses.len()), (E::INCONSISTENT_CLUSTER_ID, 0));
    pair.create(&[1], &[]);
}

#[test]
fn brokers_connect_through_the_inter_broker_listener() {
    let mut pair = Pair {
        bench: Bench::in_cluster(&[], |config| config.broker.inter_broker = "PLAINTEXT".to_owned()),
        epoch: -1,
    };
    pair.register(&[("EXTERNAL", 19092), ("PLAINTEXT", 9092)]);
    pair.create(&[2, 1], &[]);
    let asked: Vec<u16> =
        pair.bench.called.iter().filter(|to| to.id == OTHER).map(|to| to.address.port).collect();
    assert!(!asked.is_empty() && asked.iter().all(|port| *port == 9092), "{asked:?}");
}

#[test]
fn every_metadata_log_fetch_response_names_the_leader() {
    let mut pair = Pair::new(&[]);
    let request =
        metadata_fetch(FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() });
    let response = answer!(Fetch, pair.bench.ask_by(NODE, 17, request));
    let reported = &response.responses[0].partitions[0];
    assert_eq!((reported.error_code, reported.current_leader.leader_id), (E::NONE, BrokerId(1)));
    assert_eq!(response.node_endpoints.first().map(|node| node.node_id), Some(BrokerId(1)));
}

#[test]
fn each_listener_serves_the_same_apis_as_in_kafka() {
    let mut bench = Bench::in_cluster(&[], |_| ());
    bench.notes.clear();
    bench.send(CLIENT, 2, VoteRequest::default());
    bench.send(NODE, 12, MetadataRequest::default());
    assert_eq!(bench.notes, ["closed: the API is not served on this listener"; 2]);
}

#[test]
fn api_versions_lists_the_apis_of_its_listener() {
    let mut bench = Bench::in_cluster(&[], |_| ());
    let named = || ApiVersionsRequest {
        client_software_name: "a".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    };
    let of_clients = answer!(ApiVersions, bench.ask(4, named()));
    let of_nodes = answer!(ApiVersions, bench.ask_by(NODE, 4, named()));
    let has = |response: &klamm_protocol::wire::api::api_versions::ApiVersionsResponse| {
        let keys: Vec<i16> = response.api_keys.iter().map(|key| key.api_key).collect();
        [0, 1, 52, 55, 59, 62].map(|key| keys.contains(&key))
    };
    assert_eq!(has(&of_clients), [true, true, false, true, false, false]);
    assert_eq!(has(&of_nodes), [false, true, true, true, true, true]);
    let features: Vec<&str> =
        of_clients.supported_features.iter().map(|f| f.name.as_str()).collect();
    assert_eq!(
        features,
        [
            "eligible.leader.replicas.version",
            "group.version",
            "metadata.version",
            "share.version",
            "streams.version",
            "transaction.version",
            "kraft.version"
        ]
    );
    assert!(
        of_clients
            .finalized_features
            .iter()
            .any(|f| f.name == "kraft.version" && f.max_version_level == 1)
    );
}

#[test]
fn the_metadata_log_is_served_only_on_the_controller_listener() {
    let mut pair = Pair::new(&[]);
    let metadata = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    assert_eq!(pair.fetch(metadata, 0, CLIENT), Err(E::UNKNOWN_TOPIC_ID));
    assert_ne!(pair.fetch(metadata, 0, NODE), Err(E::UNKNOWN_TOPIC_ID));
    let topic = pair.create(&[1], &[]);
    assert_eq!(pair.fetch(topic, 0, NODE), Err(E::UNKNOWN_TOPIC_ID));
}

/// The error code of one partition in Produce, Fetch, ListOffsets, OffsetForLeaderEpoch and
/// DeleteRecords.
fn error_codes(bench: &mut Bench, name: &str, index: i32) -> [E; 5] {
    let (topic, at) = (|| name.to_owned(), PartitionIndex(index));
    let partitions =
        vec![FetchPartition { partition: at, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic(), partitions, ..Default::default() }];
    let fetch =
        FetchRequest { session_epoch: -1, max_bytes: 1 << 20, topics, ..Default::default() };
    let partitions = vec![ListOffsetsPartition {
        partition_index: at,
        timestamp: Timestamp(-1),
        ..Default::default()
    }];
    let list = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic { name: topic(), partitions }],
        ..Default::default()
    };
    let partitions = vec![OffsetForLeaderPartition { partition: at, ..Default::default() }];
    let epoch = OffsetForLeaderEpochRequest {
        topics: vec![OffsetForLeaderTopic { topic: topic(), partitions }],
        ..Default::default()
    };
    let partitions = vec![DeleteRecordsPartition { partition_index: at, offset: Offset(0) }];
    let delete = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: topic(), partitions }],
        timeout_ms: 1000,
    };
    [
        bench.produce(name, index, 1),
        answer!(Fetch, bench.ask(12, fetch)).responses[0].partitions[0].error_code,
        answer!(ListOffsets, bench.ask(7, list)).topics[0].partitions[0].error_code,
        answer!(OffsetForLeaderEpoch, bench.ask(4, epoch)).topics[0].partitions[0].error_code,
        answer!(DeleteRecords, bench.ask(2, delete)).topics[0].partitions[0].error_code,
    ]
}

/// After "not leader" a client refreshes its metadata. After "unknown" it may assume that the topic
/// was deleted.
#[test]
fn a_partition_on_another_broker_gets_not_leader_and_a_missing_one_is_unknown() {
    let mut pair = Pair::new(&[]);
    let topic = pair.create(&[2], &[]);
    let bench = &mut pair.bench;
    assert_eq!(error_codes(bench, "t", 0), [E::NOT_LEADER_OR_FOLLOWER; 5]);
    assert_eq!(
        [error_codes(bench, "t", 1), error_codes(bench, "t", -1), error_codes(bench, "u", 0)],
        [[E::UNKNOWN_TOPIC_OR_PARTITION; 5]; 3]
    );
    let produced = [(topic, 0), (topic, 1), (Uuid([9; 16]), 0)]
        .map(|(topic, index)| bench.produce_to(topic, index));
    assert_eq!(
        produced,
        [E::NOT_LEADER_OR_FOLLOWER, E::UNKNOWN_TOPIC_OR_PARTITION, E::UNKNOWN_TOPIC_ID]
    );
    let mut fetched = |topic_id, index| {
        let partition = FetchPartition {
            partition: PartitionIndex(index),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics =
            vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }];
        let request =
            FetchRequest { session_epoch: -1, max_bytes: 1 << 20, topics, ..Default::default() };
        let partition = &answer!(Fetch, bench.ask(16, request)).responses[0].partitions[0];
        (partition.error_code, partition.current_leader.leader_id.0)
    };
    assert_eq!(fetched(topic, 0), (E::NOT_LEADER_OR_FOLLOWER, 2), "the leader is named");
    assert_eq!(fetched(topic, 1), (E::UNKNOWN_TOPIC_OR_PARTITION, -1));
    assert_eq!(fetched(Uuid([9; 16]), 0), (E::UNKNOWN_TOPIC_ID, -1));
}

#[test]
fn produce_to_the_offsets_topic_is_rejected_even_without_a_local_replica() {
    let mut pair = Pair::new(&[]);
    pair.create_named("__consumer_offsets", &[2], &[]);
    assert_eq!(pair.bench.produce("__consumer_offsets", 0, 1), E::INVALID_TOPIC_EXCEPTION);
    assert_eq!(pair.bench.produce("__consumer_offsets", 1, 1), E::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn a_controller_registers_and_is_described_on_the_controller_listener() {
    let mut bench = Bench::in_cluster(&[], |_| ());
    bench.advance(Duration::from_secs(1));
    let controllers = || DescribeClusterRequest { endpoint_type: 2, ..Default::default() };
    let described = answer!(DescribeCluster, bench.ask_by(NODE, 2, controllers()));
    assert_eq!((described.error_code, described.controller_id), (E::NONE, BrokerId(1)));
    let nodes: Vec<_> = described
        .brokers
        .iter()
        .map(|node| (node.broker_id.0, node.host.as_str(), node.port))
        .collect();
    assert_eq!(nodes, [(1, "localhost", 9093)]);
    let brokers = DescribeClusterRequest { endpoint_type: 1, ..Default::default() };
    assert_eq!(
        answer!(DescribeCluster, bench.ask_by(NODE, 2, brokers)).error_code,
        E::MISMATCHED_ENDPOINT_TYPE
    );
    assert_eq!(
        answer!(DescribeCluster, bench.ask(2, controllers())).error_code,
        E::MISMATCHED_ENDPOINT_TYPE
    );
}

#[test]
fn fenced_brokers_are_described_on_request() {
    let mut pair = Pair::new(&[]);
    pair.bench.advance(SESSION);
    let mut count = |include_fenced_brokers| {
        let request = DescribeClusterRequest {
            endpoint_type: 1,
            include_fenced_brokers,
            ..Default::default()
        };
        let brokers = answer!(DescribeCluster, pair.bench.ask(2, request)).brokers;
        brokers.iter().map(|b| (b.broker_id.0, b.is_fenced)).collect::<Vec<_>>()
    };
    assert_eq!(count(false), [(1, false)]);
    assert_eq!(count(true), [(1, false), (2, true)]);
}

#[test]
fn a_voter_reports_its_changed_address() {
    passes!("a voter's address has changed");
    let mut bench =
        Bench::in_cluster(&[], |config| config.quorum.initial.voters[0].endpoints[0].port = 1);
    let ports = |bench: &mut Bench| {
        let partitions = vec![QuorumPartition { partition_index: PartitionIndex(0) }];
        let topics = vec![QuorumTopic { topic_name: "__cluster_metadata".to_owned(), partitions }];
        let described = answer!(DescribeQuorum, bench.ask(2, DescribeQuorumRequest { topics }));
        described.nodes.iter().map(|node| node.listeners[0].port).collect::<Vec<_>>()
    };
    assert_eq!(ports(&mut bench), [1]);
    bench.advance(Duration::from_secs(4));
    assert_eq!(ports(&mut bench), [9093]);
}

#[test]
fn a_broker_reports_the_directory_of_a_replica() {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    let summary = pair.bench.broker.summary();
    let of_t = summary.lines().find(|line| line.contains("t-0")).expect("it is here");
    let dirs =
        [7, 8].iter().filter(|id| of_t.contains(&format!("directories [{}]", Uuid([**id; 16]))));
    assert_eq!(dirs.count(), 1, "{of_t}");
}

/// KIP-827.
#[test]
fn describe_log_dirs_reports_total_and_usable_bytes() {
    let mut pair = Pair::new(&[]);
    let dirs = answer!(
        DescribeLogDirs,
        pair.bench.ask(4, DescribeLogDirsRequest { topics: None, ..Default::default() })
    )
    .results;
    assert!(
        !dirs.is_empty()
            && dirs.iter().all(|dir| (dir.total_bytes, dir.usable_bytes) == (1 << 41, 1 << 40)),
        "{dirs:?}"
    );
}

/// KAFKA-15221: the follower may have lost those records when it restarted.
#[test]
fn a_fetch_with_an_outdated_broker_epoch_commits_nothing() {
    passes!("a fetch comes from an earlier process of a follower");
    let mut pair = Pair::new(&[]);
    let topic = pair.create(&[1, 2], &[("min.insync.replicas", "2")]);
    let partitions = vec![ListOffsetsPartition { timestamp: Timestamp(-1), ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "t".to_owned(), partitions }];
    let latest = ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
    let high_watermark = |pair: &mut Pair| {
        answer!(ListOffsets, pair.bench.ask(7, latest.clone())).topics[0].partitions[0].offset
    };
    pair.bench.send_records(CLIENT, 0, 1_000, &[1, 2, 3]);
    pair.epoch -= 1;
    assert_eq!(pair.fetch(topic, 3, CLIENT), Err(E::NOT_LEADER_OR_FOLLOWER));
    assert_eq!(high_watermark(&mut pair), Offset(0));
    pair.epoch += 1;
    assert_eq!(pair.fetch(topic, 3, CLIENT), Ok(0));
    assert_eq!(high_watermark(&mut pair), Offset(3));
}

#[test]
fn the_size_of_a_replica_is_reported_in_every_role() {
    let mut pair = Pair::new(&[]);
    pair.create(&[1, 2], &[("min.insync.replicas", "1")]);
    pair.bench.advance(SESSION);
    assert_eq!(pair.bench.produce("t", 0, 3), E::NONE);
    let size = |pair: &mut Pair| {
        let dirs = answer!(
            DescribeLogDirs,
            pair.bench.ask(4, DescribeLogDirsRequest { topics: None, ..Default::default() })
        )
        .results;
        dirs.iter()
            .flat_map(|dir| &dir.topics)
            .flat_map(|t| &t.partitions)
            .map(|p| (p.partition_size, p.offset_lag))
            .collect::<Vec<_>>()
    };
    let [(led, 0)] = size(&mut pair)[..] else { panic!("one replica") };
    assert!(led > 0);
    pair.bench.ask(1, reassigned(&[2, 1]));
    assert_eq!(size(&mut pair), [(led, 0)]);
}

pub(crate) fn reassigned(
    replicas: &[i32],
) -> klamm_protocol::wire::api::alter_partition_reassignments::AlterPartitionReassignmentsRequest {
    use klamm_protocol::wire::api::alter_partition_reassignments as api;
    let partition = api::ReassignablePartition {
        partition_index: PartitionIndex(0),
        replicas: Some(replicas.iter().copied().map(BrokerId).collect()),
    };
    let topic = api::ReassignableTopic { name: "t".to_owned(), partitions: vec![partition] };
    api::AlterPartitionReassignmentsRequest {
        timeout_ms: 1000,
        topics: vec![topic],
        ..Default::default()
    }
}

#[test]
fn leadership_returns_to_the_preferred_replica_automatically() {
    let mut pair = Pair::new(&[("leader.imbalance.check.interval.seconds", "60")]);
    let topic = pair.create(&[2, 1], &[]);
    assert_eq!(pair.partition().leader_id, OTHER);
    pair.bench.advance(SESSION);
    assert_eq!(pair.partition().leader_id, BrokerId(1), "the other broker was silent");
    assert!(!pair.heartbeat());
    assert_eq!(pair.fetch(topic, 0, CLIENT), Ok(0));
    assert_eq!(
        (pair.partition().leader_id, pair.partition().isr_nodes.len()),
        (BrokerId(1), 2),
        "it is in sync again, and does not lead"
    );
    for _ in 0..12 {
        pair.bench.advance(Duration::from_secs(5));
        pair.heartbeat();
        assert_eq!(pair.fetch(topic, 0, CLIENT).is_ok(), pair.partition().leader_id == BrokerId(1));
    }
    assert_eq!(pair.partition().leader_id, OTHER);
}

#[test]
fn leaders_do_not_move_without_automatic_rebalancing() {
    let mut pair = Pair::new(&[
        ("leader.imbalance.check.interval.seconds", "60"),
        ("auto.leader.rebalance.enable", "false"),
    ]);
    let topic = pair.create(&[2, 1], &[]);
    pair.bench.advance(SESSION);
    pair.heartbeat();
    for _ in 0..30 {
        assert_eq!(pair.fetch(topic, 0, CLIENT), Ok(0));
        pair.bench.advance(Duration::from_secs(5));
        pair.heartbeat();
    }
    assert_eq!(pair.partition().leader_id, BrokerId(1));
}

#[test]
fn an_unclean_leader_is_elected_as_soon_as_its_topic_allows_it() {
    passes!("a leaderless partition gets an unclean leader after a config change");
    let mut pair = Pair::new(&[]);
    let topic = pair.create(&[2, 1], &[("min.insync.replicas", "1")]);
    assert_eq!(pair.other_sets_isr(topic, &[2]), E::NONE);
    pair.bench.advance(SESSION);
    assert_eq!(pair.partition().leader_id, BrokerId(-1), "the remaining replica was not in sync");
    pair.set(TOPIC, "t", "unclean.leader.election.enable", "true");
    pair.bench.advance(Duration::ZERO);
    assert_eq!(pair.partition().leader_id, BrokerId(1));
    let reported = "t-0: became leader by an unclean election; any committed records at or above \
                offset 0 are lost";
    assert!(pair.bench.notes.iter().any(|note| note == reported), "{:?}", pair.bench.notes);
}

#[test]
fn find_coordinator_names_another_broker() {
    let mut pair = Pair::new(&[
        ("offsets.topic.num.partitions", "8"),
        ("offsets.topic.replication.factor", "1"),
    ]);
    let mut find = |group: String| {
        let request = FindCoordinatorRequest {
            key_type: 0,
            coordinator_keys: vec![group],
            ..Default::default()
        };
        let found = answer!(FindCoordinator, pair.bench.ask(4, request));
        (found.coordinators[0].error_code, found.coordinators[0].host.clone())
    };
    find("g".to_owned());
    let found: Vec<_> = (0..20).map(|number| find(format!("g{number}"))).collect();
    assert!(found.iter().all(|(error, _)| *error == E::NONE), "{found:?}");
    assert!(
        found.iter().any(|(_, host)| host == "localhost")
            && found.iter().any(|(_, host)| host == "b2"),
        "{found:?}"
    );
}

#[test]
fn a_throttled_follower_gets_no_more_than_its_share_until_it_is_in_sync() {
    let mut pair = Pair::new(&[]);
    let topic = pair.create(
        &[1, 2],
        &[("min.insync.replicas", "1"), ("leader.replication.throttled.replicas", "0:1")],
    );
    pair.bench.advance(SESSION);
    pair.set(BROKER, "1", "leader.replication.throttled.rate", "50");
    for _ in 0..4 {
        assert_eq!(pair.bench.produce("t", 0, 1), E::NONE);
    }
    pair.heartbeat();
    let first = pair.fetch(topic, 0, CLIENT).expect("fetched");
    assert!(first > 200, "{first} bytes, which take four seconds and more");
    assert_eq!(pair.fetch(topic, 0, CLIENT), Ok(0), "it has had its share");
    pair.bench.advance(Duration::from_secs(8));
    pair.heartbeat();
    assert_eq!(pair.fetch(topic, 0, CLIENT), Ok(first));
    assert_eq!(pair.fetch(topic, 4, CLIENT), Ok(0), "it has everything, and joins");
    assert_eq!(pair.partition().isr_nodes.len(), 2);
    pair.bench.send(CLIENT, 9, klamm_protocol::wire::api::produce::ProduceRequest::default());
    assert_eq!(pair.fetch(topic, 0, CLIENT), Ok(first), "an in-sync follower is not throttled");
}

/// Requests a move of the replica of `t` to the directory with this number.
fn moved(bench: &mut Bench, to: u16) -> E {
    answer!(AlterReplicaLogDirs, bench.ask(2, move_to(to))).results[0].partitions[0].error_code
}

fn move_to(dir: u16) -> AlterReplicaLogDirsRequest {
    let path = ["/data", "/more", "/third"][usize::from(dir)].to_owned();
    let topic =
        AlterReplicaLogDirTopic { name: "t".to_owned(), partitions: vec![PartitionIndex(0)] };
    AlterReplicaLogDirsRequest { dirs: vec![AlterReplicaLogDir { path, topics: vec![topic] }] }
}

/// The directory of the one replica of `t`, and the other one.
fn replica_dirs(bench: &Bench) -> (u16, u16) {
    match bench.dirs_with("t-0")[..] {
        [dir] => (dir, 1 - dir),
        ref more => panic!("t-0 is in {more:?}"),
    }
}

#[test]
fn a_replica_moves_to_another_directory_with_all_its_records() {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    (0..5).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 3), E::NONE));
    let (from, to) = replica_dirs(&pair.bench);
    assert_eq!(moved(&mut pair.bench, to), E::NONE);
    assert_eq!(replica_dirs(&pair.bench), (to, from));
    assert_eq!(pair.partition().leader_id, BrokerId(1), "it leads as before");
    assert_eq!(pair.bench.produce("t", 0, 1), E::NONE);
    let summary = pair.bench.broker.summary();
    let of_t = summary.lines().find(|line| line.contains("t-0")).expect("it is here");
    assert!(
        of_t.contains(", end 16;")
            && of_t.contains(&format!(
                "directories [{}]",
                Uuid([7 + u8::try_from(to).expect("small"); 16])
            )),
        "{of_t}"
    );
    assert_eq!(moved(&mut pair.bench, to), E::NONE, "it is already there");
    assert_eq!(moved(&mut pair.bench, from), E::NONE);
    assert_eq!(replica_dirs(&pair.bench), (from, to));
}

#[test]
fn a_log_moves_under_continuous_writes() {
    passes!("a producer waits for the end of a move to another directory");
    let (mut pair, _) = moving(0);
    let mut asked = Vec::new();
    while !format!("{:?}", pair.bench.notes).contains("t-0: moved to") {
        assert!(asked.len() < 2_000, "the copy never catches up");
        asked.push(pair.bench.begin_produce("t"));
        // The store keeps up, and the record is never synced before the next one comes.
        for _ in 0..pair.bench.outstanding() {
            pair.bench.step();
        }
    }
    pair.bench.settle();
    let code = |asked| {
        answer!(Produce, pair.bench.answer(asked).expect("answered")).responses[0]
            .partition_responses[0]
            .error_code
    };
    let (taken, refused): (Vec<E>, Vec<E>) =
        asked.into_iter().map(code).partition(|code| *code == E::NONE);
    assert!(refused.iter().all(|code| *code == E::NOT_LEADER_OR_FOLLOWER), "{refused:?}");
    assert_eq!(end_of_t(&pair.bench), 6 + taken.len() as i64);
}

#[test]
fn an_incomplete_future_log_is_described_as_such() {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    (0..5).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 3), E::NONE));
    let (from, to) = replica_dirs(&pair.bench);
    pair.bench.send(CLIENT, 2, move_to(to));
    (0..6).for_each(|_| assert!(pair.bench.step()));
    let id =
        pair.bench.send(CLIENT, 4, DescribeLogDirsRequest { topics: None, ..Default::default() });
    let dirs = answer!(DescribeLogDirs, pair.bench.answer(id).expect("reported at once")).results;
    let shown = |dir: u16| {
        let partition = &dirs[usize::from(dir)]
            .topics
            .iter()
            .find(|t| t.name == "t")
            .expect("in both")
            .partitions[0];
        (partition.is_future_key, partition.offset_lag > 0)
    };
    assert_eq!((shown(from), shown(to)), ((false, false), (true, true)));
}

/// The one replica of `t`, with six records, after so many steps of its move to the other
/// directory; and whether that is done.
fn moving(steps: usize) -> (Pair, bool) {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    (0..3).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 2), E::NONE));
    let to = replica_dirs(&pair.bench).1;
    pair.bench.send(CLIENT, 2, move_to(to));
    let is_done = !(0..steps).all(|_| pair.bench.step());
    (pair, is_done)
}

#[test]
fn a_crash_at_any_point_of_a_move_loses_nothing() {
    for steps in 0.. {
        let (mut pair, is_done) = moving(steps);
        pair.bench.crash();
        assert_eq!(
            pair.bench.produce("t", 0, 1),
            E::NONE,
            "after {steps} steps; {:?}",
            pair.bench.notes
        );
        pair.bench.crash();
        replica_dirs(&pair.bench);
        let of_t = pair
            .bench
            .broker
            .summary()
            .lines()
            .find(|line| line.contains("t-0"))
            .map(str::to_owned)
            .expect("it is here");
        assert!(of_t.contains(", end 7;"), "after {steps} steps: {of_t}");
        if is_done {
            assert!(steps > 10, "a move takes some steps");
            break;
        }
    }
}

/// The records of `t-0` that its one log holds, which must be open.
fn end_of_t(bench: &Bench) -> i64 {
    replica_dirs(bench);
    let summary = bench.broker.summary();
    let of_t = summary.lines().find(|line| line.contains("t-0")).expect("it is here");
    let ends = (0..100).find(|end| of_t.contains(&format!(", end {end};")));
    ends.unwrap_or_else(|| panic!("{of_t}; {:?}", bench.notes))
}

/// After the directory is repaired, each acknowledged record is there once.
#[test]
fn a_directory_failure_at_any_point_of_a_move_loses_nothing() {
    passes!("a stale log stays in a directory that has gone offline");
    for begins in [0, 1] {
        for steps in 0.. {
            let mut pair = Pair::new(&[]);
            pair.create(&[1], &[]);
            assert_eq!(moved(&mut pair.bench, begins), E::NONE);
            (0..3).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 2), E::NONE));
            pair.bench.send(CLIENT, 2, move_to(1 - begins));
            let is_done = !(0..steps).all(|_| pair.bench.step());
            pair.bench.fail_second_dir(true);
            pair.bench.settle();
            let mut acknowledged = 6;
            for _ in 0..2 {
                acknowledged += i64::from(pair.bench.produce("t", 0, 1) == E::NONE);
                pair.bench.crash();
            }
            acknowledged += i64::from(pair.bench.produce("t", 0, 1) == E::NONE);
            pair.bench.fail_second_dir(false);
            for _ in 0..2 {
                pair.bench.crash();
                assert_eq!(
                    end_of_t(&pair.bench),
                    acknowledged,
                    "from {begins}, after {steps} steps"
                );
            }
            if is_done {
                break;
            }
        }
    }
}

/// A full disk cancels or delays the move. Either way the replica continues when there is space.
#[test]
fn a_disk_that_is_full_at_any_point_of_a_move_loses_nothing() {
    passes!("a move fails after its future log has caught up");
    passes!("the stale log file could not be saved");
    for full in [0, 1] {
        for begins in [0, 1] {
            for steps in 0.. {
                let mut pair = Pair::new(&[]);
                pair.create(&[1], &[]);
                assert_eq!(moved(&mut pair.bench, begins), E::NONE);
                (0..3).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 2), E::NONE));
                pair.bench.send(CLIENT, 2, move_to(1 - begins));
                let is_done = !(0..steps).all(|_| pair.bench.step());
                pair.bench.fill(Some(full));
                pair.bench.settle();
                pair.bench.fill(None);
                pair.bench.advance(SESSION);
                assert_eq!(
                    pair.bench.produce("t", 0, 1),
                    E::NONE,
                    "{full} full, from {begins}, after {steps} steps"
                );
                pair.bench.crash();
                assert_eq!(
                    end_of_t(&pair.bench),
                    7,
                    "{full} full, from {begins}, after {steps} steps"
                );
                if is_done {
                    break;
                }
            }
        }
    }
}

/// A replica's log in an offline directory is stale once the replica is recreated elsewhere, so one
/// log is left whenever the node crashes.
#[test]
fn a_replica_reassigned_back_while_its_directory_is_offline_has_one_log() {
    passes!("a new log waits until the controller knows the replica's directory");
    for steps in 0.. {
        let mut pair = Pair::new(&[]);
        pair.create(&[1, 2], &[]);
        assert_eq!(moved(&mut pair.bench, 1), E::NONE);
        pair.bench.fail_second_dir(true);
        pair.bench.crash();
        let answer = answer!(AlterPartitionReassignments, pair.bench.ask(0, reassigned(&[2])));
        assert_eq!(answer.responses[0].partitions[0].error_code, E::NONE);
        pair.bench.send(CLIENT, 0, reassigned(&[2, 1]));
        let is_done = !(0..steps).all(|_| pair.bench.step());
        if is_done {
            assert_eq!(
                pair.bench.dirs_with("t-0"),
                [0, 1],
                "a new one, and the one that could not be deleted"
            );
        }
        pair.bench.fail_second_dir(false);
        pair.bench.crash();
        // Its removal may be committed, and its return not yet.
        answer!(AlterPartitionReassignments, pair.bench.ask(0, reassigned(&[2, 1])));
        let (dir, _) = replica_dirs(&pair.bench);
        assert!(!is_done || dir == 0, "the new one counts");
        let summary = pair.bench.broker.summary();
        assert!(!summary.contains("offline"), "after {steps} steps: {summary}");
        if is_done {
            break;
        }
    }
}

/// If an operator has restored a second log of a replica, either may be the valid one, so the
/// replica is offline. Removing the replica deletes both, and it can be added again.
#[test]
fn a_replica_with_two_logs_is_offline_until_it_moves_away() {
    passes!("two logs of one replica are found at the start");
    let mut pair = Pair::new(&[]);
    pair.create(&[1, 2], &[]);
    let (_, other) = replica_dirs(&pair.bench);
    pair.bench.duplicate_log("t-0", other);
    pair.bench.crash();
    assert!(pair.bench.broker.summary().contains("each hold a log of it"));
    answer!(AlterPartitionReassignments, pair.bench.ask(0, reassigned(&[2])));
    assert!(pair.bench.dirs_with("t-0").is_empty());
    answer!(AlterPartitionReassignments, pair.bench.ask(0, reassigned(&[2, 1])));
    replica_dirs(&pair.bench);
    assert!(!pair.bench.broker.summary().contains("offline"));
}

/// The move restarts: the previous future log is deleted, and its replacement is stale too.
#[test]
fn a_move_restarts_when_its_log_is_reopened() {
    passes!("a move restarts in the place of a deleted future log");
    for steps in 0.. {
        let (mut pair, is_done) = moving(steps);
        pair.bench.refuse_append("t-0");
        let acknowledged = 6 + i64::from(pair.bench.produce("t", 0, 1) == E::NONE);
        pair.bench.crash();
        assert_eq!(end_of_t(&pair.bench), acknowledged, "after {steps} steps");
        if is_done {
            break;
        }
    }
}

/// A future log exists in the second directory, and waits for a read.
fn with_idle_future_log() -> Pair {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    assert_eq!(moved(&mut pair.bench, 0), E::NONE);
    (0..3).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 2), E::NONE));
    pair.bench.advance(Duration::from_secs(2));
    pair.bench.send(CLIENT, 2, move_to(1));
    pair.bench.hold(|op| matches!(op, StoreOp::Load { .. }));
    assert_eq!(pair.bench.dirs_with("t-0"), [0, 1]);
    pair
}

/// Seed 51052: the failure to create the second future log was taken for the deletion of the first,
/// and the next startup found two logs.
#[test]
fn a_future_log_in_a_failed_directory_stays_stale_when_the_next_cannot_be_created() {
    let mut pair = with_idle_future_log();
    pair.bench.fail_second_dir(true);
    pair.bench.refuse_append("t-0");
    pair.bench.produce("t", 0, 1);
    pair.bench.fail_second_dir(false);
    pair.bench.crash();
    assert_eq!(
        (pair.bench.dirs_with("t-0"), pair.bench.produce("t", 0, 1)),
        (vec![0], E::NONE),
        "{:?}",
        pair.bench.notes
    );
}

#[test]
fn a_future_log_being_deleted_stays_stale_when_the_next_move_is_cancelled() {
    passes!("a move is cancelled while the previous future log is being deleted");
    let mut pair = with_idle_future_log();
    pair.bench.refuse_append("t-0");
    pair.bench.begin_produce("t");
    pair.bench.settle_until(|op| matches!(op, StoreOp::Delete { .. }));
    pair.bench.send(CLIENT, 2, move_to(0));
    pair.bench.hold(|op| matches!(op, StoreOp::Delete { .. }));
    pair.bench.crash();
    assert_eq!(
        (pair.bench.dirs_with("t-0"), pair.bench.produce("t", 0, 1)),
        (vec![0], E::NONE),
        "{:?}",
        pair.bench.notes
    );
}

/// Deleted records are not copied, but the producer state is.
#[test]
fn a_log_with_deleted_records_moves() {
    for steps in 0.. {
        let mut pair = Pair::new(&[]);
        pair.create(&[1], &[("segment.ms", "1")]);
        let identity =
            Identity { id: ProducerId(0), epoch: ProducerEpoch(0), sequence: Sequence(0) };
        assert_eq!(pair.bench.produce_as("t", 0, identity), E::NONE);
        for _ in 0..3 {
            pair.bench.advance(Duration::from_millis(10));
            assert_eq!(pair.bench.produce("t", 0, 2), E::NONE);
        }
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: "t".to_owned(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: PartitionIndex(0),
                    offset: Offset(4),
                }],
            }],
            timeout_ms: 1000,
        };
        pair.bench.ask(2, request);
        let (from, to) = replica_dirs(&pair.bench);
        pair.bench.send(CLIENT, 2, move_to(to));
        let is_done = !(0..steps).all(|_| pair.bench.step());
        if steps % 2 == 0 {
            pair.bench.crash();
        }
        pair.bench.settle();
        assert_eq!(pair.bench.produce_as("t", 0, identity), E::NONE);
        assert_eq!(
            end_of_t(&pair.bench),
            7,
            "a batch that comes again is known, after {steps} steps"
        );
        pair.bench.crash();
        assert_eq!(end_of_t(&pair.bench), 7);
        assert_eq!(pair.bench.start_of("t-0"), Offset(4), "after {steps} steps");
        if is_done {
            assert_eq!(replica_dirs(&pair.bench), (to, from));
            break;
        }
    }
}

#[test]
fn invalid_moves_are_rejected() {
    let mut pair = Pair::new(&[]);
    assert_eq!(moved(&mut pair.bench, 1), E::UNKNOWN_TOPIC_OR_PARTITION);
    let topic =
        AlterReplicaLogDirTopic { name: "t".to_owned(), partitions: vec![PartitionIndex(0)] };
    let nowhere = AlterReplicaLogDirsRequest {
        dirs: vec![AlterReplicaLogDir { path: "/nowhere".to_owned(), topics: vec![topic] }],
    };
    assert_eq!(
        answer!(AlterReplicaLogDirs, pair.bench.ask(2, nowhere)).results[0].partitions[0]
            .error_code,
        E::LOG_DIR_NOT_FOUND
    );
    pair.create(&[2], &[]);
    assert_eq!(moved(&mut pair.bench, 0), E::REPLICA_NOT_AVAILABLE, "it is not here");
    pair.bench.ask(1, reassigned(&[2, 1]));
    assert_eq!(replica_dirs(&pair.bench).0, 0, "it is created in the requested directory");
}

#[test]
fn deleting_a_topic_deletes_its_future_log() {
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[]);
    assert_eq!(pair.bench.produce("t", 0, 2), E::NONE);
    let to = replica_dirs(&pair.bench).1;
    pair.bench.send(CLIENT, 2, move_to(to));
    (0..4).for_each(|_| assert!(pair.bench.step()));
    let topics = vec![DeleteTopicState { name: Some("t".to_owned()), ..Default::default() }];
    pair.bench.ask(6, DeleteTopicsRequest { topics, timeout_ms: 1000, ..Default::default() });
    assert_eq!(pair.bench.dirs_with("t-0"), [0; 0]);
}

/// Gives `t` six records in one directory, moves it, and holds the write that makes the future log
/// the current one.
fn hold_switch(pair: &mut Pair, from: u16, to: u16) {
    pair.create(&[1], &[]);
    assert_eq!(moved(&mut pair.bench, from), E::NONE);
    (0..3).for_each(|_| assert_eq!(pair.bench.produce("t", 0, 2), E::NONE));
    pair.bench.send(CLIENT, 2, move_to(to));
    let void = format!("{:02x} {}\n", 7 + from, format!("{:02x}", 7 + to).repeat(16));
    pair.bench.hold(|op| matches!(op, StoreOp::Save { name, bytes, .. } if name == "void-logs" && bytes.ends_with(void.as_bytes())));
}

#[test]
fn deleting_a_topic_during_the_switch_deletes_both_logs() {
    passes!("a replica is deleted while it switches to its future log");
    let mut pair = Pair::new(&[]);
    hold_switch(&mut pair, 0, 1);
    let topics = vec![DeleteTopicState { name: Some("t".to_owned()), ..Default::default() }];
    pair.bench.ask(6, DeleteTopicsRequest { topics, timeout_ms: 1000, ..Default::default() });
    pair.bench.stop_holding();
    assert_eq!(pair.bench.dirs_with("t-0"), [0; 0]);
    assert_eq!(pair.bench.file("void-logs"), "");
    pair.create(&[1], &[]);
    assert_eq!(pair.bench.produce("t", 0, 1), E::NONE);
    pair.bench.crash();
    assert_eq!(end_of_t(&pair.bench), 1, "its name is free for another one");
}

#[test]
fn a_replica_stays_online_when_the_target_directory_fails_during_the_switch() {
    passes!("a switch is rolled back because the target directory went offline");
    let mut pair = Pair::new(&[]);
    hold_switch(&mut pair, 0, 1);
    pair.bench.fail_second_dir(true);
    pair.bench.advance(Duration::from_secs(2));
    pair.bench.stop_holding();
    assert!(
        pair.bench.notes.iter().any(|note| note.starts_with(
            "t-0: the move to another log directory failed, and the replica stays where it is"
        )),
        "{:?}",
        pair.bench.notes
    );
    assert_eq!(pair.bench.produce("t", 0, 1), E::NONE);
    pair.bench.fail_second_dir(false);
    pair.bench.crash();
    assert_eq!(
        (replica_dirs(&pair.bench).0, end_of_t(&pair.bench)),
        (0, 7),
        "the copy lacks the last record, and does not count"
    );
}

/// If the controller learned of the old directory's failure before the move, it would take the log
/// in the new one for empty, and no replica could lead.
#[test]
fn a_replica_is_offline_until_the_target_returns_if_both_directories_fail_during_the_switch() {
    passes!("a replica has moved to a directory that went offline meanwhile");
    let third = LogDir { path: "/third".to_owned(), id: Uuid([9; 16]) };
    let mut pair =
        Pair { bench: Bench::in_cluster(&[], |config| config.broker.dirs.push(third)), epoch: -1 };
    hold_switch(&mut pair, 2, 1);
    pair.bench.fail_dirs(&[1, 2]);
    pair.bench.advance(Duration::from_secs(2));
    pair.bench.stop_holding();
    assert_eq!(pair.bench.produce("t", 0, 1), E::KAFKA_STORAGE_ERROR);
    pair.bench.advance(Duration::from_secs(5));
    let (_, image) = pair.bench.broker.committed_metadata();
    assert_eq!(
        image.brokers()[&BrokerId(1)].directories,
        [Uuid([7; 16])],
        "both failures are eventually reported"
    );
    assert_eq!(pair.partition().leader_id, BrokerId(-1));
    pair.bench.fail_dirs(&[]);
    pair.bench.crash();
    assert_eq!(pair.bench.produce("t", 0, 1), E::NONE);
    assert_eq!((replica_dirs(&pair.bench).0, end_of_t(&pair.bench)), (1, 7));
}

#[test]
fn a_replica_added_and_removed_while_its_old_log_is_deleted_gets_no_new_log() {
    passes!("a replica is reassigned again before its folder is free");
    let mut pair = Pair::new(&[]);
    pair.create(&[1, 2], &[]);
    pair.bench.send(CLIENT, 0, reassigned(&[2]));
    pair.bench.hold(|op| matches!(op, StoreOp::Delete { .. }));
    pair.bench.open(ConnId(3));
    let back = pair.bench.send(ConnId(3), 0, reassigned(&[2, 1]));
    pair.bench.settle();
    pair.bench.ask(0, reassigned(&[2]));
    assert_eq!(pair.bench.answer(back), None, "it waits for the log");
    pair.bench.stop_holding();
    let answered = answer!(
        AlterPartitionReassignments,
        pair.bench.answer(back).expect("there is nothing to wait for")
    );
    assert_eq!(answered.responses[0].partitions[0].error_code, E::NONE);
    assert_eq!(pair.bench.dirs_with("t-0"), [0; 0]);
}

#[test]
fn a_move_restarts_when_the_records_to_copy_are_deleted() {
    passes!("records were deleted before a move had copied them");
    let mut pair = Pair::new(&[]);
    pair.create(&[1], &[("segment.ms", "1")]);
    for _ in 0..3 {
        pair.bench.advance(Duration::from_millis(10));
        assert_eq!(pair.bench.produce("t", 0, 2), E::NONE);
    }
    let (from, to) = replica_dirs(&pair.bench);
    pair.bench.send(CLIENT, 2, move_to(to));
    pair.bench.hold(|op| matches!(op, StoreOp::Load { .. }));
    let partitions =
        vec![DeleteRecordsPartition { partition_index: PartitionIndex(0), offset: Offset(4) }];
    pair.bench.ask(
        2,
        DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }],
            timeout_ms: 1000,
        },
    );
    pair.bench.stop_holding();
    assert_eq!(replica_dirs(&pair.bench), (to, from), "{:?}", pair.bench.notes);
    pair.bench.crash();
    assert_eq!((pair.bench.start_of("t-0"), end_of_t(&pair.bench)), (Offset(4), 6));
}

/// A client cannot reach a leader that is not in the list of brokers.
#[test]
fn a_leader_without_the_clients_listener_is_omitted_from_metadata() {
    let mut pair = Pair::new(&[]);
    pair.create(&[2, 1], &[]);
    assert_eq!((pair.partition().error_code, pair.partition().leader_id), (E::NONE, OTHER));
    pair.register(&[("INTERNAL", 9092)]);
    for (version, code) in
        [(12, E::LISTENER_NOT_FOUND), (6, E::LISTENER_NOT_FOUND), (5, E::LEADER_NOT_AVAILABLE)]
    {
        let topics =
            Some(vec![MetadataRequestTopic { name: Some("t".to_owned()), ..Default::default() }]);
        let reported = answer!(
            Metadata,
            pair.bench.ask(version, MetadataRequest { topics, ..Default::default() })
        );
        let partition = &reported.topics[0].partitions[0];
        assert_eq!(
            (partition.error_code, partition.leader_id),
            (code, BrokerId(-1)),
            "version {version}"
        );
        assert_eq!(partition.offline_replicas, [OTHER], "version {version}");
        assert!(reported.brokers.iter().all(|broker| broker.node_id != OTHER), "version {version}");
    }
    let topics = vec![TopicRequest { name: "t".to_owned() }];
    let request =
        DescribeTopicPartitionsRequest { topics, response_partition_limit: 10, cursor: None };
    let partition = answer!(DescribeTopicPartitions, pair.bench.ask(0, request)).topics[0]
        .partitions[0]
        .clone();
    assert_eq!((partition.leader_id, partition.offline_replicas), (BrokerId(-1), vec![OTHER]));
}
