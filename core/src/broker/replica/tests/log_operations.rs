//! Store operations and faults, and the states that they lead to.

use crate::broker::RecoveredNode;
use crate::broker::fixture::{
    Fixture, ME, PEER, T0, batch, config, config_with_dirs, corrupt_at, found_log, partition,
    recovered, reopened, topic,
};
use crate::broker::io::Halt;
use crate::broker::replica::ReplicaEvent;
use crate::broker::replica::state::{Event, LogState, Remains};
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::START_OFFSETS_FILE;
use klamm_log::log::segments::Segment;
use klamm_log::partition::LogOperation;
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{DirId, Offset};
use klamm_protocol::testing::panics;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};

/// The state of `t-0`, after checking the invariants.
fn state(f: &Fixture) -> LogState {
    f.check();
    f.replicas.states.get(T0).clone()
}

fn is_create(op: &StoreOp) -> bool {
    matches!(op, StoreOp::Create { .. })
}

/// Follows `PEER`, with two records that the store has not written yet.
fn follower() -> Fixture {
    let mut f = Fixture::hosting(&[ME, PEER], &[PEER]);
    assert!((0..2).all(|base| f.replicas.append_as_follower(
        &mut f.cx,
        T0,
        &batch(base, 0),
        false
    )));
    f.events();
    f
}

fn ending_at(end: i64) -> Recovered {
    Recovered { end: Offset(end), ..Recovered::empty() }
}

#[test]
fn a_new_replica_has_no_role_until_its_log_is_created() {
    let mut f = Fixture::loading().running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    assert_eq!(state(&f), LogState::Opening);
    assert_eq!(
        f.replicas.hosted_leader(&f.image, Some(T0)).err(),
        Some(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    );
    f.complete(is_create, Ok(Stored::Done));
    assert_eq!(state(&f), LogState::Online);
    assert!(f.replicas.leader(T0).is_some());
    assert_eq!(f.events(), [ReplicaEvent::CreationFinished(T0)]);
}

#[test]
fn a_truncation_suspends_the_follower_and_ignores_earlier_writes() {
    let mut f = follower();
    f.replicas.truncate(&mut f.cx, T0, Offset(1));
    assert_eq!(state(&f), LogState::Truncating { leader: Some(PEER) });
    assert_eq!(f.events(), [ReplicaEvent::StoppedFollowing { id: T0, leader: PEER }]);
    f.complete(|op| matches!(op, StoreOp::Truncate { to: Offset(1), .. }), reopened(ending_at(1)));
    assert_eq!(state(&f), LogState::Online);
    assert_eq!(f.events(), [ReplicaEvent::StartedFollowing { id: T0, leader: PEER }]);
    f.flush();
    assert_eq!(f.replicas.log(T0).unwrap().written(), Offset(1));
}

#[test]
fn a_truncation_refused_by_a_full_disk_is_repeated_after_reopening_the_log() {
    let mut f = follower();
    let is_truncation = |op: &StoreOp| matches!(op, StoreOp::Truncate { to: Offset(1), .. });
    f.replicas.truncate(&mut f.cx, T0, Offset(1));
    f.complete(is_truncation, Err(StoreFault::Full));
    assert_eq!(state(&f), LogState::DiskFull(LogOperation::Truncate { to: Offset(1) }));
    f.measure_space(1 << 30);
    f.complete(|op| matches!(op, StoreOp::Reopen { .. }), reopened(ending_at(2)));
    assert_eq!(state(&f), LogState::Truncating { leader: None });
    f.complete(is_truncation, reopened(ending_at(1)));
    assert_eq!(state(&f), LogState::Online);
}

#[test]
fn a_creation_refused_by_a_full_disk_is_repeated_when_there_is_space() {
    let mut f = Fixture::loading().running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    f.complete(is_create, Err(StoreFault::Full));
    f.measure_space(0);
    assert_eq!(state(&f), LogState::DiskFull(LogOperation::Create));
    f.measure_space(1);
    assert_eq!(state(&f), LogState::Opening);
    f.complete(is_create, Ok(Stored::Done));
    assert_eq!(state(&f), LogState::Online);
    assert!(f.notes().last().unwrap().starts_with("t-0 is online again"));
}

#[test]
fn a_log_is_replaced_only_after_its_higher_start_offset_has_left_the_checkpoint() {
    let log = Recovered {
        start: Offset(20),
        segments: vec![Segment::empty(Offset(20))],
        ..ending_at(25)
    };
    let mut f = Fixture::new(
        config(&[]),
        recovered(vec![found_log("t-0", Ok(log))], &[(START_OFFSETS_FILE, b"0\n1\nt 0 20\n")]),
    )
    .running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER], 0)]);
    let is_restart = |op: &StoreOp| matches!(op, StoreOp::Restart { at: Offset(0), .. });
    f.replicas.restart_at(&mut f.cx, T0, Offset(0));
    assert_eq!(
        state(&f),
        LogState::Replacing { leader: Some(PEER), awaits_checkpoint: Some(Offset(0)) }
    );
    assert_eq!(f.op(is_restart), None);
    f.flush();
    assert_eq!(state(&f), LogState::Replacing { leader: Some(PEER), awaits_checkpoint: None });
    f.complete(is_restart, reopened(Recovered::empty()));
    assert_eq!(state(&f), LogState::Online);
}

