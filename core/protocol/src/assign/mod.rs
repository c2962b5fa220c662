//! The partition assignors of the classic group protocol. They give the same results as those of
//! Kafka's consumer.
//!
//! Pure functions, called by the group leader once per generation. Racks (KIP-881) are ignored.
//! Where Kafka's result depends on the iteration order of a Java hash map, members and topics are
//! sorted by name.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use crate::topic::{Topic, TopicPartition};
use group::Group;

mod group;
mod ranges;
mod sticky;
mod sticky_equal;
mod sticky_mixed;
#[cfg(test)]
mod tests;

/// A member id, as assigned by the coordinator.
pub type MemberId = String;

/// The partitions of each member. Every member has an entry, which may be empty.
pub type Assignment = BTreeMap<MemberId, Vec<TopicPartition>>;

/// The assignors that a member can offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Assignor {
    /// Per topic, a contiguous range for each member.
    Range,
    /// All partitions distributed over the members in turn.
    RoundRobin,
    /// Balanced, with as few moves as possible. Members revoke all partitions before each
    /// rebalance.
    Sticky,
    /// Like `Sticky`, but members revoke only the partitions that move. A move takes two rebalances
    /// (KIP-429).
    CooperativeSticky,
}

impl Assignor {
    /// Every assignor.
    pub const ALL: [Self; 4] =
        [Self::Range, Self::RoundRobin, Self::Sticky, Self::CooperativeSticky];

    /// Its name on the wire and in `partition.assignment.strategy`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::Sticky => "sticky",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// The assignor with this protocol name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Whether members keep their partitions during a rebalance.
    #[must_use]
    pub fn is_cooperative(self) -> bool {
        self == Self::CooperativeSticky
    }

    /// Assigns the partitions of `topics` (name and count) to `members`. Topics without subscribers
    /// are omitted.
    #[must_use]
    pub fn assign<Topics: Borrow<BTreeSet<Topic>>>(
        self,
        topics: &BTreeMap<Topic, u32>,
        members: &BTreeMap<MemberId, Member<Topics>>,
    ) -> Assignment {
        if members.is_empty() {
            return Assignment::new();
        }
        let group = Group::new(topics, members);
        match self {
            Self::Range => ranges::range(&group),
            Self::RoundRobin => ranges::round_robin(&group),
            Self::Sticky => sticky::assign(&group).assignment,
            Self::CooperativeSticky => sticky::assign(&group).withhold_moves(),
        }
    }
}

/// A member's subscription, as input to an assignor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member<Topics = BTreeSet<Topic>> {
    /// The subscribed topics. A set that several members refer to is read only once.
    pub topics: Topics,
    /// Its `group.instance.id`, if it is a static member.
    pub instance: Option<String>,
    /// The partitions that the member claims to have owned in `generation`. Only the sticky
    /// assignors use this.
    pub owned: Vec<TopicPartition>,
    /// The generation of `owned`; −1 if it has none. The newest claim to a partition wins.
    pub generation: i32,
}
