//! An operator's mistake: nodes start on earlier copies of their disks, or on disks that were
//! formatted again with the same ids.

use crate::check::{CopiedReplicas, Oracle};
use crate::plan::MS;
use crate::plan::{Fault, Plan};
use crate::random::Random as _;
use crate::world::disk::{Disk, DiskCopy};
use klamm_protocol::rng::Rng;

/// The retry delay while the victims hold the only copy of some data.
pub(crate) const RETRY: u64 = 20 * MS;

/// One node's disks at an earlier time.
#[derive(Clone, Debug)]
pub(crate) struct NodeCopy {
    pub(crate) node: u32,
    disks: Vec<DiskCopy>,
    replicas: CopiedReplicas,
}

impl NodeCopy {
    pub(crate) fn take(node: u32, disks: &[Disk], oracle: &Oracle) -> Self {
        Self {
            node,
            disks: disks.iter().map(Disk::copy).collect(),
            replicas: oracle.on_disks_copied(node),
        }
    }

    /// The node must be down.
    pub(crate) fn restore_copy(self, disks: &[Disk], oracle: &mut Oracle) {
        disks.iter().zip(self.disks).for_each(|(disk, copy)| disk.restore_copy(copy));
        oracle.on_disks_rolled_back(self.node, self.replicas);
    }
}

/// The copies that wait to be put back.
#[derive(Debug, Default)]
pub(crate) struct OldDisks {
    /// Of each voter before its first start, if the plan needs them.
    formatted: Vec<NodeCopy>,
    pending: Option<(Fault, Vec<NodeCopy>)>,
}

/// What a runner has to do: kill these nodes, each for its time, and then put the copies back.
pub(crate) struct Rollback {
    pub(crate) name: &'static str,
    pub(crate) downs: Vec<(u32, u64)>,
    pub(crate) copies: Vec<NodeCopy>,
}

impl OldDisks {
    /// Call this before the node's first start.
    pub(crate) fn on_formatted(&mut self, plan: &Plan, node: u32, disks: &[Disk], oracle: &Oracle) {
        if plan.voters().any(|voter| voter == node)
            && plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::EmptyVoters { .. }))
        {
            self.formatted.push(NodeCopy::take(node, disks, oracle));
        }
    }

    /// The node whose disks `Fault::OldCopy` copies. The only voter has no node to recover from,
    /// and an old set of voters could elect a leader.
    pub(crate) fn choose(plan: &Plan, rng: &mut Rng) -> Option<u32> {
        let may_be_voter = plan.quorum.is_none() && plan.voters().count() >= 3;
        let nodes: Vec<u32> = plan
            .nodes()
            .filter(|node| may_be_voter || plan.voters().all(|voter| voter != *node))
            .collect();
        nodes.get(rng.random_range(0..nodes.len().max(1))).copied()
    }

    pub(crate) fn set_copy(&mut self, fault: Fault, copy: NodeCopy) {
        self.pending = Some((fault, vec![copy]));
    }

    pub(crate) fn set_empty_majority(&mut self, fault: Fault, rng: &mut Rng) {
        let mut copies = self.formatted.clone();
        copies.rotate_left(
            rng.random_range(0..self.formatted.len().max(1)).min(self.formatted.len()),
        );
        copies.truncate(self.formatted.len() / 2 + 1);
        self.pending = Some((fault, copies));
    }

    /// `None` while the cluster could not survive it. The victims start before the other nodes.
    pub(crate) fn take_rollback(
        &mut self,
        plan: &Plan,
        oracle: &Oracle,
        rng: &mut Rng,
    ) -> Option<Rollback> {
        let victims: Vec<u32> = self.pending.as_ref()?.1.iter().map(|copy| copy.node).collect();
        let (fault, copies) = self.pending.take_if(|_| oracle.can_roll_back(&victims))?;
        let (Fault::OldCopy { down, all, .. } | Fault::EmptyVoters { down, all }) = fault else {
            return None;
        };
        let mut downs = Vec::new();
        for node in plan.nodes() {
            if victims.contains(&node) {
                downs.push((node, rng.random_range(MS..=MS + down / 8)));
            } else if all {
                downs.push((node, rng.random_range(down / 8..=down)));
            }
        }
        Some(Rollback { name: fault.name(), downs, copies })
    }
}
