//! Which error an admin request gets if its entries are wrong in several ways. The expected codes
//! are those of Kafka 4.3.1.

use crate::answer;
use crate::bench::Bench;
use klamm_metadata::security::acl::{Operation, Permission, ResourceType};
use klamm_metadata::security::{AUTHORIZER, STANDARD_AUTHORIZER};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{CorrelationId, PartitionIndex, Uuid};
use klamm_protocol::wire::api::alter_configs as legacy;
use klamm_protocol::wire::api::alter_partition_reassignments::*;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::create_partitions::*;
use klamm_protocol::wire::api::create_topics::*;
use klamm_protocol::wire::api::delete_topics::*;
use klamm_protocol::wire::api::describe_configs::*;
use klamm_protocol::wire::api::incremental_alter_configs::*;
use klamm_protocol::{Request, encode_response};

const TOPIC: i8 = 2;

/// A broker with the topic `t`, and that topic's id.
fn with_topic(configs: &[(&str, &str)]) -> (Bench, Uuid) {
    let mut bench = Bench::in_cluster(configs, |_| {});
    let topics = vec![CreatableTopic {
        name: "t".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    let id =
        answer!(CreateTopics, bench.ask(7, CreateTopicsRequest { topics, ..Default::default() }))
            .topics[0]
            .topic_id;
    (bench, id)
}

fn with_denied_topic() -> Bench {
    let (mut bench, _) = with_topic(&[
        (AUTHORIZER, STANDARD_AUTHORIZER),
        ("allow.everyone.if.no.acl.found", "true"),
    ]);
    let denial = AclCreation {
        resource_type: ResourceType::TOPIC.0,
        resource_name: "t".into(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: Operation::ALL.0,
        permission_type: Permission::DENY.0,
        ..Default::default()
    };
    assert_eq!(errors(&mut bench, CreateAclsRequest { creations: vec![denial] }), []);
    bench
}

fn errors(bench: &mut Bench, request: impl Into<Request>) -> Vec<E> {
    let request = request.into();
    let version = *request.api().versions().end();
    encode_response(CorrelationId(0), version, &bench.ask(version, request)).errors
}

#[test]
fn a_topic_whose_id_is_refused_as_a_duplicate_is_not_deleted_by_its_name() {
    let (mut bench, topic_id) = with_topic(&[]);
    let (by_name, by_id) = (
        DeleteTopicState { name: Some("t".into()), topic_id: Uuid::ZERO },
        DeleteTopicState { name: None, topic_id },
    );
    let mut delete =
        |topics| errors(&mut bench, DeleteTopicsRequest { topics, ..Default::default() });
    assert_eq!(delete(vec![by_name.clone(), by_id.clone(), by_id]), [E::INVALID_REQUEST; 2]);
    assert_eq!(delete(vec![by_name]), []);
}

#[test]
fn records_can_be_deleted_unless_the_topic_is_only_compacted() {
    use klamm_protocol::wire::api::delete_records::*;
    for (policy, expected) in [("", &[][..]), ("compact", &[E::POLICY_VIOLATION])] {
        let topics = vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![DeleteRecordsPartition::default()],
        }];
        let (mut bench, _) = with_topic(&[("log.cleanup.policy", policy)]);
        assert_eq!(errors(&mut bench, DeleteRecordsRequest { topics, timeout_ms: 1000 }), expected);
    }
}

#[test]
fn each_malformed_deletion_gets_an_error() {
    let request =
        DeleteTopicsRequest { topics: vec![DeleteTopicState::default(); 2], ..Default::default() };
    assert_eq!(errors(&mut with_topic(&[]).0, request), [E::INVALID_REQUEST; 2]);
}

#[test]
fn an_invalid_assignment_is_reported_before_a_changed_replication_factor() {
    let partitions = vec![ReassignablePartition {
        partition_index: PartitionIndex(0),
        replicas: Some(Vec::new()),
    }];
    let topics = vec![ReassignableTopic { name: "t".into(), partitions }];
    let request = AlterPartitionReassignmentsRequest {
        topics,
        allow_replication_factor_change: false,
        ..Default::default()
    };
    assert_eq!(errors(&mut with_topic(&[]).0, request), [E::INVALID_REPLICA_ASSIGNMENT]);
}

#[test]
fn an_unknown_resource_type_fails_all_of_describe_configs() {
    let resources = [TOPIC, 3].map(|resource_type| DescribeConfigsResource {
        resource_type,
        resource_name: "t".into(),
        ..Default::default()
    });
    for mut bench in [with_topic(&[]).0, with_denied_topic()] {
        let request =
            DescribeConfigsRequest { resources: resources.to_vec(), ..Default::default() };
        assert_eq!(errors(&mut bench, request), [E::INVALID_REQUEST; 2]);
    }
}

#[test]
fn a_repeated_topic_in_create_partitions_is_reported_before_a_denial() {
    let (mut bench, topic) = (
        with_denied_topic(),
        CreatePartitionsTopic { name: "t".into(), count: 2, assignments: None },
    );
    let mut grow = |times| {
        errors(
            &mut bench,
            CreatePartitionsRequest { topics: vec![topic.clone(); times], ..Default::default() },
        )
    };
    assert_eq!([grow(1), grow(2)], [[E::TOPIC_AUTHORIZATION_FAILED], [E::INVALID_REQUEST]]);
}

#[test]
fn a_malformed_config_change_is_reported_before_a_denial() {
    let mut bench = with_denied_topic();
    let mut alter = |resources, keys, config_operation| {
        let configs =
            vec![
                AlterableConfig { name: "retention.ms".into(), config_operation, value: None };
                keys
            ];
        let resources =
            vec![
                AlterConfigsResource { resource_type: TOPIC, resource_name: "t".into(), configs };
                resources
            ];
        errors(&mut bench, IncrementalAlterConfigsRequest { resources, validate_only: false })
    };
    let (set, delete) = (0, 1);
    assert_eq!(alter(1, 1, delete), [E::TOPIC_AUTHORIZATION_FAILED]);
    assert_eq!(
        [alter(2, 1, delete), alter(1, 2, delete), alter(1, 1, set)].concat(),
        [E::INVALID_REQUEST; 4]
    );

    let configs = vec![legacy::AlterableConfig { name: "retention.ms".into(), value: None }];
    let resources = vec![legacy::AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".into(),
        configs,
    }];
    assert_eq!(
        errors(&mut bench, legacy::AlterConfigsRequest { resources, validate_only: false }),
        [E::INVALID_REQUEST]
    );
}
