//! Log directories (KIP-858): full, failed, missing and replaced ones, and moves between them.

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
    trio.advance(Duration::from_secs(2));
}

/// Otherwise its disk could be replaced. It would then lead with an empty log as the last known
/// leader, and the others would truncate to that.
#[test]
fn a_leader_commits_nothing_before_the_controller_knows_its_directory() {
    let mut trio = Trio::new(&[]);
    let [leader, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.drop_requests(leader, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[leader, follower]);
    let asked = trio.begin_produce(leader, "t", 1, -1);
    trio.advance(Duration::from_millis(500));
    assert!(trio.answer(asked).is_none());
    assert_eq!([leader, follower].map(|node| trio.ends(node, "t")), [[0, 0, 1, 1]; 2]);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(40));
    [leader, follower].into_iter().for_each(|node| assert_re_replicated(&trio, node, 1));
}

#[test]
fn a_follower_does_not_fetch_before_the_controller_knows_its_directory() {
    let mut trio = Trio::new(&[]);
    let [leader, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[leader, follower]);
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    trio.advance(Duration::from_secs(2));
    assert_eq!([leader, follower].map(|node| trio.ends(node, "t")), [[0, 0, 8, 8], [0; 4]]);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(40));
    assert_re_replicated(&trio, follower, 8);
}

/// A replica whose disk is full goes offline, and logs that once. It returns when there is space,
/// and catches up.
fn assert_recovers(trio: &mut Trio, node: i32, ends: [i64; 4]) {
    trio.advance(Duration::from_secs(30));
    assert!(
        trio.state(node, "t").starts_with("offline: the disk is full"),
        "{}",
        trio.state(node, "t")
    );
    let reported = trio
        .notes
        .iter()
        .filter(|(who, text)| *who == node && text.contains("t-0 is offline"))
        .count();
    assert_eq!(reported, 1, "it is logged once, not at each attempt: {:?}", trio.notes);
    let asked = trio.begin_produce(node, "t", 1, -1);
    trio.advance(Duration::from_millis(20));
    let answered = answer!(Produce, trio.answer(asked).expect("at once"));
    assert_eq!(answered.responses[0].partition_responses[0].error_code, E::KAFKA_STORAGE_ERROR);
    trio.free_space(node);
    trio.advance(Duration::from_secs(10));
    assert!(logged(trio, node, "t-0 is online"), "{:?}", trio.notes);
    assert_eq!(trio.ends(node, "t"), ends);
    let leader = trio.leader("t");
    let state = trio.state(leader, "t");
    assert!(trio.isr("t").contains(&node), "it is in sync: {state}");
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

/// Without them, a directory that fails to open at the next startup could not be identified.
#[test]
fn directory_ids_are_saved_once_a_full_disk_has_space() {
    let mut trio = Trio::new(&[]);
    trio.kill(1);
    trio.fill_first_disk_without(1, "directory-ids");
    trio.start(1);
    trio.advance(Duration::from_secs(10));
    assert!(!trio.is_on_first_disk(1, "directory-ids"));
    trio.free_space(1);
    trio.advance(Duration::from_secs(10));
    assert!(trio.is_on_first_disk(1, "directory-ids"));
}

/// Without it, the next process would be treated as having lost records.
#[test]
fn the_broker_epoch_is_saved_once_a_full_disk_has_space() {
    passes!("a broker saves its epoch when its disk has room again");
    let mut trio = Trio::new(&[]);
    let node = others(controller(&trio))[0];
    trio.kill(node);
    trio.fill_first_disk_without(node, "broker-epoch");
    trio.start(node);
    trio.advance(Duration::from_secs(10));
    assert!(trio.broker(node).view().broker_epoch().is_some(), "it is registered all the same");
    assert!(!trio.is_on_first_disk(node, "broker-epoch"));
    trio.free_space(node);
    trio.advance(Duration::from_secs(10));
    assert!(trio.is_on_first_disk(node, "broker-epoch"));
}

/// The controller would elect it if it took its directory for a readable one, and the complete
/// replica would wait for it.
#[test]
fn a_replica_in_a_missing_directory_does_not_lead_whatever_its_reported_directory() {
    for (is_reported, has_moved) in [(true, false), (false, false), (false, true)] {
        let mut trio = Trio::new(&[]);
        let controller = controller(&trio);
        let [leader, follower] = others(controller)[..] else { panic!("two others") };
        if !is_reported && !has_moved {
            trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
        }
        create_on(&mut trio, &[leader, follower]);
        assert_eq!(trio.produce("t", 8, if is_reported || has_moved { -1 } else { 1 }), E::NONE);
        if has_moved {
            move_to(&mut trio, follower, "/data-0");
            trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
            move_to(&mut trio, follower, "/data-1");
        }
        trio.kill(follower);
        trio.advance(Duration::from_secs(40));
        trio.stop_dropping();
        trio.start_without_topics(follower);
        trio.advance(Duration::from_secs(20));
        // After a crash it would wait for the missing directory, because it may be on an old copy.
        trio.stop(leader);
        trio.advance(Duration::from_secs(40));
        trio.mark_clean(leader);
        trio.start(leader);
        trio.advance(Duration::from_secs(20));
        let states = [leader, follower].map(|node| trio.state(node, "t"));
        assert!(
            states[0].starts_with("leader"),
            "reported {is_reported}, moved {has_moved}: {states:?}"
        );
        assert_eq!(trio.produce("t", 1, 1), E::NONE);
        trio.kill(follower);
        trio.start(follower);
        trio.advance(Duration::from_secs(20));
        assert_re_replicated(&trio, follower, 9);
    }
}

/// Seed 301755: the controller took the log for a new one, and no replica could lead.
#[test]
fn the_only_replica_leads_after_moving_out_of_a_directory_that_is_now_missing() {
    let mut trio = with_replicas_off_the_controller(1, &[]);
    let node = trio.leader("t");
    trio.drop_requests(node, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, node, "/data-0");
    trio.kill(node);
    trio.stop_dropping();
    trio.start_without_topics(node);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(node, "t"), [0, 9, 9, 9]);
}

