//! Records what clients observed of one group, and detects two owners of a partition in one
//! generation, an accepted commit from a fenced member or generation, and a committed offset that
//! matches no commit.
//!
//! Only responses that the coordinator sends after a durable write count as known: an assignment
//! does, a join does not.

use super::ownership::Ownership;
use super::spans::Spans;
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::topic::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The end time of a commit that is in flight or has an unknown outcome. It may take effect at any
/// time.
const OPEN: u64 = u64::MAX;

/// The identity of a group member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member id.
    pub member: String,
    /// `group.instance.id`, of a static member.
    pub instance: Option<String>,
    /// The generation or member epoch.
    pub generation: i32,
    /// The client process, which the coordinator cannot see.
    pub process: u64,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "member {}, generation {}, process {}",
            self.member, self.generation, self.process
        )?;
        self.instance.iter().try_for_each(|instance| write!(f, ", instance {instance}"))
    }
}

/// The outcome of a commit for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// It was accepted.
    Accepted,
    /// It had no effect.
    Rejected,
    /// It may or may not have taken effect.
    Unknown,
}

/// Identifies a commit in its ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitId(usize);

#[derive(Clone, Debug)]
struct Commit {
    identity: Member,
    /// Why it must be rejected, if that was known before it was sent.
    fenced: Option<String>,
    /// The same for individual partitions.
    fenced_of: SortedMap<TopicPartition, String>,
    sent: u64,
}

/// A commit's offset for one partition.
#[derive(Clone, Copy, Debug)]
struct Written {
    commit: CommitId,
    offset: i64,
    sent: u64,
    /// The time by which it had certainly taken effect.
    end: u64,
    accepted: bool,
}

/// The current owner of an instance id.
#[derive(Clone, Debug)]
struct Holder {
    generation: i32,
    /// The member and the process.
    identity: (String, u64),
    /// When it received its assignment.
    received: u64,
}

/// The partitions that a member reports as owned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The generation in which they were assigned.
    pub generation: i32,
    /// The owned partitions.
    pub parts: BTreeSet<TopicPartition>,
}

/// The observed history of one group.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Instances whose subscription has at some time differed from the rest of the group.
    pub changed: BTreeSet<String>,
    owners: SortedMap<(i32, TopicPartition), String>,
    /// The partitions that members owned when they joined a cooperative rebalance, by generation
    /// and member. A generation number can recur, because the coordinator may be deposed before it
    /// has stored the generation.
    claims: SortedMap<i32, Vec<BTreeMap<String, Claim>>>,
    newest: i32,
    holders: SortedMap<String, Holder>,
    /// Members whose instance id another process has taken over.
    replaced: SortedMap<(String, u64), String>,
    commits: Vec<Commit>,
    written: SortedMap<TopicPartition, Vec<Written>>,
    processed: SortedMap<TopicPartition, Spans>,
    /// Whether a deposed coordinator may still respond, with stale offsets.
    pub may_be_stale: bool,
    /// The node that accepted the newest accepted commit, when that commit was sent, and when its
    /// response arrived.
    coordinator: Option<(String, u64, u64)>,
    /// How many tombstones of the group are committed.
    pub(super) deletions: u64,
    /// The group may also be deleted unnoticed while it has no offsets. An unexpected generation 1
    /// is then taken for a new group.
    pub may_be_recreated: bool,
    /// The partition ownership, if the group uses the consumer protocol.
    pub ownership: Option<Ownership>,
}

impl Ledger {
    /// After a deletion, the next group of this name starts at generation 1.
    pub(crate) fn set_deletions(&mut self, deletions: u64) {
        if std::mem::replace(&mut self.deletions, deletions) != deletions {
            self.forget_assignments();
        }
    }

    pub(super) fn forget_assignments(&mut self) {
        self.owners.clear();
        self.claims.clear();
        self.holders.clear();
        self.newest = 0;
        if let Some(ownership) = &mut self.ownership {
            ownership.forget_assignments();
        }
    }

