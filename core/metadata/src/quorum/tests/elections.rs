//! Tests of votes, pre-votes and leader discovery.

use super::helpers::{Solo, election, replica, tail, vote_request};
use super::world::ms;
use crate::quorum::io::Action;
use crate::quorum::{State, Tail};
use klamm_protocol::Request;
use klamm_protocol::address::Unreachable;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::passes;

fn pre_votes(solo: &Solo) -> Vec<(i32, i32, bool)> {
    let ask = |(_, to, body): &(_, BrokerId, Request)| match body {
        Request::Vote(body) => {
            let ask = &body.topics[0].partitions[0];
            Some((to.0, ask.replica_epoch.0, ask.pre_vote))
        }
        _ => None,
    };
    solo.calls.iter().filter_map(ask).collect()
}

#[test]
fn new_voter_becomes_prospective_then_candidate_then_leader() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    assert_eq!(solo.q.role(), State::Unattached);
    solo.wait(ms(50));
    assert_eq!(solo.q.role(), State::Prospective);
    assert_eq!(pre_votes(&solo), [(2, 0, true), (3, 0, true)]);
    // A pre-vote writes nothing to disk.
    assert_eq!((solo.unsaved.len(), solo.q.epoch()), (0, LeaderEpoch(0)));

    solo.grant_all();
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Candidate, LeaderEpoch(1)));
    assert_eq!(solo.unsaved[0].1, election(1, None, Some(1)));
    assert_eq!(pre_votes(&solo), [], "asked before its own vote is durable");
    solo.save();
    assert_eq!(pre_votes(&solo), [(2, 1, false), (3, 1, false)]);

    solo.grant_all();
    assert_eq!((solo.q.role(), solo.q.is_leader()), (State::Leader, false));
    assert_eq!(solo.unsaved[0].1, election(1, Some(1), Some(1)));
    assert!(
        !solo.others.iter().any(|action| matches!(action, Action::Lead { .. })),
        "leads before that is durable"
    );
    solo.save();
    assert!(solo.q.is_leader());
    let Some(Action::Lead { epoch: LeaderEpoch(1), granting }) = solo.others.last() else {
        panic!("{:?}", solo.others)
    };
    assert!(
        granting.len() >= 2 && granting.iter().any(|voter| voter.id == BrokerId(1)),
        "{granting:?}"
    );
}

#[test]
fn single_voter_elects_itself_immediately_and_in_a_new_epoch_after_restart() {
    let mut solo = Solo::fresh(&[1]);
    solo.wait(ms(0));
    solo.save();
    assert!(solo.q.is_leader());
    // KAFKA-10527
    let mut again = Solo::start(1, &[1], election(1, Some(1), Some(1)), tail(1, 1));
    assert_eq!(again.q.role(), State::Resigned);
    again.wait(ms(0));
    again.save();
    assert_eq!((again.q.is_leader(), again.q.epoch()), (true, LeaderEpoch(2)));
}

#[test]
fn vote_is_granted_once_per_epoch_and_only_when_durable() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    assert_eq!(solo.request_vote(2, 5, (0, 0), false), None, "answered before the vote is durable");
    assert_eq!(
        solo.unsaved.last().map(|(_, election)| *election),
        Some(election(5, None, Some(2)))
    );
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(true)));
    assert_eq!(solo.request_vote(3, 5, (0, 0), false), Some(Ok(false)));
    assert_eq!(solo.request_vote(2, 5, (0, 0), false), Some(Ok(true)), "the same vote again");
    let other_disk = (BrokerId(2), Uuid([9; 16]));
    assert_eq!(
        solo.send_vote_request(vote_request(other_disk, 5, (0, 0), false)),
        Some(Ok(false)),
        "another disk is another voter"
    );
    assert_eq!(solo.request_vote(3, 4, (0, 0), false), Some(Err(ErrorCode::FENCED_LEADER_EPOCH)));

    let mut again = Solo::start(1, &[1, 2, 3], election(5, None, Some(2)), tail(0, 0));
    assert_eq!(again.request_vote(3, 5, (0, 0), false), Some(Ok(false)), "after a restart");
}

#[test]
fn a_candidate_whose_log_is_behind_gets_no_vote() {
    let mut solo = Solo::start(1, &[1, 2, 3], election(3, None, None), tail(3, 10));
    for (last, good) in [((3, 9), false), ((2, 20), false), ((3, 10), true), ((4, 1), true)] {
        let mut given = solo.request_vote(2, 5, last, true);
        if given.is_none() {
            // The node has moved to the newer epoch.
            solo.save();
            given = solo.vote_given();
        }
        assert_eq!(given, Some(Ok(good)), "pre-vote, with {last:?}");
    }
    assert_eq!(solo.request_vote(2, 6, (3, 9), false), None);
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(false)));
    assert_eq!(
        solo.request_vote(3, 6, (3, 10), false),
        None,
        "the other may still be elected in this epoch"
    );
}