#[test]
fn the_only_replica_leads_after_moving_off_a_disk_that_is_now_replaced() {
    let mut trio = with_replicas_off_the_controller(1, &[]);
    let node = trio.leader("t");
    trio.drop_requests(node, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, node, "/data-0");
    trio.kill(node);
    trio.stop_dropping();
    trio.replace_disk(node);
    trio.start(node);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(node, "t"), [0, 9, 9, 9]);
}

/// The controller has written it off, and the broker does not know that yet.
#[test]
fn a_replica_without_a_log_is_re_replicated_although_its_old_log_is_deleted_late() {
    let mut trio = with_replicas_off_the_controller(2, &[]);
    let follower = trio
        .followers("t")
        .into_iter()
        .find(|node| *node != controller(&trio))
        .expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
    trio.hold(follower, |op| matches!(op, StoreOp::Delete { .. }));
    move_to(&mut trio, follower, "/data-1");
    trio.kill(follower);
    trio.replace_disk(follower);
    trio.stop_dropping();
    trio.tamper(
        follower,
        Some(|response| {
            if let Response::AssignReplicasToDirs(answer) = response {
                answer.error_code = E::REQUEST_TIMED_OUT;
            }
        }),
    );
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    trio.stop_holding(follower);
    trio.tamper(follower, None);
    trio.advance(Duration::from_secs(20));
    assert_re_replicated(&trio, follower, 8);
}

/// The controller still has its previous directory, and would rely on an empty log there.
#[test]
fn a_replica_moved_to_a_replaced_disk_is_offline_until_it_can_be_re_replicated() {
    passes!("a replica has moved to a directory that is lost before the controller knew");
    passes!("a replica whose log is gone gets a new one");
    let mut trio = with_replicas_off_the_controller(2, &[]);
    let leader = trio.leader("t");
    let follower =
        others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, follower, "/data-1");
    [follower, leader].into_iter().for_each(|node| trio.kill(node));
    trio.stop_dropping();
    trio.replace_disk(follower);
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    assert!(
        logged(&trio, follower, "which was replaced before the controller learned"),
        "{:?}",
        trio.notes
    );
    assert!(trio.state(follower, "t").starts_with("offline"), "{}", trio.state(follower, "t"));
    assert_eq!(trio.copies(follower, "t"), 0);
    trio.start(leader);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.leader("t"), leader);
    assert_re_replicated(&trio, follower, 8);
}

