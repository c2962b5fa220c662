//! Invariants that span several nodes. Each check returns a description of the violation.
//!
//! Invariants of a single broker are in `Broker::check`. Sources: Kafka's KRaft simulation and its
//! TLA+ models of replication.

use crate::controller::directory;
use crate::controller::image::Partition;
use crate::quorum::Replica;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset};
use std::collections::BTreeSet;
use std::fmt::{Debug, Display};

/// The result of checking an invariant.
pub type Verdict = Result<(), String>;

fn ensure(holds: bool, message: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(message()) }
}

/// Formats items as `[1, 2, 3]`.
fn list(items: impl IntoIterator<Item: Display>) -> String {
    format!("[{}]", items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", "))
}

fn voter_list(voters: &BTreeSet<Replica>) -> String {
    list(voters.iter().map(|(id, directory)| format!("{id} (directory {directory})")))
}

/// Formats a partition's state, leaving out the optional lists that are empty.
fn describe(p: &Partition) -> String {
    let leader = p.leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let recovering = if p.is_recovering { " (recovering)" } else { "" };
    let optional = [
        ("ELR", &p.elr),
        ("last known ELR", &p.last_known_elr),
        ("adding", &p.adding),
        ("removing", &p.removing),
    ];
    let optional: String = optional
        .iter()
        .filter(|(_, ids)| !ids.is_empty())
        .map(|(name, ids)| format!(", {name} {}", list(*ids)))
        .collect();
    format!(
        "leader {leader}{recovering}, leader epoch {}, partition epoch {}, replicas {}, ISR \
         {}{optional}, directories {}",
        p.leader_epoch,
        p.partition_epoch,
        list(&p.replicas),
        list(&p.isr),
        list(&p.directories)
    )
}

/// Tracks assignments that must never change: leaders by epoch, votes by voter and epoch, producer
/// ids.
#[derive(Clone, Debug, Hash)]
pub struct Assignments<K, V> {
    what: &'static str,
    all: SortedMap<K, V>,
}

impl<K: Ord + Debug, V: PartialEq + Debug> Assignments<K, V> {
    /// Creates an empty tracker. `what` names the values in error messages.
    #[must_use]
    pub fn new(what: &'static str) -> Self {
        Self { what, all: SortedMap::new() }
    }

    /// Records that `key` is assigned to `to`.
    ///
    /// # Errors
    /// It was assigned to a different value before.
    pub fn assign(&mut self, key: K, to: V) -> Verdict {
        match self.all.get(&key) {
            Some(before) if *before != to => {
                Err(format!("{} {key:?} was assigned to {before:?}, then to {to:?}", self.what))
            }
            Some(_) => Ok(()),
            None => {
                self.all.insert(key, to);
                Ok(())
            }
        }
    }

    /// The value assigned to `key`.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.all.get(key)
    }

    /// The assigned keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.all.keys()
    }

    /// Records the first assignment of `key`.
    ///
    /// # Errors
    /// It was assigned before, even to the same value.
    pub fn assign_once(&mut self, key: K, to: V) -> Verdict {
        match self.all.get(&key) {
            Some(before) => Err(format!(
                "{} {key:?} was assigned twice: to {before:?}, then to {to:?}",
                self.what
            )),
            None => self.assign(key, to),
        }
    }
}

/// Tracks values that must never decrease, by key: epochs by voter, the high watermark by
/// leadership.
#[derive(Clone, Debug)]
pub struct Monotonic<K, V> {
    what: &'static str,
    all: SortedMap<K, V>,
}

impl<K: Ord + Debug, V: PartialOrd + Debug> Monotonic<K, V> {
    /// Creates an empty tracker. `what` names the values in error messages.
    #[must_use]
    pub fn new(what: &'static str) -> Self {
        Self { what, all: SortedMap::new() }
    }

