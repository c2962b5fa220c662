//! The store operations that a log issues, and the results that it handles. Exported by
//! [`crate::store`], which states their contract.

use super::SmallFile;
use super::clean::Terms;
use super::segments::Segment;
use bytes::Bytes;
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;

/// One operation. Names are relative to a log directory and never contain `..`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreOp {
    /// Makes the folder `name` (Kafka's `topic-partition`) with an empty segment at offset 0,
    /// durably.
    Create {
        /// Its handle from now on.
        log: LogId,
        /// Where.
        dir: DirId,
        /// `topic-partition`
        name: String,
        /// Goes to `partition.metadata`.
        topic: Uuid,
    },
    /// Durably removes the log: the folder is renamed at once and unlinked later. Regions that were
    /// located stay readable for a while.
    Delete {
        /// Which.
        log: LogId,
        /// The folder stays, under a name that ends in `-stray`: nobody knows whose it is.
        aside: bool,
    },
    /// Writes stamped batches behind the log's end.
    Append {
        /// Which.
        log: LogId,
        /// The base offset of the first batch: must be the log's end.
        at: Offset,
        /// In order, each beginning where the one before ended; later, where the leader's log has a
        /// gap.
        batches: Vec<Batch>,
    },
    /// Seals the active segment and begins the next at `at`. The sealed one is synced before the
    /// recovery point passes it.
    Roll {
        /// Which.
        log: LogId,
        /// The new segment's base offset: the log's end, or behind it, where compaction has taken
        /// away what stood between.
        at: Offset,
    },
    /// Makes all appends issued before durable.
    Sync {
        /// Which.
        log: LogId,
    },
    /// Cuts the log so that it ends at `to`, durably.
    Truncate {
        /// Which.
        log: LogId,
        /// The new end; if it lies inside of a batch, that batch goes whole.
        to: Offset,
    },
    /// Drops everything that the log holds, so that it begins and ends at `at`, durably: no record,
    /// no leader epoch, no producer. A log that is `Damaged` takes it as well, and is whole again;
    /// so does one that a full disk has closed. The files of the segments above `at` stay as
    /// [replaced segments](super::replaced).
    Restart {
        /// Which.
        log: LogId,
        /// Its only offset.
        at: Offset,
    },
    /// Moves the log start up, and unlinks the segments that end at or below `below`; never the
    /// active one.
    Discard {
        /// Which.
        log: LogId,
        /// The log start offset.
        start: Offset,
        /// At most `start`.
        below: Offset,
    },
    /// Reduces sealed segments to the newest record of each key, and joins small ones. Offsets
    /// stay. What is not known to be durable stays as it is.
    Clean {
        /// Which.
        log: LogId,
        /// From here on nothing was ever cleaned: the keys of what stands here tell what may go.
        dirty: Offset,
        /// Exclusive, the base offset of a segment: nothing at or above is looked at.
        until: Offset,
        /// What else decides.
        terms: Box<Terms>,
        /// The other replicas have compacted their logs up to here. Later tombstones and markers
        /// get no delete horizon yet.
        peers_cleaned: Offset,
    },
    /// Closes the log and recovers it from its files, as at start.
    Reopen {
        /// Which.
        log: LogId,
    },
    /// Finds and verifies the bytes of whole batches from the one that holds `from` up to `until`,
    /// within one segment.
    Locate {
        /// Which.
        log: LogId,
        /// An offset within the log.
        from: Offset,
        /// Exclusive: high watermark, last stable offset or log end.
        until: Offset,
        /// At most so many bytes, but one whole batch in any case.
        max_bytes: u32,
    },
    /// Reads and checks whole batches, from the one that holds `from`.
    Load {
        /// Which.
        log: LogId,
        /// An offset within the log.
        from: Offset,
        /// Exclusive.
        until: Offset,
        /// At most so many bytes, but one whole batch in any case.
        max_bytes: u32,
    },
    /// Finds the first record whose time is at or after `time`.
    FindTime {
        /// Which.
        log: LogId,
        /// The time asked for.
        time: Timestamp,
        /// The log start offset: only records from there on count.
        from: Offset,
        /// Exclusive: only records below count.
        until: Offset,
    },
    /// Replaces a small file, atomically and durably.
    Save {
        /// Where.
        dir: DirId,
        /// Relative path.
        name: String,
        /// The whole new content.
        bytes: Bytes,
    },
    /// Removes a small file, if it is there, or [replaced segments](super::replaced).
    Remove {
        /// Where.
        dir: DirId,
        /// Relative path.
        name: String,
    },
    /// Reads a part of a small file.
    Read {
        /// Where.
        dir: DirId,
        /// Relative path.
        name: String,
        /// The first byte.
        from: u64,
        /// At most so many bytes.
        max_bytes: u32,
    },
    /// How large the directory's file system is, and how many bytes of it are free.
    Space {
        /// Which.
        dir: DirId,
    },
}

/// What the store shall do: writes in order, and small files of the log's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ops {
    /// In this order.
    pub writes: Vec<StoreOp>,
    /// In any order.
    pub saves: Vec<SmallFile>,
}

/// A log that was cleaned.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cleaned {
    /// Below here no key has a newer record below here: what is dirty begins here now. Where it
    /// was, if the cleaning ended early.
    pub dirty: Offset,
    /// Exclusive: the base offset of the first segment that is as it was.
    pub until: Offset,
    /// The segments below that.
    pub segments: Vec<Segment>,
    /// Whether it has gaps now.
    pub has_gaps: bool,
    /// Bytes that were read and written.
    pub bytes: u64,
    /// Why it ended early; what was done stays done.
    pub fault: Option<StoreFault>,
}

/// How an operation ended badly.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreFault {
    /// The log directory is offline: this operation, everything outstanding there, and everything
    /// to come there fails.
    Offline {
        /// Which directory.
        dir: DirId,
        /// What happened, for the operator.
        why: String,
    },
    /// A bad batch below the recovery point: this log is offline, and nothing of it was cut.
    Damaged {
        /// Where the damage begins.
        at: Offset,
        /// What is wrong, for the operator.
        why: String,
    },
    /// The disk is full: what was half written was cut back. Appends and `Truncate` of this log
    /// fail until `Reopen`; one that could not be made is unknown.
    Full,
    /// An append of this log failed before; it wants `Reopen`.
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
