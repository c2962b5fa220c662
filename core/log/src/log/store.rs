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

use super::clean::CleanOptions;
use super::segments::Segment;
use super::{Recovered, SmallFile};
use bytes::Bytes;
use klamm_protocol::id::{DirId, LeaderEpoch, LogId, Offset, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;

pub use klamm_protocol::checksum::Checksum;
pub use klamm_protocol::region::Region;

/// One operation. Names are relative to a log directory and never contain `..`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreOp {
    /// Durably creates the folder `name` (Kafka's `topic-partition`) with an empty segment at
    /// offset 0.
    Create {
        /// Its handle from now on.
        log: LogId,
        /// The log directory.
        dir: DirId,
        /// `topic-partition`
        name: String,
        /// Written to `partition.metadata`.
        topic: Uuid,
    },
    /// Durably removes the log: the folder is renamed at once and unlinked later. Regions that were
    /// located stay readable for a while.
    Delete {
        /// The log.
        log: LogId,
        /// Keep the folder under a name that ends in `-stray`, because its owner is unknown.
        aside: bool,
    },
    /// Appends stamped batches at the log's end.
    Append {
        /// The log.
        log: LogId,
        /// The base offset of the first batch: must be the log's end.
        at: Offset,
        /// In order. Each starts where the previous one ended, or later if the leader's log has a
        /// gap.
        batches: Vec<Batch>,
    },
    /// Seals the active segment and begins the next at `at`. The sealed one is synced before the
    /// recovery point passes it.
    Roll {
        /// The log.
        log: LogId,
        /// The new segment's base offset: the log end offset, or a later one if compaction has
        /// removed the batches in between.
        at: Offset,
    },
    /// Makes all appends issued before durable.
    Sync {
        /// The log.
        log: LogId,
    },
    /// Durably truncates the log so that it ends at `to`.
    Truncate {
        /// The log.
        log: LogId,
        /// The new end offset. If it is inside a batch, that whole batch is removed.
        to: Offset,
    },
    /// Durably drops the log's records, leader epochs and producers, so that it starts and ends at
    /// `at`. This also works on a log that is `Damaged` or that a full disk has closed, and makes
    /// it usable again. The files of the segments above `at` stay as [replaced
    /// segments](super::replaced).
    Restart {
        /// The log.
        log: LogId,
        /// The new log start and end offset.
        at: Offset,
    },
    /// Moves the log start up, and unlinks the segments that end at or below `below`; never the
    /// active one.
    Discard {
        /// The log.
        log: LogId,
        /// The log start offset.
        start: Offset,
        /// At most `start`.
        below: Offset,
    },
    /// Compacts sealed segments to the newest record of each key, and merges small ones. Offsets
    /// are preserved. Data that is not known to be durable is left unchanged.
    Clean {
        /// The log.
        log: LogId,
        /// The first offset that was never compacted. The keys from here on determine what may be
        /// removed.
        dirty: Offset,
        /// The exclusive end, which is the base offset of a segment. Nothing at or above it is
        /// read.
        until: Offset,
        /// The other inputs to compaction.
        terms: Box<CleanOptions>,
        /// The other replicas have compacted their logs up to here. Later tombstones and markers
        /// get no delete horizon yet.
        peers_cleaned: Offset,
    },
    /// Closes the log and recovers it from its files, as at start.
    Reopen {
        /// The log.
        log: LogId,
    },
    /// Finds and verifies the bytes of whole batches from the one that holds `from` up to `until`,
    /// within one segment.
    Locate {
        /// The log.
        log: LogId,
        /// An offset within the log.
        from: Offset,
        /// Exclusive: high watermark, last stable offset or log end.
        until: Offset,
        /// The size limit. At least one whole batch is returned regardless.
        max_bytes: u32,
    },
    /// Reads and checks whole batches, from the one that holds `from`.
    Load {
        /// The log.
        log: LogId,
        /// An offset within the log.
        from: Offset,
        /// Exclusive.
        until: Offset,
        /// The size limit. At least one whole batch is returned regardless.
        max_bytes: u32,
    },
    /// Finds the first record whose time is at or after `time`.
    FindTime {
        /// The log.
        log: LogId,
        /// The target timestamp.
        time: Timestamp,
        /// The log start offset: only records from there on count.
        from: Offset,
        /// Exclusive: only records below count.
        until: Offset,
    },
    /// Replaces a small file, atomically and durably.
    Save {
        /// The log directory.
        dir: DirId,
        /// Relative path.
        name: String,
        /// The whole new content.
        bytes: Bytes,
    },
    /// Removes a small file, if it is there, or [replaced segments](super::replaced).
    Remove {
        /// The log directory.
        dir: DirId,
        /// Relative path.
        name: String,
    },
    /// Reads a part of a small file.
    Read {
        /// The log directory.
        dir: DirId,
        /// Relative path.
        name: String,
        /// The first byte.
        from: u64,
        /// The maximum number of bytes.
        max_bytes: u32,
    },
    /// How large the directory's file system is, and how many bytes of it are free.
    Space {
        /// The log directory.
        dir: DirId,
    },
}

/// Operations for the store: ordered writes, and small files in the log's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ops {
    /// In this order.
    pub writes: Vec<StoreOp>,
    /// In any order.
    pub saves: Vec<SmallFile>,
}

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

/// The result of a compaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cleaned {
    /// The new start of the dirty section: below it, each key has only its newest record. Unchanged
    /// if the compaction ended early.
    pub dirty: Offset,
    /// The exclusive end: the base offset of the first unchanged segment.
    pub until: Offset,
    /// The segments below that.
    pub segments: Vec<Segment>,
    /// Whether it has gaps now.
    pub has_gaps: bool,
    /// Bytes that were read and written.
    pub bytes: u64,
    /// Why it ended early. Completed steps remain in effect.
    pub fault: Option<StoreFault>,
}

/// Precedes the operating system's error in the reason of a [`StoreFault::Damaged`] whose bytes
/// could not be read, and may be intact.
pub const READ_ERROR: &str = "read error";

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreFault {
    /// The log directory is offline. This operation fails, as do all outstanding and future ones in
    /// that directory.
    Offline {
        /// Which directory.
        dir: DirId,
        /// What happened, for the operator.
        why: String,
    },
    /// A corrupt batch below the recovery point. This log is offline, and nothing was truncated.
    Damaged {
        /// Where the damage begins.
        at: Offset,
        /// What is wrong, for the operator.
        why: String,
    },
    /// The disk is full, and the partial write was truncated. Appends and `Truncate` on this log
    /// fail until `Reopen`. A log that could not be created does not exist.
    Full,
    /// An earlier append to this log failed. It needs `Reopen`.
    Closed,
    /// No such log (deleted meanwhile), an offset outside of it, or no such small file.
    Gone,
}

impl std::fmt::Display for StoreFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Offline { why, .. } => write!(f, "the log directory is offline: {why}"),
            Self::Damaged { at, why } => write!(f, "the log is corrupt at offset {at}: {why}"),
            Self::Full => f.write_str("the disk is full"),
            Self::Closed => f.write_str("an earlier append to the log failed"),
            Self::Gone => f.write_str("the log or file does not exist"),
        }
    }
}

impl StoreFault {
    /// Whether the log lacks nothing but [the producers of its deleted
    /// segments](super::producers::SNAPSHOTS_LOST).
    #[must_use]
    pub fn is_loss_of_snapshots(&self) -> bool {
        matches!(self, Self::Damaged { why, .. } if why == super::producers::SNAPSHOTS_LOST)
    }
}
