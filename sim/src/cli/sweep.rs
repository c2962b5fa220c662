//! Many seeds at once.

use super::journal::Journal;
use super::{How, Job, Ran, failed, replay_line};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};

/// A journal is written after so many seeds.
const KEPT_EVERY: usize = 20;

/// What many runs came to.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    /// Those that were run, by their numbers within the profile.
    pub(super) seeds: BTreeSet<u64>,
    pub(super) failed: Vec<(u64, Vec<String>)>,
    small: u64,
    inputs: u64,
    /// Those of them that went to seeds below full size.
    small_inputs: u64,
    virtual_ns: u64,
    failovers: Vec<u64>,
    cpu_ns: u64,
    acknowledged: Vec<u64>,
    bites: Vec<u64>,
    faults: BTreeMap<String, (u64, u64)>,
    /// By probe, how many seeds passed it.
    pub(super) probes: BTreeMap<String, u64>,
}

impl Summary {
    fn add(&mut self, number: u64, how: How, ran: &Ran) {
        self.seeds.insert(number);
        self.cpu_ns += u64::try_from(ran.cpu.as_nanos()).unwrap_or(u64::MAX);
        let violations = ran.violations();
        if !violations.is_empty() {
            self.failed.push((how.seed(number), violations));
        }
        let Ok(outcome) = &ran.outcome else { return };
        self.small += u64::from(!outcome.is_full_size());
        self.inputs += outcome.counts.inputs;
        self.small_inputs += if outcome.is_full_size() { 0 } else { outcome.counts.inputs };
        self.virtual_ns += outcome.virtual_ns;
        self.failovers.extend(outcome.failover_ns);
        self.acknowledged.push(outcome.acknowledged);
        self.bites.push(outcome.bites());
        for (name, (planned, bit)) in &outcome.faults {
            let sum = self.faults.entry((*name).to_owned()).or_default();
            (sum.0, sum.1) = (sum.0 + planned, sum.1 + bit);
        }
        outcome.probes.keys().for_each(|name| *self.probes.entry((*name).to_owned()).or_default() += 1);
    }
}

fn median(of: &mut [u64]) -> u64 {
    of.sort_unstable();
    of.get(of.len() / 2).copied().unwrap_or(0)
}

/// Runs the seeds on `jobs` threads, telling each outcome as it comes; `tell` answers whether to go on.
pub(super) fn run_all(seeds: impl Iterator<Item = u64> + Send, how: How, jobs: Option<usize>, mut tell: impl FnMut(u64, &Ran) -> bool) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (next, stop) = (Mutex::new(seeds), AtomicBool::new(false));
    let (tx, rx) = mpsc::sync_channel(64);
    std::thread::scope(|scope| {
        for _ in 0..jobs.unwrap_or(cores).max(1) {
            let (tx, next, stop) = (tx.clone(), &next, &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let Some(seed) = next.lock().expect("nothing panics holding it").next() else { return };
                    if tx.send((seed, Job::of_seed(seed, how).run_apart())).is_err() {
                        return;
                    }
                }
            });
        }
        drop(tx);
        for (seed, ran) in rx {
            if !tell(seed, &ran) {
                stop.store(true, Ordering::Relaxed);
            }
        }
    });
}

pub(super) fn sweep(seeds: Range<u64>, how: How, jobs: Option<usize>, all: bool, resume: Option<&Path>) -> ExitCode {
    run_through(seeds, how, jobs, all, resume).map_or_else(|why| failed(&why), |mut summary| summary.print(how))
}

/// Runs the seeds that the journal at `resume` does not know, showing how it goes.
pub(super) fn run_through(seeds: Range<u64>, how: How, jobs: Option<usize>, all: bool, resume: Option<&Path>) -> Result<Summary, String> {
    let (journal, summary) = resume.map(|path| Journal::open(path, how)).transpose()?.unzip();
    let mut summary: Summary = summary.unwrap_or_default();
    let keep = |summary: &Summary| journal.as_ref().map_or(Ok(()), |journal| journal.keep(summary));
    let (done, virtual_before) = (summary.seeds.clone(), summary.virtual_ns);
    let left = seeds.end - seeds.start - done.range(seeds.clone()).count() as u64;
    let bar = ProgressBar::with_draw_target(Some(left), ProgressDrawTarget::stderr());
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} seeds {per_sec} eta {eta} {msg}").expect("a template of ours"));
    let mut kept = Ok(());
    run_all(seeds.filter(|number| !done.contains(number)), how, jobs, |number, ran| {
        summary.add(number, how, ran);
        let broken = ran.broken_rule();
        if let Some(rule) = broken.as_ref().filter(|_| all) {
            bar.suspend(|| eprintln!("seed {} failed: {rule}", how.seed(number)));
        }
        if summary.seeds.len().is_multiple_of(KEPT_EVERY) && kept.is_ok() {
            kept = keep(&summary);
        }
        bar.inc(1);
        let hours = (summary.virtual_ns - virtual_before) as f64 / 3.6e12;
        bar.set_message(format!("{:.3} virtual h/s, {} failed", hours / bar.elapsed().as_secs_f64(), summary.failed.len()));
        kept.is_ok() && (all || broken.is_none())
    });
    bar.finish_and_clear();
    kept.and_then(|()| keep(&summary)).map(|()| summary)
}

/// So many violations of a seed are told in words.
const WORDS_MAX: usize = 3;

impl Summary {
    fn print(&mut self, how: How) -> ExitCode {
        for (name, seeds) in &self.probes {
            println!("probe {seeds:7} {name}");
        }
        for (name, (planned, bit)) in &self.faults {
            println!("fault {name:12} planned {planned:7} took effect {bit:7}");
        }
        self.failed.sort();
        for (seed, violations) in self.failed.iter().take(20) {
            let more = violations.len().saturating_sub(WORDS_MAX);
            let and_more = if more > 0 { format!(" | and {more} more") } else { String::new() };
            println!("seed {seed}: {}{and_more}", violations[..violations.len() - more].join(" | "));
            println!("  replay: {}", replay_line(*seed, how));
        }
        if let Some(longest) = self.failovers.iter().max().copied() {
            let (count, median) = (self.failovers.len(), median(&mut self.failovers));
            println!("failovers after recovery: {count}, median {:.3} s, max {:.3} s", median as f64 / 1e9, longest as f64 / 1e9);
        }
        let (acknowledged, bites) = (median(&mut self.acknowledged), median(&mut self.bites));
        let virtual_s = self.virtual_ns as f64 / 1e9;
        let cpu_s = (self.cpu_ns as f64 / 1e9).max(1e-9);
        println!(
            "swept {} seeds tier {}: {} failed, {} below full size, median {acknowledged} acknowledged sends and {bites} effective faults, \
             {:.1} virtual h, {} inputs ({} in seeds of full size), {:.0} inputs and {:.0} virtual s per CPU-second",
            self.seeds.len(),
            how.tier.name(),
            self.failed.len(),
            self.small,
            virtual_s / 3600.0,
            self.inputs,
            self.inputs - self.small_inputs,
            self.inputs as f64 / cpu_s,
            virtual_s / cpu_s,
        );
        ExitCode::from(u8::from(!self.failed.is_empty()))
    }
}
