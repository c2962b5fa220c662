//! One file's bytes: the durable ones, those that the running process sees, and the unsynced writes
//! between the two.

use super::sectors;
use crate::random::Random as _;
use klamm_protocol::rng::{self, Rng};
use rand::seq::SliceRandom as _;
use std::ops::Range;
use std::sync::Arc;

/// A write is torn at multiples of this.
pub(crate) const SECTOR: usize = 512;

/// A change of a file's bytes that is not durable yet.
#[derive(Clone, Debug)]
enum Change {
    Write { at: u64, bytes: Vec<u8> },
    SetLen(u64),
}

/// A file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inode {
    /// The name by which the running process finds it.
    pub(super) path: Option<Arc<str>>,
    durable: Vec<u8>,
    cached: Vec<u8>,
    /// Numbered in order.
    unsynced: Vec<(u64, Change)>,
    changes: u64,
    /// The position and mask of each flipped bit.
    rotten: Vec<(u64, u8)>,
    /// The same for the bits that were flipped while no process ran. They stay listed when they are
    /// overwritten, since a node may write back what it read.
    pub(super) corrupted_offline: Vec<(usize, u8)>,
    /// The remaining misdirected reads, if any were ever injected.
    pub(super) misreads: Option<u32>,
}

/// What a file lost in a crash.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lost {
    pub(super) writes: u64,
    pub(super) torn: u64,
}

fn apply(bytes: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Write { at, bytes: new } => {
            let at = *at as usize;
            bytes.resize(bytes.len().max(at), 0);
            let (over, beyond) = new.split_at(new.len().min(bytes.len() - at));
            bytes[at..at + over.len()].copy_from_slice(over);
            bytes.extend_from_slice(beyond);
        }
        Change::SetLen(len) => bytes.resize(*len as usize, 0),
    }
}

/// How many bytes of a torn `write` survive, given about `kept`. A file can end anywhere, but a
/// hole in it has whole sectors.
fn tear(write: Range<usize>, kept: usize, file: &[u8]) -> usize {
    let end = write.start + kept;
    if kept == 0
        || end >= write.end
        || file
            .get(end..write.end.min(file.len()))
            .is_none_or(|rest| rest.is_empty() || rest.iter().any(|byte| *byte != 0))
    {
        return kept;
    }
    let boundary = end - end % SECTOR;
    if boundary + SECTOR <= write.end {
        boundary - write.start
    } else {
        (boundary - SECTOR).saturating_sub(write.start)
    }
}

impl Inode {
    pub(super) fn size(&self) -> u64 {
        self.cached.len() as u64
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.cached
    }

    /// The bytes without the bits that have rotted.
    pub(crate) fn written_bytes(&self) -> Vec<u8> {
        let mut bytes = self.cached.clone();
        for (at, mask) in self.rotten.iter().filter(|(at, _)| *at < self.size()) {
            bytes[*at as usize] ^= mask;
        }
        bytes
    }

    pub(crate) fn synced_bytes(&self) -> &[u8] {
        &self.durable
    }

    /// Whether these bytes are at position `at` both with and without the unsynced writes. Bytes
    /// that have rotted are not compared.
    pub(crate) fn has_durably(&self, at: usize, bytes: &[u8]) -> bool {
        let has_rotted =
            |index: usize| self.rotten.iter().any(|(flipped, _)| *flipped == (at + index) as u64);
        let matches = |found: &[u8]| {
            found == bytes
                || (0..bytes.len()).all(|index| found[index] == bytes[index] || has_rotted(index))
        };
        [&self.durable, &self.cached]
            .into_iter()
            .all(|file| file.get(at..at + bytes.len()).is_some_and(matches))
    }

    /// Whether a read of it may have returned another sector.
    pub(crate) fn is_misdirected(&self) -> bool {
        self.misreads.is_some()
    }

    /// Whether a fault has flipped a bit in it, or misdirected its reads.
    pub(crate) fn is_corrupted(&self) -> bool {
        self.is_misdirected() || self.has_flipped() || !self.corrupted_offline.is_empty()
    }

    /// Reads up to `len` bytes at `at`. A misdirected read starts one sector later, and returns
    /// zeros past the end of the file.
    pub(super) fn read(&mut self, at: u64, len: usize) -> Vec<u8> {
        let from = usize::try_from(at).unwrap_or(usize::MAX).min(self.cached.len());
        let to = from.saturating_add(len).min(self.cached.len());
        let Some(left) = self.misreads.as_mut().filter(|left| **left > 0) else {
            return self.cached[from..to].to_vec();
        };
        *left -= 1;
        (from..to).map(|at| self.cached.get(at + SECTOR).copied().unwrap_or(0)).collect()
    }

    pub(super) fn write(&mut self, at: u64, bytes: Vec<u8>) {
        let overwritten: Vec<_> = self
            .rotten
            .extract_if(.., |(flipped, _)| (at..at + bytes.len() as u64).contains(flipped))
            .collect();
        overwritten.into_iter().for_each(|(at, mask)| self.flip(at, mask));
        self.change(Change::Write { at, bytes });
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.rotten.retain(|(at, _)| *at < len);
        self.change(Change::SetLen(len));
    }

    fn change(&mut self, change: Change) {
        apply(&mut self.cached, &change);
        self.unsynced.push((self.changes, change));
        self.changes += 1;
    }

    /// The total number of changes. A sync that begins now covers all of them.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Bytes that a sync that begins now must write.
    pub(super) fn dirty(&self) -> u64 {
        let size = |(_, change): &(u64, Change)| match change {
            Change::Write { bytes, .. } => bytes.len() as u64,
            Change::SetLen(_) => 0,
        };
        self.unsynced.iter().map(size).sum()
    }

