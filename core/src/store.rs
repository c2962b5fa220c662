//! The interface between the core and storage: operations, results and faults.
//!
//! The store's contract, which one test suite checks against both the real disk and the simulated one:
//!
//! - Writes to one log (`Create`, `Append`, `Roll`, `Truncate`, `Restart`, `Discard`, `Delete`) complete in issue order. A completed append
//!   is readable.
//! - Syncs of one log complete in issue order, and each covers the appends issued before it. Synced data survives power loss. A sync in
//!   flight does not delay appends: `accepted ≥ written ≥ synced`.
//! - `Truncate`, `Restart` and `Discard` are barriers for writes. Reads (`Locate`, `Load`, `FindTime`) may overtake writes, and see at
//!   least what was complete when they were issued.
//! - After an append fails, every later append to that log fails with the same fault, until `Reopen`.
//! - Compaction leaves offset gaps, through `Clean` or through an `Append` of batches with gaps. In any other log, a gap is corruption.
//! - `Clean` runs concurrently with other operations; truncating, discarding or closing the log aborts it. Each step atomically replaces
//!   old segments with new ones.
//! - A failed sync is never retried: the whole log directory goes offline, and all its outstanding operations fail.

use crate::id::{LeaderEpoch, Offset};
use crate::log::Recovered;
pub use crate::log::store_op::{Cleaned, StoreFault, StoreOp};
pub use crate::region::Region;
use crate::time::Timestamp;
use crate::wire::batch::Batch;
use bytes::Bytes;

/// How an operation ended well.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stored {
    /// `Create`, `Delete`, `Roll`, `Discard`, `Save`, `Remove`: nothing more to say.
    Done,
    /// A producer snapshot was not saved: that of a later segment waits behind it, at or below the log's start, so that its own is about to go.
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

/// Whole batches of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Located {
    /// Where they are.
    pub region: Region,
    /// The base offset of the first batch: at or below what was asked for.
    pub first: Offset,
    /// The offset behind the last batch.
    pub next: Offset,
}

/// A record found by its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FoundTime {
    /// Its offset.
    pub offset: Offset,
    /// Its time.
    pub time: Timestamp,
    /// The leader epoch of its batch.
    pub epoch: LeaderEpoch,
}