#[test]
fn invalid_vote_requests_are_rejected() {
    let mut solo = Solo::start(1, &[1, 2, 3], election(3, None, None), tail(3, 10));
    let good = || vote_request(replica(2), 3, (3, 10), true);
    let mut body = good();
    body.cluster_id = Some("another".into());
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INCONSISTENT_CLUSTER_ID)));
    let mut body = good();
    body.topics.clear();
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    let mut body = good();
    body.topics[0].topic_name = "other".into();
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    let mut body = good();
    body.topics[0].partitions[0].replica_id = BrokerId(-1);
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INVALID_REQUEST)));
    assert_eq!(
        solo.request_vote(2, 3, (3, 10), false),
        Some(Err(ErrorCode::INVALID_REQUEST)),
        "stands in the epoch of its own last record"
    );
    let mut body = good();
    body.voter_id = BrokerId(2);
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INVALID_VOTER_KEY)));
    // A wiped disk has lost its vote.
    let mut body = good();
    (body.voter_id, body.topics[0].partitions[0].voter_directory_id) = (BrokerId(1), Uuid([9; 16]));
    assert_eq!(solo.send_vote_request(body), Some(Err(ErrorCode::INVALID_VOTER_KEY)));
    assert_eq!(solo.send_vote_request(good()), Some(Ok(true)));
}

#[test]
fn follower_rejects_pre_votes_until_its_fetch_timeout() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.begin_epoch(2, 4);
    assert_eq!(
        solo.request_vote(3, 4, (0, 0), true),
        Some(Ok(true)),
        "it has heard nothing of its leader yet"
    );
    solo.follow_node_two(4);
    assert_eq!(solo.request_vote(3, 4, (0, 0), true), Some(Ok(false)));
    assert_eq!(solo.request_vote(3, 4, (0, 0), false), Some(Ok(false)), "the epoch has its leader");
    solo.wait(ms(1999));
    assert_eq!(solo.q.role(), State::Follower);
    solo.wait(ms(1));
    assert_eq!(
        (solo.q.role(), solo.q.leader().map(|(id, _)| id)),
        (State::Prospective, Some(BrokerId(2)))
    );
    assert_eq!(solo.request_vote(3, 4, (0, 0), true), Some(Ok(true)));
    // The leader was only slow.
    solo.q.fetch_answered(solo.now, LeaderEpoch(4));
    assert_eq!(solo.q.role(), State::Follower);
}

#[test]
fn fetch_timeout_is_extended_while_the_follower_disk_is_behind() {
    passes!("a follower's own disk is why it has not heard from its leader");
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(4);
    let behind = Tail { end: Offset(1), epoch: LeaderEpoch(4), durable: Offset(0) };
    solo.tail = behind;
    solo.q.appended(solo.now, behind);
    solo.wait(ms(10_000));
    assert_eq!(
        (solo.q.role(), solo.request_vote(3, 4, (4, 1), true)),
        (State::Follower, Some(Ok(false)))
    );
    // It can fetch again, and the leader gets a full fetch timeout.
    solo.tail = Tail { durable: Offset(1), ..behind };
    solo.q.durable(solo.now, solo.tail);
    solo.wait(ms(1999));
    assert_eq!(solo.q.role(), State::Follower);
    solo.wait(ms(1));
    assert_eq!(solo.q.role(), State::Prospective);
}

#[test]
fn leader_exit_starts_a_pre_vote_even_if_the_disk_is_behind() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(4);
    solo.tail = Tail { end: Offset(1), epoch: LeaderEpoch(4), durable: Offset(0) };
    solo.q.appended(solo.now, solo.tail);
    solo.q.gone(solo.now, BrokerId(2));
    assert_eq!(solo.q.role(), State::Prospective);
}

#[test]
fn leader_exit_starts_a_pre_vote_that_is_retried_quickly() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(4);
    solo.q.gone(solo.now, BrokerId(3));
    assert_eq!(solo.q.role(), State::Follower, "another one is gone");
    solo.q.gone(solo.now, BrokerId(2));
    solo.drain();
    assert_eq!(
        (solo.q.role(), pre_votes(&solo)),
        (State::Prospective, vec![(2, 4, true), (3, 4, true)])
    );
    let calls = std::mem::take(&mut solo.calls);
    solo.answer(calls[0].0, Err(Unreachable::Refused));
    solo.answer(calls[1].0, Ok(super::helpers::voted(LeaderEpoch(4), ErrorCode::NONE, false)));
    assert_eq!(solo.q.role(), State::Prospective, "a refused pre-vote binds nobody");
    solo.wait(ms(100));
    assert!(pre_votes(&solo).contains(&(3, 4, true)));
    solo.grant_all();
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Candidate, LeaderEpoch(5)));
}

