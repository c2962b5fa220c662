//! What a coordinator asks the broker to do.

use super::Mark;
use klamm_protocol::Response;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::wire::batch::Batch;

/// An action for the broker to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Send a response.
    Reply {
        /// Identifies the request.
        token: Token,
        /// The response.
        body: Response,
    },
    /// Append a batch to this partition of the coordinator's topic, then call `on_appended` with
    /// its end offset, or `unload` on failure.
    Append {
        /// The shard's partition.
        partition: PartitionIndex,
        /// Passed back to `on_appended`.
        mark: Mark,
        /// The records.
        batch: Batch,
    },
    /// Read some batches, then call `on_read`.
    Load {
        /// The shard's partition.
        partition: PartitionIndex,
        /// Passed back to `on_read`.
        run: u64,
        /// Inclusive.
        from: Offset,
        /// Exclusive.
        until: Offset,
    },
    /// Log a warning.
    Warn(String),
}
