//! The commands that an operator runs on a stopped node, with power losses in the middle of them.
//!
//! They run on a copy of the node's disks, so they may destroy anything there. Where the cluster
//! must survive the result, the node then starts on that copy.

mod format;
mod machine;
mod repair;
mod takeover;
#[cfg(test)]
mod tests;

pub(super) use format::format;

use crate::check::Oracle;
use crate::plan::{Fault, Plan};
use crate::random::Random as _;
use crate::world::decisions::{Decider, Subject};
use crate::world::disk::Disk;
use klamm_config::Durability;
use klamm_protocol::id::Offset;
use klamm_store::CLEAN_FILE;
use machine::Machine;

/// Possibly runs a command before a node starts. Returns its name as a fault, and whether it took
/// effect or which promise it has broken.
pub(super) fn before_start(
    plan: &Plan,
    decider: &Decider,
    (node, disks): (u32, &[Disk]),
    oracle: &mut Oracle,
) -> Option<(&'static str, Result<bool, String>)> {
    let mut rng =
        (plan.offline_commands > 0).then(|| decider.rng(Subject::OfflineCommand { node }))?;
    if !rng.random_ratio(plan.offline_commands, 100) {
        return None;
    }
    let mut machine = Machine::copy_of(plan, node, disks, rng.random());
    // Other faults and the operator's remedies for them depend on the original files.
    let is_used = plan.durability == Durability::Fsync
        && !disks.iter().any(|it| it.has_corrupt_file() || it.is_rotten() || it.is_faulty());
    let may_lose_replica = !plan.loses_a_copy()
        && !plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::Rot { .. }))
        && !oracle.has_unreported_loss(node);
    let was_stopped = disks.iter().all(|disk| disk.content(CLEAN_FILE).is_some());
    Some(match rng.random_range(0..8) {
        0 => ("wrong-format", format::make_mistakes(&mut machine).map(|()| true)),
        2 | 3 if is_used && was_stopped => {
            let verdict = takeover::downgrade(&mut machine);
            if verdict == Ok(true) {
                machine.install(disks);
            }
            ("downgrade", verdict)
        }
        1 | 2 => ("takeover", takeover::round_trip(&mut machine)),
        3..=6 if is_used && may_lose_replica && plan.nodes > 1 => {
            ("repair-replica", repair_replica(&mut machine, (node, disks), oracle))
        }
        _ => {
            let repaired = repair::repair(&mut machine, rng.random(), |_| Offset(i64::MAX));
            ("repair", repaired.map(|lossy| lossy.is_some()))
        }
    })
}

/// The operator repairs a log although another replica is intact, which must cost no record.
fn repair_replica(
    machine: &mut Machine,
    (node, disks): (u32, &[Disk]),
    oracle: &mut Oracle,
) -> Result<bool, String> {
    let replicated = oracle.replicated(node);
    let below = |folder: &str| {
        let is_spare = replicated.contains_key(folder) && oracle.may_corrupt(node, folder);
        if is_spare { oracle.committed(folder) } else { Offset::ZERO }
    };
    let repaired = repair::repair(machine, false, below)?.unwrap_or_default();
    if !repaired.is_empty() {
        machine.install(disks);
        oracle.health().affect(node, u64::MAX);
    }
    for folder in &repaired {
        oracle.on_replica_destroyed(node, folder, replicated[folder]);
    }
    Ok(!repaired.is_empty())
}
