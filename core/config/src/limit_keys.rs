//! The keys of the limits on client state, and how their defaults scale with memory.
//!
//! The table of keys has the defaults of a node with 1 GiB, of which half is for buffers and half
//! for this state. A larger node needs no more buffers, so the defaults grow in proportion to the
//! rest of its memory.

/// The key with which an operator states the node's memory.
pub const MEMORY: &str = "node.memory.bytes";

/// The memory that the table of keys assumes.
pub(super) const BASE_MEMORY: i64 = 1 << 30;
/// For requests, responses, recent batches and the cleaner.
const BUFFER_MEMORY: i64 = 512 << 20;

/// A limit on the state of clients. It prevents only growth: state above it is still loaded and
/// served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Estimated memory of all groups.
    GroupCoordinatorBytes,
    /// The number of groups.
    Groups,
    /// Estimated memory of one group's members, or of its offsets.
    GroupBytes,
    /// The partitions of the cluster.
    Partitions,
    /// Pairs of a producer id and a local replica that it has written to.
    BrokerProducers,
    /// The producer ids of one partition.
    PartitionProducers,
    /// Pairs of an aborted transaction and a local replica that has its records.
    AbortedTransactions,
    /// Estimated memory of all transactional ids.
    TransactionCoordinatorBytes,
}

impl Limit {
    /// In the order of declaration.
    pub(super) const ALL: [Self; 8] = [
        Self::GroupCoordinatorBytes,
        Self::Groups,
        Self::GroupBytes,
        Self::Partitions,
        Self::BrokerProducers,
        Self::PartitionProducers,
        Self::AbortedTransactions,
        Self::TransactionCoordinatorBytes,
    ];

    /// The broker property that sets it.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Self::GroupCoordinatorBytes => "group.coordinator.max.bytes",
            Self::Groups => "group.coordinator.max.groups",
            Self::GroupBytes => "group.max.bytes",
            Self::Partitions => "max.partitions",
            Self::BrokerProducers => "producer.id.max.per.broker",
            Self::PartitionProducers => "producer.id.max.per.partition",
            Self::AbortedTransactions => "transaction.aborted.max.per.broker",
            Self::TransactionCoordinatorBytes => "transaction.coordinator.max.bytes",
        }
    }

    pub(super) fn of_key(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|limit| limit.key() == name)
    }

    /// Its default on a node with `memory`. `base` is the default for `BASE_MEMORY`.
    pub(super) fn scale(self, base: i64, memory: i64) -> i64 {
        let (min, max) = match self {
            // The controller's memory says nothing about the brokers'.
            Self::Partitions => (base, base),
            // A classic group is one record, and one response.
            Self::GroupBytes => (base, 4 * base),
            Self::GroupCoordinatorBytes | Self::TransactionCoordinatorBytes => (1, i64::MAX),
            Self::Groups
            | Self::BrokerProducers
            | Self::PartitionProducers
            | Self::AbortedTransactions => (1, i32::MAX.into()),
        };
        let for_state = |memory: i64| i128::from(memory - BUFFER_MEMORY.min(memory / 2));
        i64::try_from(i128::from(base) * for_state(memory) / for_state(BASE_MEMORY))
            .unwrap_or(max)
            .clamp(min, max)
    }
}

/// Whether the property is a limit, or the memory that their defaults follow.
pub(super) fn is_key(name: &str) -> bool {
    name == MEMORY || Limit::of_key(name).is_some()
}
