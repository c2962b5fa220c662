//! Each row of the two tables.

use super::LogState::{
    DiskFull, Moving, NoSnapshots, Online, Opening, Replacing, Truncating, Unavailable, Unreadable,
    WrittenOff,
};
use super::{Event, LogState, Remains, ReplacedSegments, ReplicaStates};
use crate::broker::fixture::{Fixture, ME, PEER, T0, at_ms};
use klamm_log::log::replaced;
use klamm_log::partition::{Corruption, LogOperation, Partition};
use klamm_protocol::id::Offset;
use klamm_protocol::testing::panics;

const TRUNCATING: LogState = Truncating { leader: Some(PEER) };
const REPLACING: LogState = Replacing { leader: Some(PEER), awaits_checkpoint: None };
const FULL: LogState = DiskFull(LogOperation::Create);
const REPLACE: Event = Event::Replace { awaits_checkpoint: None };

/// An online follower of `PEER`, with an empty log.
fn follower() -> (ReplicaStates, Partition) {
    let f = Fixture::hosting(&[ME, PEER], &[PEER]);
    (f.replicas.states.clone(), f.replicas.table[&T0].clone())
}

fn written_off() -> Vec<LogState> {
    let log = Box::new(follower().1.open_log().unwrap().clone());
    let kept = [Remains::Unsynced(log.clone()), Remains::Synced(log)];
    [Remains::Files, Remains::NoSnapshots].into_iter().chain(kept).map(WrittenOff).collect()
}

fn all() -> Vec<LogState> {
    let working = [Opening, Online, TRUNCATING, REPLACING, Moving];
    [&working[..], &[FULL, Unavailable, Unreadable, NoSnapshots], &written_off()].concat()
}

/// Asserts that `event` leads from these states to `to`, and from no other.
#[track_caller]
fn leads(event: &Event, from: &[LogState], to: &LogState) {
    for state in all() {
        let expected = from.contains(&state).then_some(to);
        assert_eq!(state.after(event, Some(PEER)).as_ref(), expected, "from {state:?}");
    }
}

#[test]
fn a_log_opens_unless_it_is_open() {
    let closed: Vec<_> = all().into_iter().filter(|state| *state != Online).collect();
    leads(&Event::Open, &closed, &Online);
}

#[test]
fn only_a_log_with_intact_records_is_reopened() {
    leads(&Event::Reopen, &[Online, FULL, NoSnapshots, WrittenOff(Remains::NoSnapshots)], &Opening);
}

#[test]
fn a_truncation_begins_online_or_is_repeated() {
    leads(&Event::Truncate, &[Online, FULL], &TRUNCATING);
}

#[test]
fn a_defective_log_is_not_replaced_before_its_write_off() {
    let from = [&[Online, Opening, REPLACING, FULL][..], &written_off()].concat();
    leads(&REPLACE, &from, &REPLACING);
}

#[test]
fn a_replacement_waits_for_the_checkpoint() {
    let (mut states, mut partition) = follower();
    let awaits_checkpoint = Some(Offset(3));
    states.close(&mut partition, Event::Replace { awaits_checkpoint });
    assert_eq!(*states.get(T0), Replacing { leader: Some(PEER), awaits_checkpoint });
    states.on_start_uncheckpointed(T0);
    assert_eq!(*states.get(T0), REPLACING);
}

#[test]
fn only_an_online_log_adopts_producers() {
    leads(&Event::AdoptProducers, &[Online], &REPLACING);
}

#[test]
fn only_an_online_log_switches_to_its_future_log() {
    leads(&Event::Switch, &[Online], &Moving);
}

#[test]
fn a_fault_can_strike_in_any_state() {
    leads(&Event::RunOutOfSpace(LogOperation::Create), &all(), &FULL);
    leads(&Event::LoseDirectory(String::new()), &all(), &Unavailable);
    leads(&Event::LoseLog(String::new()), &all(), &Unreadable);
    leads(&Event::LoseSnapshots, &all(), &NoSnapshots);
}

