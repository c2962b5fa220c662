//! Runs a generated sequence on the idle cluster, and restarts nodes between its steps.

use super::{Exit, IdlePhases, POLL, Tier};
use crate::check::Oracle;
use crate::plan::SECOND;
use crate::random::Random as _;
use crate::workload::scenarios;
use klamm_core::config::Durability;
use klamm_core::id::BrokerId;
use klamm_core::rng::{self, Rng};

/// A cluster that has been complete for this long has recovered. A new controller may fence brokers until the shorter sessions have passed.
const STABLE_FOR: u64 = 4 * SECOND;
const RECOVERY_LIMIT: u64 = 120 * SECOND;

impl<T: Tier> IdlePhases<'_, T> {
    pub(super) async fn run_sequence(&mut self) -> Option<()> {
        let mut rng = rng::stream(self.plan.seed, "restarted nodes");
        self.start((23, scenarios::GENERATED));
        let mut until = self.tier.now();
        while self.book.borrow().scenarios > 0 {
            if self.book.borrow().awaits_restart {
                self.restart(&mut rng).await?;
                self.book.borrow_mut().awaits_restart = false;
            }
            until = until.max(self.tier.now()) + POLL;
            self.tier.run_until(until).await.then_some(())?;
        }
        self.rest().await
    }

    /// Restarts a node in a way that loses nothing, and waits until the cluster has recovered.
    async fn restart(&mut self, rng: &mut Rng) -> Option<()> {
        let (node, brokers) = (rng.random_range(1..=self.plan.nodes), self.plan.brokers().collect::<Vec<_>>());
        let exit = match rng.random_range(0..3) {
            _ if self.plan.durability == Durability::PageCache => Exit::Shutdown,
            0 => Exit::Shutdown,
            // In a cluster it would leave half-open connections, which fail later requests.
            1 if self.plan.nodes == 1 => Exit::PowerLoss,
            _ => Exit::Crash,
        };
        let epoch = |tier: &mut T| tier.oracle(|oracle| oracle.image().brokers().get(&BrokerId(node.cast_signed())).map(|it| it.epoch));
        let (before, began) = (epoch(self.tier), self.tier.now());
        self.tier.oracle(Oracle::check_abandoned);
        self.tier.oracle(|oracle| oracle.health().on_busy());
        self.tier.restart(node, exit, rng.random_range(SECOND / 5..SECOND));
        let (mut until, mut stable_since) = (began, began);
        while until < stable_since + STABLE_FOR {
            until += POLL;
            self.tier.run_until(until).await.then_some(())?;
            let is_back = (before.is_none() || epoch(self.tier) > before) && self.tier.oracle(|oracle| oracle.is_running(node));
            let missing = self.tier.oracle(|oracle| oracle.incomplete(&brokers).pop());
            if let Some(missing) = if is_back { missing } else { Some("it has not returned".to_owned()) } {
                stable_since = until;
                if until > began + RECOVERY_LIMIT {
                    self.tier.report(format!("progress: long after node {node} of an idle cluster was restarted, {missing}"));
                }
            }
        }
        self.tier.oracle(Oracle::on_idle);
        Some(())
    }
}
