//! What the feature levels and request versions of Kafka 4.4 allow.

use crate::answer;
use crate::bench::{Bench, NODE};
use klamm_metadata::security::acl::{Operation, Permission, ResourceType};
use klamm_metadata::security::{AUTHORIZER, STANDARD_AUTHORIZER};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::api::api_versions::*;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::create_topics::*;
use klamm_protocol::wire::api::txn_offset_commit::*;
use klamm_protocol::wire::api::unregister_controller::*;

fn hello(cluster: Option<&str>, node: i32) -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "a".to_owned(),
        client_software_version: "1".to_owned(),
        cluster_id: cluster.map(str::to_owned),
        node_id: BrokerId(node),
    }
}

#[test]
fn a_client_that_expects_another_cluster_or_broker_must_bootstrap_again() {
    let mut bench = Bench::in_cluster(&[], |_| ());
    for (cluster, node, expected) in [
        (None, -1, E::NONE),
        (Some("the-cluster"), 1, E::NONE),
        (Some("the-cluster"), 2, E::REBOOTSTRAP_REQUIRED),
        (Some("another"), 1, E::REBOOTSTRAP_REQUIRED),
        (Some("the-cluster"), -1, E::INVALID_REQUEST),
        (None, 1, E::INVALID_REQUEST),
    ] {
        let response = answer!(ApiVersions, bench.ask(5, hello(cluster, node)));
        assert_eq!(response.error_code, expected, "{cluster:?} {node}");
    }
    let of_controller = answer!(ApiVersions, bench.ask_by(NODE, 5, hello(Some("another"), 2)));
    assert_eq!(of_controller.error_code, E::NONE);
}

#[test]
fn both_listeners_serve_unregister_controller() {
    let mut bench = Bench::in_cluster(&[], |_| ());
    let request = UnregisterControllerRequest { controller_id: BrokerId(9) };
    for response in [bench.ask(0, request.clone()), bench.ask_by(NODE, 0, request)] {
        assert_eq!(
            answer!(UnregisterController, response).error_code,
            E::CONTROLLER_ID_NOT_REGISTERED
        );
    }
}

#[test]
fn a_denied_range_stops_a_transactional_commit_by_topic_id() {
    let configs = [(AUTHORIZER, STANDARD_AUTHORIZER), ("allow.everyone.if.no.acl.found", "true")];
    let mut bench = Bench::in_cluster(&configs, |_| ());
    let topic = CreatableTopic {
        name: "t".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let known = answer!(CreateTopics, bench.ask(7, request)).topics[0].topic_id;
    let acl = |(permission, host): (Permission, &str)| AclCreation {
        resource_type: ResourceType::TOPIC.0,
        resource_name: "t".into(),
        principal: "User:*".into(),
        host: host.into(),
        operation: Operation::ALL.0,
        permission_type: permission.0,
        ..Default::default()
    };
    let creations = [(Permission::ALLOW, "*"), (Permission::DENY, "127.0.0.0/8")].map(acl).into();
    let results = answer!(CreateAcls, bench.ask(3, CreateAclsRequest { creations })).results;
    assert_eq!([results[0].error_code, results[1].error_code], [E::NONE; 2]);

    let unknown = Uuid([9; 16]);
    let topic = |topic_id| TxnOffsetCommitRequestTopic {
        topic_id,
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = TxnOffsetCommitRequest {
        transactional_id: "x".into(),
        group_id: "g".into(),
        topics: [unknown, known].map(topic).into(),
        ..Default::default()
    };
    let topics = answer!(TxnOffsetCommit, bench.ask(6, request)).topics;
    let errors: Vec<_> =
        topics.iter().map(|it| (it.topic_id, it.partitions[0].error_code)).collect();
    assert_eq!(errors, [(unknown, E::UNKNOWN_TOPIC_ID), (known, E::TOPIC_AUTHORIZATION_FAILED)]);
}
