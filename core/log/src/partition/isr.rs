//! The in-sync replicas (ISR), which must have a record before it is committed, and pending changes
//! to them.
//!
//! ```text
//!   maximal ISR = confirmed ISR ∪ proposed ISR: a joining replica counts at once, a leaving one until its removal is confirmed (KIP-497)
//! ```
//!
//! Decides which replicas may join and which must leave. The caller sends the proposals to the
//! controller.

use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, mutant, probe, required};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The leader's view of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Replica {
    /// Its last fetch offset, which is its durable end offset. `None` before its first fetch in
    /// this epoch.
    end: Option<Offset>,
    /// Its log start offset. `Offset::UNKNOWN` before its first fetch in this epoch.
    start: Offset,
    /// When it was last caught up with the leader.
    caught_up: Instant,
    /// The time of its last fetch, and the leader's end offset at that time.
    last_fetch: (Instant, Offset),
    /// The broker epoch of its last fetch (KIP-903).
    broker_epoch: i64,
    /// It has reported a corrupt batch in this leader epoch. Its re-replication begins a new epoch.
    is_corrupt: bool,
}

/// The result of the controller rejecting a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The rejection is final. Only the confirmed ISR counts.
    Final,
    /// An earlier attempt may still be accepted. The confirmed ISR must be proposed to withdraw it.
    Withdrawn,
}

/// The in-sync replicas of a partition, as its leader sees them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Isr {
    me: BrokerId,
    replicas: BTreeMap<BrokerId, Replica>,
    confirmed: BTreeSet<BrokerId>,
    proposed: Option<BTreeSet<BrokerId>>,
    /// The members of earlier proposals that may still be accepted.
    unresolved: BTreeSet<BrokerId>,
    /// The broker epoch of each proposed member at the time of the proposal.
    proposed_epochs: BTreeMap<BrokerId, i64>,
    partition_epoch: i32,
    min: usize,
    is_dir_assigned: bool,
    has_elr: bool,
}

impl Isr {
    /// Starts from the controller's assignment. No follower has fetched yet, and each gets the full
    /// lag time from `now`.
    #[must_use]
    pub fn new(
        me: BrokerId,
        replicas: &[BrokerId],
        isr: &[BrokerId],
        partition_epoch: i32,
        now: Instant,
    ) -> Self {
        let mut new = Self {
            me,
            replicas: BTreeMap::new(),
            confirmed: isr.iter().copied().collect(),
            proposed: None,
            unresolved: BTreeSet::new(),
            proposed_epochs: BTreeMap::new(),
            partition_epoch,
            min: 1,
            is_dir_assigned: true,
            has_elr: false,
        };
        new.assign(replicas, now);
        new
    }

    /// An ISR whose only replica is `me`.
    #[must_use]
    pub fn alone(me: BrokerId) -> Self {
        Self::new(me, &[me], &[me], 0, Instant::default())
    }

    fn assign(&mut self, replicas: &[BrokerId], now: Instant) {
        self.replicas.retain(|id, _| replicas.contains(id));
        for id in replicas.iter().filter(|id| **id != self.me) {
            let initial = Replica {
                end: None,
                start: Offset::UNKNOWN,
                caught_up: now,
                last_fetch: (now, Offset(i64::MAX)),
                broker_epoch: -1,
                is_corrupt: false,
            };
            self.replicas.entry(*id).or_insert(initial);
        }
    }

    /// The ISR that the controller confirmed.
    #[must_use]
    pub fn confirmed(&self) -> &BTreeSet<BrokerId> {
        &self.confirmed
    }

    /// The proposed ISR that the controller has not confirmed yet.
    #[must_use]
    pub fn proposed(&self) -> Option<&BTreeSet<BrokerId>> {
        self.proposed.as_ref()
    }

    /// The latest known partition epoch.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// `min.insync.replicas`
    pub fn min(&self) -> usize {
        self.min
    }

    /// Sets `min.insync.replicas`.
    pub fn set_min(&mut self, min: usize) {
        self.min = min;
    }

    /// Sets whether the controller knows the directory of the leader's log. Nothing is committed
    /// until it does.
    pub fn set_dir_assigned(&mut self, is_dir_assigned: bool) {
        self.is_dir_assigned = is_dir_assigned;
    }

    /// Sets whether the metadata lists eligible leader replicas (ELR).
    pub fn set_has_elr(&mut self, has_elr: bool) {
        self.has_elr = has_elr;
    }

