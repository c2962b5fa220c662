//! Damages the files beside a node's logs before it starts (docs/simulation/fault-bounds.md).

use crate::check::corruption::ESSENTIAL_FILES;
use crate::plan::current::{Fault, Plan, Spoilt};
use crate::random::Random as _;
use crate::world::disk::Disk;
use klamm::store::{BOUNDS_FILE, MetaProperties};
use klamm_core::broker::EPOCH_FILE;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::snapshot;
use klamm_core::id::Offset;
use klamm_core::log::checkpoint::{self, HIGHS_FILE, STARTS_FILE};
use klamm_core::log::snapshot::{CHECKPOINT, SnapshotId};
use klamm_core::rng;
use klamm_core::wire::batch::{Batch, CRC_FROM};
use rand::seq::IteratorRandom as _;

const TOPIC_FILE: &str = "partition.metadata";
/// The state files that a node can start without.
const STATE_FILES: [&str; 6] = [EPOCH_FILE, BOUNDS_FILE, TOPIC_FILE, "directory-ids", "pending-moves", "scrub-position"];
/// These are restored from the durable bounds.
const BOUNDED_FILES: [&str; 3] = [STARTS_FILE, TOPIC_FILE, "compaction-checkpoint"];

/// What the other faults of a plan mean for one node. A file is spared only if one of them can destroy the other source of its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpoilBounds {
    /// Its segments are corrupted, and verified against the leader epoch checkpoints and the durable bounds.
    rots: bool,
    /// It can drop its metadata log and fetch it again.
    may_lose_metadata: bool,
}

impl SpoilBounds {
    pub(crate) fn of(plan: &Plan, node: u32) -> Self {
        let victims = || plan.faults.iter().filter_map(|(_, fault)| if let Fault::Rot { node, .. } = fault { Some(*node) } else { None });
        let rots = victims().any(|victim| victim == node);
        Self {
            rots,
            may_lose_metadata: if plan.controllers > 0 {
                node > plan.controllers
            } else {
                rots && victims().all(|victim| victim == node) && plan.quorum.is_none() && plan.nodes >= 3
            },
        }
    }

    fn spare(self, disk: &Disk, path: &str) -> bool {
        let is_bounded = |path: &str| BOUNDED_FILES.iter().any(|name| path.ends_with(name));
        match path {
            // Without its bound, a log with a torn write counts as corrupt, and it may be the only replica.
            BOUNDS_FILE if has_torn_log(disk) => true,
            BOUNDS_FILE => self.rots || disk.files().iter().any(|(path, _)| is_bounded(path) && disk.is_spoilt(path)),
            _ if is_bounded(path) => disk.is_spoilt(BOUNDS_FILE),
            _ => self.rots && path.ends_with(ending(Spoilt::Epochs)),
        }
    }
}

/// Whether a segment ends within a batch, or before the next one begins.
fn has_torn_log(disk: &Disk) -> bool {
    let mut previous: Option<(String, i64)> = None;
    disk.files().iter().filter_map(|(path, _)| Some((path, path.strip_suffix(".log")?.rsplit_once('/')?))).any(|(path, (folder, base))| {
        let (bytes, base) = (disk.content(path).unwrap_or_default(), base.parse().unwrap_or(-1));
        let batches = Batch::readable(&bytes).0;
        let is_whole = batches.iter().map(|batch| batch.header().bytes as usize).sum::<usize>() == bytes.len();
        let end = batches.last().map_or(base, |batch| batch.header().next_offset().0);
        !is_whole || previous.replace((folder.to_owned(), end)).is_some_and(|(of, end)| of == folder && end != base)
    })
}

/// Damages files of one kind. Half of the time it also damages a state file, and half of the time two indexes. Returns whether there was a file.
pub(crate) fn spoil(disks: &[Disk], what: Spoilt, pick: u64, bounds: SpoilBounds) -> bool {
    spoil_kind(disks, what, pick, bounds)
        | (pick & 0x100 != 0 && spoil_state_file(&disks[0], pick, bounds))
        | (pick & 0x80 != 0 && what != Spoilt::Index && !bounds.rots && spoil_last_entries(&disks[0], pick))
}

/// Flips a bit in the last entry of an offset index, and of a time index. Recovery reads these entries instead of the batches.
fn spoil_last_entries(disk: &Disk, pick: u64) -> bool {
    let mut rng = rng::stream(pick, "last index entries");
    let mut flip_one = |suffix: &str, entry_bytes: u64| {
        let indexes = disk.files().into_iter().filter(|(path, len)| path.ends_with(suffix) && *len >= entry_bytes && !disk.is_spoilt(path));
        let (path, len) = indexes.choose(&mut rng)?;
        disk.spoil_bit(&path, (len - rng.random_range(1..=entry_bytes)) as usize, rng.random_range(0..8));
        Some(())
    };
    flip_one(".index", 8).is_some() | flip_one(".timeindex", 12).is_some()
}

fn spoil_state_file(disk: &Disk, pick: u64, bounds: SpoilBounds) -> bool {
    let (files, at) = (disk.files(), (pick >> 32) as usize);
    let one_of_kind = |name: &&str| {
        let is_hit = |(path, len): &&(String, u64)| path.ends_with(name) && *len > 0 && !disk.is_spoilt(path) && !bounds.spare(disk, path);
        let all: Vec<_> = files.iter().filter(is_hit).collect();
        Some(all[at.checked_rem(all.len())?])
    };
    let candidates: Vec<_> = STATE_FILES.iter().chain(&ESSENTIAL_FILES).filter_map(one_of_kind).collect();
    let Some((path, len)) = usize::from((pick >> 9) as u8).checked_rem(candidates.len()).map(|at| candidates[at]) else { return false };
    // `meta.properties` ends with the directory id. A flip elsewhere in it may change nothing.
    let from_end = if path == MetaProperties::FILE { 2 + at % 21 } else { at % *len as usize };
    disk.spoil_bit(path, *len as usize - 1 - from_end, (pick >> 4) % 3);
    true
}

/// A node has exited with this message. If that names a corrupt state file, the operator restores the file. Returns whether it does.
pub(crate) fn restore_state_file(disk: &Disk, why: &str) -> bool {
    ESSENTIAL_FILES.into_iter().find(|path| why.contains(path) && disk.is_spoilt(path)).inspect(|path| disk.unspoil(path)).is_some()
}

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
fn spoil_kind(disks: &[Disk], what: Spoilt, pick: u64, bounds: SpoilBounds) -> bool {
    let is_flipped = pick & 4 == 4 && what != Spoilt::Metadata;
    let is_hit = move |path: &str| path.ends_with(ending(what)) || (is_flipped && related(what).iter().any(|end| path.ends_with(end)));
    let of_disk = |disk: &Disk| disk.files().into_iter().filter(move |(path, len)| is_hit(path) && *len > 0);
    let mut files: Vec<(&Disk, String)> = disks.iter().flat_map(|disk| of_disk(disk).map(move |(path, _)| (disk, path))).collect();
    let (is_each, is_taken, at) = (pick & 1 == 1, pick & 2 == 2, (pick >> 32) as usize);
    files.retain(|(disk, path)| !bounds.spare(disk, path));
    if what == Spoilt::Metadata {
        let needed = needed_snapshot(&disks[0]).filter(|_| !disks[0].is_spoilt(STARTS_FILE));
        let needed = if bounds.may_lose_metadata { Some(Offset::ZERO) } else { needed };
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
