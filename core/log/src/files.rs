//! The small files that the broker writes and the store inspects.

use crate::log::checkpoint::{HIGH_WATERMARKS_FILE, START_OFFSETS_FILE};
use bytes::Bytes;
use klamm_config::Durability;
use std::collections::BTreeMap;

/// The file with the broker epoch and durability mode of the last registration.
pub const EPOCH_FILE: &str = "broker-epoch";

/// The file with the id and path of each log directory, in the directory of the metadata log. In
/// place of a corrupt one, the store reports the checksum that its content had, in hexadecimal, and
/// in place of a lost one an empty file.
pub const DIR_IDS_FILE: &str = "directory-ids";

/// The file that lists the logs which compaction may have overtaken, in the directory of the
/// metadata log. If it is corrupt, pass it to the broker as an empty file, which counts as listing
/// all logs.
pub const CATCH_UP_FILE: &str = "catch-up-checkpoint";

/// In the directory of the metadata log.
pub const STALE_LOGS_FILE: &str = "void-logs";

/// In the directory of the metadata log. Each line has a topic id, a partition and the id of the
/// target directory.
pub const PENDING_MOVES_FILE: &str = "pending-moves";

/// In the directory of the metadata log, during a scrub that takes more than one interval. A wrong
/// position only shortens or repeats part of one pass.
pub const SCRUB_POSITION_FILE: &str = "scrub-position";

/// The small files that a broker keeps in its log directories, besides those of the metadata log,
/// [`SCRUB_POSITION_FILE`], [`CATCH_UP_FILE`] and [`PENDING_MOVES_FILE`].
pub const FILES: [&str; 5] =
    [DIR_IDS_FILE, STALE_LOGS_FILE, EPOCH_FILE, HIGH_WATERMARKS_FILE, START_OFFSETS_FILE];

/// The content of [`EPOCH_FILE`].
#[must_use]
pub fn encode_epoch(epoch: i64, durability: Durability) -> Bytes {
    format!("{epoch} {durability:?}\n").into()
}

/// Whether the broker last registered with `log.durability=fsync`, according to the small files of
/// its metadata directory.
#[must_use]
pub fn ran_with_fsync(saved: &BTreeMap<String, Bytes>) -> bool {
    saved.get(EPOCH_FILE).is_some_and(|bytes| {
        bytes.trim_ascii().ends_with(format!(" {:?}", Durability::Fsync).as_bytes())
    })
}
