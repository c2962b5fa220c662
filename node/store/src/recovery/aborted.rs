//! Recovers a log's aborted transactions, from the `.txnindex` files that the producer snapshot
//! lists or else from the log.

use super::Loader;
use super::replay::Replay;
use super::walk::Walk;
use crate::format::inventory::Inventory;
use crate::format::io::{LARGE_BYTES, read_at_most};
use crate::format::replace::replace;
use klamm_log::log::aborted::{Aborted, index_path};
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Offset;
use klamm_protocol::{guard, probe};
use klamm_sys::fs::is_full;
use tracing::info;

impl Loader<'_> {
    /// Adds the entries of sealed segments to those that the replay has found, and removes the
    /// index files that nothing refers to.
    pub(super) async fn complete_aborted(
        &mut self,
        inventory: &Inventory,
        walks: &[Walk],
        aborted: &mut Aborted,
        end: Offset,
    ) -> Result<(), StoreFault> {
        let first = walks[0].segment.base;
        // Compaction has removed the aborted records below its checkpoint.
        let floor = self.compacted.map_or(first, |compacted| compacted.clean_below.max(first));
        aborted.forget_below(floor);
        let mut contents = Vec::new();
        for path in aborted.files().map(|base| index_path(self.folder, base)) {
            contents.extend(
                read_at_most(&self.dir.fs, &path, LARGE_BYTES)
                    .await
                    .map_err(|error| self.offline("reading", &path, &error))?,
            );
        }
        // A compaction was interrupted before it joined the indexes of the segments that it had
        // merged. Kafka would delete this one.
        let has_orphan = aborted
            .files()
            .any(|base| walks.binary_search_by_key(&base, |walk| walk.segment.base).is_err());
        let is_invalid =
            has_orphan || self.may_lack_aborts(aborted).await? || !aborted.load(&contents);
        if guard!(AbortIndexTrusted, is_invalid) {
            probe!("the transaction index of a log is rebuilt");
            info!(
                "{}: rebuilding the index of aborted transactions: a .txnindex file is missing or \
                 outdated",
                self.folder
            );
            let segments: Vec<(Offset, u64)> =
                walks.iter().map(|walk| (walk.segment.base, walk.segment.bytes)).collect();
            let mut replay = Replay { next: first, ..Replay::default() };
            self.replay_headers(inventory, &mut replay, &segments, first, end).await?;
            *aborted = std::mem::take(replay.producers.aborted_mut());
        }
        aborted.forget_below(floor);
        let mut needed: SortedSet<Offset> = aborted.files().collect();
        // The next roll writes these too, but Kafka may take over before that, and it trusts the
        // indexes of sealed segments.
        for (base, bytes) in aborted.unlisted_files(
            walks.windows(2).map(|pair| (pair[0].segment.base, pair[1].segment.base)),
        ) {
            let path = index_path(self.folder, base);
            match replace(&self.dir.fs, &path, bytes).await {
                Err(error) if !is_full(&error) => {
                    return Err(self.offline("replacing", &path, &error));
                }
                outcome => needed.extend(outcome.is_ok().then_some(base)),
            }
        }
        for base in inventory.transaction_indexes.difference(&needed) {
            self.remove(&index_path(self.folder, *base)).await?;
        }
        Ok(())
    }
}