#[test]
fn a_write_off_remembers_that_only_the_snapshots_are_lost() {
    let after =
        |state: LogState| Some((state.after(&Event::WriteOff(String::new()), None)?, state));
    assert_eq!(
        all().into_iter().filter_map(after).collect::<Vec<_>>(),
        [
            (WrittenOff(Remains::Files), Online),
            (WrittenOff(Remains::Files), Unreadable),
            (WrittenOff(Remains::NoSnapshots), NoSnapshots)
        ]
    );
}

#[test]
fn a_kept_log_is_usable_only_after_a_sync_of_all_of_it() {
    for (synced, is_usable) in [(Some(Offset(0)), true), (Some(Offset(1)), false), (None, false)] {
        let (mut states, mut partition) = follower();
        states.close(&mut partition, Event::WriteOff(String::new()));
        states.keep_log(T0, partition.open_log().unwrap().clone());
        assert_eq!(states.take_kept_log(T0), None);
        assert_eq!(states.on_kept_log_synced(T0, synced), is_usable);
        assert_eq!(states.take_kept_log(T0).is_some(), is_usable);
        assert_eq!(*states.get(T0), WrittenOff(Remains::Files));
    }
}

#[test]
fn a_full_disk_is_remembered_until_the_log_is_online() {
    let (mut states, mut partition) = follower();
    states.close(&mut partition, Event::RunOutOfSpace(LogOperation::Reopen));
    states.close(&mut partition, Event::Reopen);
    assert!(states.has_run_out_of_space(T0));
    states.apply(&partition, &Event::Open);
    assert!(states.states.is_empty());
}

#[test]
fn corruption_lasts_until_an_operation_removes_the_batch() {
    let found = Corruption { at: Offset(5), is_last: false };
    for (operation, stays) in [
        (LogOperation::Reopen, true),
        (LogOperation::Truncate { to: Offset(6) }, true),
        (LogOperation::Truncate { to: Offset(5) }, false),
        (LogOperation::Restart { at: Offset(9) }, false),
        (LogOperation::Create, false),
    ] {
        let (mut states, mut partition) = follower();
        states.on_peer_seen(T0, at_ms(1));
        assert!(states.add_corruption(&mut partition, found));
        assert_eq!(states.peer_seen(T0), None, "only a peer seen after the discovery counts");
        states.on_peer_seen(T0, at_ms(2));
        assert!(!states.add_corruption(&mut partition, found));
        states.on_submitted(&mut partition, operation);
        states.check(&partition);
        assert_eq!((states.is_corrupt(T0), states.peer_seen(T0)), (stays, stays.then(|| at_ms(2))));
    }
}

#[test]
fn a_corrupt_replica_must_be_listed() {
    let (states, mut partition) = follower();
    partition.corruption = Some(Corruption { at: Offset(5), is_last: false });
    panics("t-0 must be listed as corrupt exactly if it is", || states.check(&partition));
}

#[test]
fn a_repair_is_remembered_while_the_log_is_offline() {
    let (mut states, mut partition) = follower();
    assert!(!states.set_repaired(T0, true));
    states.close(&mut partition, Event::LoseSnapshots);
    states.apply(&partition, &Event::Open);
    assert!(states.is_repaired(T0) && states.not_online().next().is_none());
    assert!(states.set_repaired(T0, false));
    assert!(states.states.is_empty());
}

#[test]
fn replaced_segments_are_remembered_until_the_last_one_is_deleted() {
    let (mut states, mut partition) = follower();
    states.close(&mut partition, REPLACE);
    states.apply(&partition, &Event::Open);
    states.on_replaced_deleted(T0, Offset(3));
    let segments = ReplacedSegments { goal: Offset::ZERO, deleted_below: Offset(3) };
    assert_eq!(states.replaced().collect::<Vec<_>>(), [(T0, segments)]);
    states.on_replaced_deleted(T0, replaced::ALL);
    assert!(states.states.is_empty());
}
