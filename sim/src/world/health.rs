//! Which nodes are affected by faults, and when. Runners update it, and checks use it to decide
//! whether a delay or a disruption has a cause.

use crate::plan::Fault;
use crate::world::disk::Stall;
use klamm_protocol::collections::SortedMap;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a directory may count as slow after its last stall, in ns.
const SLOW_WINDOW: u64 = 6_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    Hang(Stall),
    /// It stalls for half a second at a time.
    Slow,
    Full,
}

impl DiskFault {
    /// How long it lasts before its node notices it.
    pub(crate) fn noticed_after(self, stall_timeout: Duration) -> Duration {
        match self {
            Self::Hang(_) => stall_timeout,
            Self::Slow => Duration::from_secs(9),
            Self::Full => Duration::from_secs(1),
        }
    }
}

/// A fault that is never healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// The process exits.
    Crash(u32),
    /// The same, just as a leader adds the broker to an ISR.
    CrashWhileJoining(u32),
    /// The machine stops, and its connections stay half-open.
    PowerLoss(u32),
    /// The process hangs.
    Pause(u32),
    /// The node reaches its clients, but no other node.
    Isolation(u32),
    /// The broker reaches its clients and the controllers, but no other broker.
    Unreachable(u32),
    /// Two brokers do not reach each other.
    Cut(u32, u32),
    /// One disk of a node is faulty, and the node keeps running.
    Disk { node: u32, disk: usize, fault: DiskFault },
}

impl Outage {
    /// The node that is unavailable.
    pub(crate) fn victim(self) -> Option<u32> {
        match self {
            Self::Crash(node)
            | Self::CrashWhileJoining(node)
            | Self::PowerLoss(node)
            | Self::Pause(node)
            | Self::Isolation(node) => Some(node),
            Self::Unreachable(node) | Self::Disk { node, .. } => Some(node),
            Self::Cut(..) => None,
        }
    }

    /// Whether it keeps `follower` from replicating `leader`.
    pub(crate) fn separates(self, leader: u32, follower: u32) -> bool {
        self == Self::Cut(leader, follower)
            || self == Self::Cut(follower, leader)
            || self.victim().is_some_and(|it| it == leader || it == follower)
    }

    pub(crate) fn describe(self) -> String {
        match self {
            Self::Crash(node) => format!("node {node} crashed"),
            Self::CrashWhileJoining(node) => format!("node {node} crashed while it joined an ISR"),
            Self::PowerLoss(node) => format!("node {node} lost power"),
            Self::Pause(node) => format!("node {node} stopped responding"),
            Self::Isolation(node) => format!("node {node} was cut off from all nodes"),
            Self::Unreachable(node) => format!("broker {node} was cut off from all brokers"),
            Self::Cut(one, other) => {
                format!("nodes {one} and {other} were cut off from each other")
            }
            Self::Disk { node, disk, fault: DiskFault::Hang(_) } => {
                format!("disk {disk} of node {node} hung")
            }
            Self::Disk { node, disk, fault: DiskFault::Slow } => {
                format!("disk {disk} of node {node} became slow")
            }
            Self::Disk { node, disk, fault: DiskFault::Full } => {
                format!("disk {disk} of node {node} filled up")
            }
        }
    }
}

/// All times are the run's, in ns.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// When the last fault of each node ends.
    until: SortedMap<u32, u64>,
    /// The same for faults that may affect any node.
    all_until: u64,
    /// Nodes that do not serve.
    down: BTreeSet<u32>,
    outage: Option<(u64, Outage)>,
    is_idle: bool,
}

