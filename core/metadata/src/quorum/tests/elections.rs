//! Tests of votes, pre-votes and leader discovery.

use super::helpers::{Harness, election, ms, replica, tail, vote_request};
use crate::quorum::io::Action;
use crate::quorum::{State, Tail};
use klamm_protocol::Request;
use klamm_protocol::address::Unreachable;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::passes;

fn pre_votes(node: &Harness) -> Vec<(i32, i32, bool)> {
    let ask = |(_, to, body): &(_, BrokerId, Request)| match body {
        Request::Vote(body) => {
            let ask = &body.topics[0].partitions[0];
            Some((to.0, ask.replica_epoch.0, ask.pre_vote))
        }
        _ => None,
    };
    node.calls.iter().filter_map(ask).collect()
}

#[test]
fn new_voter_becomes_prospective_then_candidate_then_leader() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    assert_eq!(node.q.role(), State::Unattached);
    node.wait(ms(50));
    assert_eq!(node.q.role(), State::Prospective);
    assert_eq!(pre_votes(&node), [(2, 0, true), (3, 0, true)]);
    // A pre-vote writes nothing to disk.
    assert_eq!((node.unsaved.len(), node.q.epoch()), (0, LeaderEpoch(0)));

    node.grant_all();
    assert_eq!((node.q.role(), node.q.epoch()), (State::Candidate, LeaderEpoch(1)));
    assert_eq!(node.unsaved[0].1, election(1, None, Some(1)));
    assert_eq!(pre_votes(&node), [], "requested votes before its own vote is durable");
    node.save();
    assert_eq!(pre_votes(&node), [(2, 1, false), (3, 1, false)]);

    node.grant_all();
    assert_eq!((node.q.role(), node.q.is_leader()), (State::Leader, false));
    assert_eq!(node.unsaved[0].1, election(1, Some(1), Some(1)));
    assert!(
        !node.others.iter().any(|action| matches!(action, Action::Lead { .. })),
        "leads before that is durable"
    );
    node.save();
    assert!(node.q.is_leader());
    let Some(Action::Lead { epoch: LeaderEpoch(1), granting }) = node.others.last() else {
        panic!("{:?}", node.others)
    };
    assert!(
        granting.len() >= 2 && granting.iter().any(|voter| voter.id == BrokerId(1)),
        "{granting:?}"
    );
}

#[test]
fn single_voter_elects_itself_immediately_and_in_a_new_epoch_after_restart() {
    let mut node = Harness::fresh(&[1]);
    node.wait(ms(0));
    node.save();
    assert!(node.q.is_leader());
    // KAFKA-10527
    let mut again = Harness::start(1, &[1], election(1, Some(1), Some(1)), tail(1, 1));
    assert_eq!(again.q.role(), State::Resigned);
    again.wait(ms(0));
    again.save();
    assert_eq!((again.q.is_leader(), again.q.epoch()), (true, LeaderEpoch(2)));
}

#[test]
fn vote_is_granted_once_per_epoch_and_only_when_durable() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    assert_eq!(
        node.request_vote(2, 5, (0, 0), false),
        None,
        "responded before the vote is durable"
    );
    assert_eq!(
        node.unsaved.last().map(|(_, election)| *election),
        Some(election(5, None, Some(2)))
    );
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(true)));
    assert_eq!(node.request_vote(3, 5, (0, 0), false), Some(Ok(false)));
    assert_eq!(node.request_vote(2, 5, (0, 0), false), Some(Ok(true)), "the same vote again");
    let other_disk = (BrokerId(2), Uuid([9; 16]));
    assert_eq!(
        node.send_vote_request(vote_request(other_disk, 5, (0, 0), false)),
        Some(Ok(false)),
        "another disk is another voter"
    );
    assert_eq!(node.request_vote(3, 4, (0, 0), false), Some(Err(ErrorCode::FENCED_LEADER_EPOCH)));

    let mut again = Harness::start(1, &[1, 2, 3], election(5, None, Some(2)), tail(0, 0));
    assert_eq!(again.request_vote(3, 5, (0, 0), false), Some(Ok(false)), "after a restart");
}

#[test]
fn a_candidate_whose_log_is_behind_gets_no_vote() {
    let mut node = Harness::start(1, &[1, 2, 3], election(3, None, None), tail(3, 10));
    for (last, good) in [((3, 9), false), ((2, 20), false), ((3, 10), true), ((4, 1), true)] {
        let mut given = node.request_vote(2, 5, last, true);
        if given.is_none() {
            // The node has moved to the newer epoch.
            node.save();
            given = node.take_vote_response();
        }
        assert_eq!(given, Some(Ok(good)), "pre-vote, with {last:?}");
    }
    assert_eq!(node.request_vote(2, 6, (3, 9), false), None);
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(false)));
    assert_eq!(
        node.request_vote(3, 6, (3, 10), false),
        None,
        "the other may still be elected in this epoch"
    );
}

