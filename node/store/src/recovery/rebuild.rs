//! Rebuilds leader epochs and producer state from their files and the batch headers after them.

use super::replay::Replay;
use super::walk::Walk;
use super::{Loader, WALK_BYTES, damaged};
use crate::format::inventory::Inventory;
use crate::format::io::{LARGE_BYTES, read_at_most};
use crate::format::names::{Kind, snapshot_path};
use crate::segment::window::Unreadable;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::{guard, mutant, probe};
use std::collections::BTreeMap;
use tracing::warn;

impl Loader<'_> {
    /// The replay up to where a scan begins.
    pub(super) async fn replay_below(
        &mut self,
        inventory: &mut Inventory,
        from: Offset,
    ) -> Result<Replay, StoreFault> {
        let first = *inventory.logs.keys().next().expect("a log has a segment");
        let (mut replay, begin) = self.prepare(inventory, from, first).await?;
        let segments: Vec<(Offset, u64)> =
            inventory.logs.range(..from).map(|(base, bytes)| (*base, *bytes)).collect();
        self.replay_headers(inventory, &mut replay, &segments, begin, from).await?;
        Ok(replay)
    }

    /// The replay of a log that was not scanned.
    pub(super) async fn replay_all(
        &mut self,
        inventory: &Inventory,
        walks: &[Walk],
        end: Offset,
    ) -> Result<Replay, StoreFault> {
        let first = walks[0].segment.base;
        let (mut replay, begin) = self.prepare(inventory, end, first).await?;
        let segments: Vec<(Offset, u64)> =
            walks.iter().map(|walk| (walk.segment.base, walk.segment.bytes)).collect();
        self.replay_headers(inventory, &mut replay, &segments, begin, end).await?;
        replay.reach(end);
        Ok(replay)
    }

    /// What checkpoint and snapshots say, and where a replay up to `until` must begin.
    async fn prepare(
        &mut self,
        inventory: &Inventory,
        until: Offset,
        first: Offset,
    ) -> Result<(Replay, Offset), StoreFault> {
        let saved = self.saved_epochs.as_deref().map(Epochs::decode);
        mutant!(SpoiltEpochsNone, let saved = saved.map(|it| it.or(Some(Epochs::default()))));
        let mut epochs = saved.flatten();
        let noted = epochs.clone().unwrap_or_default();
        // What the checkpoint says of batches that are scanned anyway may be newer, or older, than
        // what is there.
        if let Some(epochs) = &mut epochs {
            guard!(EpochCacheNotCut, self.cut_epochs(epochs, first, until));
        }
        let mut snapshots = BTreeMap::new();
        // What is older than the log knows nothing of producers of segments that are gone.
        for offset in inventory.snapshots.range(first..).rev() {
            if let Some(producers) = self.read_snapshot(*offset).await? {
                snapshots.insert(*offset, producers);
                if *offset <= until {
                    break;
                }
            }
        }
        let snapshot = snapshots.keys().next().copied().filter(|offset| *offset <= until);
        let begin = match (&epochs, snapshot) {
            (Some(_), Some(snapshot)) => snapshot,
            (Some(_) | None, _) => {
                probe!("a log was replayed from its beginning");
                first
            }
        };
        // The same holds for all that is replayed: a full disk may have kept a truncation from
        // reaching the checkpoint.
        if begin < until
            && let Some(epochs) = &mut epochs
        {
            guard!(EpochCacheNotCut, epochs.truncate_from_end(begin));
        }
        let synced =
            self.bound().filter(|bound| bound.epoch.0 >= 0).map(|bound| (bound.end, bound.epoch));
        Ok((
            Replay {
                epochs: epochs.unwrap_or_default(),
                noted,
                synced,
                next: begin,
                snapshots,
                ..Replay::default()
            },
            begin,
        ))
    }

    /// An empty metadata log takes its epoch from its snapshots. Other entries of its file refer to
    /// deleted records.
    pub(super) fn cut_epochs(&self, epochs: &mut Epochs, start: Offset, end: Offset) {
        if self.folder == METADATA_FOLDER {
            epochs.truncate_from_end(end)
        } else {
            epochs.truncate_to(start, end)
        }
    }

    pub(super) async fn read_snapshot(
        &mut self,
        offset: Offset,
    ) -> Result<Option<Producers>, StoreFault> {
        let path = snapshot_path(self.folder, offset);
        // As large as its log has producers; and it may be all that remembers them, so that none is
        // too large.
        let bytes = read_at_most(&self.dir.fs, &path, LARGE_BYTES)
            .await
            .map_err(|error| self.offline("reading", &path, &error))?;
        if let Some(Ok(producers)) = bytes.map(Producers::decode) {
            return Ok(Some(producers));
        }
        probe!("a producer snapshot was no good");
        mutant!(SpoiltProducersNone, return Ok(Some(Producers::default())));
        warn!("deleting the corrupt producer snapshot {path}");
        self.remove(&path).await?;
        Ok(None)
    }

    /// Takes the headers of `begin..until` into the replay.
    pub(super) async fn replay_headers(
        &mut self,
        inventory: &Inventory,
        replay: &mut Replay,
        segments: &[(Offset, u64)],
        begin: Offset,
        until: Offset,
    ) -> Result<(), StoreFault> {
        let skip = segments.partition_point(|(base, _)| *base <= begin).saturating_sub(1);
        for (base, bytes) in
            segments[skip..].iter().copied().filter(|(base, _)| *base < until && begin < until)
        {
            let mut cursor = self.cursor(inventory, base, bytes, WALK_BYTES).await?;
            let index =
                if base < begin { self.open_index(Kind::Offsets, base).await? } else { None };
            let replayed = async {
                if let Some(index) = index {
                    cursor.seek(&index, |entry| entry.is_below(base, begin)).await?;
                }
                while let Some(header) = cursor.peek().await? {
                    let (position, is_replayed) =
                        (cursor.position(), (begin..until).contains(&header.base_offset));
                    // These headers decide which records count as duplicates or as aborted.
                    if is_replayed && (header.is_idempotent() || header.is_transactional()) {
                        cursor.skip_checked().await?;
                    } else {
                        cursor.skip(&header);
                    }
                    if is_replayed {
                        replay.visit(cursor.window(), position, &header).await?;
                    }
                }
                Ok::<_, Unreadable>(())
            };
            if let Err(why) = replayed.await {
                mutant!(TornTailKept, return Ok(()));
                return Err(damaged(cursor.offset(), why));
            }
        }
        Ok(())
    }
}
