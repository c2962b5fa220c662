//! Tests of replacing the log with a snapshot (KIP-630).

use super::helpers::{Solo, replica, tail, voters};
use super::world::ms;
use crate::quorum::State;
use klamm_protocol::id::{LeaderEpoch, Offset};

#[test]
fn voter_fetching_a_snapshot_is_alive_but_does_not_commit() {
    let mut solo = Solo::leading(&[1, 2, 3]);
    for _ in 0..6 {
        solo.wait(ms(1000));
        solo.q.listens(solo.now, replica(2));
        solo.drain();
    }
    assert!(solo.q.is_leader(), "a majority listens");
    assert!(solo.highs().is_empty(), "nobody else has anything");
    for _ in 0..4 {
        solo.wait(ms(1000));
        solo.q.listens(solo.now, replica(9));
        solo.drain();
    }
    assert_eq!(solo.q.role(), State::Resigned, "an observer is no majority");
}

#[test]
fn snapshot_voters_replace_all_earlier_voters_records() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(4);
    solo.grow_log(3, 10);
    solo.q.voters_changed(solo.now, Offset(5), voters(&[1, 2]));
    solo.tail = tail(4, 100);
    solo.q.restored(solo.now, Offset(100), Some(voters(&[1, 2, 4])), solo.tail);
    solo.drain();
    assert_eq!(solo.q.voters(), &voters(&[1, 2, 4]));
    assert_eq!(solo.q.voters_below(Offset(100)), Some(&voters(&[1, 2, 4])));
    // Votes are compared with the snapshot's end, and a truncation to that end keeps its voters.
    solo.q.truncated(solo.now, Offset(100));
    assert_eq!(solo.q.voters(), &voters(&[1, 2, 4]));
    solo.save();
    // The response waits for the disk.
    assert_eq!(solo.request_vote(2, 5, (4, 99), false), None);
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(false)), "it has less than the snapshot");
    assert_eq!(solo.request_vote(4, 6, (4, 100), false), None);
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(true)));
}

#[test]
fn snapshot_without_voters_keeps_the_static_voters() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(4);
    solo.tail = tail(4, 100);
    solo.q.restored(solo.now, Offset(100), None, solo.tail);
    assert_eq!(solo.q.voters(), &voters(&[1, 2, 3]));
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Follower, LeaderEpoch(4)));
}
