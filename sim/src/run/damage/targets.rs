//! The kinds of files and their fields, and how a bit of each is chosen. Most flips leave a value
//! that still looks right.

use crate::cluster::node::Node;
use crate::random::Random as _;
use crate::run::wait_for;
use crate::world::disk::Disk;
use bytes::Bytes;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::batch::{Batch, CRC_FROM};
use klamm_sys::fs::Fs as _;
use rand::seq::IndexedRandom as _;
use std::ops::Range;

/// When a kind of file exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exists {
    InEveryLog,
    InCompactedLogs,
    InTransactionalLogs,
    Always,
    AfterShutdown,
    AfterCrash,
    AfterKill,
    DuringMove,
    DuringCompaction,
    DuringMetadataRecovery,
    DuringJournalReplay,
    DuringScrub,
    DuringCatchUp,
    DuringReReplication,
}

/// The name and size of each field.
type Fields = &'static [(&'static str, usize)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Batches,
    Entries(Fields),
    Text,
    Binary,
    /// An empty file whose name has a checksum.
    Name,
}

/// The last field stands for the rest of the batch.
const BATCH: Fields = &[
    ("base offset", 8),
    ("length", 4),
    ("leader epoch", 4),
    ("magic", 1),
    ("crc", 4),
    ("attributes", 2),
    ("last offset delta", 4),
    ("base timestamp", 8),
    ("max timestamp", 8),
    ("producer id", 8),
    ("producer epoch", 2),
    ("base sequence", 4),
    ("record count", 4),
    ("records", 7),
];
const ABORTED: Fields = &[
    ("version", 2),
    ("producer id", 8),
    ("first offset", 8),
    ("last offset", 8),
    ("last stable offset", 8),
];

/// Every kind of file, as [`kind_of`] names it.
const KINDS: &[(&str, Exists, Format)] = &[
    (".log", Exists::InEveryLog, Format::Batches),
    (".index", Exists::InEveryLog, Format::Entries(&[("offset", 4), ("position", 4)])),
    (".timeindex", Exists::InEveryLog, Format::Entries(&[("timestamp", 8), ("offset", 4)])),
    (".snapshot", Exists::InEveryLog, Format::Binary),
    ("leader-epoch-checkpoint", Exists::InEveryLog, Format::Text),
    ("partition.metadata", Exists::InEveryLog, Format::Text),
    ("compaction-checkpoint", Exists::InCompactedLogs, Format::Text),
    (".layout", Exists::InCompactedLogs, Format::Binary),
    ("log-checksum", Exists::InEveryLog, Format::Name),
    (".txnindex", Exists::InTransactionalLogs, Format::Entries(ABORTED)),
    (".checkpoint", Exists::Always, Format::Binary),
    (".lock", Exists::Always, Format::Binary),
    ("bootstrap.checkpoint", Exists::Always, Format::Binary),
    ("broker-epoch", Exists::Always, Format::Text),
    ("directory-ids", Exists::Always, Format::Text),
    (".required", Exists::Always, Format::Binary),
    ("durable-bounds", Exists::Always, Format::Binary),
    ("format-version", Exists::Always, Format::Text),
    ("log-start-offset-checkpoint", Exists::Always, Format::Text),
    ("meta.properties", Exists::Always, Format::Text),
    ("node-checksum", Exists::Always, Format::Name),
    ("quorum-state", Exists::Always, Format::Text),
    ("recovery-point-offset-checkpoint", Exists::Always, Format::Text),
    ("replication-offset-checkpoint", Exists::Always, Format::Text),
    ("clean-shutdown", Exists::AfterShutdown, Format::Binary),
    ("journal", Exists::AfterCrash, Format::Binary),
    ("pending-moves", Exists::DuringMove, Format::Text),
    ("void-logs", Exists::DuringMove, Format::Text),
    (".cleaned", Exists::DuringCompaction, Format::Binary),
    (".swap", Exists::DuringCompaction, Format::Binary),
    (".tmp", Exists::DuringCompaction, Format::Binary),
    (".anew", Exists::DuringMetadataRecovery, Format::Binary),
    (".corrupt", Exists::DuringMetadataRecovery, Format::Binary),
    ("recovery-floor", Exists::DuringMetadataRecovery, Format::Text),
    (".pending.wal", Exists::DuringJournalReplay, Format::Binary),
    (".unread.wal", Exists::DuringJournalReplay, Format::Binary),
    ("scrub-position", Exists::DuringScrub, Format::Text),
    ("catch-up-checkpoint", Exists::DuringCatchUp, Format::Text),
    ("journal", Exists::AfterKill, Format::Binary),
    (".replaced.deleted", Exists::DuringReReplication, Format::Binary),
];

