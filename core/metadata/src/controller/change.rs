//! Computes a partition's next state: leader, ISR, ELR, and the completion of a reassignment. All
//! partition changes go through here.
//!
//! ```text
//!   ISR ──fenced, lagging──► ELR (only while |ISR| < min ISR) ──unclean shutdown──► last known ELR
//!    ▲ ▲                      │
//!    │ └──── caught up ───────┤
//!    └── elected, ISR empty ──┘
//! ```
//!
//! Pure: it returns a change record, or nothing. Source: Kafka's `PartitionChangeBuilder` (KIP-455,
//! KIP-704, KIP-966).

use super::draft::directory::LOST;
use super::image::Partition;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::records::metadata::PartitionChangeRecord;
use klamm_protocol::{guard, mutant, probe, required};

/// The kind of leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Election {
    /// Elects the preferred replica if it is eligible.
    Preferred,
    /// Keeps the leader if it is eligible, and otherwise elects another replica.
    Online,
    /// Elects another replica if one is eligible, and otherwise keeps the leader.
    Another,
    /// Like `Online`, but if no replica is eligible, elects any live one. Records may be lost.
    Unclean,
}

/// The constraints on a change.
pub(super) struct Rules<'a> {
    /// Whether a broker is active and the replica's directory is online.
    pub(super) may_lead: &'a dyn Fn(BrokerId) -> bool,
    /// The directory of a new replica on a broker.
    pub(super) directory: &'a dyn Fn(BrokerId) -> Uuid,
    /// `min.insync.replicas` as configured; see [`Partition::min_isr`].
    pub(super) min_isr: usize,
    /// Whether the cluster keeps eligible leader replicas (KIP-966).
    pub(super) has_elr: bool,
    /// Whether replicas report their log ends (`log_ends.rs`). The last known ELR then holds all
    /// formerly eligible replicas, not only the last leader.
    pub(super) compares_logs: bool,
}

/// The requested state of a partition.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The in-sync replicas.
    pub(super) isr: Vec<BrokerId>,
    /// The assigned replicas.
    pub(super) replicas: Vec<BrokerId>,
    /// The replicas that a reassignment is removing.
    pub(super) removing: Vec<BrokerId>,
    /// The replicas that a reassignment is adding.
    pub(super) adding: Vec<BrokerId>,
    /// Whether the leader has not recovered from an unclean election yet.
    pub(super) is_recovering: bool,
    /// A replica that may have lost records.
    pub(super) lost: Option<BrokerId>,
    /// A replica that has started without a clean shutdown.
    pub(super) crashed: Option<BrokerId>,
    /// The candidate was chosen by comparing the replicas' logs.
    pub(super) is_compared: bool,
    /// A replica that starts with a new log, because the disk of its old one is gone.
    pub(super) emptied: Option<BrokerId>,
    /// A replica that is now in another directory.
    pub(super) moved: Option<(BrokerId, Uuid)>,
    /// The kind of election allowed.
    pub(super) election: Election,
    /// Bumps the partition epoch even if nothing else changes.
    pub(super) bumps_partition_epoch: bool,
}

impl Target {
    /// The partition's current state, which causes only the changes that the rules require.
    #[must_use]
    pub(super) fn of(partition: &Partition) -> Self {
        Self {
            isr: partition.isr.clone(),
            replicas: partition.replicas.clone(),
            removing: partition.removing.clone(),
            adding: partition.adding.clone(),
            is_recovering: partition.is_recovering,
            lost: None,
            crashed: None,
            is_compared: false,
            emptied: None,
            moved: None,
            election: Election::Online,
            bumps_partition_epoch: false,
        }
    }

    /// Removes `broker` from the ISR.
    #[must_use]
    pub(super) fn without(mut self, broker: BrokerId) -> Self {
        self.isr.retain(|member| *member != broker);
        self
    }
}

