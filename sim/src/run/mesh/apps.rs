//! A run with applications instead of the simulator's own clients: faults are injected, the cluster
//! heals, and the applications must finish.

use super::Runner;
use crate::plan::Plan;
use crate::plan::SECOND;
use crate::random::Random as _;
use crate::report::Recorder;
use crate::run::injection;
use crate::workload::clients;
use crate::world::actor::BoxedActor;
use crate::world::actor::ClientId;
use crate::world::decisions::Decider;
use std::time::Duration;

/// Applications must finish within this time after the cluster has healed.
const DONE_LIMIT: u64 = 300 * SECOND;
/// How long the run continues after the applications have finished, to catch late events.
const LATE: u64 = 10 * SECOND;

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The hash of the trace: equal for the same seed and code, and almost never otherwise.
    pub trace: u64,
    /// The elapsed virtual time.
    pub after: Duration,
    /// The number of faults that took effect.
    pub faults: u64,
}

/// The applications, and the condition under which they are done.
pub(crate) struct Apps<'a> {
    pub(crate) clients: Vec<(ClientId, BoxedActor)>,
    pub(crate) is_done: &'a dyn Fn() -> bool,
}

/// Runs a plan with these applications.
///
/// # Errors
/// The applications did not finish, or the cluster violated an invariant.
pub(crate) fn run_apps(plan: Plan, apps: Apps<'_>) -> Result<Ended, String> {
    let decider = Decider::of_seed(plan.seed);
    let mut runner = Runner::new(plan, decider, &Recorder::default());
    for (id, actor) in apps.clients {
        runner.apps.push(id);
        runner.mesh.add_actor(id, actor);
    }
    runner.load();
    runner.run_phases(async |phases| phases.heal().await);
    runner.wait_until(apps.is_done);
    runner.run_phases(async |phases| phases.settle_replicas().await);
    if let Some(what) = runner.violations.into_iter().next() {
        return Err(what);
    }
    let trace = runner.mesh.trace().digest();
    let after = Duration::from_nanos(runner.mesh.now());
    let counts = injection::totals(runner.states.into_values().map(|state| state.ledger));
    Ok(Ended { trace, after, faults: counts.values().map(|(_, effective)| effective).sum() })
}

impl Runner {
    fn wait_until(&mut self, is_done: &dyn Fn() -> bool) {
        let limit = self.mesh.now() + DONE_LIMIT;
        while self.violations.is_empty() && !is_done() && self.step(limit) {}
        if self.violations.is_empty() && !is_done() {
            let words = "the application has not finished five minutes after all faults ended";
            self.violations.push(words.to_owned());
        }
        let late = self.mesh.now() + LATE;
        while self.step(late) {}
    }

    /// Chooses the target of a client fault.
    pub(super) fn some_client(&mut self) -> ClientId {
        if self.apps.is_empty() {
            return clients::some_client(&self.plan, &mut self.rng);
        }
        self.apps[self.rng.random_range(0..self.apps.len())]
    }
}