#[test]
fn invalid_vote_requests_are_rejected() {
    let mut node = Harness::start(1, &[1, 2, 3], election(3, None, None), tail(3, 10));
    let good = || vote_request(replica(2), 3, (3, 10), true);
    let mut body = good();
    body.cluster_id = Some("another".into());
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INCONSISTENT_CLUSTER_ID)));
    let mut body = good();
    body.topics.clear();
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    let mut body = good();
    body.topics[0].topic_name = "other".into();
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    let mut body = good();
    body.topics[0].partitions[0].replica_id = BrokerId(-1);
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    assert_eq!(
        node.request_vote(2, 3, (3, 10), false),
        Some(Err(ErrorCode::INVALID_REQUEST)),
        "a candidate in the epoch of its own last record"
    );
    let mut body = good();
    body.voter_id = BrokerId(2);
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INVALID_VOTER_KEY)));
    // A wiped disk has lost its vote.
    let mut body = good();
    (body.voter_id, body.topics[0].partitions[0].voter_directory_id) = (BrokerId(1), Uuid([9; 16]));
    assert_eq!(node.send_vote_request(body), Some(Err(ErrorCode::INVALID_VOTER_KEY)));
    assert_eq!(node.send_vote_request(good()), Some(Ok(true)));
}

#[test]
fn follower_rejects_pre_votes_until_its_fetch_timeout() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.begin_epoch(2, 4);
    assert_eq!(
        node.request_vote(3, 4, (0, 0), true),
        Some(Ok(true)),
        "it has had no contact with its leader yet"
    );
    node.follow_node_two(4);
    assert_eq!(node.request_vote(3, 4, (0, 0), true), Some(Ok(false)));
    assert_eq!(node.request_vote(3, 4, (0, 0), false), Some(Ok(false)), "the epoch has its leader");
    node.wait(ms(1999));
    assert_eq!(node.q.role(), State::Follower);
    node.wait(ms(1));
    assert_eq!(
        (node.q.role(), node.q.leader().map(|(id, _)| id)),
        (State::Prospective, Some(BrokerId(2)))
    );
    assert_eq!(node.request_vote(3, 4, (0, 0), true), Some(Ok(true)));
    // The leader was only slow.
    node.q.on_fetch_success(node.now, LeaderEpoch(4));
    assert_eq!(node.q.role(), State::Follower);
}

#[test]
fn fetch_timeout_is_extended_while_the_follower_disk_is_behind() {
    passes!("a follower extends its fetch timeout while it waits for its disk");
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(4);
    let behind = Tail { end: Offset(1), epoch: LeaderEpoch(4), durable: Offset(0) };
    node.tail = behind;
    node.q.on_log_changed(node.now, behind);
    node.wait(ms(10_000));
    assert_eq!(
        (node.q.role(), node.request_vote(3, 4, (4, 1), true)),
        (State::Follower, Some(Ok(false)))
    );
    // It can fetch again, and the leader gets a full fetch timeout.
    node.tail = Tail { durable: Offset(1), ..behind };
    node.q.on_flush(node.now, node.tail);
    node.wait(ms(1999));
    assert_eq!(node.q.role(), State::Follower);
    node.wait(ms(1));
    assert_eq!(node.q.role(), State::Prospective);
}

#[test]
fn leader_exit_starts_a_pre_vote_even_if_the_disk_is_behind() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(4);
    node.tail = Tail { end: Offset(1), epoch: LeaderEpoch(4), durable: Offset(0) };
    node.q.on_log_changed(node.now, node.tail);
    node.q.on_peer_exit(node.now, BrokerId(2));
    assert_eq!(node.q.role(), State::Prospective);
}

