//! Tracks which partitions the members of a consumer protocol group (KIP-848) were assigned and
//! have revoked. Checks that no partition has two owners at a time or in one epoch, and that no
//! member epoch decreases.
//!
//! A member whose session expires, or that does not revoke a partition in time, may keep reading
//! after the partition is reassigned. No protocol prevents that, but its commits must be rejected.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionIndex, Uuid};
use std::collections::BTreeSet;

/// A topic id and a partition index.
pub type Part = (Uuid, PartitionIndex);

/// A heartbeat request.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The process that sends it.
    pub process: u64,
    /// The member's identity: its instance id, or else its member id.
    pub owner: String,
    /// The member epoch: 0 to join, negative to leave.
    pub epoch: i32,
    /// The owned partitions, if included.
    pub owned: Option<BTreeSet<Part>>,
    /// The rebalance timeout in ns, if included.
    pub rebalance: Option<u64>,
    /// Whether the member uses the classic protocol, in a group that may migrate. Its generation
    /// then counts as its epoch.
    pub is_classic: bool,
    /// The coordinator that it is sent to.
    pub node: String,
    /// When it was sent.
    pub sent: u64,
}

/// The partitions that a process owns, according to the responses that it received.
#[derive(Clone, Debug, Default)]
struct Holder {
    owner: String,
    is_classic: bool,
    /// The epoch in which each partition was assigned.
    owned_since: SortedMap<Part, i32>,
    /// The node that responded last, and the earliest time that the session can expire there.
    session_end: (String, u64),
    rebalance: u64,
    /// The first heartbeat since then without a response. The coordinator may have requested a
    /// revocation in that response.
    unanswered: Option<u64>,
    /// The earliest time at which a pending revocation may have been requested.
    revocation_since: Option<u64>,
    /// When it last left. Responses to earlier requests assign it nothing.
    left_at: u64,
    /// When a join was last duplicated. The member ignores the response, but may have regained its
    /// membership.
    duplicated_at: Option<u64>,
    /// When a classic member with the same instance id asked to join, which replaces this member
    /// immediately (KIP-345), or when an operator asked to remove it.
    replaced_at: Option<u64>,
}

/// A duplicated request arrives within this many ns.
const MAX_DELAY: u64 = 10_000_000_000;

impl Holder {
    /// Whether the coordinator at `node` cannot have removed the member by `now`.
    fn must_be_member(&self, node: &str, now: u64) -> bool {
        let in_time = |from: Option<u64>| from.is_none_or(|from| now < from + self.rebalance);
        self.session_end.0 == node
            && now < self.session_end.1
            && in_time(self.revocation_since)
            && in_time(self.unanswered)
    }
}

/// The assignment of a partition in one epoch.
#[derive(Clone, Debug, Default)]
struct Assignment {
    owner: String,
    /// The processes that may be the owner.
    holders: Vec<u64>,
    /// When the last of them received the assignment.
    at: u64,
}

/// The partition ownership in one group.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    /// The session timeout, in ns.
    session: u64,
    holders: SortedMap<u64, Holder>,
    /// By partition and by the epoch of the assignment.
    assignments: SortedMap<Part, SortedMap<i32, Assignment>>,
    ids: SortedMap<String, Uuid>,
}

impl Ownership {
    /// `session` is the session timeout in ns, as measured by the fastest clock that a node may
    /// have.
    #[must_use]
    pub fn of(session: u64) -> Self {
        Self { session, ..Self::default() }
    }

    /// Records the id of a topic.
    pub fn add_topic(&mut self, topic: &str, id: Uuid) {
        if !self.ids.contains_key(topic) {
            self.ids.insert(topic.to_owned(), id);
        }
    }

    /// Records that an operator asked to remove an instance.
    pub(crate) fn on_removal_requested(&mut self, now: u64, instance: &str) {
        for holder in self.holders.values_mut().filter(|holder| holder.owner == instance) {
            holder.replaced_at = Some(now);
            holder.session_end.1 = 0;
        }
    }

    /// Records that `node` is not the coordinator. If it becomes the coordinator again, another one
    /// may have removed its members in the meantime.
    pub fn on_resigned(&mut self, node: &str) {
        for holder in self.holders.values_mut().filter(|holder| holder.session_end.0 == node) {
            holder.session_end.1 = 0;
        }
    }

