//! Responses that must not depend on the speed of the broker's own disk, on deleted records, or on
//! how another broker has stopped.

use crate::answer;
use crate::bench::{Bench, CLIENT};
use crate::trio::Trio;
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, ConnId, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

const ADMIN: ConnId = ConnId(9);
const LATEST: i64 = -1;
const MAX_TIMESTAMP: i64 = -3;
const SECOND: Duration = Duration::from_secs(1);

fn create_topic() -> CreateTopicsRequest {
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    CreateTopicsRequest { topics, ..Default::default() }
}

fn with_topic() -> Bench {
    let mut bench = Bench::new(&[]);
    bench.open(ADMIN);
    bench.ask(7, create_topic());
    bench
}

fn list_offsets(time: i64) -> ListOffsetsRequest {
    let partitions =
        vec![ListOffsetsPartition { timestamp: Timestamp(time), ..Default::default() }];
    ListOffsetsRequest {
        replica_id: BrokerId(-1),
        topics: vec![ListOffsetsTopic { name: "t".to_owned(), partitions }],
        ..Default::default()
    }
}

fn listed(response: Response) -> (E, i64) {
    let partition = &answer!(ListOffsets, response).topics[0].partitions[0];
    (partition.error_code, partition.offset.0)
}

/// With a timeout of 0.
fn delete_records(before: i64) -> DeleteRecordsRequest {
    let partitions = vec![DeleteRecordsPartition { offset: Offset(before), ..Default::default() }];
    DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }],
        timeout_ms: 0,
    }
}

fn deleted(response: Response) -> (E, i64) {
    let partition = &answer!(DeleteRecords, response).topics[0].partitions[0];
    (partition.error_code, partition.low_watermark.0)
}

fn produced(response: Response) -> E {
    answer!(Produce, response).responses[0].partition_responses[0].error_code
}

fn is_sync(op: &StoreOp) -> bool {
    matches!(op, StoreOp::Sync { .. })
}

#[test]
fn a_cleanly_stopped_broker_gets_replicas_outside_the_isr() {
    let mut trio = Trio::new(&[
        ("default.replication.factor", "3"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ]);
    let assigned = |name: &str, brokers: &[i32]| {
        let assignments = vec![CreatableReplicaAssignment {
            broker_ids: brokers.iter().copied().map(BrokerId).collect(),
            ..Default::default()
        }];
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments,
            ..Default::default()
        };
        CreateTopicsRequest { topics: vec![topic], ..Default::default() }
    };
    trio.ask(1, 7, assigned("grown", &[3, 1, 2]));
    trio.ask(1, 7, assigned("moved", &[1, 2]));
    trio.advance(SECOND);
    trio.stop(3);
    trio.advance(15 * SECOND);
    assert!(trio.broker(1).view().image().brokers()[&BrokerId(3)].is_stopping);

    trio.create("created", 3, &[]);
    trio.ask(1, 7, assigned("assigned", &[3, 1, 2]));
    let topics =
        vec![CreatePartitionsTopic { name: "grown".to_owned(), count: 2, assignments: None }];
    trio.ask(1, 3, CreatePartitionsRequest { topics, ..Default::default() });
    let partitions = vec![ReassignablePartition {
        replicas: Some([1, 2, 3].map(BrokerId).to_vec()),
        ..Default::default()
    }];
    let topics = vec![ReassignableTopic { name: "moved".to_owned(), partitions }];
    trio.ask(1, 0, AlterPartitionReassignmentsRequest { topics, ..Default::default() });
    let topics = Some(vec![MetadataRequestTopic {
        name: Some("automatic".to_owned()),
        ..Default::default()
    }]);
    trio.ask(
        1,
        12,
        MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() },
    );
    for key_type in [0, 1] {
        trio.ask(
            1,
            3,
            FindCoordinatorRequest { key: "k".to_owned(), key_type, ..Default::default() },
        );
        trio.advance(SECOND);
    }
    let sizes = |trio: &Trio| -> Vec<_> {
        let partitions =
            trio.broker(1).view().image().topics().flat_map(|topic| topic.partitions.values());
        partitions.map(|partition| (partition.replicas.len(), partition.isr.len())).collect()
    };
    assert_eq!(sizes(&trio), [(3, 2); 8]);
    trio.start(3);
    trio.advance(15 * SECOND);
    assert_eq!(sizes(&trio), [(3, 3); 8]);
}

#[test]
fn a_write_does_not_time_out_on_the_local_disk_unless_that_stalls() {
    let mut bench = with_topic();
    for (acks, timeout_ms, delay, code) in [
        (1, 0, 2, E::NONE),
        (-1, 0, 2, E::NONE),
        (-1, -1, 2, E::NONE),
        (-1, 1, 60, E::REQUEST_TIMED_OUT),
    ] {
        let sent = bench.send_records(CLIENT, acks, timeout_ms, &[1]);
        bench.hold(is_sync);
        bench.advance(delay * SECOND);
        bench.stop_holding();
        assert_eq!(
            bench.answer(sent).map(produced),
            Some(code),
            "acks={acks}, timeout {timeout_ms}"
        );
    }
}

#[test]
fn a_deletion_times_out_only_on_followers() {
    let mut bench = with_topic();
    assert_eq!(bench.produce("t", 0, 3), E::NONE);
    assert_eq!(deleted(bench.ask(2, delete_records(2))), (E::NONE, 2));

    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 3, -1), E::NONE);
    assert_eq!(deleted(trio.ask(trio.leader("t"), 2, delete_records(2))).0, E::REQUEST_TIMED_OUT);
}

