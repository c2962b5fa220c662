//! Logs that rot: which copy is given up and filled anew, and which stays in use.

use super::*;

#[test]
fn a_leader_whose_log_rots_gives_up_and_is_filled_anew() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, leader, "t-0 is corrupt at offset 3"), "{:?}", trio.notes);
    assert_ne!(trio.leader("t"), leader);
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    trio.pass(Duration::from_secs(2));
    assert_filled(&trio, leader, 10);
    // It counts again: with one of the others gone, two are in sync.
    let other = *trio.followers("t").iter().find(|node| **node != leader).expect("two followers");
    trio.kill(other);
    trio.pass(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// Seed 975 on madsim: a read failed while the only other replica had lost its disk, and was still
/// in the ISR.
#[test]
fn a_damaged_log_is_not_given_up_for_replicas_that_are_silent() {
    for leads in [true, false] {
        let mut trio = Trio::new(&[]);
        trio.keep_nothing_in_memory();
        trio.create("t", 3, &[]);
        assert_eq!(trio.produce("t", 8, -1), E::NONE);
        trio.pass(Duration::from_secs(2));
        let followers = trio.followers("t");
        let damaged = if leads { trio.leader("t") } else { followers[0] };
        followers.iter().for_each(|node| trio.starve(*node, true));
        trio.pass(Duration::from_secs(1));
        trio.rot(damaged, "t", 3, false);
        assert_eq!(read(&mut trio, damaged, 12, 0, "").error_code, E::KAFKA_STORAGE_ERROR);
        trio.pass(Duration::from_secs(3));
        assert!(!says(&trio, damaged, "deleting the corrupt local replica"), "{:?}", trio.notes);
        followers.iter().for_each(|node| trio.starve(*node, false));
        trio.pass(Duration::from_secs(3));
        assert!(says(&trio, damaged, "deleting the corrupt local replica"), "{:?}", trio.notes);
        assert_filled(&trio, damaged, 8);
    }
}

#[test]
fn a_damaged_log_that_the_minimum_needs_is_given_up_when_another_one_is_back() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (away, other) = (followers[0], followers[1]);
    trio.kill(away);
    trio.pass(Duration::from_secs(40));
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert!(
        says(&trio, leader, "as a follower, until another replica is in sync"),
        "{:?}",
        trio.notes
    );
    assert_eq!(trio.leader("t"), other);
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    assert!(!says(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    trio.start(away);
    trio.pass(Duration::from_secs(30));
    assert!(says(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_filled(&trio, leader, 10);
    assert_filled(&trio, away, 10);
}

#[test]
fn consumers_are_not_redirected_to_a_corrupt_follower_that_the_minimum_needs() {
    let mut trio = Trio::new(&[RACKS]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (corrupt, rack) = (followers[1], format!("r{}", followers[1]));
    trio.kill(followers[0]);
    trio.pass(Duration::from_secs(40));
    assert_eq!(read(&mut trio, leader, 12, 0, &rack).preferred_read_replica, BrokerId(corrupt));
    trio.rot(corrupt, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert!(
        says(&trio, corrupt, "as a follower, until another replica is in sync"),
        "{:?}",
        trio.notes
    );
    let served = read(&mut trio, leader, 12, 0, &rack);
    assert_eq!((served.preferred_read_replica, has_records(&served)), (BrokerId(-1), true));
}

/// Neither of the two that are in sync can be read from end to end, and each can read what the
/// other one cannot.
#[test]
fn two_damaged_logs_that_the_minimum_needs_lead_by_turns_until_the_third_has_everything() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "2")]);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (away, other) = (followers[0], followers[1]);
    trio.kill(away);
    trio.pass(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.rot(leader, "t", 5, false);
    trio.rot(other, "t", 6, false);
    trio.pass(Duration::from_secs(3600));
    let turns: u32 = trio
        .state(leader, "t")
        .split("in epoch ")
        .nth(1)
        .and_then(|rest| rest.split([',', ';']).next()?.parse().ok())
        .expect("an epoch");
    assert!((10..50).contains(&turns), "they lead by turns, for longer each time: {turns}");
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    trio.start(away);
    trio.pass(Duration::from_secs(1200));
    [leader, other, away].into_iter().for_each(|node| assert_filled(&trio, node, 10));
}

#[test]
fn a_batch_whose_offset_rots_is_found_by_the_scrub() {
    for to in [0, 3, 6] {
        let mut trio = with_records(&[], 8);
        let leader = trio.leader("t");
        trio.displace(leader, "t", 4, to);
        trio.pass(Duration::from_secs(30));
        assert!(says(&trio, leader, "t-0 is corrupt at offset 4"), "{to}: {:?}", trio.notes);
        assert_filled(&trio, leader, 8);
    }
}

#[test]
fn a_batch_whose_epoch_rots_is_found_by_the_scrub_and_goes_into_no_copy() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    trio.misname(leader, "t", 4, 16);
    ask_to_move(&mut trio, leader, "/data-0");
    assert!(
        says(
            &trio,
            leader,
            "t-0: the move to another log directory failed, and the replica stays where it is"
        ),
        "{:?}",
        trio.notes
    );
    trio.pass(Duration::from_secs(30));
    assert!(
        says(
            &trio,
            leader,
            "t-0 is corrupt at offset 4: the batch there has the wrong leader epoch, 16"
        ),
        "{:?}",
        trio.notes
    );
    assert_filled(&trio, leader, 8);
}

#[test]
fn a_follower_whose_log_rots_is_filled_anew() {
    let mut trio = with_records(&[], 8);
    let follower = trio.followers("t")[1];
    trio.rot(follower, "t", 0, false);
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, follower, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_filled(&trio, follower, 8);
}

#[test]
fn a_log_that_is_found_damaged_at_the_start_is_filled_anew() {
    let mut trio = with_records(&[], 8);
    let follower = trio.followers("t")[0];
    trio.kill(follower);
    trio.rot(follower, "t", 2, true);
    trio.start(follower);
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, follower, "corrupt at offset 2"), "{:?}", trio.notes);
    assert_filled(&trio, follower, 8);
}

