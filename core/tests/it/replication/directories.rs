//! Where replicas lie (KIP-858): directories that fill up, fail, are missing or replaced, and moves
//! between them.

use super::*;
use klamm_protocol::wire::api::assign_replicas_to_dirs as assign;
use klamm_protocol::wire::api::create_topics::CreatableReplicaAssignment;

/// The topic "t" on these nodes, of which the first is to lead.
fn create_on(trio: &mut Trio, nodes: &[i32]) {
    let broker_ids = nodes.iter().copied().map(BrokerId).collect();
    let assignments =
        vec![CreatableReplicaAssignment { partition_index: PartitionIndex(0), broker_ids }];
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments,
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() };
    assert_eq!(answer!(CreateTopics, trio.ask(1, 7, request)).topics[0].error_code, E::NONE);
    trio.pass(Duration::from_secs(2));
}

/// Else its disk might be replaced, and it lead with an empty log as the last one that did: the
/// others would be cut to that.
#[test]
fn a_leader_commits_nothing_before_the_controller_knows_where_its_log_lies() {
    let mut trio = Trio::new(&[]);
    let [leader, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.lose(leader, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[leader, follower]);
    let asked = trio.begin_produce(leader, "t", 1, -1);
    trio.pass(Duration::from_millis(500));
    assert!(trio.answer(asked).is_none());
    assert_eq!([leader, follower].map(|node| trio.ends(node, "t")), [[0, 0, 1, 1]; 2]);
    trio.lose_nothing();
    trio.pass(Duration::from_secs(40));
    [leader, follower].into_iter().for_each(|node| assert_filled(&trio, node, 1));
}

#[test]
fn nobody_follows_before_the_controller_knows_where_its_log_lies() {
    let mut trio = Trio::new(&[]);
    let [leader, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.lose(follower, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[leader, follower]);
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    trio.pass(Duration::from_secs(2));
    assert_eq!([leader, follower].map(|node| trio.ends(node, "t")), [[0, 0, 8, 8], [0; 4]]);
    trio.lose_nothing();
    trio.pass(Duration::from_secs(40));
    assert_filled(&trio, follower, 8);
}

/// A replica whose disk is full is offline, and says so once; it comes back when there is room, and
/// has all that the others have.
fn assert_comes_back(trio: &mut Trio, node: i32, ends: [i64; 4]) {
    trio.pass(Duration::from_secs(30));
    assert!(
        trio.state(node, "t").starts_with("offline: the disk is full"),
        "{}",
        trio.state(node, "t")
    );
    let told = trio
        .notes
        .iter()
        .filter(|(who, text)| *who == node && text.contains("t-0 is offline"))
        .count();
    assert_eq!(told, 1, "it is said once, not at each attempt: {:?}", trio.notes);
    let asked = trio.begin_produce(node, "t", 1, -1);
    trio.pass(Duration::from_millis(20));
    let answered = answer!(Produce, trio.answer(asked).expect("at once"));
    assert_eq!(answered.responses[0].partition_responses[0].error_code, E::KAFKA_STORAGE_ERROR);
    trio.make_room(node);
    trio.pass(Duration::from_secs(10));
    assert!(says(trio, node, "t-0 is online"), "{:?}", trio.notes);
    assert_eq!(trio.ends(node, "t"), ends);
    let leader = trio.leader("t");
    let state = trio.state(leader, "t");
    assert!(trio.isr("t").contains(&node), "it is in sync: {state}");
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// Without them a directory that does not open at the next start would have no name.
#[test]
fn the_ids_of_directories_are_written_down_once_a_full_disk_has_room() {
    let mut trio = Trio::new(&[]);
    trio.kill(1);
    trio.fill_first_disk_without(1, "directory-ids");
    trio.start(1);
    trio.pass(Duration::from_secs(10));
    assert!(!trio.is_on_first_disk(1, "directory-ids"));
    trio.make_room(1);
    trio.pass(Duration::from_secs(10));
    assert!(trio.is_on_first_disk(1, "directory-ids"));
}

/// Without it the next process would count as one that has lost something.
#[test]
fn the_broker_epoch_is_written_down_once_a_full_disk_has_room() {
    passes!("a broker saves its epoch when its disk has room again");
    let mut trio = Trio::new(&[]);
    let node = others(controller(&trio))[0];
    trio.kill(node);
    trio.fill_first_disk_without(node, "broker-epoch");
    trio.start(node);
    trio.pass(Duration::from_secs(10));
    assert!(trio.broker(node).view().broker_epoch().is_some(), "it is registered all the same");
    assert!(!trio.is_on_first_disk(node, "broker-epoch"));
    trio.make_room(node);
    trio.pass(Duration::from_secs(10));
    assert!(trio.is_on_first_disk(node, "broker-epoch"));
}

/// The controller would have it lead where it takes its place for one that can be read, and whoever
/// has everything would wait for it.
#[test]
fn a_replica_in_a_directory_that_is_missing_at_the_start_leads_nothing_whatever_was_told_of_its_place()
 {
    for (is_told, has_moved) in [(true, false), (false, false), (false, true)] {
        let mut trio = Trio::new(&[]);
        let controller = controller(&trio);
        let [leader, follower] = others(controller)[..] else { panic!("two others") };
        if !is_told && !has_moved {
            trio.lose(follower, ApiKey::AssignReplicasToDirs);
        }
        create_on(&mut trio, &[leader, follower]);
        assert_eq!(trio.produce("t", 8, if is_told || has_moved { -1 } else { 1 }), E::NONE);
        if has_moved {
            move_to(&mut trio, follower, "/data-0");
            trio.lose(follower, ApiKey::AssignReplicasToDirs);
            move_to(&mut trio, follower, "/data-1");
        }
        trio.kill(follower);
        trio.pass(Duration::from_secs(40));
        trio.lose_nothing();
        trio.start_without_topics(follower);
        trio.pass(Duration::from_secs(20));
        trio.kill(leader);
        trio.pass(Duration::from_secs(40));
        trio.start(leader);
        trio.pass(Duration::from_secs(20));
        let states = [leader, follower].map(|node| trio.state(node, "t"));
        assert!(states[0].starts_with("leader"), "told {is_told}, moved {has_moved}: {states:?}");
        assert_eq!(trio.produce("t", 1, 1), E::NONE);
        trio.kill(follower);
        trio.start(follower);
        trio.pass(Duration::from_secs(20));
        assert_filled(&trio, follower, 9);
    }
}

/// Seed 301755: the controller took the log for a new one, and nobody could lead.
#[test]
fn the_only_replica_leads_though_it_has_just_left_a_directory_that_is_missing_now() {
    let mut trio = beside_the_controller(1, &[]);
    let node = trio.leader("t");
    trio.lose(node, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, node, "/data-0");
    trio.kill(node);
    trio.lose_nothing();
    trio.start_without_topics(node);
    trio.pass(Duration::from_secs(20));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(node, "t"), [0, 9, 9, 9]);
}

#[test]
fn the_only_replica_leads_though_it_has_just_left_a_disk_that_is_replaced_now() {
    let mut trio = beside_the_controller(1, &[]);
    let node = trio.leader("t");
    trio.lose(node, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, node, "/data-0");
    trio.kill(node);
    trio.lose_nothing();
    trio.replace_disk(node);
    trio.start(node);
    trio.pass(Duration::from_secs(20));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(node, "t"), [0, 9, 9, 9]);
}

/// The controller has given it up, and the broker has yet to hear so.
#[test]
fn a_replica_without_a_log_is_filled_though_the_one_that_it_left_is_deleted_late() {
    let mut trio = beside_the_controller(2, &[]);
    let follower = trio
        .followers("t")
        .into_iter()
        .find(|node| *node != controller(&trio))
        .expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.lose(follower, ApiKey::AssignReplicasToDirs);
    trio.hold(follower, |op| matches!(op, StoreOp::Delete { .. }));
    move_to(&mut trio, follower, "/data-1");
    trio.kill(follower);
    trio.replace_disk(follower);
    trio.lose_nothing();
    trio.tamper(
        follower,
        Some(|response| {
            if let Response::AssignReplicasToDirs(answer) = response {
                answer.error_code = E::REQUEST_TIMED_OUT;
            }
        }),
    );
    trio.start(follower);
    trio.pass(Duration::from_secs(20));
    trio.let_go(follower);
    trio.tamper(follower, None);
    trio.pass(Duration::from_secs(20));
    assert_filled(&trio, follower, 8);
}

/// The controller takes it to lie where it was before, and would count on an empty log there.
#[test]
fn a_replica_that_has_just_moved_to_a_disk_that_is_replaced_is_offline_until_it_can_be_filled_anew()
{
    passes!("a replica has moved to a directory that is lost before the controller knew");
    passes!("a replica whose log is gone gets a new one");
    let mut trio = beside_the_controller(2, &[]);
    let leader = trio.leader("t");
    let follower =
        others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.lose(follower, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, follower, "/data-1");
    [follower, leader].into_iter().for_each(|node| trio.kill(node));
    trio.lose_nothing();
    trio.replace_disk(follower);
    trio.start(follower);
    trio.pass(Duration::from_secs(20));
    assert!(
        says(&trio, follower, "which was replaced before the controller learned"),
        "{:?}",
        trio.notes
    );
    assert!(trio.state(follower, "t").starts_with("offline"), "{}", trio.state(follower, "t"));
    assert_eq!(trio.copies(follower, "t"), 0);
    trio.start(leader);
    trio.pass(Duration::from_secs(20));
    assert_eq!(trio.leader("t"), leader);
    assert_filled(&trio, follower, 8);
}

#[test]
fn a_leader_whose_log_is_lost_yields_to_a_replica_that_started_uncleanly() {
    let mut trio = beside_the_controller(2, &[]);
    let leader = trio.leader("t");
    let follower =
        others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.lose(follower, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, follower, "/data-1");
    [follower, leader].into_iter().for_each(|node| trio.kill(node));
    trio.lose_nothing();
    trio.replace_disk(follower);
    trio.start(follower);
    trio.pass(Duration::from_secs(20));
    trio.corrupt_files(leader, "broker-epoch");
    trio.start(leader);
    trio.pass(Duration::from_secs(30));
    assert_eq!(trio.leader("t"), leader);
    assert_filled(&trio, follower, 8);
}

/// `emptied` is down, with its log on its second disk, but the controller has it on the first. The
/// second is replaced while `intact` is down too.
fn assert_no_empty_log_is_elected(trio: &mut Trio, intact: i32, emptied: i32) {
    passes!("a log was lost with a directory to which it was not assigned");
    trio.kill(intact);
    trio.pass(Duration::from_secs(20));
    trio.replace_disk(emptied);
    // The first process ends before it has registered, and the second one after that.
    trio.lose(emptied, ApiKey::BrokerRegistration);
    for _ in 0..2 {
        trio.start(emptied);
        trio.pass(Duration::from_secs(15));
        trio.kill(emptied);
        trio.lose_nothing();
    }
    for node in [emptied, intact] {
        trio.start(node);
        trio.pass(Duration::from_secs(20));
    }
    assert_eq!(trio.ends(intact, "t"), [0, 8, 8, 8]);
    assert_filled(trio, emptied, 8);
}

#[test]
fn a_late_directory_assignment_does_not_make_an_empty_log_complete() {
    let mut trio = beside_the_controller(2, &[]);
    let (leader, controller) = (trio.leader("t"), controller(&trio));
    let follower = others(controller).into_iter().find(|node| *node != leader).expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    let view = trio.broker(follower).view();
    let topic = view.image().topic("t").expect("it exists");
    let id = topic.partitions[&PartitionIndex(0)]
        .directory(BrokerId(follower))
        .expect("it has a replica");
    let topics = vec![assign::TopicData {
        topic_id: topic.id,
        partitions: vec![assign::PartitionData::default()],
    }];
    let late = assign::AssignReplicasToDirsRequest {
        broker_id: BrokerId(follower),
        broker_epoch: view.broker_epoch().expect("it is registered"),
        directories: vec![assign::DirectoryData { id, topics }],
    };
    move_to(&mut trio, follower, "/data-1");
    trio.kill(follower);
    trio.send_by(crate::trio::QUORUM.0, controller, 0, late, Vec::new());
    trio.pass(Duration::from_secs(1));
    assert_no_empty_log_is_elected(&mut trio, leader, follower);
}

#[test]
fn a_directory_that_the_controller_guessed_does_not_make_an_empty_log_complete() {
    let mut trio = beside_the_controller(2, &[]);
    let (leader, controller) = (trio.leader("t"), controller(&trio));
    let follower = others(controller).into_iter().find(|node| *node != leader).expect("one of two");
    trio.kill(follower);
    trio.start_without_topics(follower);
    trio.pass(Duration::from_secs(20));
    trio.kill(follower);
    for replicas in [&[leader][..], &[leader, follower]] {
        trio.ask(controller, 0, reassigned(replicas));
        trio.pass(Duration::from_secs(5));
    }
    trio.lose(follower, ApiKey::AssignReplicasToDirs);
    trio.start(follower);
    trio.pass(Duration::from_secs(20));
    assert!(trio.isr("t").contains(&follower));
    trio.kill(follower);
    assert_no_empty_log_is_elected(&mut trio, leader, follower);
}

/// Seed 406865: it was given up in favour of one that had lost its log and could not yet say so,
/// and nobody led with records ever again.
#[test]
fn a_replica_that_has_just_moved_to_a_directory_that_is_missing_counts_when_that_is_back() {
    let mut trio = beside_the_controller(2, &[("min.insync.replicas", "2")]);
    let [emptied, away] = others(controller(&trio))[..] else { panic!("two others") };
    for node in [emptied, away] {
        move_to(&mut trio, node, "/data-0");
        trio.lose(node, ApiKey::AssignReplicasToDirs);
        move_to(&mut trio, node, "/data-1");
    }
    [emptied, away].into_iter().for_each(|node| trio.kill(node));
    trio.pass(Duration::from_secs(40));
    trio.lose_nothing();
    trio.replace_disk(emptied);
    trio.start(emptied);
    trio.pass(Duration::from_secs(20));
    // Its word that it has no log must not be the first to arrive.
    trio.lose(emptied, ApiKey::AssignReplicasToDirs);
    trio.start_without_topics(away);
    trio.pass(Duration::from_secs(20));
    trio.lose_nothing();
    trio.kill(away);
    trio.start(away);
    trio.pass(Duration::from_secs(60));
    assert_eq!(trio.leader("t"), away);
    assert_filled(&trio, emptied, 8);
}

/// The copy is kept at the start, since it may be all that is left of the replica.
#[test]
fn a_replica_that_returns_gets_a_new_log_where_a_copy_of_its_old_one_was_left() {
    let mut trio = with_records(&[], 8);
    let node = others(controller(&trio))
        .into_iter()
        .find(|node| *node != trio.leader("t"))
        .expect("one of two");
    trio.hold(node, |op| matches!(op, StoreOp::Load { .. }));
    ask_to_move(&mut trio, node, "/data-0");
    assert_eq!(trio.copies(node, "t"), 2);
    trio.kill(node);
    trio.start_without_topics(node);
    trio.let_go(node);
    trio.pass(Duration::from_secs(20));
    for replicas in [&others(node)[..], &[1, 2, 3]] {
        trio.ask(controller(&trio), 0, reassigned(replicas));
        trio.pass(Duration::from_secs(20));
    }
    assert_filled(&trio, node, 8);
    trio.kill(node);
    trio.start(node);
    trio.pass(Duration::from_secs(20));
    assert_eq!(trio.copies(node, "t"), 1);
    assert_filled(&trio, node, 8);
}

/// Seed 110867 of five nodes: the controller took note of the first place when the replica had left
/// it, and its broker had forgotten that one. The disk of the second place was lost, and an empty
/// log in the first one counted as holding everything.
#[test]
fn a_replica_does_not_leave_a_place_before_the_controller_is_seen_to_know_it() {
    passes!("a move waits until the controller knows the current directory");
    let mut trio = Trio::new(&[]);
    let [node, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.lose(node, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[node, follower]);
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    ask_to_move(&mut trio, node, "/data-0");
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    trio.pass(Duration::from_secs(5));
    assert!(!says(&trio, node, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    trio.lose_nothing();
    trio.pass(Duration::from_secs(60));
    assert!(says(&trio, node, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    assert_filled(&trio, node, 16);
}

#[test]
fn a_new_log_is_made_where_the_controller_has_put_the_replica() {
    let mut trio = Trio::new(&[]);
    let node = others(controller(&trio))[1];
    trio.kill(node);
    trio.start_without_topics(node);
    trio.pass(Duration::from_secs(20));
    trio.kill(node);
    trio.pass(Duration::from_secs(40));
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    trio.start(node);
    trio.pass(Duration::from_secs(20));
    assert_filled(&trio, node, 8);
    // So it did not lie there, though that has the fewest logs.
    move_to(&mut trio, node, "/data-1");
}

#[test]
fn a_follower_that_never_rests_takes_nothing_for_a_moment_so_that_it_can_move() {
    passes!("a follower waits for the end of a move to another directory");
    let mut trio = with_records(&[], 4);
    let follower = trio.followers("t")[0];
    trio.hold(follower, |op| matches!(op, StoreOp::Load { .. }));
    ask_to_move(&mut trio, follower, "/data-0");
    // A record comes during each read of the copy.
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    let refused = (5..20).find(|offset| {
        trio.let_some_go(follower);
        assert_eq!(trio.produce("t", 1, 1), E::NONE);
        trio.ends(follower, "t")[3] == *offset
    });
    let refused = refused.expect("the copy never catches up");
    trio.let_some_go(follower);
    assert!(says(&trio, follower, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    trio.let_go(follower);
    trio.pass(Duration::from_secs(3));
    assert_filled(&trio, follower, refused + 1);
}

#[test]
fn a_log_that_there_was_no_room_to_make_is_made_when_there_is() {
    passes!("a log operation that a full disk refused is completed");
    for node in [1, 2, 3] {
        let mut trio = Trio::new(&[]);
        trio.fill_disk(node);
        trio.create("t", 3, &[]);
        assert_comes_back(&mut trio, node, [0, 0, 0, 0]);
        // It is the log that the next start finds.
        assert_eq!(trio.copies(node, "t"), 1);
        trio.kill(node);
        trio.start(node);
        trio.pass(Duration::from_secs(20));
        assert_eq!(trio.ends(node, "t"), [0, 1, 1, 1]);
    }
}

#[test]
fn a_log_that_there_was_no_room_to_cut_is_cut_when_there_is() {
    let mut trio = with_records(&[("log.dir.probation.ms", "0")], 8);
    let (former, followers) = (trio.leader("t"), trio.followers("t"));
    followers.iter().for_each(|node| trio.freeze(*node));
    assert_eq!(trio.produce("t", 2, 1), E::NONE);
    trio.kill(former);
    followers.iter().for_each(|node| trio.thaw(*node));
    trio.pass(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    trio.fill_disk(former);
    trio.start(former);
    // Of the two that only the former leader had taken, the others were about to take the first.
    assert_comes_back(&mut trio, former, [0, 10, 10, 10]);
}

#[test]
fn a_log_that_there_was_no_room_to_begin_anew_begins_anew_when_there_is() {
    let mut trio = with_records(&[("log.dir.probation.ms", "0")], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.pass(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(9, 10_000)));
    trio.fill_disk(late);
    trio.start(late);
    assert_comes_back(&mut trio, late, [9, 12, 12, 12]);
}

#[test]
fn a_disk_that_fails_takes_only_its_own_replicas_offline() {
    let mut trio = with_records(&[], 8);
    trio.create("u", 3, &[]);
    assert_eq!(trio.produce("u", 4, -1), E::NONE);
    trio.pass(Duration::from_secs(1));
    let leader = trio.leader("t");
    let of_u = [trio.ends(1, "u"), trio.ends(2, "u"), trio.ends(3, "u")];
    trio.fail_disk(leader, "t");
    trio.pass(Duration::from_secs(5));
    assert!(trio.state(leader, "t").starts_with("offline"), "{}", trio.state(leader, "t"));
    assert_ne!(trio.leader("t"), leader, "another one leads");
    let topics =
        Some(vec![MetadataRequestTopic { name: Some("t".to_owned()), ..Default::default() }]);
    for node in [1, 2, 3] {
        let told = answer!(
            Metadata,
            trio.ask(node, 12, MetadataRequest { topics: topics.clone(), ..Default::default() })
        );
        assert_eq!(
            told.topics[0].partitions[0].offline_replicas,
            [BrokerId(leader)],
            "every broker knows: {node}"
        );
    }
    assert_eq!(
        [trio.ends(1, "u"), trio.ends(2, "u"), trio.ends(3, "u")],
        of_u,
        "what lies on the other disk is served on"
    );
    assert_eq!((trio.produce("t", 2, -1), trio.produce("u", 2, -1)), (E::NONE, E::NONE));
    trio.pass(Duration::from_secs(2));
    assert_eq!(trio.ends(leader, "u"), [0, 6, 6, 6]);
}

/// Seed 5: the leader forgot what it had asked the controller for as its replica moved to another
/// directory, and no longer waited for who had been granted to join meanwhile.
#[test]
fn a_leader_that_moves_to_another_directory_remembers_what_it_asked_of_the_controller() {
    let mut trio = with_records(&[("replica.lag.time.max.ms", "3000")], 4);
    let leader = trio.leader("t");
    others(leader).into_iter().for_each(|node| trio.freeze(node));
    assert_eq!(trio.produce("t", 1, 1), E::NONE, "so that they lag");
    trio.pass(Duration::from_secs(6));
    let asked = format!("ISR [1,2,3], proposed [{leader}];");
    assert!(trio.state(leader, "t").contains(&asked), "{}", trio.state(leader, "t"));
    move_to(&mut trio, leader, "/data-0");
    assert!(trio.state(leader, "t").contains(&asked), "{}", trio.state(leader, "t"));
    others(leader).into_iter().for_each(|node| trio.thaw(node));
    trio.pass(Duration::from_secs(20));
    assert_eq!(
        (trio.produce("t", 1, -1), [1, 2, 3].map(|node| trio.ends(node, "t")[3])),
        (E::NONE, [6; 3])
    );
}
