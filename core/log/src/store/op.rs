//! The operations of the store, and their results.

use super::{Cleaned, FoundTime, Located, StoreFault};
use crate::log::Recovered;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;

pub use crate::log::store_op::StoreOp;

/// The result of an operation.
pub type Outcome = Result<Stored, StoreFault>;

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stored {
    /// `Create`, `Delete`, `Roll`, `Discard`, `Save`, `Remove`: no further result.
    Done,
    /// A producer snapshot was skipped. That of a later segment, at or below the log start offset,
    /// is queued after it, so its own segment is about to be deleted.
    Superseded,
    /// `Append`: written up to here, readable.
    Appended {
        /// The written end.
        end: Offset,
    },
    /// `Sync`: survives power loss up to here.
    Synced {
        /// The synced end.
        end: Offset,
    },
    /// `Truncate`, `Restart`, `Reopen`: the log as it is now.
    Reopened(Box<Recovered>),
    /// `Clean`
    Cleaned(Box<Cleaned>),
    /// `Locate`: `None` if there is nothing between `from` and `until`.
    Located(Option<Located>),
    /// `Load`: batches in order.
    Loaded(Vec<Batch>),
    /// `FindTime`: `None` if no record is that recent.
    Found(Option<FoundTime>),
    /// `Read`
    Read {
        /// How long the file is.
        size: u64,
        /// The bytes read, which are empty at or after the end of the file.
        bytes: Bytes,
    },
    /// `Space`
    Space {
        /// All its bytes.
        total: u64,
        /// Free bytes.
        free: u64,
    },
}
