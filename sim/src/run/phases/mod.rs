//! The phases after the load, which both tiers run with the same code and deadlines. Each returns
//! `None` once there is a violation.

mod heal;
mod idle;
mod recovery;
pub(super) mod tier;

use crate::plan::Plan;
use crate::plan::SECOND;
use crate::workload::SharedState;
use klamm_protocol::address::Address;
use tier::Tier;

/// How often a phase polls its condition.
const POLL: u64 = SECOND / 10;
/// The time that nodes get to start. A disk may hold more than a hundred thousand segments.
const UP_LIMIT: u64 = 400 * SECOND;
/// The additional time for metadata snapshots that are fetched in tiny chunks.
const SNAPSHOTS_LIMIT: u64 = 20 * SECOND;
/// How long replicas that are not in sync may make no progress.
const REPLICAS_LIMIT: u64 = 60 * SECOND;

pub(super) struct Phases<'a, T> {
    pub(super) tier: &'a mut T,
    pub(super) plan: Plan,
    pub(super) workload: SharedState,
    /// The history of the producers that are not idempotent.
    pub(super) side: SharedState,
    pub(super) addresses: Vec<Address>,
    /// A partition has no electable replica, which the faults of this run allow.
    pub(super) is_stranded: bool,
}

impl<T: Tier> Phases<'_, T> {
    pub(super) async fn run(&mut self) -> Option<()> {
        self.heal().await?;
        self.drain().await?;
        if self.is_stranded {
            self.elect_uncleanly();
        } else {
            self.read_all().await?;
            self.settle_groups().await?;
        }
        self.settle_replicas().await?;
        self.compare_files().await?;
        // Scenarios would miss the records that the operator has given up.
        if !self.is_stranded {
            idle::run(self.tier, &self.plan, &self.workload).await;
        }
        self.report([])
    }

    /// Every send that starts at `from` or later must succeed.
    pub(super) fn require_success(&self, from: u64) {
        self.workloads().for_each(|workload| workload.borrow_mut().healed_since = Some(from));
    }

    fn workloads(&self) -> impl Iterator<Item = &SharedState> {
        [&self.workload, &self.side].into_iter()
    }

    /// Reports nothing after an earlier violation, of which these would only be consequences.
    fn report(&mut self, violations: impl IntoIterator<Item = String>) -> Option<()> {
        if !self.tier.has_failed() {
            violations.into_iter().for_each(|violation| self.tier.report(violation));
        }
        (!self.tier.has_failed()).then_some(())
    }
}

/// A deadline that restarts whenever there is progress.
#[derive(Debug)]
struct ProgressDeadline {
    lasts: u64,
    reached: usize,
    until: u64,
}

impl ProgressDeadline {
    fn new(now: u64, lasts: u64) -> Self {
        Self { lasts, reached: 0, until: now + lasts }
    }

    /// The deadline, given the progress so far.
    fn until(&mut self, now: u64, reached: usize) -> u64 {
        if reached > self.reached {
            (self.reached, self.until) = (reached, now + self.lasts);
        }
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_restarts_the_deadline() {
        let mut deadline = ProgressDeadline::new(100, 60);
        assert_eq!(deadline.until(100, 0), 160);
        assert_eq!(deadline.until(150, 1), 210);
        assert_eq!(deadline.until(200, 1), 210);
        assert_eq!(deadline.until(209, 0), 210);
        assert_eq!(deadline.until(209, 2), 269);
    }
}
