//! Allocates disk blocks beyond the end of a growing segment (docs/internals/adr/0026). The file's
//! length does not change.

use crate::syscalls;
use std::fs::File;
use std::os::fd::AsFd as _;

const MIB: u64 = 1 << 20;
/// Far above a directory's reserve, whose accounting counts only the appended bytes. Many segments
/// can take a step at the same time.
const MIN_FREE_BYTES: u64 = 1024 * MIB;

/// Call this before appending `len` bytes at `at`. It may wait for the disk.
pub(super) fn before_append(file: &File, at: u64, len: u64) {
    let (from, until) = (allocated_end(at), allocated_end(at + len));
    // The steps of a smaller file are no larger than an append.
    if at >= MIB && from < until {
        // Small appends allocate nothing, so the range up to `from` may be missing too.
        syscalls::preallocate(file.as_fd(), at, until - at, MIN_FREE_BYTES);
    }
}

/// How far a file of this size is allocated. Nothing frees the excess before the file is deleted,
/// so the steps are small beside the size. They grow to the 8 MiB that ext4 itself keeps
/// contiguous.
fn allocated_end(size: u64) -> u64 {
    let step = (size / 8).clamp(1, MIB).max((size / 64).min(8 * MIB));
    size.next_multiple_of(1 << step.ilog2())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_excess_is_limited() {
        for size in (0..40).flat_map(|bits| [(1 << bits) - 1, (1 << bits) + 1, (3 << bits) + 1]) {
            assert!(
                allocated_end(size) - size <= (size / 64).clamp(MIB, 8 * MIB).min(size / 8),
                "{size}"
            );
        }
    }

    #[test]
    fn a_segment_is_allocated_in_few_steps() {
        let mut ends: Vec<u64> = (0..=1024 * MIB).step_by(128 << 10).map(allocated_end).collect();
        assert!(ends.is_sorted());
        ends.dedup();
        assert!(ends.len() < 350, "{} steps", ends.len());
    }
}