#[test]
fn lost_election_is_followed_by_a_backoff_and_a_pre_vote() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.wait(ms(50));
    solo.grant_all();
    solo.save();
    for (call, _, _) in std::mem::take(&mut solo.calls) {
        solo.answer(call, Ok(super::helpers::voted(LeaderEpoch(1), ErrorCode::NONE, false)));
    }
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Unattached, LeaderEpoch(1)));
    solo.wait(ms(100));
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn election_is_lost_when_the_live_voters_split_their_votes() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.wait(ms(50));
    solo.grant_all();
    solo.save();
    let calls = std::mem::take(&mut solo.calls);
    solo.answer(calls[0].0, Err(Unreachable::Refused));
    assert_eq!(solo.q.role(), State::Candidate, "the other one may say yes");
    solo.answer(calls[1].0, Ok(super::helpers::voted(LeaderEpoch(1), ErrorCode::NONE, false)));
    assert_eq!(
        (solo.q.role(), solo.q.epoch()),
        (State::Unattached, LeaderEpoch(1)),
        "it waits for the dead"
    );
    solo.wait(ms(100));
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn only_the_better_of_two_prospective_voters_becomes_candidate() {
    for (rival, end, yields) in [(1, 5, true), (3, 5, false), (3, 6, true), (1, 4, false)] {
        let mut solo = Solo::start(2, &[1, 2, 3, 4], election(1, None, None), tail(1, 5));
        solo.wait(ms(50));
        assert_eq!(solo.request_vote(rival, 1, (1, end), true), Some(Ok(end >= 5)));
        solo.grant_all();
        assert_eq!(
            solo.q.role(),
            if yields { State::Prospective } else { State::Candidate },
            "beside {rival}, whose log ends at {end}"
        );
        assert_eq!(
            solo.request_vote(rival, 2, (1, end), false),
            None,
            "the epoch is not durable yet"
        );
        solo.save();
        assert_eq!(solo.vote_given(), Some(Ok(yields)));
    }
}

#[test]
fn voter_yields_to_a_better_rival_only_once() {
    let mut solo = Solo::start(2, &[1, 2, 3], election(1, None, None), tail(1, 5));
    solo.wait(ms(50));
    solo.request_vote(1, 1, (1, 5), true);
    solo.grant_all();
    solo.wait(ms(150));
    solo.request_vote(1, 1, (1, 5), true);
    assert_eq!(
        (solo.q.role(), solo.q.deadline()),
        (State::Prospective, Some(solo.now.after(ms(50))))
    );
    solo.wait(ms(50));
    assert_eq!(solo.q.role(), State::Candidate);
}

#[test]
fn each_better_rival_gets_a_turn_and_pre_votes_stay_valid() {
    let mut solo = Solo::start(3, &[1, 2, 3], election(1, None, None), tail(1, 5));
    solo.wait(ms(50));
    let stale = solo.q.role.until().expect("a round ends");
    solo.wait(stale.since(solo.now) - ms(1));
    for rival in [1, 2, 0] {
        solo.request_vote(rival, 1, (1, 5), true);
    }
    solo.grant_all();
    solo.wait(ms(399));
    assert_eq!(solo.q.role(), State::Prospective);
    solo.wait(ms(1));
    assert_eq!(solo.q.role(), State::Candidate, "who has no vote has no turn");
}

#[test]
fn unattached_voter_yields_to_a_rival_that_started_first() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    assert_eq!(solo.request_vote(3, 0, (0, 0), true), Some(Ok(true)));
    solo.wait(ms(199));
    assert_eq!(
        (solo.request_vote(3, 0, (0, 0), true), solo.q.role()),
        (Some(Ok(true)), State::Unattached),
        "it may ask as often as it likes"
    );
    solo.wait(ms(1));
    assert_eq!(solo.q.role(), State::Prospective);
}

#[test]
fn timed_out_call_is_cancelled_and_retried() {
    let mut solo = Solo::fresh(&[1, 2]);
    solo.wait(ms(50));
    let first = solo.calls[0].0;
    solo.wait(ms(2000));
    assert!(solo.others.contains(&Action::HangUp { call: first }), "{:?}", solo.others);
    assert!(solo.calls.len() >= 2);
    // The response arrives too late to count.
    let answer = super::helpers::voted(LeaderEpoch(0), ErrorCode::NONE, true);
    solo.answer(first, Ok(answer));
    assert_eq!(solo.q.role(), State::Prospective);
}

