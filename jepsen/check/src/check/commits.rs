//! Checks a consumer group's commits: no commit is lost, and the group skips no record. Applies to
//! histories with [`Op::commits`](crate::history::Op::commits).

use std::collections::{BTreeMap, BTreeSet};

use super::Kind;
use super::index::{Event, Index};
use super::orders::Orders;
use super::report::{Case, Findings};
use crate::history::{Action, Key, Mop, Offset, Op, Polled, Process, Record, Stage};

/// A commit, and the index of the entry that reported it.
#[derive(Clone, Copy)]
struct Commit {
    op: u64,
    offset: Offset,
}

#[derive(Default)]
struct Group {
    members: BTreeMap<Process, Member>,
    /// The offset after the records that members received without a gap, and the entry with the
    /// last of them.
    next: BTreeMap<Key, Commit>,
    /// The commits of each key, with increasing offsets.
    commits: BTreeMap<Key, Vec<Commit>>,
    /// The records that were polled and committed by transactions that have begun and do not fail.
    transacted: BTreeSet<(Key, Offset)>,
}

#[derive(Default)]
struct Member {
    /// Its last poll since it subscribed.
    polled: Option<u64>,
    holds: BTreeSet<Key>,
    /// For each newly assigned key that it has not read yet, the last commit before the assignment.
    begins: BTreeMap<Key, Commit>,
}

pub(super) fn check(index: &Index<'_>, orders: &Orders, findings: &mut Findings) {
    if index.ops.iter().all(|op| op.commits.is_empty()) {
        return;
    }
    let mut group = Group::default();
    for (op, event) in index.ops.iter().zip(&index.events) {
        if let Event::Begin(id) = event {
            group.begin(&index.ops[index.txns[*id].op]);
        }
        match (&op.action, op.stage) {
            (_, Stage::Info) | (Action::Assign { .. }, Stage::Ok) => {
                drop(group.members.remove(&op.process))
            }
            (Action::Subscribe { .. }, Stage::Ok) => {
                group.members.entry(op.process).or_default();
            }
            (Action::Micro { .. }, Stage::Ok) => group.poll(op, index, orders, findings),
            _ => {}
        }
    }
}

impl Group {
    /// A transaction's offsets can take effect before its client learns the outcome, or without it
    /// ever learning. `op` is its completion.
    fn begin(&mut self, op: &Op) {
        if op.stage == Stage::Fail {
            return;
        }
        for (key, records) in polls(op).flatten() {
            let committed = records
                .iter()
                .filter_map(|record| record.offset)
                .filter(|offset| Some(offset) < op.commits.get(key));
            self.transacted.extend(committed.map(|offset| (*key, offset)));
        }
    }

    fn poll(&mut self, op: &Op, index: &Index<'_>, orders: &Orders, findings: &mut Findings) {
        if polls(op).next().is_none() {
            return;
        }
        let Some(member) = self.members.get_mut(&op.process) else {
            return;
        };
        member.hold(op, &self.commits);
        for (key, records) in polls(op).flatten() {
            let Some((first, last)) = ends(records) else { continue };
            if let Some(begin) = member.begins.remove(key).filter(|begin| first < begin.offset) {
                let what = format!(
                    "the group had committed offset {}, but a member started at offset {}",
                    begin.offset.0, first.0
                );
                findings.add(Kind::LostCommit, || Case {
                    key: Some(*key),
                    ops: vec![begin.op, op.index],
                    what,
                    ..Case::default()
                });
            }
            let next = self.next.entry(*key).or_insert(Commit { op: op.index, offset: Offset(0) });
            let slots = index.key_id(*key).map_or(&[][..], |key| orders.slots(key));
            let skipped = &slots[slots.partition_point(|slot| slot.offset < next.offset)..];
            let mut skipped = skipped.iter().take_while(|slot| slot.offset < first);
            if let Some(skipped) =
                skipped.find(|slot| !self.transacted.contains(&(*key, slot.offset)))
            {
                let what = format!(
                    "the group skipped from offset {} to {}, and no member received offset {}",
                    next.offset.0, first.0, skipped.offset.0
                );
                findings.add(Kind::GroupSkip, || Case {
                    key: Some(*key),
                    ops: vec![next.op, op.index],
                    what,
                    ..Case::default()
                });
            }
            if next.offset <= last {
                *next = Commit { op: op.index, offset: Offset(last.0 + 1) };
            }
        }
        for (key, offset) in &op.commits {
            let commits = self.commits.entry(*key).or_default();
            if commits.last().is_none_or(|last| last.offset < *offset) {
                commits.push(Commit { op: op.index, offset: *offset });
            }
        }
    }
}

impl Member {
    /// Updates the assignment. The member fetched the offset of a new key after its previous poll,
    /// so it must have seen every commit that was acknowledged by then.
    fn hold(&mut self, op: &Op, commits: &BTreeMap<Key, Vec<Commit>>) {
        let before = self.polled.replace(op.index);
        let Some(holding) = op.holds.last() else { return };
        let now: BTreeSet<Key> = holding.keys.iter().copied().collect();
        self.begins.retain(|key, _| now.contains(key));
        for key in now.difference(&self.holds) {
            let reported = commits.get(key).map_or(&[][..], Vec::as_slice);
            let reported = &reported[..reported
                .partition_point(|commit| before.is_some_and(|before| commit.op <= before))];
            self.begins.extend(reported.last().map(|commit| (*key, *commit)));
        }
        self.holds = now;
    }
}

fn polls(op: &Op) -> impl Iterator<Item = &Polled> {
    op.action
        .mops()
        .iter()
        .filter_map(|mop| if let Mop::Poll(seen) = mop { seen.as_ref() } else { None })
}

/// The first and the last offset, where they are known.
fn ends(records: &[Record]) -> Option<(Offset, Offset)> {
    let offsets = || records.iter().filter_map(|record| record.offset);
    Some((offsets().min()?, offsets().max()?))
}
