//! The keys of the limits on client state, and how their defaults scale with memory.
//!
//! The table of keys has the defaults of a node with 1 GiB, of which half is for buffers and half
//! for this state. A larger node needs no more buffers, so the defaults grow in proportion to the
//! rest of its memory.

use super::keys;
use super::table::BrokerKey;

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
        self.typed_key().name
    }

    pub(super) fn typed_key(self) -> BrokerKey<i64> {
        match self {
            Self::GroupCoordinatorBytes => keys::GROUP_COORDINATOR_MAX_BYTES,
            Self::Groups => keys::GROUP_COORDINATOR_MAX_GROUPS.widen(),
            Self::GroupBytes => keys::GROUP_MAX_BYTES,
            Self::Partitions => keys::MAX_PARTITIONS.widen(),
            Self::BrokerProducers => keys::PRODUCER_ID_MAX_PER_BROKER.widen(),
            Self::PartitionProducers => keys::PRODUCER_ID_MAX_PER_PARTITION.widen(),
            Self::AbortedTransactions => keys::TRANSACTION_ABORTED_MAX_PER_BROKER.widen(),
            Self::TransactionCoordinatorBytes => keys::TRANSACTION_COORDINATOR_MAX_BYTES,
        }
    }

    pub(super) fn of_key(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|limit| limit.key() == name)
    }

    /// Its default on a node with `memory`.
    pub(super) fn default_for(self, memory: i64) -> i64 {
        let base = self.typed_key().default_value();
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
