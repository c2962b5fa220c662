//! The sticky algorithm for members with different subscriptions. It keeps valid assignments, gives
//! the remaining partitions to the least loaded subscribers, then moves partitions while that
//! improves the balance.

use crate::collections::{SharedSort as _, SortedMap, SortedSet};

use super::group::{MemberIndex, Part};
use super::sticky::{Problem, Solution};
use crate::probe;

struct Builder<'a> {
    problem: &'a Problem<'a>,
    /// The subscribers of each topic, in order.
    subscribers_by_topic: Vec<Vec<MemberIndex>>,
    parts: Vec<Vec<Part>>,
    owner: SortedMap<Part, MemberIndex>,
    /// The members that take part in balancing, least loaded first.
    by_load: SortedSet<(usize, MemberIndex)>,
    moves: Moves,
    /// The last member and partition that showed an imbalance. They usually still do after a move,
    /// which saves a search of all partitions.
    imbalance: Option<(MemberIndex, Part)>,
}

pub(super) fn solve(problem: &Problem<'_>) -> Solution {
    let mut builder = Builder::new(problem);
    let must_revoke = builder.keep();
    let rest: Vec<Part> = builder
        .parts_scarcest_first()
        .into_iter()
        .filter(|part| !builder.owner.contains_key(part))
        .collect();
    builder.by_load = (0..builder.parts.len())
        .map(|member_index| (builder.parts[member_index].len(), member_index))
        .collect();
    let fresh = builder.by_load.last().is_some_and(|(largest, _)| *largest == 0);
    builder.fill(&rest);
    builder.balance(rest, must_revoke, fresh);
    Solution { parts: builder.parts, transferring: None }
}

impl<'a> Builder<'a> {
    fn new(problem: &'a Problem<'a>) -> Self {
        let subscribers = |topic: usize| {
            (0..problem.subscriptions.len())
                .filter(|member_index| problem.subscriptions[*member_index].contains(&topic))
                .collect()
        };
        Self {
            problem,
            subscribers_by_topic: (0..problem.counts.len()).map(subscribers).collect(),
            parts: vec![Vec::new(); problem.subscriptions.len()],
            owner: SortedMap::new(),
            by_load: SortedSet::new(),
            moves: Moves::default(),
            imbalance: None,
        }
    }

    /// Retains each member's partitions of the topics that it still subscribes to. Returns whether
    /// any partition must be revoked.
    fn keep(&mut self) -> bool {
        let mut must_revoke = false;
        for (member_index, owned) in self.problem.owned.iter().enumerate() {
            for part in owned {
                if self.problem.subscriptions[member_index].contains(&part.0) {
                    self.parts[member_index].push(*part);
                    self.owner.insert(*part, member_index);
                } else {
                    must_revoke = true;
                }
            }
        }
        must_revoke
    }

    /// All partitions, those of the topics with the fewest subscribers first.
    fn parts_scarcest_first(&self) -> Vec<Part> {
        let mut parts: Vec<Part> = self.problem.all_parts().collect();
        parts.shared_sort_by_key(|part| (self.subscribers_by_topic[part.0].len(), *part));
        parts
    }

    /// Assigns each partition to the least loaded subscriber of its topic.
    fn fill(&mut self, rest: &[Part]) {
        for part in rest {
            let member_index =
                self.least_loaded_subscriber(part.0).expect("every topic has a subscriber");
            self.by_load.remove(&(self.parts[member_index].len(), member_index));
            self.parts[member_index].push(*part);
            self.owner.insert(*part, member_index);
            self.by_load.insert((self.parts[member_index].len(), member_index));
        }
    }

    fn least_loaded_subscriber(&self, topic: usize) -> Option<MemberIndex> {
        self.by_load
            .iter()
            .map(|(_, member_index)| *member_index)
            .find(|member_index| self.problem.subscriptions[*member_index].contains(&topic))
    }

