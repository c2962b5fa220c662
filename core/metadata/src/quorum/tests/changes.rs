//! Tests of adding, removing and updating voters (KIP-853).

use super::helpers::{Harness, TOKEN, address, election, ms, replica, tail, voter, voters};
use crate::quorum::io::Action;
use crate::quorum::{State, Voter, Voters};
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::passes;
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::wire::api::update_raft_voter::{self as update, UpdateRaftVoterRequest};

fn add(node: &mut Harness, id: i32) {
    let (voter_id, voter_directory_id) = replica(id);
    let listeners = vec![Listener {
        name: "CONTROLLER".into(),
        host: "node".into(),
        port: address(voter_id).port,
    }];
    let body = AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: 1000,
        voter_id,
        voter_directory_id,
        listeners,
        ack_when_committed: true,
    };
    node.q.add_voter(node.now, TOKEN, body, node.tail);
    node.drain();
}

fn remove(node: &mut Harness, id: i32) {
    let (voter_id, voter_directory_id) = replica(id);
    node.q.remove_voter(
        node.now,
        TOKEN,
        RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id },
        node.tail,
    );
    node.drain();
}

fn code(node: &mut Harness) -> Option<ErrorCode> {
    match node.replies.pop()? {
        Response::AddRaftVoter(body) => Some(body.error_code),
        Response::RemoveRaftVoter(body) => Some(body.error_code),
        Response::UpdateRaftVoter(body) => Some(body.error_code),
        other => panic!("{other:?}"),
    }
}

/// The voters that the broker is asked to append.
fn change(node: &mut Harness) -> Option<Voters> {
    let change =
        |action| if let Action::AppendVoters { voters, .. } = action { Some(voters) } else { None };
    std::mem::take(&mut node.others).into_iter().find_map(change)
}

/// The broker appends them as the log's next record.
fn append(node: &mut Harness, voters: Voters) {
    let at = node.tail.end;
    node.grow_log(1, at.0 + 1);
    node.q.on_voters_record(node.now, at, voters);
    node.drain();
}

#[test]
fn caught_up_voter_is_added_and_counts_once_appended() {
    let mut node = Harness::leading(&[1, 2, 3]);
    add(&mut node, 4);
    assert_eq!(
        code(&mut node),
        Some(ErrorCode::REQUEST_TIMED_OUT),
        "nothing of this epoch is committed"
    );
    node.fetched(2, 1);
    add(&mut node, 4);
    assert_eq!(code(&mut node), Some(ErrorCode::REQUEST_TIMED_OUT), "it has not caught up");
    node.fetched(4, 1);
    add(&mut node, 2);
    assert_eq!(code(&mut node), Some(ErrorCode::DUPLICATE_VOTER));
    add(&mut node, 4);
    assert_eq!(code(&mut node), None);
    let added = change(&mut node).expect("a change");
    assert_eq!(added, voters(&[1, 2, 3, 4]));
    remove(&mut node, 2);
    assert_eq!(code(&mut node), Some(ErrorCode::REQUEST_TIMED_OUT), "one change at a time");
    append(&mut node, added);
    remove(&mut node, 2);
    assert_eq!(code(&mut node), Some(ErrorCode::REQUEST_TIMED_OUT), "one change at a time");
    node.fetched(2, 2);
    assert_eq!(node.q.high_watermark(), Some(Offset(1)), "three of four are needed now");
    node.fetched(4, 2);
    assert_eq!(
        (node.q.high_watermark(), code(&mut node)),
        (Some(Offset(2)), Some(ErrorCode::NONE))
    );
}

#[test]
fn a_leader_that_removes_itself_is_not_counted_and_resigns_when_that_is_committed() {
    let mut node = Harness::leading(&[1, 2, 3]);
    node.fetched(2, 1);
    node.fetched(3, 1);
    remove(&mut node, 4);
    assert_eq!(code(&mut node), Some(ErrorCode::VOTER_NOT_FOUND));
    remove(&mut node, 1);
    let left = change(&mut node).expect("a change");
    append(&mut node, left);
    node.fetched(2, 2);
    assert_eq!(
        (node.q.high_watermark(), node.q.is_leader()),
        (Some(Offset(1)), true),
        "KAFKA-16530: a removed leader does not count"
    );
    node.fetched(3, 2);
    assert_eq!((node.q.role(), code(&mut node)), (State::Resigned, Some(ErrorCode::NONE)));
    assert_eq!(node.highs(), [2], "its last high watermark is reported");
    node.wait(ms(10_000));
    assert_eq!(node.q.role(), State::Resigned, "it is no longer a candidate");
}

