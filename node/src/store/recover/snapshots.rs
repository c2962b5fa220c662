//! The cases in which the newest producer snapshot within a log is not enough.

use super::Loader;
use crate::store::first_snapshot;
use crate::store::inventory::Inventory;
use crate::store::replay::Replay;
use crate::store::walk::Walk;
use crate::sys::fs::{Fs, Open};
use klamm_core::broker::EPOCH_FILE;
use klamm_core::id::Offset;
use klamm_core::log::aborted::Aborted;
use klamm_core::store::StoreFault;
use std::io;

/// A broker writes this beside its [`EPOCH_FILE`] before its first move between log directories, and never removes it.
const STALE_LOGS_FILE: &str = "void-logs";

impl<F: Fs> Loader<'_, F> {
    /// Adds the producers of deleted segments, if all snapshots are beyond the end of the log.
    pub(super) async fn complete_producers(
        &mut self,
        inventory: &mut Inventory,
        walks: &[Walk],
        replay: &mut Replay,
        end: Offset,
    ) -> Result<(), StoreFault> {
        let first = walks[0].segment.base;
        if replay.taken.is_none() && first_snapshot::ensure(self.dir, self.folder, first, end).await? {
            inventory.snapshots.insert(first);
            Replay { producers: replay.producers, taken: replay.taken, .. } = self.replay_all(inventory, walks, end).await?;
        }
        Ok(())
    }

    /// Before format version 6, a log that was compacted while it moved lost aborted transactions from its snapshots.
    pub(super) async fn may_lack_aborts(&self, aborted: &Aborted) -> Result<bool, StoreFault> {
        Ok(aborted.is_legacy() && (self.has_file(STALE_LOGS_FILE).await? || !self.has_file(EPOCH_FILE).await?))
    }

    async fn has_file(&self, path: &str) -> Result<bool, StoreFault> {
        match self.dir.fs.open(path, Open::Existing).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            outcome => outcome.map(|_| true).map_err(|error| self.offline("opening", path, &error)),
        }
    }
}