    /// Moves partitions to improve the balance, and reverts all moves if they did not.
    fn balance(&mut self, mut rest: Vec<Part>, must_revoke: bool, fresh: bool) {
        let contested = |part: &Part| self.subscribers_by_topic[part.0].len() >= 2;
        let movable: Vec<Part> =
            self.parts_scarcest_first().into_iter().filter(contested).collect();
        rest.retain(contested);
        let fixed: Vec<MemberIndex> = (0..self.parts.len())
            .filter(|member_index| !self.can_participate(*member_index))
            .collect();
        for member_index in fixed {
            self.by_load.remove(&(self.parts[member_index].len(), member_index));
        }
        let before = (self.parts.clone(), self.owner.clone(), self.score());
        // Move only newly assigned partitions first, so that no member loses one unnecessarily.
        if !must_revoke {
            self.reassign(&rest);
        }
        let moved = self.reassign(&movable);
        if !fresh && moved {
            self.keep_if_better(before);
        }
    }

    /// A substituted move may worsen the balance. Like Kafka's, this assignor does not rely on the
    /// other moves to compensate.
    fn keep_if_better(&mut self, before: (Vec<Vec<Part>>, SortedMap<Part, MemberIndex>, usize)) {
        if self.score() >= before.2 {
            probe!("sticky: moves that did not improve the balance are reverted");
            (self.parts, self.owner, _) = before;
        }
    }

    /// Whether balancing can add a partition to this member or remove one from it.
    fn can_participate(&self, member_index: MemberIndex) -> bool {
        self.parts[member_index].len() < self.max_partitions(member_index)
            || self.parts[member_index]
                .iter()
                .any(|part| self.subscribers_by_topic[part.0].len() >= 2)
    }

    fn max_partitions(&self, member_index: MemberIndex) -> usize {
        self.problem.subscriptions[member_index]
            .iter()
            .map(|topic| self.problem.counts[*topic] as usize)
            .sum()
    }

    /// The sum of the size differences of all pairs of participating members. Lower is better.
    fn score(&self) -> usize {
        let sizes: Vec<usize> = self.by_load.iter().map(|(size, _)| *size).collect();
        // In ascending order the i-th is the larger in i pairs, the smaller in the others.
        let larger: usize = sizes.iter().enumerate().map(|(i, size)| i * size).sum();
        let smaller: usize = sizes.iter().rev().enumerate().map(|(i, size)| i * size).sum();
        larger - smaller
    }

    /// Iterates over `movable` until a pass moves nothing. Returns whether anything moved.
    fn reassign(&mut self, movable: &[Part]) -> bool {
        let mut moved = false;
        // Each useful pass moves at least one partition to a less loaded member, so far fewer
        // passes than partitions are needed. The bound guards against moves that undo each other.
        for _ in 0..=movable.len() {
            let mut modified = false;
            for part in movable {
                if self.is_balanced() {
                    break;
                }
                if let Some(to) = self.better_owner(*part) {
                    self.move_part(*part, to);
                    modified = true;
                }
            }
            if !modified {
                break;
            }
            moved = true;
        }
        moved
    }

    /// A member with at least two partitions fewer than the owner: the owner in an older generation
    /// if possible, else the least loaded subscriber.
    fn better_owner(&self, part: Part) -> Option<MemberIndex> {
        let owner_load = self.parts[self.owner[&part]].len();
        // Kafka does not check that the previous owner still subscribes to the topic, and so
        // sometimes assigns a partition to a non-subscriber.
        let may = |member_index: MemberIndex| {
            self.by_load.contains(&(self.parts[member_index].len(), member_index))
                && self.problem.subscriptions[member_index].contains(&part.0)
        };
        let previous =
            self.problem.previous.get(&part).copied().filter(|member_index| may(*member_index));
        let is_less_loaded =
            |member_index: &MemberIndex| owner_load > self.parts[*member_index].len() + 1;
        previous
            .filter(is_less_loaded)
            .or_else(|| self.least_loaded_subscriber(part.0).filter(is_less_loaded))
    }