#[test]
fn a_voter_is_removed_only_while_a_majority_of_the_others_fetches() {
    passes!("a removal would leave no running majority of the voters");
    for has_fetched_earlier in [false, true] {
        let mut node = Harness::leading(&[1, 2, 3]);
        if has_fetched_earlier {
            node.fetched(3, 1);
            node.wait(ms(2000));
        }
        node.fetched(2, 1);
        for healthy in [1, 2] {
            remove(&mut node, healthy);
            assert_eq!(
                (change(&mut node), code(&mut node)),
                (None, Some(ErrorCode::REQUEST_TIMED_OUT))
            );
        }
        remove(&mut node, 3);
        assert_eq!(change(&mut node), Some(voters(&[1, 2])));
    }
}

#[test]
fn voter_change_fails_on_timeout_or_loss_of_leadership() {
    passes!("a leader steps down during a voter change");
    let mut node = Harness::leading(&[1, 2, 3]);
    node.fetched(2, 1);
    node.fetched(4, 1);
    add(&mut node, 4);
    let added = change(&mut node).expect("a change");
    append(&mut node, added);
    node.wait(ms(1000));
    assert_eq!(code(&mut node), Some(ErrorCode::REQUEST_TIMED_OUT));
    remove(&mut node, 2);
    assert_eq!(
        code(&mut node),
        Some(ErrorCode::REQUEST_TIMED_OUT),
        "the first may still be committed"
    );
    node.fetched(2, 2);
    node.fetched(3, 2);
    remove(&mut node, 2);
    node.q.on_leader_and_epoch(node.now, LeaderEpoch(9), None, None);
    node.drain();
    node.save();
    assert_eq!(
        (change(&mut node), code(&mut node)),
        (Some(voters(&[1, 3, 4])), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER))
    );
}

#[test]
fn truncation_reverts_a_voter_change() {
    passes!("a voters record was truncated");
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(1);
    node.grow_log(1, 5);
    node.q.on_voters_record(node.now, Offset(3), voters(&[2, 3]));
    assert!(!node.q.is_voter());
    node.q.on_truncation(node.now, Offset(4));
    assert!(!node.q.is_voter());
    node.q.on_truncation(node.now, Offset(3));
    assert_eq!((node.q.is_voter(), node.q.voters()), (true, &voters(&[1, 2, 3])));
}

#[test]
fn removed_node_is_a_candidate_only_until_its_removal_is_committed() {
    let mut node = Harness::fresh(&[1, 2]);
    node.follow_node_two(1);
    node.grow_log(1, 5);
    node.q.on_voters_record(node.now, Offset(3), voters(&[2]));
    node.wait(ms(2000));
    assert_eq!(node.q.role(), State::Prospective);
    node.grant_all();
    assert_eq!(node.q.role(), State::Candidate, "elected by the voter that is left");
    let mut node = Harness::fresh(&[1, 2]);
    node.follow_node_two(1);
    node.grow_log(1, 5);
    node.q.on_voters_record(node.now, Offset(3), voters(&[2]));
    node.q.on_leader_high_watermark(node.now, Offset(4));
    node.wait(ms(2000));
    assert_eq!(node.q.role(), State::Unattached);
}

