//! An outage on the mesh with a tight failover bound: other brokers must soon serve the victim's
//! partitions. Inspects the nodes' internal state.

use super::Runner;
use crate::plan::SECOND;
use crate::world::health::Outage;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;

/// Within this time an in-sync replica must lead, and know that its whole log is committed. A crash
/// is detected from closed connections, and a controller may have to be elected first. That takes
/// less than the `broker.session.timeout.ms` of most plans.
const LIMIT: u64 = 3 * SECOND / 2;
/// An unresponsive controller is replaced within this time: `controller.quorum.fetch.timeout.ms`,
/// plus an election that may have to be repeated.
const ELECTION_LIMIT: u64 = 6 * SECOND;
/// Within this time a leader proposes a restarted broker for an ISR, unless the broker has no
/// replica that another broker leads.
const REJOIN_LIMIT: u64 = 10 * SECOND;
/// The victim stays down for longer than the checks last.
const PERMANENT: u64 = 1_000 * SECOND;

impl Runner {
    /// Starts the outage, and waits until other brokers serve all of the victim's partitions.
    pub(super) fn fail_over(&mut self, outage: Outage) {
        let since = self.mesh.now();
        match outage {
            Outage::Cut(one, other) => self.mesh.cut_nodes(one, other, since + PERMANENT),
            Outage::Isolation(victim) => {
                for node in self.plan.nodes().filter(|node| *node != victim) {
                    self.mesh.cut_nodes(victim, node, since + PERMANENT);
                }
            }
            Outage::Unreachable(victim) => {
                for node in self.plan.brokers().filter(|node| *node != victim) {
                    self.mesh.cut_nodes(victim, node, since + PERMANENT);
                }
                return;
            }
            Outage::Disk { .. } => unreachable!("its phase injects it"),
            Outage::Pause(victim) => self.mesh.pause(victim, since + PERMANENT),
            Outage::Crash(victim)
            | Outage::CrashWhileJoining(victim)
            | Outage::PowerLoss(victim) => {
                self.state(victim).down = PERMANENT;
                self.mesh.crash(victim, outage == Outage::PowerLoss(victim));
            }
        }
        let Some(victim) = outage.victim() else { return };
        let mut held = self.mesh.oracle().partitions_with_other_isr(BrokerId(victim as i32));
        let is_silent = !matches!(outage, Outage::Crash(_) | Outage::CrashWhileJoining(_));
        let limit = if is_silent {
            ELECTION_LIMIT + self.plan.session_ms * 1_000_000 + LIMIT
        } else if self.plan.kafka.is_some_and(|knobs| knobs.is_old) {
            // Without pre-votes, the voters may split their votes and wait for a timeout.
            ELECTION_LIMIT
        } else {
            LIMIT
        };
        let is_measured = !held.is_empty() && outage == Outage::Crash(victim);
        while !held.is_empty() && self.step(since + limit) {
            while held.pop_if(|id| self.is_served_by_others(*id, victim)).is_some() {}
            if is_silent && let Some(other) = self.other_fenced_voter(victim) {
                return self.violations.push(format!(
                    "liveness: node {victim} of a healthy cluster stopped responding, and broker \
                     {other} was fenced"
                ));
            }
        }
        let left = held.iter().filter(|id| !self.is_served_by_others(**id, victim)).count();
        let after = self.mesh.now() - since;
        if left > 0 && self.violations.is_empty() {
            let ms = limit / 1_000_000;
            self.violations.push(format!(
                "liveness: {left} partitions are unavailable {ms} ms after {}",
                outage.describe()
            ));
        }
        self.failover_ns = is_measured.then_some(after);
    }

    /// A voter is notified of an election immediately. Other brokers have to discover the new
    /// controller, which may take longer than these short sessions.
    fn other_fenced_voter(&self, victim: u32) -> Option<BrokerId> {
        let mut others = self
            .plan
            .voters()
            .filter(|node| *node != victim)
            .filter_map(|node| Some(self.mesh.node(node).broker()?.view()));
        let leader = others.find(|view| view.quorum_led().is_some())?;
        let mut voters = leader
            .quorum_voters()?
            .iter()
            .map(|voter| voter.id)
            .filter(|id| *id != BrokerId(victim as i32));
        voters.find(|id| leader.image().brokers().get(id).is_some_and(|broker| broker.is_fenced))
    }

    /// Restarts a broker, and runs until a leader asks the controller to add it to an ISR. Then
    /// breaks that leader's connections to the controllers. Returns whether that point was reached.
    pub(super) fn restart_until_proposed(&mut self, victim: u32) -> bool {
        self.state(victim).down = SECOND / 10;
        self.mesh.stop(victim);
        let limit = self.mesh.now() + REJOIN_LIMIT;
        while self.step(limit) {
            if let Some(leader) = self.proposer_of(victim) {
                self.mesh.reset_controller_connections(leader);
                return true;
            }
        }
        false
    }

    /// The leader that is asking the controller to add this broker to an ISR.
    fn proposer_of(&self, broker: u32) -> Option<u32> {
        let broker = BrokerId(broker as i32);
        let joins = |isr: &Isr| {
            isr.proposed().is_some_and(|proposed| proposed.contains(&broker))
                && !isr.confirmed().contains(&broker)
        };
        let leads =
            |partition: &Partition| partition.leader().and_then(Leader::isr).is_some_and(joins);
        self.plan.brokers().find(|node| {
            self.mesh
                .node(*node)
                .broker()
                .is_some_and(|broker| broker.view().partitions().any(leads))
        })
    }

    /// Whether another broker acts as the leader, and not only in the metadata, no longer waits for
    /// the victim, and knows that its whole log is committed, provided that enough replicas are in
    /// sync.
    fn is_served_by_others(&self, id: PartitionId, victim: u32) -> bool {
        let mut others = self
            .plan
            .brokers()
            .filter(|node| *node != victim)
            .filter_map(|node| Some(self.mesh.node(node).broker()?.view()));
        let is_served = |partition: &Partition| {
            let Some((leader, isr)) =
                partition.leader().and_then(|leader| Some((leader, leader.isr()?)))
            else {
                return false;
            };
            !isr.maximal_members().any(|member| *member == BrokerId(victim as i32))
                && (isr.is_under_min() || leader.high_watermark() == leader.log.end())
        };
        others.any(|view| view.partition(id).is_some_and(is_served))
    }
}
