//! A replica that may have the last good copy of its records or producers.

use crate::broker::fixture::{
    BROKER_EPOCH, CONTROLLER, Fixture, ME, PEER, T0, batch, catches, config, config_with_dirs,
    corrupt_at, dir_id, found_log, partition, recovered, registration, reopened, topic,
    topic_config,
};
use klamm_log::log::Recovered;
use klamm_log::log::producers::SNAPSHOTS_LOST;
use klamm_log::log::repair::marker_path;
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_metadata::controller::{Record, directory};
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, DirId, Offset, Uuid};
use klamm_protocol::passes;
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::api::assign_replicas_to_dirs::{
    AssignReplicasToDirsResponse, DirectoryResult, PartitionResult, TopicResult,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use klamm_protocol::wire::records::metadata::RegisterBrokerRecord;

fn is_reopen(op: &StoreOp) -> bool {
    matches!(op, StoreOp::Reopen { .. })
}

fn ending_at(end: i64) -> Recovered {
    Recovered { end: Offset(end), ..Recovered::empty() }
}

fn written_off(isr: &[BrokerId], epoch: i32) -> Record {
    let Record::Partition(mut record) = partition(T0, &[ME, PEER], isr, epoch) else {
        unreachable!()
    };
    record.directories[0] = directory::LOST;
    Record::Partition(record)
}

/// Answers the assignment that was reported, with `error` for `LOST`. Returns its directories.
fn answer_assignment(f: &mut Fixture, error: ErrorCode) -> Vec<Uuid> {
    let assignment = |(call, request)| {
        if let Request::AssignReplicasToDirs(it) = request { Some((call, it)) } else { None }
    };
    let Some((call, request)) = f.calls().into_iter().find_map(assignment) else {
        return Vec::new();
    };
    let dirs: Vec<Uuid> = request.directories.iter().map(|dir| dir.id).collect();
    let result = |id: &Uuid| {
        let error_code = if *id == directory::LOST { error } else { ErrorCode::NONE };
        let partitions = vec![PartitionResult { partition_index: T0.index, error_code }];
        DirectoryResult { id: *id, topics: vec![TopicResult { topic_id: T0.topic, partitions }] }
    };
    let response = AssignReplicasToDirsResponse {
        directories: dirs.iter().map(result).collect(),
        ..Default::default()
    };
    f.replicas.on_response(&mut f.cx, &f.image, call, Ok(response.into()));
    dirs
}

fn fence_peer(f: &mut Fixture) {
    let Record::RegisterBroker(peer) = registration(PEER, Uuid::ZERO) else { unreachable!() };
    f.image.replay(&Record::RegisterBroker(RegisterBrokerRecord { fenced: true, ..peer })).unwrap();
}

/// A follower that has found its log corrupt, and has reported that.
fn corrupt_follower() -> Fixture {
    let mut f = Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(ending_at(5)))], &[]))
        .running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER, ME], 0)]);
    f.replicas.on_read_fault(&mut f.cx, &f.image, T0, &corrupt_at(0));
    f.replicas.on_peer_seen(&mut f.cx, &f.image, T0, PEER);
    f
}

#[test]
fn a_log_stays_online_if_the_controller_accepts_only_that_it_is_kept() {
    let mut f = corrupt_follower();
    assert_eq!(
        answer_assignment(&mut f, ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE),
        [directory::LOST, directory::KEPT]
    );
    assert!(f.replicas.log(T0).is_some());
}

#[test]
fn a_written_off_log_goes_back_in_use_when_no_other_replica_is_left() {
    let mut f = corrupt_follower();
    answer_assignment(&mut f, ErrorCode::NONE);
    f.apply([written_off(&[PEER], 1)]);
    f.apply([written_off(&[], 2)]);
    assert!(f.replicas.log(T0).is_none());
    f.complete(|op| matches!(op, StoreOp::Sync { .. }), Ok(Stored::Synced { end: Offset(5) }));
    assert_eq!(answer_assignment(&mut f, ErrorCode::NONE), [directory::KEPT, dir_id(0)]);
    f.apply([partition(T0, &[ME, PEER], &[ME], 3)]);
    assert_eq!(f.replicas.leader(T0).map(|leader| leader.log.end()), Some(Offset(5)));
    assert!(f.replicas.states.is_corrupt(T0));
}

#[test]
fn a_written_off_log_is_available_for_an_unclean_election_while_an_eligible_replica_is_down() {
    let mut f = corrupt_follower();
    answer_assignment(&mut f, ErrorCode::NONE);
    f.apply([written_off(&[PEER], 1)]);
    f.complete(|op| matches!(op, StoreOp::Sync { .. }), Ok(Stored::Synced { end: Offset(5) }));
    let Record::Partition(mut record) = written_off(&[], 2) else { unreachable!() };
    record.eligible_leader_replicas = Some(vec![PEER]);
    fence_peer(&mut f);
    f.apply([Record::Partition(record)]);
    assert_eq!(answer_assignment(&mut f, ErrorCode::NONE), [directory::KEPT, dir_id(0)]);
}

/// A replica with the marker of a repair, in a partition that has no leader.
fn repaired() -> Fixture {
    let found = recovered(vec![found_log("t-0", Ok(ending_at(5)))], &[(&marker_path("t-0"), b"")]);
    let mut f = Fixture::new(config_with_dirs(2, &[]), found).running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[], 0)]);
    assert!(f.replicas.log(T0).is_some() && f.op(removes_marker).is_none());
    f
}

fn removes_marker(op: &StoreOp) -> bool {
    matches!(op, StoreOp::Remove { name, .. } if *name == marker_path("t-0"))
}

