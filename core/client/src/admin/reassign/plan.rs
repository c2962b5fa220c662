//! Decides which brokers hold each partition, with few moves.

mod sizes;

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::mutant;
use std::cmp::Reverse;

/// The brokers that may hold replicas, with their racks.
pub type Racks = SortedMap<BrokerId, Option<String>>;

/// An assignment of replicas to brokers.
#[derive(Debug)]
pub struct Plan<'a> {
    racks: &'a Racks,
    /// The replicas of each partition, the preferred leader first. Earlier partitions are moved
    /// first.
    assignments: Vec<Vec<BrokerId>>,
    /// The number of replicas on each broker.
    load: SortedMap<BrokerId, usize>,
}

impl<'a> Plan<'a> {
    /// Replaces the replicas on other brokers than `racks`, and adds or removes replicas to reach
    /// each partition's wanted number. There must be that many brokers.
    #[must_use]
    pub fn new(racks: &'a Racks, partitions: Vec<(Vec<BrokerId>, usize)>) -> Self {
        let count = |id| partitions.iter().filter(|(replicas, _)| replicas.contains(id)).count();
        let mut plan = Self {
            racks,
            assignments: Vec::new(),
            load: racks.keys().map(|id| (*id, count(id))).collect(),
        };
        for (mut replicas, wanted) in partitions {
            replicas.retain(|id| racks.contains_key(id));
            mutant!(DrainLowersReplication, let wanted = wanted.min(replicas.len().max(1)));
            while replicas.len() > wanted {
                let slots = 0..replicas.len();
                let worst = slots.max_by_key(|slot| {
                    (plan.in_rack(&replicas, replicas[*slot]), plan.load[&replicas[*slot]])
                });
                plan.load
                    .entry(replicas.remove(worst.expect("there is a replica")))
                    .and_modify(|load| *load -= 1);
            }
            while replicas.len() < wanted {
                let free = racks.keys().filter(|id| !replicas.contains(id));
                let best = *free
                    .min_by_key(|id| (plan.in_rack(&replicas, **id), plan.load[id]))
                    .expect("there are enough brokers");
                plan.load.entry(best).and_modify(|load| *load += 1);
                replicas.push(best);
            }
            plan.assignments.push(replicas);
        }
        plan
    }

    /// Spreads each partition over the racks, then evens out replicas, their `sizes` and preferred
    /// leaders.
    pub(super) fn balance(&mut self, sizes: &[u64]) {
        let total: usize = self.load.values().sum();
        let (low, high) = (total / self.load.len().max(1), total.div_ceil(self.load.len().max(1)));
        // Moving only from above the average to below it avoids moves that later ones would have to
        // compensate.
        for (above, below) in [(high, low), (high, high), (low, low), (0, usize::MAX)] {
            while (0..self.assignments.len())
                .filter(|index| self.improve(*index, above, below))
                .count()
                > 0
            {}
        }
        sizes::balance(self.racks, &mut self.assignments, sizes);
        self.balance_leaders();
    }

    /// The replicas of each partition, in the order in which they were given.
    #[must_use]
    pub fn into_assignments(self) -> Vec<Vec<BrokerId>> {
        self.assignments
    }

    fn in_rack(&self, replicas: &[BrokerId], broker: BrokerId) -> usize {
        in_rack(self.racks, replicas, broker)
    }

    /// Moves one replica of a partition if that spreads it over more racks, or if it takes it from
    /// a load over `above` to one under `below`.
    fn improve(&mut self, index: usize, above: usize, below: usize) -> bool {
        let replicas = &self.assignments[index];
        let mut moves = Vec::new();
        for (slot, from) in replicas.iter().enumerate() {
            let others: Vec<BrokerId> = replicas.iter().copied().filter(|id| id != from).collect();
            let (crowding, load) = (self.in_rack(&others, *from), self.load[from]);
            for (to, to_load) in self.load.iter().filter(|(id, _)| !replicas.contains(id)) {
                let Some(gain) = crowding.checked_sub(self.in_rack(&others, *to)) else { continue };
                if gain > 0 || (load > above && *to_load < below && to_load + 1 < load) {
                    moves.push(((gain, load, Reverse(*to_load)), slot, *to));
                }
            }
        }
        let Some((_, slot, to)) = moves.into_iter().max() else { return false };
        let from = std::mem::replace(&mut self.assignments[index][slot], to);
        self.load.entry(from).and_modify(|load| *load -= 1);
        self.load.entry(to).and_modify(|load| *load += 1);
        true
    }

