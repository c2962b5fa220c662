//! Where a disk rots.

use crate::check::corruption::Corruption;
use crate::random::Random as _;
use crate::world::disk::Disk;
use bytes::Bytes;
use klamm::store::repair::CORRUPT;
use klamm::store::{BOUNDS_FILE, synced_ends};
use klamm_core::id::Offset;
use klamm_core::rng::{self, Rng};
use klamm_core::wire::batch::{Batch, BatchHeader};
use rand::seq::IndexedRandom as _;

/// Where the checksum stands in a batch.
const CRC_AT: u64 = 17;
/// The least significant bytes of the base offset and the leader epoch.
const LOW_BYTES: [u64; 2] = [7, 15];

/// Flips bits of synced batches, or misdirects so many reads of a segment. `below` tells up to which offset the log in a folder has a good copy elsewhere.
pub(crate) fn rot(disk: &Disk, pick: u64, misreads: u32, below: impl FnMut(&str) -> Offset) -> Vec<Corruption> {
    let logs = targets(disk, below);
    let Some(first) = corrupt_one(disk, &logs, pick, misreads) else { return Vec::new() };
    let mut rng = rng::stream(pick, "false gaps");
    let mut all: Vec<_> = logs.iter().filter(|_| misreads == 0).filter_map(|log| feign_gap(disk, log, &first.folder, &mut rng)).collect();
    all.push(first);
    all
}

fn corrupt_one(disk: &Disk, logs: &[Vec<(String, u64)>], pick: u64, misreads: u32) -> Option<Corruption> {
    let segments = logs.get((pick % logs.len().max(1) as u64) as usize)?;
    // Half of the time the newest segment, where corruption is hardest to tell from a torn write.
    let back = if pick >> 62 & 1 == 1 { 0 } else { usize::from((pick >> 8) as u8) % segments.len() };
    let (path, len) = &segments[segments.len() - 1 - back];
    let (folder, at) = (path.split_once('/')?.0.to_owned(), (pick >> 16) % len);
    let segment = disk.written_content(path)?;
    let (begins, header) = batch_around(&segment, if misreads > 0 { 0 } else { at })?;
    if misreads > 0 {
        disk.misdirect(path, misreads);
        return Some(Corruption { folder, offsets: header.base_offset..Offset(i64::MAX) });
    }
    let (at, bit) = match (pick >> 63, pick >> 61 & 1) {
        // Chance alone would seldom hit the bytes that no checksum covers, or their low bits, which leave plausible values.
        (1, 1) => (begins + LOW_BYTES[(at % 2) as usize], (pick >> 56) % 2),
        (1, _) => (begins + at % CRC_AT, (pick >> 56) % 8),
        _ => (at, (pick >> 56) % 8),
    };
    disk.rot_bit(path, at, bit);
    Some(Corruption { folder, offsets: header.base_offset..header.next_offset() })
}

/// Raises a base offset in half of the compacted logs, where that looks like a gap. If possible the batch stays in order, which is hardest to detect.
fn feign_gap(disk: &Disk, segments: &[(String, u64)], except: &str, rng: &mut Rng) -> Option<Corruption> {
    let (folder, _) = segments.first()?.0.split_once('/')?;
    disk.content(&format!("{folder}/compaction-checkpoint")).filter(|_| folder != except && rng.random())?;
    let (mut in_order, mut overlapping) = (Vec::new(), Vec::new());
    for (path, len) in segments {
        let mut position = 0;
        for pair in Batch::readable(&disk.written_content(path)?).0.windows(2) {
            let (header, next) = (pair[0].header(), pair[1].header());
            let bit = header.base_offset.0.trailing_ones();
            if position < *len && bit < 8 {
                let kind = if header.next_offset().plus(1 << bit) <= next.base_offset { &mut in_order } else { &mut overlapping };
                kind.push((path, position, bit, header.base_offset..header.next_offset()));
            }
            position += u64::from(header.bytes);
        }
    }
    let (path, position, bit, offsets) = in_order.choose(rng).or(overlapping.choose(rng))?.clone();
    disk.rot_bit(path, position + LOW_BYTES[0], bit.into());
    Some(Corruption { folder: folder.to_owned(), offsets })
}

/// For each log, its segments that may be struck, with the length of the part that may be. That ends at the durable bound that would survive a power
/// loss (docs/adr/0008).
fn targets(disk: &Disk, mut below: impl FnMut(&str) -> Offset) -> Vec<Vec<(String, u64)>> {
    let synced = synced_ends(&disk.synced_content(BOUNDS_FILE).unwrap_or_default());
    let of_log = |(folder, end): (String, Offset)| {
        let end = end.min(below(&folder));
        let part = |(path, bytes): (String, Bytes)| {
            let (batches, _) = Batch::readable(&bytes);
            let headers = batches.iter().map(Batch::header).take_while(|header| header.next_offset() <= end);
            Some((path, headers.map(|header| u64::from(header.bytes)).sum())).filter(|(_, len)| *len > 0)
        };
        disk.contents(&folder).into_iter().filter(|(path, _)| path.ends_with(".log")).filter_map(part).collect::<Vec<_>>()
    };
    synced.into_iter().map(of_log).filter(|segments| !segments.is_empty()).collect()
}

/// The operator deletes the segments that a node has set aside as corrupt.
pub(crate) fn delete_corrupt_files(disk: &Disk) {
    disk.files().iter().filter(|(path, _)| path.ends_with(CORRUPT)).for_each(|(path, _)| disk.take_away(path));
}

/// The position and header of the batch that holds the byte `at`, if the segment can be read.
fn batch_around(log: &Bytes, at: u64) -> Option<(u64, BatchHeader)> {
    let mut begins = 0;
    for batch in Batch::readable(log).0 {
        let ends = begins + u64::from(batch.header().bytes);
        if at < ends {
            return Some((begins, *batch.header()));
        }
        begins = ends;
    }
    None
}
