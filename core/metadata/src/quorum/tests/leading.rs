//! Tests of the commit rule and of leader resignation.

use super::helpers::{Harness, TOKEN, ms, replica, tail};
use crate::quorum::io::Action;
use crate::quorum::{State, Tail};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::api::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use klamm_protocol::{Request, Response};

#[test]
fn records_durable_on_a_majority_are_committed() {
    let mut node = Harness::leading(&[1, 2, 3]);
    node.grow_log(1, 10);
    node.fetched(2, 4);
    node.fetched(3, 7);
    assert_eq!(node.highs(), [4, 7]);
    // The leader's own log is durable only up to 10. The others are further ahead, and form a
    // majority.
    node.tail = Tail { end: Offset(12), epoch: LeaderEpoch(1), durable: Offset(10) };
    node.q.on_log_changed(node.now, node.tail);
    node.fetched(2, 12);
    node.fetched(3, 11);
    assert_eq!(node.highs(), [10, 11]);
    node.q.on_flush(node.now, tail(1, 12));
    node.drain();
    assert_eq!(node.highs(), [12]);
    // A fetch from a lower offset does not lower the high watermark.
    node.fetched(2, 3);
    assert_eq!((node.highs(), node.q.high_watermark()), (vec![], Some(Offset(12))));
}

#[test]
fn observers_and_other_disks_do_not_count() {
    let mut node = Harness::leading(&[1, 2, 3]);
    node.grow_log(1, 5);
    node.fetched(4, 5);
    node.q.on_replica_fetch(
        Now { at: node.now, wall: Timestamp(5) },
        (BrokerId(2), Uuid([9; 16])),
        Offset(5),
    );
    node.drain();
    assert_eq!((node.highs(), node.q.high_watermark()), (vec![], None));
    node.fetched(2, 5);
    assert_eq!(node.highs(), [5]);
}

#[test]
fn older_epochs_are_committed_only_with_a_record_of_the_current_epoch() {
    // Raft's figure 8: a leader of epoch 5 inherits five records.
    let mut node =
        Harness::start(1, &[1, 2, 3], super::helpers::election(4, None, None), tail(3, 5));
    node.wait(ms(50));
    node.grant_all();
    node.save();
    node.grant_all();
    node.save();
    assert!(node.q.is_leader());
    node.fetched(2, 5);
    assert_eq!(node.q.high_watermark(), None, "nothing of this epoch is there yet");
    node.grow_log(5, 6);
    node.fetched(3, 5);
    assert_eq!(node.q.high_watermark(), None);
    node.fetched(2, 6);
    assert_eq!(node.highs(), [6]);
}

#[test]
fn a_leader_resigns_when_a_majority_no_longer_fetches() {
    let mut node = Harness::leading(&[1, 2, 3, 4, 5]);
    for _ in 0..5 {
        node.wait(ms(1000));
        node.fetched(2, 1);
        node.fetched(3, 1);
    }
    assert!(node.q.is_leader());
    for _ in 0..2 {
        node.wait(ms(1000));
        node.fetched(2, 1);
    }
    assert!(node.q.is_leader());
    node.calls.clear();
    node.wait(ms(1000));
    assert_eq!((node.q.role(), node.q.epoch()), (State::Resigned, LeaderEpoch(1)));
    assert!(
        node.others.contains(&Action::Follow { epoch: LeaderEpoch(1), leader: None }),
        "{:?}",
        node.others
    );
    // `EndQuorumEpoch` lists the successors by descending log end offset.
    let Some(Request::EndQuorumEpoch(body)) = node
        .calls
        .iter()
        .map(|(_, _, body)| body)
        .rev()
        .find(|body| matches!(body, Request::EndQuorumEpoch(_)))
    else {
        panic!("{:?}", node.calls)
    };
    let successors: Vec<i32> = body.topics[0].partitions[0]
        .preferred_candidates
        .iter()
        .map(|it| it.candidate_id.0)
        .collect();
    assert_eq!(successors, [2, 3, 4, 5]);
}