#[test]
fn leader_exit_starts_a_pre_vote_that_is_retried_quickly() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(4);
    node.q.on_peer_exit(node.now, BrokerId(3));
    assert_eq!(node.q.role(), State::Follower, "another one is gone");
    node.q.on_peer_exit(node.now, BrokerId(2));
    node.drain();
    assert_eq!(
        (node.q.role(), pre_votes(&node)),
        (State::Prospective, vec![(2, 4, true), (3, 4, true)])
    );
    let calls = std::mem::take(&mut node.calls);
    node.answer(calls[0].0, Err(Unreachable::Refused));
    node.answer(calls[1].0, Ok(super::helpers::voted(LeaderEpoch(4), ErrorCode::NONE, false)));
    assert_eq!(node.q.role(), State::Prospective, "a rejected pre-vote is not binding");
    node.wait(ms(100));
    assert!(pre_votes(&node).contains(&(3, 4, true)));
    node.grant_all();
    assert_eq!((node.q.role(), node.q.epoch()), (State::Candidate, LeaderEpoch(5)));
}

#[test]
fn lost_election_is_followed_by_a_backoff_and_a_pre_vote() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.wait(ms(50));
    node.grant_all();
    node.save();
    for (call, _, _) in std::mem::take(&mut node.calls) {
        node.answer(call, Ok(super::helpers::voted(LeaderEpoch(1), ErrorCode::NONE, false)));
    }
    assert_eq!((node.q.role(), node.q.epoch()), (State::Unattached, LeaderEpoch(1)));
    node.wait(ms(100));
    assert_eq!((node.q.role(), node.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn election_is_lost_when_the_live_voters_split_their_votes() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.wait(ms(50));
    node.grant_all();
    node.save();
    let calls = std::mem::take(&mut node.calls);
    node.answer(calls[0].0, Err(Unreachable::Refused));
    assert_eq!(node.q.role(), State::Candidate, "the other voter may still grant its vote");
    node.answer(calls[1].0, Ok(super::helpers::voted(LeaderEpoch(1), ErrorCode::NONE, false)));
    assert_eq!(
        (node.q.role(), node.q.epoch()),
        (State::Unattached, LeaderEpoch(1)),
        "it waits for the dead voter"
    );
    node.wait(ms(100));
    assert_eq!((node.q.role(), node.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn only_the_better_of_two_prospective_voters_becomes_candidate() {
    for (rival, end, yields) in [(1, 5, true), (3, 5, false), (3, 6, true), (1, 4, false)] {
        let mut node = Harness::start(2, &[1, 2, 3, 4], election(1, None, None), tail(1, 5));
        node.wait(ms(50));
        assert_eq!(node.request_vote(rival, 1, (1, end), true), Some(Ok(end >= 5)));
        node.grant_all();
        assert_eq!(
            node.q.role(),
            if yields { State::Prospective } else { State::Candidate },
            "rival {rival}, whose log ends at {end}"
        );
        assert_eq!(
            node.request_vote(rival, 2, (1, end), false),
            None,
            "the epoch is not durable yet"
        );
        node.save();
        assert_eq!(node.take_vote_response(), Some(Ok(yields)));
    }
}

#[test]
fn voter_yields_to_a_better_rival_only_once() {
    let mut node = Harness::start(2, &[1, 2, 3], election(1, None, None), tail(1, 5));
    node.wait(ms(50));
    node.request_vote(1, 1, (1, 5), true);
    node.grant_all();
    node.wait(ms(150));
    node.request_vote(1, 1, (1, 5), true);
    assert_eq!(
        (node.q.role(), node.q.deadline()),
        (State::Prospective, Some(node.now.after(ms(50))))
    );
    node.wait(ms(50));
    assert_eq!(node.q.role(), State::Candidate);
}

#[test]
fn each_better_rival_gets_a_turn_and_pre_votes_stay_valid() {
    let mut node = Harness::start(3, &[1, 2, 3], election(1, None, None), tail(1, 5));
    node.wait(ms(50));
    let stale = node.q.role.until().expect("a round ends");
    node.wait(stale.since(node.now) - ms(1));
    for rival in [1, 2, 0] {
        node.request_vote(rival, 1, (1, 5), true);
    }
    node.grant_all();
    node.wait(ms(399));
    assert_eq!(node.q.role(), State::Prospective);
    node.wait(ms(1));
    assert_eq!(node.q.role(), State::Candidate, "it does not yield to a non-voter");
}

#[test]
fn unattached_voter_yields_to_a_rival_that_started_first() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    assert_eq!(node.request_vote(3, 0, (0, 0), true), Some(Ok(true)));
    node.wait(ms(199));
    assert_eq!(
        (node.request_vote(3, 0, (0, 0), true), node.q.role()),
        (Some(Ok(true)), State::Unattached),
        "repeated requests change nothing"
    );
    node.wait(ms(1));
    assert_eq!(node.q.role(), State::Prospective);
}

#[test]
fn timed_out_call_is_cancelled_and_retried() {
    let mut node = Harness::fresh(&[1, 2]);
    node.wait(ms(50));
    let first = node.calls[0].0;
    node.wait(ms(2000));
    assert!(node.others.contains(&Action::Cancel { call: first }), "{:?}", node.others);
    assert!(node.calls.len() >= 2);
    // The response arrives too late to count.
    let answer = super::helpers::voted(LeaderEpoch(0), ErrorCode::NONE, true);
    node.answer(first, Ok(answer));
    assert_eq!(node.q.role(), State::Prospective);
}

#[test]
fn newer_epoch_ends_the_current_role() {
    passes!("a quorum request names an invalid or second leader of an epoch");
    let mut node = Harness::leading(&[1, 2, 3]);
    node.q.on_leader_and_epoch(node.now, LeaderEpoch(3), None, None);
    node.drain();
    assert_eq!(
        (node.q.role(), node.q.epoch(), node.q.high_watermark()),
        (State::Unattached, LeaderEpoch(3), None)
    );
    assert_eq!(node.others, [Action::Follow { epoch: LeaderEpoch(3), leader: None }]);
    assert_eq!(node.q.fetch_target(node.now), None, "the epoch is not durable yet");
    node.save();
    assert!(node.q.fetch_target(node.now).is_some());
    node.begin_epoch(3, 3);
    assert_eq!(node.q.leader().map(|(id, _)| id), Some(BrokerId(3)));
    node.begin_epoch(2, 3);
    assert_eq!(
        (node.q.epoch(), node.q.leader()),
        (LeaderEpoch(4), None),
        "a second leader ends the epoch"
    );
}

/// It has lost the records that it wrote then, and would write different ones in the same epoch.
#[test]
fn node_does_not_lead_an_epoch_again_after_losing_its_state() {
    passes!("a node learns that it led an epoch that it has no record of");
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.q.on_leader_and_epoch(node.now, LeaderEpoch(5), Some(BrokerId(1)), None);
    node.drain();
    assert_eq!(
        node.unsaved.last().map(|(_, election)| *election),
        Some(election(5, Some(1), None))
    );
    node.save();
    assert_eq!(
        (node.q.role(), node.q.epoch(), node.q.is_leader()),
        (State::Resigned, LeaderEpoch(5), false)
    );
    node.wait(ms(2000));
    node.save();
    assert_ne!(node.q.role(), State::Resigned, "it does not wait forever");
    assert!(
        !node.others.iter().any(|action| matches!(action, Action::Lead { .. })),
        "{:?}",
        node.others
    );
}

#[test]
fn log_epoch_overrides_an_older_saved_epoch() {
    let node = Harness::start(1, &[1, 2, 3], election(2, Some(1), Some(1)), tail(5, 10));
    assert_eq!((node.q.epoch(), node.q.role()), (LeaderEpoch(5), State::Unattached));
}

#[test]
fn non_voter_starts_no_election_but_still_votes() {
    let mut node = Harness::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    node.wait(ms(10_000));
    assert_eq!((node.q.role(), node.q.is_voter(), node.calls.len()), (State::Unattached, false, 0));
    // KIP-853: the candidate's log may have a voter set that this node has not seen yet.
    assert_eq!(node.request_vote(2, 1, (0, 0), false), None);
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(true)));
    // The right node id with another directory id is not a voter either.
    let mut config = Harness::fresh(&[1, 2, 3]).q.config;
    config.directory = Uuid([9; 16]);
    let q = crate::quorum::Quorum::new(
        config,
        election(0, None, None),
        super::helpers::voters(&[1, 2, 3]),
        tail(0, 0),
        node.now,
        klamm_protocol::rng::stream(1, "q"),
    );
    assert!(!q.is_voter());
}

#[test]
fn observer_restarts_discovery_after_the_fetch_timeout() {
    let mut node = Harness::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    assert!(node.q.fetch_target(node.now).is_some());
    node.follow_node_two(1);
    let target = node.q.fetch_target(node.now).map(|peer| peer.id);
    assert_eq!(target, Some(BrokerId(2)));
    node.q.on_fetch_failure(node.now);
    assert_eq!(node.q.fetch_target(node.now), None, "it does not retry immediately");
    assert!(node.q.deadline().is_some_and(|at| at <= node.now.after(ms(50))));
    node.wait(ms(2000));
    assert_eq!((node.q.role(), node.q.leader()), (State::Unattached, None));
    assert!(node.q.fetch_target(node.now).is_some());
}

/// Seed 400830: an observer had not found the new controller a second after its election.
#[test]
fn discovery_tries_every_peer_before_backing_off() {
    let mut node = Harness::start(9, &[1, 2, 3, 4, 5], election(0, None, None), tail(0, 0));
    let mut asked = Vec::new();
    for _ in 0..5 {
        asked.extend(node.q.fetch_target(node.now).map(|peer| peer.id.0));
        node.q.on_fetch_failure(node.now);
        node.wait(ms(50));
    }
    asked.sort_unstable();
    assert_eq!(asked, [1, 2, 3, 4, 5]);
}

/// Seed 87694: a broker learned the leader, backed off for longer than the fetch timeout, and
/// restarted discovery, forever.
#[test]
fn known_leader_is_retried_before_the_fetch_timeout() {
    let mut node = Harness::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    node.q.config.backoff_max = 10 * node.q.config.fetch_timeout;
    node.follow_node_two(1);
    for _ in 0..20 {
        node.q.on_fetch_failure(node.now);
    }
    node.wait(node.q.config.fetch_timeout / 2);
    assert_eq!(node.q.fetch_target(node.now).map(|peer| peer.id), Some(BrokerId(2)));
}

/// Voters of Kafka 3.9 refuse each request for a pre-vote.
fn refuse_as_unsupported(node: &mut Harness) {
    let response = klamm_protocol::wire::api::vote::VoteResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        ..Default::default()
    };
    for (call, ..) in std::mem::take(&mut node.calls) {
        node.answer(call, Ok(response.clone().into()));
    }
}