#[test]
fn newer_epoch_ends_the_current_role() {
    passes!("a second leader of an epoch spoke, or none");
    let mut solo = Solo::leading(&[1, 2, 3]);
    solo.q.heard(solo.now, LeaderEpoch(3), None, None);
    solo.drain();
    assert_eq!(
        (solo.q.role(), solo.q.epoch(), solo.q.high()),
        (State::Unattached, LeaderEpoch(3), None)
    );
    assert_eq!(solo.others, [Action::Follow { epoch: LeaderEpoch(3), leader: None }]);
    assert_eq!(solo.q.fetch_target(solo.now), None, "the epoch is not durable yet");
    solo.save();
    assert!(solo.q.fetch_target(solo.now).is_some());
    solo.begin_epoch(3, 3);
    assert_eq!(solo.q.leader().map(|(id, _)| id), Some(BrokerId(3)));
    solo.begin_epoch(2, 3);
    assert_eq!(
        (solo.q.epoch(), solo.q.leader()),
        (LeaderEpoch(4), None),
        "a second leader ends the epoch"
    );
}

/// It has lost the records that it wrote then, and would write different ones in the same epoch.
#[test]
fn node_does_not_lead_an_epoch_again_after_losing_its_state() {
    passes!("a leader was told of its own forgotten epoch");
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.q.heard(solo.now, LeaderEpoch(5), Some(BrokerId(1)), None);
    solo.drain();
    assert_eq!(
        solo.unsaved.last().map(|(_, election)| *election),
        Some(election(5, Some(1), None))
    );
    solo.save();
    assert_eq!(
        (solo.q.role(), solo.q.epoch(), solo.q.is_leader()),
        (State::Resigned, LeaderEpoch(5), false)
    );
    solo.wait(ms(2000));
    solo.save();
    assert_ne!(solo.q.role(), State::Resigned, "it does not wait for ever");
    assert!(
        !solo.others.iter().any(|action| matches!(action, Action::Lead { .. })),
        "{:?}",
        solo.others
    );
}

#[test]
fn log_epoch_overrides_an_older_saved_epoch() {
    let solo = Solo::start(1, &[1, 2, 3], election(2, Some(1), Some(1)), tail(5, 10));
    assert_eq!((solo.q.epoch(), solo.q.role()), (LeaderEpoch(5), State::Unattached));
}

#[test]
fn non_voter_starts_no_election_but_still_votes() {
    let mut solo = Solo::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    solo.wait(ms(10_000));
    assert_eq!((solo.q.role(), solo.q.is_voter(), solo.calls.len()), (State::Unattached, false, 0));
    // KIP-853: the candidate's log may have a voter set that this node has not seen yet.
    assert_eq!(solo.request_vote(2, 1, (0, 0), false), None);
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(true)));
    // The right node id with another directory id is not a voter either.
    let mut config = Solo::fresh(&[1, 2, 3]).q.config;
    config.directory = Uuid([9; 16]);
    let q = crate::quorum::Quorum::new(
        config,
        election(0, None, None),
        super::helpers::voters(&[1, 2, 3]),
        tail(0, 0),
        solo.now,
        klamm_protocol::rng::stream(1, "q"),
    );
    assert!(!q.is_voter());
}

#[test]
fn observer_restarts_discovery_after_the_fetch_timeout() {
    let mut solo = Solo::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    assert!(solo.q.fetch_target(solo.now).is_some());
    solo.follow_node_two(1);
    let target = solo.q.fetch_target(solo.now).map(|peer| peer.id);
    assert_eq!(target, Some(BrokerId(2)));
    solo.q.fetch_failed(solo.now);
    assert_eq!(solo.q.fetch_target(solo.now), None, "it does not ask at once again");
    assert!(solo.q.deadline().is_some_and(|at| at <= solo.now.after(ms(50))));
    solo.wait(ms(2000));
    assert_eq!((solo.q.role(), solo.q.leader()), (State::Unattached, None));
    assert!(solo.q.fetch_target(solo.now).is_some());
}

/// Seed 400830: an observer had not found the new controller a second after its election.
#[test]
fn discovery_tries_every_peer_before_backing_off() {
    let mut solo = Solo::start(9, &[1, 2, 3, 4, 5], election(0, None, None), tail(0, 0));
    let mut asked = Vec::new();
    for _ in 0..5 {
        asked.extend(solo.q.fetch_target(solo.now).map(|peer| peer.id.0));
        solo.q.fetch_failed(solo.now);
        solo.wait(ms(50));
    }
    asked.sort_unstable();
    assert_eq!(asked, [1, 2, 3, 4, 5]);
}