    /// The last value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.all.get(key)
    }

    /// Allows `key` to restart at any value.
    pub fn reset(&mut self, key: &K) {
        self.all.remove(key);
    }

    /// Records the current value of `key`.
    ///
    /// # Errors
    /// The value has decreased.
    pub fn advance(&mut self, key: K, value: V) -> Verdict {
        if let Some(before) = self.all.get(&key).filter(|before| **before > value) {
            return Err(format!("{} of {key:?} decreased from {before:?} to {value:?}", self.what));
        }
        self.all.insert(key, value);
        Ok(())
    }
}

/// Checks one partition of the committed metadata. `min` is its topic's `min.insync.replicas`, or
/// `None` if that does not constrain the ELR. `may_lead` says whether a broker is neither fenced
/// nor shutting down.
///
/// # Errors
/// The partition's state is inconsistent.
pub fn partition(
    p: &Partition,
    min: Option<usize>,
    may_lead: impl Fn(BrokerId) -> bool,
) -> Verdict {
    let is_within = |all: &[BrokerId]| all.iter().all(|id| p.replicas.contains(id));
    ensure(is_within(&p.isr), || {
        format!("the ISR contains a broker that is not a replica: {}", describe(p))
    })?;
    ensure(is_within(&p.elr) && is_within(&p.last_known_elr), || {
        format!("the ELR contains a broker that is not a replica: {}", describe(p))
    })?;
    ensure(is_within(&p.adding) && is_within(&p.removing), || {
        format!("an adding or removing broker is not a replica: {}", describe(p))
    })?;
    ensure(!p.isr.iter().any(|id| p.elr.contains(id)), || {
        format!("a broker is in both the ISR and the ELR: {}", describe(p))
    })?;
    ensure(p.leader.is_none_or(|leader| p.isr.contains(&leader)), || {
        format!("the leader is not in the ISR: {}", describe(p))
    })?;
    ensure(p.leader.is_some() || p.isr.is_empty(), || {
        format!("there is no leader, but the ISR is not empty: {}", describe(p))
    })?;
    ensure(p.isr.iter().all(|id| may_lead(*id)), || {
        format!("the ISR contains a broker that is fenced or shutting down: {}", describe(p))
    })?;
    let is_full = min.is_some_and(|min| p.isr.len() >= p.min_isr(min));
    ensure(!is_full || p.elr.is_empty(), || {
        format!(
            "the ELR is not empty, although the ISR has reached min.insync.replicas ({}): {}",
            p.min_isr(min.unwrap_or(0)),
            describe(p)
        )
    })
}

/// Checks an ISR or ELR member of a partition whose high watermark is `high`.
///
/// # Errors
/// It holds committed records but has no assigned directory, so the controller could not tell if
/// they were lost with a disk.
pub fn has_assigned_directory(p: &Partition, member: BrokerId, high: Offset) -> Verdict {
    let is_assigned = p.directory(member) != Some(directory::UNASSIGNED);
    ensure(is_assigned || high == Offset::ZERO, || {
        format!("the replica has no assigned log directory, but the high watermark is {high}")
    })
}

/// Checks the transition between two committed states of a partition.
///
/// # Errors
/// An epoch decreased, or was not bumped by a change that requires it.
pub fn partition_change(before: &Partition, after: &Partition) -> Verdict {
    let message =
        |what: &str| format!("{what}: from ({}) to ({})", describe(before), describe(after));
    ensure(before.partition_epoch <= after.partition_epoch, || {
        message("the partition epoch decreased")
    })?;
    ensure(before.leader_epoch <= after.leader_epoch, || message("the leader epoch decreased"))?;
    ensure(before == after || before.partition_epoch < after.partition_epoch, || {
        message("the partition changed without a partition epoch bump")
    })?;
    ensure(before.leader == after.leader || before.leader_epoch < after.leader_epoch, || {
        message("the leader changed without a leader epoch bump")
    })?;
    // KIP-455: a replica that is neither adding nor removing is in sync, or was an original
    // replica. This is not checked if the step spans several changes.
    let was_original = |id: &BrokerId| before.replicas.contains(id) && !before.adding.contains(id);
    let moves = |id: &BrokerId| after.adding.contains(id) || after.removing.contains(id);
    let is_premature = |id: &BrokerId| !after.isr.contains(id) && !moves(id) && !was_original(id);
    let is_next = after.partition_epoch == before.partition_epoch + 1;
    ensure(!is_next || !after.replicas.iter().any(is_premature), || {
        message("a reassignment completed before all adding replicas were in sync")
    })
}