    /// Records a heartbeat. Partitions that its list of owned partitions omits are revoked.
    pub fn on_heartbeat(&mut self, heartbeat: &Heartbeat) {
        let is_replaced = |process: u64, holder: &Holder| {
            heartbeat.is_classic && process != heartbeat.process && holder.owner == heartbeat.owner
        };
        for (_, holder) in
            self.holders.iter_mut().filter(|(process, holder)| is_replaced(**process, holder))
        {
            holder.replaced_at = Some(heartbeat.sent);
            holder.session_end.1 = 0;
        }
        let holder = self.holders.entry(heartbeat.process).or_default();
        holder.owner.clone_from(&heartbeat.owner);
        holder.is_classic = heartbeat.is_classic;
        holder.rebalance = heartbeat.rebalance.unwrap_or(holder.rebalance);
        if heartbeat.epoch <= 0 {
            holder.owned_since.clear();
            holder.revocation_since = None;
        }
        if heartbeat.epoch < 0 {
            holder.left_at = heartbeat.sent;
        }
        if let Some(owned) = &heartbeat.owned {
            holder.owned_since.retain(|part, _| owned.contains(part));
        }
        holder.unanswered.get_or_insert(heartbeat.sent);
    }

    /// Records a successful response with member epoch `epoch` and an optional new assignment.
    ///
    /// # Errors
    /// The epoch decreased, or another member owns one of the partitions.
    pub fn on_assignment(
        &mut self,
        now: u64,
        heartbeat: &Heartbeat,
        epoch: i32,
        assigned: Option<&BTreeSet<Part>>,
    ) -> Result<(), String> {
        if heartbeat.epoch < 0 {
            return Ok(());
        }
        if epoch < heartbeat.epoch {
            return Err(format!(
                "the member epoch of {} went back from {} to {epoch}",
                heartbeat.owner, heartbeat.epoch
            ));
        }
        let holder = self.holders.entry(heartbeat.process).or_default();
        if heartbeat.sent <= holder.left_at {
            return Ok(());
        }
        // A classic member has other timeouts. A member that rejoined may have exceeded the
        // rebalance timeout while the response waited to be committed (seed 676 on three nodes).
        let may_be_out = heartbeat.is_classic
            || (heartbeat.epoch == 0 && now.saturating_sub(heartbeat.sent) >= holder.rebalance);
        let may_be_out =
            may_be_out || holder.replaced_at.is_some_and(|sent| heartbeat.sent < sent + MAX_DELAY);
        holder.session_end =
            (heartbeat.node.clone(), if may_be_out { 0 } else { heartbeat.sent + self.session });
        let unanswered = holder.unanswered.take().unwrap_or(heartbeat.sent);
        holder.unanswered = holder.duplicated_at.filter(|again| *again >= heartbeat.sent);
        let Some(assigned) = assigned else { return Ok(()) };
        if holder.owned_since.keys().all(|part| assigned.contains(part)) {
            holder.revocation_since = None;
        } else {
            holder.revocation_since.get_or_insert(unanswered);
        }
        let new: Vec<Part> = assigned
            .iter()
            .filter(|part| !holder.owned_since.contains_key(part))
            .copied()
            .collect();
        new.into_iter().try_for_each(|part| self.assign(now, heartbeat, epoch, part))
    }

    fn assign(
        &mut self,
        now: u64,
        heartbeat: &Heartbeat,
        epoch: i32,
        part: Part,
    ) -> Result<(), String> {
        let Heartbeat { process, owner, node, .. } = heartbeat;
        for (other, holder) in self.holders.iter().filter(|(other, _)| *other != process) {
            // An assignment in a later epoch takes precedence over a delayed response.
            let before = holder.owned_since.get(&part).filter(|before| **before <= epoch);
            // With a classic member involved, a static member's successor replaces it immediately
            // (KIP-345).
            let before = before.filter(|_| !heartbeat.is_classic || holder.owner != *owner);
            if let Some(before) = before
                && holder.must_be_member(node, now)
            {
                let has =
                    format!("process {other} ({}) has owned it since epoch {before}", holder.owner);
                return Err(format!(
                    "partition {}-{} was assigned to process {process} ({owner}) in epoch \
                     {epoch}, but {has}",
                    part.0, part.1
                ));
            }
        }
        let of_epoch = self
            .assignments
            .entry(part)
            .or_default()
            .entry(epoch)
            .or_insert_with(|| Assignment { owner: owner.clone(), ..Assignment::default() });
        if of_epoch.owner != *owner {
            return Err(format!(
                "partition {}-{} was assigned to both {} and {owner} in epoch {epoch}",
                part.0, part.1, of_epoch.owner
            ));
        }
        // A static member's successor inherits its partitions. If two processes had concurrent
        // requests, either may be the successor.
        if heartbeat.sent >= of_epoch.at {
            of_epoch.holders.clear();
        }
        of_epoch.holders.push(*process);
        of_epoch.at = now;
        self.holders.entry(*process).or_default().owned_since.insert(part, epoch);
        Ok(())
    }

