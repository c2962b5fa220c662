mod coordinator;

use super::shard::{Capacity, Shard};
use super::state::{ACKNOWLEDGED, AVAILABLE, merge};
use super::*;
use klamm_config::Properties;
use klamm_config::share::{ShareConfig, ShareSettings};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::share_fetch::AcknowledgementBatch;
use klamm_protocol::wire::api::write_share_group_state::StateBatch;
use std::time::Duration;

const ACCEPT: i8 = 1;
const RENEW: i8 = 4;

fn settings() -> ShareSettings {
    ShareSettings { locks_max: 100, ..ShareConfig::new(&Properties::new()).of(&Properties::new()) }
}

fn at(seconds: u64) -> Instant {
    Instant::default().after(Duration::from_secs(seconds))
}

fn batch(first: i64, last: i64, delivery_state: i8, delivery_count: i16) -> StateBatch {
    StateBatch {
        first_offset: Offset(first),
        last_offset: Offset(last),
        delivery_state,
        delivery_count,
    }
}

/// Acquires from a log with these batches. Returns the first offset, last offset and delivery count
/// of each range.
fn fetch(
    window: &mut Window,
    holder: Holder,
    records: usize,
    log: &[(i64, i64, bool)],
) -> Vec<(i64, i64, i16)> {
    let Some((from, _)) = window.next_range(&settings(), records) else { return Vec::new() };
    let span = |&(first, next, is_deliverable): &(i64, i64, bool)| Span {
        first: Offset(first),
        next: Offset(next),
        bytes: 1,
        is_deliverable,
    };
    let mut demand = Demand { holder, records, bytes: 1_000, is_strict: false, is_first: true };
    let acquired = window.acquire(
        at(0),
        &settings(),
        &mut demand,
        from,
        &mut log.iter().map(span).filter(|span| span.next > from),
    );
    acquired.iter().map(|it| (it.first_offset.0, it.last_offset.0, it.delivery_count)).collect()
}

fn acknowledge(
    window: &mut Window,
    now: Instant,
    holder: Holder,
    (first, last): (i64, i64),
    kind: i8,
) -> Result<(), ErrorCode> {
    let batch = AcknowledgementBatch {
        first_offset: Offset(first),
        last_offset: Offset(last),
        acknowledge_types: vec![kind],
    };
    window.acknowledge(now, &settings(), holder, &[batch])
}

#[test]
fn a_loaded_window_delivers_all_but_the_acknowledged_records() {
    let (mut window, log) =
        (Window::new(Offset(0), &[]), [(0, 3, true), (3, 6, true), (6, 9, true)]);
    assert_eq!(
        [1, 2].map(|holder| fetch(&mut window, holder, 1, &log)),
        [[(0, 2, 1)], [(3, 5, 1)]]
    );
    acknowledge(&mut window, at(1), 2, (3, 4), ACCEPT).unwrap();
    let (completed, stored) = window.to_store();
    assert_eq!((completed, &stored[..]), (2, &[batch(3, 4, ACKNOWLEDGED, 1)][..]));
    assert_eq!(
        fetch(&mut Window::new(window.start(), &stored), 1, 100, &log),
        [(0, 2, 1), (5, 8, 1)]
    );
}

#[test]
fn acknowledgements_apply_together_or_not_at_all() {
    let (mut window, log) = (Window::new(Offset(0), &[]), [(0, 2, true), (2, 4, true)]);
    assert_eq!([1, 2].map(|holder| fetch(&mut window, holder, 1, &log).len()), [1, 1]);
    assert_eq!(
        acknowledge(&mut window, at(1), 1, (0, 2), ACCEPT),
        Err(ErrorCode::INVALID_RECORD_STATE)
    );
    assert_eq!(
        acknowledge(&mut window, at(1), 1, (0, i64::MAX), ACCEPT),
        Err(ErrorCode::INVALID_REQUEST)
    );
    assert_eq!((window.start(), window.changes()), (Offset(0), 0));
}