#[test]
fn update_voter_changes_the_endpoint() {
    let mut node = Harness::leading(&[1, 2, 3]);
    node.fetched(2, 1);
    let body = |epoch: i32, directory: Uuid, most: i16| UpdateRaftVoterRequest {
        cluster_id: None,
        current_leader_epoch: LeaderEpoch(epoch),
        voter_id: BrokerId(2),
        voter_directory_id: directory,
        listeners: vec![update::Listener {
            name: "CONTROLLER".into(),
            host: "elsewhere".into(),
            port: 7,
        }],
        k_raft_version_feature: update::KRaftVersionFeature {
            min_supported_version: 0,
            max_supported_version: most,
        },
    };
    let mut ask = |epoch, directory, most| {
        node.q.update_voter(node.now, TOKEN, body(epoch, directory, most), node.tail);
        node.drain();
        (code(&mut node), change(&mut node))
    };
    assert_eq!(ask(0, replica(2).1, 1).0, Some(ErrorCode::FENCED_LEADER_EPOCH));
    assert_eq!(ask(2, replica(2).1, 1).0, Some(ErrorCode::UNKNOWN_LEADER_EPOCH));
    assert_eq!(ask(1, Uuid([9; 16]), 1).0, Some(ErrorCode::VOTER_NOT_FOUND));
    assert_eq!(ask(1, replica(2).1, 0).0, Some(ErrorCode::INVALID_REQUEST));
    let (error, changed) = ask(1, replica(2).1, 1);
    let mut moved = voter(replica(2));
    (moved.address.host, moved.address.port) = ("elsewhere".into(), 7);
    assert_eq!((error, changed), (Some(ErrorCode::NONE), Some(voters(&[1, 2, 3]).with(moved))));
}

#[test]
fn a_leader_is_not_contacted_on_the_listener_of_another_node() {
    let mut node = Harness::leading(&[1, 2, 3]);
    let secure = address(BrokerId(7));
    let moved = address(BrokerId(8));
    let updated = voters(&[1, 2, 3])
        .with_listeners(voter(replica(2)), [("TLS".to_owned(), secure.clone())].into());
    node.q.on_voters_record(node.now, Offset::ZERO, updated);
    for (epoch, named, used) in [(5, secure, address(BrokerId(2))), (6, moved.clone(), moved)] {
        node.q.on_leader_and_epoch(node.now, LeaderEpoch(epoch), Some(BrokerId(2)), Some(named));
        assert_eq!(node.q.leader(), Some((BrokerId(2), used)));
    }
}

#[test]
fn a_restarted_follower_finds_its_leader_at_the_address_in_the_log() {
    let mut node = Harness::start(1, &[1, 2, 3], election(4, Some(2), None), tail(4, 10));
    let moved = Voter { address: address(BrokerId(8)), ..voter(replica(2)) };
    node.q.on_voters_record(node.now, Offset(5), voters(&[1, 2, 3]).with(moved));
    assert_eq!(node.q.leader(), Some((BrokerId(2), address(BrokerId(8)))));
}

#[test]
fn a_follower_that_cannot_reach_its_leader_learns_the_address_from_other_voters() {
    let mut node = Harness::start(1, &[1, 2, 3], election(4, Some(2), None), tail(4, 10));
    node.q.on_peer_exit(node.now, BrokerId(2));
    assert_eq!(node.q.role(), State::Prospective);
    node.q.on_leader_and_epoch(
        node.now,
        LeaderEpoch(4),
        Some(BrokerId(2)),
        Some(address(BrokerId(8))),
    );
    assert_eq!(node.q.leader(), Some((BrokerId(2), address(BrokerId(8)))));
}

#[test]
fn static_voters_become_dynamic_once_all_have_fetched() {
    let mut node = Harness::leading(&[1, 2, 3]);
    let without_directories = voters(&[1, 2, 3])
        .iter()
        .map(|voter| Voter { directory: Uuid::ZERO, ..voter.clone() })
        .collect();
    node.q.on_voters_record(node.now, Offset::UNKNOWN, without_directories);
    node.fetched(2, 1);
    assert!(
        node.q.upgrade_kraft_version(node.now, false).is_err_and(|why| why.contains("Voter 3"))
    );
    node.fetched(3, 1);
    for (validate_only, expected) in [(true, None), (false, Some(voters(&[1, 2, 3])))] {
        assert_eq!(node.q.upgrade_kraft_version(node.now, validate_only), Ok(()));
        node.drain();
        assert_eq!(change(&mut node), expected);
    }
}
