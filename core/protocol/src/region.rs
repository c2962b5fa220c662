//! References to segment files, which the store returns and responses carry in place of record
//! bytes.

use crate::id::{LogId, Offset};

/// A byte range of a segment file. The sender looks up the file, and closes the connection if the
/// file is gone, too short or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Region {
    /// The log that the segment belongs to.
    pub log: LogId,
    /// The base offset of the segment.
    pub segment: Offset,
    /// Distinguishes the files that have had this name since the store was opened: compaction and
    /// truncation replace them.
    pub version: u32,
    /// The first byte in the segment's file.
    pub position: u64,
    /// The length in bytes.
    pub len: u32,
    /// The CRC-32C of the bytes that the store has verified. A sender that has to read them again
    /// compares it.
    pub checksum: u32,
}
