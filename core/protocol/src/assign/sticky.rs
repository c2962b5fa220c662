//! Logic shared by both sticky assignors: resolving ownership claims, choosing the algorithm, and
//! withholding partitions that their previous owner has not yet revoked.

use crate::collections::{SortedMap, SortedSet};
use crate::{guard, probe};
use std::collections::BTreeMap;

use super::{
    Assignment, Member, MemberId, Topic, TopicPartition, partition, sticky_equal, sticky_mixed,
};

/// A member's index in the order of ids.
pub(super) type MemberIndex = usize;

/// A partition as its topic's index in the order of names, and its number. Ordered as Kafka orders
/// partitions.
pub(super) type Part = (usize, u32);

/// The input of an algorithm, with names replaced by indexes.
pub(super) struct Problem {
    /// The partition count of each topic that has a subscriber.
    pub(super) counts: Vec<u32>,
    /// The topics that each member subscribes to.
    pub(super) subscriptions: Vec<SortedSet<usize>>,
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
    /// The partitions that change owner, and their new owners.
    transferring: SortedMap<TopicPartition, MemberId>,
}

/// The result of an algorithm: each member's partitions, and those that change owner if it tracks
/// them.
pub(super) struct Solution {
    pub(super) parts: Vec<Vec<Part>>,
    pub(super) transferring: Option<SortedMap<Part, MemberIndex>>,
}

pub(super) fn assign(
    topics: &BTreeMap<Topic, u32>,
    members: &BTreeMap<MemberId, Member>,
) -> StickyAssignment {
    let subscribed: Vec<(&Topic, u32)> = topics
        .iter()
        .filter(|(topic, _)| members.values().any(|member| member.topics.contains(*topic)))
        .map(|(topic, count)| (topic, *count))
        .collect();
    let ids: Vec<&MemberId> = members.keys().collect();
    let problem = Problem::new(&subscribed, members);
    let solution = if have_same_subscriptions(members) {
        sticky_equal::solve(&problem)
    } else {
        sticky_mixed::solve(&problem)
    };
    let transferring =
        solution.transferring.unwrap_or_else(|| problem.transferring(&solution.parts));
    let name = |(topic, number): Part| partition(subscribed[topic].0, number);
    StickyAssignment {
        assignment: ids
            .iter()
            .zip(solution.parts)
            .map(|(id, parts)| ((*id).clone(), parts.into_iter().map(name).collect()))
            .collect(),
        transferring: transferring
            .into_iter()
            .map(|(part, to)| (name(part), ids[to].clone()))
            .collect(),
    }
}

fn have_same_subscriptions(members: &BTreeMap<MemberId, Member>) -> bool {
    let mut subscribed = members.values().map(|member| &member.topics);
    let first = subscribed.next();
    subscribed.all(|topics| Some(topics) == first)
}

impl Problem {
    fn new(subscribed: &[(&Topic, u32)], members: &BTreeMap<MemberId, Member>) -> Self {
        let position =
            |topic: &Topic| subscribed.binary_search_by(|(name, _)| (*name).cmp(topic)).ok();
        let subscriptions = members
            .values()
            .map(|member| member.topics.iter().filter_map(position).collect())
            .collect();
        let exists = |owned: &TopicPartition| {
            let topic = position(&owned.topic)?;
            let number = u32::try_from(owned.partition.0).ok()?;
            (number < subscribed[topic].1).then_some((topic, number))
        };
        let claims: Vec<(i32, Vec<Part>)> = members
            .values()
            .map(|member| (member.generation, member.owned.iter().filter_map(exists).collect()))
            .collect();
        let (owned, disputed) = resolve_claims(&claims);
        let previous = older_claims(&claims);
        Self {
            counts: subscribed.iter().map(|(_, count)| *count).collect(),
            subscriptions,
            owned,
            disputed,
            previous,
        }
    }

    /// The partitions that move away from a member with a valid claim, and the disputed ones.
    fn transferring(&self, parts: &[Vec<Part>]) -> SortedMap<Part, MemberIndex> {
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
        moves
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
        for (moved, to) in self.transferring {
            self.assignment
                .get_mut(&to)
                .expect("moves go to members")
                .retain(|part| *part != moved);
        }
        self.assignment
    }
}
