//! The `sweep` command, which runs many seeds in parallel.

use super::journal::Journal;
use super::shard::Shard;
use super::summary::Summary;
use super::{Job, RunArgs, RunResult, amount, failed, replay_options, seeds};
use crate::report::Recorder;
use anyhow::Result;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// The journal is written after this many seeds.
const SAVE_EVERY: usize = 20;

#[derive(clap::Args)]
pub(super) struct Sweep {
    /// Seed range as START..END; END is excluded [default: 0..1000, or no end with --minutes].
    #[arg(long, value_parser = seeds)]
    seeds: Option<Range<u64>>,
    #[command(flatten)]
    args: RunArgs,
    /// Number of seeds to run in parallel [default: number of cores].
    #[arg(long)]
    jobs: Option<usize>,
    /// Continue after a violation and report all failing seeds.
    #[arg(long)]
    all: bool,
    /// Save the results to this file, for `merge`, and resume from it. The file is only valid for
    /// the same build and options, except --seeds, --minutes and --jobs.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Run only every Nth seed, starting with the Ith. I counts from 0.
    #[arg(long, value_name = "I/N", default_value = "0/1")]
    shard: Shard,
    /// Start no more seeds after this many minutes.
    #[arg(long, value_parser = amount)]
    minutes: Option<f64>,
}

/// Runs the seeds on `jobs` threads and passes each outcome to `on_result`, which returns whether
/// to continue.
pub(super) fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    args: RunArgs,
    jobs: Option<usize>,
    mut on_result: impl FnMut(u64, &RunResult) -> bool + Send,
) {
    let run = |seed| Job::of_seed(seed, args).run(&Recorder::default());
    in_parallel(seeds, jobs, run, |seed, result| on_result(seed, &result));
}

/// The same for any `run` that catches its panics. Each gets a thread of its own, so that no
/// thread-local leaks from one to the next.
pub(super) fn in_parallel<T: Send>(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: Option<usize>,
    run: impl Fn(u64) -> T + Sync,
    on_result: impl FnMut(u64, T) -> bool + Send,
) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let seeds = Mutex::new(seeds);
    let on_result = Mutex::new(on_result);
    let stop = AtomicBool::new(false);
    let next = || seeds.lock().expect("the lock is not poisoned").next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.unwrap_or(cores).max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed)
                    && let Some(seed) = next()
                {
                    let result = std::thread::scope(|scope| scope.spawn(|| run(seed)).join())
                        .expect("a run's panic is caught inside");
                    // Report before this thread takes another seed, whose run might be wasted.
                    if !on_result.lock().expect("the lock is not poisoned")(seed, result) {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

pub(super) fn sweep(sweep: &Sweep) -> ExitCode {
    let print = |mut summary: Summary| {
        ExitCode::from(u8::from(
            !summary.print(sweep.args.tier.name(), &replay_options(sweep.args)),
        ))
    };
    sweep.run().map_or_else(failed, print)
}

/// Runs all of the seeds, also after a violation.
pub(super) fn run_to_end(seeds: Range<u64>, args: RunArgs, jobs: Option<usize>) -> Summary {
    let sweep = Sweep {
        seeds: Some(seeds),
        args,
        jobs,
        all: true,
        resume: None,
        shard: Shard::default(),
        minutes: None,
    };
    sweep.run().expect("only a journal can fail")
}

impl Sweep {
    /// Runs the seeds that are not in the journal, and shows the progress.
    fn run(&self) -> Result<Summary> {
        let Self { args, jobs, all, shard, minutes, .. } = *self;
        let seeds =
            self.seeds.clone().unwrap_or(if minutes.is_some() { 0..u64::MAX } else { 0..1_000 });
        let (journal, summary) =
            self.resume.as_ref().map(|path| Journal::open(path, args, shard)).transpose()?.unzip();
        let mut summary: Summary = summary.unwrap_or_default();
        let save = |summary: &Summary, is_finished| {
            journal.as_ref().map_or(Ok(()), |journal| journal.save(summary, is_finished))
        };
        let (done, virtual_before) = (summary.seeds.clone(), summary.virtual_ns);
        let left = (shard.count_below(seeds.end) - shard.count_below(seeds.start))
            .saturating_sub(done.range(seeds.clone()).count() as u64);
        let bar = ProgressBar::with_draw_target(Some(left), ProgressDrawTarget::stderr());
        let template = if minutes.is_some() {
            "{elapsed} {pos} seeds {per_sec} {msg}"
        } else {
            "{bar:40} {pos}/{len} seeds {per_sec} eta {eta} {msg}"
        };
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        let has_time =
            |_: &u64| minutes.is_none_or(|minutes| bar.elapsed().as_secs_f64() < 60.0 * minutes);
        let mut saved = Ok(());
        run_all(
            seeds
                .filter(|number| shard.contains(*number) && !done.contains(number))
                .take_while(has_time),
            args,
            jobs,
            |number, result| {
                summary.add(number, args, result);
                let broken = result.first_rule();
                if all && let Some(rule) = &broken {
                    bar.suspend(|| eprintln!("seed {} failed: {rule}", args.seed(number)));
                }
                if summary.seeds.len().is_multiple_of(SAVE_EVERY) && saved.is_ok() {
                    saved = save(&summary, false);
                }
                bar.inc(1);
                let hours = (summary.virtual_ns - virtual_before) as f64 / 3.6e12;
                bar.set_message(format!(
                    "{:.3} virtual h/s, {} failed",
                    hours / bar.elapsed().as_secs_f64(),
                    summary.failed.len()
                ));
                saved.is_ok() && (all || broken.is_none())
            },
        );
        bar.finish_and_clear();
        if summary.seeds.is_empty() {
            eprintln!("warning: no seed was run");
        }
        saved.and_then(|()| save(&summary, true)).map(|()| summary)
    }
}
