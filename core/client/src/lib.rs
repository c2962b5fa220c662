//! The client side of the protocol as sans-IO state machines: the producer, the consumer and the
//! share consumer, the decisions of the administrative commands, and the lag monitor.
//!
//! It never uses a socket, clock or task, so the same code runs in the commands, the simulator and
//! the consistency tests.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

use std::collections::BTreeMap;

use klamm_protocol::id::Offset;

pub mod admin;
mod cluster;
pub mod consumer;
#[cfg(test)]
mod fake;
pub mod io;
pub mod lag;
mod links;
mod machine;
mod metadata;
pub mod partitioner;
pub mod producer;
pub mod share;
mod versions;

pub use klamm_protocol::assign;
pub use klamm_protocol::topic::{Topic, TopicPartition};
pub use machine::{Effect, Input};

/// How far a group member has read, to be committed in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffsets {
    /// `group.id`
    pub group: String,
    /// The member's id. It is empty for a consumer that chooses its own partitions.
    pub member: String,
    /// `group.instance.id`
    pub instance: Option<String>,
    /// The generation or member epoch in which the records were read, or -1. The commit fails if
    /// another member may have read them since (KIP-447).
    pub generation: i32,
    /// The next offset to read in each partition.
    pub offsets: BTreeMap<TopicPartition, Offset>,
}
