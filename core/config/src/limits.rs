//! Limits on the state that clients can make a node hold. Kafka has no keys for these.
//!
//! The table of keys has the defaults of a node with 1 GiB, of which half is for buffers and half
//! for this state. A larger node needs no more buffers, so the defaults grow in proportion to the
//! rest of its memory.

use super::{Key, Layers, Properties, Value, broker};

/// The key with which an operator states the node's memory.
pub const MEMORY: &str = "node.memory.bytes";
/// An entry of [`BrokerConfig::fixed`](super::BrokerConfig::fixed) with the memory that is
/// available to the process. It is the default of [`MEMORY`].
pub const DETECTED_MEMORY: &str = "klamm.detected.memory.bytes";

/// The memory that the table of keys assumes.
const BASE_MEMORY: i64 = 1 << 30;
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
    const ALL: [Self; 8] = [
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

    fn of_key(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|limit| limit.key() == name)
    }

    /// Its default on a node with `memory`. `base` is the default for `BASE_MEMORY`.
    fn scale(self, base: i64, memory: i64) -> i64 {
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

/// How much of a limit is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The limit.
    pub limit: Limit,
    /// In the limit's unit. For a limit on one group or partition, that of the largest.
    pub used: usize,
    /// The usage at which new clients are rejected.
    pub capacity: usize,
}

/// The limits that are in effect on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    memory: usize,
    values: [usize; Limit::ALL.len()],
    producer_expiration_ms: i64,
}

impl Limits {
    /// From the dynamic and static properties.
    #[must_use]
    pub fn new(layers: Layers<'_>) -> Self {
        let size = |name| usize::try_from(number(layers, name)).unwrap_or(usize::MAX);
        Self {
            memory: size(MEMORY),
            values: Limit::ALL.map(|limit| size(limit.key())),
            producer_expiration_ms: number(layers, "producer.id.expiration.ms"),
        }
    }

    /// From the static properties, until the metadata is loaded.
    pub fn of(fixed: &Properties) -> Self {
        Self::new(Layers { broker: &Properties::new(), cluster: &Properties::new(), fixed })
    }

    /// The memory that the defaults follow.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// How long an idle producer id counts towards the limits.
    #[must_use]
    pub fn producer_expiration_ms(&self) -> i64 {
        self.producer_expiration_ms
    }

    /// The value of a limit's key.
    #[must_use]
    pub fn get(&self, limit: Limit) -> usize {
        self.values[limit as usize]
    }

    /// Relates an amount to a limit.
    #[must_use]
    pub fn usage(&self, limit: Limit, used: usize) -> Usage {
        let is_shared =
            matches!(limit, Limit::GroupCoordinatorBytes | Limit::TransactionCoordinatorBytes);
        Usage {
            limit,
            used,
            capacity: if is_shared { share_of_new(self.get(limit)) } else { self.get(limit) },
        }
    }
}

/// New groups and transactional ids leave a quarter of a coordinator's memory for the existing ones
/// to grow.
pub fn share_of_new(bytes: usize) -> usize {
    bytes - bytes / 4
}

/// Whether the property is a limit, or the memory that their defaults follow.
pub(super) fn is_key(name: &str) -> bool {
    name == MEMORY || Limit::of_key(name).is_some()
}

/// The default of a key, if it depends on the node's memory.
pub(super) fn default_of(key: &Key, layers: Layers<'_>) -> Option<String> {
    if key.name == MEMORY {
        let detected = layers.fixed.get(DETECTED_MEMORY).and_then(|text| text.parse().ok());
        return Some(detected.unwrap_or(BASE_MEMORY).max(1).to_string());
    }
    let (limit, Value::Number(base)) = (Limit::of_key(key.name)?, key.default_value()?) else {
        return None;
    };
    Some(limit.scale(base, number(layers, MEMORY)).to_string())
}

fn number(layers: Layers<'_>, name: &str) -> i64 {
    broker::key(name)
        .and_then(|key| layers.of(key).0?.parse().ok())
        .expect("the key is a number with a default")
}
