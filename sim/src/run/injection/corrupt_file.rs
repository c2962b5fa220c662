//! Damages the files beside a node's logs before it starts
//! (docs/internals/simulator-faults.md#fault-bounds).

use crate::check::Oracle;
use crate::check::corruption::ESSENTIAL_FILES;
use crate::plan::{CorruptFile, Fault, Plan};
use crate::random::Random as _;
use crate::world::disk::Disk;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE, START_OFFSETS_FILE};
use klamm_log::log::snapshot::{CHECKPOINT, SnapshotId};
use klamm_metadata::controller::snapshot;
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::rng;
use klamm_protocol::wire::batch::{Batch, CRC_FROM};
use klamm_store::{
    BOUNDS_FILE, FORMAT_VERSION, MetaProperties, VERSION_FILE, synced_ends, with_header,
};
use rand::seq::IteratorRandom as _;
use std::collections::BTreeMap;

const TOPIC_FILE: &str = "partition.metadata";
/// The state files that a node can start without.
const STATE_FILES: [&str; 5] =
    [EPOCH_FILE, TOPIC_FILE, "directory-ids", "pending-moves", "scrub-position"];
/// These are restored from the durable bounds.
const BOUNDED_FILES: [&str; 3] = [START_OFFSETS_FILE, TOPIC_FILE, "compaction-checkpoint"];
/// The size of a record in the bounds file.
const BOUND_BYTES: usize = 512;

/// What the other faults of a plan, and the state of the cluster, mean for one node.
#[derive(Clone, Debug)]
struct CorruptionLimits {
    /// Its segments are corrupted.
    rots: bool,
    /// It can drop its metadata log and fetch it again.
    may_lose_metadata: bool,
    /// No fault of the plan destroys a copy on another node.
    may_lose_replica: bool,
    /// The logs that have a complete copy on another node.
    replicated: BTreeMap<String, PartitionId>,
}

impl CorruptionLimits {
    fn of(plan: &Plan, oracle: &Oracle, node: u32) -> Self {
        let victims = || {
            plan.faults.iter().filter_map(|(_, fault)| {
                if let Fault::Rot { node, .. } = fault { Some(*node) } else { None }
            })
        };
        let rots = victims().any(|victim| victim == node);
        let others_rot = victims().any(|victim| victim != node);
        Self {
            rots,
            may_lose_metadata: if plan.controllers > 0 {
                node > plan.controllers
            } else {
                rots && !others_rot && plan.quorum.is_none() && plan.nodes >= 3
            },
            may_lose_replica: !others_rot && !plan.loses_a_copy(),
            replicated: oracle.replicated(node),
        }
    }

    /// Whether a file must stay intact, because the only other source of its content is damaged and
    /// no other replica can be relied on.
    fn must_stay_intact(&self, disk: &Disk, path: &str) -> bool {
        let folder = path.split_once('/').map_or("", |(folder, _)| folder);
        if BOUNDED_FILES.iter().any(|name| path.ends_with(name)) {
            disk.is_corrupted_offline(BOUNDS_FILE)
        } else if path.ends_with(suffix_of(CorruptFile::Producers)) {
            !self.replicated.contains_key(folder)
                && disk.content(&format!("{folder}/{:020}.log", 0)).is_none()
        } else {
            path.ends_with(suffix_of(CorruptFile::Epochs)) && has_corrupt_header(disk, folder)
        }
    }
}

/// Whether a flipped bit is in a field that no batch's checksum covers.
fn has_corrupt_header(disk: &Disk, folder: &str) -> bool {
    disk.flipped()
        .iter()
        .filter(|path| path.split_once('/').is_some_and(|(of, _)| of == folder))
        .any(|path| {
            let Some((written, stored)) = disk.written_content(path).zip(disk.content(path)) else {
                return false;
            };
            let sizes =
                Batch::readable(&written).0.into_iter().map(|batch| batch.header().bytes as usize);
            let mut starts =
                sizes.scan(0, |next, bytes| Some(std::mem::replace(next, *next + bytes)));
            starts.any(|at| written[at..at + CRC_FROM - 4] != stored[at..at + CRC_FROM - 4])
        })
}

