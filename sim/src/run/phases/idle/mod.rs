//! The end of a run on both tiers, when the cluster has recovered and the workload has been
//! checked.
//!
//! 1. All clients leave. After a long outage in some runs, scenarios talk to the idle cluster.
//! 2. Every node must return to its baseline.
//! 3. A generated sequence runs, with restarts between its steps.
//! 4. A fault is injected that is never healed, and canaries must make progress without its victim.

mod long_outage;
mod sequence;
mod sick_disks;

use super::POLL;
use super::tier::{Disruption, Exit, Tier};
use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::plan::Plan;
use crate::plan::transactions::KEYED;
use crate::plan::{FetcherKnobs, SECOND};
use crate::random::Random as _;
use crate::workload::clients::{IDLE_PHASES, SCENARIOS};
use crate::workload::scenarios::{self, Scenario, Start};
use crate::workload::{SharedState, canary};
use crate::world::actor::{Actor, ClientId};
use crate::world::health::Outage;
use klamm_config::Durability;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::{self, Rng};
use rand::seq::IndexedRandom as _;

/// Retired segments are closed after three checks of a second each.
const BASELINE_LIMIT: u64 = 8 * SECOND;
/// No rule waits longer for the recovery from an outage.
const OUTAGE_LIMIT: u64 = 200 * SECOND;

struct IdlePhases<'a, T> {
    tier: &'a mut T,
    plan: &'a Plan,
    workload: &'a SharedState,
    rng: Rng,
    /// The broker that scenarios send their requests to, and another one.
    entry: u32,
    silent: Option<u32>,
}

pub(crate) async fn run(tier: &mut impl Tier, plan: &Plan, workload: &SharedState) {
    if !plan.absent.contains(&IDLE_PHASES) {
        let mut rng = rng::stream(plan.seed, "finale");
        let brokers = plan.brokers().collect::<Vec<_>>();
        let entry = *brokers.choose(&mut rng).expect("a plan has a broker");
        IdlePhases { tier, plan, workload, rng, entry, silent: None }.run().await;
    }
}

