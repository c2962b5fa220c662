//! The parts of fault injection that both tiers share.

mod after_restart;
mod corrupt_file;
mod corrupt_segment;
mod ledger;
mod old_disks;

pub(super) use after_restart::{FollowUpCrash, early_shutdown, follow_up_crash};
pub(super) use corrupt_file::corrupt_files;
pub(super) use corrupt_segment::{delete_corrupt_files, rot};
pub(super) use ledger::{Ledger, totals};
pub(super) use old_disks::{NodeCopy, OldDisks, RETRY as ROLLBACK_RETRY, Rollback};

use crate::check::Oracle;
use crate::plan::{Plan, SECOND};
use crate::workload::SharedState;
use crate::world::disk::{Disk, Stall};
use klamm_protocol::time::Timestamp;

/// The minimum time for which all nodes are up between two steps of a rolling restart.
pub(crate) const ROLLING_PAUSE: u64 = SECOND / 2;
/// The downtime of a node that has shut itself down.
pub(crate) const HALTED_DOWN: u64 = SECOND / 5;

/// Switches on the checks that need the plan, for a run that began at `origin`.
pub(super) fn enable_checks(
    oracle: &mut Oracle,
    plan: &Plan,
    workload: &SharedState,
    origin: Timestamp,
) {
    let workload = workload.borrow();
    oracle.enable_rules(plan, workload.operations.clone());
    oracle.enable_time_checks(plan, origin);
    oracle.enable_bucket(plan, workload.uploaded.clone());
    oracle.enable_coordinator_checks(plan, workload.group_deletions.clone());
}

/// Stalls the first disk, or the `second` if there is one. Returns which.
pub(super) fn stall(disks: &[Disk], only_syncs: bool, second: bool) -> usize {
    let disk = usize::from(second && disks.len() > 1);
    disks[disk].set_stall(Some(if only_syncs { Stall::Syncs } else { Stall::Everything }));
    disk
}

/// The pairs of nodes that are partitioned in a ring that starts at `first`: all but neighbors or,
/// with three nodes, the first and the last.
pub(crate) fn partitioned_in_ring(
    plan: &Plan,
    first: u32,
) -> impl Iterator<Item = (u32, u32)> + use<> {
    let count = plan.nodes;
    let pairs = (0..count).flat_map(move |one| (one + 1..count).map(move |other| (one, other)));
    let is_apart =
        move |between: u32| between.min(count - between) > 1 || (count < 4 && between == count - 1);
    let at = move |place: u32| (first + place - 1) % count + 1;
    pairs
        .filter(move |(one, other)| is_apart(other - one))
        .map(move |(one, other)| (at(one), at(other)))
}

/// `count` times that divide the `lasts` ns after `from` into equal parts.
pub(super) fn spread(from: u64, lasts: u64, count: u8) -> impl Iterator<Item = u64> {
    let count = u64::from(count);
    (1..=count).map(move |number| from + lasts * number / (count + 1))
}
