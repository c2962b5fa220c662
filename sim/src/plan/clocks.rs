//! Clocks that are wrong by days or years, and how far the cluster's time may be wrong in a run.

use super::Plan;
use super::fault::{DRIFT_MAX, Fault};
use super::{LOAD, SECOND, pick};
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::CLOCK_TOLERANCE_MS;

const DAY_MS: i64 = 86_400_000;

/// In a third of the runs, one node's clock is set far ahead or behind, once or twice. Most times
/// it is corrected before the load ends.
pub(super) fn wrong_clocks(rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut faults = Vec::new();
    if !rng.random_ratio(1, 3) {
        return faults;
    }
    let node = rng.random_range(0..60);
    let mut at = rng.random_range(2 * SECOND..LOAD / 2);
    for _ in 0..rng.random_range(1..=2) {
        let by = *pick(rng, &[2, 8, 400, 7_300]) * *pick(rng, &[DAY_MS, -DAY_MS]);
        for by in [by, -by] {
            if at < LOAD - 2 * SECOND {
                faults.push((at, Fault::WrongClock { node, by, restarts: rng.random() }));
            }
            at += rng.random_range(SECOND..LOAD / 2);
        }
    }
    faults
}

impl Plan {
    fn clock_steps(&self) -> impl Iterator<Item = i64> {
        self.faults.iter().filter_map(|(_, fault)| {
            if let Fault::ClockJump(by) = fault { Some(by.abs()) } else { None }
        })
    }

    fn has_wrong_clock(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::WrongClock { .. }))
    }

    /// The maximum error of the clocks that the cluster must trust: the sum of the steps within its
    /// tolerance, and of larger ones if they can affect a majority.
    pub(crate) fn trusted_clock_error_ms(&self) -> i64 {
        let wrong_nodes = self.clock_steps().filter(|by| *by > CLOCK_TOLERANCE_MS).count()
            + usize::from(self.has_wrong_clock());
        let may_be_majority = self.nodes > 1 && wrong_nodes > 1;
        self.clock_steps().filter(|by| *by <= CLOCK_TOLERANCE_MS || may_be_majority).sum()
    }

    /// How much earlier than that a timestamp may be: a node that restarts with a wrong clock does
    /// not know how long it was down.
    pub(crate) fn stamp_lag_ms(&self) -> i64 {
        if self.has_wrong_clock() || self.clock_steps().any(|by| by > CLOCK_TOLERANCE_MS) {
            CLOCK_TOLERANCE_MS
        } else {
            0
        }
    }

    /// How much earlier than its timestamp implies a record may expire: a single node with a wrong
    /// clock counts from the append.
    pub(crate) fn dated_ahead_ms(&self) -> i64 {
        let spread = self.producers.iter().map(|knobs| knobs.time_spread_ms).max().unwrap_or(0);
        if self.stamp_lag_ms() > 0 { spread } else { 0 }
    }

    /// The maximum drift of a node's clocks, in parts per million.
    pub(crate) fn drift_ppm(&self) -> i64 {
        if self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Drift(_))) {
            DRIFT_MAX
        } else {
            0
        }
    }
}
