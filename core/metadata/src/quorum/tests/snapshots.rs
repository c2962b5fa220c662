//! Tests of replacing the log with a snapshot (KIP-630).

use super::helpers::{Harness, ms, replica, tail, voters};
use crate::quorum::State;
use klamm_protocol::id::{LeaderEpoch, Offset};

#[test]
fn voter_fetching_a_snapshot_is_alive_but_does_not_commit() {
    let mut node = Harness::leading(&[1, 2, 3]);
    for _ in 0..6 {
        node.wait(ms(1000));
        node.q.on_replica_contact(node.now, replica(2));
        node.drain();
    }
    assert!(node.q.is_leader(), "a majority is in contact");
    assert!(node.highs().is_empty(), "no other replica has records");
    for _ in 0..4 {
        node.wait(ms(1000));
        node.q.on_replica_contact(node.now, replica(9));
        node.drain();
    }
    assert_eq!(node.q.role(), State::Resigned, "an observer does not count towards a majority");
}

#[test]
fn snapshot_voters_replace_all_earlier_voters_records() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(4);
    node.grow_log(3, 10);
    node.q.on_voters_record(node.now, Offset(5), voters(&[1, 2]));
    node.tail = tail(4, 100);
    node.q.on_snapshot_restored(node.now, Offset(100), Some(voters(&[1, 2, 4])), node.tail);
    node.drain();
    assert_eq!(node.q.voters(), &voters(&[1, 2, 4]));
    assert_eq!(node.q.voters_below(Offset(100)), Some(&voters(&[1, 2, 4])));
    // Votes are compared with the snapshot's end, and a truncation to that end keeps its voters.
    node.q.on_truncation(node.now, Offset(100));
    assert_eq!(node.q.voters(), &voters(&[1, 2, 4]));
    node.save();
    // The response waits for the disk.
    assert_eq!(node.request_vote(2, 5, (4, 99), false), None);
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(false)), "it has less than the snapshot");
    assert_eq!(node.request_vote(4, 6, (4, 100), false), None);
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(true)));
}

#[test]
fn snapshot_without_voters_keeps_the_static_voters() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(4);
    node.tail = tail(4, 100);
    node.q.on_snapshot_restored(node.now, Offset(100), None, node.tail);
    assert_eq!(node.q.voters(), &voters(&[1, 2, 3]));
    assert_eq!((node.q.role(), node.q.epoch()), (State::Follower, LeaderEpoch(4)));
}
