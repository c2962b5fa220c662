//! References to segment files, which the store returns and responses carry in place of record
//! bytes.

use crate::id::{LogId, Offset};
use crc_fast::{CrcAlgorithm, Digest};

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
    /// The [`Checksum`] of the bytes that the store has verified. A sender that has to read them
    /// again compares it.
    pub checksum: u32,
}

/// A CRC-32C that is computed piece by piece.
#[derive(Clone, Copy, Debug)]
pub struct Checksum(Digest);

impl Default for Checksum {
    fn default() -> Self {
        Self(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }
}

impl Checksum {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of the bytes so far.
    #[must_use]
    pub fn value(&self) -> u32 {
        self.0.finalize() as u32
    }
}