/// The record that brings `partition` as close to its target as the rules allow. `None` if nothing
/// changes.
pub(super) fn change(
    id: PartitionId,
    partition: &Partition,
    target: Target,
    rules: &Rules<'_>,
) -> Option<PartitionChangeRecord> {
    let target = complete_reassignment(target);
    let Target { lost, crashed, is_compared, emptied, election, bumps_partition_epoch, .. } =
        target;
    let compares_logs = rules.compares_logs && rules.has_elr;
    let keeps_last = !guard!(LastReplicaStanding, rules.has_elr);
    let mut next = Partition {
        directories: directories(partition, &target, rules),
        is_recovering: target.is_recovering,
        isr: target.isr,
        replicas: target.replicas,
        removing: target.removing,
        adding: target.adding,
        ..partition.clone()
    };
    next.elr = eligible(partition, &next, lost, rules);
    if compares_logs {
        next.last_known_elr = formerly_eligible(partition, &next, rules);
    }
    next.last_known_elr.retain(|id| Some(*id) != emptied);
    next.unverified = unverified(&next, if compares_logs { crashed } else { None });
    // Without reports of log ends, the replicas would wait for a comparison forever.
    let skips_comparison = !compares_logs || is_compared || election == Election::Unclean;
    let uncompared: Vec<BrokerId> =
        next.elr.iter().copied().filter(|id| compares_logs && next.needs_comparison(*id)).collect();
    let is_unclean = elect(
        partition,
        &mut next,
        election,
        rules,
        if skips_comparison { &[] } else { &uncompared },
    );
    let may_lose_records =
        is_unclean || next.leader.is_some_and(|leader| uncompared.contains(&leader));
    let is_forced = may_lose_records && election == Election::Unclean && !is_compared;
    if next.isr.is_empty() && keeps_last {
        // Without KIP-966 the last ISR member stays in the ISR even if it is down, since nothing
        // else records which replica was in sync.
        next.isr = partition.isr.iter().copied().filter(|id| next.replicas.contains(id)).collect();
        next.elr.clear();
    }
    // The replica with the longest log commits nothing until others have joined its ISR. If it
    // loses its disk before that, the logs are compared again.
    let is_outsider =
        is_unclean && next.leader.is_some_and(|leader| !partition.last_known_elr.contains(&leader));
    next.last_known_elr = if compares_logs && !is_outsider {
        formerly_eligible(partition, &next, rules)
    } else {
        last_known_leader(partition, &next, rules)
    };
    next.last_known_elr.retain(|id| Some(*id) != emptied);
    let bumps_leader_epoch = needs_leader_epoch_bump(partition, &next);
    let epoch_bump = PartitionChangeRecord {
        partition_id: id.index,
        topic_id: id.topic,
        isr: Some(next.isr.clone()),
        ..Default::default()
    };
    let record = difference(id, partition, &next, bumps_leader_epoch || is_forced)
        .or(bumps_partition_epoch.then_some(epoch_bump))?;
    Some(PartitionChangeRecord { klamm_is_forced: is_forced, ..record })
}

/// Whether the leader epoch must be bumped even if the leader stays. There are three cases:
///
/// - A replica is removed, and must learn of it (KIP-455).
/// - A replica gives up its log. Its fetches in the older epoch report records that it no longer
///   has, so they must be rejected.
/// - A log that was given up is reinstated. A broker empties a corrupt log as soon as it reads that
///   the log is given up, which may be out of date by then. Nothing that it fetched in such an
///   epoch may bring it into the ISR.
fn needs_leader_epoch_bump(partition: &Partition, next: &Partition) -> bool {
    partition.replicas.iter().any(|replica| {
        let was_lost = partition.directory(*replica) == Some(LOST);
        let is_lost = next.directory(*replica) == Some(LOST);
        !next.replicas.contains(replica)
            || (is_lost && !was_lost)
            || guard!(GivenUpFollows, was_lost && !is_lost)
    })
}

/// The only replica of a partition has nothing to be compared with.
fn unverified(next: &Partition, crashed: Option<BrokerId>) -> Vec<BrokerId> {
    let is_unverified = |id: &BrokerId| {
        next.unverified.contains(id) || (Some(*id) == crashed && next.replicas.len() > 1)
    };
    next.elr.iter().copied().filter(is_unverified).collect()
}

