//! Lists and classifies the files in a log's directory.

use super::checksum::{self, Checksums};
use super::names::{COMPACTED_FILE, EPOCHS_FILE, Kind, RESTART, SWAP, offset_of};
use super::ownership::is_log_file;
use super::replaced::ReplacedSegment;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Offset;
use klamm_sys::fs::Entry;

/// The files of a log's folder.
#[derive(Default)]
pub(crate) struct Inventory {
    /// Segments and their sizes in bytes.
    pub(crate) logs: SortedMap<Offset, u64>,
    /// Index and layout files.
    pub(crate) indexes: SortedSet<(Offset, Kind)>,
    /// Compacted segments whose swap is committed, and the end of the range that each replaces.
    pub(crate) swaps: SortedMap<Offset, Offset>,
    /// The offset of a restart that is committed but not complete.
    pub(crate) restart: Option<Offset>,
    /// Producer snapshots.
    pub(crate) snapshots: SortedSet<Offset>,
    /// The base offsets of the indexes of aborted transactions.
    pub(crate) transaction_indexes: SortedSet<Offset>,
    /// Whether the compaction checkpoint is there.
    pub(crate) has_compacted_file: bool,
    /// Whether the leader epoch checkpoint is there.
    pub(crate) has_epochs_file: bool,
    /// The checksums of its small files.
    pub(crate) checksums: Checksums,
    pub(crate) replaced: Vec<ReplacedSegment>,
    /// Left by operations that were interrupted.
    pub(crate) junk: Vec<String>,
}

impl Inventory {
    /// Sorts the names of a folder.
    pub(crate) fn of(entries: Vec<Entry>) -> Self {
        let mut inventory = Self {
            checksums: Checksums::among(&entries),
            replaced: ReplacedSegment::among(&entries),
            ..Self::default()
        };
        for Entry { name, is_dir, len } in entries {
            inventory.has_compacted_file |= name == COMPACTED_FILE;
            inventory.has_epochs_file |= name == EPOCHS_FILE;
            if is_dir
                || checksum::subject(&name).is_some()
                || ReplacedSegment::parse(&name).is_some()
            {
                continue;
            }
            let Some((stem, suffix)) = name.split_once('.') else { continue };
            let base = offset_of(stem);
            match (base, suffix) {
                (Some(base), "log") => drop(inventory.logs.insert(base, len)),
                (Some(base), "index") => drop(inventory.indexes.insert((base, Kind::Offsets))),
                (Some(base), "timeindex") => drop(inventory.indexes.insert((base, Kind::Times))),
                (Some(base), "layout") => drop(inventory.indexes.insert((base, Kind::Layout))),
                (Some(base), swap) if swap.ends_with(SWAP) => {
                    let end = swap.strip_suffix(SWAP).and_then(|end| end.parse().ok());
                    inventory.swaps.extend(end.map(|end| (base, Offset(end))));
                }
                (Some(base), _) if name.ends_with(RESTART) => inventory.restart = Some(base),
                (Some(base), "txnindex") => drop(inventory.transaction_indexes.insert(base)),
                (Some(base), "snapshot") => drop(inventory.snapshots.insert(base)),
                _ if [".tmp", ".deleted", ".cleaned"].iter().any(|end| name.ends_with(end))
                    && is_log_file(&name) =>
                {
                    inventory.junk.push(name)
                }
                _ => {}
            }
        }
        inventory
    }

    /// The base offset of the segment after the one at `base`.
    pub(crate) fn base_after(&self, base: Offset) -> Option<Offset> {
        self.logs.range(base..).map(|(next, _)| *next).find(|next| *next > base)
    }
}