#[test]
fn a_client_sees_its_own_writes_to_a_single_replica() {
    for acks in [1, 0] {
        let mut bench = with_topic();
        bench.send_records(CLIENT, acks, 1000, &[1]);
        assert_eq!(listed(bench.ask(7, list_offsets(LATEST))), (E::NONE, 1), "acks={acks}");
        bench.send_records(CLIENT, acks, 1000, &[1]);
        assert_eq!(deleted(bench.ask(2, delete_records(2))), (E::NONE, 2), "acks={acks}");
    }
}

#[test]
fn acks_1_waits_for_the_sync_only_while_no_follower_is_in_sync() {
    let mut bench = with_topic();
    let sent = bench.send_records(CLIENT, 1, 1000, &[1]);
    bench.hold(is_sync);
    assert_eq!(bench.answer(sent), None);

    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[]);
    trio.hold(trio.leader("t"), is_sync);
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
}

/// Deletes the topic and creates it again, up to the store operation `slow`.
fn recreating(slow: fn(&StoreOp) -> bool) -> Bench {
    let (mut bench, other) = (with_topic(), ConnId(10));
    bench.open(other);
    bench.send(
        other,
        5,
        DeleteTopicsRequest { topic_names: vec!["t".to_owned()], ..Default::default() },
    );
    bench.send(ADMIN, 7, create_topic());
    bench.hold(slow);
    bench
}

#[test]
fn every_request_for_a_new_partition_waits_for_its_log() {
    let (name, indexes) = (|| "t".to_owned(), || vec![PartitionIndex(0)]);
    let fetched = vec![FetchTopic {
        topic: name(),
        partitions: vec![FetchPartition::default()],
        ..Default::default()
    }];
    let epochs = vec![OffsetForLeaderTopic { topic: name(), partitions: vec![Default::default()] }];
    let dirs = vec![AlterReplicaLogDir {
        path: "/data".to_owned(),
        topics: vec![AlterReplicaLogDirTopic { name: name(), partitions: indexes() }],
    }];
    let producers = DescribeProducersRequest {
        topics: vec![TopicRequest { name: name(), partition_indexes: indexes() }],
    };
    let requests: [(i16, Request); 6] = [
        (7, list_offsets(LATEST).into()),
        (2, delete_records(0).into()),
        (12, FetchRequest { topics: fetched, ..Default::default() }.into()),
        (4, OffsetForLeaderEpochRequest { topics: epochs, ..Default::default() }.into()),
        (2, AlterReplicaLogDirsRequest { dirs }.into()),
        (0, producers.into()),
    ];
    let slow_operations: [fn(&StoreOp) -> bool; 2] =
        [|op| matches!(op, StoreOp::Create { .. }), |op| matches!(op, StoreOp::Delete { .. })];
    for slow in slow_operations {
        for (version, request) in &requests {
            let mut bench = recreating(slow);
            let early = bench.send(CLIENT, *version, request.clone());
            bench.stop_holding();
            assert_eq!(bench.answer(early), Some(bench.ask(*version, request.clone())));
        }
        let mut bench = recreating(slow);
        let expiring = bench.send(CLIENT, 7, list_offsets(LATEST));
        bench.advance(SECOND);
        assert_eq!(bench.answer(expiring).map(listed), Some((E::NOT_LEADER_OR_FOLLOWER, -1)));
        let write = bench.send_records(CLIENT, 1, 0, &[1]);
        bench.stop_holding();
        assert_eq!(bench.answer(write).map(produced), Some(E::NONE));
    }
}

#[test]
fn the_largest_timestamp_is_that_of_a_record_that_is_not_deleted() {
    let times = [100, 900, 300, 900, 500, 200, 499, 499, 0];
    for batch_size in [times.len(), 2, 1] {
        let mut bench = with_topic();
        for batch in times.chunks(batch_size) {
            bench.send_records(CLIENT, -1, 1000, batch);
        }
        for (start, expected) in (0..).zip([1, 1, 3, 3, 4, 6, 6, 7, 8, -1]) {
            bench.ask(2, delete_records(start));
            assert_eq!(
                listed(bench.ask(7, list_offsets(MAX_TIMESTAMP))),
                (E::NONE, expected),
                "from {start}, in batches of {batch_size}"
            );
        }
    }
}

#[test]
fn sasl_tuning_keys_can_be_set_for_one_broker() {
    let mut bench = Bench::new(&[]);
    for (broker, name, value, code) in [
        ("1", "sasl.kerberos.min.time.before.relogin", "58000", E::NONE),
        ("1", "sasl.kerberos.service.name", "kafka", E::NONE),
        (
            "1",
            "listener.name.plaintext.oauthbearer.sasl.login.refresh.window.factor",
            "0.7",
            E::NONE,
        ),
        ("1", "sasl.login.refresh.buffer.seconds", "soon", E::INVALID_REQUEST),
        ("1", "sasl.login.retry.backoff.ms", "5", E::INVALID_REQUEST),
        ("", "sasl.kerberos.min.time.before.relogin", "58000", E::INVALID_REQUEST),
        // This driver applies no TLS settings.
        ("1", "listener.name.plaintext.ssl.truststore.location", "ca.pem", E::INVALID_REQUEST),
    ] {
        let configs = vec![AlterableConfig {
            name: name.to_owned(),
            config_operation: 0,
            value: Some(value.to_owned()),
        }];
        let resources = vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: broker.to_owned(),
            configs,
        }];
        let response = answer!(
            IncrementalAlterConfigs,
            bench.ask(1, IncrementalAlterConfigsRequest { resources, validate_only: false })
        );
        assert_eq!(response.responses[0].error_code, code, "{name}");
    }
}
