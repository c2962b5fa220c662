//! Deaths in the midst of what must not be half done: while a snapshot of the metadata is written,
//! while one takes a log's place, and while a cleaned segment takes that of others.

use crate::plan::current::Plan;
use crate::world::chance::{Chance, Matter};
use klamm_config::Durability;
use klamm_log::log::snapshot::CHECKPOINT;
use klamm_log::store::op::StoreOp;
use klamm_protocol::collections::SortedMap;
use rand::RngExt as _;

/// The branch that a node passes as it begins the last of them.
pub(super) const CLEANED: &str = "a cleaned segment takes the place of others";

/// Chooses which of these moments a node does not survive.
#[derive(Debug)]
pub struct Swaps {
    chance: Chance,
    /// Those of the metadata.
    of_metadata: bool,
    /// Those of cleaned segments.
    of_cleaned: bool,
    power: bool,
    /// How often each node has put a cleaned segment in its place.
    cleaned: SortedMap<u32, u32>,
}

impl Swaps {
    /// What the plan wants of it; nothing where it wants none. Where everything is durable that is
    /// acknowledged, some machines lose their power.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, chance: Chance) -> Option<Self> {
        let of_metadata = plan.metadata.is_some_and(|knobs| knobs.deadly);
        let of_cleaned = plan.compaction.is_some_and(|knobs| knobs.deadly);
        let power = plan.durability == Durability::Fsync;
        (of_metadata || of_cleaned).then_some(Self {
            chance,
            of_metadata,
            of_cleaned,
            power,
            cleaned: SortedMap::new(),
        })
    }

    /// Whether a node dies that has just asked its store for `op`: after so many more effects, and
    /// perhaps with its machine's power.
    pub(crate) fn crashes_in(&self, node: u32, op: &StoreOp) -> Option<(u64, bool)> {
        let is_restart = matches!(op, StoreOp::Restart { .. });
        if !self.of_metadata
            || !is_restart
                && !matches!(op, StoreOp::Save { name, .. } if name.ends_with(CHECKPOINT))
        {
            return None;
        }
        let mut rng = self.chance.rng(Matter::Swap { node });
        let crashes = rng.random_ratio(1, if is_restart { 2 } else { 30 });
        crashes.then(|| (rng.random_range(0..12), self.power && rng.random_bool(0.5)))
    }

    /// The same of a node that has just passed [`CLEANED`], after so many operations of its disk;
    /// likelier where its logs are cleaned for the first time, which puts the first gaps into them.
    pub(super) fn crashes_in_cleaning(&mut self, node: u32) -> Option<(u64, bool)> {
        if !self.of_cleaned {
            return None;
        }
        let cleaned = self.cleaned.entry(node).or_default();
        *cleaned += 1;
        let one_in = if *cleaned <= 4 { 4 } else { 12 };
        let mut rng = self.chance.rng(Matter::Cleaning { node });
        let within: u32 = rng.random_range(0..7);
        rng.random_ratio(1, one_in)
            .then(|| (rng.random_range(0..1 << within), self.power && rng.random_bool(0.5)))
    }
}
