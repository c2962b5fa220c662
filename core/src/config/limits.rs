//! Limits on the state that clients can make a node hold. Kafka has no keys for these.

use super::Properties;
use super::broker::number;

/// The configured limits. They refuse growth only: state that exceeds one is still loaded and served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// `group.coordinator.max.bytes`
    pub(crate) coordinator_bytes: usize,
    /// `group.coordinator.max.groups`
    pub(crate) groups: usize,
    /// `group.max.bytes`
    pub(crate) group_bytes: usize,
    /// `max.partitions`
    pub(crate) partitions: usize,
    /// `producer.id.max.per.broker`
    pub(crate) broker_producers: usize,
    /// `producer.id.max.per.partition`
    pub(crate) partition_producers: usize,
    /// `transaction.aborted.max.per.broker`
    pub(crate) broker_aborts: usize,
}

impl Limits {
    /// From validated properties; what they leave out has its default.
    pub(crate) fn of(fixed: &Properties) -> Self {
        let limit = |name| usize::try_from(number(fixed, name)).unwrap_or(usize::MAX);
        Self {
            coordinator_bytes: limit("group.coordinator.max.bytes"),
            groups: limit("group.coordinator.max.groups"),
            group_bytes: limit("group.max.bytes"),
            partitions: limit("max.partitions"),
            broker_producers: limit("producer.id.max.per.broker"),
            partition_producers: limit("producer.id.max.per.partition"),
            broker_aborts: limit("transaction.aborted.max.per.broker"),
        }
    }
}