    /// Converts topic names to ids, and omits unknown topics.
    pub fn resolve<'a>(
        &self,
        named: impl IntoIterator<Item = (&'a str, PartitionIndex)>,
    ) -> BTreeSet<Part> {
        named
            .into_iter()
            .filter_map(|(topic, index)| Some((*self.ids.get(topic)?, index)))
            .collect()
    }

    /// Records that a join of `process` is duplicated. The response is ignored, but may start the
    /// rebalance timeout.
    pub(crate) fn on_duplicate_join(&mut self, now: u64, process: u64) {
        let holder = self.holders.entry(process).or_default();
        holder.duplicated_at = Some(now);
        holder.unanswered.get_or_insert(now);
    }

    /// Records that a process was fenced or has crashed, and so owns nothing.
    pub fn remove_process(&mut self, process: u64) {
        self.holders.remove(&process);
    }

    /// Why a commit of this partition by `process` must be rejected, if the partition is known to
    /// have been reassigned.
    #[must_use]
    pub(crate) fn why_fenced(
        &self,
        process: u64,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<String> {
        let known = self.holders.get(&process);
        if known.is_some_and(|holder| holder.is_classic) {
            return None;
        }
        let part = (*self.ids.get(topic)?, index);
        let (epoch, Assignment { owner, holders, at }) =
            self.assignments.get(&part)?.last_key_value()?;
        let is_back = known
            .and_then(|known| known.duplicated_at)
            .is_some_and(|again| *at < again + MAX_DELAY);
        (!holders.contains(&process) && !is_back)
            .then(|| format!("{owner} had owned the partition since epoch {epoch}"))
    }

    /// What is known of requests in flight stays, because they may reach the next group of this
    /// name.
    pub(super) fn forget_assignments(&mut self) {
        self.assignments.clear();
        for holder in self.holders.values_mut() {
            holder.owned_since.clear();
        }
    }

    /// Resets the state after the group was deleted.
    pub fn reset(&mut self) {
        self.assignments.clear();
        self.holders.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Uuid = Uuid([1; 16]);
    const SECOND: u64 = 1_000_000_000;

    fn parts(indexes: &[i32]) -> BTreeSet<Part> {
        indexes.iter().map(|index| (T, PartitionIndex(*index))).collect()
    }

    fn heartbeat(process: u64, epoch: i32, owned: &[i32], sent: u64) -> Heartbeat {
        let owner = format!("m{process}");
        let owned = Some(parts(owned));
        Heartbeat {
            process,
            owner,
            epoch,
            owned,
            rebalance: Some(5 * SECOND),
            is_classic: false,
            node: "n".into(),
            sent: sent * SECOND,
        }
    }

    /// Member 1 is assigned two partitions at second 1.
    fn one_has_both() -> Ownership {
        let mut ownership = Ownership::of(10 * SECOND);
        let join = heartbeat(1, 0, &[], 1);
        ownership.on_heartbeat(&join);
        ownership.on_assignment(SECOND, &join, 1, Some(&parts(&[0, 1]))).unwrap();
        ownership
    }

    fn second_joins(ownership: &mut Ownership, at: u64, assignments: &[i32]) -> Result<(), String> {
        let join = heartbeat(2, 0, &[], at);
        ownership.on_heartbeat(&join);
        ownership.on_assignment(at * SECOND, &join, 2, Some(&parts(assignments)))
    }

    #[test]
    fn partitions_of_a_live_member_must_not_be_reassigned() {
        second_joins(&mut one_has_both(), 2, &[]).unwrap();
        second_joins(&mut one_has_both(), 2, &[1]).unwrap_err();
        second_joins(&mut one_has_both(), 12, &[1]).unwrap();
    }

    /// Seed 111275 on five nodes.
    #[test]
    fn a_coordinator_that_resigned_may_have_lost_its_members() {
        for (node, is_free) in [("n", true), ("another", false)] {
            let mut ownership = one_has_both();
            ownership.on_resigned(node);
            assert_eq!(second_joins(&mut ownership.clone(), 2, &[1]).is_ok(), is_free);
            let again = heartbeat(1, 1, &[0, 1], 2);
            ownership.on_heartbeat(&again);
            ownership.on_assignment(2 * SECOND, &again, 1, None).unwrap();
            second_joins(&mut ownership, 3, &[1]).unwrap_err();
        }
    }

    /// Seed 200001 on five nodes.
    #[test]
    fn a_duplicate_join_may_start_the_rebalance_timeout() {
        let mut ownership = one_has_both();
        second_joins(&mut ownership.clone(), 8, &[1]).unwrap_err();
        ownership.on_duplicate_join(2 * SECOND, 1);
        second_joins(&mut ownership.clone(), 6, &[1]).unwrap_err();
        second_joins(&mut ownership, 8, &[1]).unwrap();
    }

    /// Seed 303301.
    #[test]
    fn a_classic_member_replaces_its_instance_immediately() {
        for (owner, is_free) in [("m1", true), ("m3", false)] {
            let mut ownership = one_has_both();
            ownership.on_heartbeat(&Heartbeat {
                owner: owner.to_owned(),
                is_classic: true,
                ..heartbeat(3, 1, &[], 2)
            });
            assert_eq!(second_joins(&mut ownership, 3, &[1]).is_ok(), is_free);
        }
    }

    /// Seed 77 on three nodes.
    #[test]
    fn a_member_that_left_owns_nothing_despite_a_late_response() {
        let mut ownership = one_has_both();
        let (earlier, left) = (heartbeat(1, 1, &[0, 1], 2), heartbeat(1, -1, &[], 3));
        ownership.on_heartbeat(&earlier);
        ownership.on_heartbeat(&left);
        ownership.on_assignment(4 * SECOND, &earlier, 1, Some(&parts(&[0, 1]))).unwrap();
        second_joins(&mut ownership, 4, &[1]).unwrap();
    }

    #[test]
    fn a_member_with_a_late_join_response_may_be_evicted() {
        for (at, is_right) in [(2, false), (6, true)] {
            let mut ownership = Ownership::of(10 * SECOND);
            let join = heartbeat(1, 0, &[], 1);
            ownership.on_heartbeat(&join);
            ownership.on_assignment(at * SECOND, &join, 1, Some(&parts(&[0, 1]))).unwrap();
            assert_eq!(second_joins(&mut ownership, 7, &[1]).is_ok(), is_right, "response at {at}");
        }
    }

    #[test]
    fn a_revoked_partition_may_be_reassigned() {
        let mut ownership = one_has_both();
        ownership.on_heartbeat(&heartbeat(1, 1, &[0], 2));
        second_joins(&mut ownership, 2, &[1]).unwrap();
        ownership.add_topic("t", T);
        assert_eq!(ownership.why_fenced(1, "t", PartitionIndex(0)), None);
        assert!(ownership.why_fenced(1, "t", PartitionIndex(1)).is_some());
        assert_eq!(ownership.why_fenced(2, "t", PartitionIndex(1)), None);
    }

    /// Seed 5677 on three nodes, and seed 2159.
    #[test]
    fn a_duplicate_join_may_restore_the_membership() {
        let mut ownership = one_has_both();
        second_joins(&mut ownership, 12, &[1]).unwrap();
        ownership.add_topic("t", T);
        assert!(ownership.why_fenced(1, "t", PartitionIndex(1)).is_some());
        ownership.on_duplicate_join(13 * SECOND, 1);
        assert_eq!(ownership.why_fenced(1, "t", PartitionIndex(1)), None);
        ownership.on_duplicate_join(SECOND, 1);
        assert!(
            ownership.why_fenced(1, "t", PartitionIndex(1)).is_some(),
            "the duplicate preceded the assignment"
        );
    }

    #[test]
    fn a_member_that_revokes_late_may_be_evicted() {
        for (at, is_fine) in [(5, false), (7, true)] {
            let mut ownership = one_has_both();
            let revoking = heartbeat(1, 1, &[0, 1], 2);
            ownership.on_heartbeat(&revoking);
            ownership.on_assignment(2 * SECOND, &revoking, 1, Some(&parts(&[0]))).unwrap();
            let again = heartbeat(1, 1, &[0, 1], 4);
            ownership.on_heartbeat(&again);
            ownership.on_assignment(4 * SECOND, &again, 1, None).unwrap();
            assert_eq!(second_joins(&mut ownership, at, &[1]).is_ok(), is_fine, "at {at}");
        }
    }

    #[test]
    fn an_epoch_has_one_owner_and_member_epochs_never_decrease() {
        let mut ownership = one_has_both();
        ownership.remove_process(1);
        let join = heartbeat(3, 0, &[], 2);
        ownership.on_assignment(2 * SECOND, &join, 1, Some(&parts(&[0]))).unwrap_err();
        ownership.on_assignment(2 * SECOND, &heartbeat(3, 5, &[], 2), 4, None).unwrap_err();
    }

    #[test]
    fn a_late_response_does_not_conflict_with_a_newer_assignment() {
        let mut ownership = one_has_both();
        second_joins(&mut ownership, 20, &[1]).unwrap();
        let late = heartbeat(3, 0, &[], 3);
        ownership.on_heartbeat(&late);
        ownership.assignments.get_mut(&(T, PartitionIndex(1))).unwrap().remove(&1);
        ownership.on_assignment(21 * SECOND, &late, 1, Some(&parts(&[1]))).unwrap();
    }
}
