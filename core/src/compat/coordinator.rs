//! The released decisions of the group coordinator.

use super::messages::Response;
use crate::coordinator::decision::Decision as Current;
use crate::coordinator::{Coordinator, Mark};
use crate::id::{Offset, PartitionIndex};
use crate::request::Token;
use crate::wire::batch::Batch;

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

impl Coordinator {
    /// The next thing to do; drain to `None` after each call.
    #[inline]
    pub fn poll(&mut self) -> Option<Decision> {
        Some(match self.poll_decision()? {
            Current::Reply { token, body } => Decision::Reply { token, body: Response::from_current(None, body) },
            Current::Append { partition, mark, batch } => Decision::Append { partition, mark, batch },
            Current::Load { partition, run, from, until } => Decision::Load { partition, run, from, until },
            Current::Warn(it) => Decision::Warn(it),
        })
    }
}
