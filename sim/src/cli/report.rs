//! The report of one run, for `--report`.

use super::{Job, RunResult};
use crate::report::{self, Recorder, RunInfo};
use std::path::Path;
use std::process::Command;

/// Writes the recording of a run and its outcome.
pub(super) fn write(
    job: &Job,
    result: &RunResult,
    recorder: &Recorder,
    path: &Path,
) -> std::io::Result<()> {
    let plan = &job.tape.plan;
    let info = RunInfo {
        seed: job.seed(),
        tier: job.tier.name(),
        nodes: plan.nodes,
        replay: job.replay.clone(),
        commit: commit(),
        plan: serde_json::to_string_pretty(plan).expect("a plan has only string keys"),
        violations: result.violations(),
        look_at: plan.look_at,
        ..RunInfo::default()
    };
    let info = match &result.outcome {
        Err(_) => info,
        Ok(outcome) => RunInfo {
            witness: outcome.witness.clone(),
            trace: (outcome.trace, outcome.events),
            virtual_ns: outcome.virtual_ns,
            faults: outcome.faults.clone(),
            history: outcome.history.clone(),
            notes: outcome.notes.clone(),
            ..info
        },
    };
    report::write(&recorder.report(info), path)
}

/// The commit that an installed binary was built from. A development build asks git about its
/// sources.
fn commit() -> String {
    if !env!("VERSION_WITH_COMMIT").contains("development") {
        return env!("VERSION_WITH_COMMIT").to_owned();
    }
    let git = |words: &[&str]| {
        let output = Command::new("git")
            .args(["-C", env!("CARGO_MANIFEST_DIR")])
            .args(words)
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else {
        return "unknown".to_owned();
    };
    let is_changed = git(&["status", "--porcelain", "--untracked-files=no"])
        .is_none_or(|changes| !changes.is_empty());
    if is_changed { format!("{commit} with uncommitted changes") } else { commit }
}
