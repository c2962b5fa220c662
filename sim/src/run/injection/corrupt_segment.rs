//! Chooses where segments are corrupted.

use crate::check::corruption::Corruption;
use crate::plan::Fault;
use crate::random::Random as _;
use crate::world::disk::{Disk, SECTOR};
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::EPOCH_FILE;
use klamm_protocol::id::Offset;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_store::repair::CORRUPT;
use klamm_store::{BOUNDS_FILE, synced_ends};
use rand::seq::{IndexedRandom as _, IteratorRandom as _};

/// The position of the checksum in a batch.
const CRC_AT: u64 = 17;
/// The least significant bytes of the base offset and the leader epoch.
const LOW_BYTES: [u64; 2] = [7, 15];

/// Flips bits in synced batches, or misdirects a number of reads of a segment. `below` gives the
/// offset up to which the log in a folder has an intact copy elsewhere.
pub(crate) fn rot(
    disk: &Disk,
    pick: u64,
    misreads: u32,
    mut below: impl FnMut(&str) -> Offset,
) -> Vec<Corruption> {
    let logs = targets(disk, &mut below);
    let Some(first) = corrupt_one(disk, &logs, pick, misreads) else { return Vec::new() };
    let mut rng = rng::stream(pick, "false gaps");
    let mut all = Vec::new();
    if misreads == 0 {
        for log in &logs {
            all.extend(fake_gap(disk, log, &first.folder, &mut rng));
        }
    }
    all.push(first);
    if misreads == 0 && Fault::hits_recent_batches(pick) {
        let recent = corrupt_recent(disk, &all, below, &mut rng::stream(pick, "recent batches"));
        all.extend(recent);
    }
    all
}

/// In each other log, flips a bit of a batch that is synced, but whose durable bound would not
/// survive a power loss.
fn corrupt_recent(
    disk: &Disk,
    except: &[Corruption],
    mut below: impl FnMut(&str) -> Offset,
    rng: &mut Rng,
) -> Vec<Corruption> {
    // Without this file the next start counts as unclean, and the replica need not have its
    // records.
    let Some(bounds) = disk.synced_content(EPOCH_FILE).and(disk.content(BOUNDS_FILE)) else {
        return Vec::new();
    };
    let durable = synced_ends(&disk.synced_content(BOUNDS_FILE).unwrap_or_default());
    let corrupt = |(folder, end): (String, Offset)| {
        let offsets = durable.get(&folder).copied().unwrap_or_default()..end.min(below(&folder));
        let (path, segment) =
            disk.contents(&folder).into_iter().rfind(|(path, _)| path.ends_with(".log"))?;
        let headers = Batch::readable(&segment).0.into_iter().map(|batch| *batch.header());
        let placed = headers.scan(0, |next, header| {
            Some((std::mem::replace(next, *next + header.bytes as usize), header))
        });
        let recent = placed.filter(|(_, header)| {
            offsets.start <= header.base_offset && header.next_offset() <= offsets.end
        });
        let (position, header) = recent
            .filter(|(position, header)| !could_be_torn(&segment, *position, header))
            .choose(rng)?;
        // The leader epoch, and the base offset of a compacted log, are verified against files that
        // the power loss can take too.
        let first =
            if disk.content(&format!("{folder}/compaction-checkpoint")).is_some() { 8 } else { 0 };
        let until = if rng.random() { CRC_AT } else { header.bytes.into() };
        let at = rng.random_range(first..until);
        disk.rot_bit(
            &path,
            position as u64 + if (12..16).contains(&at) { at - 4 } else { at },
            rng.random_range(0..8),
        );
        Some(Corruption { folder, offsets: header.base_offset..header.next_offset() })
    };
    let logs = synced_ends(&bounds).into_iter().filter(|(folder, _)| {
        folder != METADATA_FOLDER && except.iter().all(|it| it.folder != *folder)
    });
    logs.filter_map(corrupt).collect()
}

/// Whether a sector that begins inside the batch is all zeros, as a power loss leaves an unwritten
/// one. No system could tell the two apart.
fn could_be_torn(segment: &[u8], position: usize, header: &BatchHeader) -> bool {
    let mut sectors =
        ((position + 1).next_multiple_of(SECTOR)..position + header.bytes as usize).step_by(SECTOR);
    sectors.any(|sector| segment[sector..].iter().take(SECTOR).all(|byte| *byte == 0))
}

