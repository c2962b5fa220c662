//! What the members of a group of the consumer protocol (KIP-848) were told to read, and what they
//! have given up; and what nobody may see: two that hold one partition at a time, or are given it
//! in one epoch, and a member epoch that goes back.
//!
//! A member that its coordinator does not hear of, or that does not give up in time what it must,
//! may read on while another one has its partitions: no protocol prevents that, but its commits
//! must be refused.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionIndex, Uuid};
use std::collections::BTreeSet;

/// A partition, by the id of its topic.
pub type Part = (Uuid, PartitionIndex);

/// A heartbeat, as it is sent.
#[derive(Clone, Debug, Default)]
pub struct Beat {
    /// The process that sends it.
    pub process: u64,
    /// Who it is for its group: its instance id, or else its member id.
    pub owner: String,
    /// Its epoch as it knows it; 0 to join, less to leave.
    pub epoch: i32,
    /// What it has, if it says so.
    pub owned: Option<BTreeSet<Part>>,
    /// How long it may take to give something up, in ns, if it says so.
    pub rebalance: Option<u64>,
    /// It speaks the classic protocol, in a group that may go from one to the other: its generation
    /// is its epoch.
    pub is_classic: bool,
    /// Where its coordinator is.
    pub node: String,
    /// When.
    pub sent: u64,
}

/// What a process holds, as far as it was told.
#[derive(Clone, Debug, Default)]
struct Holder {
    owner: String,
    is_classic: bool,
    /// By partition, the epoch in which it was told of it.
    holds: SortedMap<Part, i32>,
    /// The node that answered last, and until when that one will not take it for dead.
    lives: (String, u64),
    rebalance: u64,
    /// The first heartbeat since then that was not answered: its coordinator may have told it by
    /// then to give something up.
    unanswered: Option<u64>,
    /// Since when it may have to give something up.
    revokes: Option<u64>,
    /// When it left last: what it asked before gives it nothing.
    left: u64,
    /// When a join of its came for a second time. It hears of no answer, and may have its place
    /// back.
    again: Option<u64>,
    /// When a classic member of its instance asked to join: that one takes its place as soon as it
    /// is heard (KIP-345). Or an operator, to let it out.
    rival: Option<u64>,
}

/// So long after it was sent what comes a second time has arrived.
const ARRIVES: u64 = 10_000_000_000;

impl Holder {
    /// Whether its coordinator, at `node`, cannot have taken it out by `now`.
    fn must_be_in(&self, node: &str, now: u64) -> bool {
        let in_time = |from: Option<u64>| from.is_none_or(|from| now < from + self.rebalance);
        self.lives.0 == node
            && now < self.lives.1
            && in_time(self.revokes)
            && in_time(self.unanswered)
    }
}

/// Who was given a partition.
#[derive(Clone, Debug, Default)]
struct Gift {
    owner: String,
    /// Which processes that may be.
    holders: Vec<u64>,
    /// When the last of them heard of it.
    at: u64,
}

/// What is known of one group.
#[derive(Clone, Debug, Default)]
pub struct Holdings {
    /// How long a silent member stays in, in ns.
    session: u64,
    holders: SortedMap<u64, Holder>,
    /// By partition, and by the epoch in which it was given.
    given: SortedMap<Part, SortedMap<i32, Gift>>,
    ids: SortedMap<String, Uuid>,
}

impl Holdings {
    /// Nothing is known yet of a group whose silent members stay for so long, in ns, by the fastest
    /// clock that a node may have.
    #[must_use]
    pub fn of(session: u64) -> Self {
        Self { session, ..Self::default() }
    }

    /// A topic has this id.
    pub fn learn(&mut self, topic: &str, id: Uuid) {
        if !self.ids.contains_key(topic) {
            self.ids.insert(topic.to_owned(), id);
        }
    }

    /// An operator asks that an instance is taken out.
    pub(crate) fn let_out(&mut self, now: u64, instance: &str) {
        for holder in self.holders.values_mut().filter(|holder| holder.owner == instance) {
            (holder.rival, holder.lives.1) = (Some(now), 0);
        }
    }

