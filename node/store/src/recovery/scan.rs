//! Scans the segments that a crash may have torn, and decides whether an invalid batch is a torn
//! write or corruption.

use super::replay::Replay;
use super::salvage::salvage;
use super::walk::{Walk, walk};
use super::{InvalidTail, Loader, SCAN_BYTES, damaged, torn};
use crate::format::bounds::BOUNDS_FILE;
use crate::format::inventory::Inventory;
use crate::format::names::Kind;
use crate::format::swap::Compacted;
use crate::segment::cursor::Cursor;
use crate::segment::layout::Layout;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::{guard, probe, required};
use std::io;
use tracing::warn;

impl Loader<'_> {
    /// Checks every batch from the segment that holds `point` on, and cuts the log before the first
    /// bad one. If that is the last segment, it may begin near a synced producer snapshot instead,
    /// and then leaves the replay to the caller.
    pub(super) async fn scan(
        &mut self,
        inventory: &mut Inventory,
        point: Offset,
    ) -> Result<(Vec<Walk>, Option<Replay>), StoreFault> {
        let first = *inventory.logs.keys().next().expect("a log has a segment");
        let from = inventory.logs.range(..=point).next_back().map_or(first, |(base, _)| *base);
        let mut walks = self.sealed(inventory, ..from).await?;
        let mut resumed = self.skip_synced(inventory, from).await?;
        let mut replay =
            if resumed.is_some() { None } else { Some(self.replay_below(inventory, from).await?) };
        let mut next = from;
        let synced = self.synced();
        let scanned: Vec<(Offset, u64)> =
            inventory.logs.range(from..).map(|(base, bytes)| (*base, *bytes)).collect();
        for (at, (base, bytes)) in scanned.iter().copied().enumerate() {
            let (mut cursor, begun) = match resumed.take() {
                Some(resumed) => resumed,
                None => (self.cursor(inventory, base, bytes, SCAN_BYTES).await?, Walk::empty(base)),
            };
            let mut walk = walk(begun, &mut cursor, self.rules(true), replay.as_mut()).await;
            self.unsynced.push(cursor.window().file().clone());
            next = walk.next;
            let following = scanned.get(at + 1).map_or(next, |(following, _)| *following);
            let is_torn = self.ends_in_torn_write(inventory, &walk, following, synced).await?;
            if guard!(PageCacheTrusted, next >= synced) {
                self.rewrite_unsynced(&mut cursor, &walk, bytes).await?;
            }
            drop(cursor);
            if walk.stopped.is_some() {
                probe!("recovery cut a torn tail");
                self.cut(&walk).await?;
            }
            if !is_torn {
                next = following;
            }
            // As while appending, a short active segment needs no index files yet.
            let has_files = [Kind::Offsets, Kind::Times]
                .iter()
                .any(|kind| inventory.indexes.contains(&(base, *kind)));
            if at + 1 < scanned.len() || has_files || walk.tail.unwritten() >= self.index_run {
                self.write_indexes(&mut walk).await?;
            }
            let next_base = if is_torn { None } else { inventory.base_after(base) };
            self.save_layout(inventory, &mut walk, next_base).await?;
            walks.push(walk);
            if is_torn {
                self.drop_above(inventory, base).await?;
                break;
            }
        }
        if let Some(replay) = &mut replay {
            replay.reach(next);
        }
        Ok((walks, replay))
    }

    /// Whether the log must be truncated where `walk` ends. The next segment begins at `following`.
    /// Fails if that would lose batches that may have been synced.
    async fn ends_in_torn_write(
        &self,
        inventory: &Inventory,
        walk: &Walk,
        following: Offset,
        synced: Offset,
    ) -> Result<bool, StoreFault> {
        let next = walk.next;
        if let Some(stop) = &walk.stopped
            && required!(TornTakenForCorruption, stop.verified < synced || stop.unreadable)
        {
            probe!("recovery found damage below the recovery point");
            return Err(damaged(stop.verified, &stop.why));
        }
        // A crash may take a sealed segment's end at the border of a batch.
        let is_compacted = Compacted::allows_gap_before(self.compacted, following);
        let is_torn =
            walk.stopped.is_some() || following < next || (following > next && !is_compacted);
        if is_torn && next < synced {
            probe!("a segment ended below the recovery point");
            return Err(damaged(
                next,
                format!("a segment ends there, but the log was synced up to offset {synced}"),
            ));
        }
        if is_torn {
            self.require_bound(inventory, next).await?;
            self.require_torn(inventory, walk).await?;
        }
        Ok(is_torn)
    }

    /// Before a truncation to `end`. If the log's bound is corrupt, what follows may have been
    /// synced.
    pub(super) async fn require_bound(
        &self,
        inventory: &Inventory,
        end: Offset,
    ) -> Result<(), StoreFault> {
        if !self.dir.bounds.may_be_lost(self.folder) {
            return Ok(());
        }
        self.extend_bound(inventory, end).await?;
        Err(damaged(
            end,
            format!(
                "the batch there is invalid or missing, and may have been synced: {BOUNDS_FILE} \
                 has a corrupt record"
            ),
        ))
    }

    /// Before a truncation to the end of `walk`. The bound of the metadata log is durable before
    /// each acknowledgement.
    async fn require_torn(&self, inventory: &Inventory, walk: &Walk) -> Result<(), StoreFault> {
        let may_be_acknowledged =
            self.tail == InvalidTail::Inspect && self.folder != METADATA_FOLDER;
        if !guard!(RecentCorruptionTruncated, may_be_acknowledged) {
            return Ok(());
        }
        let Some(stop) = &walk.stopped else { return Ok(()) };
        let Segment { base, bytes: position, .. } = walk.segment;
        let rest = self
            .open(Kind::Log, base)
            .await?
            .read_at(position, (inventory.logs[&base] - position) as usize)
            .await;
        if !torn::is_corrupt(
            &rest.map_err(|error| self.offline("reading a segment of", self.folder, &error))?,
            position,
            walk.next,
        ) {
            return Ok(());
        }
        probe!("recovery found corruption above the durable bound");
        self.extend_bound(inventory, walk.next).await?;
        Err(damaged(
            walk.next,
            format!(
                "the batch there is complete but invalid, and may have been acknowledged ({})",
                stop.why
            ),
        ))
    }

    /// Makes the bound cover the invalid batch at `end` and all intact ones. That keeps the log
    /// corrupt at later starts, and lets a repair salvage them.
    async fn extend_bound(&self, inventory: &Inventory, end: Offset) -> Result<(), StoreFault> {
        let (base, bytes) = inventory.logs.last_key_value().expect("a log has a segment");
        let file = self.open(Kind::Log, *base).await?;
        let found = async {
            let content = file.read_at(0, *bytes as usize).await?;
            salvage(&content, *base..base.plus(1 << 31), LeaderEpoch(0), Layout::new(*base, None))
                .await
        };
        let found = found
            .await
            .map_err(|error| self.offline("reading a segment of", self.folder, &error))?;
        let last = found.batches.last().map_or(*base, |(_, batch)| batch.header().next_offset());
        self.dir
            .bounds
            .raise(self.folder, last.max(end.plus(1)), LeaderEpoch(-1))
            .await
            .map_err(|error| self.dir.bounds_failed(&error))?;
        self.dir.flush_bounds().await
    }

    /// Writes the valid batches above the synced offset again, and the file's length. After a
    /// failed sync the page cache has changes that the disk lacks, and another sync would skip
    /// them. The batches are verified again, because their pages may have been evicted since the
    /// walk.
    async fn rewrite_unsynced(
        &self,
        cursor: &mut Cursor,
        walk: &Walk,
        file_bytes: u64,
    ) -> Result<(), StoreFault> {
        let (synced, end, file) =
            (self.synced(), walk.segment.bytes, cursor.window().file().clone());
        let check = |outcome: io::Result<()>| match outcome {
            // A full copy-on-write file system refuses even this. The log must open, or no records
            // could be deleted to free space.
            Err(error) if !klamm_sys::fs::is_full(&error) => Err(self.offline(
                "rewriting",
                &Kind::Log.path(self.folder, walk.segment.base),
                &error,
            )),
            Ok(()) | Err(_) => Ok(()),
        };
        if walk.next > synced && end > 0 {
            let unreadable = |why| damaged(synced.max(walk.segment.base), why);
            cursor.rewind();
            if let Some(entry) = walk.tail.floors(synced).first() {
                cursor.jump(*entry).await.map_err(unreadable)?;
            }
            cursor.find(synced).await.map_err(unreadable)?;
            while cursor.position() < end {
                let (position, mut bytes) = (cursor.position(), Vec::new());
                while cursor.position() < end && bytes.len() < SCAN_BYTES {
                    let batch = cursor
                        .next_batch()
                        .await
                        .map_err(unreadable)?
                        .expect("the file does not end before the walk");
                    batch.pieces().for_each(|piece| bytes.extend_from_slice(piece));
                }
                check(file.write_at(position, &[bytes.into()]).await)?;
            }
        }
        check(file.set_len(file_bytes).await)
    }

    /// Removes the segments behind `base`, newest first.
    async fn drop_above(
        &mut self,
        inventory: &mut Inventory,
        base: Offset,
    ) -> Result<(), StoreFault> {
        let above: Vec<Offset> =
            inventory.logs.range(base.plus(1)..).rev().map(|(base, _)| *base).collect();
        for base in above {
            probe!("recovery removed a segment behind a torn one");
            warn!(
                "{}: truncating the log: deleting unsynced segment {base}, which follows an \
                 incomplete one",
                self.folder
            );
            self.unlink(inventory, base).await?;
        }
        Ok(())
    }

    pub(super) async fn cut(&mut self, walk: &Walk) -> Result<(), StoreFault> {
        let path = Kind::Log.path(self.folder, walk.segment.base);
        let why = walk.stopped.as_ref().map_or("", |stop| &stop.why);
        warn!(
            "{}: truncating the log to offset {}: the write after the last sync is incomplete \
             ({why})",
            self.folder, walk.next
        );
        let file = self.open(Kind::Log, walk.segment.base).await?;
        file.set_len(walk.segment.bytes)
            .await
            .map_err(|error| self.offline("truncating", &path, &error))?;
        self.unsynced.push(file);
        Ok(())
    }
}