#[test]
fn voters_without_pre_vote_get_a_real_election_if_no_leader_is_found() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.wait(ms(50));
    refuse_as_unsupported(&mut node);
    node.wait(ms(900));
    assert_eq!(node.q.role(), State::Prospective, "there may be a leader");
    while node.q.role() == State::Prospective {
        node.wait(ms(100));
    }
    assert_eq!(node.q.role(), State::Candidate);
    node.save();
    refuse_as_unsupported(&mut node);
    assert_ne!(node.q.role(), State::Leader, "an error is not a vote");
}

#[test]
fn voters_without_pre_vote_get_an_immediate_election_only_if_a_reached_leader_is_gone() {
    for (has_reached, has_resigned, role) in [
        (true, false, State::Candidate),
        (true, true, State::Candidate),
        (false, false, State::Prospective),
    ] {
        let mut node = Harness::start(1, &[1, 2, 3], election(1, Some(2), None), tail(1, 5));
        if has_reached {
            node.follow_node_two(1);
        }
        if has_resigned {
            node.end_epoch(2, 1, &[3, 1]);
        }
        node.q.on_peer_exit(node.now, BrokerId(2));
        node.drain();
        refuse_as_unsupported(&mut node);
        assert_eq!(node.q.role(), role, "reached: {has_reached}, resigned: {has_resigned}");
    }
}