    /// Completes a sync that covered the first `count` changes. If it `failed`, they stay readable
    /// but never become durable.
    pub(super) fn synced(&mut self, count: u64, failed: bool) {
        let covered = self.unsynced.partition_point(|(number, _)| *number < count);
        for (_, change) in self.unsynced.drain(..covered) {
            if !failed {
                apply(&mut self.durable, &change);
            }
        }
    }

    /// Simulates a power loss: keeps the durable bytes and a random part of the unsynced changes.
    pub(super) fn crash(&mut self, make_rng: impl FnOnce() -> Rng) -> Lost {
        let changes: Vec<Change> = self.unsynced.drain(..).map(|(_, change)| change).collect();
        let mut lost = Lost::default();
        if !changes.is_empty() {
            let rng = &mut make_rng();
            // A separate stream, so that this choice does not shift the draws of
            // `keep_some_writes`.
            let by_sector = &mut rng::stream(rng.clone().random(), "sectors");
            lost = if by_sector.random_ratio(1, 3) {
                self.keep_some_sectors(&changes, by_sector)
            } else {
                self.keep_some_writes(changes, rng)
            };
        }
        self.cached.clone_from(&self.durable);
        lost
    }

    /// Keeps a prefix of the changes: whole up to its last `SetLen`, and after that only some
    /// sectors of each write.
    fn keep_some_sectors(&mut self, changes: &[Change], rng: &mut Rng) -> Lost {
        let begun = &changes[..rng.random_range(1..=changes.len())];
        let (whole, rest) = begun.split_at(
            begun
                .iter()
                .rposition(|change| matches!(change, Change::SetLen(_)))
                .map_or(0, |last| last + 1),
        );
        whole.iter().for_each(|change| apply(&mut self.durable, change));
        let writes = rest.iter().filter_map(|change| match change {
            Change::Write { at, bytes } => Some((*at as usize, &bytes[..])),
            Change::SetLen(_) => None,
        });
        let old_len = self.durable.len();
        let mut torn = sectors::write_some(&mut self.durable, &writes.collect::<Vec<_>>(), rng);
        // The length follows the writeback in steps.
        let len = rng.random_range(old_len..=self.durable.len()).next_multiple_of(SECTOR);
        if len < self.durable.len() && rng.random_ratio(1, 4) {
            self.durable.truncate(len);
            torn = torn.max(1);
        }
        Lost { writes: (changes.len() - begun.len()) as u64, torn }
    }

    fn keep_some_writes(&mut self, mut changes: Vec<Change>, rng: &mut Rng) -> Lost {
        let mut lost = Lost::default();
        // A quarter of the crashes keep the order, as a disk without a cache would.
        if rng.random_ratio(3, 4) {
            changes.shuffle(rng);
        }
        let all = changes.len();
        changes.truncate(rng.random_range(0..=all));
        lost.writes = (all - changes.len()) as u64;
        let mut last = changes.pop();
        changes.iter().for_each(|change| apply(&mut self.durable, change));
        if let Some(Change::Write { at, bytes }) = &mut last
            && rng.random_bool(0.5)
        {
            let kept = rng.random_range(0..=bytes.len().div_ceil(SECTOR)) * SECTOR;
            let kept = tear(*at as usize..*at as usize + bytes.len(), kept, &self.durable);
            lost.torn += u64::from(kept < bytes.len());
            bytes.truncate(kept);
        }
        if let Some(change) = &last {
            apply(&mut self.durable, change);
        }
        lost
    }

    /// Whether it still has a flipped bit or a pending misdirected read.
    pub(super) fn is_rotten(&self) -> bool {
        self.misreads > Some(0) || self.has_flipped()
    }

    pub(super) fn has_flipped(&self) -> bool {
        self.rotten.iter().any(|(at, _)| *at < self.size())
    }

    /// Changes and syncs the file from outside the process.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        change(&mut self.cached);
        self.durable.clone_from(&self.cached);
        self.unsynced.clear();
    }

    /// Flips one bit of the durable bytes.
    pub(super) fn rot(&mut self, at: u64, mask: u8) {
        if !self.rotten.contains(&(at, mask)) {
            self.rotten.push((at, mask));
            self.flip(at, mask);
        }
    }

    /// Undoes bit rot and misdirected reads. Returns whether there were any.
    pub(super) fn restore(&mut self) -> bool {
        let was_rotten = self.misreads.take().is_some() || self.is_rotten();
        std::mem::take(&mut self.rotten).into_iter().for_each(|(at, mask)| self.flip(at, mask));
        was_rotten
    }

    /// A batch that is durable in the journal can still be an unsynced write of its segment.
    fn flip(&mut self, at: u64, mask: u8) {
        let writes = self.unsynced.iter_mut().filter_map(|(_, change)| match change {
            Change::Write { at: start, bytes } => Some((bytes, at.checked_sub(*start)?)),
            Change::SetLen(_) => None,
        });
        for (bytes, at) in writes.chain([(&mut self.durable, at), (&mut self.cached, at)]) {
            if let Some(byte) = bytes.get_mut(at as usize) {
                *byte ^= mask;
            }
        }
    }
}

#[test]
fn a_bit_that_flips_before_a_sync_is_still_flipped_after_a_power_loss() {
    let mut inode = Inode::default();
    inode.write(1, vec![1, 1]);
    inode.rot(2, 4);
    inode.synced(inode.changes(), false);
    inode.crash(|| unreachable!("all is synced"));
    assert_eq!([inode.bytes().to_vec(), inode.written_bytes()], [[0, 1, 5], [0, 1, 1]]);
}
