//! Faults that are injected when a node has just restarted.

use super::SECOND;
use crate::plan::Plan;
use crate::random::Random as _;
use crate::world::decisions::{Decider, Subject};
use klamm_config::Durability;

/// Other nodes crash before the restarted one has caught up.
pub(crate) struct FollowUpCrash {
    pub(crate) victims: Vec<u32>,
    /// Effects or disk operations before the crash.
    pub(crate) after: u64,
    pub(crate) power: bool,
    /// How long they stay down, in ns.
    pub(crate) down: u64,
}

pub(crate) fn follow_up_crash(plan: &Plan, decider: &Decider, node: u32) -> Option<FollowUpCrash> {
    let mut rng = (plan.relay > 0).then(|| decider.rng(Subject::FollowUpCrash { node }))?;
    if !rng.random_ratio(plan.relay, 100) {
        return None;
    }
    let others: Vec<u32> = plan.nodes().filter(|other| *other != node).collect();
    let chosen = *others.get(rng.random_range(0..others.len().max(1)))?;
    let within: u32 = rng.random_range(0..11);
    let after = rng.random_range(0..1 << within);
    let power = plan.durability == Durability::Fsync && rng.random_bool(0.5);
    let down = rng.random_range(10_000_000..2 * SECOND);
    Some(FollowUpCrash {
        victims: if rng.random_ratio(3, 4) { vec![chosen] } else { others },
        after,
        power,
        down,
    })
}

/// Whether the node is shut down again, possibly while it loads: after how many ns, and for how
/// long.
pub(crate) fn early_shutdown(plan: &Plan, decider: &Decider, node: u32) -> Option<(u64, u64)> {
    let mut rng = (plan.recall > 0).then(|| decider.rng(Subject::EarlyShutdown { node }))?;
    rng.random_ratio(plan.recall, 100).then(|| {
        let within: u32 = rng.random_range(10..30);
        (rng.random_range(0..1 << within), rng.random_range(10_000_000..SECOND))
    })
}