/// Whether a segment ends within a batch, or before the next one begins.
fn is_torn(disk: &Disk, folder: &str) -> bool {
    let mut previous = None;
    disk.contents(folder)
        .iter()
        .filter_map(|(path, bytes)| Some((path.strip_suffix(".log")?.rsplit_once('/')?.1, bytes)))
        .any(|(base, bytes)| {
            let batches = Batch::readable(bytes).0;
            let base = base.parse().unwrap_or(-1);
            let is_whole = batches.iter().map(|batch| batch.header().bytes as usize).sum::<usize>()
                == bytes.len();
            let end = batches.last().map_or(base, |batch| batch.header().next_offset().0);
            !is_whole || previous.replace(end).is_some_and(|end| end != base)
        })
}

/// Damages files of one kind. Half of the time each it also damages a state file, two indexes, and
/// a durable bound. Returns whether there was a file.
pub(crate) fn corrupt_files(
    disks: &[Disk],
    (what, pick): (CorruptFile, u64),
    plan: &Plan,
    oracle: &mut Oracle,
    node: u32,
) -> bool {
    let bounds = &CorruptionLimits::of(plan, oracle, node);
    let is_corrupted = corrupt_kind(disks, what, pick, bounds)
        | (pick & 0x100 != 0 && corrupt_state_file(&disks[0], pick, bounds))
        | (pick & 0x80 != 0
            && what != CorruptFile::Index
            && !bounds.rots
            && corrupt_last_entries(&disks[0], pick));
    let bound = (pick & 0x40 != 0).then(|| corrupt_bound(&disks[0], pick, bounds)).flatten();
    if let Some(Some((folder, id))) = &bound {
        oracle.on_replica_destroyed(node, folder, *id);
    }
    if (is_corrupted && what == CorruptFile::Producers) || bound.is_some() {
        oracle.health().affect(node, u64::MAX);
    }
    is_corrupted || bound.is_some()
}

/// Flips a bit in the durable bound of one log, if possible of one that needs it. If another
/// replica can replace that log, it also flips one in a file that is restored from the bound, and
/// returns the partition.
fn corrupt_bound(
    disk: &Disk,
    pick: u64,
    bounds: &CorruptionLimits,
) -> Option<Option<(String, PartitionId)>> {
    let mut rng = rng::stream(pick, "durable bound");
    let content = disk.content(BOUNDS_FILE).filter(|_| !disk.is_corrupted_offline(BOUNDS_FILE))?;
    let files = |folder: &str| {
        BOUNDED_FILES.map(|name| {
            if name == START_OFFSETS_FILE { name.to_owned() } else { format!("{folder}/{name}") }
        })
    };
    let is_needed = |folder: &str| {
        is_torn(disk, folder) || files(folder).iter().any(|path| disk.is_corrupted_offline(path))
    };
    let replaceable =
        |folder: &str| bounds.replicated.get(folder).copied().filter(|_| bounds.may_lose_replica);
    let logs = content
        .chunks(BOUND_BYTES)
        .enumerate()
        .filter_map(|(slot, record)| Some((slot, synced_ends(record).into_keys().next()?)));
    let logs: Vec<_> = logs
        .filter(|(_, it)| {
            !has_corrupt_header(disk, it) && (replaceable(it).is_some() || !is_needed(it))
        })
        .collect();
    let (slot, folder) = logs
        .iter()
        .filter(|(_, folder)| is_needed(folder))
        .choose(&mut rng)
        .or_else(|| logs.iter().choose(&mut rng))?;
    disk.corrupt_bit(
        BOUNDS_FILE,
        slot * BOUND_BYTES + rng.random_range(0..BOUND_BYTES),
        rng.random_range(0..8),
    );
    let Some(id) = replaceable(folder) else { return Some(None) };
    let intact = files(folder)
        .into_iter()
        .filter_map(|path| Some((disk.content(&path).filter(|it| !it.is_empty())?.len(), path)));
    if let Some((len, path)) =
        intact.filter(|(_, path)| !disk.is_corrupted_offline(path)).choose(&mut rng)
    {
        disk.corrupt_bit(&path, rng.random_range(0..len), rng.random_range(0..3));
    }
    Some(Some((folder.clone(), id)))
}

