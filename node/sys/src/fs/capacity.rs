//! How much room a real file system has, in bytes and in inodes.

use super::Space;
use std::io;
use std::path::Path;

/// With fewer free inodes a file system counts as full, so that the rest is left for the metadata
/// log and the checkpoints.
const INODES_RESERVED: u64 = 64;
/// Stands for the size of a file system that reports none, such as ramfs. Only a failed write shows
/// that it is full.
const UNKNOWN_BYTES: u64 = 1 << 50;

/// A total of zero means that the file system has no fixed limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    bytes: Space,
    inodes: Space,
}

impl Capacity {
    pub(super) fn of(root: &Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(root)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Self {
            bytes: Space { total: bytes(stat.f_blocks), free: bytes(stat.f_bavail) },
            inodes: Space { total: stat.f_files, free: stat.f_favail },
        })
    }

    pub(super) fn lacks_inodes(self) -> bool {
        self.inodes.free < INODES_RESERVED.min(self.inodes.total / 8)
    }

    /// The bytes that can be used.
    pub(super) fn space(self) -> Space {
        let space = if self.bytes.total == 0 {
            Space { total: UNKNOWN_BYTES, free: UNKNOWN_BYTES }
        } else {
            self.bytes
        };
        if self.lacks_inodes() { Space { free: 0, ..space } } else { space }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_bytes(bytes: (u64, u64), inodes: (u64, u64)) -> u64 {
        Capacity {
            bytes: Space { total: bytes.0, free: bytes.1 },
            inodes: Space { total: inodes.0, free: inodes.1 },
        }
        .space()
        .free
    }

    #[test]
    fn a_file_system_without_free_inodes_is_full() {
        assert_eq!(free_bytes((900, 500), (10_000, 63)), 0);
        assert_eq!(free_bytes((900, 500), (10_000, 64)), 500);
        assert_eq!(free_bytes((900, 500), (100, 40)), 500, "a tiny one has a smaller reserve");
    }

    #[test]
    fn a_file_system_that_reports_no_limit_is_not_full() {
        assert_eq!(free_bytes((900, 500), (0, 0)), 500);
        assert_eq!(free_bytes((0, 0), (0, 0)), UNKNOWN_BYTES);
        assert_eq!(free_bytes((900, 0), (0, 0)), 0);
    }
}
