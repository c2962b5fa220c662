//! Responses that the rules must reject, each beside one that they must accept.

use crate::checker::Checker;
use crate::model::apis::rule;
use crate::model::cluster::Cluster;
use crate::model::rule::{Call, Rule};
use crate::model::{Model, Partition, Topic};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use klamm_protocol::wire::api::consumer_group_describe as describe;
use klamm_protocol::wire::api::consumer_group_heartbeat::*;
use klamm_protocol::wire::api::delete_groups::*;
use klamm_protocol::wire::api::heartbeat::*;
use klamm_protocol::wire::api::join_group::*;
use klamm_protocol::wire::api::offset_commit::*;
use klamm_protocol::wire::api::offset_fetch::*;
use klamm_protocol::wire::api::sync_group::*;

const TOPIC_ID: Uuid = Uuid([1; 16]);

/// One broker, with a topic `t` of two partitions.
fn checker() -> Checker {
    let mut cluster = Cluster {
        client_id: "klamm".into(),
        group_coordinators: vec![BrokerId(0)],
        ..Cluster::default()
    };
    cluster.api_versions.finalized_features.push(Default::default());
    let feature = &mut cluster.api_versions.finalized_features[0];
    (feature.name, feature.max_version_level) = ("group.version".into(), 1);
    let topic =
        Topic { id: TOPIC_ID, partitions: vec![Partition::default(); 2], ..Topic::default() };
    Checker::new(Model {
        cluster: cluster.into(),
        topics: [("t".into(), topic)].into(),
        ..Model::default()
    })
}

/// A rejected exchange leaves the checker unchanged.
fn accepts<R: Rule>(
    checker: &mut Checker,
    version: i16,
    request: R,
    response: R::Response,
) -> bool {
    let (mut next, request, call) =
        (checker.clone(), request.into(), Call { version, ..Call::default() });
    next.update(&|model| rule(&request).begin(model, &call));
    next.check(&request, &call, &response.into()).map(|()| *checker = next).is_ok()
}

fn member_id(instance: &str, number: u8) -> String {
    format!("{instance}-{number:036}")
}

/// A static member joins without an id. The response makes the first member of instance `a` the
/// leader.
fn joins(checker: &mut Checker, instance: &str, number: u8, generation_id: i32) -> bool {
    let (id, leader, group_instance_id) =
        (member_id(instance, number), member_id("a", 1), Some(instance.to_owned()));
    let listed = JoinGroupResponseMember {
        member_id: id.clone(),
        group_instance_id: group_instance_id.clone(),
        ..Default::default()
    };
    let protocols = vec![JoinGroupRequestProtocol { name: "p".into(), ..Default::default() }];
    let request = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        protocol_type: "other".into(),
        ..Default::default()
    };
    let (members, protocol_name) =
        (Vec::from_iter((id == leader).then_some(listed)), Some("p".into()));
    let response = JoinGroupResponse {
        generation_id,
        protocol_name,
        leader,
        member_id: id,
        members,
        ..Default::default()
    };
    accepts(checker, 5, JoinGroupRequest { group_instance_id, protocols, ..request }, response)
}

fn stable_group() -> Checker {
    let mut checker = checker();
    assert!(!joins(&mut checker, "a", 1, 2));
    assert!(joins(&mut checker, "a", 1, 1));
    let request = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: 1,
        member_id: member_id("a", 1),
        ..Default::default()
    };
    assert!(accepts(&mut checker, 3, request, SyncGroupResponse::default()));
    checker
}

#[test]
fn a_join_must_wait_for_the_other_members() {
    assert!((1..=2).all(|generation| !joins(&mut stable_group(), "b", 2, generation)));
}

