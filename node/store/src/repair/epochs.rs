//! Corrects the leader epochs of batches. No checksum covers that field, but the leader epoch
//! checkpoint and the durable bound record it too.

use super::Directory;
use crate::format::checksum::{Checksums, Verdict};
use crate::format::io::{read_text, sync_file};
use crate::format::names::{EPOCHS_FILE, Kind};
use bytes::Bytes;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::replaced::ALL;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_sys::fs::Open;
use std::io;

/// The position of the leader epoch in a batch.
const EPOCH_AT: usize = 12;

impl Directory {
    /// A function that gives the epoch in which a batch of this log was written. It trusts the
    /// other files exactly where recovery does, which refuses a log that contradicts them.
    pub(super) async fn true_epochs(
        &self,
        folder: &str,
    ) -> io::Result<impl Fn(&BatchHeader) -> LeaderEpoch + use<>> {
        let bound = self.bounds.get(folder).filter(|bound| bound.epoch.0 >= 0);
        let checkpoint =
            self.verified_epochs(folder).await?.zip(bound).filter(|(epochs, bound)| {
                epochs.at(bound.end.plus(-1)) <= Some(bound.epoch)
                    && epochs.entries().iter().any(|(epoch, _)| *epoch == bound.epoch)
            });
        Ok(move |header: &BatchHeader| match (&checkpoint, bound) {
            (Some((epochs, bound)), _) if header.base_offset < bound.end => {
                epochs.at(header.base_offset).unwrap_or(header.leader_epoch)
            }
            (_, Some(bound)) if header.next_offset() == bound.end => {
                header.leader_epoch.min(bound.epoch)
            }
            _ => header.leader_epoch,
        })
    }

    async fn verified_epochs(&self, folder: &str) -> io::Result<Option<Epochs>> {
        let path = format!("{folder}/{EPOCHS_FILE}");
        let Some(text) = read_text(&self.fs, &path).await? else { return Ok(None) };
        let checksums = Checksums::find(&self.fs, &path, Some(text.as_bytes())).await?;
        let is_valid = checksums.compare(&path, text.as_bytes()) == Verdict::Valid;
        Ok(Epochs::decode(&text).filter(|_| is_valid))
    }

    /// Overwrites the wrong epochs in a log's segments. This must precede the removal of its leader
    /// epoch checkpoint.
    pub(super) async fn correct_epochs(&self, folder: &str) -> io::Result<()> {
        for base in self.inventory(folder).await?.logs.into_keys() {
            let file = self.fs.open(&Kind::Log.path(folder, base), Open::Existing).await?;
            for (at, header) in self.salvage(folder, base..ALL, LeaderEpoch(0)).await?.corrected {
                let epoch = Bytes::copy_from_slice(&header.leader_epoch.0.to_be_bytes());
                file.write_at((at + EPOCH_AT) as u64, &[epoch]).await?;
            }
            // Also for the writes of an earlier repair that was killed.
            sync_file(&file).await?;
        }
        Ok(())
    }
}