    fn move_part(&mut self, part: Part, to: MemberIndex) {
        let part = self.moves.instead_of(part, self.owner[&part], to);
        let from = self.owner.insert(part, to).expect("every part has an owner while balancing");
        for member_index in [from, to] {
            self.by_load.remove(&(self.parts[member_index].len(), member_index));
        }
        self.moves.record(part, from, to);
        self.parts[from].retain(|other| *other != part);
        self.parts[to].push(part);
        for member_index in [from, to] {
            self.by_load.insert((self.parts[member_index].len(), member_index));
        }
    }

    /// Whether no member could take a partition from one that has at least two more.
    fn is_balanced(&mut self) -> bool {
        let (Some((min, _)), Some((max, _))) = (self.by_load.first(), self.by_load.last()) else {
            return true;
        };
        if *min + 1 >= *max {
            return true;
        }
        let gains = |(member_index, part): &(MemberIndex, Part)| {
            self.parts[*member_index].len() + 1 < self.parts[self.owner[part]].len()
        };
        // Search from the last partition, because moves start with the first.
        let problem = self.problem;
        let subscribed = |member_index: MemberIndex| {
            let topics = problem.subscriptions[member_index].iter().rev();
            topics.flat_map(move |topic| {
                (0..problem.counts[*topic])
                    .rev()
                    .map(move |number| (member_index, (*topic, number)))
            })
        };
        let found = self.imbalance.filter(gains).or_else(|| {
            self.by_load.iter().flat_map(|(_, member_index)| subscribed(*member_index)).find(gains)
        });
        self.imbalance = found;
        found.is_none()
    }
}

/// The partitions moved between each pair of members, so that a move in the opposite direction
/// undoes one of the same topic instead of adding another.
#[derive(Default)]
struct Moves {
    of: SortedMap<Part, (MemberIndex, MemberIndex)>,
    between: SortedMap<(usize, MemberIndex, MemberIndex), SortedSet<Part>>,
}

impl Moves {
    /// The partition to move instead, if one of the same topic previously moved in the opposite
    /// direction.
    fn instead_of(&self, part: Part, from: MemberIndex, to: MemberIndex) -> Part {
        let origin = self.of.get(&part).map_or(from, |(origin, _)| *origin);
        self.between
            .get(&(part.0, to, origin))
            .and_then(|parts| parts.first())
            .copied()
            .unwrap_or(part)
    }

    fn record(&mut self, part: Part, from: MemberIndex, to: MemberIndex) {
        let origin = match self.of.remove(&part) {
            None => from,
            Some((origin, at)) => {
                let key = (part.0, origin, at);
                let parts = self.between.get_mut(&key).expect("both maps hold each move");
                parts.remove(&part);
                if parts.is_empty() {
                    self.between.remove(&key);
                }
                origin
            }
        };
        if origin != to {
            self.of.insert(part, (origin, to));
            self.between.entry((part.0, origin, to)).or_default().insert(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passes;

    /// The partition counts of two members after the first, which owned `of_first` of four, has
    /// moved one to the second.
    fn after_a_move(of_first: u32) -> [usize; 2] {
        let owned = [0..of_first, of_first..4]
            .map(|numbers| numbers.map(|number| (0, number)).collect())
            .into();
        let topics = SortedSet::from([0]);
        let problem = Problem {
            counts: vec![4],
            subscriptions: vec![&topics; 2],
            owned,
            disputed: SortedSet::new(),
            previous: SortedMap::new(),
        };
        let mut builder = Builder::new(&problem);
        builder.keep();
        builder.by_load =
            (0..2).map(|member_index| (builder.parts[member_index].len(), member_index)).collect();
        let before = (builder.parts.clone(), builder.owner.clone(), builder.score());
        builder.move_part((0, 0), 1);
        builder.keep_if_better(before);
        [0, 1].map(|member_index| builder.parts[member_index].len())
    }

    #[test]
    fn moves_are_kept_only_if_they_improve_the_balance() {
        passes!("sticky: moves that did not improve the balance are reverted");
        assert_eq!((after_a_move(4), after_a_move(2)), ([3, 1], [2, 2]));
    }
}
