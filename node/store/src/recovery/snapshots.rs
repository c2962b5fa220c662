//! The cases in which the newest producer snapshot within a log is not enough.

use super::first_snapshot;
use super::replay::Replay;
use super::walk::Walk;
use super::{Loader, WALK_BYTES};
use crate::format::inventory::Inventory;
use crate::format::names::{EPOCHS_FILE, snapshot_path};
use crate::format::replace::replace;
use klamm_log::files::EPOCH_FILE;
use klamm_log::files::STALE_LOGS_FILE;
use klamm_log::log::aborted::Aborted;
use klamm_log::log::transactions::Transactions;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_sys::fs::Open;
use std::io;

impl Loader<'_> {
    /// Adds the producers of deleted segments, if all snapshots are beyond the end of the log.
    pub(super) async fn complete_producers(
        &mut self,
        inventory: &mut Inventory,
        walks: &[Walk],
        replay: &mut Replay,
        end: Offset,
    ) -> Result<(), StoreFault> {
        let first = walks[0].segment.base;
        if replay.taken.is_none()
            && first_snapshot::ensure(self.dir, self.folder, first, end).await?
        {
            inventory.snapshots.insert(first);
            Replay { producers: replay.producers, taken: replay.taken, .. } =
                self.replay_all(inventory, walks, end).await?;
        }
        Ok(())
    }

    /// Before format version 6, a log that was compacted while it moved lost aborted transactions
    /// from its snapshots.
    pub(super) async fn may_lack_aborts(&self, aborted: &Aborted) -> Result<bool, StoreFault> {
        Ok(aborted.is_legacy()
            && (self.has_file(STALE_LOGS_FILE).await? || !self.has_file(EPOCH_FILE).await?))
    }

    /// A snapshot without transaction state has no version, so `may_lack_aborts` cannot tell that
    /// it is old. This marks those that follow a transaction. It runs once after an older release,
    /// and must finish before the epoch checkpoint gets its checksum.
    pub(super) async fn mark_legacy_snapshots(
        &mut self,
        inventory: &Inventory,
    ) -> Result<(), StoreFault> {
        if !self.dir.has_moved_logs() || !inventory.checksums.of(EPOCHS_FILE).is_empty() {
            return Ok(());
        }
        let Some(first) = self.first_transactional(inventory).await? else { return Ok(()) };
        for at in inventory.snapshots.range(first.plus(1)..) {
            let Some(mut producers) = self
                .read_snapshot(*at)
                .await?
                .filter(|it| *it.transactions() == Transactions::default())
            else {
                continue;
            };
            producers.aborted_mut().mark_legacy();
            let path = snapshot_path(self.folder, *at);
            replace(&self.dir.fs, &path, producers.encode())
                .await
                .map_err(|error| self.dir.fault("replacing", &path, &error))?;
        }
        Ok(())
    }

    async fn first_transactional(
        &self,
        inventory: &Inventory,
    ) -> Result<Option<Offset>, StoreFault> {
        for (base, bytes) in &inventory.logs {
            let mut cursor = self.cursor(inventory, *base, *bytes, WALK_BYTES).await?;
            while let Ok(Some(header)) = cursor.peek().await {
                if header.is_transactional() {
                    return Ok(Some(header.base_offset));
                }
                cursor.skip(&header);
            }
        }
        Ok(None)
    }

    async fn has_file(&self, path: &str) -> Result<bool, StoreFault> {
        match self.dir.fs.open(path, Open::Existing).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            outcome => outcome.map(|_| true).map_err(|error| self.offline("opening", path, &error)),
        }
    }
}
