//! Reads a log's compaction and leader epoch checkpoints, and replaces what cannot be verified.

use super::Loader;
use super::segments::LOOKUP_BYTES;
use crate::format::checksum::{self, Verdict};
use crate::format::inventory::Inventory;
use crate::format::io::read_small;
use crate::format::names::{COMPACTED_FILE, EPOCHS_FILE, Kind};
use crate::format::swap::{Compacted, save_compacted};
use bytes::Bytes;
use klamm_log::log::epochs::Epochs;
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_sys::fs::is_full;
use tracing::{info, warn};

impl Loader<'_> {
    async fn read_verified(
        &self,
        inventory: &Inventory,
        path: &str,
    ) -> Result<(Bytes, Verdict), StoreFault> {
        let read = async {
            let bytes = read_small(&self.dir.fs, path).await?.unwrap_or_default();
            inventory
                .checksums
                .verify(&self.dir.fs, path, &bytes)
                .await
                .map(|verdict| (bytes, verdict))
        };
        read.await.map_err(|error| self.offline("reading", path, &error))
    }

    /// Without a valid checksum nothing counts as compacted, and gaps are allowed only where no
    /// crash can have left them.
    pub(super) async fn read_compacted(
        &self,
        inventory: &Inventory,
    ) -> Result<Compacted, StoreFault> {
        let path = format!("{}/{COMPACTED_FILE}", self.folder);
        let (bytes, verdict) = self.read_verified(inventory, &path).await?;
        let last_base_below = |offset| {
            inventory.logs.range(..offset).next_back().map_or(Offset::ZERO, |(base, _)| *base)
        };
        let cleaned_until = self.bound().map(|bound| bound.cleaned.until).unwrap_or_default();
        let gaps_below = match Compacted::decode(&bytes, verdict) {
            Some(compacted) if verdict == Verdict::Valid => return Ok(compacted),
            Some(compacted) => compacted.gaps_below,
            None => last_base_below(self.synced()),
        };
        info!("{path} has no valid checksum; the log will be compacted again from its start");
        let compacted = Compacted {
            gaps_below: gaps_below.max(cleaned_until).min(last_base_below(Offset(i64::MAX))),
            clean_below: Offset::ZERO,
        };
        match save_compacted(&self.dir.fs, self.folder, compacted).await {
            Err(error) if !is_full(&error) => Err(self.offline("replacing", &path, &error)),
            Ok(()) | Err(_) => Ok(compacted),
        }
    }

    /// The text of the leader epoch checkpoint; empty if it is corrupt. `start` is the log start
    /// offset.
    pub(super) async fn read_epochs(
        &self,
        inventory: &Inventory,
        start: Offset,
    ) -> Result<String, StoreFault> {
        let path = format!("{}/{EPOCHS_FILE}", self.folder);
        let (bytes, verdict) = self.read_verified(inventory, &path).await?;
        let text = if verdict == Verdict::Corrupt {
            String::new()
        } else {
            String::from_utf8_lossy(&bytes).into_owned()
        };
        if let Some(epochs) = Epochs::decode(&text).filter(|_| verdict == Verdict::Unchecked) {
            if !self.batches_confirm(inventory, &epochs, start).await? {
                warn!("{path} does not match the batches; rebuilding it from the log");
                return Ok(String::new());
            }
            checksum::adopt(&self.dir.fs, &path, &bytes)
                .await
                .map_err(|error| self.offline("saving the checksum of", &path, &error))?;
        }
        Ok(text)
    }

    /// Whether the batches on both sides of each epoch's start have the epochs that the checkpoint
    /// gives them.
    async fn batches_confirm(
        &self,
        inventory: &Inventory,
        epochs: &Epochs,
        start: Offset,
    ) -> Result<bool, StoreFault> {
        let agrees = |it: &BatchHeader| {
            it.base_offset < start || epochs.at(it.base_offset) == Some(it.leader_epoch)
        };
        for (_, first) in epochs.entries() {
            let before = inventory.logs.range(..*first).rfind(|(_, bytes)| **bytes > 0);
            let segments: SortedSet<_> =
                before.into_iter().chain(inventory.logs.get_key_value(first)).collect();
            for (base, bytes) in segments {
                let mut cursor = self.cursor(inventory, *base, *bytes, LOOKUP_BYTES).await?;
                if let Some(index) = self.open_index(Kind::Offsets, *base).await?
                    && let Ok(Some(header)) =
                        cursor.seek(&index, |entry| entry.is_below(*base, *first)).await
                    && !agrees(&header)
                {
                    return Ok(false);
                }
                while cursor.offset() <= *first
                    && let Ok(Some(header)) = cursor.peek().await
                {
                    if !agrees(&header) {
                        return Ok(false);
                    }
                    cursor.skip(&header);
                }
            }
        }
        Ok(true)
    }
}