/// Seed 302813.
#[test]
fn a_leader_without_a_log_makes_way_where_unclean_elections_are_allowed() {
    for is_allowed in ["true", "false"] {
        let mut trio = beside_the_controller(
            2,
            &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", is_allowed)],
        );
        let leader = trio.leader("t");
        let other =
            others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
        trio.kill(other);
        trio.pass(Duration::from_secs(20));
        trio.kill(leader);
        trio.rot(leader, "t", 3, true);
        for node in [leader, other] {
            trio.start(node);
            trio.pass(Duration::from_secs(20));
        }
        assert_eq!(
            trio.state(other, "t").starts_with("leader"),
            is_allowed == "true",
            "{}",
            trio.state(other, "t")
        );
        assert_eq!(
            says(&trio, leader, "t-0: deleting the corrupt local replica"),
            is_allowed == "true"
        );
    }
}

#[test]
fn a_log_that_rots_stays_in_use_until_another_one_that_has_everything_is_back() {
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
    trio.pass(Duration::from_secs(40));
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, leader, "it stays in use"), "{:?}", trio.notes);
    assert_eq!(trio.leader("t"), leader);
    trio.start(follower);
    trio.pass(Duration::from_secs(40));
    assert!(says(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
    assert_filled(&trio, leader, 8);
}

#[test]
fn a_bad_copy_stays_in_use_where_the_good_one_is_gone_before_the_controller_hears_of_it() {
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    trio.create("t", 2, &[]);
    let controller = controller(&trio);
    trio.ask(controller, 0, reassigned(&others(controller)));
    trio.pass(Duration::from_secs(5));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    trio.pass(Duration::from_secs(2));
    let leader = trio.leader("t");
    let follower = others(controller).into_iter().find(|node| *node != leader).expect("one of two");
    trio.lose(leader, ApiKey::AssignReplicasToDirs);
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, leader, "It will be re-replicated"), "{:?}", trio.notes);
    assert_eq!((trio.leader("t"), trio.produce("t", 1, -1)), (leader, E::NONE));
    trio.kill(follower);
    trio.pass(Duration::from_secs(40));
    trio.lose_nothing();
    trio.pass(Duration::from_secs(20));
    assert!(says(&trio, leader, "it stays in use"), "{:?}", trio.notes);
    assert_eq!((trio.leader("t"), trio.produce("t", 1, -1)), (leader, E::NONE));
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(4, 10_000)));
    assert_eq!(answered.topics[0].partitions[0].error_code, E::NONE);
    trio.start(follower);
    trio.pass(Duration::from_secs(40));
    assert_eq!(trio.ends(follower, "t"), [4, 10, 10, 10]);
    // What was bad in it is deleted.
    assert!(!says(&trio, leader, "deleting the corrupt local replica"), "{:?}", trio.notes);
}

#[test]
fn the_last_copy_stays_in_use() {
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    trio.create("t", 1, &[]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    let told: Vec<_> = trio
        .notes
        .iter()
        .filter(|(_, text)| text.contains("No other live replica has all of it"))
        .collect();
    assert_eq!(told.len(), 1, "it is said once, not at each look: {:?}", trio.notes);
    assert_eq!(trio.leader("t"), leader);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.bases(leader, "t").len(), 9);
}

#[test]
fn whoever_holds_all_that_is_committed_is_enough_to_give_up_a_bad_copy() {
    let mut trio = with_records(&[], 8);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    trio.kill(followers[0]);
    trio.pass(Duration::from_secs(40));
    // Two are left. When one of them rots, the other leads alone, and fills it.
    trio.rot(leader, "t", 3, false);
    trio.pass(Duration::from_secs(20));
    assert_eq!(trio.leader("t"), followers[1]);
    assert_filled(&trio, leader, 8);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// It would wait for the controller to know its place, and has none to tell.
#[test]
fn a_log_that_was_given_up_is_filled_anew_though_its_replica_has_left_and_come_back_meanwhile() {
    let mut trio = with_records(&[], 8);
    let node = trio
        .followers("t")
        .into_iter()
        .find(|node| *node != controller(&trio))
        .expect("one of two");
    // It hears that it is given up while its metadata has it in sync, and of all that follows at
    // once.
    trio.hold(node, |op| matches!(op, StoreOp::Append { .. } | StoreOp::Sync { .. }));
    trio.rot(node, "t", 0, false);
    trio.pass(Duration::from_secs(20));
    assert!(trio.state(node, "t").starts_with("offline"), "{}", trio.state(node, "t"));
    for replicas in [&others(node)[..], &[1, 2, 3]] {
        trio.ask(controller(&trio), 0, reassigned(replicas));
        trio.pass(Duration::from_secs(1));
    }
    trio.let_go(node);
    trio.pass(Duration::from_secs(40));
    assert_filled(&trio, node, 8);
}
