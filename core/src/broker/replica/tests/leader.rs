//! Appends, acknowledgements and the ISR.

use crate::broker::fixture::{Fixture, ME, PEER, T0, TOPIC, batch, partition, reopened, token};
use crate::broker::health_reports::CurrentLeader;
use crate::broker::replica::ReplicaEvent;
use klamm_log::log::Recovered;
use klamm_log::partition::leader::{Leader, ProduceWait};
use klamm_log::store::{StoreFault, StoreOp};
use klamm_metadata::controller::Record;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::testing::numbered;
use klamm_protocol::wire::records::metadata::PartitionChangeRecord;
use std::time::Duration;

/// Leads `t-0`, and has proposed that `PEER` joins the ISR.
fn proposing() -> Fixture {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME]);
    f.replicas.propose_isr(T0, [ME, PEER].into());
    f
}

fn produce(f: &mut Fixture, seq: u64, is_acks_all: bool) {
    let appended = f.replicas.append(&mut f.cx, T0, &batch(0, 0)).unwrap();
    assert!(f.replicas.await_acks(
        T0,
        appended.next,
        is_acks_all,
        ProduceWait { token: token(seq), at: 0 }
    ));
}

fn completed(f: &mut Fixture) -> Vec<(u64, ErrorCode)> {
    let completion = |event| {
        if let ReplicaEvent::ProduceCompleted { wait, code } = event {
            Some((wait.token.seq, code))
        } else {
            None
        }
    };
    f.events().into_iter().filter_map(completion).collect()
}

#[test]
fn acks_1_waits_for_the_write_and_acks_all_for_the_isr() {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME, PEER]);
    produce(&mut f, 0, true);
    produce(&mut f, 1, false);
    assert_eq!(completed(&mut f), []);
    f.flush();
    assert_eq!(completed(&mut f), [(1, ErrorCode::NONE)]);
    f.peer_fetches(1);
    assert_eq!(completed(&mut f), [(0, ErrorCode::NONE)]);
    assert_eq!(f.replicas.leader(T0).unwrap().high_watermark(), Offset(1));
}

#[test]
fn a_leader_that_steps_down_fails_the_waiting_produce_requests() {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME, PEER]);
    produce(&mut f, 0, true);
    f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 1)]);
    assert_eq!(completed(&mut f), [(0, ErrorCode::NOT_LEADER_OR_FOLLOWER)]);
    assert_eq!(
        f.replicas.append(&mut f.cx, T0, &batch(0, 0)),
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    );
}

/// The producer renumbers its batches after that error, while a former leader that still has the
/// missing one could be elected again.
#[test]
fn a_sequence_gap_is_reported_only_after_the_whole_isr_has_fetched() {
    let mut f = proposing();
    f.replicas.append(&mut f.cx, T0, &numbered(0)).unwrap();
    assert_eq!(f.replicas.append(&mut f.cx, T0, &numbered(2)), Err(ErrorCode::NOT_ENOUGH_REPLICAS));
    f.peer_fetches(0);
    assert_eq!(
        f.replicas.append(&mut f.cx, T0, &numbered(2)),
        Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)
    );
}

#[test]
fn a_batch_that_overtakes_a_retry_at_a_new_leader_is_retried_too() {
    let mut f = Fixture::hosting(&[ME], &[ME]);
    f.replicas.append(&mut f.cx, T0, &numbered(0)).unwrap();
    f.apply([partition(T0, &[ME], &[ME], 1)]);
    let mut append = |sequence| f.replicas.append(&mut f.cx, T0, &numbered(sequence)).err();
    assert_eq!(
        [2, 3, 1, 2, 3].map(&mut append),
        [
            Some(ErrorCode::NOT_ENOUGH_REPLICAS),
            Some(ErrorCode::NOT_ENOUGH_REPLICAS),
            None,
            None,
            None
        ]
    );
    assert_eq!(
        [5, 5].map(&mut append),
        [Some(ErrorCode::NOT_ENOUGH_REPLICAS), Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)]
    );
    let deferred = (6..1000)
        .filter(|sequence| append(*sequence) == Some(ErrorCode::NOT_ENOUGH_REPLICAS))
        .count();
    assert_eq!(deferred, 253);
}

