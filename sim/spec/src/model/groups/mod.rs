//! Groups and their offsets.

use super::Model;
use klamm_core::id::{PartitionIndex, ProducerId};

#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {}

impl Model {
    /// Applies a transaction marker to one partition of the offsets topic.
    pub(crate) fn complete_offsets(&mut self, _partition: PartitionIndex, _producer: ProducerId, _is_commit: bool) {}

    /// Applies the deletion of a topic to the groups.
    pub(crate) fn delete_topic_offsets(&mut self, _topic: &str) {}
}
