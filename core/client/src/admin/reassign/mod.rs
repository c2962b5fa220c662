//! Plans partition reassignments: a rebalance, a change of the replication factor, or the draining
//! of brokers.

mod layout;
mod plan;
mod racks;
mod requests;

pub use layout::{Copies, Factor, Layout, Obstacle, POLL_INTERVAL, Review};
pub use plan::{Plan, Racks};
pub use requests::{Ongoing, Target, ongoing, start, submit};

use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;

/// A planned change of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub part: TopicPartition,
    /// Its replicas once a reassignment in progress is complete.
    pub from: Vec<BrokerId>,
    /// Its new replicas, the preferred leader first.
    pub to: Vec<BrokerId>,
}

impl Move {
    /// The brokers that must copy the partition.
    #[must_use]
    pub fn added(&self) -> Vec<BrokerId> {
        self.to.iter().copied().filter(|id| !self.from.contains(id)).collect()
    }
}
