//! Limits on groups, members and committed offsets.

use crate::answer;
use crate::bench::{Bench, CLIENT};
use crate::node::{MIB, frame, peak, ready};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
};
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::{Request, decode_request};
use std::ops::Range;
use std::time::Duration;

/// Commits partitions of `t` without being a member; their error codes.
pub(crate) fn commit(
    bench: &mut Bench,
    group: &str,
    partitions: Range<i32>,
    metadata: &str,
) -> Vec<E> {
    let partition = |index| OffsetCommitRequestPartition {
        partition_index: PartitionIndex(index),
        committed_offset: Offset(1),
        committed_metadata: Some(metadata.to_owned()),
        ..Default::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: "t".to_owned(),
        partitions: partitions.map(partition).collect(),
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        topics: vec![topic],
        ..Default::default()
    };
    answer!(OffsetCommit, bench.ask(9, request)).topics[0]
        .partitions
        .iter()
        .map(|partition| partition.error_code)
        .collect()
}

fn join_request(group: &str, member: &str, metadata_bytes: usize) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            metadata: vec![0; metadata_bytes].into(),
        }],
        ..Default::default()
    }
}

fn join(bench: &mut Bench, version: i16, request: impl Into<Request>) -> JoinGroupResponse {
    let correlation = bench.send(CLIENT, version, request);
    bench.settle();
    bench.advance(Duration::ZERO);
    answer!(JoinGroup, bench.answer(correlation).expect("no other member is awaited"))
}

