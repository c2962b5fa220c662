//! The `explore` command, which checks all schedules of a small cluster.

use super::{mutant, progress_bar, set_mutant};
use clap::ValueEnum;
use klamm_explore::explore::{self, Count, End, Limits, Model};
use klamm_explore::partition::{self, PartitionModel};
use klamm_explore::quorum::{self, QuorumModel};
use klamm_protocol::probe::Mutation;
use std::process::ExitCode;
use std::time::Instant;

/// The model and its bounds. The default bounds take about a second to explore.
#[derive(clap::Args)]
pub(super) struct Explore {
    /// The model to check.
    #[arg(long)]
    model: ModelKind,
    /// Quorum model: number of voters.
    #[arg(long)]
    voters: Option<usize>,
    /// Quorum model: number of observers.
    #[arg(long)]
    observers: Option<usize>,
    /// Quorum model: highest epoch.
    #[arg(long)]
    epochs: Option<i32>,
    /// Quorum model: maximum number of records in a log.
    #[arg(long)]
    log: Option<usize>,
    /// Maximum number of messages in flight.
    #[arg(long)]
    flight: Option<usize>,
    /// Maximum number of timer expirations.
    #[arg(long)]
    timers: Option<u8>,
    /// Maximum number of crashes.
    #[arg(long)]
    crashes: Option<u8>,
    /// Maximum number of lost messages.
    #[arg(long)]
    losses: Option<u8>,
    /// Maximum number of records written.
    #[arg(long)]
    writes: Option<u8>,
    /// Partition model: maximum number of leader elections.
    #[arg(long)]
    elections: Option<u8>,
    /// Partition model: maximum number of ISR shrinks by the controller.
    #[arg(long)]
    shrinks: Option<u8>,
    /// Partition model: maximum number of immediate retries.
    #[arg(long)]
    retries: Option<u8>,
    /// Enable a mutant: a deliberate bug that the model checker should detect.
    #[arg(long, value_parser = mutant)]
    mutant: Option<Mutation>,
    /// Stop after this many states.
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true)]
    states: u64,
    /// Stop when memory use reaches this many MiB.
    #[arg(long, value_name = "MIB", default_value_t = 8192)]
    memory: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ModelKind {
    /// The metadata quorum: leader election and commitment.
    Quorum,
    /// One partition on three brokers, with a scripted controller.
    Partition,
}

impl Explore {
    fn quorum(&self) -> QuorumModel {
        let defaults = quorum::Bounds::DEFAULT;
        QuorumModel {
            bounds: quorum::Bounds {
                voters: self.voters.unwrap_or(defaults.voters),
                observers: self.observers.unwrap_or(defaults.observers),
                epochs: self.epochs.unwrap_or(defaults.epochs),
                log: self.log.unwrap_or(defaults.log),
                flight: self.flight.unwrap_or(defaults.flight),
                timers: self.timers.unwrap_or(defaults.timers),
                crashes: self.crashes.unwrap_or(defaults.crashes),
                losses: self.losses.unwrap_or(defaults.losses),
                writes: self.writes.unwrap_or(defaults.writes),
            },
        }
    }

    fn partition(&self) -> PartitionModel {
        let defaults = partition::Bounds::DEFAULT;
        PartitionModel {
            bounds: partition::Bounds {
                flight: self.flight.unwrap_or(defaults.flight),
                timers: self.timers.unwrap_or(defaults.timers),
                crashes: self.crashes.unwrap_or(defaults.crashes),
                losses: self.losses.unwrap_or(defaults.losses),
                writes: self.writes.unwrap_or(defaults.writes),
                elections: self.elections.unwrap_or(defaults.elections),
                shrinks: self.shrinks.unwrap_or(defaults.shrinks),
                retries: self.retries.unwrap_or(defaults.retries),
            },
        }
    }
}

pub(super) fn explore(args: &Explore) -> ExitCode {
    set_mutant(args.mutant);
    let limits = Limits { states: args.states, bytes: args.memory << 20 };
    match args.model {
        ModelKind::Quorum => run_model(&args.quorum(), args.quorum().bounds, limits),
        ModelKind::Partition => run_model(&args.partition(), args.partition().bounds, limits),
    }
}

#[expect(clippy::disallowed_methods, reason = "the wall time is measured from outside")]
fn run_model(model: &impl Model, bounds: impl std::fmt::Display, limits: Limits) -> ExitCode {
    println!("bounds: {bounds}");
    let bar = progress_bar(None, "{spinner} {pos} states {per_sec} {elapsed} {msg}");
    let before = Instant::now();
    let (count, end) = explore::explore(model, limits, |count| {
        bar.set_position(count.states);
        bar.set_message(format!("depth {}, {} states queued", count.depth, count.frontier));
    });
    bar.finish_and_clear();
    print_result(&count, &end, before.elapsed().as_secs_f64());
    ExitCode::from(u8::from(end != End::Complete))
}

fn print_result(count: &Count, end: &End, seconds: f64) {
    let verdict = match end {
        End::Complete => "complete".to_owned(),
        End::LimitReached(limit) => format!(
            "incomplete: reached the --{limit} limit with {} states unexplored",
            count.frontier
        ),
        End::Violation { what, steps } => {
            for (number, step) in steps.iter().enumerate() {
                println!("{:4}. {step}", number + 1);
            }
            println!("violation: {what}");
            "violation".to_owned()
        }
    };
    let Count { states, transitions, beyond, depth, widest, .. } = count;
    println!(
        "{states} states, {transitions} transitions ({beyond} out of bounds), depth {depth}, at \
         most {widest} states per level, {seconds:.1} s: {verdict}"
    );
}
