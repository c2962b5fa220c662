//! Syncs the files of one log.

use super::Log;
use crate::format::io::{sync_dir, sync_file};
use crate::format::names::Kind;
use crate::permits::Activity;
use crate::segment::segments::Round;
use crate::tasks::at_most;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use std::io;
use std::sync::Arc;

/// The number of files of one log that are synced concurrently. With page-cache durability, a clean
/// shutdown may find thousands unsynced.
const FILES_AT_ONCE: usize = 8;

impl Log {
    /// Begins a round that covers all that was written; `None` if the log is not open.
    pub(crate) fn begin_round(&self) -> Option<Round> {
        let round = self.state().segments_mut()?.begin_round();
        self.syncs().begin_round();
        self.staging().on_flush_begun();
        Some(round)
    }

    pub(crate) async fn flush(self: &Arc<Self>, round: &Round) -> Result<(), StoreFault> {
        self.dir.check_online()?;
        let syncing = round
            .files
            .clone()
            .into_iter()
            .map(|(base, kind)| Arc::clone(self).flush_file(base, kind));
        at_most(FILES_AT_ONCE, syncing)
            .await
            .into_iter()
            .collect::<Result<Vec<()>, StoreFault>>()?;
        if round.names
            && let Err(error) = sync_dir(&self.dir.fs, &self.folder).await
        {
            return Err(self
                .dir
                .take_offline(format!("syncing directory {}: {error}", self.folder)));
        }
        Ok(())
    }

    /// A failed sync is never retried, because the kernel may have dropped the dirty pages.
    async fn flush_file(self: Arc<Self>, base: Offset, kind: Kind) -> Result<(), StoreFault> {
        let version = self.state().version();
        let _permit = self.permits().acquire(Activity::Sync).await;
        let synced = match self.cx.files.get(self.id, base, kind).await {
            Ok(file) => sync_file(&file).await,
            Err(error) => Err(error),
        };
        match synced {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && !self.state().has_segment(base) =>
            {
                probe!("a segment was deleted before its sync");
                Ok(())
            }
            // A recovered segment counts as durable, so it may be compacted before it is synced
            // here. Its replacement is durable.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && self.state().is_rewritten_since(version) =>
            {
                probe!("a segment was replaced before its sync");
                Ok(())
            }
            Err(error) => {
                probe!("a sync failed");
                Err(self
                    .dir
                    .take_offline(format!("syncing {}: {error}", kind.path(&self.folder, base))))
            }
            Ok(()) => Ok(()),
        }
    }
}
