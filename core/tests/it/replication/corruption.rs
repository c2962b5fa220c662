//! Corrupt logs: which replica is discarded and re-replicated, and which stays in use.

use super::*;

#[test]
fn a_corrupt_leader_resigns_and_is_re_replicated() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, leader, "t-0 is corrupt at offset 3"), "{:?}", trio.notes);
    assert_ne!(trio.leader("t"), leader);
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    assert_re_replicated(&trio, leader, 10);
    // It is back in the ISR: with one of the others down, two are in sync.
    let other = *trio.followers("t").iter().find(|node| **node != leader).expect("two followers");
    trio.kill(other);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// Seed 975 on madsim: a read failed while the only other replica had lost its disk, and was still
/// in the ISR.
#[test]
fn a_corrupt_log_is_kept_while_the_other_replicas_are_unresponsive() {
    for leads in [true, false] {
        let mut trio = Trio::new(&[]);
        trio.disable_tail_caches();
        trio.create("t", 3, &[]);
        assert_eq!(trio.produce("t", 8, -1), E::NONE);
        trio.advance(Duration::from_secs(2));
        let followers = trio.followers("t");
        let damaged = if leads { trio.leader("t") } else { followers[0] };
        followers.iter().for_each(|node| trio.drop_fetches(*node, true));
        trio.advance(Duration::from_secs(1));
        trio.corrupt_batch(damaged, "t", 3, false);
        assert_eq!(read(&mut trio, damaged, 12, 0, "").error_code, E::KAFKA_STORAGE_ERROR);
        trio.advance(Duration::from_secs(3));
        assert!(!logged(&trio, damaged, "deleting the corrupt local replica"), "{:?}", trio.notes);
        followers.iter().for_each(|node| trio.drop_fetches(*node, false));
        trio.advance(Duration::from_secs(3));
        assert!(logged(&trio, damaged, "deleting the corrupt local replica"), "{:?}", trio.notes);
        assert_re_replicated(&trio, damaged, 8);
    }
}