    /// Records the members' owned partitions that the leader of a cooperative generation received,
    /// by instance id or member id.
    pub fn record_claims(&mut self, generation: i32, claims: BTreeMap<String, Claim>) {
        self.claims.entry(generation).or_default().push(claims);
    }

    /// The member that has yet to revoke a partition that is assigned to `owner` in `generation`:
    /// one whose claim is at least as recent as the owner's (KIP-429).
    fn previous_owner(&self, generation: i32, owner: &str, part: &TopicPartition) -> Option<&str> {
        let mut holders =
            self.claims.get(&generation)?.iter().map(|claims| Self::holder(claims, owner, part));
        let first = holders.next()?;
        if holders.all(|holder| holder.is_some()) { first } else { None }
    }

    fn holder<'a>(
        claims: &'a BTreeMap<String, Claim>,
        owner: &str,
        part: &TopicPartition,
    ) -> Option<&'a str> {
        let since = |claim: &Claim| claim.parts.contains(part).then_some(claim.generation);
        let own = claims.get(owner).and_then(since);
        let is_newer = |theirs: i32| own.is_none_or(|own| own <= theirs);
        let others = claims.iter().filter(|(other, _)| *other != owner);
        let mut holders = others.filter(|(_, claim)| since(claim).is_some_and(is_newer));
        holders.next().map(|(other, _)| &**other)
    }

    /// Records the assignment that a member received for a request sent at `sent`.
    ///
    /// # Errors
    /// Another member owns one of the partitions in the same generation.
    pub fn on_assignment(
        &mut self,
        now: u64,
        sent: u64,
        identity: &Member,
        parts: impl IntoIterator<Item = TopicPartition>,
    ) -> Result<(), String> {
        // A static member keeps its partitions, and the generation, under a new member id.
        let owner = identity.instance.clone().unwrap_or_else(|| identity.member.clone());
        let parts: Vec<TopicPartition> = parts.into_iter().collect();
        if self.was_recreated(identity.generation, &owner, &parts) {
            self.forget_assignments();
        }
        self.newest = self.newest.max(identity.generation);
        if let Some(instance) = &identity.instance {
            self.record_instance_owner(now, sent, instance, identity);
        }
        for part in parts {
            if let Some(other) = self.previous_owner(identity.generation, &owner, &part) {
                return Err(format!(
                    "{part} was assigned to {owner} in generation {} before {other} revoked it",
                    identity.generation
                ));
            }
            let place = (identity.generation, part);
            match self.owners.get(&place) {
                Some(other) if *other != owner => {
                    return Err(format!(
                        "{} is owned by both {other} and {owner} in generation {}",
                        place.1, identity.generation
                    ));
                }
                Some(_) => {}
                None => drop(self.owners.insert(place, owner.clone())),
            }
        }
        Ok(())
    }

    /// Whether a group without accepted commits was deleted and recreated: generation 1 follows a
    /// later generation, or has a different owner.
    fn was_recreated(&self, generation: i32, owner: &str, parts: &[TopicPartition]) -> bool {
        let is_owned = |part: &TopicPartition| {
            self.owners.get(&(generation, part.clone())).is_some_and(|other| other != owner)
        };
        self.may_be_recreated
            && generation == 1
            && self.accepted() == 0
            && (self.newest > 1 || parts.iter().any(is_owned))
    }

    /// Records a static member as the owner of its instance id, unless its response may be older
    /// than its successor's: it has an older generation, or was requested before the successor's
    /// arrived.
    fn record_instance_owner(&mut self, now: u64, sent: u64, instance: &str, identity: &Member) {
        let new = Holder {
            generation: identity.generation,
            identity: (identity.member.clone(), identity.process),
            received: now,
        };
        let Some(holder) = self.holders.get_mut(instance) else {
            return drop(self.holders.insert(instance.to_owned(), new));
        };
        if holder.generation > new.generation
            || (holder.identity != new.identity && holder.received > sent)
        {
            return;
        }
        let before = std::mem::replace(holder, new).identity;
        if before != holder.identity {
            self.replaced.insert(before, identity.member.clone());
        }
    }

    /// Records a commit request.
    pub fn commit(
        &mut self,
        now: u64,
        identity: Member,
        offsets: impl IntoIterator<Item = (TopicPartition, i64)>,
    ) -> CommitId {
        let commit_id = CommitId(self.commits.len());
        let mut fenced_of = SortedMap::new();
        for (part, offset) in offsets {
            let ownership = self.ownership.as_ref();
            if let Some(why) = ownership.and_then(|ownership| {
                ownership.why_fenced(identity.process, &part.topic, part.partition)
            }) {
                fenced_of.insert(part.clone(), why);
            }
            let written =
                Written { commit: commit_id, offset, sent: now, end: OPEN, accepted: false };
            self.written.entry(part).or_default().push(written);
        }
        let fenced = self.why_fenced(&identity);
        self.commits.push(Commit { identity, fenced, fenced_of, sent: now });
        commit_id
    }

    fn why_fenced(&self, identity: &Member) -> Option<String> {
        if identity.generation < self.newest {
            return Some(format!("generation {} had already completed", self.newest));
        }
        self.replaced
            .get(&(identity.member.clone(), identity.process))
            .map(|by| format!("{by} had already taken over its group.instance.id"))
    }

    /// Records the outcome of a commit for one partition.
    ///
    /// # Errors
    /// It was accepted but had to be rejected.
    pub fn on_commit_response(
        &mut self,
        now: u64,
        commit_id: CommitId,
        part: &TopicPartition,
        outcome: CommitOutcome,
    ) -> Result<(), String> {
        let all = self.written.entry(part.clone()).or_default();
        let Some(at) = all.iter().position(|written| written.commit == commit_id) else {
            return Ok(());
        };
        match outcome {
            CommitOutcome::Rejected => drop(all.remove(at)),
            CommitOutcome::Unknown => {}
            CommitOutcome::Accepted => {
                (all[at].end, all[at].accepted) = (all[at].end.min(now), true);
                let Commit { identity, fenced, fenced_of, sent } = &self.commits[commit_id.0];
                if let Some(why) = fenced.as_ref().or_else(|| fenced_of.get(part)) {
                    return Err(format!(
                        "a commit for {part} by [{identity}] sent at {sent} was accepted \
                         although {why}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Records that `node` accepted a commit, and so was the group's coordinator at that time.
    pub fn record_coordinator(&mut self, now: u64, commit_id: CommitId, node: &str) {
        let sent = self.commits[commit_id.0].sent;
        if self.coordinator.as_ref().is_none_or(|(_, newest, _)| *newest < sent) {
            self.coordinator = Some((node.to_owned(), sent, now));
        }
    }

    /// Whether `node` must know all commits that were accepted by `sent`, because it accepted the
    /// newest one itself.
    #[must_use]
    pub(crate) fn is_up_to_date(&self, node: &str, sent: u64) -> bool {
        let is_coordinator =
            |(of, _, known): &(String, u64, u64)| of == node && !node.is_empty() && *known < sent;
        !self.may_be_stale || self.coordinator.as_ref().is_some_and(is_coordinator)
    }

    /// Checks the offset that an OffsetFetch sent at `sent` returned, which is −1 if nothing is
    /// committed. Unless `is_up_to_date` is set, the coordinator may have been deposed.
    ///
    /// # Errors
    /// The offset was never committed, or was overwritten before the request was sent.
    pub fn check_fetched(
        &mut self,
        now: u64,
        sent: u64,
        is_up_to_date: bool,
        part: &TopicPartition,
        offset: i64,
    ) -> Result<(), String> {
        let all = self.written.entry(part.clone()).or_default();
        if !is_up_to_date {
            let is_known = offset < 0
                || all.iter().any(|written| written.offset == offset && written.sent <= now);
            return if is_known {
                Ok(())
            } else {
                Err(format!(
                    "the committed offset of {part} is {offset}, which no member committed"
                ))
            };
        }
        // The latest start of any commit that had certainly ended before the fetch. Commits that
        // ended before that start are overwritten.
        let floor =
            all.iter().filter(|written| written.end < sent).map(|written| written.sent).max();
        let gone = |written: &Written| floor.is_some_and(|floor| written.end < floor);
        if offset < 0 {
            return match floor {
                None => Ok(()),
                Some(_) => {
                    Err(format!("{part} has no committed offset although a commit was accepted"))
                }
            };
        }
        let fitting = all.iter().enumerate().filter(|(_, written)| {
            written.offset == offset && written.sent <= now && !gone(written)
        });
        let fitting: Vec<usize> = fitting.map(|(at, _)| at).collect();
        match fitting.as_slice() {
            [] => {
                let newest = all
                    .iter()
                    .filter(|written| Some(written.sent) == floor)
                    .map(|written| written.offset)
                    .next_back();
                Err(format!(
                    "the committed offset {offset} of {part} matches no valid commit; the last \
                     accepted one was [{}]",
                    show::or_none(newest)
                ))
            }
            // A commit that was observed has taken effect.
            [one] => {
                all[*one].end = all[*one].end.min(now);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Records that a member has processed these records.
    pub fn process(&mut self, part: &TopicPartition, offsets: impl IntoIterator<Item = i64>) {
        let spans = self.processed.entry(part.clone()).or_default();
        for offset in offsets {
            spans.add(offset);
        }
    }

    /// The first offset in `wanted` that no member has processed.
    pub(crate) fn unprocessed(
        &self,
        part: &TopicPartition,
        wanted: impl IntoIterator<Item = i64>,
    ) -> Option<i64> {
        let spans = self.processed.get(part);
        wanted.into_iter().find(|offset| spans.is_none_or(|spans| !spans.contains(*offset)))
    }

    /// The number of accepted commits.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.written.values().flatten().filter(|written| written.accepted).count()
    }

    /// The newest generation known.
    #[must_use]
    pub fn generation(&self) -> i32 {
        self.newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part() -> TopicPartition {
        TopicPartition::new("t", 0)
    }

    fn identity(member: &str, generation: i32) -> Member {
        Member { member: member.to_owned(), instance: None, generation, process: 0 }
    }

    #[test]
    fn a_partition_has_one_owner_in_a_generation() {
        let mut ledger = Ledger::default();
        ledger.on_assignment(1, 1, &identity("a", 1), [part()]).unwrap();
        ledger.on_assignment(1, 1, &identity("a", 1), [part()]).unwrap();
        ledger.on_assignment(1, 1, &identity("b", 2), [part()]).unwrap();
        ledger.on_assignment(1, 1, &identity("b", 1), [part()]).unwrap_err();
    }

    #[test]
    fn a_partition_with_a_newer_claim_must_not_be_reassigned() {
        let claim = |generation, parts: &[TopicPartition]| Claim {
            generation,
            parts: parts.iter().cloned().collect(),
        };
        for (theirs, own, is_right) in
            [(4, None, false), (4, Some(3), false), (4, Some(4), false), (3, Some(4), true)]
        {
            let mut ledger = Ledger::default();
            let own = own.map_or(claim(4, &[]), |own| claim(own, &[part()]));
            ledger.record_claims(
                5,
                [("a".to_owned(), own), ("b".to_owned(), claim(theirs, &[part()]))].into(),
            );
            assert_eq!(
                ledger.on_assignment(1, 1, &identity("a", 5), [part()]).is_ok(),
                is_right,
                "{theirs}"
            );
            ledger.on_assignment(1, 1, &identity("a", 6), [part()]).unwrap();
        }
    }

    #[test]
    fn a_static_member_keeps_its_partitions_and_fences_its_predecessor() {
        let mut ledger = Ledger::default();
        let member = |id: &str| Member { instance: Some("i".to_owned()), ..identity(id, 1) };
        ledger.on_assignment(1, 1, &member("a"), [part()]).unwrap();
        let before = ledger.commit(1, member("a"), [(part(), 5)]);
        ledger.on_assignment(1, 1, &member("b"), [part()]).unwrap();
        ledger.on_commit_response(2, before, &part(), CommitOutcome::Accepted).unwrap();
        let after = ledger.commit(3, member("a"), [(part(), 6)]);
        ledger.on_commit_response(4, after, &part(), CommitOutcome::Accepted).unwrap_err();
    }

    #[test]
    fn generations_restart_only_after_a_deletion() {
        for deletions in [0, 1] {
            let mut ledger = Ledger::default();
            ledger.on_assignment(1, 1, &identity("a", 5), [part()]).unwrap();
            ledger.set_deletions(deletions);
            ledger.on_assignment(2, 2, &identity("b", 2), [part()]).unwrap();
            let commit_id = ledger.commit(3, identity("b", 2), [(part(), 5)]);
            assert_eq!(
                ledger.on_commit_response(4, commit_id, &part(), CommitOutcome::Accepted).is_ok(),
                deletions == 1
            );
        }
    }

    /// Seed 863.
    #[test]
    fn a_group_may_be_recreated_unless_it_had_offsets() {
        let mut ledger = Ledger { may_be_recreated: true, ..Ledger::default() };
        ledger.on_assignment(1, 1, &identity("a", 1), []).unwrap();
        ledger.on_assignment(1, 1, &identity("a", 2), [part()]).unwrap();
        ledger.on_assignment(1, 1, &identity("b", 1), [part()]).unwrap();
        ledger.on_assignment(1, 1, &identity("c", 1), [part()]).unwrap();
        let commit_id = ledger.commit(1, identity("c", 1), [(part(), 5)]);
        ledger.on_commit_response(2, commit_id, &part(), CommitOutcome::Accepted).unwrap();
        ledger.on_assignment(1, 1, &identity("d", 1), [part()]).unwrap_err();
    }

    #[test]
    fn a_late_response_does_not_reinstate_a_predecessor() {
        let mut ledger = Ledger::default();
        let member = |id: &str, generation| Member {
            instance: Some("i".to_owned()),
            ..identity(id, generation)
        };
        ledger.on_assignment(1, 1, &member("a", 1), []).unwrap();
        ledger.on_assignment(1, 1, &member("b", 3), []).unwrap();
        ledger.on_assignment(1, 1, &member("a", 2), []).unwrap();
        let commit_id = ledger.commit(1, member("b", 3), [(part(), 5)]);
        ledger.on_commit_response(2, commit_id, &part(), CommitOutcome::Accepted).unwrap();
    }

    /// Seed 395: within one generation.
    #[test]
    fn an_earlier_request_does_not_reinstate_a_predecessor() {
        let mut ledger = Ledger::default();
        let member = |id: &str| Member { instance: Some("i".to_owned()), ..identity(id, 1) };
        ledger.on_assignment(5, 4, &member("b"), [part()]).unwrap();
        ledger.on_assignment(9, 3, &member("a"), [part()]).unwrap();
        let commit_id = ledger.commit(10, member("b"), [(part(), 5)]);
        ledger.on_commit_response(11, commit_id, &part(), CommitOutcome::Accepted).unwrap();
    }

    #[test]
    fn processes_with_the_same_member_id_are_distinct() {
        let mut ledger = Ledger::default();
        let member =
            |process| Member { instance: Some("i".to_owned()), process, ..identity("a", 1) };
        ledger.on_assignment(1, 1, &member(1), [part()]).unwrap();
        ledger.on_assignment(1, 1, &member(2), [part()]).unwrap();
        let after = ledger.commit(3, member(1), [(part(), 6)]);
        ledger.on_commit_response(4, after, &part(), CommitOutcome::Accepted).unwrap_err();
    }

    #[test]
    fn a_commit_of_an_older_generation_is_refused() {
        let mut ledger = Ledger::default();
        ledger.on_assignment(1, 1, &identity("a", 2), []).unwrap();
        let commit_id = ledger.commit(1, identity("b", 1), [(part(), 5)]);
        ledger.on_commit_response(2, commit_id, &part(), CommitOutcome::Rejected).unwrap();
        let commit_id = ledger.commit(3, identity("b", 1), [(part(), 5)]);
        ledger.on_commit_response(4, commit_id, &part(), CommitOutcome::Accepted).unwrap_err();
    }

    #[test]
    fn the_node_that_accepted_the_newest_commit_knows_all_commits() {
        let mut ledger = Ledger { may_be_stale: true, ..Ledger::default() };
        let [first, second] =
            [1, 5].map(|sent| ledger.commit(sent, identity("a", 1), [(part(), sent as i64)]));
        assert!(!ledger.is_up_to_date("one", 9));
        ledger.record_coordinator(6, second, "two");
        ledger.record_coordinator(7, first, "one");
        assert!(
            ledger.is_up_to_date("two", 9) && !ledger.is_up_to_date("one", 9),
            "a late response does not make it the coordinator"
        );
        assert!(!ledger.is_up_to_date("two", 6), "it may have accepted the commit later");
    }

    #[test]
    fn a_committed_offset_is_that_of_a_commit_that_was_not_overwritten() {
        let mut ledger = Ledger::default();
        ledger.check_fetched(1, 0, true, &part(), -1).unwrap();
        let first = ledger.commit(2, identity("a", 1), [(part(), 5)]);
        // While the commit is in flight, either offset may be returned.
        ledger.check_fetched(4, 3, true, &part(), -1).unwrap();
        ledger.check_fetched(6, 5, true, &part(), 5).unwrap();
        ledger.check_fetched(8, 7, true, &part(), -1).unwrap_err();
        ledger.on_commit_response(9, first, &part(), CommitOutcome::Accepted).unwrap();
        let second = ledger.commit(10, identity("a", 1), [(part(), 3)]);
        ledger.on_commit_response(11, second, &part(), CommitOutcome::Accepted).unwrap();
        ledger.check_fetched(13, 12, true, &part(), 3).unwrap();
        ledger.check_fetched(13, 12, true, &part(), 5).unwrap_err();
        // A commit with an unknown outcome may take effect at any time, until it is observed.
        ledger.commit(14, identity("a", 1), [(part(), 9)]);
        ledger.check_fetched(16, 15, true, &part(), 3).unwrap();
        ledger.check_fetched(18, 17, true, &part(), 9).unwrap();
        ledger.check_fetched(20, 19, true, &part(), 3).unwrap_err();
        ledger.check_fetched(20, 19, true, &part(), 4).unwrap_err();
    }

    #[test]
    fn a_stale_coordinator_may_return_an_earlier_commit() {
        let mut ledger = Ledger::default();
        for (at, offset) in [(1, 5), (3, 7)] {
            let commit_id = ledger.commit(at, identity("a", 1), [(part(), offset)]);
            ledger.on_commit_response(at + 1, commit_id, &part(), CommitOutcome::Accepted).unwrap();
        }
        ledger.check_fetched(6, 5, false, &part(), 5).unwrap();
        ledger.check_fetched(6, 5, false, &part(), 6).unwrap_err();
        ledger.check_fetched(8, 7, true, &part(), 5).unwrap_err();
    }

    #[test]
    fn unprocessed_offsets_are_reported() {
        let mut ledger = Ledger::default();
        ledger.process(&part(), [0, 1, 3]);
        assert_eq!(ledger.unprocessed(&part(), 0..2), None);
        assert_eq!(ledger.unprocessed(&part(), 0..5), Some(2));
        assert_eq!(ledger.unprocessed(&TopicPartition::new("t", 1), [7]), Some(7));
    }
}
