//! What a coordinator asks the broker to do.

use super::Mark;
use klamm_protocol::Response;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::wire::batch::Batch;

/// Something to be done for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Send the answer.
    Reply {
        /// To whom.
        token: Token,
        /// What.
        body: Response,
    },
    /// Append to this partition of `__consumer_offsets`, then say `placed` with the end; or `lost`.
    Append {
        /// Which.
        partition: PartitionIndex,
        /// Comes back with `placed`.
        mark: Mark,
        /// What.
        batch: Batch,
    },
    /// Read some batches, then say `loaded`.
    Load {
        /// Of which partition.
        partition: PartitionIndex,
        /// Comes back with `loaded`.
        run: u64,
        /// From here.
        from: Offset,
        /// Exclusive.
        until: Offset,
    },
    /// The operator should read this.
    Warn(String),
}
