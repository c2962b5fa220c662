//! The store on the faulty disk: its contract, and random operations with crashes against a model
//! of what must survive.

mod clean;
mod corruption;
mod crash;
mod full;
mod integrity;
mod journal;
mod latency;
mod names;
mod node;
mod opening;
mod priority;
mod producers;
mod rare;
mod repair;
mod restart;
mod sealing;
mod takeover;
mod upgrade;

use klamm_protocol::passes;
use klamm_protocol::probe::{Mutation, activate};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::contract;
use klamm_sys::fs::AnyFs;
use latency::Slow;
use rand::RngExt as _;
use std::panic::catch_unwind;

/// The size of a journal that checkpoints all the time, or of one that does not fill up.
fn journal_of(seed: u64) -> u64 {
    [8 << 10, 1 << 20][seed as usize % 2]
}

#[test]
fn the_contract_holds_on_the_faulty_disk() {
    // The suite's cases are not separate tests, and are also built without the feature `sim`, so
    // this test declares their probes.
    passes!("recovery found damage below the recovery point");
    passes!("a log ended below its recovery point");
    passes!("a producer snapshot was no good");
    passes!("a file that is none of the node's is passed over");
    passes!("a truncation went below what was cleaned");
    passes!("a snapshot below the log's start is passed over");
    for seed in 0..8 {
        let slow = Slow::new(seed);
        slow.block_on(contract::suite(|name| {
            AnyFs::new(Disk::new(
                Decider::of_seed(klamm_protocol::rng::stream(seed, name).random()),
                1,
                0,
                slow.latency(),
            ))
        }));
    }
}

/// The statistics of each seed, without a journal and with one. `KLAMM_STORE_SEEDS=5000` runs more
/// of them.
fn run_seeds<S>(usual: u64, run: fn(u64, u64) -> Result<S, String>) -> Vec<S> {
    let seeds = std::env::var("KLAMM_STORE_SEEDS")
        .map_or(usual, |seeds| seeds.parse().expect("a number of seeds"));
    let run = |(seed, journal)| {
        run(seed, journal)
            .unwrap_or_else(|why| panic!("seed {seed}, journal of {journal} bytes: {why}"))
    };
    (0..seeds).flat_map(|seed| [(seed, 0), (seed, journal_of(seed))]).map(run).collect()
}

#[test]
fn acknowledged_writes_survive_crashes() {
    let runs = run_seeds(100, crash::run);
    let total = |of: fn(&crash::Stats) -> u64| runs.iter().map(of).sum::<u64>();
    // A test that never tears, loses or truncates anything proves nothing.
    assert!(total(|it| it.crashes) > 200);
    assert!(total(|it| it.disk.lost_writes) > 100);
    assert!(total(|it| it.disk.torn_writes) > 30);
    assert!(total(|it| it.disk.lost_names) > 30);
    assert!(total(|it| it.truncations) > 50);
    assert!(total(|it| it.rolls) > 100);
    assert!(total(|it| it.synced_records) > 2000);
}

#[test]
fn compaction_keeps_the_newest_record_of_each_key_across_crashes() {
    let runs = run_seeds(60, clean::run);
    let total = |of: fn(&clean::Stats) -> u64| runs.iter().map(of).sum::<u64>();
    assert!(total(|it| it.cleanings) > 300);
    assert!(total(|it| it.crashes) > 300);
    assert!(total(|it| it.cut_short) > 100);
    assert!(total(|it| it.records_gone) > 1000);
    assert!(total(|it| it.tombstones_gone) > 20);
    assert!(total(|it| it.empty_batches) > 20);
}

/// With each mutant, some seed must fail or panic.
fn assert_detected<S>(mutants: &[Mutation], run: fn(u64) -> Result<S, String>) {
    for mutant in mutants {
        activate(Some(*mutant));
        let is_detected = (0..400).any(|seed| catch_unwind(|| run(seed).is_err()).unwrap_or(true));
        activate(None);
        assert!(is_detected, "{} was not detected", mutant.name());
    }
}

/// The removal of each compaction guard is detected.
#[test]
fn compaction_mutants_are_detected() {
    let mutants = [Mutation::TombstoneEarly, Mutation::SwapUnsure, Mutation::GapsNotedLate];
    assert_detected(&mutants, |seed| clean::run(seed, 0));
}

/// The removal of each of the store's guards is detected.
#[test]
fn store_mutants_are_detected() {
    let mutants = [
        Mutation::TornTailKept,
        Mutation::FsyncErrorIgnored,
        Mutation::PageCacheTrusted,
        Mutation::RenameNoDirsync,
        Mutation::SnapshotLostNoReplay,
        Mutation::TimeIndexStale,
    ];
    assert_detected(&mutants, |seed| crash::run(seed, 0));
}

#[test]
fn journal_mutants_are_detected() {
    let mutants = [
        Mutation::JournalNotSynced,
        Mutation::JournalNotReplayed,
        Mutation::JournalCheckpointEarly,
        Mutation::JournalOutlivesTruncation,
    ];
    assert_detected(&mutants, |seed| crash::run(seed, journal_of(seed)));
    assert_detected(&[Mutation::JournalReplaysCompacted], |seed| {
        clean::run(seed, journal_of(seed))
    });
}