/// Checks that the leader's high watermark `high` is durable on all in-sync replicas. `ends` are
/// their durable end offsets.
///
/// # Errors
/// One of them lacks committed records.
pub fn committed_by_all(
    high: Offset,
    ends: impl IntoIterator<Item = (BrokerId, Offset)>,
) -> Verdict {
    for (id, end) in ends {
        ensure(high <= end, || {
            format!(
                "the high watermark is {high}, but in-sync replica {id} is durable only up to \
                 offset {end}"
            )
        })?;
    }
    Ok(())
}

/// Checks that the leader waits for every member of the controller's ISR. Only the leader proposes
/// additions, and the controller on its own only removes members (KIP-497).
///
/// # Errors
/// The leader does not wait for some ISR member.
pub fn leader_waits_for_isr(isr: &[BrokerId], maximal_isr: &BTreeSet<BrokerId>) -> Verdict {
    let unknown = isr.iter().find(|member| !maximal_isr.contains(member));
    ensure(unknown.is_none(), || {
        format!(
            "the controller's ISR is {}, but the leader waits only for {}",
            list(isr),
            list(maximal_isr)
        )
    })
}

/// Checks that a quorum leader whose epoch starts at `start` has committed a record of its own
/// epoch when it advances the high watermark to `high`. Until then, records of older epochs may be
/// replaced even on a majority (KIP-595; Raft 5.4.2).
///
/// # Errors
/// All records below `high` are from older epochs.
pub fn committed_in_own_epoch(high: Offset, start: Offset) -> Verdict {
    ensure(high > start, || {
        format!(
            "the metadata high watermark advanced to {high} without a record of the leader's \
             epoch, which starts at offset {start}"
        )
    })
}

/// Checks that the metadata high watermark `high` is durable on a majority of `voters`.
///
/// # Errors
/// It is not durable on a majority.
pub fn committed_by_majority(
    high: Offset,
    voters: usize,
    ends: impl IntoIterator<Item = Offset>,
) -> Verdict {
    let holders = ends.into_iter().filter(|end| high <= *end).count();
    ensure(holders > voters / 2, || {
        format!(
            "the metadata high watermark is {high}, but it is durable on only {holders} of \
             {voters} voters"
        )
    })
}

/// Checks that consecutive voter sets of a log differ by at most one voter, so that their
/// majorities always overlap (Ongaro's dissertation, 4.1). The same node with another directory is
/// a different voter.
///
/// # Errors
/// Several voters changed, or none are left.
pub fn voter_change(before: &BTreeSet<Replica>, after: &BTreeSet<Replica>) -> Verdict {
    ensure(!after.is_empty(), || {
        format!("the voter set became empty; it was {}", voter_list(before))
    })?;
    let changed = before.symmetric_difference(after).count();
    ensure(changed <= 1, || {
        format!(
            "{changed} voters were added or removed at once: from {} to {}",
            voter_list(before),
            voter_list(after)
        )
    })
}