/// Seed 87694: a broker learned the leader, backed off for longer than the fetch timeout, and
/// restarted discovery, forever.
#[test]
fn known_leader_is_retried_before_the_fetch_timeout() {
    let mut solo = Solo::start(4, &[1, 2, 3], election(0, None, None), tail(0, 0));
    solo.q.config.backoff_max = 10 * solo.q.config.fetch_timeout;
    solo.follow_node_two(1);
    (0..20).for_each(|_| solo.q.fetch_failed(solo.now));
    solo.wait(solo.q.config.fetch_timeout / 2);
    assert_eq!(solo.q.fetch_target(solo.now).map(|peer| peer.id), Some(BrokerId(2)));
}

/// Voters of Kafka 3.9 refuse each request for a pre-vote.
fn refuse_as_unsupported(solo: &mut Solo) {
    let response = klamm_protocol::wire::api::vote::VoteResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        ..Default::default()
    };
    for (call, ..) in std::mem::take(&mut solo.calls) {
        solo.answer(call, Ok(response.clone().into()));
    }
}

#[test]
fn voters_without_pre_vote_get_a_real_election_if_no_leader_is_found() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.wait(ms(50));
    refuse_as_unsupported(&mut solo);
    solo.wait(ms(900));
    assert_eq!(solo.q.role(), State::Prospective, "there may be a leader");
    while solo.q.role() == State::Prospective {
        solo.wait(ms(100));
    }
    assert_eq!(solo.q.role(), State::Candidate);
    solo.save();
    refuse_as_unsupported(&mut solo);
    assert_ne!(solo.q.role(), State::Leader, "the error is no vote");
}

#[test]
fn voters_without_pre_vote_get_an_immediate_election_only_if_a_reached_leader_is_gone() {
    for (has_reached, has_resigned, role) in [
        (true, false, State::Candidate),
        (true, true, State::Candidate),
        (false, false, State::Prospective),
    ] {
        let mut solo = Solo::start(1, &[1, 2, 3], election(1, Some(2), None), tail(1, 5));
        if has_reached {
            solo.follow_node_two(1);
        }
        if has_resigned {
            solo.end_epoch(2, 1, &[3, 1]);
        }
        solo.q.gone(solo.now, BrokerId(2));
        solo.drain();
        refuse_as_unsupported(&mut solo);
        assert_eq!(solo.q.role(), role, "reached: {has_reached}, resigned: {has_resigned}");
    }
}

#[test]
fn a_candidate_with_a_shorter_log_does_not_delay_the_election_among_voters_without_pre_votes() {
    let mut solo = Solo::start(1, &[1, 2, 3], election(1, None, None), tail(1, 5));
    solo.request_vote(2, 2, (1, 4), false);
    solo.save();
    assert_eq!(solo.vote_given(), Some(Ok(false)));
    solo.wait(ms(50));
    refuse_as_unsupported(&mut solo);
    assert_eq!(solo.q.role(), State::Candidate);
}

#[test]
fn partitioned_voter_looks_for_its_leader_before_an_election_without_pre_votes() {
    let mut solo = Solo::fresh(&[1, 2, 3]);
    solo.follow_node_two(1);
    solo.wait(ms(10_000));
    solo.calls.clear();
    while solo.calls.is_empty() {
        solo.wait(ms(10));
    }
    refuse_as_unsupported(&mut solo);
    solo.wait(ms(900));
    assert_eq!((solo.q.role(), solo.q.epoch()), (State::Prospective, LeaderEpoch(1)));
}

#[test]
fn a_wiped_voter_counts_as_empty_until_it_has_caught_up_also_after_a_restart() {
    use crate::quorum::{Election, trust::Trust};
    let mut wiped = Solo::fresh(&[1, 2, 3]);
    wiped.q.distrust_log();
    wiped.q.save(election(4, Some(2), None));
    wiped.drain();
    let stored = Election::decode(&wiped.unsaved.last().unwrap().1.encode()).unwrap();

    let mut restarted = Solo::start(1, &[1, 2, 3], stored, tail(1, 10));
    restarted.q.distrust_log();
    assert_eq!(restarted.q.trusts.own(), Trust::Empty);
    restarted.q.trust_log();
    restarted.drain();
    assert_eq!(restarted.unsaved.last().unwrap().1, election(4, Some(2), None));
}
