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
mod opening;
mod priority;
mod producers;
mod rare;
mod repair;
mod restart;
mod sealing;
mod takeover;
mod upgrade;

use full::Full;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::passes;
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::contract;
use klamm_sys::fs::AnyFs;
use latency::Slow;
use rand::RngExt as _;

/// No journal, one that checkpoints all the time, and one that does not fill up.
const JOURNALS: [u64; 3] = [0, 8 << 10, 1 << 20];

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

#[test]
fn acknowledged_writes_survive_crashes() {
    let mut total = crash::Stats::default();
    // `KLAMM_STORE_SEEDS=5000` runs more of them.
    let seeds = std::env::var("KLAMM_STORE_SEEDS")
        .map_or(100, |seeds| seeds.parse().expect("a number of seeds"));
    for (seed, journal) in
        (0..seeds).flat_map(|seed| [(seed, 0), (seed, JOURNALS[1 + seed as usize % 2])])
    {
        total.add(
            &crash::run(seed, journal)
                .unwrap_or_else(|why| panic!("seed {seed}, journal of {journal} bytes: {why}")),
        );
    }
    // A test that never tears, loses or truncates anything proves nothing.
    assert!(total.crashes > 200, "{total:?}");
    assert!(
        total.lost_writes > 100 && total.torn_writes > 30 && total.lost_names > 30,
        "{total:?}"
    );
    assert!(
        total.truncations > 50 && total.rolls > 100 && total.synced_records > 2000,
        "{total:?}"
    );
}

#[test]
fn compaction_keeps_the_newest_record_of_each_key_across_crashes() {
    let mut total = clean::Stats::default();
    let seeds = std::env::var("KLAMM_STORE_SEEDS")
        .map_or(60, |seeds| seeds.parse().expect("a number of seeds"));
    for (seed, journal) in
        (0..seeds).flat_map(|seed| [(seed, 0), (seed, JOURNALS[1 + seed as usize % 2])])
    {
        total.add(
            &clean::run(seed, journal)
                .unwrap_or_else(|why| panic!("seed {seed}, journal of {journal} bytes: {why}")),
        );
    }
    assert!(total.cleanings > 300 && total.crashes > 300 && total.cut_short > 100, "{total:?}");
    assert!(
        total.records_gone > 1000 && total.tombstones_gone > 20 && total.empty_batches > 20,
        "{total:?}"
    );
}

/// The removal of each compaction guard is detected.
#[test]
fn compaction_mutants_are_detected() {
    use klamm_protocol::probe::{Mutation, activate};
    for mutant in [Mutation::TombstoneEarly, Mutation::SwapUnsure, Mutation::GapsNotedLate] {
        activate(Some(mutant));
        let caught = (0..400).find(|seed| {
            std::panic::catch_unwind(|| clean::run(*seed, 0))
                .map_or(true, |outcome| outcome.is_err())
        });
        activate(None);
        assert!(caught.is_some(), "{} was not detected", mutant.name());
    }
}

#[test]
fn an_interrupted_restart_leaves_the_old_log_or_the_new_one() {
    let mut stats = std::collections::BTreeSet::new();
    for seed in 0..20 {
        for power in [false, true] {
            for completions in 0.. {
                let (left, acknowledged) = restart::run(seed, completions, power);
                stats.insert(left);
                if acknowledged {
                    assert_eq!(left, restart::Left::New, "seed {seed}");
                    break;
                }
            }
        }
    }
    assert_eq!(stats.len(), 2, "{stats:?}");
}

/// The removal of each of the store's guards is detected.
#[test]
fn store_mutants_are_detected() {
    use klamm_protocol::probe::{Mutation, activate};
    for mutant in [
        Mutation::TornTailKept,
        Mutation::FsyncErrorIgnored,
        Mutation::PageCacheTrusted,
        Mutation::RenameNoDirsync,
        Mutation::SnapshotLostNoReplay,
        Mutation::TimeIndexStale,
    ] {
        activate(Some(mutant));
        let caught = (0..400).find(|seed| {
            std::panic::catch_unwind(|| crash::run(*seed, 0))
                .map_or(true, |outcome| outcome.is_err())
        });
        activate(None);
        assert!(caught.is_some(), "{} was not detected", mutant.name());
    }
}