/// Flips a bit in the last entry of an offset index, and of a time index. Recovery reads these
/// entries instead of the batches.
fn corrupt_last_entries(disk: &Disk, pick: u64) -> bool {
    let mut rng = rng::stream(pick, "last index entries");
    let mut flip_one = |suffix: &str, entry_bytes: u64| {
        let indexes = disk.files().into_iter().filter(|(path, len)| {
            path.ends_with(suffix) && *len >= entry_bytes && !disk.is_corrupted_offline(path)
        });
        let (path, len) = indexes.choose(&mut rng)?;
        disk.corrupt_bit(
            &path,
            (len - rng.random_range(1..=entry_bytes)) as usize,
            rng.random_range(0..8),
        );
        Some(())
    };
    flip_one(".index", 8).is_some() | flip_one(".timeindex", 12).is_some()
}

fn corrupt_state_file(disk: &Disk, pick: u64, bounds: &CorruptionLimits) -> bool {
    let (files, at) = (disk.files(), (pick >> 32) as usize);
    let one_of_kind = |name: &&str| {
        let is_target = |(path, len): &&(String, u64)| {
            path.ends_with(name)
                && *len > 0
                && !disk.is_corrupted_offline(path)
                && !bounds.must_stay_intact(disk, path)
        };
        let all: Vec<_> = files.iter().filter(is_target).collect();
        Some(all[at.checked_rem(all.len())?])
    };
    let candidates: Vec<_> =
        STATE_FILES.iter().chain(&ESSENTIAL_FILES).filter_map(one_of_kind).collect();
    let Some((path, len)) =
        usize::from((pick >> 9) as u8).checked_rem(candidates.len()).map(|at| candidates[at])
    else {
        return false;
    };
    if path == VERSION_FILE && pick & 8 != 0 {
        raise_format_version(disk);
        return true;
    }
    // `meta.properties` ends with the directory id. A flip elsewhere in it may change nothing.
    let from_end = if path == MetaProperties::FILE { 2 + at % 21 } else { at % *len as usize };
    disk.corrupt_bit(path, *len as usize - 1 - from_end, (pick >> 4) % 3);
    true
}

/// Makes the directory look as if the next release had used it. The operator undoes that like any
/// corruption.
fn raise_format_version(disk: &Disk) {
    let current = disk.content(VERSION_FILE).expect("the file is listed");
    let newer = with_header(VERSION_FILE, format!("{}\n", FORMAT_VERSION + 1).into());
    for (at, (old, new)) in current.iter().zip(&newer).enumerate() {
        for bit in (0..8).filter(|bit| (old ^ new) & (1 << bit) != 0) {
            disk.corrupt_bit(VERSION_FILE, at, bit);
        }
    }
}

/// A node has exited with this message. If that names a corrupt state file, the operator restores
/// the file. Returns whether it does.
pub(crate) fn restore_state_file(disk: &Disk, why: &str) -> bool {
    let is_named = |path: &&str| why.contains(path) && disk.is_corrupted_offline(path);
    let Some(path) = ESSENTIAL_FILES.into_iter().find(is_named) else { return false };
    disk.undo_corruption(path);
    true
}

/// How the names of those files end.
fn suffix_of(what: CorruptFile) -> &'static str {
    match what {
        CorruptFile::Index => "index",
        CorruptFile::Producers => ".snapshot",
        CorruptFile::Epochs => "leader-epoch-checkpoint",
        CorruptFile::RecoveryPoints => "recovery-point-offset-checkpoint",
        CorruptFile::HighWatermarks => HIGH_WATERMARKS_FILE,
        CorruptFile::Metadata => CHECKPOINT,
    }
}

/// Related files in which bits flip too.
fn related(what: CorruptFile) -> &'static [&'static str] {
    match what {
        CorruptFile::Index => &[".layout"],
        CorruptFile::Epochs => &["compaction-checkpoint"],
        CorruptFile::RecoveryPoints => &[START_OFFSETS_FILE],
        CorruptFile::Producers | CorruptFile::HighWatermarks | CorruptFile::Metadata => &[],
    }
}

