//! The marker of a log from which `klamm repair` has dropped records. It stays until the replica
//! has led or has been re-replicated.

use klamm_protocol::id::Offset;

/// In the folder of a log from which `klamm repair` has dropped records.
pub const REPAIR_MARKER_FILE: &str = "incomplete-after-repair";

/// What a repair writes in place of the broker epoch, so that the next start counts as unclean.
pub const NO_EPOCH: &str = "unclean";

/// The marker's path within the log directory.
#[must_use]
pub fn marker_path(folder: &str) -> String {
    format!("{folder}/{REPAIR_MARKER_FILE}")
}

/// The first dropped offset, which the marker holds as a decimal number.
#[must_use]
pub fn first_dropped(marker: &[u8]) -> Offset {
    Offset(String::from_utf8_lossy(marker).trim().parse().unwrap_or(0))
}
