//! What a node finds of the files beside its logs when it starts: each of them can be made again from something else.

use crate::disk::Disk;
use crate::plan::current::Spoilt;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::snapshot;
use klamm_core::id::Offset;
use klamm_core::log::checkpoint::{self, HIGHS_FILE, STARTS_FILE};
use klamm_core::log::snapshot::{CHECKPOINT, SnapshotId};
use klamm_core::wire::batch::CRC_FROM;

/// How the names of those files end.
fn ending(what: Spoilt) -> &'static str {
    match what {
        Spoilt::Index => "index",
        Spoilt::Producers => ".snapshot",
        Spoilt::Epochs => "leader-epoch-checkpoint",
        Spoilt::Points => "recovery-point-offset-checkpoint",
        Spoilt::Highs => HIGHS_FILE,
        Spoilt::Metadata => CHECKPOINT,
    }
}

/// Related files in which bits flip too.
fn related(what: Spoilt) -> &'static [&'static str] {
    match what {
        Spoilt::Index => &[".layout.tmp"],
        Spoilt::Epochs => &["compaction-checkpoint"],
        Spoilt::Points => &[STARTS_FILE],
        Spoilt::Producers | Spoilt::Highs | Spoilt::Metadata => &[],
    }
}

/// Flips a bit in one file of that kind on these disks, or in each one; or makes it malformed, or removes it. Returns whether there was one.
pub(crate) fn spoil(disks: &[Disk], what: Spoilt, pick: u64) -> bool {
    let is_flipped = pick & 4 == 4 && what != Spoilt::Metadata;
    let is_hit = move |path: &str| path.ends_with(ending(what)) || (is_flipped && related(what).iter().any(|end| path.ends_with(end)));
    let of_disk = |disk: &Disk| disk.files().into_iter().filter(move |(path, len)| is_hit(path) && *len > 0);
    let mut files: Vec<(&Disk, String)> = disks.iter().flat_map(|disk| of_disk(disk).map(move |(path, _)| (disk, path))).collect();
    let (is_each, is_taken, at) = (pick & 1 == 1, pick & 2 == 2, (pick >> 32) as usize);
    if what == Spoilt::Metadata {
        let needed = needed_snapshot(&disks[0]).filter(|_| !disks[0].is_spoilt(STARTS_FILE));
        files.retain(|(_, path)| SnapshotId::of_file(path).zip(needed).is_some_and(|(id, needed)| id.end > needed));
    }
    if !is_each && !files.is_empty() {
        files = vec![files.swap_remove(usize::from((pick >> 16) as u16) % files.len())];
    }
    for (disk, path) in &files {
        match what {
            _ if is_flipped => {
                // Half of the time in the last entry, which decides most. The low bits keep a digit a digit.
                let len = disk.content(path).map_or(0, |bytes| bytes.len());
                disk.spoil_bit(path, len - 1 - at % if pick & 8 == 8 { len.min(12) } else { len }, (pick >> 4) % 3);
            }
            Spoilt::Index | Spoilt::Producers | Spoilt::Epochs | Spoilt::Points | Spoilt::Highs if is_taken => disk.take_away(path),
            Spoilt::Index => disk.edit(path, |bytes| bytes.truncate(bytes.len().saturating_sub(1))),
            Spoilt::Epochs | Spoilt::Points | Spoilt::Highs => {
                disk.edit(path, |bytes| bytes.iter_mut().take(1).for_each(|byte| *byte = b'?'))
            }
            Spoilt::Producers => disk.edit(path, |bytes| {
                let at = at % bytes.len().max(1);
                flip(bytes, at);
            }),
            Spoilt::Metadata => disk.edit(path, |bytes| flip(bytes, CRC_FROM + at % 40)),
        }
    }
    !files.is_empty()
}

/// Where the oldest whole snapshot ends that the metadata log reaches: nothing else tells what was before. `None` while the log is being begun anew.
fn needed_snapshot(disk: &Disk) -> Option<Offset> {
    let files = disk.files();
    let names = || files.iter().filter_map(|(path, _)| path.strip_prefix(METADATA_FOLDER)?.strip_prefix('/'));
    let first =
        names().find_map(|name| name.strip_suffix(".log")?.parse().ok()).filter(|_| !names().any(|name| name.ends_with(".anew")))?;
    let starts = disk.content(STARTS_FILE).and_then(|file| checkpoint::decode(&String::from_utf8_lossy(&file))).unwrap_or_default();
    let start = Offset(first).max(starts.get(METADATA_FOLDER).copied().unwrap_or_default());
    let is_whole = |path: &&String| disk.content(path).is_some_and(|bytes| snapshot::decode(&bytes).is_ok());
    let snapshots = files.iter().map(|(path, _)| path).filter(|path| path.ends_with(CHECKPOINT));
    let mut ends = snapshots.filter(is_whole).filter_map(|path| Some(SnapshotId::of_file(path)?.end));
    if start == Offset::ZERO { Some(start) } else { ends.find(|end| *end >= start) }
}

fn flip(bytes: &mut [u8], at: usize) {
    bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 0x10);
}
