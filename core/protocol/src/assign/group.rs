//! The input of the assignors, with indexes in place of names and each distinct subscription once.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use super::{Assignment, Member, MemberId};
use crate::collections::{SortedMap, SortedSet};
use crate::id::PartitionIndex;
use crate::topic::{Topic, TopicPartition};

/// A member's index in the order of ids.
pub(super) type MemberIndex = usize;

/// A partition as its topic's index in the order of names, and its number. Ordered as Kafka orders
/// partitions.
pub(super) type Part = (usize, u32);

pub(super) struct Group<'a> {
    /// The topics that have a subscriber, with their partition counts.
    pub(super) topics: Vec<(&'a Topic, u32)>,
    /// The topics of each distinct subscription. Two may differ only in topics that do not exist.
    pub(super) subscriptions: Vec<SortedSet<usize>>,
    pub(super) members: Vec<Subscriber<'a>>,
}

pub(super) struct Subscriber<'a> {
    pub(super) id: &'a MemberId,
    pub(super) instance: Option<&'a str>,
    /// An index into [`Group::subscriptions`].
    pub(super) subscription: usize,
    pub(super) owned: &'a [TopicPartition],
    pub(super) generation: i32,
}

impl<'a> Group<'a> {
    pub(super) fn new<Topics: Borrow<BTreeSet<Topic>>>(
        topics: &'a BTreeMap<Topic, u32>,
        members: &'a BTreeMap<MemberId, Member<Topics>>,
    ) -> Self {
        let mut distinct = Distinct::default();
        let subscriber = |(id, member): (&'a MemberId, &'a Member<Topics>)| Subscriber {
            id,
            instance: member.instance.as_deref(),
            subscription: distinct.index_of(member.topics.borrow()),
            owned: &member.owned,
            generation: member.generation,
        };
        let members = members.iter().map(subscriber).collect();
        let topics = topics
            .iter()
            .filter(|(topic, _)| distinct.sets.iter().any(|set| set.contains(*topic)))
            .map(|(topic, count)| (topic, *count))
            .collect();
        let group = Self { topics, subscriptions: Vec::new(), members };
        let indexes =
            |set: &&BTreeSet<Topic>| set.iter().filter_map(|name| group.position(name)).collect();
        Self { subscriptions: distinct.sets.iter().map(indexes).collect(), ..group }
    }

    fn position(&self, topic: &Topic) -> Option<usize> {
        self.topics.binary_search_by(|(name, _)| (*name).cmp(topic)).ok()
    }

    pub(super) fn topics_of(&self, member: MemberIndex) -> &SortedSet<usize> {
        &self.subscriptions[self.members[member].subscription]
    }

    /// `None` if the partition does not exist, or its topic has no subscriber.
    pub(super) fn part(&self, partition: &TopicPartition) -> Option<Part> {
        let topic = self.position(&partition.topic)?;
        let number = u32::try_from(partition.partition.0).ok()?;
        (number < self.topics[topic].1).then_some((topic, number))
    }

    pub(super) fn partition(&self, (topic, number): Part) -> TopicPartition {
        TopicPartition {
            topic: Topic::clone(self.topics[topic].0),
            partition: PartitionIndex(
                i32::try_from(number).expect("a partition number fits the wire's i32"),
            ),
        }
    }

    /// The assignment that gives each member its `parts`.
    pub(super) fn assignment(&self, parts: Vec<Vec<Part>>) -> Assignment {
        let named = |parts: Vec<Part>| parts.into_iter().map(|part| self.partition(part)).collect();
        self.members
            .iter()
            .map(|member| member.id.clone())
            .zip(parts.into_iter().map(named))
            .collect()
    }
}

/// Numbers sets of topics, so that equal ones have the same index.
#[derive(Default)]
struct Distinct<'a> {
    sets: Vec<&'a BTreeSet<Topic>>,
    by_content: SortedMap<&'a BTreeSet<Topic>, usize>,
    /// Saves comparing a shared set with itself. No result depends on the addresses.
    by_address: SortedMap<*const BTreeSet<Topic>, usize>,
}

impl<'a> Distinct<'a> {
    fn index_of(&mut self, set: &'a BTreeSet<Topic>) -> usize {
        *self.by_address.entry(set).or_insert_with(|| {
            *self.by_content.entry(set).or_insert_with(|| {
                self.sets.push(set);
                self.sets.len() - 1
            })
        })
    }
}
