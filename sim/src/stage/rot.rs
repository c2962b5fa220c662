//! Where a disk rots.

use crate::disk::Disk;
use crate::workload::compacted;
use bytes::Bytes;
use klamm_core::id::Offset;
use klamm_core::wire::batch::Batch;
use std::collections::BTreeMap;

/// Where the checksum stands in a batch.
const CRC_AT: u64 = 17;

/// Flips a bit of an old segment of a topic under test, or has so many reads of it go astray; says whether there was one. `below`: up to where the log in a
/// folder may be struck.
pub(crate) fn rot(disk: &Disk, pick: u64, misreads: u32, below: impl FnMut(&str) -> Offset) -> bool {
    let old = old_segments(disk, below);
    let Some((path, len)) = old.get((pick % old.len().max(1) as u64) as usize) else { return false };
    if misreads > 0 {
        disk.misdirect(path, misreads);
        return true;
    }
    let at = (pick >> 16) % len;
    let at = match batch_around(&disk.content(path).unwrap_or_default(), at) {
        // No checksum covers where a batch stands and in which epoch. Beside the gaps of a compacted log nobody can tell that it is wrong, in Kafka
        // neither: there rots what follows.
        Some(begins) if path.starts_with(compacted::TOPIC) => at.max(begins + CRC_AT),
        // Elsewhere those few bytes are the hardest to find out, and chance alone would seldom hit them.
        Some(begins) if pick >> 63 == 1 => begins + at % CRC_AT,
        Some(_) | None => at,
    };
    disk.rot(path, at);
    true
}

/// With their sizes. The newest three of a log are spared: what may lie behind the recovery point that survives a crash is cut as a torn tail, and nobody
/// can tell the two apart.
fn old_segments(disk: &Disk, mut below: impl FnMut(&str) -> Offset) -> Vec<(String, u64)> {
    let mut segments: BTreeMap<String, Vec<(String, u64)>> = BTreeMap::new();
    for (path, len) in disk.files() {
        if let Some((folder, _)) = path.split_once('/').filter(|(folder, name)| name.ends_with(".log") && !folder.starts_with("__")) {
            segments.entry(folder.to_owned()).or_default().push((path, len));
        }
    }
    for (folder, files) in &mut segments {
        let below = below(folder);
        let begins = |path: &str| path.rsplit('/').next().and_then(|name| name.strip_suffix(".log")?.parse().ok());
        let whole = files.iter().skip(1).take_while(|(path, _)| begins(path).is_some_and(|base| Offset(base) <= below)).count();
        files.truncate(whole.min(files.len().saturating_sub(3)));
    }
    segments.into_values().flatten().filter(|(_, len)| *len > 0).collect()
}

/// Where the batch begins that holds the byte `at`, if the segment can be read.
fn batch_around(log: &Bytes, at: u64) -> Option<u64> {
    let mut begins = 0;
    for batch in Batch::all(log).unwrap_or_default() {
        let ends = begins + u64::from(batch.header().bytes);
        if at < ends {
            return Some(begins);
        }
        begins = ends;
    }
    None
}
