//! The command line of the simulator.

mod conformance;
mod coverage;
mod damage;
mod explore;
mod journal;
mod large;
mod merge;
mod meta;
mod mutants;
mod pairs;
mod report;
mod scenario;
mod shard;
mod speed;
mod summary;
mod sweep;
mod tapes;

use crate::check::features::Features;
use crate::plan::Plan;
use crate::plan::profile::Profile;
use crate::plan::{NODES_MAX, Traffic};
use crate::report::Recorder;
use crate::report::outcome::{Outcome, rule_of};
use crate::run;
use crate::run::tape::Tape;
use crate::scenario::convert::convert;
use crate::world::decisions::Decider;
use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use klamm_protocol::probe::Mutation;
use procfs_core::FromRead as _;
use procfs_core::process::Schedstat;
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The maximum number of violations printed for one run. Later ones mostly follow from the first.
const VIOLATIONS_MAX: usize = 20;

/// Deterministic simulator for klamm clusters: the same seed and commit always give the same run.
#[derive(Parser)]
#[command(
    name = "cargo sim",
    version = env!("VERSION_WITH_COMMIT"),
    after_help = "Examples:\n  cargo sim run --seed 7\n  cargo sim sweep --seeds 0..1000\n  cargo sim shrink --seed 7 --nodes 3 --mutant trunc-to-hw --out small.json\n  \
                  cargo sim replay small.json\n  cargo sim scenario incident.txt\n  cargo sim explore --model quorum\n  cargo sim mutants"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed. The last line has the verdict and the trace hash. Exits with 1 on a violation.
    Run {
        /// The seed to run.
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        args: RunArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Dump the state of all nodes at this virtual time (see `--notes`) and keep the messages
        /// around it in the report. Mesh tier only.
        #[arg(long, value_name = "SECONDS", value_parser = amount)]
        look_at: Option<f64>,
    },
    /// Replay a tape (a recorded run). Decisions missing from the tape are drawn from its seed and
    /// counted.
    Replay {
        /// The tape file.
        file: PathBuf,
        /// Ignore the mutant named in the tape.
        #[arg(long)]
        clean: bool,
        /// The simulation tier. The madsim tier uses only the tape's plan, not its decisions.
        #[arg(long, default_value = "mesh")]
        tier: Tier,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Minimize a failing run: remove faults, clients, nodes and delays while the same rule is
    /// still violated. On the madsim tier only the plan is minimized.
    Shrink {
        #[command(flatten)]
        input: tapes::ShrinkInput,
        /// Write the tape of the smallest failing run to this file.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Maximum number of runs to try.
        #[arg(long, default_value_t = 400)]
        tries: u32,
    },
    /// Run a range of seeds in parallel. The last line is a summary. Exits with 1 on any violation.
    Sweep(sweep::Sweep),
    /// Run a scenario file with many seeds, and report the losses and pauses that its clients saw.
    /// Exits with 1 if a record is lost, missed or cannot be read.
    Scenario(scenario::ScenarioArgs),
    /// Print a scenario with the nodes, configuration and faults of a `cargo jepsen run`.
    Convert {
        /// The folder of the run.
        folder: PathBuf,
    },
    /// Merge the result files of a sweep's shards into one report. Exits with 1 on any violation,
    /// or if a shard is missing.
    Merge {
        /// Files written by `sweep --resume`.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Run a large cluster through a rack failure and a controller failover, on the mesh tier.
    /// Exits with 1 on a violation.
    Large(large::Large),
    /// Flip a bit in every kind of file and every batch field of one replica. Exits with 1 if a
    /// record is lost or an aborted one is served.
    Damage(damage::Damage),
    /// Check the responses of a healthy cluster of three nodes against a model of Kafka. Exits with
    /// 1 if one is not allowed.
    Conformance(conformance::Conformance),
    /// Run a range of seeds and count how many hit each probe in core and node. Exits with 1 if
    /// neither a seed nor a test hits a probe, or no seed uses a value of a config or option.
    Coverage {
        /// Seed range as START..END; END is excluded.
        #[arg(long, value_parser = seeds, default_value = "0..500")]
        seeds: Range<u64>,
        #[command(flatten)]
        args: RunArgs,
        /// Number of seeds to run in parallel [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Model-check a small cluster exhaustively. Exits with 1 on a violation (printing the shortest
    /// trace) or if a limit is reached.
    Explore(explore::Explore),
    /// Enable each mutant (a deliberate bug) in turn and count the seeds needed to detect it. Exits
    /// with 1 if one is missed.
    Mutants(mutants::MutantsArgs),
    /// Test the simulator itself: each seed must give the same trace in another process, the same
    /// verdict on both tiers and, without faults, the same logs.
    Meta {
        /// Seed range as START..END; END is excluded.
        #[arg(long, value_parser = seeds, default_value = "0..10")]
        seeds: Range<u64>,
        /// Number of nodes; 0 lets the seed choose.
        #[arg(long, default_value_t = 3, value_parser = nodes())]
        nodes: u32,
        /// Compare with this simulator executable, such as an unoptimized build [default: this
        /// executable].
        #[arg(long, value_name = "PROGRAM")]
        against: Option<PathBuf>,
    },
    /// Measure the speed of both tiers with three brokers and six partitions, under load and idle.
    Speed,
}

/// The files and extra output of a run.
#[derive(clap::Args, Clone)]
struct OutputArgs {
    /// Write the client history to this file as JSON lines.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Print the plan, the brokers' log lines and the injected faults.
    #[arg(long)]
    notes: bool,
    /// Write a report to this file: HTML, or plain text if the name ends in `.txt`.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Record the plan and all random decisions to this file for `replay`. Mesh tier only.
    #[arg(long, value_name = "FILE")]
    tape: Option<PathBuf>,
}

/// The options that select the tier, the cluster and a mutant.
#[derive(clap::Args, Clone, Copy)]
struct RunArgs {
    /// The simulation tier.
    #[arg(long, default_value = "mesh")]
    tier: Tier,
    /// Enable a mutant: a deliberate bug that the simulator should detect.
    #[arg(long, value_parser = mutant)]
    mutant: Option<Mutation>,
    /// Number of nodes; 0 lets the seed choose.
    #[arg(long, default_value_t = 0, value_parser = nodes())]
    nodes: u32,
    /// Focus on one area: from each block of consecutive seeds, run the one that exercises it most.
    #[arg(long, default_value = "general")]
    profile: Profile,
    /// Client load.
    #[arg(long, default_value = "mixed")]
    traffic: Traffic,
    #[arg(skip)]
    look_at: Option<u64>,
}

impl RunArgs {
    /// The seed that is run as the `number`th.
    fn seed(self, number: u64) -> u64 {
        self.profile.seed(number, self.nodes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Tier {
    /// Broker cores and stores on the simulator's own event loop (fast).
    Mesh,
    /// Complete nodes, including the driver and network code, on the madsim runtime.
    Madsim,
}

impl Tier {
    fn name(self) -> &'static str {
        match self {
            Self::Mesh => "mesh",
            Self::Madsim => "madsim",
        }
    }
}

fn seeds(text: &str) -> Result<Range<u64>> {
    let wrong = || {
        anyhow!(
            "invalid seed range `{text}`; expected START..END with START < END, such as 0..1000"
        )
    };
    let (first, last) = text.split_once("..").ok_or_else(wrong)?;
    let range = first.parse().map_err(|_| wrong())?..last.parse().map_err(|_| wrong())?;
    if range.is_empty() { Err(wrong()) } else { Ok(range) }
}

fn nodes() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(0..=i64::from(NODES_MAX))
}

/// A number of seconds or minutes.
fn amount(text: &str) -> Result<f64> {
    text.parse()
        .ok()
        .filter(|amount| (0.0..1e9).contains(amount))
        .context("expected a number that is not negative, such as 1.5")
}

fn mutant(text: &str) -> Result<Mutation> {
    let names = || Mutation::ALL.iter().map(|mutant| mutant.name()).collect::<Vec<_>>().join(", ");
    Mutation::ALL
        .iter()
        .copied()
        .find(|mutant| mutant.name() == text)
        .with_context(|| format!("unknown mutant `{text}`; valid names: {}", names()))
}

/// The outcome of one seed, or its panic.
struct RunResult {
    outcome: Result<Outcome, String>,
    features: Features,
    wall: Duration,
    /// CPU time of the run's thread.
    cpu: Duration,
}

/// The command that runs a seed again.
fn replay_line(seed: u64, args: RunArgs) -> String {
    format!("cargo sim run --seed {seed} {}", replay_options(args))
}

fn replay_options(args: RunArgs) -> String {
    let mutant =
        args.mutant.map(|mutant| format!(" --mutant {}", mutant.name())).unwrap_or_default();
    let traffic = if args.traffic == Traffic::Mixed {
        String::new()
    } else {
        format!(" --traffic {}", value_name(&args.traffic))
    };
    format!("--tier {} --nodes {}{traffic}{mutant}", args.tier.name(), args.nodes)
}

/// The value's name on the command line.
fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("none is hidden").get_name().to_owned()
}

impl RunResult {
    /// The first rule that was violated.
    fn first_rule(&self) -> Option<String> {
        self.violations().first().map(|violation| rule_of(violation))
    }

    /// Describes the speed of the run.
    fn speed(&self) -> Option<String> {
        let outcome = self.outcome.as_ref().ok()?;
        let cpu = self.cpu.as_secs_f64().max(1e-3);
        let inputs = outcome.counts.inputs as f64;
        let events = outcome.events as f64;
        let seconds = outcome.virtual_ns as f64 / 1e9;
        Some(format!(
            "{:.0} inputs, {:.0} events and {:.0} virtual s per CPU-second, {:.0} virtual s per \
             wall second",
            inputs / cpu,
            events / cpu,
            seconds / cpu,
            seconds / self.wall.as_secs_f64(),
        ))
    }

    fn violations(&self) -> Vec<String> {
        match &self.outcome {
            Ok(outcome) => outcome.violations.clone(),
            Err(panic) => vec![format!("panic: {panic}")],
        }
    }
}

/// A run to execute.
struct Job {
    tier: Tier,
    mutant: Option<Mutation>,
    tape: Tape,
    decider: Decider,
    /// The command that replays it.
    replay: String,
}

impl Job {
    /// The `number`th seed of its profile.
    fn of_seed(number: u64, args: RunArgs) -> Self {
        let seed = args.seed(number);
        let mut plan = Plan::general(seed).on(args.nodes).under(args.traffic);
        plan.look_at = args.look_at;
        let tape = Tape::of(plan, args.mutant.map(|mutant| mutant.name().to_owned()));
        Self {
            tier: args.tier,
            mutant: args.mutant,
            tape,
            decider: Decider::of_seed(seed),
            replay: replay_line(seed, args),
        }
    }

    /// A plan that has no command line.
    fn of_plan(plan: Plan, tier: Tier) -> Self {
        Self {
            tier,
            mutant: None,
            decider: Decider::of_seed(plan.seed),
            tape: Tape::of(plan, None),
            replay: String::new(),
        }
    }

    /// The summary line, which is the same each time the job is run.
    fn line(&self, result: &RunResult) -> String {
        let (trace, events, virtual_ns) = result
            .outcome
            .as_ref()
            .map_or((0, 0, 0), |outcome| (outcome.trace, outcome.events, outcome.virtual_ns));
        let seed = self.seed();
        let tier = self.tier.name();
        let verdict = if result.violations().is_empty() { "clean" } else { "violation" };
        format!(
            "seed {seed} tier {tier} verdict {verdict} trace {trace:016x} events {events} virtual \
             {:.1}s",
            virtual_ns as f64 / 1e9
        )
    }

    /// Runs it in a thread of its own, so that no thread-local leaks from one run to the next.
    fn run_in_thread(&self) -> RunResult {
        std::thread::scope(|scope| scope.spawn(|| self.run(&Recorder::default())).join())
            .expect("a run's panic is caught inside")
    }

    fn seed(&self) -> u64 {
        self.tape.plan.seed
    }

    /// Runs it in this thread. If the run panics, the recorder keeps what it recorded until then.
    fn run(&self, recorder: &Recorder) -> RunResult {
        let cpu_before = cpu_time();
        let (outcome, wall) = timed(|| catch_panic(self.mutant, || self.run_tier(recorder)));
        let cpu =
            cpu_time().zip(cpu_before).map_or(wall, |(after, before)| after.saturating_sub(before));
        let (outcome, features) = match outcome {
            Ok((outcome, features)) => (Ok(outcome), features),
            Err(panic) => (Err(panic), Features::default()),
        };
        RunResult { outcome, features, wall, cpu }
    }

    fn run_tier(&self, recorder: &Recorder) -> (Outcome, Features) {
        let plan = self.tape.plan.clone();
        match self.tier {
            Tier::Mesh => run::run_with_features(plan, &self.decider, recorder),
            Tier::Madsim => madsim_tier(plan, recorder),
        }
    }
}

/// Runs `work` and measures its wall clock time.
#[expect(clippy::disallowed_methods, reason = "the wall time of a run is measured from outside")]
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = Instant::now();
    let done = work();
    (done, before.elapsed())
}

/// Runs `work` in this thread with the mutant enabled. A panic is returned as its message.
fn catch_panic<T>(mutant: Option<Mutation>, work: impl FnOnce() -> T) -> Result<T, String> {
    set_mutant(mutant);
    let outcome = run::catch_panic(work);
    set_mutant(None);
    outcome
}

/// The CPU time of this thread, if the system reports it.
fn cpu_time() -> Option<Duration> {
    let times = Schedstat::from_file("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(times.sum_exec_runtime))
}

#[cfg(madsim)]
fn madsim_tier(plan: Plan, recorder: &Recorder) -> (Outcome, Features) {
    run::madsim::run_with_features(plan, recorder)
}

#[cfg(not(madsim))]
fn madsim_tier(_: Plan, _: &Recorder) -> (Outcome, Features) {
    eprintln!("this build does not include the madsim tier; use `cargo sim` with RUSTFLAGS unset");
    std::process::exit(2)
}

#[cfg(feature = "sim")]
fn set_mutant(mutant: Option<Mutation>) {
    klamm_protocol::probe::activate(mutant);
}

#[cfg(not(feature = "sim"))]
fn set_mutant(mutant: Option<Mutation>) {
    if mutant.is_some() {
        eprintln!(
            "this build does not include mutants; use `cargo sim` or build with `--features sim`"
        );
        std::process::exit(2);
    }
}

pub fn main() -> ExitCode {
    // A panic is caught and reported as a violation.
    std::panic::set_hook(Box::new(|_| {}));
    execute(Cli::parse().command).unwrap_or_else(failed)
}

fn execute(command: Command) -> Result<ExitCode> {
    Ok(match command {
        Command::Run { seed, args, output, look_at } => {
            let look_at = look_at.map(|seconds| (seconds * 1e9) as u64);
            let mut job = Job::of_seed(seed, RunArgs { look_at, ..args });
            if output.tape.is_some() {
                job.decider = job.tape.decider();
            }
            run_and_print(&job, &output)?
        }
        Command::Replay { file, clean, tier, output } => {
            tapes::replay_and_print(&file, tier, clean, &output)?
        }
        Command::Shrink { input, out, tries } => tapes::shrink_and_write(input, &out, tries)?,
        Command::Sweep(options) => sweep::sweep(&options),
        Command::Scenario(args) => scenario::scenario(&args)?,
        Command::Convert { folder } => {
            println!("{}", convert(&folder)?);
            ExitCode::SUCCESS
        }
        Command::Merge { files } => merge::merge(&files)?,
        Command::Large(options) => large::large(&options),
        Command::Damage(options) => damage::damage(&options),
        Command::Conformance(options) => conformance::conformance(&options),
        Command::Coverage { seeds, args, jobs } => coverage::coverage(seeds, args, jobs),
        Command::Explore(args) => explore::explore(&args),
        Command::Mutants(search) => mutants::mutants(&search),
        Command::Meta { seeds, nodes, against } => meta::meta(seeds, nodes, against)?,
        Command::Speed => speed::speed(),
    })
}

fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr()).with_style(style)
}

