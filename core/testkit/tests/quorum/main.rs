//! The quorum under random schedules of crashes, partitions, pauses, lost and delayed messages, and
//! voter changes. Invariants are checked after each event.

#[expect(clippy::wildcard_enum_match_arm, reason = "the tests handle only the quorum's messages")]
mod world;

use world::{Stats, World};

const DEFAULT_SEEDS: u64 = 300;

fn run(seed: u64) -> Stats {
    let mut world = World::new(seed);
    world.run(seed);
    world.stats
}

/// `KLAMM_QUORUM_SEEDS=20000` runs more of them, `KLAMM_QUORUM_SEED=7` shows one.
fn seeds(default: u64) -> u64 {
    std::env::var("KLAMM_QUORUM_SEEDS")
        .map_or(default, |seeds| seeds.parse().expect("a number of seeds"))
}

#[test]
fn no_schedule_loses_committed_records() {
    let mut total = Stats::default();
    let mut failed = Vec::new();
    let run_seeds = seeds(DEFAULT_SEEDS);
    for seed in 0..run_seeds {
        let Ok(seen) = std::panic::catch_unwind(|| run(seed)) else {
            failed.push(seed);
            continue;
        };
        total.elections += seen.elections;
        total.committed += seen.committed;
        total.crashes += seen.crashes;
        total.lost_records += seen.lost_records;
        total.lost_elections += seen.lost_elections;
        total.truncations += seen.truncations;
        total.changes += seen.changes;
        total.wipes += seen.wipes;
        total.events += seen.events;
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
    println!("{total:?}");
    if run_seeds < DEFAULT_SEEDS {
        return;
    }
    // Check that the schedules have exercised the faults.
    assert!(total.elections > 700 && total.committed > 12_000 && total.crashes > 3000, "{total:?}");
    assert!(
        total.lost_records > 50 && total.lost_elections > 20 && total.truncations > 60,
        "{total:?}"
    );
    assert!(total.changes > 50 && total.wipes > 5, "{total:?}");
}

/// Without yielding to better rivals, three in four of these failovers take more than one election.
#[test]
fn simultaneous_detection_of_leader_failure_rarely_splits_the_vote() {
    let epochs: Vec<i32> = (0..500).filter_map(|seed| World::new(seed).failover()).collect();
    let split = epochs.iter().filter(|epochs| **epochs > 1).count();
    assert!(
        epochs.len() > 250 && split * 10 < epochs.len(),
        "{split} of {} failovers took more than one election",
        epochs.len()
    );
}

/// Removing any of these guards makes some schedule fail.
#[test]
fn each_mutant_is_detected() {
    use klamm_protocol::probe::{Mutation, activate};
    for mutant in [
        Mutation::VoteForgotten,
        Mutation::SameEpochLeader,
        Mutation::CommitOldEpoch,
        Mutation::HwNotVoters,
    ] {
        activate(Some(mutant));
        let caught = (0..seeds(2000)).find(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
        activate(None);
        println!("{}: {caught:?}", mutant.name());
        assert!(caught.is_some(), "{} was not detected", mutant.name());
    }
}

/// Traces one seed: `KLAMM_QUORUM_SEED=n cargo test -p klamm-testkit show -- --nocapture`.
#[test]
fn show() {
    let seed = std::env::var("KLAMM_QUORUM_SEED").map_or(0, |seed| seed.parse().expect("a seed"));
    let mut world = World::new(seed);
    world.trace = Some(Vec::new());
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run(seed)));
    for line in world.trace.unwrap_or_default() {
        println!("{line}");
    }
    assert!(outcome.is_ok(), "seed {seed} failed");
}
