//! The client side of the protocol as sans-IO state machines: producer, consumer and share consumer.
//!
//! They use no sockets, clocks or tasks, so the same code runs in the command line tools, the simulator and the consistency tester.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::id::{Offset, PartitionIndex};

pub mod assign;
mod cluster;
pub mod consumer;
#[cfg(test)]
mod fake;
pub mod io;
mod links;
mod machine;
mod metadata;
pub mod partitioner;
pub mod producer;
pub mod share;
mod versions;

pub use machine::{Effect, Input};

/// A topic's name, cheap to share.
pub type Topic = Arc<str>;

/// One partition of one topic. Ordered by topic, then by number, as Kafka orders them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Topic,
    /// The partition's number within it.
    pub partition: PartitionIndex,
}

impl TopicPartition {
    /// Partition `partition` of `topic`.
    pub fn new(topic: impl Into<Topic>, partition: i32) -> Self {
        Self { topic: topic.into(), partition: PartitionIndex(partition) }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// How far a group member has read, to be committed in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffsets {
    /// `group.id`
    pub group: String,
    /// The member's id. It is empty for a consumer that chooses its own partitions.
    pub member: String,
    /// `group.instance.id`
    pub instance: Option<String>,
    /// The generation or member epoch in which the records were read, or -1. The commit fails if another member may have read them since (KIP-447).
    pub generation: i32,
    /// The next offset to read in each partition.
    pub offsets: BTreeMap<TopicPartition, Offset>,
}
