//! Limits on the state that clients can make a node hold. Kafka has no keys for these.

use super::{Layers, keys};

pub use super::limit_keys::Limit;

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
        let size = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        Self {
            memory: size(layers.memory()),
            values: Limit::ALL.map(|limit| size(layers.get(limit.typed_key()))),
            producer_expiration_ms: layers.get(keys::PRODUCER_ID_EXPIRATION_MS).into(),
        }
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
