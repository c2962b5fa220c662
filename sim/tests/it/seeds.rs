//! Runs the first few seeds of a sweep on the mesh, in this process. They must be clean, of full
//! size, and the same as in the optimized simulator.

use crate::nested;
use klamm_sim::plan::Plan;
use klamm_sim::report::outcome::Outcome;
use std::collections::BTreeSet;

/// How many seeds of a sweep are run here; `cargo sim sweep` is for more.
const SEEDS: u64 = 4;
/// The number of seeds on a cluster of three.
const CLUSTER_SEEDS: u64 = 2;

/// Runs a seed in a thread of its own, as every run requires.
fn run_seed(seed: u64, nodes: u32) -> Outcome {
    std::thread::spawn(move || Plan::general(seed).on(nodes).run())
        .join()
        .unwrap_or_else(|_| panic!("seed {seed} panicked"))
}

/// Runs all of `seeds`, as many at once as there are cores, and gives the outcomes in their order.
fn run_all(seeds: Vec<u64>, nodes: u32) -> Vec<Outcome> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut outcomes = Vec::new();
    for group in seeds.chunks(cores) {
        let running: Vec<_> = group
            .iter()
            .map(|seed| {
                std::thread::spawn({
                    let seed = *seed;
                    move || run_seed(seed, nodes)
                })
            })
            .collect();
        outcomes.extend(
            running
                .into_iter()
                .map(|run| run.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))),
        );
    }
    outcomes
}

#[test]
fn the_first_seeds_are_clean() {
    assert_clean_and_reproducible(&run_all((0..SEEDS).collect(), 1), 1);
}

#[test]
fn clusters_of_three_are_clean() {
    assert_clean_and_reproducible(&run_all((0..CLUSTER_SEEDS).collect(), 3), 3);
}

fn assert_clean_and_reproducible(outcomes: &[Outcome], nodes: u32) {
    for outcome in outcomes {
        let seed = outcome.seed;
        assert!(
            outcome.is_clean(),
            "seed {seed}: {:#?}\nreplay: cargo sim run --seed {seed} --nodes {nodes}",
            outcome.violations
        );
    }
    let traces: BTreeSet<u64> = outcomes.iter().map(|outcome| outcome.trace).collect();
    assert_eq!(traces.len(), outcomes.len(), "different seeds give different runs");
    // Compare with another process, built with a different profile.
    for outcome in outcomes {
        let run = nested::cargo("sim")
            .args(["run", "--nodes", &nodes.to_string(), "--seed", &outcome.seed.to_string()])
            .output()
            .expect("cargo starts");
        let output = [run.stdout, run.stderr].concat();
        let output = String::from_utf8_lossy(&output);
        let same = format!("trace {:016x} events {} ", outcome.trace, outcome.events);
        assert!(
            output.contains(&same),
            "seed {} on {nodes}: {same} here, and there\n{output}",
            outcome.seed
        );
    }
    // A seed in which nothing happened proves nothing, but a few may be small.
    let small: Vec<u64> = outcomes
        .iter()
        .filter(|outcome| !outcome.is_full_size())
        .map(|outcome| outcome.seed)
        .collect();
    assert!(small.len() * 4 < outcomes.len(), "too many seeds below full size: {small:?}");
}