/// A reassignment is complete when all adding replicas are in sync. If it lowers the replication
/// factor, all remaining replicas must be in sync, because the ISR could otherwise shrink (Kafka's
/// `PartitionReassignmentReplicas`).
fn complete_reassignment(mut target: Target) -> Target {
    if target.removing.is_empty() && target.adding.is_empty() {
        return target;
    }
    let remaining = |all: &[BrokerId]| -> Vec<BrokerId> {
        all.iter().copied().filter(|id| !target.removing.contains(id)).collect()
    };
    let isr = remaining(&target.isr);
    let replicas = remaining(&target.replicas);
    mutant!(PreferredNotInIsr, let isr = replicas.clone());
    let lowers_factor = target.adding.len() < target.removing.len();
    let is_in_sync = target.adding.iter().all(|id| isr.contains(id))
        && (!lowers_factor || replicas.iter().all(|id| isr.contains(id)));
    if isr.is_empty() || replicas.is_empty() || !required!(MoveEndsEarly, is_in_sync) {
        return target;
    }
    target.isr = isr;
    target.replicas = replicas;
    target.removing.clear();
    target.adding.clear();
    target
}

/// The ELR: the replicas that left an ISR that is below its minimum. The high watermark cannot
/// advance then, so they have all records below it.
fn eligible(
    partition: &Partition,
    next: &Partition,
    lost: Option<BrokerId>,
    rules: &Rules<'_>,
) -> Vec<BrokerId> {
    if !rules.has_elr || next.isr.len() >= next.min_isr(rules.min_isr) {
        return Vec::new();
    }
    let mut elr: Vec<BrokerId> = partition.elr.iter().chain(&partition.isr).copied().collect();
    elr.retain(|id| !next.isr.contains(id) && Some(*id) != lost && next.replicas.contains(id));
    elr.shared_sort();
    elr.dedup();
    elr
}

/// Sets the leader, and updates the ISR and ELR accordingly. Returns whether the election was
/// unclean. `excluded` are the ELR members that must not be elected.
fn elect(
    partition: &Partition,
    next: &mut Partition,
    election: Election,
    rules: &Rules<'_>,
    excluded: &[BrokerId],
) -> bool {
    let is_preferred = election == Election::Preferred;
    let preferred =
        next.replicas.first().copied().filter(|id| is_preferred && (rules.may_lead)(*id));
    mutant!(PreferredNotInIsr, next.isr.extend(preferred.filter(|id| !next.isr.contains(id))));
    let is_eligible = |id: &BrokerId| {
        next.isr.contains(id)
            || (next.isr.is_empty() && next.elr.contains(id) && !excluded.contains(id))
    };
    let is_valid = |id: &BrokerId| is_eligible(id) && (rules.may_lead)(*id);
    let current = partition.leader.filter(is_valid);
    let another =
        || next.replicas.iter().copied().find(|id| is_valid(id) && Some(*id) != partition.leader);
    let clean = match election {
        Election::Another => another().or(current),
        Election::Preferred | Election::Online | Election::Unclean => {
            preferred.filter(is_eligible).or(current).or_else(another)
        }
    };
    if let Some(leader) = clean {
        if next.isr.is_empty() {
            probe!("a leader is elected from the ELR");
            next.isr = vec![leader];
            next.elr.retain(|id| *id != leader);
            if next.min_isr(rules.min_isr) <= 1 {
                // The minimum was lowered while there was no leader, so the other replicas will
                // lack the records committed from now on.
                next.elr.clear();
            }
        }
        next.leader = Some(leader);
        return false;
    }
    let unclean = electable_last_known_leader(next, rules)
        .or_else(|| if election == Election::Unclean { any_alive(next, rules) } else { None });
    next.leader = unclean;
    if let Some(leader) = unclean {
        probe!("an unclean leader is elected");
        next.isr = vec![leader];
        next.elr.clear();
        // KIP-704: no replica may join the ISR until the leader has recovered its log.
        next.is_recovering = true;
    }
    unclean.is_some()
}