/// Prints why a command has failed.
fn failed(why: impl std::fmt::Display) -> ExitCode {
    eprintln!("{why:#}");
    ExitCode::from(2)
}

/// Runs the job, writes the requested files, and prints the result. The last line is the verdict.
fn run_and_print(job: &Job, output: &OutputArgs) -> Result<ExitCode> {
    ensure!(
        output.tape.is_none() || job.tier == Tier::Mesh,
        "tapes can only be recorded on the mesh tier; remove --tier or --tape"
    );
    let recorder = if output.report.is_some() { Recorder::on() } else { Recorder::default() };
    let result = job.run(&recorder);
    output.write(job, &result, &recorder)?;
    Ok(print_result(job, &result))
}

impl OutputArgs {
    fn write(&self, job: &Job, result: &RunResult, recorder: &Recorder) -> Result<()> {
        let cannot = |what: &str, path: &Path, error: std::io::Error| {
            anyhow!("cannot write the {what} to {}: {error}", path.display())
        };
        if let Ok(outcome) = &result.outcome {
            if self.notes {
                println!(
                    "plan: {}",
                    serde_json::to_string(&job.tape.plan).expect("a plan has only string keys")
                );
                for (at, node, level, text) in &outcome.notes {
                    println!("{:10.6}s node {node} {level:?} {text}", *at as f64 / 1e9);
                }
            }
            if let Some(path) = &self.history {
                write_history(outcome, path).map_err(|error| cannot("history", path, error))?;
            }
        }
        if let Some(path) = &self.report {
            report::write(job, result, recorder, path)
                .map_err(|error| cannot("report", path, error))?;
        }
        self.tape.as_ref().map_or(Ok(()), |path| tapes::write(&job.recorded_tape(result), path))
    }
}

/// Prints the result of a run. The last line is the verdict.
fn print_result(job: &Job, result: &RunResult) -> ExitCode {
    let violations = result.violations();
    violations.iter().take(VIOLATIONS_MAX).for_each(|violation| println!("violation: {violation}"));
    if violations.len() > VIOLATIONS_MAX {
        println!(
            "{} more violations not shown; use --report to inspect the first",
            violations.len() - VIOLATIONS_MAX
        );
    }
    // The speed goes to stderr, separately from the output that must be equal between runs.
    if let Some(speed) = result.speed() {
        eprintln!("{speed}");
    }
    println!("{} wall {:.1}s", job.line(result), result.wall.as_secs_f64());
    ExitCode::from(u8::from(!violations.is_empty()))
}

fn write_history(outcome: &Outcome, path: &Path) -> std::io::Result<()> {
    let mut file = std::io::BufWriter::new(std::fs::File::create(path)?);
    for op in outcome.history.ops() {
        klamm_checker::history::write_json_line(op, &mut file)?;
    }
    file.flush()
}
