//! Runs the scenarios that have nodes of the idle cluster restarted: a generated sequence, and
//! planned leader changes.

use super::{Exit, IdlePhases, POLL, Tier};
use crate::check::Oracle;
use crate::plan::Plan;
use crate::plan::SECOND;
use crate::random::Random as _;
use crate::workload::scenarios;
use klamm_config::Durability;
use klamm_protocol::id::BrokerId;
use klamm_protocol::rng::{self, Rng};

/// A cluster that has been complete for this long has recovered. A new controller may fence brokers
/// until the shorter sessions have passed.
const STABLE_FOR: u64 = 4 * SECOND;
const RECOVERY_LIMIT: u64 = 120 * SECOND;

/// A node, how its process ends, and for how many ns it is down.
type Restart = (u32, Exit, u64);

impl<T: Tier> IdlePhases<'_, T> {
    pub(super) async fn run_sequence(&mut self) -> Option<()> {
        let mut rng = rng::stream(self.plan.seed, "restarted nodes");
        self.start((23, scenarios::GENERATED));
        let plan = self.plan;
        self.run_with_restarts(|| harmless_restart(plan, &mut rng)).await?;
        self.await_baseline().await
    }

    pub(super) async fn run_handovers(&mut self) -> Option<()> {
        self.start((29, scenarios::HANDOVER));
        let entry = self.entry;
        self.run_with_restarts(|| (entry, Exit::Shutdown, SECOND / 5)).await
    }

    pub(super) async fn run_cancelled_move(&mut self) -> Option<()> {
        self.start((32, scenarios::CANCELLED_MOVE));
        let entry = self.entry;
        self.run_with_restarts(|| (entry, Exit::Shutdown, 2 * SECOND)).await
    }

    /// Runs until the scenario has ended, and makes each restart that it asks for.
    async fn run_with_restarts(&mut self, mut choose: impl FnMut() -> Restart) -> Option<()> {
        let mut until = self.tier.now();
        while self.workload.borrow().scenarios > 0 {
            if self.workload.borrow().awaits_restart {
                self.restart(choose()).await?;
                self.workload.borrow_mut().awaits_restart = false;
            }
            until = until.max(self.tier.now()) + POLL;
            self.tier.advance_to(until).await?;
        }
        Some(())
    }

    /// Restarts a node, and waits until the cluster has recovered.
    async fn restart(&mut self, (node, exit, down): Restart) -> Option<()> {
        let brokers: Vec<u32> = self.plan.brokers().collect();
        let epoch = |tier: &mut T| {
            tier.oracle(|oracle| {
                oracle.image().brokers().get(&BrokerId(node.cast_signed())).map(|it| it.epoch)
            })
        };
        let (before, began) = (epoch(self.tier), self.tier.now());
        self.tier.oracle(Oracle::check_abandoned);
        self.tier.oracle(|oracle| oracle.health().on_busy());
        self.tier.restart(node, exit, down);
        let (mut until, mut stable_since) = (began, began);
        while until < stable_since + STABLE_FOR {
            until += POLL;
            self.tier.advance_to(until).await?;
            let is_back = (before.is_none() || epoch(self.tier) > before)
                && self.tier.oracle(|oracle| oracle.is_running(node));
            let missing = self.tier.oracle(|oracle| oracle.incomplete(&brokers).pop());
            if let Some(missing) =
                if is_back { missing } else { Some("it has not returned".to_owned()) }
            {
                stable_since = until;
                if until > began + RECOVERY_LIMIT {
                    self.tier.report(format!(
                        "progress: long after node {node} of an idle cluster was restarted, \
                         {missing}"
                    ));
                }
            }
        }
        self.tier.oracle(Oracle::on_idle);
        Some(())
    }
}

/// A restart that loses nothing.
fn harmless_restart(plan: &Plan, rng: &mut Rng) -> Restart {
    let node = rng.random_range(1..=plan.nodes);
    let exit = match rng.random_range(0..3) {
        _ if plan.durability == Durability::PageCache => Exit::Shutdown,
        0 => Exit::Shutdown,
        // In a cluster it would leave half-open connections, which fail later requests.
        1 if plan.nodes == 1 => Exit::PowerLoss,
        _ => Exit::Crash,
    };
    (node, exit, rng.random_range(SECOND / 5..SECOND))
}
