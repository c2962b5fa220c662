//! The interface between the core and storage: operations, results and faults.
//!
//! The store's contract, which one test suite checks against both the real disk and the simulated
//! one:
//!
//! - Writes to one log (`Create`, `Append`, `Roll`, `Truncate`, `Restart`, `Discard`, `Delete`)
//!   complete in issue order. A completed append is readable.
//! - Syncs of one log complete in issue order, and each covers the appends issued before it. Synced
//!   data survives power loss. A sync in flight does not delay appends:
//!   `accepted ≥ written ≥ synced`.
//! - `Truncate`, `Restart` and `Discard` are barriers for writes. Reads (`Locate`, `Load`,
//!   `FindTime`) may overtake writes, and see at least what was complete when they were issued.
//! - `Locate` and `Load` return only batches whose checksums match. A region ends before a corrupt
//!   batch, and a read that begins there fails.
//! - After an append fails, every later append to that log fails with the same fault, until
//!   `Reopen`.
//! - Compaction leaves offset gaps, through `Clean` or through an `Append` of batches with gaps. In
//!   any other log, a gap is corruption.
//! - `Clean` runs concurrently with other operations; truncating, discarding or closing the log
//!   aborts it. Each step atomically replaces old segments with new ones.
//! - A failed sync is never retried: the whole log directory goes offline, and all its outstanding
//!   operations fail.

pub mod op;

pub use crate::log::store_op::{Cleaned, StoreFault};
use klamm_protocol::id::{LeaderEpoch, Offset};
pub use klamm_protocol::region::{Checksum, Region};
use klamm_protocol::time::Timestamp;

/// Whole batches of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Located {
    /// Where they are.
    pub region: Region,
    /// The base offset of the first batch: at or below what was asked for.
    pub first: Offset,
    /// The offset after the last batch.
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