#[test]
fn a_leader_whose_log_is_lost_yields_to_a_replica_that_started_uncleanly() {
    let mut trio = with_replicas_off_the_controller(2, &[]);
    let leader = trio.leader("t");
    let follower =
        others(controller(&trio)).into_iter().find(|node| *node != leader).expect("one of two");
    move_to(&mut trio, follower, "/data-0");
    trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
    move_to(&mut trio, follower, "/data-1");
    [follower, leader].into_iter().for_each(|node| trio.kill(node));
    trio.stop_dropping();
    trio.replace_disk(follower);
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    trio.corrupt_files(leader, "broker-epoch");
    trio.start(leader);
    trio.advance(Duration::from_secs(30));
    assert_eq!(trio.leader("t"), leader);
    assert_re_replicated(&trio, follower, 8);
}

/// `emptied` is down, with its log on its second disk, but the controller has it on the first. The
/// second is replaced while `intact` is down too.
fn assert_no_empty_log_is_elected(trio: &mut Trio, intact: i32, emptied: i32) {
    passes!("a log was lost with a directory to which it was not assigned");
    trio.kill(intact);
    trio.advance(Duration::from_secs(20));
    trio.replace_disk(emptied);
    // The first process ends before it has registered, and the second one after that.
    trio.drop_requests(emptied, ApiKey::BrokerRegistration);
    for _ in 0..2 {
        trio.start(emptied);
        trio.advance(Duration::from_secs(15));
        trio.kill(emptied);
        trio.stop_dropping();
    }
    for node in [emptied, intact] {
        trio.start(node);
        trio.advance(Duration::from_secs(20));
    }
    assert_eq!(trio.ends(intact, "t"), [0, 8, 8, 8]);
    assert_re_replicated(trio, emptied, 8);
}

#[test]
fn a_late_directory_assignment_does_not_make_an_empty_log_complete() {
    let mut trio = with_replicas_off_the_controller(2, &[]);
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
    trio.advance(Duration::from_secs(1));
    assert_no_empty_log_is_elected(&mut trio, leader, follower);
}

#[test]
fn a_directory_that_the_controller_guessed_does_not_make_an_empty_log_complete() {
    let mut trio = with_replicas_off_the_controller(2, &[]);
    let (leader, controller) = (trio.leader("t"), controller(&trio));
    let follower = others(controller).into_iter().find(|node| *node != leader).expect("one of two");
    trio.kill(follower);
    trio.start_without_topics(follower);
    trio.advance(Duration::from_secs(20));
    trio.kill(follower);
    for replicas in [&[leader][..], &[leader, follower]] {
        trio.ask(controller, 0, reassigned(replicas));
        trio.advance(Duration::from_secs(5));
    }
    trio.drop_requests(follower, ApiKey::AssignReplicasToDirs);
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    assert!(trio.isr("t").contains(&follower));
    trio.kill(follower);
    assert_no_empty_log_is_elected(&mut trio, leader, follower);
}

/// Seed 406865: it was discarded in favor of a replica that had lost its log but not reported that
/// yet, so no replica with records led again.
#[test]
fn a_replica_moved_to_a_missing_directory_is_valid_when_the_directory_returns() {
    let mut trio = with_replicas_off_the_controller(2, &[("min.insync.replicas", "2")]);
    let [emptied, away] = others(controller(&trio))[..] else { panic!("two others") };
    for node in [emptied, away] {
        move_to(&mut trio, node, "/data-0");
        trio.drop_requests(node, ApiKey::AssignReplicasToDirs);
        move_to(&mut trio, node, "/data-1");
    }
    [emptied, away].into_iter().for_each(|node| trio.kill(node));
    trio.advance(Duration::from_secs(40));
    trio.stop_dropping();
    trio.replace_disk(emptied);
    trio.start(emptied);
    trio.advance(Duration::from_secs(20));
    // Its report that it has no log must not arrive first.
    trio.drop_requests(emptied, ApiKey::AssignReplicasToDirs);
    trio.start_without_topics(away);
    trio.advance(Duration::from_secs(20));
    trio.stop_dropping();
    trio.kill(away);
    trio.start(away);
    trio.advance(Duration::from_secs(60));
    assert_eq!(trio.leader("t"), away);
    assert_re_replicated(&trio, emptied, 8);
}