#[test]
fn a_candidate_with_a_shorter_log_does_not_delay_the_election_among_voters_without_pre_votes() {
    let mut node = Harness::start(1, &[1, 2, 3], election(1, None, None), tail(1, 5));
    node.request_vote(2, 2, (1, 4), false);
    node.save();
    assert_eq!(node.take_vote_response(), Some(Ok(false)));
    node.wait(ms(50));
    refuse_as_unsupported(&mut node);
    assert_eq!(node.q.role(), State::Candidate);
}

#[test]
fn partitioned_voter_looks_for_its_leader_before_an_election_without_pre_votes() {
    let mut node = Harness::fresh(&[1, 2, 3]);
    node.follow_node_two(1);
    node.wait(ms(10_000));
    node.calls.clear();
    while node.calls.is_empty() {
        node.wait(ms(10));
    }
    refuse_as_unsupported(&mut node);
    node.wait(ms(900));
    assert_eq!((node.q.role(), node.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn a_wiped_voter_counts_as_empty_until_it_has_caught_up_also_after_a_restart() {
    use crate::quorum::{ElectionState, trust::Trust};
    let mut wiped = Harness::fresh(&[1, 2, 3]);
    wiped.q.distrust_log();
    wiped.q.save(election(4, Some(2), None));
    wiped.drain();
    let stored = ElectionState::decode(&wiped.unsaved.last().unwrap().1.encode()).unwrap();

    let mut restarted = Harness::start(1, &[1, 2, 3], stored, tail(1, 10));
    restarted.q.distrust_log();
    assert_eq!(restarted.q.trust.own(), Trust::Empty);
    restarted.q.trust_log();
    restarted.drain();
    assert_eq!(restarted.unsaved.last().unwrap().1, election(4, Some(2), None));
}
