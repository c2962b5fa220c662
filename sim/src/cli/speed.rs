//! Measures the simulator's speed on fixed plans: three brokers and six partitions, with all checks
//! and the trace hash.

use super::{Job, Tier};
use crate::plan::Plan;
use klamm_protocol::collections::SharedSort as _;
use std::process::ExitCode;

/// The median of this many runs is reported: the first run of a process waits for its memory, and
/// any run may share its core.
const RUNS: usize = 5;

pub(super) fn speed() -> ExitCode {
    let plain = Plan::plain(0, 3);
    for tier in [Tier::Mesh, Tier::Madsim] {
        for (name, plan) in [("busy", plain.clone()), ("quiet", plain.clone().quiet())] {
            let job = Job::of_plan(plan, tier);
            let mut runs: Vec<_> = (0..RUNS).map(|_| job.run_in_thread()).collect();
            runs.shared_sort_by_key(|result| result.cpu);
            let result = &runs[RUNS / 2];
            if let Some(violation) = result.violations().first() {
                println!("violation: {violation}");
                return ExitCode::FAILURE;
            }
            println!("{:6} {name:5} {}", tier.name(), result.speed().unwrap_or_default());
        }
    }
    ExitCode::SUCCESS
}