#[test]
fn a_log_that_is_corrupt_at_startup_is_offline_and_keeps_its_files() {
    let mut f =
        Fixture::new(config(&[]), recovered(vec![found_log("t-0", Err(corrupt_at(4)))], &[]))
            .running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    assert_eq!(state(&f), LogState::Unreadable);
    assert_eq!(
        f.replicas.hosted_leader(&f.image, Some(T0)).err(),
        Some(ErrorCode::KAFKA_STORAGE_ERROR)
    );
    assert_eq!(f.op(|_| true), None);
}

#[test]
fn a_written_off_log_is_replaced_only_once_another_leader_has_answered() {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME, PEER]);
    f.replicas.on_read_fault(&mut f.cx, &f.image, T0, &corrupt_at(0));
    assert_eq!(state(&f), LogState::Online);
    f.replicas.on_written_off(&mut f.cx, &f.image, T0);
    assert!(matches!(state(&f), LogState::WrittenOff(Remains::Unsynced(_))));
    f.apply([partition(T0, &[ME, PEER], &[PEER], 1)]);
    assert!(matches!(state(&f), LogState::WrittenOff(Remains::Unsynced(_))));
    let (probe, _) = f
        .calls()
        .into_iter()
        .rfind(|(_, request)| matches!(request, Request::ListOffsets(_)))
        .expect("the leader is asked");
    let partitions = vec![ListOffsetsPartitionResponse { offset: Offset(0), ..Default::default() }];
    let response = ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse { name: "t".to_owned(), partitions }],
        ..Default::default()
    };
    f.replicas.on_response(&mut f.cx, &f.image, probe, Ok(response.into()));
    assert_eq!(state(&f), LogState::Replacing { leader: None, awaits_checkpoint: None });
    f.complete(
        |op| matches!(op, StoreOp::Restart { at: Offset(0), .. }),
        reopened(Recovered::empty()),
    );
    assert_eq!(f.replicas.follower(T0).unwrap().leader, Some(PEER));
}

#[test]
fn a_failed_directory_takes_its_replicas_offline_and_halts_the_node_if_it_has_the_metadata_log() {
    let mut f = Fixture::new(config_with_dirs(2, &[]), RecoveredNode::default()).running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    f.flush();
    f.replicas.on_directory_failed(&mut f.cx, &f.image, DirId(1), "I/O error");
    assert_eq!((state(&f), f.halts()), (LogState::Online, vec![]));
    f.replicas.on_directory_failed(&mut f.cx, &f.image, DirId(0), "I/O error");
    assert_eq!(
        (state(&f), f.halts()),
        (LogState::Unavailable, vec![Halt::DirsOffline { why: "I/O error".to_owned() }])
    );
}

#[test]
fn a_log_that_is_created_after_its_directory_has_failed_stays_offline() {
    let mut f = Fixture::new(config_with_dirs(2, &[]), RecoveredNode::default()).running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    f.replicas.on_directory_failed(&mut f.cx, &f.image, DirId(0), "I/O error");
    f.complete(is_create, Ok(Stored::Done));
    assert_eq!(state(&f), LogState::Unavailable);
}

#[test]
fn an_illegal_transition_panics() {
    let mut f = follower();
    f.replicas.close_log(&f.cx, T0, Event::LoseLog("corrupt".to_owned()));
    panics("the log of t-0 is Unreadable, and cannot Replace", || {
        f.replicas.replace_log(&mut f.cx, T0, Offset(0))
    });
}