    /// Whether the controller has removed members and keeps them in the ELR. They would miss newly
    /// committed records, so nothing is committed until the leader has confirmed the ISR.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.has_elr && !self.is_under_min()
    }

    /// The effective minimum ISR size: `min.insync.replicas`, capped at the number of replicas,
    /// which a reassignment may raise.
    fn effective_min(&self) -> usize {
        self.min.clamp(1, self.replicas.len() + 1)
    }

    /// Whether the ISR is below the minimum. The high watermark then does not advance, and acks=all
    /// is rejected.
    #[must_use]
    pub fn is_under_min(&self) -> bool {
        self.confirmed.len() < self.effective_min()
    }

    /// Whether all replicas are confirmed to be in sync.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        self.confirmed.len() > self.replicas.len()
    }

    /// Whether a pending proposal, or an earlier one that may still be accepted, lists `id`.
    fn may_join(&self, id: BrokerId) -> bool {
        self.proposed.as_ref().is_some_and(|proposed| proposed.contains(&id))
            || self.unresolved.contains(&id)
    }

    fn is_maximal(&self, id: BrokerId) -> bool {
        self.confirmed.contains(&id) || guard!(HwCommittedIsr, self.may_join(id))
    }

    /// The members of the maximal ISR, unordered and possibly repeated.
    pub fn maximal_members(&self) -> impl Iterator<Item = &BrokerId> {
        self.confirmed.iter().chain(self.proposed.iter().flatten()).chain(&self.unresolved)
    }

    /// The lowest durable end offset in the maximal ISR; `own` is the leader's. `None` if a member
    /// has not fetched yet, the leader's [directory is not assigned](Self::set_dir_assigned), or
    /// the ISR is [unconfirmed](Self::is_unconfirmed) or below the minimum (KIP-966: records
    /// committed then could be lost in an election from the ELR).
    #[must_use]
    pub fn committed(&self, own: Offset) -> Option<Offset> {
        if !self.is_dir_assigned
            || guard!(HwUnderMin, self.is_under_min())
            || guard!(IsrUnconfirmed, self.is_unconfirmed())
        {
            return None;
        }
        let members = self.replicas.iter().filter(|(id, _)| self.is_maximal(**id));
        let mut ends = members.map(|(_, replica)| replica.end);
        mutant!(AckMinIsrOnly, return ends.flatten().take(self.min - 1).chain([own]).min());
        ends.try_fold(own, |lowest, end| Some(lowest.min(end?)))
    }

    /// The lowest durable end offset of the followers in the maximal ISR or in `others`, and at
    /// most `own`. One that has not fetched yet counts as empty.
    pub(crate) fn replicated(&self, own: Offset, others: &[BrokerId]) -> Offset {
        let followers =
            self.replicas.iter().filter(|(id, _)| self.is_maximal(**id) || others.contains(id));
        followers.map(|(_, replica)| replica.end.unwrap_or(Offset::ZERO)).fold(own, Offset::min)
    }

    /// The lowest log start offset of the leader (`own`) and the live followers. `Offset::UNKNOWN`
    /// if one of them has not fetched yet.
    #[must_use]
    pub fn low_watermark(&self, own: Offset, is_live: impl Fn(BrokerId) -> bool) -> Offset {
        self.replicas
            .iter()
            .filter(|(id, _)| is_live(**id))
            .map(|(_, replica)| replica.start)
            .fold(own, Offset::min)
    }

    /// The highest log start offset of all replicas, once each has fetched in this epoch.
    pub fn highest_start(&self, own: Offset) -> Option<Offset> {
        self.replicas.iter().try_fold(own, |highest, (_, replica)| {
            (replica.start != Offset::UNKNOWN).then_some(highest.max(replica.start))
        })
    }

    /// Selects a read replica among the confirmed members that satisfy `is_eligible` and whose log
    /// contains `offset` or ends there: the highest end offset wins, then the latest caught-up
    /// time. Replicas outside the ISR are excluded because their lag is unbounded (KAFKA-14372).
    #[must_use]
    pub fn preferred_read_replica(
        &self,
        offset: Offset,
        is_eligible: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let is_member = |id: &BrokerId| required!(PreferredNotInSync, self.confirmed.contains(id));
        let holds = |replica: &Replica| {
            replica.start <= offset && replica.end >= Some(offset) && !replica.is_corrupt
        };
        let members = self
            .replicas
            .iter()
            .filter(|(id, replica)| is_member(id) && holds(replica) && is_eligible(**id));
        members
            .max_by_key(|(id, replica)| (replica.end, replica.caught_up, **id))
            .map(|(id, _)| *id)
    }

    /// Excludes a follower from [`preferred_read_replica`](Self::preferred_read_replica).
    pub fn mark_corrupt(&mut self, follower: BrokerId) {
        if let Some(replica) = self.replicas.get_mut(&follower) {
            replica.is_corrupt = true;
        }
    }

    /// Records a fetch from `id`, whose log durably holds the range `range`. `end` is the leader's
    /// end offset.
    pub fn on_fetch(
        &mut self,
        now: Instant,
        id: BrokerId,
        broker_epoch: i64,
        range: Range<Offset>,
        end: Offset,
    ) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        let offset = range.end;
        if offset >= end {
            replica.caught_up = now;
        } else if guard!(CaughtUpOnlyAtEnd, offset >= replica.last_fetch.1) {
            // It has reached the leader's end offset as of its previous fetch, so it was caught up
            // at that time.
            replica.caught_up = replica.caught_up.max(replica.last_fetch.0);
        }
        replica.last_fetch = (now, end);
        replica.start = range.start;
        replica.end = Some(offset);
        replica.broker_epoch = broker_epoch;
    }

    /// If `id` is a confirmed member that has fetched up to `end`, the leader's end offset, counts
    /// it as caught up until `until`. Returns whether it is.
    pub fn stays_caught_up(&mut self, id: BrokerId, end: Offset, until: Instant) -> bool {
        let Some(replica) = self.replicas.get_mut(&id) else { return false };
        let is_caught_up = replica.end == Some(end) && self.confirmed.contains(&id);
        if is_caught_up {
            replica.caught_up = until;
        }
        is_caught_up
    }

    /// Excludes `pause`, during which no follower could fetch, from every follower's lag.
    pub fn exclude_pause(&mut self, pause: Duration) {
        for replica in self.replicas.values_mut() {
            replica.caught_up = replica.caught_up.after(pause);
            replica.last_fetch.0 = replica.last_fetch.0.after(pause);
        }
    }

    /// The broker epoch of `id` when it was proposed, or −1 if it had not fetched. A later
    /// incarnation may have fewer records (KIP-903).
    #[must_use]
    pub fn proposed_epoch(&self, id: BrokerId) -> i64 {
        mutant!(ProposalNamesNewest, return self.replicas.get(&id).map_or(-1, |r| r.broker_epoch));
        self.proposed_epochs.get(&id).copied().unwrap_or(-1)
    }

    /// The durable end offset of `id`, if it is a follower that has fetched.
    #[must_use]
    pub fn end_of(&self, id: BrokerId) -> Option<Offset> {
        self.replicas.get(&id).and_then(|replica| replica.end)
    }

    /// Whether `id` has not fetched for longer than `lag_max`.
    #[must_use]
    pub fn has_stopped_fetching(&self, id: BrokerId, now: Instant, lag_max: Duration) -> bool {
        self.replicas.get(&id).is_none_or(|replica| now.since(replica.last_fetch.0) > lag_max)
    }

    /// Whether `id` lacks records below `end`, the leader's end offset, and has not been caught up
    /// for longer than `lag_max`.
    pub fn is_lagging(&self, id: BrokerId, now: Instant, lag_max: Duration, end: Offset) -> bool {
        self.replicas.get(&id).is_some_and(|replica| {
            replica.end < Some(end) && now.since(replica.caught_up) > lag_max
        })
    }

    /// The expanded ISR to propose, if any. Adds the followers that satisfy `is_eligible` and have
    /// fetched up to `reached`: both the high watermark and the start of the leader epoch
    /// (KAFKA-7128: the high watermark may lag right after an election).
    #[must_use]
    pub fn expanded(
        &self,
        reached: Offset,
        is_eligible: impl Fn(BrokerId, i64) -> bool,
    ) -> Option<BTreeSet<BrokerId>> {
        if self.proposed.is_some() {
            return None;
        }
        let is_ready = |replica: &Replica| replica.end.is_some_and(|end| end >= reached);
        let outside = self.replicas.iter().filter(|(id, _)| !self.confirmed.contains(*id));
        let mut isr: BTreeSet<BrokerId> = outside
            .filter(|(id, replica)| is_ready(replica) && is_eligible(**id, replica.broker_epoch))
            .map(|(id, _)| *id)
            .collect();
        if isr.is_empty() {
            return None;
        }
        isr.extend(&self.confirmed);
        Some(isr)
    }

    /// The shrunk ISR to propose, if a member has not been caught up for longer than `lag_max`.
    /// `end` is the leader's end offset.
    #[must_use]
    pub fn shrunk(
        &self,
        now: Instant,
        lag_max: Duration,
        end: Offset,
    ) -> Option<BTreeSet<BrokerId>> {
        if self.proposed.is_some() {
            return None;
        }
        let isr: BTreeSet<BrokerId> = self
            .confirmed
            .iter()
            .copied()
            .filter(|id| !self.is_lagging(*id, now, lag_max, end))
            .collect();
        (isr.len() < self.confirmed.len()).then_some(isr)
    }

    /// Records a proposal that is being sent to the controller.
    pub fn propose(&mut self, isr: BTreeSet<BrokerId>) {
        assert!(self.proposed.is_none(), "only one ISR change may be in flight");
        self.proposed_epochs =
            isr.iter().filter_map(|id| Some((*id, self.replicas.get(id)?.broker_epoch))).collect();
        self.proposed = Some(isr);
    }

    /// Withdraws a rejected proposal of which an earlier attempt may still be accepted. Proposing
    /// the confirmed ISR bumps the partition epoch, which invalidates all attempts. Until then,
    /// their members stay in the maximal ISR.
    fn withdraw(&mut self) {
        self.unresolved.extend(self.proposed.take().into_iter().flatten());
        self.propose(self.confirmed.clone());
    }

    /// Handles the rejection of the proposal. It is final unless an earlier attempt may still be
    /// accepted (`may_be_accepted`), or the proposal was itself withdrawing one that may.
    pub fn on_rejected(&mut self, may_be_accepted: bool) -> Rejection {
        if may_be_accepted || !self.unresolved.is_empty() {
            guard!(ProposalNotTakenBack, self.withdraw());
            return Rejection::Withdrawn;
        }
        self.proposed = None;
        Rejection::Final
    }

    /// Handles the acceptance of the proposal, which may arrive before the metadata that it was
    /// based on. A removed member counts until that metadata arrives: if the minimum was raised
    /// earlier, the member may be in the ELR (KIP-966), and electing it would lose records
    /// committed without it.
    pub fn on_accepted(
        &mut self,
        replicas: &[BrokerId],
        isr: &[BrokerId],
        partition_epoch: i32,
        now: Instant,
    ) {
        let mut former = self.confirmed.iter().chain(&self.unresolved);
        let is_ahead = guard!(GrantedAhead, partition_epoch > self.partition_epoch);
        if is_ahead && !former.all(|member| isr.contains(member)) {
            probe!("an ISR shrink is accepted ahead of the metadata");
            return;
        }
        // An expansion must not advance the high watermark early either. Under the current minimum
        // the ISR may still be too small, and the ELR would lack those records.
        if is_ahead && guard!(GrownAhead, self.is_under_min()) {
            probe!("an ISR below the minimum expands ahead of the metadata");
            return;
        }
        self.on_partition_state(replicas, isr, partition_epoch, now);
    }

    /// Applies the controller's partition state, unless its partition epoch is not newer than the
    /// known one.
    pub fn on_partition_state(
        &mut self,
        replicas: &[BrokerId],
        isr: &[BrokerId],
        partition_epoch: i32,
        now: Instant,
    ) {
        if partition_epoch <= self.partition_epoch {
            return;
        }
        self.partition_epoch = partition_epoch;
        self.confirmed = isr.iter().copied().collect();
        // Any proposal was made for an older partition epoch, so it has been applied or will be
        // rejected.
        self.abandon_proposals();
        self.assign(replicas, now);
    }

    /// Forgets the pending proposal, and the earlier ones that might still have been accepted.
    pub fn abandon_proposals(&mut self) {
        self.proposed = None;
        self.unresolved.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_minimum_applies_once_there_are_enough_replicas() {
        let [me, second, third] = [1, 2, 3].map(BrokerId);
        let mut isr = Isr::new(me, &[me], &[me], 0, Instant(0));
        isr.set_min(2);
        assert!(!isr.is_under_min(), "a topic with one replica accepts records");
        isr.on_partition_state(&[me, second, third], &[me], 1, Instant(1));
        assert!(isr.is_under_min());
        assert_eq!(isr.committed(Offset(5)), None);
    }

    #[test]
    fn a_follower_does_not_lag_while_its_leader_opens_its_log() {
        let [me, other] = [1, 2].map(BrokerId);
        let lag_max = Duration::from_secs(30);
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        let mut isr = Isr::new(me, &[me, other], &[me, other], 0, at(0));
        isr.on_fetch(at(10), other, 7, Offset(0)..Offset(5), Offset(5));
        // The pause lasts from second 20 to second 60.
        isr.exclude_pause(Duration::from_secs(40));
        assert_eq!(
            isr.shrunk(at(60), lag_max, Offset(6)),
            None,
            "a record is appended before it could fetch"
        );
        assert_eq!(isr.shrunk(at(80), lag_max, Offset(6)), None);
        assert_eq!(isr.shrunk(at(81), lag_max, Offset(6)), Some([me].into()));
    }

    #[test]
    fn a_possibly_accepted_member_counts_until_the_partition_epoch_changes() {
        let [me, other] = [1, 2].map(BrokerId);
        let mut isr = Isr::new(me, &[me, other], &[me], 0, Instant(0));
        isr.on_fetch(Instant(1), other, 7, Offset(0)..Offset(5), Offset(5));
        isr.propose([me, other].into());
        assert_eq!(isr.on_rejected(true), Rejection::Withdrawn);
        assert_eq!(
            (isr.proposed(), isr.committed(Offset(9))),
            (Some(&[me].into()), Some(Offset(5)))
        );
        isr.on_partition_state(&[me, other], &[me], 1, Instant(2));
        assert_eq!((isr.proposed(), isr.committed(Offset(9))), (None, Some(Offset(9))));
    }

    #[test]
    fn a_withdrawal_is_repeated_until_it_is_accepted() {
        let [me, other, third] = [1, 2, 3].map(BrokerId);
        let mut isr = Isr::new(me, &[me, other, third], &[me, other], 0, Instant(0));
        isr.on_fetch(Instant(1), other, 7, Offset(0)..Offset(9), Offset(9));
        isr.on_fetch(Instant(1), third, 5, Offset(0)..Offset(9), Offset(9));
        isr.propose([me, other, third].into());
        assert_eq!(isr.on_rejected(true), Rejection::Withdrawn);
        // The withdrawal has a stale broker epoch of `other`, so no attempt of it can be accepted.
        // `third` is down, and would block the high watermark unless the withdrawal is repeated.
        isr.on_fetch(Instant(2), other, 8, Offset(0)..Offset(12), Offset(12));
        assert_eq!(isr.on_rejected(false), Rejection::Withdrawn);
        assert_eq!(
            (isr.proposed(), isr.proposed_epoch(other), isr.committed(Offset(12))),
            (Some(&[me, other].into()), 8, Some(Offset(9)))
        );
        isr.on_partition_state(&[me, other, third], &[me, other], 1, Instant(3));
        assert_eq!((isr.proposed(), isr.committed(Offset(12))), (None, Some(Offset(12))));
        isr.propose([me, other, third].into());
        assert_eq!((isr.on_rejected(false), isr.proposed()), (Rejection::Final, None));
    }

    #[test]
    fn a_removed_member_counts_until_the_metadata_confirms_the_removal() {
        let [me, other] = [1, 2].map(BrokerId);
        let mut isr = Isr::new(me, &[me, other], &[me, other], 0, Instant(0));
        isr.on_fetch(Instant(1), other, 7, Offset(0)..Offset(5), Offset(9));
        isr.propose([me].into());
        isr.on_accepted(&[me, other], &[me], 1, Instant(2));
        assert_eq!(
            (isr.proposed(), isr.committed(Offset(9))),
            (Some(&[me].into()), Some(Offset(5)))
        );
        isr.set_min(2);
        isr.on_partition_state(&[me, other], &[me], 1, Instant(3));
        assert_eq!(
            (isr.proposed(), isr.committed(Offset(9))),
            (None, None),
            "the minimum was raised before"
        );
        isr.propose([me, other].into());
        isr.on_accepted(&[me, other], &[me, other], 2, Instant(4));
        assert_eq!(isr.committed(Offset(9)), None, "the minimum may have been raised further");
        isr.on_partition_state(&[me, other], &[me, other], 2, Instant(5));
        assert_eq!((isr.proposed(), isr.committed(Offset(9))), (None, Some(Offset(5))));
    }

    #[test]
    fn a_proposal_keeps_the_broker_epoch_in_which_the_member_caught_up() {
        let [me, other] = [1, 2].map(BrokerId);
        let mut isr = Isr::new(me, &[me, other], &[me], 0, Instant(0));
        isr.on_fetch(Instant(1), other, 7, Offset(0)..Offset(5), Offset(5));
        let expanded = isr.expanded(Offset(5), |_, _| true).expect("the follower is caught up");
        isr.propose(expanded);
        // The follower restarts with an empty disk.
        isr.on_fetch(Instant(2), other, 8, Offset(0)..Offset(0), Offset(5));
        assert_eq!(isr.proposed_epoch(other), 7);
    }
}