#[test]
fn a_replaced_static_member_stays_fenced_after_a_reload() {
    let mut checker = stable_group();
    assert!(joins(&mut checker, "a", 2, 1));
    checker.fork(&|model| Some(model.with_group_reloaded("g")));
    let request = HeartbeatRequest {
        group_id: "g".into(),
        generation_id: 1,
        member_id: member_id("a", 1),
        group_instance_id: Some("a".into()),
    };
    let mut gets = |error_code| {
        accepts(
            &mut checker,
            3,
            request.clone(),
            HeartbeatResponse { error_code, ..Default::default() },
        )
    };
    assert!(
        !gets(ErrorCode::NONE)
            && !gets(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
            && gets(ErrorCode::FENCED_INSTANCE_ID)
    );
}

/// Whether t-0 may have this offset, even after a reload and the periodic deletion of groups.
fn fetches(checker: &mut Checker, offset: i64) -> bool {
    checker.fork(&|model| Some(model.with_group_reloaded("g")));
    checker.fork(&|model| model.with_group_expired("g"));
    let topics = Some(vec![OffsetFetchRequestTopic {
        name: "t".into(),
        partition_indexes: vec![PartitionIndex(0)],
    }]);
    let partitions = vec![OffsetFetchResponsePartition {
        committed_offset: Offset(offset),
        ..Default::default()
    }];
    let response = OffsetFetchResponse {
        topics: vec![OffsetFetchResponseTopic { name: "t".into(), partitions }],
        ..Default::default()
    };
    accepts(
        checker,
        7,
        OffsetFetchRequest { group_id: "g".into(), topics, ..Default::default() },
        response,
    )
}

#[test]
fn a_committed_offset_stays_and_a_deleted_one_does_not_return() {
    let checker = &mut checker();
    let topics = vec![OffsetCommitRequestTopic {
        name: "t".into(),
        partitions: vec![Default::default()],
        ..Default::default()
    }];
    let request = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    let topics = vec![OffsetCommitResponseTopic {
        name: "t".into(),
        partitions: vec![Default::default()],
        ..Default::default()
    }];
    assert!(accepts(checker, 9, request, OffsetCommitResponse { topics, ..Default::default() }));
    assert!(!fetches(checker, -1) && fetches(checker, 0));
    let results = vec![DeletableGroupResult {
        group_id: "g".into(),
        error_code: ErrorCode::NONE,
        ..Default::default()
    }];
    assert!(accepts(
        checker,
        2,
        DeleteGroupsRequest { groups_names: vec!["g".into()] },
        DeleteGroupsResponse { results, throttle_time_ms: 0 }
    ));
    assert!(!fetches(checker, 0) && fetches(checker, -1));
}

/// Whether a first member may get this epoch and this many partitions, if a description then shows
/// it with `described` partitions.
fn is_assigned(member_epoch: i32, sent: i32, described: i32) -> bool {
    let (checker, partitions) = (&mut checker(), |count| (0..count).map(PartitionIndex).collect());
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let assignment = Some(Assignment {
        topic_partitions: vec![TopicPartitions {
            topic_id: TOPIC_ID,
            partitions: partitions(sent),
        }],
    });
    let response = ConsumerGroupHeartbeatResponse {
        member_epoch,
        heartbeat_interval_ms: 5000,
        assignment,
        ..Default::default()
    };
    assert!(accepts(
        checker,
        1,
        request,
        ConsumerGroupHeartbeatResponse { member_id: Some("m".into()), ..response }
    ));

    let topic = describe::TopicPartitions {
        topic_id: TOPIC_ID,
        topic_name: "t".into(),
        partitions: partitions(described),
    };
    let assignment = describe::Assignment { topic_partitions: vec![topic] };
    let member = describe::Member {
        member_id: "m".into(),
        member_epoch: 2,
        client_id: "klamm".into(),
        client_host: "/127.0.0.1".into(),
        subscribed_topic_names: vec!["t".into()],
        subscribed_topic_regex: Some(String::new()),
        target_assignment: assignment.clone(),
        assignment,
        ..Default::default()
    };
    let group = describe::DescribedGroup {
        group_id: "g".into(),
        group_state: "Stable".into(),
        group_epoch: 2,
        assignment_epoch: 2,
        assignor_name: "uniform".into(),
        members: vec![member],
        ..Default::default()
    };
    let request = describe::ConsumerGroupDescribeRequest {
        group_ids: vec!["g".into()],
        ..Default::default()
    };
    accepts(
        checker,
        0,
        request,
        describe::ConsumerGroupDescribeResponse { groups: vec![group], throttle_time_ms: 0 },
    )
}

#[test]
fn a_heartbeat_is_checked_against_the_target_assignment_that_follows() {
    assert!(is_assigned(2, 2, 2));
    assert!(!is_assigned(3, 2, 2), "a wrong epoch");
    assert!(!is_assigned(2, 1, 2), "a withheld partition");
    assert!(!is_assigned(2, 1, 1), "a partition without an owner");
    assert!(!is_assigned(2, 3, 3), "a partition that does not exist");
}