impl Health {
    /// Records a fault that was aimed at `node`. Crashes and restarts count when they happen.
    pub(crate) fn on_fault(&mut self, now: u64, node: u32, fault: Fault) {
        use Fault as F;
        let until = now.saturating_add(fault.lasts().unwrap_or(0));
        match fault {
            F::Kill { .. }
            | F::PowerLoss { .. }
            | F::Restart { .. }
            | F::Ambush { .. }
            | F::KillMany { .. }
            | F::Rolling { .. } => {}
            F::Pause(_)
            | F::SlowDisk { .. }
            | F::ClockJump(_)
            | F::WrongClock { .. }
            | F::Refuse(_) => self.affect(node, until),
            F::PauseClient(_)
            | F::Misconfigure { .. }
            | F::Spoil { .. }
            | F::Drift(_)
            | F::DelayMessage { .. } => {}
            F::StallDisk { .. } => self.affect(node, until + SLOW_WINDOW),
            // These choose further nodes or connections by themselves.
            F::Cut(_)
            | F::OneWay(_)
            | F::Ring(_)
            | F::SlowLink { .. }
            | F::Stall(_)
            | F::LateMetadata(_)
            | F::Laggards { .. } => self.affect_all(until),
            F::Reset(_) => self.affect_all(until),
            // These take effect at any later time, or leave replicas offline.
            F::FailSync | F::FailWrite | F::FailReads(_) | F::Rot { .. } | F::Garble { .. } => {
                self.affect(node, u64::MAX)
            }
            F::FillDisk { .. }
            | F::FillSecondDisk { .. }
            | F::NoSpaceFor { .. }
            | F::BreakDisk { .. } => self.affect(node, u64::MAX),
            F::Wipe { .. }
            | F::WipeVoter { .. }
            | F::LoseSecondDisk { .. }
            | F::RebootInProposal { .. }
            | F::Relocate => self.affect_all(u64::MAX),
            F::OldCopy { .. } | F::EmptyVoters { .. } => self.affect_all(u64::MAX),
        }
    }

    /// `u64::MAX` lasts until [`Self::on_idle`].
    pub(crate) fn affect(&mut self, node: u32, until: u64) {
        let known = self.until.entry(node).or_default();
        *known = until.max(*known);
    }

    pub(crate) fn affect_all(&mut self, until: u64) {
        self.all_until = self.all_until.max(until);
    }

    pub(crate) fn set_serving(&mut self, now: u64, node: u32, is_serving: bool) {
        if !is_serving {
            self.down.insert(node);
        } else if self.down.remove(&node) {
            self.affect(node, now);
        }
    }

    /// The cluster has recovered from all faults, and the workload has ended. Earlier faults
    /// explain nothing from here on.
    pub(crate) fn on_idle(&mut self) {
        (self.until, self.all_until, self.is_idle) = (SortedMap::new(), 0, true);
    }

    /// A node of the idle cluster is about to be restarted. [`Self::on_idle`] follows its recovery.
    pub(crate) fn on_busy(&mut self) {
        self.is_idle = false;
    }

    /// A client of the idle cluster begins or ends a burst that followers may not keep up with.
    pub(crate) fn set_overloaded(&mut self, is_overloaded: bool) {
        self.is_idle = !is_overloaded;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(crate) fn on_outage(&mut self, now: u64, outage: Outage) {
        self.outage = Some((now, outage));
    }

    /// The fault that is never healed, and when it began.
    pub(crate) fn outage(&self) -> Option<(u64, Outage)> {
        self.outage
    }

    pub(crate) fn victim(&self) -> Option<u32> {
        self.outage?.1.victim()
    }

    /// When the last fault that affects one of the nodes has ended, or will end. 0 if there was
    /// none.
    pub(crate) fn affected_until(&self, nodes: impl IntoIterator<Item = u32>) -> u64 {
        let of = |node| {
            if self.down.contains(&node) || self.victim() == Some(node) {
                u64::MAX
            } else {
                self.until.get(&node).copied().unwrap_or(0)
            }
        };
        nodes.into_iter().map(of).fold(self.all_until, u64::max)
    }

    /// Whether a fault has affected one of the nodes at any time from `since` on.
    pub(crate) fn is_affected(&self, nodes: impl IntoIterator<Item = u32>, since: u64) -> bool {
        self.affected_until(nodes) >= since.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_affects_its_node_until_it_ends_and_a_disk_fault_until_the_cluster_is_idle() {
        let mut health = Health::default();
        health.on_fault(10, 1, Fault::Pause(5));
        health.on_fault(10, 2, Fault::FailWrite);
        assert_eq!([1, 2, 3].map(|node| health.affected_until([node])), [15, u64::MAX, 0]);
        assert!(
            health.is_affected([1, 3], 15)
                && !health.is_affected([1, 3], 16)
                && !health.is_affected([3], 0)
        );
        health.on_idle();
        health.on_outage(20, Outage::Pause(3));
        assert_eq!([1, 2, 3].map(|node| health.affected_until([node])), [0, 0, u64::MAX]);
    }
}
