//! The operations of the store, and their results.

use super::{Cleaned, FoundTime, Located, StoreFault};
use crate::log::Recovered;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;

pub use crate::log::store_op::StoreOp;

/// How an operation ended.
pub type Outcome = Result<Stored, StoreFault>;

/// How an operation ended well.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stored {
    /// `Create`, `Delete`, `Roll`, `Discard`, `Save`, `Remove`: nothing more to say.
    Done,
    /// A producer snapshot was not saved: that of a later segment waits behind it, at or below the
    /// log's start, so that its own is about to go.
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
    /// `Locate`: `None` where nothing lies between `from` and `until`.
    Located(Option<Located>),
    /// `Load`: batches in order.
    Loaded(Vec<Batch>),
    /// `FindTime`: `None` where no record is that young.
    Found(Option<FoundTime>),
    /// `Read`
    Read {
        /// How long the file is.
        size: u64,
        /// Its bytes; none at or behind its end.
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
