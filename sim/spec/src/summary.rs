//! The output that the commands for real and simulated clusters share.

use crate::client::Failure;
use crate::sequence::Report;
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Longer lines are cut, unless the output is verbose.
const LINE_MAX: usize = 600;

/// The totals of several sequences. The alternate form (`{:#}`) also lists the errors that each API
/// returned.
#[derive(Debug, Default)]
pub struct Summary {
    passed: usize,
    failed: usize,
    undecided: usize,
    apis: BTreeMap<ApiKey, (usize, BTreeSet<ErrorCode>)>,
}

impl Summary {
    /// Counts a sequence, and returns what to print about it: its failure, and its transcript if
    /// `is_verbose`.
    pub fn add(&mut self, seed: u64, report: &Report, is_verbose: bool) -> String {
        for (api, errors) in report.responses() {
            let (count, seen) = self.apis.entry(api).or_default();
            *count += 1;
            seen.extend(errors);
        }
        let (count, verdict) = match report.failure() {
            None => (&mut self.passed, String::new()),
            Some(Failure::Undecided(why)) => {
                (&mut self.undecided, format!("seed {seed} is undecided: {why}\n"))
            }
            Some(Failure::Violation(why)) => {
                let steps: Vec<_> =
                    [0].iter().chain(&report.steps()).map(usize::to_string).collect();
                let replay =
                    format!("--seeds {seed}..{} --steps {} --verbose", seed + 1, steps.join(","));
                (&mut self.failed, format!("seed {seed} FAILED: {why}\nreplay with: {replay}\n"))
            }
        };
        *count += 1;
        if is_verbose {
            return report.transcript() + &verdict;
        }
        verdict.lines().flat_map(|line| line.chars().take(LINE_MAX).chain(['\n'])).collect()
    }

    /// 1 if a sequence failed, otherwise 2 if one was undecided or none was run, otherwise 0.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self { failed: 1.., .. } => 1,
            Self { undecided: 1.., .. } | Self { passed: 0, .. } => 2,
            Self { .. } => 0,
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { passed, failed, undecided, apis } = self;
        if f.alternate() {
            for (api, (count, errors)) in apis {
                writeln!(
                    f,
                    "{:<29}{count:>6}  {}",
                    api.name(),
                    errors.iter().map(|it| it.name()).collect::<Vec<_>>().join(" ")
                )?;
            }
        }
        let responses: usize = apis.values().map(|it| it.0).sum();
        write!(
            f,
            "sequences: {passed} passed, {failed} failed, {undecided} undecided; checked \
             {responses} responses of {} APIs",
            apis.len()
        )
    }
}
