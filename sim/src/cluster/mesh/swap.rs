//! Crashes during operations that must be atomic: while a metadata snapshot is written, while a
//! snapshot replaces a log, and while a cleaned segment replaces other segments.

use crate::plan::Plan;
use crate::world::decisions::{Decider, Subject};
use klamm_config::Durability;
use klamm_log::log::snapshot::CHECKPOINT;
use klamm_log::store::StoreOp;
use klamm_protocol::collections::SortedMap;
use rand::RngExt as _;

/// The probe that a node hits when it starts to swap in a cleaned segment.
pub(super) const CLEANED: &str = "a cleaned segment takes the place of others";

/// Chooses the swaps during which a node crashes.
#[derive(Debug)]
pub struct Swaps {
    decider: Decider,
    /// Crash during metadata swaps.
    of_metadata: bool,
    /// Crash during swaps of cleaned segments.
    of_cleaned: bool,
    power: bool,
    /// How many cleaned segments each node has swapped in.
    cleaned: SortedMap<u32, u32>,
}

impl Swaps {
    /// The plan's setting, or `None` if it has no such crashes. If all acknowledged data is
    /// durable, some crashes are power losses.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, decider: Decider) -> Option<Self> {
        let of_metadata = plan.metadata.is_some_and(|knobs| knobs.crashes_in_swap);
        let of_cleaned = plan.compaction.is_some_and(|knobs| knobs.crashes_in_swap);
        let power = plan.durability == Durability::Fsync;
        (of_metadata || of_cleaned).then_some(Self {
            decider,
            of_metadata,
            of_cleaned,
            power,
            cleaned: SortedMap::new(),
        })
    }

    /// Whether a node that has just submitted `op` to its store crashes: after how many more
    /// effects, and whether it loses power.
    pub(crate) fn crashes_in(&self, node: u32, op: &StoreOp) -> Option<(u64, bool)> {
        let is_restart = matches!(op, StoreOp::Restart { .. });
        if !self.of_metadata
            || !is_restart
                && !matches!(op, StoreOp::Save { name, .. } if name.ends_with(CHECKPOINT))
        {
            return None;
        }
        let mut rng = self.decider.rng(Subject::Swap { node });
        let crashes = rng.random_ratio(1, if is_restart { 2 } else { 30 });
        crashes.then(|| (rng.random_range(0..12), self.power && rng.random_bool(0.5)))
    }

    /// Like `crashes_in`, for a node that has just hit [`CLEANED`], counted in disk operations. A
    /// crash is more likely when its logs are cleaned for the first time, which creates their first
    /// gaps.
    pub(super) fn crashes_in_cleaning(&mut self, node: u32) -> Option<(u64, bool)> {
        if !self.of_cleaned {
            return None;
        }
        let cleaned = self.cleaned.entry(node).or_default();
        *cleaned += 1;
        let one_in = if *cleaned <= 4 { 4 } else { 12 };
        let mut rng = self.decider.rng(Subject::Cleaning { node });
        let within: u32 = rng.random_range(0..7);
        rng.random_ratio(1, one_in)
            .then(|| (rng.random_range(0..1 << within), self.power && rng.random_bool(0.5)))
    }
}
