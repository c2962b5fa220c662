//! Loading and cleaning up proceed in steps. The tests count the work of each step.

use super::*;
use crate::runtime::steps::STEP_WORK;

const GROUPS: usize = 3 * STEP_WORK;

/// A coordinator with `GROUPS` groups, each of which has an offset of t-0.
fn with_many_groups() -> Bench {
    let mut bench = Bench::new();
    for number in 0..GROUPS {
        bench.commit(&number.to_string(), 5);
    }
    bench
}

fn shards(bench: &Bench) -> impl Iterator<Item = &Shard> {
    (0..3).map(|index| bench.coordinator.shard(PartitionIndex(index)))
}

fn groups(bench: &Bench) -> usize {
    shards(bench).map(|shard| shard.groups.len()).sum()
}

fn offsets(bench: &Bench) -> usize {
    shards(bench).flat_map(|shard| shard.groups.values()).map(|entry| entry.offsets.len()).sum()
}

/// Lets the pause after a step pass, and the next step run.
fn step(bench: &mut Bench) {
    bench.pass(Duration::from_millis(1) + Duration::from_nanos(1));
}

/// Unloads all shards, and waits until they are freed.
fn unload(bench: &mut Bench) {
    for index in 0..3 {
        bench.coordinator.unload(PartitionIndex(index));
    }
    bench.pass(Duration::from_secs(1));
}

/// Elects all shards again, and completes their reads together.
fn reload(bench: &mut Bench) {
    unload(bench);
    bench.loads_wait = true;
    for index in 0..3 {
        bench.elect(PartitionIndex(index));
    }
    for (at, run, ..) in std::mem::take(&mut bench.loads) {
        bench.coordinator.on_read(bench.now, at, run, &bench.logs[&at].batches);
    }
    bench.carry_out();
}

#[test]
fn deleting_topics_visits_only_the_groups_with_their_offsets() {
    let mut bench = with_many_groups();
    let mut body = Bench::commit_request("g", "", -1, 7);
    body.topics[0].name = "u".into();
    bench.ask(9, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    for number in 0..STEP_WORK {
        bench.coordinator.topic_deleted(bench.now, &format!("unused-{number}"), Uuid([9; 16]));
    }
    bench.coordinator.topic_deleted(bench.now, "u", Uuid([2; 16]));
    assert!(bench.coordinator.runtime.may_work(), "it all fits into one step");
    assert_eq!(offsets(&bench), GROUPS);
}

#[test]
fn the_offsets_of_a_deleted_topic_are_deleted_in_steps() {
    let mut bench = with_many_groups();
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    bench.carry_out();
    // A group and its tombstone are a unit each.
    assert_eq!(offsets(&bench), GROUPS - STEP_WORK / 2);

    bench.catalog.0.insert("t".into(), (Uuid([77; 16]), 3));
    assert_eq!(bench.offset("999"), Ok(-1), "a new topic does not inherit what is left");
    bench.commit("999", 1);
    for _ in 0..6 {
        let before = offsets(&bench);
        step(&mut bench);
        assert!(before - offsets(&bench) <= STEP_WORK / 2);
    }
    assert_eq!((offsets(&bench), bench.offset("999")), (1, Ok(1)));
}

#[test]
fn a_new_topic_does_not_inherit_an_offset_without_a_topic_id() {
    let mut bench = with_many_groups();
    bench.catalog.0.insert("t".into(), (Uuid::ZERO, 3));
    bench.commit("999", 7);
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    bench.carry_out();
    bench.catalog.0.insert("t".into(), (Uuid([77; 16]), 3));
    let left = offsets(&bench);
    assert_eq!(bench.offset("999"), Ok(-1));
    assert_eq!(offsets(&bench), left - 1, "its step had not come yet");
}

#[test]
fn shards_that_are_read_together_share_the_steps_of_their_load() {
    let mut bench = with_many_groups();
    reload(&mut bench);
    assert_eq!(groups(&bench), STEP_WORK);
    // Each group is replayed and then resumed.
    for _ in 0..5 {
        assert_eq!(bench.list(&[], &[]), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        let before = groups(&bench);
        step(&mut bench);
        assert!(groups(&bench) - before <= STEP_WORK);
    }
    assert_eq!(bench.list(&[], &[]).unwrap().len(), GROUPS);
}

#[test]
fn a_pause_begins_only_when_its_step_has_ended() {
    let mut bench = with_many_groups();
    reload(&mut bench);
    bench.set_clock(bench.now.at.after(Duration::from_secs(1)));
    bench.coordinator.tick(bench.now, &bench.catalog);
    assert_eq!(groups(&bench), STEP_WORK);
    assert_eq!(bench.coordinator.deadline(), Some(bench.now.at.after(Duration::from_millis(1))));
}

#[test]
fn a_shard_serves_no_offset_of_a_topic_that_was_deleted_during_its_load() {
    let mut bench = with_many_groups();
    reload(&mut bench);
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    for _ in 0..15 {
        let offset = bench.offset("999");
        assert!(matches!(offset, Ok(-1) | Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)));
        step(&mut bench);
    }
    assert_eq!((bench.offset("999"), offsets(&bench)), (Ok(-1), 0));
}

#[test]
fn unloading_a_shard_ends_its_steps() {
    let mut bench = with_many_groups();
    reload(&mut bench);
    unload(&mut bench);
    assert_eq!(bench.coordinator.deadline(), None);
}

#[test]
fn an_expiration_check_reads_the_groups_in_steps() {
    let mut bench = with_many_groups();
    // The check reaches this group last.
    let in_last_shard = |id: &String| bench.coordinator.partition_of(id) == PartitionIndex(2);
    let last = (0..).map(|number| format!("z{number}")).find(in_last_shard).unwrap();
    let body =
        OffsetCommitRequest { retention_time_ms: 1, ..Bench::commit_request(&last, "", -1, 5) };
    bench.ask(4, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    bench.pass(bench.coordinator.config.retention_check);
    assert_eq!(bench.offset(&last), Ok(5));
    for _ in 0..6 {
        step(&mut bench);
    }
    assert_eq!((bench.offset(&last), groups(&bench)), (Ok(-1), GROUPS));
}
