//! Responses of plausibly faulty brokers, which the rules must reject.

use super::acls::{ALLOW, Access, DENY, EVERYONE, PREFIXED};
use super::{Operation, Resource};
use crate::checker::Checker;
use crate::model::Model;
use crate::model::cluster::Cluster;
use crate::model::rule::{Call, Rule};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use klamm_protocol::wire::api::alter_client_quotas::*;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::create_topics::*;
use klamm_protocol::wire::api::delete_topics::*;
use klamm_protocol::wire::api::describe_client_quotas as describe_quotas;
use klamm_protocol::wire::api::incremental_alter_configs::*;
use klamm_protocol::wire::api::metadata::*;
use klamm_protocol::wire::value::Float64;

const NAME: &str = "x-t";

fn brokers() -> [MetadataResponseBroker; 2] {
    [1, 2].map(|id| MetadataResponseBroker { node_id: BrokerId(id), ..Default::default() })
}

/// A topic with one partition on two brokers, whose id and placement are not known yet.
fn with_topic() -> Checker {
    let cluster =
        Cluster { brokers: brokers().map(|it| (it.node_id, it)).into(), ..Cluster::default() };
    let mut checker =
        Checker::new(Model { prefix: "x-".into(), cluster: cluster.into(), ..Model::default() });
    create_topic(&mut checker);
    checker
}

fn apply(checker: &mut Checker, request: impl Rule) {
    checker.update(&|model| request.assume(model, &Call::default()));
}

fn create_topic(checker: &mut Checker) {
    let topics = vec![CreatableTopic {
        name: NAME.into(),
        num_partitions: 1,
        replication_factor: 2,
        ..Default::default()
    }];
    apply(checker, CreateTopicsRequest { topics, ..Default::default() });
}

fn add_acl(checker: &mut Checker, permission_type: i8, operation: Operation) {
    let acl = AclCreation {
        resource_type: Resource::Topic as i8,
        resource_name: "x-".into(),
        resource_pattern_type: PREFIXED,
        principal: EVERYONE.into(),
        host: "*".into(),
        operation: operation as i8,
        permission_type,
    };
    apply(checker, CreateAclsRequest { creations: vec![acl] });
}

fn accepts<R: Rule>(checker: &mut Checker, request: R, response: R::Response) -> bool {
    checker
        .check(
            &request.into(),
            &Call { version: *R::KEY.versions().end(), ..Call::default() },
            &response.into(),
        )
        .is_ok()
}

/// Whether a listing of all topics may show the topic like this.
fn may_list(checker: &mut Checker, id: u8, replicas: &[i32], epoch: i32) -> bool {
    let replica_nodes: Vec<_> = replicas.iter().copied().map(BrokerId).collect();
    let (leader_id, leader_epoch, isr_nodes) =
        (replica_nodes[0], LeaderEpoch(epoch), replica_nodes.clone());
    let partitions = vec![MetadataResponsePartition {
        leader_id,
        leader_epoch,
        replica_nodes,
        isr_nodes,
        ..Default::default()
    }];
    let topics = vec![MetadataResponseTopic {
        name: Some(NAME.into()),
        topic_id: Uuid([id; 16]),
        partitions,
        ..Default::default()
    }];
    let response = MetadataResponse {
        brokers: brokers().into(),
        controller_id: BrokerId(1),
        topics,
        ..Default::default()
    };
    accepts(checker, MetadataRequest { topics: None, ..Default::default() }, response)
}

#[test]
fn a_placement_must_be_valid_and_may_not_change_without_a_cause() {
    let checker = &mut with_topic();
    for replicas in [&[1][..], &[1, 1], &[1, 3]] {
        assert!(!may_list(checker, 7, replicas, 0), "{replicas:?}");
    }
    assert!(may_list(checker, 7, &[2, 1], 0));
    assert!(!may_list(checker, 7, &[1, 2], 0));
    assert!(!may_list(checker, 7, &[2, 1], 1));
    assert!(!may_list(checker, 8, &[2, 1], 0));
}

#[test]
fn a_deleted_topic_and_its_id_do_not_return() {
    let checker = &mut with_topic();
    assert!(may_list(checker, 7, &[1, 2], 0));
    apply(checker, DeleteTopicsRequest { topic_names: vec![NAME.into()], ..Default::default() });
    assert!(!may_list(checker, 7, &[1, 2], 0));
    create_topic(checker);
    assert!(!may_list(checker, 7, &[1, 2], 0));
    assert!(may_list(checker, 8, &[1, 2], 0));
}

#[test]
fn a_topic_is_listed_only_if_the_acls_allow_it() {
    let steps = [(DENY, Operation::Write), (ALLOW, Operation::Read), (DENY, Operation::Describe)];
    for (access, expected) in [
        (Access::Open, [false, true, false]),
        (Access::Granted, [true, true, false]),
        (Access::SuperUser, [true; 3]),
    ] {
        let checker = &mut with_topic();
        checker.update(&|model| model.admin.access = Some(access));
        let listed = steps.map(|(permission, operation)| {
            add_acl(checker, permission, operation);
            may_list(checker, 7, &[1, 2], 0)
        });
        assert_eq!(listed, expected, "{access:?}");
    }
}

#[test]
fn only_invalid_configs_are_rejected() {
    let allows = |value: &str, error_code| {
        let configs = vec![AlterableConfig {
            name: "retention.ms".into(),
            config_operation: 0,
            value: Some(value.into()),
        }];
        let resources =
            vec![AlterConfigsResource { resource_type: 2, resource_name: NAME.into(), configs }];
        let responses = vec![AlterConfigsResourceResponse {
            error_code,
            error_message: None,
            resource_type: 2,
            resource_name: NAME.into(),
        }];
        let response = IncrementalAlterConfigsResponse { responses, ..Default::default() };
        accepts(
            &mut with_topic(),
            IncrementalAlterConfigsRequest { resources, validate_only: false },
            response,
        )
    };
    assert!(allows("-1", ErrorCode::NONE) && !allows("-1", ErrorCode::INVALID_CONFIG));
    assert!(allows("-2", ErrorCode::INVALID_CONFIG) && !allows("-2", ErrorCode::NONE));
}

#[test]
fn a_quota_is_described_unless_it_was_only_validated() {
    let entity = vec![EntityData { entity_type: "user".into(), entity_name: Some(NAME.into()) }];
    let (key, value) = ("producer_byte_rate", Float64::new(5.0));
    for (validate_only, is_described) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let checker = &mut with_topic();
        let entries = vec![EntryData {
            entity: entity.clone(),
            ops: vec![OpData { key: key.into(), value, remove: false }],
        }];
        apply(checker, AlterClientQuotasRequest { entries, validate_only });
        let quota = describe_quotas::EntryData {
            entity: entity.clone(),
            values: vec![describe_quotas::ValueData { key: key.into(), value }],
        };
        let response = describe_quotas::DescribeClientQuotasResponse {
            entries: Some(vec![quota; is_described.into()]),
            ..Default::default()
        };
        assert_eq!(
            accepts(checker, describe_quotas::DescribeClientQuotasRequest::default(), response),
            validate_only != is_described
        );
    }
}