#[test]
fn begin_quorum_epoch_is_resent_to_a_voter_that_does_not_fetch() {
    let mut node = Harness::leading(&[1, 2, 3]);
    let begins = |node: &Harness, id| {
        node.calls
            .iter()
            .filter(|(_, to, body)| {
                *to == BrokerId(id) && matches!(body, Request::BeginQuorumEpoch(_))
            })
            .count()
    };
    assert_eq!((begins(&node, 2), begins(&node, 3)), (1, 1));
    let partition = klamm_protocol::wire::api::begin_quorum_epoch::PartitionResult {
        leader_epoch: LeaderEpoch(1),
        leader_id: BrokerId(1),
        ..Default::default()
    };
    let topic = klamm_protocol::wire::api::begin_quorum_epoch::TopicResult {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![partition],
    };
    let body = klamm_protocol::wire::api::begin_quorum_epoch::BeginQuorumEpochResponse {
        topics: vec![topic],
        ..Default::default()
    };
    for (call, _, _) in std::mem::take(&mut node.calls) {
        node.answer(call, Ok(Response::BeginQuorumEpoch(body.clone())));
    }
    node.wait(ms(900));
    node.fetched(2, 1);
    node.wait(ms(200));
    assert_eq!((begins(&node, 2), begins(&node, 3)), (0, 1));
}

#[test]
fn stopping_node_resigns_and_starts_no_election() {
    let mut node = Harness::leading(&[1, 2, 3]);
    node.fetched(3, 1);
    node.calls.clear();
    node.q.resign(node.now);
    node.drain();
    assert_eq!((node.q.role(), node.calls.len()), (State::Resigned, 2));
    assert!(!node.q.calls.is_empty());
    node.wait(ms(10_000));
    assert_eq!(node.q.role(), State::Resigned);
}

#[test]
fn first_preferred_successor_starts_an_election_immediately() {
    let mut best = Harness::fresh(&[1, 2, 3]);
    best.follow_node_two(4);
    best.end_epoch(2, 4, &[1, 3]);
    assert_eq!(best.q.role(), State::Prospective);
    let mut second = Harness::fresh(&[1, 2, 3]);
    second.follow_node_two(4);
    second.end_epoch(2, 4, &[3, 1]);
    assert_eq!(second.q.role(), State::Follower);
    assert_eq!(
        second.request_vote(3, 4, (0, 0), true),
        Some(Ok(true)),
        "it votes for the best candidate"
    );
    second.wait(ms(500));
    assert_eq!(second.q.role(), State::Prospective);
}

#[test]
fn the_leader_describes_the_quorum() {
    let partition = PartitionData { partition_index: PartitionIndex(0) };
    let body = DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
        }],
    };
    let mut node = Harness::leading(&[1, 2]);
    node.fetched(2, 1);
    node.fetched(4, 0);
    let ask = |node: &mut Harness, body: &DescribeQuorumRequest| {
        node.q.describe(Now { at: node.now, wall: Timestamp(9) }, TOKEN, body.clone(), node.tail);
        node.drain();
        let Some(Response::DescribeQuorum(response)) = node.replies.pop() else {
            panic!("no response")
        };
        response.topics[0].partitions[0].clone()
    };
    let seen = ask(&mut node, &body);
    assert_eq!(
        (seen.error_code, seen.leader_id, seen.leader_epoch, seen.high_watermark.0),
        (ErrorCode::NONE, BrokerId(1), LeaderEpoch(1), 1)
    );
    let ends = |states: &[klamm_protocol::wire::api::describe_quorum::ReplicaState]| -> Vec<(i32, i64, i64, i64)> {
        states.iter().map(|it| (it.replica_id.0, it.log_end_offset.0, it.last_fetch_timestamp.0, it.last_caught_up_timestamp.0)).collect()
    };
    assert_eq!(ends(&seen.current_voters), [(1, 1, 9, 9), (2, 1, 5, 5)]);
    assert_eq!(ends(&seen.observers), [(4, 0, 5, -1)]);
    let mut follower = Harness::fresh(&[1, 2, 3]);
    assert_eq!(ask(&mut follower, &body).error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let mut other = body;
    other.topics[0].topic_name = "other".into();
    assert_eq!(ask(&mut node, &other).error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(replica(2).0, BrokerId(2));
}