fn subscribe(
    bench: &mut Bench,
    group: &str,
    member: &str,
    regex: &str,
) -> ConsumerGroupHeartbeatResponse {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        rebalance_timeout_ms: 10_000,
        subscribed_topic_regex: Some(regex.to_owned()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    answer!(ConsumerGroupHeartbeat, bench.ask(1, request))
}

fn delete(bench: &mut Bench, group: &str) {
    let response = answer!(
        DeleteGroups,
        bench.ask(2, DeleteGroupsRequest { groups_names: vec![group.to_owned()] })
    );
    assert_eq!(response.results[0].error_code, E::NONE);
}

#[test]
fn no_request_creates_a_group_beyond_the_limit() {
    let (mut bench, _) = ready(&[("group.coordinator.max.groups", "2")]);
    assert_eq!(
        ["a", "b", "c"].map(|group| commit(&mut bench, group, 0..1, "")[0]),
        [E::NONE, E::NONE, E::INVALID_COMMIT_OFFSET_SIZE]
    );
    assert_eq!(
        join(&mut bench, 9, join_request("c", "", 10)).error_code,
        E::GROUP_MAX_SIZE_REACHED
    );
    let refused = subscribe(&mut bench, "c", "m", "t");
    assert_eq!(refused.error_code, E::GROUP_MAX_SIZE_REACHED);
    assert!(
        refused
            .error_message
            .is_some_and(|message| message.contains("group.coordinator.max.groups (2)"))
    );
    assert_eq!(
        bench.notes.iter().filter(|note| note.contains("group.coordinator.max.groups")).count(),
        1
    );
    assert_eq!(
        subscribe(&mut bench, "a", "m", "t").error_code,
        E::NONE,
        "existing groups take members"
    );
    delete(&mut bench, "b");
    assert_eq!(commit(&mut bench, "c", 0..1, ""), [E::NONE]);
}

#[test]
fn a_flood_of_groups_stays_near_the_byte_limit_and_leaves_room_for_existing_groups() {
    let (mut bench, _) = ready(&[("group.coordinator.max.bytes", "1048576")]);
    let (accepted, held) = peak(|| {
        (0..1_000).filter(|n| commit(&mut bench, &format!("g{n}"), 0..1, "") == [E::NONE]).count()
    });
    // The broker's store is in memory too.
    assert!((300..400).contains(&accepted) && held < 2 * MIB, "{accepted} groups in {held} bytes");
    assert_eq!(commit(&mut bench, "g0", 0..8, ""), [E::NONE; 8]);
    bench.crash();
    assert_eq!(
        commit(&mut bench, "new", 0..1, ""),
        [E::INVALID_COMMIT_OFFSET_SIZE],
        "loaded groups count"
    );
    (0..accepted).for_each(|n| delete(&mut bench, &format!("g{n}")));
    assert_eq!(
        (0..1_000).filter(|n| commit(&mut bench, &format!("g{n}"), 0..1, "") == [E::NONE]).count(),
        accepted
    );
}

#[test]
fn offsets_above_a_lowered_limit_are_loaded_and_can_be_replaced() {
    let (mut bench, _) = ready(&[]);
    let metadata = "m".repeat(1_000);
    assert_eq!(commit(&mut bench, "g", 0..4, &metadata), [E::NONE; 4]);
    for key in ["group.max.bytes", "group.coordinator.max.bytes", "group.coordinator.max.groups"] {
        bench.config.fixed.insert(key.to_owned(), "1".to_owned());
    }
    bench.crash();
    assert_eq!(commit(&mut bench, "g", 3..5, &metadata), [E::NONE, E::INVALID_COMMIT_OFFSET_SIZE]);
    let request =
        OffsetFetchRequest { group_id: "g".to_owned(), topics: None, ..Default::default() };
    assert_eq!(answer!(OffsetFetch, bench.ask(7, request)).topics[0].partitions.len(), 4);
}

#[test]
fn members_pending_ids_and_assignments_count_towards_the_size_of_a_group() {
    let (mut bench, _) = ready(&[("group.max.bytes", "50000")]);
    assert_eq!(
        join(&mut bench, 3, join_request("large", "", 50_000)).error_code,
        E::GROUP_MAX_SIZE_REACHED
    );

    let pending = |bench: &mut Bench| {
        (0..300)
            .filter(|_| {
                join(bench, 9, join_request("p", "", 10)).error_code == E::MEMBER_ID_REQUIRED
            })
            .count()
    };
    let first = pending(&mut bench);
    bench.advance(Duration::from_secs(11));
    assert!((100..300).contains(&first) && pending(&mut bench) == first, "{first}");

    let consumers = |bench: &mut Bench| {
        (0..40)
            .filter(|n| subscribe(bench, "c", &format!("m{n}"), "t").error_code.is_none())
            .count()
    };
    let first = consumers(&mut bench);
    assert_eq!(
        subscribe(&mut bench, "c", "m0", "t").error_code,
        E::NONE,
        "a member of a full group rejoins"
    );
    bench.advance(Duration::from_secs(46));
    assert!((15..30).contains(&first) && consumers(&mut bench) == first, "{first}");

    let leader = join(&mut bench, 3, join_request("g", "", 10));
    let mut sync = |bytes| {
        let assignments = vec![SyncGroupRequestAssignment {
            member_id: leader.member_id.clone(),
            assignment: vec![0; bytes].into(),
        }];
        let (group_id, member_id, generation_id) =
            ("g".to_owned(), leader.member_id.clone(), leader.generation_id);
        answer!(
            SyncGroup,
            bench.ask(
                3,
                SyncGroupRequest {
                    group_id,
                    member_id,
                    generation_id,
                    assignments,
                    ..Default::default()
                }
            )
        )
        .error_code
    };
    assert_eq!([sync(50_000), sync(100)], [E::UNKNOWN_SERVER_ERROR, E::NONE]);
}

#[test]
fn a_member_does_not_keep_the_frame_that_it_joined_with() {
    let (mut bench, _) = ready(&[]);
    let frame =
        Bytes::from([&frame(3, &join_request("g", "", 10).into())[..], &[0; 1000]].concat());
    let (_, request) = decode_request(frame.clone()).expect("bytes after the body are ignored");
    assert_eq!(join(&mut bench, 3, request).error_code, E::NONE);
    assert!(frame.is_unique());
}

#[test]
fn offsets_that_a_fetch_repeats_are_not_copied_without_bound() {
    let (mut bench, _) = ready(&[]);
    commit(&mut bench, "g", 0..8, &"m".repeat(4096));
    let topic = OffsetFetchRequestTopics {
        name: "t".to_owned(),
        partition_indexes: vec![PartitionIndex(0); 10_000],
        ..Default::default()
    };
    let group =
        |topics| OffsetFetchRequestGroup { group_id: "g".to_owned(), topics, ..Default::default() };
    for groups in [vec![group(None); 2_000], vec![group(Some(vec![topic]))]] {
        let (response, held) = peak(|| {
            answer!(OffsetFetch, bench.ask(8, OffsetFetchRequest { groups, ..Default::default() }))
        });
        assert!(held < 4 * MIB, "{held}");
        assert_eq!(response.groups[0].topics[0].partitions[0].committed_offset, Offset(1));
    }
}

#[test]
fn regular_expressions_are_bounded_in_memory_and_number() {
    let (mut bench, _) = ready(&[]);
    let (response, held) =
        peak(|| subscribe(&mut bench, "captures", "m", &("()".repeat(2_000) + "t")));
    assert!(
        response.assignment.is_some_and(|assignment| assignment.topic_partitions.len() == 1)
            && held < 8 * MIB,
        "{held}"
    );
    let codes: Vec<E> = (0..65)
        .map(|n| subscribe(&mut bench, "g", &format!("m{n}"), &format!("t{n}")).error_code)
        .collect();
    assert_eq!((&codes[..64], codes[64]), (&[E::NONE; 64][..], E::INVALID_REGULAR_EXPRESSION));
    assert_eq!(subscribe(&mut bench, "g", "m64", "t0").error_code, E::NONE);
}