/// Checks that a majority of the voters voted for the quorum's leader. `votes` returns each voter's
/// durable vote in that epoch.
///
/// # Errors
/// The leader has no majority.
pub fn elected(
    leader: Replica,
    voters: &BTreeSet<Replica>,
    votes: impl Fn(&Replica) -> Option<Replica>,
) -> Verdict {
    let granted = voters.iter().filter(|voter| votes(voter) == Some(leader)).count();
    ensure(granted > voters.len() / 2, || {
        format!(
            "node {} is the leader with only {granted} vote(s) from the voters {}",
            leader.0,
            voter_list(voters)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::{LeaderEpoch, Uuid};

    fn ids(all: &[i32]) -> Vec<BrokerId> {
        all.iter().copied().map(BrokerId).collect()
    }

    fn good() -> Partition {
        Partition {
            replicas: ids(&[1, 2, 3]),
            isr: ids(&[1, 2]),
            removing: ids(&[]),
            adding: ids(&[]),
            leader: Some(BrokerId(1)),
            is_recovering: false,
            leader_epoch: LeaderEpoch(4),
            partition_epoch: 7,
            directories: vec![Uuid::ZERO; 3],
            elr: ids(&[]),
            last_known_elr: ids(&[]),
            unverified: ids(&[]),
            forced_epoch: LeaderEpoch(-1),
            unverified_epoch: LeaderEpoch(-1),
            tiered_start: Default::default(),
        }
    }

    fn check_with(change: impl FnOnce(&mut Partition)) -> Verdict {
        let mut bad = good();
        change(&mut bad);
        partition(&bad, Some(2), |id| id != BrokerId(3))
    }

    #[test]
    fn replica_with_committed_records_needs_a_directory() {
        let p = Partition {
            directories: vec![Uuid([7; 16]), directory::UNASSIGNED, directory::UNASSIGNED],
            ..good()
        };
        has_assigned_directory(&p, BrokerId(1), Offset(1)).unwrap();
        has_assigned_directory(&p, BrokerId(2), Offset::ZERO).unwrap();
        has_assigned_directory(&p, BrokerId(2), Offset(1)).unwrap_err();
    }

    #[test]
    fn leader_waits_for_every_isr_member() {
        let maximal_isr = [1, 2].map(BrokerId).into();
        leader_waits_for_isr(&ids(&[2]), &maximal_isr).unwrap();
        leader_waits_for_isr(&ids(&[2, 3]), &maximal_isr).unwrap_err();
    }

    #[test]
    fn partition_state_must_be_consistent() {
        check_with(|_| {}).unwrap();
        check_with(|p| (p.isr, p.elr) = (ids(&[1]), ids(&[2]))).unwrap();
        check_with(|p| p.isr.push(BrokerId(9))).unwrap_err();
        check_with(|p| p.elr.push(BrokerId(9))).unwrap_err();
        check_with(|p| p.last_known_elr.push(BrokerId(9))).unwrap_err();
        check_with(|p| p.adding.push(BrokerId(9))).unwrap_err();
        check_with(|p| (p.isr, p.elr) = (ids(&[1]), ids(&[1]))).unwrap_err();
        check_with(|p| p.leader = Some(BrokerId(3))).unwrap_err();
        check_with(|p| p.leader = None).unwrap_err();
        check_with(|p| p.isr.push(BrokerId(3))).unwrap_err();
        check_with(|p| p.elr.push(BrokerId(3))).unwrap_err();
        partition(&Partition { elr: ids(&[3]), ..good() }, None, |_| true).unwrap();
    }

    #[test]
    fn partition_changes_must_bump_epochs() {
        let next = Partition { partition_epoch: 8, isr: ids(&[1]), ..good() };
        partition_change(&good(), &good()).unwrap();
        partition_change(&good(), &next).unwrap();
        partition_change(&next, &good()).unwrap_err();
        partition_change(&good(), &Partition { leader_epoch: LeaderEpoch(3), ..next.clone() })
            .unwrap_err();
        partition_change(&good(), &Partition { isr: ids(&[1]), ..good() }).unwrap_err();
        partition_change(&good(), &Partition { leader: Some(BrokerId(2)), ..next.clone() })
            .unwrap_err();
        partition_change(
            &good(),
            &Partition { leader: Some(BrokerId(2)), leader_epoch: LeaderEpoch(5), ..next },
        )
        .unwrap();
    }

    #[test]
    fn assignments_never_change() {
        let mut leaders = Assignments::new("leadership");
        leaders.assign(1, "a").unwrap();
        leaders.assign(1, "a").unwrap();
        leaders.assign(2, "b").unwrap();
        leaders.assign(1, "b").unwrap_err();
        leaders.assign_once(3, "a").unwrap();
        leaders.assign_once(3, "a").unwrap_err();
    }

    #[test]
    fn monotonic_values_never_decrease() {
        let mut high = Monotonic::new("high watermark");
        high.advance("p", 3).unwrap();
        high.advance("p", 3).unwrap();
        high.advance("q", 1).unwrap();
        high.advance("p", 2).unwrap_err();
    }

    #[test]
    fn voters_change_one_at_a_time() {
        let set = |all: &[(i32, u8)]| {
            all.iter()
                .map(|(id, disk)| (BrokerId(*id), Uuid([*disk; 16])))
                .collect::<BTreeSet<Replica>>()
        };
        let three = set(&[(1, 1), (2, 2), (3, 3)]);
        voter_change(&three, &three).unwrap();
        voter_change(&three, &set(&[(1, 1), (2, 2)])).unwrap();
        voter_change(&set(&[(1, 1), (2, 2)]), &three).unwrap();
        voter_change(&three, &set(&[(1, 1), (2, 2), (3, 4)])).unwrap_err();
        voter_change(&three, &set(&[(1, 1)])).unwrap_err();
        voter_change(&set(&[(1, 1)]), &set(&[])).unwrap_err();
    }

    #[test]
    fn leader_needs_a_majority_of_durable_votes() {
        let voter = |id: i32, disk: u8| (BrokerId(id), Uuid([disk; 16]));
        let voters = [voter(1, 1), voter(2, 2), voter(3, 3)].into();
        let by = |granting: Vec<Replica>| {
            elected(voter(1, 1), &voters, |voter| {
                granting.contains(voter).then_some((BrokerId(1), Uuid([1; 16])))
            })
        };
        by(vec![voter(1, 1), voter(2, 2)]).unwrap();
        by(vec![voter(1, 1), voter(2, 9)]).unwrap_err();
        by(vec![voter(1, 1)]).unwrap_err();
        elected(voter(1, 1), &voters, |_| Some(voter(2, 2))).unwrap_err();
    }

    #[test]
    fn committed_records_must_be_durable() {
        let end = |id: i32, end: i64| (BrokerId(id), Offset(end));
        committed_by_all(Offset(5), [end(1, 5), end(2, 9)]).unwrap();
        committed_by_all(Offset(6), [end(1, 5), end(2, 9)]).unwrap_err();
        committed_by_majority(Offset(5), 3, [Offset(5), Offset(0), Offset(7)]).unwrap();
        committed_by_majority(Offset(6), 3, [Offset(5), Offset(0), Offset(7)]).unwrap_err();
        committed_by_majority(Offset(5), 4, [Offset(5), Offset(0), Offset(7)]).unwrap_err();
        committed_in_own_epoch(Offset(6), Offset(5)).unwrap();
        committed_in_own_epoch(Offset(5), Offset(5)).unwrap_err();
    }

    #[test]
    fn reassignment_completes_only_with_adding_replicas_in_sync() {
        let moving = Partition { adding: ids(&[3]), ..good() };
        let ended = Partition { partition_epoch: 8, ..good() };
        partition_change(&moving, &Partition { isr: ids(&[1, 2, 3]), ..ended.clone() }).unwrap();
        let what = partition_change(&moving, &ended).unwrap_err();
        assert!(
            what.starts_with("a reassignment completed before all adding replicas were in sync"),
            "{what}"
        );
    }
}
