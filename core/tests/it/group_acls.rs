//! Which error a group request gets if the ACLs deny a part of it. The expected codes are those of
//! Kafka 4.3.1.

use crate::answer;
use crate::bench::Bench;
use klamm_metadata::security::acl::{Operation, Permission, ResourceType};
use klamm_metadata::security::{AUTHORIZER, STANDARD_AUTHORIZER};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::delete_groups::*;
use klamm_protocol::wire::api::find_coordinator::*;
use klamm_protocol::wire::api::offset_fetch::*;
use klamm_protocol::wire::api::sync_group::*;

/// The name of a topic and of a group to which all access is denied.
const DENIED: &str = "denied";

/// A broker that is not a group coordinator yet.
fn broker() -> Bench {
    let configs = [
        (AUTHORIZER, STANDARD_AUTHORIZER),
        ("allow.everyone.if.no.acl.found", "true"),
        ("offsets.topic.num.partitions", "1"),
    ];
    let mut bench = Bench::in_cluster(&configs, |_| {});
    let denial = |resource: ResourceType| AclCreation {
        resource_type: resource.0,
        resource_name: DENIED.into(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: Operation::ALL.0,
        permission_type: Permission::DENY.0,
        ..Default::default()
    };
    bench.ask(
        3,
        CreateAclsRequest {
            creations: vec![denial(ResourceType::TOPIC), denial(ResourceType::GROUP)],
        },
    );
    bench
}

#[test]
fn a_denied_topic_is_reported_only_in_the_entry_that_names_it() {
    let mut bench = broker();
    bench.ask(2, FindCoordinatorRequest { key: "g".into(), ..Default::default() });
    let topic = OffsetFetchRequestTopics {
        name: DENIED.into(),
        partition_indexes: vec![PartitionIndex(0)],
        ..Default::default()
    };
    let groups = [None, Some(vec![topic])].map(|topics| OffsetFetchRequestGroup {
        group_id: "g".into(),
        topics,
        ..Default::default()
    });
    let groups = answer!(
        OffsetFetch,
        bench.ask(8, OffsetFetchRequest { groups: groups.into(), ..Default::default() })
    )
    .groups;
    assert_eq!(
        (groups[0].error_code, groups[0].topics.len(), groups[1].topics.len()),
        (E::NONE, 0, 1)
    );
    assert_eq!(groups[1].topics[0].partitions[0].error_code, E::TOPIC_AUTHORIZATION_FAILED);
}

#[test]
fn offset_fetch_version_1_reports_the_error_of_the_group_first() {
    let mut bench = broker();
    for (group, error) in [("g", E::NOT_COORDINATOR), (DENIED, E::GROUP_AUTHORIZATION_FAILED)] {
        let topics = Some(vec![OffsetFetchRequestTopic {
            name: DENIED.into(),
            partition_indexes: vec![PartitionIndex(0)],
        }]);
        let response = answer!(
            OffsetFetch,
            bench.ask(
                1,
                OffsetFetchRequest { group_id: group.into(), topics, ..Default::default() }
            )
        );
        assert_eq!(response.topics[0].partitions[0].error_code, error);
    }
}

#[test]
fn delete_groups_has_one_result_for_a_repeated_denied_group() {
    let response = answer!(
        DeleteGroups,
        broker().ask(2, DeleteGroupsRequest { groups_names: vec![DENIED.into(); 2] })
    );
    assert_eq!(
        response.results,
        [DeletableGroupResult {
            group_id: DENIED.into(),
            error_code: E::GROUP_AUTHORIZATION_FAILED,
            ..Default::default()
        }]
    );
}

#[test]
fn sync_group_reports_a_missing_protocol_before_a_denial() {
    let (mut bench, request) =
        (broker(), SyncGroupRequest { group_id: DENIED.into(), ..Default::default() });
    let errors =
        [4, 5].map(|version| answer!(SyncGroup, bench.ask(version, request.clone())).error_code);
    assert_eq!(errors, [E::GROUP_AUTHORIZATION_FAILED, E::INCONSISTENT_GROUP_PROTOCOL]);
}