fn corrupt_one(
    disk: &Disk,
    logs: &[Vec<(String, u64)>],
    pick: u64,
    misreads: u32,
) -> Option<Corruption> {
    let segments = logs.get((pick % logs.len().max(1) as u64) as usize)?;
    // Half of the time the newest segment, where corruption is hardest to tell from a torn write.
    let back =
        if pick >> 62 & 1 == 1 { 0 } else { usize::from((pick >> 8) as u8) % segments.len() };
    let (path, len) = &segments[segments.len() - 1 - back];
    let (folder, at) = (path.split_once('/')?.0.to_owned(), (pick >> 16) % len);
    let segment = disk.written_content(path)?;
    let (begins, header) = batch_around(&segment, if misreads > 0 { 0 } else { at })?;
    if misreads > 0 {
        disk.misdirect(path, misreads);
        return Some(Corruption { folder, offsets: header.base_offset..Offset(i64::MAX) });
    }
    let (at, bit) = match (pick >> 63, pick >> 61 & 1) {
        // A random position would rarely hit the bytes that no checksum covers, or their low bits,
        // which leave plausible values.
        (1, 1) => (begins + LOW_BYTES[(at % 2) as usize], (pick >> 56) % 2),
        (1, _) => (begins + at % CRC_AT, (pick >> 56) % 8),
        _ => (at, (pick >> 56) % 8),
    };
    disk.rot_bit(path, at, bit);
    Some(Corruption { folder, offsets: header.base_offset..header.next_offset() })
}

/// Raises a base offset in half of the compacted logs, where that looks like a gap. If possible the
/// batch stays in order, which is hardest to detect.
fn fake_gap(
    disk: &Disk,
    segments: &[(String, u64)],
    except: &str,
    rng: &mut Rng,
) -> Option<Corruption> {
    let (folder, _) = segments.first()?.0.split_once('/')?;
    let is_compacted = disk.content(&format!("{folder}/compaction-checkpoint")).is_some();
    if !is_compacted || folder == except || !rng.random::<bool>() {
        return None;
    }
    let (mut in_order, mut overlapping) = (Vec::new(), Vec::new());
    for (path, len) in segments {
        let mut position = 0;
        for pair in Batch::readable(&disk.written_content(path)?).0.windows(2) {
            let (header, next) = (pair[0].header(), pair[1].header());
            let bit = header.base_offset.0.trailing_ones();
            if position < *len && bit < 8 {
                let kind = if header.next_offset().plus(1 << bit) <= next.base_offset {
                    &mut in_order
                } else {
                    &mut overlapping
                };
                kind.push((path, position, bit, header.base_offset..header.next_offset()));
            }
            position += u64::from(header.bytes);
        }
    }
    let (path, position, bit, offsets) = in_order.choose(rng).or(overlapping.choose(rng))?.clone();
    disk.rot_bit(path, position + LOW_BYTES[0], bit.into());
    Some(Corruption { folder: folder.to_owned(), offsets })
}

/// For each log, the segments that may be corrupted, each with the length of the eligible part.
/// That part ends at the durable bound that would survive a power loss (docs/internals/adr/0008).
fn targets(disk: &Disk, mut below: impl FnMut(&str) -> Offset) -> Vec<Vec<(String, u64)>> {
    let synced = synced_ends(&disk.synced_content(BOUNDS_FILE).unwrap_or_default());
    let of_log = |(folder, end): (String, Offset)| {
        let end = end.min(below(&folder));
        let part = |(path, bytes): (String, Bytes)| {
            let (batches, _) = Batch::readable(&bytes);
            let headers =
                batches.iter().map(Batch::header).take_while(|header| header.next_offset() <= end);
            Some((path, headers.map(|header| u64::from(header.bytes)).sum()))
                .filter(|(_, len)| *len > 0)
        };
        disk.contents(&folder)
            .into_iter()
            .filter(|(path, _)| path.ends_with(".log"))
            .filter_map(part)
            .collect::<Vec<_>>()
    };
    synced.into_iter().map(of_log).filter(|segments| !segments.is_empty()).collect()
}

/// The operator deletes the segments that a node has set aside as corrupt.
pub(crate) fn delete_corrupt_files(disk: &Disk) {
    for (path, _) in disk.files().iter().filter(|(path, _)| path.ends_with(CORRUPT)) {
        disk.remove_externally(path);
    }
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
