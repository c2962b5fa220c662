//! `klamm-jepsen`: runs tests on real processes (`run`), and judges histories. Decides only what to
//! print and how to exit; the judgement is the library's.
#![deny(unsafe_code)]

mod conformance;
mod load;
mod run;

use anyhow::{Context as _, Result};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use klamm_checker::check::{Kind, Options, Verdict, check};
use klamm_checker::edn::EdnOps;
use klamm_checker::history::{History, JsonLines, Op};

/// Consistency tests for Kafka-compatible logs, based on Jepsen's Kafka workload.
#[derive(Parser)]
#[command(version = env!("VERSION_WITH_COMMIT"), about)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check a history. Exits with 0 if it is valid, 1 if it is invalid, 2 if the result is
    /// undecided.
    Check(Check),
    /// Test a cluster of real processes under faults. Exits with 0 if valid, 1 if invalid, 2 if
    /// undecided, 3 if the test could not run.
    Run(run::Run),
    /// Check a running cluster's responses against a model of Kafka. Exits with 0 if all are
    /// allowed, 1 if not, 2 if undecided.
    Conformance(conformance::Conformance),
    /// The load generator of the benchmarks.
    #[command(hide = true)]
    Load(load::Load),
}

#[derive(clap::Args)]
struct Check {
    /// The history file, as JSON lines or Jepsen's EDN. `-` reads standard input.
    file: PathBuf,
    /// How consumers obtained their partitions [default: inferred from the history].
    #[arg(long, value_enum)]
    sub_via: Option<SubVia>,
    /// Include write-write dependencies in cycle detection.
    #[arg(long)]
    ww_deps: bool,
    /// Report process-order cycles separately from real-time cycles.
    #[arg(long)]
    process_edges: bool,
    /// The history records every assignment change, so subscribed consumers can be checked across
    /// polls.
    #[arg(long)]
    rebalances_logged: bool,
    /// Run only the checks of Jepsen's own checker, with the same verdicts.
    #[arg(long)]
    only_jepsens: bool,
    /// Do not treat this anomaly as a failure. Can be repeated.
    #[arg(long, value_name = "ANOMALY", value_parser = anomaly)]
    allow: Vec<Kind>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum SubVia {
    /// Manual assignment.
    Assign,
    /// Consumer group subscription; polls may skip or repeat records at a rebalance.
    Subscribe,
}

/// What a caller that only wants the exit code must be able to tell from "invalid".
const UNDECIDED: u8 = 2;
/// A test did not get as far as a verdict: a program is missing, the cluster did not start, or it
/// was interrupted.
const NOT_RUN: u8 = 3;

fn main() -> ExitCode {
    let (verdict, failure) = match Arguments::parse().command {
        Command::Check(arguments) => (
            check_history(&arguments).with_context(|| arguments.file.display().to_string()),
            UNDECIDED,
        ),
        Command::Run(arguments) => (arguments.run(), NOT_RUN),
        Command::Conformance(arguments) => match arguments.run() {
            Ok(code) => return code,
            Err(why) => (Err(why), UNDECIDED),
        },
        Command::Load(arguments) => match arguments.run() {
            Ok(()) => return ExitCode::SUCCESS,
            Err(why) => (Err(why), NOT_RUN),
        },
    };
    match verdict {
        Ok(Verdict::Valid) => ExitCode::SUCCESS,
        Ok(Verdict::Invalid) => ExitCode::FAILURE,
        Ok(Verdict::Undecided) => ExitCode::from(UNDECIDED),
        Err(why) => {
            eprintln!("{why:#}");
            ExitCode::from(failure)
        }
    }
}

fn check_history(arguments: &Check) -> Result<Verdict> {
    let text = read(&arguments.file)?;
    let history = history(&text)?;
    let report = check(&history, &options(arguments));
    let text = if arguments.json {
        serde_json::to_string_pretty(&report).expect("a report is plain data")
    } else {
        report.to_string()
    };
    // The reader may have closed the pipe, which does not change the verdict.
    let _ = io::Write::write_fmt(&mut io::stdout(), format_args!("{text}\n"));
    Ok(report.verdict)
}

fn read(file: &Path) -> io::Result<String> {
    if file == Path::new("-") { io::read_to_string(io::stdin()) } else { fs::read_to_string(file) }
}

/// A JSON line begins with `{` and a quoted name; no EDN operation does.
fn history(text: &str) -> Result<History> {
    let json = text
        .trim_start_matches('\u{feff}')
        .trim_start()
        .strip_prefix('{')
        .is_some_and(|rest| rest.trim_start().starts_with('"'));
    let ops: Result<Vec<Op>, _> =
        if json { JsonLines::new(text.as_bytes()).collect() } else { EdnOps::new(text).collect() };
    Ok(History::new(ops?)?)
}

fn options(arguments: &Check) -> Options {
    Options {
        subscribes: arguments.sub_via.map(|via| matches!(via, SubVia::Subscribe)),
        ww_deps: arguments.ww_deps,
        process_edges: arguments.process_edges,
        rebalances_logged: arguments.rebalances_logged,
        only_jepsens: arguments.only_jepsens,
        allow: arguments.allow.iter().copied().collect::<BTreeSet<_>>(),
    }
}

fn anomaly(name: &str) -> Result<Kind> {
    Kind::parse(name).with_context(|| {
        let names: Vec<&str> = Kind::ALL.iter().map(|kind| kind.name()).collect();
        format!("unknown anomaly; valid names: {}", names.join(", "))
    })
}
