//! Tests of the simulator itself: a seed always gives the same run, and both tiers agree.

use super::{Job, Tier};
use crate::plan::Plan;
use anyhow::{Context as _, Result, anyhow};
use indicatif::ProgressBar;
use klamm_checker::history::{History, Mop, Polled, Record};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The number of records to send when logs are compared.
const RECORDS: u64 = 200;

pub(super) fn meta(seeds: Range<u64>, nodes: u32, against: Option<PathBuf>) -> Result<ExitCode> {
    let other = against.map_or_else(std::env::current_exe, Ok).map_err(|error| {
        anyhow!("cannot locate the simulator's executable: {error}; pass its path with --against")
    })?;
    let (count, mut differing) = (seeds.end - seeds.start, 0);
    let bar = ProgressBar::new(count);
    for seed in bar.wrap_iter(seeds) {
        if let Err(what) = same_runs(seed, nodes, &other).and_then(|()| same_logs(seed, nodes)) {
            bar.suspend(|| println!("seed {seed}: {what:#}"));
            differing += 1;
        }
    }
    bar.finish_and_clear();
    println!("compared {count} seeds across two processes and both tiers: {differing} differ");
    Ok(ExitCode::from(u8::from(differing > 0)))
}

/// On each tier another process must produce the same trace, and both tiers must reach the same
/// verdict.
fn same_runs(seed: u64, nodes: u32, other: &Path) -> Result<()> {
    let rule_on = |tier: Tier| {
        let mut command = Command::new(other);
        command
            .args(format!("run --seed {seed} --nodes {nodes} --tier {}", tier.name()).split(' '));
        let theirs = std::thread::spawn(move || command.output());
        let job = Job::of_plan(Plan::general(seed).on(nodes), tier);
        let result = job.run_in_thread();
        let theirs = theirs
            .join()
            .expect("waiting does not panic")
            .with_context(|| format!("cannot run {}", other.display()))?;
        let ours = job.line(&result);
        let theirs = String::from_utf8_lossy(&[theirs.stdout, theirs.stderr].concat()).into_owned();
        if theirs.contains(&ours) {
            Ok(result.first_rule())
        } else {
            Err(anyhow!(
                "this process printed `{ours}`, but another process printed `{}`",
                theirs.trim()
            ))
        }
    };
    match (rule_on(Tier::Mesh)?, rule_on(Tier::Madsim)?) {
        (Some(rule), None) => Err(anyhow!("violation only on the mesh tier: {rule}")),
        (None, Some(rule)) => Err(anyhow!("violation only on the madsim tier: {rule}")),
        (None, None) | (Some(_), Some(_)) => Ok(()),
    }
}

/// Without faults and with one client, both tiers end with the same records at the same offsets.
fn same_logs(seed: u64, nodes: u32) -> Result<()> {
    let logs_on = |tier: Tier| {
        let result =
            Job::of_plan(Plan::plain(seed, nodes).with_one_sender(RECORDS), tier).run_in_thread();
        match result.first_rule() {
            Some(rule) => {
                Err(anyhow!("violation on the {} tier without faults: {rule}", tier.name()))
            }
            None => {
                result.outcome.map(|outcome| read(&outcome.history)).map_err(anyhow::Error::msg)
            }
        }
    };
    let (mesh, madsim) = (logs_on(Tier::Mesh)?, logs_on(Tier::Madsim)?);
    if mesh == madsim && mesh.values().flatten().count() as u64 == RECORDS {
        return Ok(());
    }
    Err(anyhow!(
        "both tiers must store the same {RECORDS} records, but mesh has [{}] and madsim has [{}]",
        describe(&mesh),
        describe(&madsim)
    ))
}

/// Lists each key's records as `offset=value`.
fn describe(logs: &Polled) -> String {
    let record = |record: &Record| {
        format!("{}={}", record.offset.map_or(-1, |offset| offset.0), record.value.0)
    };
    let log = |records: &[Record]| records.iter().map(record).collect::<Vec<_>>().join(" ");
    logs.iter()
        .map(|(key, records)| format!("key {}: {}", key.0, log(records)))
        .collect::<Vec<_>>()
        .join("; ")
}

/// All that was read, by key.
fn read(history: &History) -> Polled {
    let mut all = Polled::new();
    for mop in history.ops().iter().flat_map(|op| op.action.mops()) {
        let Mop::Poll(Some(polled)) = mop else { continue };
        for (key, records) in polled {
            all.entry(*key).or_default().extend_from_slice(records);
        }
    }
    all
}
