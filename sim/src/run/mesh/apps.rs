//! A run in which applications are at work, instead of the simulator's own clients: faults strike,
//! the cluster heals, and they must come to their end.

use super::Runner;
use crate::plan::SECOND;
use crate::plan::current::Plan;
use crate::random::Random as _;
use crate::report::Recorder;
use crate::run::injection;
use crate::workload::clients;
use crate::world::actor::BoxedActor;
use crate::world::actor::ClientId;
use crate::world::chance::Chance;
use std::time::Duration;

/// Applications must be done within this, once all is healed.
const DONE_LIMIT: u64 = 300 * SECOND;
/// What comes late comes within this.
const LATE: u64 = 10 * SECOND;

/// What became of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The same for the same seed and code, and hardly ever for others.
    pub trace: u64,
    /// How much time has passed in the world.
    pub after: Duration,
    /// How many faults struck the cluster.
    pub faults: u64,
}

/// Who is at work, and when that is over.
pub(crate) struct Apps<'a> {
    pub(crate) clients: Vec<(ClientId, BoxedActor)>,
    pub(crate) is_done: &'a dyn Fn() -> bool,
}

/// Runs a plan with these applications.
///
/// # Errors
/// They did not come to their end, or the cluster broke a rule of its own.
pub(crate) fn run_apps(plan: Plan, apps: Apps<'_>) -> Result<Ended, String> {
    let chance = Chance::of_seed(plan.seed);
    let mut runner = Runner::new(plan, chance, &Recorder::default());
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
    let (trace, after) = (runner.mesh.trace().digest(), Duration::from_nanos(runner.mesh.now()));
    let counts = injection::totals(runner.states.into_values().map(|state| state.ledger));
    Ok(Ended { trace, after, faults: counts.values().map(|(_, bit)| bit).sum() })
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

    /// Whom a fault strikes that is meant for a client.
    pub(super) fn some_client(&mut self) -> ClientId {
        if self.apps.is_empty() {
            return clients::some_client(&self.plan, &mut self.rng);
        }
        self.apps[self.rng.random_range(0..self.apps.len())]
    }
}
