//! The server-side assignors. They use the same algorithms as the client's assignors.

use super::member::{PartitionSet, Subscription};
use super::subscriptions::expand;
use crate::Topics;
use crate::groups::group::MemberId;
use klamm_protocol::assign::{Assignor as Algorithm, Member};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Uuid;
use klamm_protocol::topic::{Topic, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

/// A server-side assignor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Assignor {
    /// Balances the partition counts first, and then minimizes movement.
    Uniform,
    /// Gives each member a range of each topic, so that topics of the same size are split
    /// identically.
    Range,
}

impl Assignor {
    /// All assignors, in Kafka's order.
    pub(crate) const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// Its name on the wire and in `group.consumer.assignors`.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Looks up an assignor by name.
    #[must_use]
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Assigns all partitions of the existing subscribed topics. Each member is passed with its
    /// previous target.
    #[must_use]
    pub(crate) fn assign<'a>(
        self,
        members: impl IntoIterator<Item = (&'a MemberId, &'a Subscription, Option<&'a PartitionSet>)>,
        topics: &dyn Topics,
    ) -> BTreeMap<MemberId, PartitionSet> {
        let members: Vec<_> = members.into_iter().collect();
        let (names, indexes) = expand(members.iter().map(|(_, it, _)| *it), topics);
        let known = SubscribedTopics::of(names.iter().flatten().copied(), topics);
        let sets: Vec<BTreeSet<Topic>> = names.iter().map(|names| known.existing(names)).collect();
        let inputs = members
            .iter()
            .zip(indexes)
            .map(|((id, subscription, before), index)| {
                (id.to_string(), known.member(subscription, &sets[index], *before))
            })
            .collect();
        let algorithm = match self {
            // Balance takes priority over stickiness, even if subscriptions differ.
            Self::Uniform => Algorithm::Sticky,
            Self::Range => Algorithm::Range,
        };
        let mut found = algorithm.assign(&known.counts, &inputs);
        members
            .iter()
            .map(|(id, _, _)| {
                ((*id).clone(), known.parts(found.remove(&*id.0).unwrap_or_default()))
            })
            .collect()
    }
}

/// The subscribed topics that exist.
struct SubscribedTopics {
    counts: BTreeMap<Topic, u32>,
    ids: SortedMap<Topic, Uuid>,
    names: SortedMap<Uuid, Topic>,
}

impl SubscribedTopics {
    fn of<'a>(names: impl Iterator<Item = &'a str>, topics: &dyn Topics) -> Self {
        let mut known =
            Self { counts: BTreeMap::new(), ids: SortedMap::new(), names: SortedMap::new() };
        for name in names.collect::<SortedSet<_>>() {
            let Some((id, count)) = topics.by_name(name) else { continue };
            let topic = Topic::from(name);
            known.counts.insert(Topic::clone(&topic), u32::try_from(count).unwrap_or(0));
            known.ids.insert(Topic::clone(&topic), id);
            known.names.insert(id, topic);
        }
        known
    }

    fn existing(&self, names: &SortedSet<&str>) -> BTreeSet<Topic> {
        let found = names.iter().filter_map(|name| self.ids.get_key_value(*name));
        found.map(|(topic, _)| Topic::clone(topic)).collect()
    }

    fn member<'a>(
        &self,
        subscription: &Subscription,
        topics: &'a BTreeSet<Topic>,
        before: Option<&PartitionSet>,
    ) -> Member<&'a BTreeSet<Topic>> {
        // A deleted and recreated topic has a new id, so it has no previous owners.
        let previous = before
            .into_iter()
            .flatten()
            .filter_map(|(id, indexes)| self.names.get(id).map(|topic| (topic, indexes)));
        let part =
            |topic: &Topic, partition| TopicPartition { topic: Topic::clone(topic), partition };
        Member {
            topics,
            instance: subscription.instance.clone(),
            owned: previous
                .flat_map(|(topic, indexes)| indexes.iter().map(move |index| part(topic, *index)))
                .collect(),
            // All previous targets come from the same assignment, so no claim is older than
            // another.
            generation: 0,
        }
    }

    fn parts(&self, assigned: Vec<TopicPartition>) -> PartitionSet {
        let mut parts = PartitionSet::new();
        for TopicPartition { topic, partition } in assigned {
            parts.entry(self.ids[&topic]).or_default().insert(partition);
        }
        parts
    }
}

/// A hash that changes, with high probability, when one of these topics is created, deleted,
/// expanded or recreated: FNV-1a over their names, ids and partition counts, or 0 if none exists.
/// Kafka uses a different function, which is compatible because only changes of the hash matter.
#[must_use]
pub(in crate::groups) fn metadata_hash<'a>(
    names: impl IntoIterator<Item = &'a str>,
    topics: &dyn Topics,
) -> i64 {
    let names: SortedSet<&str> = names.into_iter().collect();
    let found: Vec<_> = names
        .into_iter()
        .filter_map(|name| topics.by_name(name).map(|topic| (name, topic)))
        .collect();
    if found.is_empty() {
        return 0;
    }
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for (name, (id, count)) in found {
        let length = u32::try_from(name.len()).unwrap_or(u32::MAX).to_be_bytes();
        for byte in length.iter().chain(name.as_bytes()).chain(&id.0).chain(&count.to_be_bytes()) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash.cast_signed()
}