    /// A node says that it is not the coordinator. Should it become that again, another one may
    /// have taken out meanwhile whom it had answered.
    pub fn resigned(&mut self, node: &str) {
        self.holders
            .values_mut()
            .filter(|holder| holder.lives.0 == node)
            .for_each(|holder| holder.lives.1 = 0);
    }

    /// A member says what it has. What it does not name it has given up.
    pub fn sent(&mut self, beat: &Beat) {
        let is_replaced = |process: u64, holder: &Holder| {
            beat.is_classic && process != beat.process && holder.owner == beat.owner
        };
        for (_, holder) in
            self.holders.iter_mut().filter(|(process, holder)| is_replaced(**process, holder))
        {
            (holder.rival, holder.lives.1) = (Some(beat.sent), 0);
        }
        let holder = self.holders.entry(beat.process).or_default();
        holder.owner.clone_from(&beat.owner);
        holder.is_classic = beat.is_classic;
        holder.rebalance = beat.rebalance.unwrap_or(holder.rebalance);
        if beat.epoch <= 0 {
            holder.holds.clear();
            holder.revokes = None;
        }
        if beat.epoch < 0 {
            holder.left = beat.sent;
        }
        if let Some(owned) = &beat.owned {
            holder.holds.retain(|part, _| owned.contains(part));
        }
        holder.unanswered.get_or_insert(beat.sent);
    }

    /// It was let in, or goes on, with `epoch`, and is to read `assigned` if that is news.
    ///
    /// # Errors
    /// Somebody else has a part of that.
    pub fn heard(
        &mut self,
        now: u64,
        beat: &Beat,
        epoch: i32,
        assigned: Option<&BTreeSet<Part>>,
    ) -> Result<(), String> {
        if beat.epoch < 0 {
            return Ok(());
        }
        if epoch < beat.epoch {
            return Err(format!(
                "the member epoch of {} went back from {} to {epoch}",
                beat.owner, beat.epoch
            ));
        }
        let holder = self.holders.entry(beat.process).or_default();
        if beat.sent <= holder.left {
            return Ok(());
        }
        // A classic member goes by other time-outs. And whoever joined anew may have been taken for
        // one that does not give up what it had, while the answer waited until it was safe (seed
        // 676 of three nodes).
        let may_be_out = beat.is_classic
            || (beat.epoch == 0 && now.saturating_sub(beat.sent) >= holder.rebalance);
        let may_be_out = may_be_out || holder.rival.is_some_and(|sent| beat.sent < sent + ARRIVES);
        holder.lives = (beat.node.clone(), if may_be_out { 0 } else { beat.sent + self.session });
        let unanswered = holder.unanswered.take().unwrap_or(beat.sent);
        holder.unanswered = holder.again.filter(|again| *again >= beat.sent);
        let Some(assigned) = assigned else { return Ok(()) };
        if holder.holds.keys().all(|part| assigned.contains(part)) {
            holder.revokes = None;
        } else {
            holder.revokes.get_or_insert(unanswered);
        }
        let new: Vec<Part> =
            assigned.iter().filter(|part| !holder.holds.contains_key(part)).copied().collect();
        new.into_iter().try_for_each(|part| self.give(now, beat, epoch, part))
    }