#[test]
fn journal_mutants_are_detected() {
    use klamm_protocol::probe::{Mutation as M, activate};
    for mutant in [
        M::JournalNotSynced,
        M::JournalNotReplayed,
        M::JournalCheckpointEarly,
        M::JournalOutlivesTruncation,
        M::JournalReplaysCompacted,
    ] {
        let fails = |seed: u64| {
            let journal = JOURNALS[1 + seed as usize % 2];
            if mutant == M::JournalReplaysCompacted {
                clean::run(seed, journal).is_err()
            } else {
                crash::run(seed, journal).is_err()
            }
        };
        activate(Some(mutant));
        let caught =
            (0..400).find(|seed| std::panic::catch_unwind(|| fails(*seed)).unwrap_or(true));
        activate(None);
        assert!(caught.is_some(), "{} was not detected", mutant.name());
    }
}

#[test]
fn an_operation_retried_after_a_full_disk_succeeds_and_is_durable() {
    let log = LogId(1);
    for (seed, power) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut made = Full::new(seed);
        made.assert_rejected(full::create(log));
        assert_eq!(made.execute(StoreOp::Reopen { log }), Err(StoreFault::Gone), "it is unknown");
        made.execute_ok(full::create(LogId(2)));
        assert_eq!(made.found(power).state.expect("it is whole").end, Offset(0));

        let mut cut = Full::new(seed);
        cut.fill();
        let op = StoreOp::Truncate { log, to: Offset(20) };
        cut.assert_rejected(op.clone());
        assert_eq!(
            cut.execute(op.clone()),
            Err(StoreFault::Closed),
            "the store must be opened first"
        );
        cut.execute_ok(StoreOp::Reopen { log });
        cut.execute_ok(op);
        assert_eq!(cut.found(power).state.expect("a truncation is not corruption").end, Offset(20));

        let mut emptied = Full::new(seed);
        emptied.fill();
        let op = StoreOp::Restart { log, at: Offset(0) };
        emptied.assert_rejected(op.clone());
        emptied.execute_ok(op);
        assert_eq!(emptied.found(power).state.expect("a restart is not corruption").end, Offset(0));
    }
}

#[test]
fn a_log_that_was_deleted_on_a_full_disk_leaves_no_recovery_point_to_a_new_one_of_its_name() {
    for (seed, power) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut recreated = Full::new(seed);
        recreated.fill();
        assert_eq!(
            recreated.execute_on_full_disk(StoreOp::Delete { log: LogId(1), aside: false }),
            Ok(Stored::Done)
        );
        recreated.assert_rejected(full::create(LogId(2)));
        recreated.execute_ok(full::create(LogId(3)));
        assert_eq!(recreated.found(power).state.expect("nothing of it was lost").end, Offset(0));
    }
}

/// Found through a mutant's timing (seed 22): the directory went offline, because a file that it
/// was about to sync was gone.
#[test]
fn compacting_a_segment_before_its_sync_is_harmless() {
    passes!("a segment was replaced before its sync");
    passes!("a segment was deleted before its sync");
    for seed in 0..200 {
        sealing::run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn directory_entries_that_share_a_sync_are_durable_once_acknowledged() {
    let mut stats = std::collections::BTreeSet::new();
    for seed in 0..6 {
        for completions in 0.. {
            let (acknowledged, is_done) = names::run(seed, completions);
            stats.insert(acknowledged);
            if is_done {
                break;
            }
        }
    }
    assert!(stats.len() > 4, "crashes fell between acknowledgements: {stats:?}");
}