#[test]
fn the_time_a_leader_spends_reopening_its_log_does_not_count_as_follower_lag() {
    let mut f = proposing();
    f.replicas.append(&mut f.cx, T0, &batch(0, 0)).unwrap();
    f.complete(|op| matches!(op, StoreOp::Append { .. }), Err(StoreFault::Full));
    f.advance_ms(40_000);
    let change = PartitionChangeRecord {
        topic_id: TOPIC,
        partition_id: T0.index,
        isr: Some(vec![ME, PEER]),
        ..Default::default()
    };
    f.apply([Record::PartitionChange(change)]);
    f.complete(|op| matches!(op, StoreOp::Reopen { .. }), reopened(Recovered::empty()));
    let isr = f.replicas.leader(T0).and_then(Leader::isr).unwrap();
    assert_eq!((isr.proposed(), isr.confirmed()), (None, &[ME, PEER].into()));
    assert_eq!(isr.shrunk(f.cx.now(), Duration::from_secs(30), Offset(1)), None);
}

/// Exhaustive exploration compares states by their `Debug` output.
#[test]
fn traffic_counters_do_not_make_states_differ() {
    let (mut f, same) = (Fixture::loading(), Fixture::loading());
    f.replicas.counters.topic(TOPIC).bytes_in += 1;
    assert_eq!(format!("{:?}", f.replicas), format!("{:?}", same.replicas));
}

#[test]
fn records_that_the_leader_has_not_written_make_no_follower_lag() {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME, PEER]);
    produce(&mut f, 0, true);
    for _ in 0..60 {
        f.advance_ms(1_000);
        f.peer_fetches(0);
    }
    f.flush();
    f.replicas.shrink_isrs(&f.cx, &f.image);
    assert_eq!(f.replicas.leader(T0).and_then(Leader::isr).unwrap().proposed(), None);
}

#[test]
fn a_leader_that_learns_of_its_successor_does_not_lead_again_on_older_metadata() {
    let mut f = Fixture::hosting(&[ME, PEER], &[ME, PEER]);
    produce(&mut f, 0, true);
    f.replicas.on_leader_ahead_of_metadata(
        &mut f.cx,
        &f.image,
        T0,
        CurrentLeader { leader: Some(PEER), epoch: LeaderEpoch(2) },
    );
    assert_eq!(completed(&mut f), [(0, ErrorCode::NOT_LEADER_OR_FOLLOWER)]);
    f.apply([partition(T0, &[ME, PEER], &[ME], 1)]);
    assert_eq!(
        f.replicas.follower(T0).map(|it| (it.epoch, it.leader)),
        Some((LeaderEpoch(2), None))
    );
    f.apply([partition(T0, &[ME, PEER], &[PEER], 2)]);
    assert_eq!(
        f.replicas.follower(T0).map(|it| (it.epoch, it.leader)),
        Some((LeaderEpoch(2), Some(PEER)))
    );
}

#[test]
fn the_write_of_an_append_is_awaited_only_by_a_leader_with_followers() {
    let awaits_only_sync = |replicas: &[_], isr: &[_]| {
        let mut f = Fixture::hosting(replicas, isr);
        assert!(
            f.replicas.append_unchecked(&mut f.cx, T0, &batch(0, 0)).is_ok()
                || f.replicas.append_as_follower(&mut f.cx, T0, &batch(0, 0), false)
        );
        let (ticket, _) = f.op(|op| matches!(op, StoreOp::Append { .. })).unwrap();
        f.replicas.awaits_only_sync(ticket)
    };
    assert!(awaits_only_sync(&[ME], &[ME]) && awaits_only_sync(&[ME, PEER], &[PEER, ME]));
    assert!(!awaits_only_sync(&[ME, PEER], &[ME, PEER]) && !awaits_only_sync(&[ME, PEER], &[ME]));
}