/// The extension of a file that is named after an offset or is about to replace another file.
/// Otherwise its name.
pub(super) fn kind_of(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    if let Some(kind) = [".required", ".pending.wal", ".unread.wal", ".replaced.deleted"]
        .into_iter()
        .find(|kind| name.ends_with(kind))
    {
        return kind;
    }
    match name.rfind('.') {
        _ if name.ends_with(".crc32c") && name != path => "log-checksum",
        Some(_) if [".crc32c", ".crc.tmp", ".crc.deleted"].iter().any(|it| name.ends_with(it)) => {
            "node-checksum"
        }
        _ if klamm_store::JOURNAL_FILES.contains(&name) => "journal",
        Some(dot) if &name[dot..] == ".tmp" && !is_known(kind_of(&name[..dot])) => name,
        Some(dot) if name.starts_with('0') || [".tmp", ".corrupt"].contains(&&name[dot..]) => {
            &name[dot..]
        }
        Some(_) | None => name,
    }
}

pub(super) fn is_known(kind: &str) -> bool {
    KINDS.iter().any(|(known, ..)| *known == kind)
}

/// A kind of file, or one field of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) kind: &'static str,
    pub(super) field: &'static str,
    pub(super) exists: Exists,
    format: Format,
    /// The field's place in its batch or entry.
    bytes: Range<usize>,
}

/// A flipped bit.
#[derive(Clone, Debug)]
pub(super) struct Flip {
    disk: usize,
    path: String,
    original: Bytes,
    /// The new path, if the bit is in the file's name.
    renamed: Option<String>,
    pub(super) description: String,
}

impl Flip {
    /// The log's folder, if the bit is in a segment.
    pub(super) fn damaged_log(&self) -> Option<&str> {
        [".log", ".swap"].contains(&kind_of(&self.path)).then_some(self.path.split_once('/')?.0)
    }

    pub(super) fn undo(&self, node: &Node) {
        match &self.renamed {
            Some(renamed) => rename(node, self.disk, renamed, &self.path),
            None => {
                node.disks()[self.disk].edit(&self.path, |bytes| *bytes = self.original.to_vec())
            }
        }
    }
}

fn rename(node: &Node, disk: usize, from: &str, to: &str) {
    wait_for(node.latency(), node.disks()[disk].rename(from, to));
}