#[test]
fn a_repaired_log_is_replaced_if_another_replica_is_elected() {
    let mut f = repaired();
    f.apply([partition(T0, &[ME, PEER], &[PEER], 1)]);
    assert_eq!(f.replicas.follower(T0).map(|it| it.leader), Some(None));
    assert_eq!(answer_assignment(&mut f, ErrorCode::NONE), [directory::LOST, directory::KEPT]);
    assert!(f.replicas.log(T0).is_none());
    let (probe, _) = f
        .calls()
        .into_iter()
        .rfind(|(_, request)| matches!(request, Request::ListOffsets(_)))
        .unwrap();
    let partitions = vec![ListOffsetsPartitionResponse { offset: Offset(0), ..Default::default() }];
    let response = ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse { name: "t".to_owned(), partitions }],
        ..Default::default()
    };
    f.replicas.on_response(&mut f.cx, &f.image, probe, Ok(response.into()));
    assert!(f.op(removes_marker).is_none());
    f.complete(|op| matches!(op, StoreOp::Restart { .. }), reopened(Recovered::empty()));
    assert!(f.op(removes_marker).is_some());
    assert_eq!(
        f.replicas.follower(T0).map(|it| (it.leader, it.log.end())),
        Some((Some(PEER), Offset::ZERO))
    );
}

#[test]
fn a_move_of_a_repaired_log_waits_for_the_election() {
    let mut f = repaired();
    f.replicas.move_replica(&mut f.cx, &f.image, "t", T0.index, DirId(1)).unwrap();
    let is_copying = |f: &mut Fixture| f.op(|op| matches!(op, StoreOp::Load { .. })).is_some();
    while f.flush_one() {
        assert!(!is_copying(&mut f));
    }
    f.apply([partition(T0, &[ME, PEER], &[ME], 1)]);
    f.replicas.resume_moves(&mut f.cx, &f.image);
    assert!(is_copying(&mut f));
}

#[test]
fn a_repaired_log_that_has_led_follows_like_any_other() {
    let mut f = repaired();
    f.apply([partition(T0, &[ME, PEER], &[ME], 1)]);
    assert!(f.replicas.leader(T0).is_some() && f.op(removes_marker).is_some());
    f.apply([partition(T0, &[ME, PEER], &[PEER], 2)]);
    assert_eq!(
        f.replicas.follower(T0).map(|it| (it.leader, it.log.end())),
        Some((Some(PEER), Offset(5)))
    );
}

#[test]
fn the_mutant_that_gives_it_up_for_good_is_caught() {
    catches(
        Mutation::WrittenOffForGood,
        a_written_off_log_goes_back_in_use_when_no_other_replica_is_left,
    );
}

#[test]
fn a_page_cache_leader_below_its_minimum_syncs_before_another_replica_may_discard_its_log() {
    let is_sync = |op: &StoreOp| matches!(op, StoreOp::Sync { .. });
    let mut f =
        Fixture::new(config(&[("log.durability", "page-cache")]), recovered(Vec::new(), &[]))
            .running();
    f.apply([
        topic("t"),
        topic_config("t", "min.insync.replicas", "2"),
        partition(T0, &[ME, PEER, CONTROLLER], &[ME, PEER], 0),
    ]);
    f.flush();
    f.replicas.append(&mut f.cx, T0, &batch(0, 0)).unwrap();
    assert!(f.op(is_sync).is_none());
    f.flush();
    f.peer_fetches(1);
    let waits = |f: &Fixture, replica| f.replicas.awaits_sync_for(&f.image, T0, replica);
    assert!(
        !waits(&f, (CONTROLLER, BROKER_EPOCH))
            && !waits(&f, (PEER, BROKER_EPOCH))
            && waits(&f, (PEER, BROKER_EPOCH + 1))
    );
    f.apply([partition(T0, &[ME, PEER, CONTROLLER], &[ME], 1)]);
    assert!(waits(&f, (PEER, -1)));
    f.flush();
    assert!(!waits(&f, (PEER, -1)) && f.replicas.log(T0).unwrap().synced() == Offset(1));
}

#[test]
fn a_log_without_producer_snapshots_is_replaced_unless_it_is_the_last_one() {
    let lost = StoreFault::Damaged { at: Offset(2), why: SNAPSHOTS_LOST.to_owned() };
    let mut f =
        Fixture::new(config(&[]), recovered(vec![found_log("t-0", Err(lost))], &[])).running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER], 0)]);
    assert_eq!(answer_assignment(&mut f, ErrorCode::NONE), [directory::LOST, directory::KEPT]);
    assert!(f.op(is_reopen).is_none());
    f.apply([written_off(&[], 1)]);
    f.complete(is_reopen, reopened(ending_at(5)));
    assert!(f.replicas.log(T0).is_some());
}

#[test]
fn a_leader_without_producer_snapshots_neither_waits_for_a_dead_replica_nor_yields_to_an_incomplete_one()
 {
    passes!("the last replica is opened without its producer snapshots");
    let lost = StoreFault::Damaged { at: Offset(2), why: SNAPSHOTS_LOST.to_owned() };
    let mut f =
        Fixture::new(config(&[]), recovered(vec![found_log("t-0", Err(lost))], &[])).running();
    let Record::Partition(mut record) = partition(T0, &[ME, PEER, CONTROLLER], &[ME], 0) else {
        unreachable!()
    };
    record.eligible_leader_replicas = Some(vec![PEER]);
    f.apply([
        topic("t"),
        topic_config("t", "unclean.leader.election.enable", "true"),
        Record::Partition(record),
    ]);
    fence_peer(&mut f);
    assert_eq!(
        answer_assignment(&mut f, ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE),
        [directory::LOST, directory::KEPT]
    );
    f.complete(is_reopen, reopened(ending_at(5)));
    assert!(f.replicas.leader(T0).is_some());
}
