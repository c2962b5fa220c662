//! Logic shared by both sticky assignors: resolving ownership claims, choosing the algorithm, and
//! withholding partitions that their previous owner has not yet revoked.

use crate::collections::{SortedMap, SortedSet};
use crate::{guard, probe};

use super::group::{Group, MemberIndex, Part};
use super::{Assignment, TopicPartition, sticky_equal, sticky_mixed};

/// The input of an algorithm, with names replaced by indexes.
pub(super) struct Problem<'a> {
    /// The partition count of each topic that has a subscriber.
    pub(super) counts: Vec<u32>,
    /// The topics that each member subscribes to.
    pub(super) subscriptions: Vec<&'a SortedSet<usize>>,
    /// Each member's previous partitions, after resolving conflicting claims. It may no longer
    /// subscribe to their topics.
    pub(super) owned: Vec<Vec<Part>>,
    /// Partitions claimed by two members of the same generation. They have no owner.
    pub(super) disputed: SortedSet<Part>,
    /// Claims from generations before the newest. A partition that must move goes to this member if
    /// possible.
    pub(super) previous: SortedMap<Part, MemberIndex>,
}

/// The complete assignment, before partitions are withheld.
pub(super) struct StickyAssignment {
    pub(super) assignment: Assignment,
    /// The partitions that change owner.
    transferring: SortedSet<TopicPartition>,
}

/// The result of an algorithm: each member's partitions, and those that change owner if it tracks
/// them.
pub(super) struct Solution {
    pub(super) parts: Vec<Vec<Part>>,
    pub(super) transferring: Option<SortedSet<Part>>,
}

pub(super) fn assign(group: &Group<'_>) -> StickyAssignment {
    let problem = Problem::new(group);
    let solution = if group.subscriptions.len() == 1 {
        sticky_equal::solve(&problem)
    } else {
        sticky_mixed::solve(&problem)
    };
    let transferring =
        solution.transferring.unwrap_or_else(|| problem.transferring(&solution.parts));
    StickyAssignment {
        assignment: group.assignment(solution.parts),
        transferring: transferring.into_iter().map(|part| group.partition(part)).collect(),
    }
}

impl<'a> Problem<'a> {
    fn new(group: &'a Group<'_>) -> Self {
        let subscriptions =
            (0..group.members.len()).map(|member| group.topics_of(member)).collect();
        let claims: Vec<(i32, Vec<Part>)> = group
            .members
            .iter()
            .map(|member| {
                (member.generation, member.owned.iter().filter_map(|it| group.part(it)).collect())
            })
            .collect();
        let (owned, disputed) = resolve_claims(&claims);
        let previous = older_claims(&claims);
        Self {
            counts: group.topics.iter().map(|(_, count)| *count).collect(),
            subscriptions,
            owned,
            disputed,
            previous,
        }
    }

    /// The partitions that move away from a member with a valid claim, and the disputed ones.
    fn transferring(&self, parts: &[Vec<Part>]) -> SortedSet<Part> {
        let by_part = |parts: &[Vec<Part>]| -> SortedMap<Part, MemberIndex> {
            parts
                .iter()
                .enumerate()
                .flat_map(|(member_index, parts)| {
                    parts.iter().map(move |part| (*part, member_index))
                })
                .collect()
        };
        let (owners, mut moves) = (by_part(&self.owned), by_part(parts));
        moves.retain(|part, to| {
            owners.get(part).map_or(self.disputed.contains(part), |owner| *owner != *to)
        });
        moves.into_keys().collect()
    }

    /// Every partition, in order.
    pub(super) fn all_parts(&self) -> impl Iterator<Item = Part> + '_ {
        self.counts
            .iter()
            .enumerate()
            .flat_map(|(topic, count)| (0..*count).map(move |number| (topic, number)))
    }
}

/// Gives each partition to the newest generation that claims it. Two claims of one generation
/// cancel each other.
fn resolve_claims(claims: &[(i32, Vec<Part>)]) -> (Vec<Vec<Part>>, SortedSet<Part>) {
    let mut owner: SortedMap<Part, MemberIndex> = SortedMap::new();
    let mut owned: Vec<Vec<Part>> = vec![Vec::new(); claims.len()];
    let mut disputed = SortedSet::new();
    for (member_index, (generation, parts)) in claims.iter().enumerate() {
        for part in parts {
            let Some(other) = owner.insert(*part, member_index) else {
                owned[member_index].push(*part);
                continue;
            };
            if other == member_index {
                continue;
            }
            let others = claims[other].0;
            if guard!(OwnedOfOldGeneration, *generation < others) {
                probe!("sticky: the claim of a newer generation wins");
                owner.insert(*part, other);
                continue;
            }
            owned[other].retain(|theirs| theirs != part);
            if *generation == others {
                disputed.insert(*part);
            } else {
                owned[member_index].push(*part);
            }
        }
    }
    (owned, disputed)
}

/// For each partition, the member with its newest claim from before the group's newest generation.
fn older_claims(claims: &[(i32, Vec<Part>)]) -> SortedMap<Part, MemberIndex> {
    let newest = claims.iter().map(|(generation, _)| *generation).max().unwrap_or(-1);
    let mut older: SortedMap<Part, (i32, MemberIndex)> = SortedMap::new();
    for (member_index, (generation, parts)) in
        claims.iter().enumerate().filter(|(_, (generation, _))| *generation < newest)
    {
        for part in parts {
            let seen = older.entry(*part).or_insert((*generation, member_index));
            if *generation > seen.0 {
                *seen = (*generation, member_index);
            }
        }
    }
    older.into_iter().map(|(part, (_, member_index))| (part, member_index)).collect()
}

impl StickyAssignment {
    /// Removes the partitions that another member must revoke first. That member then rejoins, and
    /// the next rebalance assigns them (KIP-429).
    pub(super) fn withhold_moves(mut self) -> Assignment {
        for parts in self.assignment.values_mut() {
            parts.retain(|part| !self.transferring.contains(part));
        }
        self.assignment
    }
}