impl Target {
    pub(super) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for &(kind, exists, format) in KINDS {
            let fields = match format {
                Format::Batches => BATCH,
                Format::Entries(fields) => fields,
                Format::Binary if exists == Exists::AfterKill => &[("after kill", 0)],
                Format::Text | Format::Binary | Format::Name => &[("", 0)],
            };
            let mut at = 0;
            for &(field, size) in fields {
                all.push(Self { kind, field, exists, format, bytes: at..at + size });
                at += size;
            }
        }
        all
    }

    pub(super) fn is_per_log(&self) -> bool {
        [Exists::InEveryLog, Exists::InCompactedLogs, Exists::InTransactionalLogs]
            .contains(&self.exists)
    }

    pub(super) fn is_under_batch_checksum(&self) -> bool {
        self.format == Format::Batches && self.bytes.end >= CRC_FROM
    }

    /// Flips one bit in one of the files whose paths `is_wanted` accepts. An empty file gets a
    /// byte. `None` if there is no such file.
    pub(super) fn flip(
        &self,
        node: &Node,
        is_wanted: impl Fn(&str) -> bool,
        rng: &mut Rng,
    ) -> Option<Flip> {
        let disks = node.disks();
        let of_disk =
            |(at, disk): (usize, &Disk)| disk.files().into_iter().map(move |(path, _)| (at, path));
        let paths = disks
            .iter()
            .enumerate()
            .flat_map(of_disk)
            .filter(|(_, path)| kind_of(path) == self.kind && is_wanted(path));
        let mut files: Vec<_> = paths
            .filter_map(|(disk, path)| Some((disk, disks[disk].content(&path)?, path)))
            .collect();
        files.retain(|(_, content, _)| !self.places(content).is_empty());
        // Retention looks at the oldest segment first. Recovery and replication depend most on the
        // newest.
        let likeliest = if self.field == "timestamp" { files.first() } else { files.last() };
        let (disk, original, path) =
            if rng.random_bool(0.4) { likeliest } else { files.choose(rng) }?.clone();
        if self.format == Format::Name {
            let mut renamed = path.clone().into_bytes();
            renamed[path.rfind(".crc")? - rng.random_range(1..=8)] ^= 1;
            let renamed = String::from_utf8(renamed).ok()?;
            rename(node, disk, &path, &renamed);
            return Some(Flip {
                description: format!("{path} -> {renamed}"),
                disk,
                path,
                original,
                renamed: Some(renamed),
            });
        }
        let places = self.places(&original);
        let place = if self.format != Format::Batches && rng.random_bool(0.5) {
            places.last()
        } else {
            places.choose(rng)
        }?
        .clone();
        let mut bytes = original.to_vec();
        bytes.resize(bytes.len().max(1), 0);
        let before = self.show(&bytes[place.clone()]);
        let (byte, bit) = self.choose_bit(&bytes[place.clone()], rng);
        bytes[place.start + byte] ^= 1 << bit;
        let description = format!(
            "{path}, {} at byte {}: {before} -> {}",
            self.field,
            place.start,
            self.show(&bytes[place.clone()])
        );
        disks[disk].edit(&path, |content| *content = bytes);
        Some(Flip { disk, path, original, renamed: None, description })
    }

    /// The values in a file that can be damaged.
    fn places(&self, content: &Bytes) -> Vec<Range<usize>> {
        let field = |unit: Range<usize>| {
            Some(unit.start + self.bytes.start..unit.start + self.bytes.end)
                .filter(|it| it.end <= unit.end)
        };
        match self.format {
            Format::Batches => {
                ranges(Batch::readable(content).0.iter().map(|it| it.header().bytes as usize))
                    .filter_map(field)
                    .collect()
            }
            Format::Entries(fields) => {
                ranges(content.chunks(fields.iter().map(|it| it.1).sum()).map(<[u8]>::len))
                    .filter_map(field)
                    .collect()
            }
            Format::Text => {
                let words =
                    content.chunk_by(|a, b| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric());
                let is_value = |word: &[u8]| {
                    word.iter().any(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase())
                };
                ranges(words.map(<[u8]>::len))
                    .filter(|word| is_value(&content[word.clone()]))
                    .collect()
            }
            // Zeros are mostly padding.
            Format::Binary | Format::Name => (0..content.len().max(1))
                .filter(|at| *at == 0 || content[*at] != 0)
                .map(|at| at..at + 1)
                .collect(),
        }
    }

    /// A byte of `value`, and a bit of that byte.
    fn choose_bit(&self, value: &[u8], rng: &mut Rng) -> (usize, usize) {
        let is_step_forward = rng.random_bool(0.7);
        let is_plausible = |&(byte, bit): &(usize, usize)| match self.format {
            Format::Text if value[byte].is_ascii_digit() => {
                (value[byte] ^ (1 << bit)).is_ascii_digit()
            }
            Format::Text => (value[byte] ^ (1 << bit)).is_ascii_alphabetic(),
            Format::Binary | Format::Name => true,
            // Beside a gap, a small step forward is the hardest to notice.
            Format::Batches if self.field == "base offset" && is_step_forward => {
                byte == 7 && bit < 3 && value[byte] & (1 << bit) == 0
            }
            // Between hours and decades earlier.
            Format::Batches | Format::Entries(_) if self.field.ends_with("timestamp") => {
                byte < 5 && value[byte] & (1 << bit) != 0
            }
            Format::Batches | Format::Entries(_) => {
                byte == value.len() - 1 && bit < if self.field == "leader epoch" { 2 } else { 5 }
            }
        };
        let all: Vec<_> =
            (0..value.len()).flat_map(|byte| (0..8).map(move |bit| (byte, bit))).collect();
        let plausible: Vec<_> = all.iter().copied().filter(is_plausible).collect();
        *if plausible.is_empty() || rng.random_ratio(1, 8) { all } else { plausible }
            .choose(rng)
            .expect("a value has bits")
    }

    fn show(&self, value: &[u8]) -> String {
        if self.format == Format::Text {
            return value.escape_ascii().to_string();
        }
        value.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).to_string()
    }
}

/// Consecutive ranges of these sizes.
fn ranges(sizes: impl Iterator<Item = usize>) -> impl Iterator<Item = Range<usize>> {
    sizes.scan(0, |at, size| Some(std::mem::replace(at, *at + size)..*at))
}

#[test]
fn new_kinds_of_files_are_not_mistaken_for_known_ones() {
    for path in [
        "new",
        "new.tmp",
        "t-0/new.log",
        "t-0/00000000000000000007.new",
        "t-0/00000000000000000007.new.tmp",
    ] {
        assert!(!is_known(kind_of(path)), "{path}");
    }
}