/// Flips a bit in one file of that kind on these disks, or in each one; or makes it malformed, or
/// removes it. Returns whether there was one.
fn corrupt_kind(disks: &[Disk], what: CorruptFile, pick: u64, bounds: &CorruptionLimits) -> bool {
    let is_flipped = pick & 4 == 4 && what != CorruptFile::Metadata;
    let is_target = move |path: &str| {
        path.ends_with(suffix_of(what))
            || (is_flipped && related(what).iter().any(|end| path.ends_with(end)))
    };
    let of_disk = |disk: &Disk| {
        disk.files().into_iter().filter(move |(path, len)| is_target(path) && *len > 0)
    };
    let mut files: Vec<(&Disk, String)> =
        disks.iter().flat_map(|disk| of_disk(disk).map(move |(path, _)| (disk, path))).collect();
    let is_each = pick & 1 == 1;
    let is_removed = pick & 2 == 2;
    let at = (pick >> 32) as usize;
    files.retain(|(disk, path)| !bounds.must_stay_intact(disk, path));
    if what == CorruptFile::Metadata {
        let needed = needed_snapshot(&disks[0])
            .filter(|_| !disks[0].is_corrupted_offline(START_OFFSETS_FILE));
        let needed = if bounds.may_lose_metadata { Some(Offset::ZERO) } else { needed };
        files.retain(|(_, path)| {
            SnapshotId::of_file(path).zip(needed).is_some_and(|(id, needed)| id.end > needed)
        });
    }
    if !is_each && !files.is_empty() {
        files = vec![files.swap_remove(usize::from((pick >> 16) as u16) % files.len())];
    }
    for (disk, path) in &files {
        match what {
            _ if is_flipped => {
                // Half of the time in the last entry, which decides most. The low bits keep a digit
                // a digit.
                let len = disk.content(path).map_or(0, |bytes| bytes.len());
                disk.corrupt_bit(
                    path,
                    len - 1 - at % if pick & 8 == 8 { len.min(12) } else { len },
                    (pick >> 4) % 3,
                );
            }
            CorruptFile::Index
            | CorruptFile::Producers
            | CorruptFile::Epochs
            | CorruptFile::RecoveryPoints
            | CorruptFile::HighWatermarks
                if is_removed =>
            {
                disk.remove_externally(path)
            }
            CorruptFile::Index => disk.edit(path, |bytes| _ = bytes.pop()),
            CorruptFile::Epochs | CorruptFile::RecoveryPoints | CorruptFile::HighWatermarks => {
                disk.edit(path, |bytes| bytes.iter_mut().take(1).for_each(|byte| *byte = b'?'))
            }
            CorruptFile::Producers => disk.edit(path, |bytes| {
                let at = at % bytes.len().max(1);
                flip(bytes, at);
            }),
            CorruptFile::Metadata => disk.edit(path, |bytes| flip(bytes, CRC_FROM + at % 40)),
        }
    }
    !files.is_empty()
}

/// The end offset of the oldest complete snapshot that the metadata log reaches, which is the only
/// source of the earlier state. `None` while the log is being reset.
fn needed_snapshot(disk: &Disk) -> Option<Offset> {
    let files = disk.files();
    let names = || {
        files.iter().filter_map(|(path, _)| path.strip_prefix(METADATA_FOLDER)?.strip_prefix('/'))
    };
    let first = names()
        .find_map(|name| name.strip_suffix(".log")?.parse().ok())
        .filter(|_| !names().any(|name| name.ends_with(".anew")))?;
    let starts = disk
        .content(START_OFFSETS_FILE)
        .and_then(|file| checkpoint::decode(&String::from_utf8_lossy(&file)))
        .unwrap_or_default();
    let start = Offset(first).max(starts.get(METADATA_FOLDER).copied().unwrap_or_default());
    let is_whole =
        |path: &&String| disk.content(path).is_some_and(|bytes| snapshot::decode(&bytes).is_ok());
    let snapshots = files.iter().map(|(path, _)| path).filter(|path| path.ends_with(CHECKPOINT));
    let mut ends =
        snapshots.filter(is_whole).filter_map(|path| Some(SnapshotId::of_file(path)?.end));
    if start == Offset::ZERO { Some(start) } else { ends.find(|end| *end >= start) }
}

fn flip(bytes: &mut [u8], at: usize) {
    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= 0x10;
    }
}