impl<T: Tier> IdlePhases<'_, T> {
    /// Returns `None` at the first violation.
    async fn run(&mut self) -> Option<()> {
        self.tier.remove_clients(|_| true);
        self.workload.borrow().operations.lock().clear();
        self.tier.set_wall_offset(0);
        self.wait(SECOND).await?;
        self.tier.oracle(|oracle| oracle.on_clients_gone(self.plan));
        self.inject_healed_faults().await?;
        self.tier.oracle(Oracle::on_idle);
        // With small fetches, followers fall behind its producers by more than a handover waits
        // for. Kafka's brokers do not hand over.
        let can_hand_over = !self.plan.fetchers.is_some_and(FetcherKnobs::are_small)
            && !self.plan.has_kafka_without_extensions();
        if self.plan.idle.has_handovers && can_hand_over {
            self.run_handovers().await?;
        }
        if self.plan.idle.cancels_move {
            self.run_cancelled_move().await?;
        }

        let outage = self.choose_outage().map(|outage| self.with_degraded_disk(outage));
        if let Some(Outage::Pause(victim) | Outage::Isolation(victim)) = outage {
            self.silent = (victim != self.entry && self.rng.random_bool(0.5)).then_some(victim);
        }
        self.run_scenarios_at_rest().await?;
        if self.rng.random_ratio(1, 3) {
            // It appends hundreds of batches at once. One sync for each can take longer than
            // `replica.lag.time.max.ms`.
            let is_overload = self.plan.fetchers.is_some_and(FetcherKnobs::are_small);
            self.tier.oracle(|oracle| oracle.health().set_overloaded(is_overload));
            self.tier.misuse_sockets(self.entry).await;
            self.tier.oracle(|oracle| oracle.health().set_overloaded(false));
            if T::HAS_DRIVER {
                self.run_scenarios(&[(22, scenarios::TIMERS)]).await?;
            }
        }
        self.await_baseline().await?;
        if self.rng.random_ratio(1, 5) {
            self.run_scenarios(&[(20, scenarios::AGEING)]).await?;
            self.await_baseline().await?;
        }
        self.run_sequence().await?;
        self.tier.oracle(Oracle::check_abandoned);

        for (id, actor) in canary::clients(self.plan, self.workload, canary::AT_THE_END) {
            self.add_client(id, actor);
        }
        self.wait(2 * SECOND).await?;
        let outage = self.choose_unreachable().or(outage).or_else(|| self.choose_cut())?;
        self.run_outage(outage).await
    }

    async fn wait(&mut self, ns: u64) -> Option<()> {
        self.tier.advance_to(self.tier.now() + ns).await
    }

    /// Runs a random subset of the general scenarios, and those for the plan's features.
    async fn run_scenarios_at_rest(&mut self) -> Option<()> {
        self.run_scenarios(&[(0, scenarios::SETUP)]).await?;
        let mut chosen = Vec::new();
        for (number, (scenario, one_in)) in (1..).zip(scenarios::AT_REST) {
            if self.rng.random_ratio(1, one_in) {
                chosen.push((number, scenario));
            }
        }
        self.run_scenarios(&chosen).await?;
        if self.plan.idle.has_quotas {
            self.run_scenarios(&[
                (17, scenarios::SINGLE_REPLICA),
                (18, scenarios::QUOTAS),
                (24, scenarios::CLIENT_METRICS),
            ])
            .await?;
        }
        if self.plan.share_group.is_some() {
            let removable = self.tier.oracle(|oracle| oracle.removable(KEYED));
            self.workload.borrow_mut().share.on_compacted(KEYED, &removable);
            self.run_scenarios(&[(25, scenarios::SHARE_BACKLOG), (26, scenarios::SHARE_GROUP)])
                .await?;
            self.run_scenarios(&[(30, scenarios::SHARE_GROWTH)]).await?;
        }
        if self.plan.omits_replication_keys() {
            self.run_scenarios(&[(31, scenarios::REPLICATION_DEFAULTS)]).await?;
        }
        if self.plan.streams_group.is_some() {
            self.run_scenarios(&[(27, scenarios::STREAMS_GROUP)]).await?;
        }
        if self.plan.tiering.is_some() {
            self.run_scenarios(&[(28, scenarios::TIERED_GAP)]).await?;
        }
        if self.plan.has_small_limits {
            self.run_scenarios(&[(19, scenarios::LIMITS)]).await?;
        }
        Some(())
    }

    fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        if !self.plan.absent.contains(&id.0) {
            self.tier.add_client(id, actor);
        }
    }

    fn start(&mut self, (number, scenario): (u32, Scenario)) {
        let (image, controller) = self
            .tier
            .oracle(|oracle| (oracle.image().clone(), oracle.quorum().map_or(1, |(node, _)| node)));
        let id = ClientId(SCENARIOS + number);
        let actor = scenario.client(
            id,
            self.plan,
            self.workload,
            Start { image, controller, entry: self.entry, silent: self.silent },
        );
        self.tier.add_client(id, actor);
    }

    /// Runs scenarios side by side, until all have ended. Each of their requests has a timeout.
    async fn run_scenarios(&mut self, scenarios: &[(u32, Scenario)]) -> Option<()> {
        scenarios.iter().for_each(|scenario| self.start(*scenario));
        let mut until = self.tier.now();
        let mut offset = self.workload.borrow().wall_offset_ms;
        while self.workload.borrow().scenarios > 0 {
            until += POLL;
            self.tier.advance_to(until).await?;
            if offset != self.workload.borrow().wall_offset_ms {
                offset = self.workload.borrow().wall_offset_ms;
                self.tier.oracle(|oracle| oracle.on_clocks_moved(offset));
                self.tier.set_wall_offset(offset);
            }
        }
        self.tier.advance_to(until).await
    }

    async fn await_baseline(&mut self) -> Option<()> {
        let mut until = self.tier.now();
        for node in self.plan.nodes() {
            let limit = until + BASELINE_LIMIT;
            let deleted =
                self.tier.resources(node).await.map(|it| it.deleted_files()).unwrap_or_default();
            let excess = |held: Option<Resources>| {
                held.map_or(Some("is not running".to_owned()), |it| it.excess(self.plan, &deleted))
            };
            while let Some(excess) = excess(self.tier.resources(node).await) {
                if until >= limit {
                    self.tier.report(format!("at-rest: node {node} {excess}"));
                }
                until += POLL;
                self.tier.advance_to(until).await?;
            }
        }
        Some(())
    }

    /// An outage of a broker that the quorum can do without.
    fn choose_outage(&mut self) -> Option<Outage> {
        let voters = self.tier.oracle(|oracle| Some(oracle.quorum()?.1.to_vec()))?;
        let has_majority =
            |node: &u32| voters.iter().filter(|voter| *voter != node).count() > voters.len() / 2;
        let victim =
            *self.plan.brokers().filter(has_majority).collect::<Vec<_>>().choose(&mut self.rng)?;
        match self.rng.random_range(0..12) {
            0..=3 => Some(Outage::CrashWhileJoining(victim)),
            4 if self.plan.durability == Durability::Fsync => Some(Outage::PowerLoss(victim)),
            4..=6 => Some(Outage::Crash(victim)),
            7..=8 => Some(Outage::Pause(victim)),
            9 => Some(Outage::Isolation(victim)),
            _ => None,
        }
    }

    /// In some runs that allow it, the leader of a canary's partition. Its followers must
    /// give up on it before it removes them.
    fn choose_unreachable(&mut self) -> Option<Outage> {
        let plan = self.plan;
        let is_possible = plan.controllers > 0
            && plan.lag_ms >= 30_000
            && !plan.absent.contains(&canary::AT_THE_END);
        if !is_possible || self.silent.is_some() || !plan.idle.has_unreachable_leader {
            return None;
        }
        self.tier.oracle(|oracle| {
            let state = oracle
                .image()
                .topic(canary::TOPIC)?
                .partitions
                .get(&PartitionIndex(0))
                .filter(|state| state.isr.len() > 2)?;
            Some(Outage::Unreachable(state.leader?.0.cast_unsigned()))
        })
    }

    /// A cut between the leader and a follower of a canary's partition. Both still reach the active
    /// controller.
    fn choose_cut(&mut self) -> Option<Outage> {
        let has_writer = !self.plan.absent.contains(&canary::AT_THE_END);
        self.tier.oracle(|oracle| {
            let state = oracle.image().topic(canary::TOPIC)?.partitions.get(&PartitionIndex(0))?;
            let controller = oracle.quorum()?.0;
            let leader = state
                .leader
                .map(|id| id.0.cast_unsigned())
                .filter(|leader| has_writer && *leader != controller)?;
            let follower = state
                .isr
                .iter()
                .map(|id| id.0.cast_unsigned())
                .find(|node| ![leader, controller].contains(node))?;
            Some(Outage::Cut(leader, follower))
        })
    }

    /// No leader has added the restarted broker to an ISR. That is right only if there was none to
    /// add it to.
    async fn await_recovery(&mut self) -> Option<()> {
        self.wait(SECOND).await?;
        let brokers: Vec<u32> = self.plan.brokers().collect();
        let missing = self.tier.oracle(|oracle| oracle.incomplete(&brokers)).into_iter().next()?;
        self.tier.report(format!("progress: long after a clean restart, {missing}"));
        None
    }

    async fn run_outage(&mut self, outage: Outage) -> Option<()> {
        if let Outage::Disk { node, disk, fault } = outage {
            return self.run_disk_outage(node, disk, fault).await;
        }
        if !self.tier.prepare(outage).await {
            return self.await_recovery().await;
        }
        let began = self.tier.now();
        self.tier.oracle(|oracle| oracle.health().on_outage(began, outage));
        if self.silent.is_some() {
            self.start((21, scenarios::SILENT_FOLLOWER));
        }
        self.tier.inject(outage).await;
        let mut until = self.tier.now();
        while self.workload.borrow().scenarios > 0
            || self.tier.oracle(|oracle| oracle.is_recovering())
        {
            if until > began + OUTAGE_LIMIT {
                self.tier.report(format!(
                    "progress: the cluster does not come to rest after {}",
                    outage.describe()
                ));
            }
            until += POLL;
            self.tier.advance_to(until).await?;
        }
        Some(())
    }
}
