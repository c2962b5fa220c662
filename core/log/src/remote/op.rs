//! The operations on a bucket, and their results.
//!
//! The driver completes each operation once, within a bounded time, in any order. One that fails
//! may still take effect, even much later. A completed write is durable, and visible to every later
//! read and listing.

use super::Inspection;
use super::layout::SegmentName;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::scan;
use klamm_protocol::wire::work::Work;
use std::ops::Range;

/// One operation. Keys are relative to the bucket's URL, and their parts are separated by `/`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RemoteOp {
    /// Writes a whole object atomically.
    Put {
        /// The object.
        key: String,
        /// Its bytes, in pieces.
        content: Vec<Bytes>,
        /// Fails with [`RemoteFault::Exists`] instead of replacing an object.
        is_exclusive: bool,
    },
    /// Reads an object.
    Get {
        /// The object.
        key: String,
    },
    /// Reads parts of an object with one request. Each gets memory of its own.
    GetRanges {
        /// The object.
        key: String,
        /// At least one. Each starts where the one before it ends.
        ranges: Vec<Range<u64>>,
    },
    /// Reads a segment, and runs [`Inspection::of`] where it may take long.
    Inspect {
        /// The object.
        key: String,
        /// The last part of the key.
        name: SegmentName,
    },
    /// Lists the names of the objects and folders directly in a folder.
    List {
        /// The folder, which need not exist.
        dir: String,
    },
    /// Deletes objects, which need not exist.
    Delete {
        /// The objects.
        keys: Vec<String>,
    },
    /// Deletes everything below a folder.
    DeleteAll {
        /// The folder.
        dir: String,
    },
    /// Copies an object within the store.
    Copy {
        /// The original.
        from: String,
        /// The copy.
        to: String,
    },
    /// Runs [`find_time`] where it may take long. It needs no request to the store.
    FindTime {
        /// A downloaded batch.
        batch: Batch,
        /// The timestamp asked for.
        time: Timestamp,
        /// Only records from here on count.
        from: Offset,
    },
}

/// How an operation ended.
pub type RemoteOutcome = Result<RemoteReply, RemoteFault>;

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RemoteReply {
    /// `Put`, `Delete`, `DeleteAll`, `Copy`
    Done,
    /// `Get`
    Content(Bytes),
    /// `GetRanges`, one for each range. They are shorter if the object is.
    Ranges(Vec<Bytes>),
    /// `Inspect`, with the defect if there is one.
    Inspected(Result<Box<Inspection>, String>),
    /// `List`, in any order.
    Names(Vec<String>),
    /// `FindTime`
    Found(Option<(Offset, Timestamp)>),
}

impl RemoteReply {
    /// The result of a `Get`.
    #[must_use]
    pub fn into_content(self) -> Bytes {
        if let Self::Content(content) = self {
            content
        } else {
            unreachable!("a read was completed with {self:?}")
        }
    }

    /// The result of a `GetRanges`.
    pub fn into_ranges(self) -> Vec<Bytes> {
        if let Self::Ranges(ranges) = self {
            ranges
        } else {
            unreachable!("a read was completed with {self:?}")
        }
    }

    /// The result of an `Inspect`.
    ///
    /// # Errors
    /// The segment is corrupt.
    pub fn into_inspection(self) -> Result<Inspection, String> {
        if let Self::Inspected(found) = self {
            found.map(|it| *it)
        } else {
            unreachable!("an inspection was completed with {self:?}")
        }
    }

    /// The result of a `List`.
    #[must_use]
    pub fn into_names(self) -> Vec<String> {
        if let Self::Names(names) = self {
            names
        } else {
            unreachable!("a listing was completed with {self:?}")
        }
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RemoteFault {
    /// The object to read or copy does not exist.
    NotFound,
    /// The object of an exclusive `Put` exists.
    Exists,
    /// Any other cause, as one line without secrets.
    Failed(String),
}

impl std::fmt::Display for RemoteFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NotFound => "the object does not exist",
            Self::Exists => "the object already exists",
            Self::Failed(why) => why,
        })
    }
}

/// Finds the first record of a batch that is at or after both `from` and `time`. It decompresses
/// the batch.
///
/// # Errors
/// The records cannot be decoded.
pub fn find_time(batch: &Batch, time: Timestamp, from: Offset) -> RemoteOutcome {
    let found = scan::find_time(batch, time, from, &mut Work::unlimited())
        .expect("the budget is unlimited");
    found
        .map(RemoteReply::Found)
        .map_err(|why| RemoteFault::Failed(format!("the records cannot be decoded: {why}")))
}
