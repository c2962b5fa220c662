//! The `scenario` command, which runs a user's scenario with many seeds and sums up what its clients
//! saw.

use super::sweep::in_parallel;
use super::{catch_panic, seeds};
use crate::run::{ScenarioRun, run_scenario};
use crate::scenario::Scenario;
use crate::workload::traffic::Tally;
use anyhow::{Context as _, Result};
use indicatif::ProgressBar;
use klamm_protocol::collections::SharedSort as _;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The failing seeds that get a line each.
const SHOWN_MAX: usize = 10;

#[derive(clap::Args)]
pub(super) struct ScenarioArgs {
    /// The scenario file.
    file: PathBuf,
    /// Seed range as START..END; END is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..100")]
    seeds: Range<u64>,
    /// Run only this seed, and print the nodes' log lines and the faults.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of seeds to run in parallel [default: number of cores].
    #[arg(long)]
    jobs: Option<usize>,
}

/// By seed. A run in which a node panicked has the message as its only error.
type Runs = BTreeMap<u64, ScenarioRun>;

pub(super) fn scenario(args: &ScenarioArgs) -> Result<ExitCode> {
    let scenario = Scenario::read(&args.file)?;
    scenario.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let seeds = args.seed.map_or(args.seeds.start..=args.seeds.end - 1, |seed| seed..=seed);
    let bar = ProgressBar::new(seeds.end() - seeds.start() + 1);
    let (mut runs, mut result) = (Runs::new(), Ok(()));
    let run_one = |seed| {
        catch_panic(None, || run_scenario(&scenario, seed)).unwrap_or_else(|panic| {
            let tally = Tally { errors: vec![format!("panic: {panic}")], ..Tally::default() };
            Ok(ScenarioRun { tally, skipped: Vec::new(), notes: Vec::new() })
        })
    };
    in_parallel(seeds, args.jobs, run_one, |seed, run| {
        bar.inc(1);
        match run {
            Ok(run) if args.seed.is_some() => drop(runs.insert(seed, run)),
            Ok(run) => drop(runs.insert(seed, ScenarioRun { notes: Vec::new(), ..run })),
            Err(why) => result = Err(why),
        }
        result.is_ok()
    });
    bar.finish_and_clear();
    result.with_context(|| args.file.display().to_string())?;
    for (at, node, level, text) in runs.values().flat_map(|run| &run.notes) {
        println!("{at:10.3}s node {node} {level:?} {}", text.escape_debug());
    }
    Ok(ExitCode::from(u8::from(!print(&scenario, &runs))))
}

/// What went wrong in a run.
fn failures(scenario: &Scenario, tally: &Tally) -> Vec<String> {
    let mut failures = tally.errors.clone();
    if tally.lost > 0 {
        failures.push(format!("{} acknowledged record(s) lost", tally.lost));
    }
    if !tally.unavailable.is_empty() {
        failures.push(format!("cannot read {}", tally.unavailable.join(", ")));
    }
    for (group, tally) in scenario.groups.iter().zip(&tally.groups).filter(|it| it.1.missed > 0) {
        failures.push(format!("group {:?} missed {} record(s)", group.name, tally.missed));
    }
    failures
}

/// Returns whether all runs are clean.
fn print(scenario: &Scenario, runs: &Runs) -> bool {
    let failed = runs.iter().map(|(seed, run)| (seed, failures(scenario, &run.tally)));
    let failed: Vec<_> = failed.filter(|(_, failures)| !failures.is_empty()).collect();
    for (seed, failures) in failed.iter().take(SHOWN_MAX) {
        println!("seed {seed}: {}", failures.join("; "));
    }
    for event in &scenario.events {
        let count = runs.values().filter(|run| run.skipped.contains(&event.line)).count();
        if count > 0 {
            println!(
                "line {}: no effect in {count} seed(s), its target was missing, down or still had \
                 such a fault",
                event.line
            );
        }
    }
    let sum = |of: &dyn Fn(&Tally) -> u64| runs.values().map(|run| of(&run.tally)).sum::<u64>();
    println!(
        "producers: {} records acknowledged, {} lost, {} duplicated, {} expired; {} sends failed",
        sum(&|it| it.acknowledged),
        sum(&|it| it.lost),
        sum(&|it| it.duplicated),
        sum(&|it| it.expired),
        sum(&|it| it.failed),
    );
    println!("producers: longest wait {}", longest(runs, |it| it.longest_wait));
    for (number, group) in scenario.groups.iter().enumerate() {
        let of = |tally: &Tally| tally.groups.get(number).copied().unwrap_or_default();
        let (missed, twice) = (sum(&|it| of(it).missed), sum(&|it| of(it).redelivered));
        println!("group {:?}: {missed} records missed, {twice} redelivered", group.name);
        println!(
            "group {:?}: longest delay {}",
            group.name,
            longest(runs, |it| of(it).longest_delay)
        );
    }
    println!("{} seed(s), {} failed", runs.len(), failed.len());
    failed.is_empty()
}

fn longest(runs: &Runs, of: impl Fn(&Tally) -> Duration) -> String {
    let mut all: Vec<(Duration, u64)> =
        runs.iter().map(|(seed, run)| (of(&run.tally), *seed)).collect();
    all.shared_sort();
    let ((worst, seed), (median, _)) = (all[all.len() - 1], all[all.len() / 2]);
    let (worst, median) = (worst.as_secs_f64(), median.as_secs_f64());
    format!("{worst:.2} s in seed {seed}, {median:.2} s in the median seed")
}
