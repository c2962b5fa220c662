//! The sticky algorithm for members with identical subscriptions. Each gets `n / m` partitions or
//! one more, and keeps as many of its current ones as possible.

use crate::collections::{SharedSort as _, SortedMap, SortedSet};
use std::collections::VecDeque;

use super::group::{MemberIndex, Part};
use super::sticky::{Problem, Solution};
use crate::probe;

struct Builder<'a> {
    problem: &'a Problem<'a>,
    /// The minimum number of partitions per member.
    min_quota: usize,
    /// The maximum number of partitions per member: `min_quota`, or one more.
    max_quota: usize,
    /// How many members may still get more than `min_quota`.
    extras_left: usize,
    parts: Vec<Vec<Part>>,
    /// The partitions that members owned beyond their quota, and their previous owners.
    revoked: SortedMap<Part, MemberIndex>,
    below_min: Vec<MemberIndex>,
    at_min: VecDeque<MemberIndex>,
    transferring: SortedSet<Part>,
}

pub(super) fn solve(problem: &Problem<'_>) -> Solution {
    let members = problem.subscriptions.len();
    let total = problem.all_parts().count();
    let mut builder = Builder {
        problem,
        min_quota: total / members,
        max_quota: total.div_ceil(members),
        extras_left: total % members,
        parts: vec![Vec::new(); members],
        revoked: SortedMap::new(),
        below_min: Vec::new(),
        at_min: VecDeque::new(),
        transferring: SortedSet::new(),
    };
    for member_index in 0..members {
        builder.keep(member_index);
    }
    builder.assign_remaining();
    Solution { parts: builder.parts, transferring: Some(builder.transferring) }
}

impl Builder<'_> {
    /// Retains one member's partitions up to its quota, preferring low partition numbers.
    fn keep(&mut self, member_index: MemberIndex) {
        let mut owned = self.problem.owned[member_index].clone();
        owned.shared_sort_by_key(|(topic, number)| (*number, *topic));
        owned.retain(|part| !self.problem.disputed.contains(part));
        let share = if owned.len() < self.min_quota {
            self.below_min.push(member_index);
            owned.len()
        } else if owned.len() >= self.max_quota && self.extras_left > 0 {
            self.extras_left -= 1;
            self.max_quota
        } else {
            self.at_min.push_back(member_index);
            self.min_quota
        };
        for surplus in owned.drain(share..) {
            probe!("sticky: a member loses the partitions beyond its quota");
            self.revoked.insert(surplus, member_index);
        }
        self.parts[member_index] = owned;
    }

    /// Assigns the remaining partitions: round-robin to members below the minimum, then one each to
    /// members at it.
    fn assign_remaining(&mut self) {
        if self.extras_left == 0 {
            self.at_min.clear();
        }
        let kept: SortedSet<Part> = self.parts.iter().flatten().copied().collect();
        let rest: Vec<Part> =
            self.problem.all_parts().filter(|part| !kept.contains(part)).collect();
        let mut turn = 0;
        for part in rest {
            let Some(member_index) = self.below_min.get(turn).copied() else {
                let member_index =
                    self.at_min.pop_front().expect("shares add up to all partitions");
                self.give(part, member_index);
                continue;
            };
            self.give(part, member_index);
            if self.parts[member_index].len() == self.min_quota {
                self.below_min.remove(turn);
                self.at_min.push_back(member_index);
            } else {
                turn += 1;
            }
            if turn >= self.below_min.len() {
                turn = 0;
            }
        }
        let fair = |parts: &Vec<Part>| (self.min_quota..=self.max_quota).contains(&parts.len());
        assert!(
            self.parts.iter().all(fair),
            "a share is outside {}..={}",
            self.min_quota,
            self.max_quota
        );
    }

    fn give(&mut self, part: Part, member_index: MemberIndex) {
        self.parts[member_index].push(part);
        let from_another =
            self.revoked.get(&part).is_some_and(|previous_owner| *previous_owner != member_index);
        if from_another || self.problem.disputed.contains(&part) {
            self.transferring.insert(part);
        }
    }
}