/// The copy is kept at the start, since it may be all that is left of the replica.
#[test]
fn a_replica_reassigned_back_gets_a_new_log_despite_a_leftover_future_log() {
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
    trio.stop_holding(node);
    trio.advance(Duration::from_secs(20));
    for replicas in [&others(node)[..], &[1, 2, 3]] {
        trio.ask(controller(&trio), 0, reassigned(replicas));
        trio.advance(Duration::from_secs(20));
    }
    assert_re_replicated(&trio, node, 8);
    trio.kill(node);
    trio.start(node);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.copies(node, "t"), 1);
    assert_re_replicated(&trio, node, 8);
}

/// Seed 110867 of five nodes: the controller recorded the first directory after the replica had
/// left it and its broker had forgotten it. The second disk was lost, and an empty log in the first
/// directory counted as complete.
#[test]
fn a_move_waits_until_the_metadata_has_the_current_directory() {
    passes!("a move waits until the controller knows the current directory");
    let mut trio = Trio::new(&[]);
    let [node, follower] = others(controller(&trio))[..] else { panic!("two others") };
    trio.drop_requests(node, ApiKey::AssignReplicasToDirs);
    create_on(&mut trio, &[node, follower]);
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    ask_to_move(&mut trio, node, "/data-0");
    assert_eq!(trio.produce("t", 8, 1), E::NONE);
    trio.advance(Duration::from_secs(5));
    assert!(!logged(&trio, node, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(60));
    assert!(logged(&trio, node, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    assert_re_replicated(&trio, node, 16);
}

#[test]
fn a_new_log_is_created_in_its_assigned_directory() {
    let mut trio = Trio::new(&[]);
    let node = others(controller(&trio))[1];
    trio.kill(node);
    trio.start_without_topics(node);
    trio.advance(Duration::from_secs(20));
    trio.kill(node);
    trio.advance(Duration::from_secs(40));
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    trio.start(node);
    trio.advance(Duration::from_secs(20));
    assert_re_replicated(&trio, node, 8);
    // So it was not created there, although that directory has the fewest logs.
    move_to(&mut trio, node, "/data-1");
}

#[test]
fn a_busy_follower_pauses_its_appends_to_complete_a_move() {
    passes!("a follower waits for the end of a move to another directory");
    let mut trio = with_records(&[], 4);
    let follower = trio.followers("t")[0];
    trio.hold(follower, |op| matches!(op, StoreOp::Load { .. }));
    ask_to_move(&mut trio, follower, "/data-0");
    // A record comes during each read of the copy.
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    let refused = (5..20).find(|offset| {
        trio.release_held(follower);
        assert_eq!(trio.produce("t", 1, 1), E::NONE);
        trio.ends(follower, "t")[3] == *offset
    });
    let refused = refused.expect("the copy never catches up");
    trio.release_held(follower);
    assert!(logged(&trio, follower, "t-0: moved to log directory /data-0"), "{:?}", trio.notes);
    trio.stop_holding(follower);
    trio.advance(Duration::from_secs(3));
    assert_re_replicated(&trio, follower, refused + 1);
}

#[test]
fn a_creation_refused_by_a_full_disk_completes_when_there_is_space() {
    passes!("a log operation that a full disk refused is completed");
    for node in [1, 2, 3] {
        let mut trio = Trio::new(&[]);
        trio.fill_disk(node);
        trio.create("t", 3, &[]);
        assert_recovers(&mut trio, node, [0, 0, 0, 0]);
        // It is the log that the next start finds.
        assert_eq!(trio.copies(node, "t"), 1);
        trio.kill(node);
        trio.start(node);
        trio.advance(Duration::from_secs(20));
        assert_eq!(trio.ends(node, "t"), [0, 1, 1, 1]);
    }
}

#[test]
fn a_truncation_refused_by_a_full_disk_completes_when_there_is_space() {
    let mut trio = with_records(&[("log.dir.probation.ms", "0")], 8);
    let (former, followers) = (trio.leader("t"), trio.followers("t"));
    followers.iter().for_each(|node| trio.freeze(*node));
    assert_eq!(trio.produce("t", 2, 1), E::NONE);
    trio.kill(former);
    followers.iter().for_each(|node| trio.thaw(*node));
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    trio.fill_disk(former);
    trio.start(former);
    // Only the former leader had these two records, and the others were about to append the first.
    assert_recovers(&mut trio, former, [0, 10, 10, 10]);
}

#[test]
fn a_log_restart_refused_by_a_full_disk_completes_when_there_is_space() {
    let mut trio = with_records(&[("log.dir.probation.ms", "0")], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(9, 10_000)));
    trio.fill_disk(late);
    trio.start(late);
    assert_recovers(&mut trio, late, [9, 12, 12, 12]);
}

#[test]
fn a_disk_that_fails_takes_only_its_own_replicas_offline() {
    let mut trio = with_records(&[], 8);
    trio.create("u", 3, &[]);
    assert_eq!(trio.produce("u", 4, -1), E::NONE);
    trio.advance(Duration::from_secs(1));
    let leader = trio.leader("t");
    let of_u = [trio.ends(1, "u"), trio.ends(2, "u"), trio.ends(3, "u")];
    trio.fail_disk(leader, "t");
    trio.advance(Duration::from_secs(5));
    assert!(trio.state(leader, "t").starts_with("offline"), "{}", trio.state(leader, "t"));
    assert_ne!(trio.leader("t"), leader, "another one leads");
    let topics =
        Some(vec![MetadataRequestTopic { name: Some("t".to_owned()), ..Default::default() }]);
    for node in [1, 2, 3] {
        let reported = answer!(
            Metadata,
            trio.ask(node, 12, MetadataRequest { topics: topics.clone(), ..Default::default() })
        );
        assert_eq!(
            reported.topics[0].partitions[0].offline_replicas,
            [BrokerId(leader)],
            "every broker knows: {node}"
        );
    }
    assert_eq!(
        [trio.ends(1, "u"), trio.ends(2, "u"), trio.ends(3, "u")],
        of_u,
        "replicas on the other disk are still served"
    );
    assert_eq!((trio.produce("t", 2, -1), trio.produce("u", 2, -1)), (E::NONE, E::NONE));
    trio.advance(Duration::from_secs(2));
    assert_eq!(trio.ends(leader, "u"), [0, 6, 6, 6]);
}

/// Seed 5: the leader forgot its pending ISR change when its replica moved to another directory,
/// and no longer waited for the follower that had joined meanwhile.
#[test]
fn a_leader_keeps_its_pending_isr_change_across_a_move() {
    let mut trio = with_records(&[("replica.lag.time.max.ms", "3000")], 4);
    let leader = trio.leader("t");
    others(leader).into_iter().for_each(|node| trio.freeze(node));
    assert_eq!(trio.produce("t", 1, 1), E::NONE, "so that they lag");
    trio.advance(Duration::from_secs(6));
    let asked = format!("ISR [1,2,3], proposed [{leader}];");
    assert!(trio.state(leader, "t").contains(&asked), "{}", trio.state(leader, "t"));
    move_to(&mut trio, leader, "/data-0");
    assert!(trio.state(leader, "t").contains(&asked), "{}", trio.state(leader, "t"));
    others(leader).into_iter().for_each(|node| trio.thaw(node));
    trio.advance(Duration::from_secs(20));
    assert_eq!(
        (trio.produce("t", 1, -1), [1, 2, 3].map(|node| trio.ends(node, "t")[3])),
        (E::NONE, [6; 3])
    );
}
