//! The `large` command.

use super::{Job, RunResult, Tier, catch_panic, print_result, timed};
use crate::plan::NODES_MAX;
use crate::plan::Plan;
use crate::run::{Size, run_large};
use procfs_core::FromRead as _;
use procfs_core::process::Status;
use std::process::ExitCode;
use std::time::Instant;

#[derive(clap::Args)]
pub(super) struct Large {
    /// The seed to run.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of brokers, in four racks. The cluster also has three controllers.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(4..=i64::from(NODES_MAX)))]
    brokers: u32,
    /// Number of topics, each with one partition and three replicas.
    #[arg(long, default_value_t = 18_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    topics: u32,
}

#[expect(clippy::disallowed_methods, reason = "the wall time of a run is measured from outside")]
pub(super) fn large(&Large { seed, brokers, topics }: &Large) -> ExitCode {
    let started = Instant::now();
    let mut on_phase = |phase: &str, at: u64| {
        let memory = peak_memory()
            .map(|kib| format!(", peak memory {:.2} GiB", kib / f64::from(1 << 20)))
            .unwrap_or_default();
        println!(
            "{:7.1}s {phase} (wall {:.0}s{memory})",
            at as f64 / 1e9,
            started.elapsed().as_secs_f64()
        );
    };
    let (outcome, wall) =
        timed(|| catch_panic(None, || run_large(seed, Size { brokers, topics }, &mut on_phase)));
    if let Ok(outcome) = &outcome {
        on_phase("the run has ended", outcome.virtual_ns);
    }
    print_result(
        &Job::of_plan(Plan::general(seed), Tier::Mesh),
        &RunResult { outcome, features: Default::default(), wall, cpu: wall },
    )
}

/// In KiB, where the system reports it.
fn peak_memory() -> Option<f64> {
    Status::from_file("/proc/self/status").ok()?.vmhwm.map(|kib| kib as f64)
}
