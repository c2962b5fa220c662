//! The producer snapshots of a log that loses batches.
//!
//! Those after a loss list batches and markers that are gone, so a retry of a lost batch would be
//! acknowledged as a duplicate. Those before it may list a transaction as open whose marker is lost
//! or compacted away. So the next start replays the whole log, as a new replica does.

use super::Directory;
use crate::format::io::{LARGE_BYTES, read_at_most, remove_if_there, sync_dir};
use crate::format::names::snapshot_path;
use crate::format::replace::replace;
use klamm_log::log::producers::Producers;
use klamm_protocol::id::Offset;
use std::io;

impl Directory {
    /// Leaves only a snapshot at the log's `start`, which has the producers of deleted segments.
    pub(super) async fn reset_snapshots(&self, folder: &str, start: Offset) -> io::Result<()> {
        let (fs, snapshots) = (&self.fs, self.inventory(folder).await?.snapshots);
        for at in snapshots.range(start..) {
            let bytes = read_at_most(fs, &snapshot_path(folder, *at), LARGE_BYTES).await?;
            if let Some(Ok(oldest)) = bytes.map(Producers::decode) {
                let earlier = oldest.for_restart_at(start).encode();
                replace(fs, &snapshot_path(folder, start), earlier).await?;
                break;
            }
        }
        for at in snapshots.iter().filter(|at| **at != start) {
            remove_if_there(fs, &snapshot_path(folder, *at)).await?;
        }
        sync_dir(fs, folder).await
    }
}