/// If no replica is eligible and the last known ELR has one member, that one has lost the least
/// (KIP-966). A replica on a new disk is never a member.
fn electable_last_known_leader(next: &Partition, rules: &Rules<'_>) -> Option<BrokerId> {
    match next.last_known_elr.as_slice() {
        [last] if next.isr.is_empty() && next.elr.is_empty() && next.replicas.contains(last) => {
            Some(*last).filter(|id| (rules.may_lead)(*id))
        }
        _ => None,
    }
}

/// The replicas that have left the ISR and the ELR since the ISR last met its minimum, so nothing
/// was committed without them. While there is no leader, the last leader comes first even if it is
/// in the ELR, as in Kafka.
fn formerly_eligible(partition: &Partition, next: &Partition, rules: &Rules<'_>) -> Vec<BrokerId> {
    if next.isr.len() >= next.min_isr(rules.min_isr) {
        return Vec::new();
    }
    let left = partition.isr.iter().chain(&partition.elr).filter(|id| !next.elr.contains(id));
    let last_leader = if next.isr.is_empty() { partition.leader } else { None };
    let mut members = Vec::new();
    for id in last_leader.iter().chain(&partition.last_known_elr).chain(left) {
        if next.replicas.contains(id) && !next.isr.contains(id) && !members.contains(id) {
            members.push(*id);
        }
    }
    members
}

/// Any live replica, even if it has lost records.
fn any_alive(next: &Partition, rules: &Rules<'_>) -> Option<BrokerId> {
    next.replicas.iter().copied().find(|id| (rules.may_lead)(*id))
}

/// The last leader, while there is no leader and the ISR is empty.
fn last_known_leader(partition: &Partition, next: &Partition, rules: &Rules<'_>) -> Vec<BrokerId> {
    match (next.leader, partition.leader) {
        _ if !rules.has_elr => Vec::new(),
        (Some(_), _) => Vec::new(),
        (None, Some(last)) if next.isr.is_empty() && next.replicas.contains(&last) => vec![last],
        (None, _) => partition
            .last_known_elr
            .iter()
            .copied()
            .filter(|id| next.replicas.contains(id))
            .collect(),
    }
}

/// The directories of the replicas of `target`. An existing replica keeps its directory unless it
/// has moved, and a new one gets its broker's default.
fn directories(partition: &Partition, target: &Target, rules: &Rules<'_>) -> Vec<Uuid> {
    let directory_of = |id: &BrokerId| match target.moved {
        Some((moved, to)) if moved == *id => to,
        Some(_) | None => partition.directory(*id).unwrap_or_else(|| (rules.directory)(*id)),
    };
    target.replicas.iter().map(directory_of).collect()
}

/// The record that turns `before` into `next`. `None` if they are equal and the leader epoch needs
/// no bump.
fn difference(
    id: PartitionId,
    before: &Partition,
    next: &Partition,
    bumps_leader_epoch: bool,
) -> Option<PartitionChangeRecord> {
    let list = |was: &[BrokerId], is: &[BrokerId]| (was != is).then(|| is.to_vec());
    let unchanged =
        PartitionChangeRecord { partition_id: id.index, topic_id: id.topic, ..Default::default() };
    let mut record = PartitionChangeRecord {
        isr: list(&before.isr, &next.isr),
        replicas: list(&before.replicas, &next.replicas),
        removing_replicas: list(&before.removing, &next.removing),
        adding_replicas: list(&before.adding, &next.adding),
        eligible_leader_replicas: list(&before.elr, &next.elr),
        last_known_elr: list(&before.last_known_elr, &next.last_known_elr),
        directories: (before.directories != next.directories).then(|| next.directories.clone()),
        // Replay drops those that have left the ELR.
        klamm_unverified: next
            .unverified
            .iter()
            .any(|id| !before.unverified.contains(id))
            .then(|| next.unverified.clone()),
        ..unchanged.clone()
    };
    if before.leader != next.leader || bumps_leader_epoch {
        record.leader = next.leader.unwrap_or(BrokerId(-1));
    }
    if before.is_recovering != next.is_recovering {
        record.leader_recovery_state = i8::from(next.is_recovering);
    }
    (record != unchanged).then_some(record)
}