#[test]
fn a_corrupt_log_needed_for_min_isr_is_discarded_when_another_replica_returns() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (away, other) = (followers[0], followers[1]);
    trio.kill(away);
    trio.advance(Duration::from_secs(40));
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert!(
        logged(&trio, leader, "as a follower, until another replica is in sync"),
        "{:?}",
        trio.notes
    );
    assert_eq!(trio.leader("t"), other);
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    assert!(!logged(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    trio.start(away);
    trio.advance(Duration::from_secs(30));
    assert!(logged(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_re_replicated(&trio, leader, 10);
    assert_re_replicated(&trio, away, 10);
}

#[test]
fn consumers_are_not_redirected_to_a_corrupt_follower_needed_for_min_isr() {
    let mut trio = Trio::new(&[RACKS]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (corrupt, rack) = (followers[1], format!("r{}", followers[1]));
    trio.kill(followers[0]);
    trio.advance(Duration::from_secs(40));
    assert_eq!(read(&mut trio, leader, 12, 0, &rack).preferred_read_replica, BrokerId(corrupt));
    trio.corrupt_batch(corrupt, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert!(
        logged(&trio, corrupt, "as a follower, until another replica is in sync"),
        "{:?}",
        trio.notes
    );
    let served = read(&mut trio, leader, 12, 0, &rack);
    assert_eq!((served.preferred_read_replica, has_records(&served)), (BrokerId(-1), true));
}

/// Both ISR members are corrupt, at different offsets.
#[test]
fn two_corrupt_logs_needed_for_min_isr_lead_in_turn_until_the_third_catches_up() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (away, other) = (followers[0], followers[1]);
    trio.kill(away);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.corrupt_batch(leader, "t", 5, false);
    trio.corrupt_batch(other, "t", 6, false);
    trio.advance(Duration::from_secs(3600));
    let turns: u32 = trio
        .state(leader, "t")
        .split("in epoch ")
        .nth(1)
        .and_then(|rest| rest.split([',', ';']).next()?.parse().ok())
        .expect("an epoch");
    assert!((10..50).contains(&turns), "they lead by turns, for longer each time: {turns}");
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    trio.start(away);
    trio.advance(Duration::from_secs(1200));
    [leader, other, away].into_iter().for_each(|node| assert_re_replicated(&trio, node, 10));
}

#[test]
fn the_scrubber_finds_a_corrupt_base_offset() {
    for to in [0, 3, 6] {
        let mut trio = with_records(&[], 8);
        let leader = trio.leader("t");
        trio.corrupt_base_offset(leader, "t", 4, to);
        trio.advance(Duration::from_secs(30));
        assert!(logged(&trio, leader, "t-0 is corrupt at offset 4"), "{to}: {:?}", trio.notes);
        assert_re_replicated(&trio, leader, 8);
    }
}

#[test]
fn a_corrupt_leader_epoch_is_found_by_the_scrubber_and_never_copied() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    trio.corrupt_leader_epoch(leader, "t", 4, 16);
    ask_to_move(&mut trio, leader, "/data-0");
    assert!(
        logged(
            &trio,
            leader,
            "t-0: the move to another log directory failed, and the replica stays where it is"
        ),
        "{:?}",
        trio.notes
    );
    trio.advance(Duration::from_secs(30));
    assert!(
        logged(
            &trio,
            leader,
            "t-0 is corrupt at offset 4: the batch there has the wrong leader epoch, 16"
        ),
        "{:?}",
        trio.notes
    );
    assert_re_replicated(&trio, leader, 8);
}

#[test]
fn a_corrupt_follower_is_re_replicated() {
    let mut trio = with_records(&[], 8);
    let follower = trio.followers("t")[1];
    trio.corrupt_batch(follower, "t", 0, false);
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, follower, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_re_replicated(&trio, follower, 8);
}

#[test]
fn a_log_that_is_corrupt_at_startup_is_re_replicated() {
    let mut trio = with_records(&[], 8);
    let follower = trio.followers("t")[0];
    trio.kill(follower);
    trio.corrupt_batch(follower, "t", 2, true);
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, follower, "corrupt at offset 2"), "{:?}", trio.notes);
    assert_re_replicated(&trio, follower, 8);
}

/// Seed 302813.
#[test]
fn a_leader_without_a_log_is_replaced_if_unclean_elections_are_enabled() {
    for is_allowed in ["true", "false"] {
        let mut trio = with_replicas_off_the_controller(
            2,
            &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", is_allowed)],
        );
        let leader = trio.leader("t");
        let other =
            others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
        trio.kill(other);
        trio.advance(Duration::from_secs(20));
        trio.kill(leader);
        trio.corrupt_batch(leader, "t", 3, true);
        for node in [leader, other] {
            trio.start(node);
            trio.advance(Duration::from_secs(20));
        }
        assert_eq!(
            trio.state(other, "t").starts_with("leader"),
            is_allowed == "true",
            "{}",
            trio.state(other, "t")
        );
        assert_eq!(
            logged(&trio, leader, "t-0: deleting the corrupt local replica"),
            is_allowed == "true"
        );
    }
}

#[test]
fn a_corrupt_log_stays_in_use_until_a_complete_replica_returns() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 2, &[]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    let follower = *trio
        .followers("t")
        .iter()
        .find(|node| trio.copies(**node, "t") == 1)
        .expect("two replicas");
    trio.kill(follower);
    trio.advance(Duration::from_secs(40));
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, leader, "it stays in use"), "{:?}", trio.notes);
    assert_eq!(trio.leader("t"), leader);
    trio.start(follower);
    trio.advance(Duration::from_secs(40));
    assert!(logged(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_re_replicated(&trio, leader, 8);
}

#[test]
fn a_corrupt_log_stays_in_use_if_the_intact_replica_fails_before_the_report_arrives() {
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    trio.create("t", 2, &[]);
    let controller = controller(&trio);
    trio.ask(controller, 0, reassigned(&others(controller)));
    trio.advance(Duration::from_secs(5));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    let leader = trio.leader("t");
    let follower = others(controller).into_iter().find(|node| *node != leader).expect("one of two");
    trio.drop_requests(leader, ApiKey::AssignReplicasToDirs);
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, leader, "It will be re-replicated"), "{:?}", trio.notes);
    assert_eq!((trio.leader("t"), trio.produce("t", 1, -1)), (leader, E::NONE));
    trio.kill(follower);
    trio.advance(Duration::from_secs(40));
    trio.stop_dropping();
    trio.advance(Duration::from_secs(20));
    assert!(logged(&trio, leader, "it stays in use"), "{:?}", trio.notes);
    assert_eq!((trio.leader("t"), trio.produce("t", 1, -1)), (leader, E::NONE));
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(4, 10_000)));
    assert_eq!(answered.topics[0].partitions[0].error_code, E::NONE);
    trio.start(follower);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.ends(follower, "t"), [4, 10, 10, 10]);
    // Its corrupt batch is deleted.
    assert!(!logged(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
}

#[test]
fn the_last_copy_stays_in_use() {
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    trio.create("t", 1, &[]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    let reported: Vec<_> = trio
        .notes
        .iter()
        .filter(|(_, text)| text.contains("No other live replica has all of it"))
        .collect();
    assert_eq!(reported.len(), 1, "it is logged once, not at each check: {:?}", trio.notes);
    assert_eq!(trio.leader("t"), leader);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.bases(leader, "t").len(), 9);
}

#[test]
fn a_corrupt_log_is_discarded_if_any_replica_has_all_committed_records() {
    let mut trio = with_records(&[], 8);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    trio.kill(followers[0]);
    trio.advance(Duration::from_secs(40));
    // Two are left. When one of them is corrupt, it is re-replicated from the other.
    trio.corrupt_batch(leader, "t", 3, false);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.leader("t"), followers[1]);
    assert_re_replicated(&trio, leader, 8);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// It would wait for the controller to know its directory, but has none to report.
#[test]
fn a_discarded_log_is_re_replicated_after_its_replica_is_removed_and_added_again() {
    let mut trio = with_records(&[], 8);
    let node = trio
        .followers("t")
        .into_iter()
        .find(|node| *node != controller(&trio))
        .expect("one of two");
    // It learns that it is written off while its metadata has it in the ISR, and then applies all
    // later changes at once.
    trio.hold(node, |op| matches!(op, StoreOp::Append { .. } | StoreOp::Sync { .. }));
    trio.corrupt_batch(node, "t", 0, false);
    trio.advance(Duration::from_secs(20));
    assert!(trio.state(node, "t").starts_with("offline"), "{}", trio.state(node, "t"));
    for replicas in [&others(node)[..], &[1, 2, 3]] {
        trio.ask(controller(&trio), 0, reassigned(replicas));
        trio.advance(Duration::from_secs(1));
    }
    trio.stop_holding(node);
    trio.advance(Duration::from_secs(40));
    assert_re_replicated(&trio, node, 8);
}