    fn give(&mut self, now: u64, beat: &Beat, epoch: i32, part: Part) -> Result<(), String> {
        let Beat { process, owner, node, .. } = beat;
        for (other, holder) in self.holders.iter().filter(|(other, _)| *other != process) {
            // Who was given it later knows better than an answer that was long on its way.
            let before = holder.holds.get(&part).filter(|before| **before <= epoch);
            // Where one of them is classic, a static member's successor takes its place at once
            // (KIP-345).
            let before = before.filter(|_| !beat.is_classic || holder.owner != *owner);
            if let Some(before) = before.filter(|_| holder.must_be_in(node, now)) {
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
            .given
            .entry(part)
            .or_default()
            .entry(epoch)
            .or_insert_with(|| Gift { owner: owner.clone(), ..Gift::default() });
        if of_epoch.owner != *owner {
            return Err(format!(
                "partition {}-{} was assigned to both {} and {owner} in epoch {epoch}",
                part.0, part.1, of_epoch.owner
            ));
        }
        // A static member's successor has what it had. Of two whose questions were open at the same
        // time, either may be the successor.
        if beat.sent >= of_epoch.at {
            of_epoch.holders.clear();
        }
        of_epoch.holders.push(*process);
        of_epoch.at = now;
        self.holders.entry(*process).or_default().holds.insert(part, epoch);
        Ok(())
    }

    /// Partitions whose topics are known by their names.
    pub fn known<'a>(
        &self,
        named: impl IntoIterator<Item = (&'a str, PartitionIndex)>,
    ) -> BTreeSet<Part> {
        named
            .into_iter()
            .filter_map(|(topic, index)| Some((*self.ids.get(topic)?, index)))
            .collect()
    }

    /// A join of that process is sent for a second time. The answer, which reaches nobody, may
    /// begin the time in which it must give something up.
    pub(crate) fn sent_again(&mut self, now: u64, process: u64) {
        let holder = self.holders.entry(process).or_default();
        holder.again = Some(now);
        holder.unanswered.get_or_insert(now);
    }

    /// It was fenced, or is no more: it reads nothing.
    pub fn gone(&mut self, process: u64) {
        self.holders.remove(&process);
    }

    /// Why a process may not commit this partition, if it is known: another one was given it since.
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
        let (epoch, Gift { owner, holders, at }) = self.given.get(&part)?.last_key_value()?;
        let is_back =
            known.and_then(|known| known.again).is_some_and(|again| *at < again + ARRIVES);
        (!holders.contains(&process) && !is_back)
            .then(|| format!("{owner} had owned the partition since epoch {epoch}"))
    }

    /// What is known of requests in flight stays, because they may reach the next group of this
    /// name.
    pub(super) fn forget_assignments(&mut self) {
        self.given.clear();
        self.holders.values_mut().for_each(|holder| holder.holds.clear());
    }

    /// The group was forgotten, and begins anew.
    pub fn begin_anew(&mut self) {
        self.given.clear();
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

    fn beat(process: u64, epoch: i32, owned: &[i32], sent: u64) -> Beat {
        let (owner, owned) = (format!("m{process}"), Some(parts(owned)));
        Beat {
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

    /// Member 1 has two partitions since the first second.
    fn one_has_both() -> Holdings {
        let mut holdings = Holdings::of(10 * SECOND);
        let join = beat(1, 0, &[], 1);
        holdings.sent(&join);
        holdings.heard(SECOND, &join, 1, Some(&parts(&[0, 1]))).unwrap();
        holdings
    }

    fn second_joins(holdings: &mut Holdings, at: u64, given: &[i32]) -> Result<(), String> {
        let join = beat(2, 0, &[], at);
        holdings.sent(&join);
        holdings.heard(at * SECOND, &join, 2, Some(&parts(given)))
    }

    #[test]
    fn what_a_living_member_has_is_given_to_nobody_else() {
        second_joins(&mut one_has_both(), 2, &[]).unwrap();
        second_joins(&mut one_has_both(), 2, &[1]).unwrap_err();
        second_joins(&mut one_has_both(), 12, &[1]).unwrap();
    }

    /// Seed 111275 of five nodes.
    #[test]
    fn a_coordinator_that_was_none_in_between_may_have_lost_its_members() {
        for (node, is_free) in [("n", true), ("another", false)] {
            let mut holdings = one_has_both();
            holdings.resigned(node);
            assert_eq!(second_joins(&mut holdings.clone(), 2, &[1]).is_ok(), is_free);
            let again = beat(1, 1, &[0, 1], 2);
            holdings.sent(&again);
            holdings.heard(2 * SECOND, &again, 1, None).unwrap();
            second_joins(&mut holdings, 3, &[1]).unwrap_err();
        }
    }

    /// Seed 200001 of five nodes.
    #[test]
    fn the_time_to_give_up_may_begin_with_a_join_that_comes_twice() {
        let mut holdings = one_has_both();
        second_joins(&mut holdings.clone(), 8, &[1]).unwrap_err();
        holdings.sent_again(2 * SECOND, 1);
        second_joins(&mut holdings.clone(), 6, &[1]).unwrap_err();
        second_joins(&mut holdings, 8, &[1]).unwrap();
    }

    /// Seed 303301.
    #[test]
    fn a_classic_member_takes_the_place_of_its_instance_at_once() {
        for (owner, is_free) in [("m1", true), ("m3", false)] {
            let mut holdings = one_has_both();
            holdings.sent(&Beat {
                owner: owner.to_owned(),
                is_classic: true,
                ..beat(3, 1, &[], 2)
            });
            assert_eq!(second_joins(&mut holdings, 3, &[1]).is_ok(), is_free);
        }
    }

    /// Seed 77 of three nodes.
    #[test]
    fn who_has_left_has_nothing_though_it_hears_of_more() {
        let mut holdings = one_has_both();
        let (asked, left) = (beat(1, 1, &[0, 1], 2), beat(1, -1, &[], 3));
        holdings.sent(&asked);
        holdings.sent(&left);
        holdings.heard(4 * SECOND, &asked, 1, Some(&parts(&[0, 1]))).unwrap();
        second_joins(&mut holdings, 4, &[1]).unwrap();
    }

    #[test]
    fn who_heard_too_late_may_be_out() {
        for (at, is_right) in [(2, false), (6, true)] {
            let mut holdings = Holdings::of(10 * SECOND);
            let join = beat(1, 0, &[], 1);
            holdings.sent(&join);
            holdings.heard(at * SECOND, &join, 1, Some(&parts(&[0, 1]))).unwrap();
            assert_eq!(second_joins(&mut holdings, 7, &[1]).is_ok(), is_right, "heard at {at}");
        }
    }

    #[test]
    fn what_was_given_up_is_free() {
        let mut holdings = one_has_both();
        holdings.sent(&beat(1, 1, &[0], 2));
        second_joins(&mut holdings, 2, &[1]).unwrap();
        holdings.learn("t", T);
        assert_eq!(holdings.why_fenced(1, "t", PartitionIndex(0)), None);
        assert!(holdings.why_fenced(1, "t", PartitionIndex(1)).is_some());
        assert_eq!(holdings.why_fenced(2, "t", PartitionIndex(1)), None);
    }

    /// Seeds 5677 of three nodes, and 2159.
    #[test]
    fn whose_join_comes_twice_may_have_its_place_back() {
        let mut holdings = one_has_both();
        second_joins(&mut holdings, 12, &[1]).unwrap();
        holdings.learn("t", T);
        assert!(holdings.why_fenced(1, "t", PartitionIndex(1)).is_some());
        holdings.sent_again(13 * SECOND, 1);
        assert_eq!(holdings.why_fenced(1, "t", PartitionIndex(1)), None);
        holdings.sent_again(SECOND, 1);
        assert!(holdings.why_fenced(1, "t", PartitionIndex(1)).is_some(), "that was before");
    }

    #[test]
    fn who_does_not_give_up_in_time_may_be_taken_out() {
        for (at, is_fine) in [(5, false), (7, true)] {
            let mut holdings = one_has_both();
            let told = beat(1, 1, &[0, 1], 2);
            holdings.sent(&told);
            holdings.heard(2 * SECOND, &told, 1, Some(&parts(&[0]))).unwrap();
            let again = beat(1, 1, &[0, 1], 4);
            holdings.sent(&again);
            holdings.heard(4 * SECOND, &again, 1, None).unwrap();
            assert_eq!(second_joins(&mut holdings, at, &[1]).is_ok(), is_fine, "at {at}");
        }
    }

    #[test]
    fn an_epoch_has_one_owner_and_none_goes_back() {
        let mut holdings = one_has_both();
        holdings.gone(1);
        let join = beat(3, 0, &[], 2);
        holdings.heard(2 * SECOND, &join, 1, Some(&parts(&[0]))).unwrap_err();
        holdings.heard(2 * SECOND, &beat(3, 5, &[], 2), 4, None).unwrap_err();
    }

    #[test]
    fn an_answer_that_comes_late_takes_nothing_from_who_was_given_it_since() {
        let mut holdings = one_has_both();
        second_joins(&mut holdings, 20, &[1]).unwrap();
        let late = beat(3, 0, &[], 3);
        holdings.sent(&late);
        holdings.given.get_mut(&(T, PartitionIndex(1))).unwrap().remove(&1);
        holdings.heard(21 * SECOND, &late, 1, Some(&parts(&[1]))).unwrap();
    }
}