#[test]
fn a_renewed_lock_outlasts_the_others() {
    let (mut window, log) = (Window::new(Offset(0), &[]), [(0, 2, true)]);
    fetch(&mut window, 1, 2, &log);
    acknowledge(&mut window, at(20), 1, (1, 1), RENEW).unwrap();
    window.expire(at(30), &settings());
    assert_eq!(window.first_expiry(), Some(at(50)));
    assert_eq!(fetch(&mut window, 2, 2, &log), [(0, 0, 2)]);
}

#[test]
fn a_gap_larger_than_the_window_is_passed_once_the_records_before_it_are_complete() {
    let (mut window, log) = (
        Window::new(Offset(0), &[]),
        [(0, 1, true), (1, 500, false), (1 << 40, (1 << 40) + 1, true)],
    );
    assert_eq!(fetch(&mut window, 1, 10, &log), [(0, 0, 1)]);
    assert_eq!((window.record_count(), fetch(&mut window, 1, 10, &log)), (100, Vec::new()));
    acknowledge(&mut window, at(1), 1, (0, 0), ACCEPT).unwrap();
    assert_eq!(fetch(&mut window, 1, 10, &log), [(1 << 40, 1 << 40, 1)]);
}

#[test]
fn the_order_of_batches_does_not_affect_their_merge() {
    let batches =
        [batch(0, 9, AVAILABLE, 1), batch(3, 4, ACKNOWLEDGED, 1), batch(4, 6, AVAILABLE, 2)];
    let expected = [
        batch(2, 2, AVAILABLE, 1),
        batch(3, 3, ACKNOWLEDGED, 1),
        batch(4, 6, AVAILABLE, 2),
        batch(7, 9, AVAILABLE, 1),
    ];
    assert_eq!(merge(batches.iter(), Offset(2)), expected);
    assert_eq!(merge(batches.iter().rev(), Offset(2)), expected);
}

fn apply(shard: &mut Shard, op: StateOp) -> StateResult {
    let key = ShareKey {
        id: PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) },
        group: "g".into(),
    };
    shard
        .plan(Timestamp(0), &key, &op, Capacity { for_new: true, for_growth: true })?
        .inspect(|record| shard.replay(record));
    shard.result(&key, &op)
}

fn write(epoch: i32, leader_epoch: i32, start: i64) -> StateOp {
    StateOp::Write(State {
        epoch,
        leader_epoch: LeaderEpoch(leader_epoch),
        start: Offset(start),
        completed: 0,
        batches: Vec::new(),
    })
}

#[test]
fn late_requests_do_not_undo_progress() {
    let (shard, initialize) =
        (&mut Shard::default(), |epoch| StateOp::Initialize { epoch, start: Offset(0) });
    let mut start_after = |op| apply(shard, op).map(|state| state.start.0);
    assert_eq!(
        [initialize(2), StateOp::Read(LeaderEpoch(1))].map(&mut start_after),
        [Ok(0), Ok(0)]
    );
    assert_eq!(
        [write(2, 1, 9), write(2, 1, 5), initialize(2)].map(&mut start_after),
        [Ok(9), Ok(9), Ok(9)]
    );
    assert_eq!(
        [StateOp::Read(LeaderEpoch(2)), write(2, 1, 12)].map(&mut start_after),
        [Ok(9), Err(ErrorCode::FENCED_LEADER_EPOCH)]
    );
    let fenced = Err(ErrorCode::FENCED_STATE_EPOCH);
    assert_eq!(
        [initialize(3), write(2, 2, 12), initialize(2)].map(&mut start_after),
        [Ok(0), fenced, fenced]
    );
}

#[test]
fn the_leader_of_a_deleted_group_cannot_write_to_its_successor() {
    let (shard, initialize) =
        (&mut Shard::default(), || StateOp::Initialize { epoch: 1, start: Offset(0) });
    let mut start_after = |op| apply(shard, op).map(|state| state.start.0);
    let read = || StateOp::Read(LeaderEpoch(0));
    assert_eq!(
        [initialize(), read(), write(1, 0, 9), StateOp::Delete].map(&mut start_after),
        [Ok(0), Ok(0), Ok(9), Ok(-1)]
    );
    assert_eq!(
        [initialize(), write(1, 0, 10), read()].map(&mut start_after),
        [Ok(0), Err(ErrorCode::FENCED_STATE_EPOCH), Ok(0)]
    );
}