    /// Reorders replicas, which copies no data.
    fn balance_leaders(&mut self) {
        let mut leaders: SortedMap<BrokerId, usize> = self.load.keys().map(|id| (*id, 0)).collect();
        for replicas in &self.assignments {
            leaders.entry(replicas[0]).and_modify(|count| *count += 1);
        }
        let mut improve = |replicas: &mut Vec<BrokerId>| {
            let best = (0..replicas.len())
                .min_by_key(|slot| leaders[&replicas[*slot]])
                .expect("a partition has a replica");
            let is_better = leaders[&replicas[best]] + 1 < leaders[&replicas[0]];
            if is_better {
                leaders.entry(replicas[0]).and_modify(|count| *count -= 1);
                leaders.entry(replicas[best]).and_modify(|count| *count += 1);
                replicas.swap(0, best);
            }
            is_better
        };
        while self
            .assignments
            .iter_mut()
            .map(&mut improve)
            .filter(|has_changed| *has_changed)
            .count()
            > 0
        {}
    }
}

/// How many of `replicas` are in the rack of `broker`. A broker without a rack is alone in one.
fn in_rack(racks: &Racks, replicas: &[BrokerId], broker: BrokerId) -> usize {
    let rack = &racks[&broker];
    replicas.iter().filter(|id| **id != broker && rack.is_some() && racks[id] == *rack).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedSet;

    type Assignments = Vec<Vec<BrokerId>>;

    /// One letter per broker, from id 0 on; `-` is no rack.
    fn racks(letters: &str) -> Racks {
        (0..)
            .map(BrokerId)
            .zip(letters.chars().map(|rack| (rack != '-').then(|| rack.to_string())))
            .collect()
    }

    fn round_robin(partitions: i32, factor: i32, brokers: i32) -> Assignments {
        (0..partitions)
            .map(|index| (0..factor).map(|slot| BrokerId((index + slot) % brokers)).collect())
            .collect()
    }

    fn balanced(racks: &Racks, assignments: &Assignments) -> Assignments {
        let mut plan = Plan::new(
            racks,
            assignments.iter().map(|replicas| (replicas.clone(), replicas.len())).collect(),
        );
        plan.balance(&vec![0; assignments.len()]);
        plan.into_assignments()
    }

    fn loads(racks: &Racks, assignments: &Assignments) -> Vec<usize> {
        racks
            .keys()
            .map(|id| assignments.iter().filter(|replicas| replicas.contains(id)).count())
            .collect()
    }

    fn copies(before: &Assignments, after: &Assignments) -> usize {
        before
            .iter()
            .zip(after)
            .map(|(old, new)| new.iter().filter(|id| !old.contains(id)).count())
            .sum()
    }

    #[test]
    fn new_brokers_get_their_share_and_nothing_else_moves() {
        for (old, new, factor) in [(1, 4, 1), (3, 4, 3), (3, 5, 2), (4, 9, 3), (6, 7, 3)] {
            for partitions in [1, 7, 60, 1000] {
                let (racks, before) = (
                    racks(&"-".repeat(new)),
                    round_robin(partitions, factor, i32::try_from(old).unwrap()),
                );
                let after = balanced(&racks, &before);
                let loads = loads(&racks, &after);
                assert!(
                    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                    "{loads:?}"
                );
                assert_eq!(
                    copies(&before, &after),
                    loads[old..].iter().sum::<usize>(),
                    "{old} to {new} brokers, {partitions} partitions"
                );
                assert_eq!(balanced(&racks, &after), after, "a second run changes nothing");
            }
        }
    }

    #[test]
    fn racks_come_before_an_even_load() {
        let racks = racks("aaabc");
        let after = balanced(&racks, &round_robin(30, 3, 3));
        assert!(
            after.iter().all(|replicas| replicas
                .iter()
                .map(|id| &racks[id])
                .collect::<SortedSet<_>>()
                .len()
                == 3)
        );
        assert_eq!(loads(&racks, &after), [10, 10, 10, 30, 30]);
        let leaders: Vec<usize> = racks
            .keys()
            .map(|id| after.iter().filter(|replicas| replicas[0] == *id).count())
            .collect();
        assert!(leaders.iter().all(|count| (5..=7).contains(count)), "{leaders:?}");
    }

    #[test]
    fn a_removed_broker_is_replaced_in_the_missing_rack() {
        let mut racks = racks("abcac");
        racks.remove(&BrokerId(2));
        let before = round_robin(6, 3, 3);
        let after =
            Plan::new(&racks, before.iter().map(|replicas| (replicas.clone(), 3)).collect())
                .into_assignments();
        assert_eq!((loads(&racks, &after), copies(&before, &after)), (vec![6, 6, 0, 6], 6));
    }
}
