//! Writes, replays and shrinks tapes.

use super::{Job, OutputArgs, RunArgs, RunResult, Tier, mutant, progress_bar, run_and_print};
use crate::run::shrink::{Attempt, shrink_tape};
use crate::run::tape::Tape;
use anyhow::{Context as _, Result, anyhow};
use klamm_protocol::probe::Mutation;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The failing run to shrink.
#[derive(clap::Args)]
pub(super) struct ShrinkInput {
    /// The tape of the failing run.
    #[arg(required_unless_present = "seed", conflicts_with = "seed")]
    file: Option<PathBuf>,
    /// The failing seed, instead of a tape.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    args: RunArgs,
}

impl ShrinkInput {
    fn tape(self) -> Result<Tape> {
        match (self.file, self.seed) {
            (Some(file), _) => {
                if self.args.mutant.is_some() || self.args.nodes > 0 {
                    eprintln!(
                        "warning: --mutant and --nodes are ignored, because the tape has its own"
                    );
                }
                read(&file)
            }
            (None, seed) => Ok(Job::of_seed(seed.unwrap_or_default(), self.args).tape),
        }
    }
}

fn read(file: &Path) -> Result<Tape> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let decode = || {
        let tape = Tape::decode(
            &text_of(bytes).context("invalid tape: the file is not UTF-8 or UTF-16 text")?,
        )
        .map_err(anyhow::Error::msg)?;
        warn_of_unknown_entries(&tape);
        tape.plan.validate().map_err(|why| anyhow!("invalid plan: {why}")).map(|()| tape)
    };
    decode().map_err(|why: anyhow::Error| {
        let escaped = format!("{why:#}").escape_debug().to_string();
        anyhow!("{}: {}", file.display(), escaped.replace("\\\"", "\""))
    })
}

fn warn_of_unknown_entries(tape: &Tape) {
    if let [first, others @ ..] = &tape.unknown_entries()[..] {
        let more =
            if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        eprintln!(
            "warning: ignoring an unknown kind of decision in the tape: {:?}{more}",
            &first[..first.floor_char_boundary(80)]
        );
    }
}

/// Editors on Windows may save UTF-16, with a byte order mark.
fn text_of(bytes: Vec<u8>) -> Option<String> {
    match bytes[..] {
        [0xff, 0xfe, ..] => String::from_utf16le(&bytes).ok(),
        [0xfe, 0xff, ..] => String::from_utf16be(&bytes).ok(),
        _ => String::from_utf8(bytes).ok(),
    }
}

pub(super) fn write(tape: &Tape, file: &Path) -> Result<()> {
    std::fs::write(file, tape.encode()).with_context(|| format!("cannot write {}", file.display()))
}

impl Job {
    fn of_tape(tape: Tape, tier: Tier, file: &Path) -> Result<Self> {
        let mutant = tape.mutant.as_deref().map(mutant).transpose()?;
        let replay = format!("cargo sim replay {} --tier {}", file.display(), tier.name());
        Ok(Self { replay, ..Self::replaying(tape, tier, mutant) })
    }

    fn replaying(tape: Tape, tier: Tier, mutant: Option<Mutation>) -> Self {
        Self { tier, mutant, decider: tape.decider(), replay: String::new(), tape }
    }

    /// The tape with all decisions of the run.
    pub(super) fn recorded_tape(&self, result: &RunResult) -> Tape {
        let mut tape = self.tape.clone().with(self.decider.decisions());
        tape.violated_rule = result.first_rule();
        tape
    }
}

/// Replays a tape, and prints the same output as a run.
pub(super) fn replay_and_print(
    file: &Path,
    tier: Tier,
    clean: bool,
    output: &OutputArgs,
) -> Result<ExitCode> {
    let mut job = Job::of_tape(read(file)?, tier, file)?;
    job.mutant.take_if(|_| clean);
    let late = job.tape.plan.faults.iter().filter(|(at, _)| *at > job.tape.plan.load).count();
    if late > 0 {
        eprintln!(
            "warning: {late} of the faults come after the end of `load`, and are not injected"
        );
    }
    let ended = run_and_print(&job, output).unwrap_or_else(super::failed);
    match job.decider.missing() {
        _ if matches!(tier, Tier::Madsim) => {
            println!("the madsim tier uses only the tape's plan, not its decisions")
        }
        1 => println!("1 decision was missing from the tape and was drawn from the seed"),
        missing => {
            println!("{missing} decisions were missing from the tape and were drawn from the seed")
        }
    }
    Ok(ended)
}

/// Runs a tape in a thread of its own.
fn attempt(tape: &Tape, tier: Tier, mutant: Option<Mutation>) -> Attempt {
    let job = Job::replaying(tape.clone(), tier, mutant);
    let result = job.run_in_thread();
    let (virtual_ns, inputs) = result
        .outcome
        .as_ref()
        .map_or((u64::MAX, 0), |outcome| (outcome.virtual_ns, outcome.counts.inputs));
    Attempt {
        violated_rule: result.first_rule(),
        virtual_ns,
        inputs,
        decisions: job.decider.decisions(),
    }
}

/// Shrinks a failing run, and writes the resulting tape.
pub(super) fn shrink_and_write(input: ShrinkInput, out: &Path, tries: u32) -> Result<ExitCode> {
    let tier = input.args.tier;
    let Job { tape, mutant, replay, .. } = Job::of_tape(input.tape()?, tier, out)?;
    let (seed, faults) = (tape.plan.seed, tape.plan.faults.len());
    let mut written = Ok(());
    let bar = progress_bar(Some(tries.into()), "{bar:40} {pos}/{len} runs {per_sec} {msg}");
    // A tape that fails without its mutant too, as one with too few operations to judge does, could
    // not confirm a fix.
    let is_clean = |tape: &Tape| attempt(tape, tier, None).violated_rule.is_none();
    let must_stay_clean = mutant.is_some() && is_clean(&tape);
    let run = |candidate: &Tape| {
        let mut result = attempt(candidate, tier, mutant);
        result.violated_rule.take_if(|_| {
            must_stay_clean
                && *candidate != tape
                && !is_clean(&candidate.clone().with(result.decisions.clone()))
        });
        result
    };
    let small = shrink_tape(tape.clone(), tries, &run, &mut |progress, smallest| {
        // Save the smallest tape so far, in case the user interrupts the search.
        if let Some(tape) = smallest {
            written = write(tape, out);
        }
        bar.set_position(u64::from(progress.tries));
        bar.set_message(format!("{} faults, {} inputs", progress.faults, progress.inputs));
    });
    bar.finish_and_clear();
    written?;
    let Some(small) = small else {
        println!("seed {seed} has no violation: nothing to shrink");
        return Ok(ExitCode::FAILURE);
    };
    write(&small, out)?;
    println!("violated rule: {}", small.violated_rule.as_deref().unwrap_or_default());
    let result = Job::replaying(small.clone(), tier, mutant).run_in_thread();
    if let Some(violation) = result.violations().first() {
        println!("violation: {violation}");
    }
    if small.plan.seed != seed {
        println!(
            "the seed changed from {seed} to {}: the smaller plan violates the rule only with \
             that one",
            small.plan.seed
        );
    }
    println!("{} nodes, {} of {faults} faults:", small.plan.nodes, small.plan.faults.len());
    for (at, fault) in &small.plan.faults {
        println!("{:10.6}s {}", *at as f64 / 1e9, fault.describe());
    }
    println!("replay: {replay}");
    Ok(ExitCode::SUCCESS)
}
