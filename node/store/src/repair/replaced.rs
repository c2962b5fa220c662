//! Continues a log with its replaced segments, if its leader was lost before it had replicated
//! everything again.

use super::Directory;
use crate::format::bound::CleanedSize;
use crate::format::inventory::Inventory;
use crate::format::io::{remove_if_there, sync_dir};
use crate::format::names::Kind;
use crate::format::replaced::ReplacedSegment;
use crate::format::swap::{Compacted, save_compacted};
use crate::recovery::salvage::{Salvaged, Skipped};
use bytes::Bytes;
use klamm_log::log::replaced::ALL;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerId};
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use std::io;
use std::ops::Range;

/// The end of a log, as batches are added to it.
#[derive(Default)]
struct LogEnd {
    offset: Offset,
    /// `None` while the log is empty.
    epoch: Option<LeaderEpoch>,
    /// The producers with an open transaction.
    open: SortedSet<ProducerId>,
}

impl LogEnd {
    fn advance(&mut self, header: &BatchHeader) {
        (self.offset, self.epoch) = (header.next_offset(), Some(header.leader_epoch));
        if header.is_control() {
            self.open.remove(&header.producer_id);
        } else if header.is_transactional() && header.records > 0 {
            self.open.insert(header.producer_id);
        }
    }
}

impl Directory {
    /// The offsets after the end of a log that its replaced segments have. `None` if they have
    /// none, or have diverged from the log.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn replaced_offsets(&self, folder: &str) -> io::Result<Option<Range<Offset>>> {
        let parts = self.continuation(folder, &self.inventory(folder).await?).await?;
        Ok(parts.first().zip(parts.last()).map(|((_, first), (_, last))| first.start..last.end))
    }

    /// Appends the batches at those offsets to the log. Some may be corrupt, so [`Self::check`]
    /// must follow.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn restore_replaced(&self, folder: &str) -> io::Result<()> {
        self.reset_derived_files(folder).await?;
        let (fs, inventory) = (&self.fs, self.inventory(folder).await?);
        let parts = self.continuation(folder, &inventory).await?;
        let (Some(active), Some((_, last))) = (inventory.logs.keys().next_back(), parts.last())
        else {
            return Ok(());
        };
        if inventory.has_compacted_file {
            save_compacted(
                fs,
                folder,
                Compacted { gaps_below: last.end, clean_below: Offset::ZERO },
            )
            .await?;
        }
        let segment = self.salvage(folder, *active..ALL, LeaderEpoch(0)).await?;
        if segment.tail != Skipped::Nothing {
            let without_tail = self.stage(folder, &pieces(&segment, *active..ALL)).await?;
            fs.rename(&without_tail, &Kind::Log.path(folder, *active)).await?;
        }
        for (replaced, offsets) in &parts {
            let segment =
                self.salvage_replaced(&replaced.path(folder), replaced.base..replaced.end).await?;
            let new = self.stage(folder, &pieces(&segment, offsets.clone())).await?;
            // The bound comes first. Otherwise an interruption would leave a corrupt batch above
            // it, which a start truncates with all that follows.
            self.bounds.raise(folder, offsets.end, LeaderEpoch(-1)).await?;
            self.bounds.update(folder, |bound| bound.cleaned = CleanedSize::default()).await?;
            self.bounds.flush().await?;
            fs.rename(&new, &Kind::Log.path(folder, offsets.start)).await?;
            sync_dir(fs, folder).await?;
        }
        // The log had restarted below its first record.
        if segment.batches.is_empty() && inventory.logs.len() == 1 && *active < parts[0].1.start {
            self.bounds.update(folder, |bound| bound.start = parts[0].1.start).await?;
            self.bounds.flush().await?;
            remove_if_there(fs, &Kind::Log.path(folder, *active)).await?;
        }
        for (replaced, _) in &parts {
            remove_if_there(fs, &replaced.path(folder)).await?;
        }
        sync_dir(fs, folder).await
    }

    /// The replaced segments that continue the log, each with the offsets to take from it.
    async fn continuation(
        &self,
        folder: &str,
        inventory: &Inventory,
    ) -> io::Result<Vec<(ReplacedSegment, Range<Offset>)>> {
        let (mut parts, mut end) = (Vec::new(), LogEnd::default());
        for base in inventory
            .logs
            .keys()
            .filter(|_| !inventory.replaced.is_empty() && inventory.restart.is_none())
        {
            end.offset = *base;
            self.salvage(folder, *base..ALL, LeaderEpoch(0))
                .await?
                .batches
                .iter()
                .for_each(|(_, batch)| end.advance(batch.header()));
        }
        // The latest restart first: the log before it had replicated the start of the earlier ones.
        for log in inventory
            .replaced
            .chunk_by(|one, next| one.number == next.number)
            .rev()
            .filter(|_| inventory.restart.is_none())
        {
            let (mut agrees, mut open) = (end.epoch.is_none(), end.open.clone());
            for replaced in log {
                if replaced.end < end.offset {
                    continue;
                }
                let batches = self
                    .salvage_replaced(&replaced.path(folder), replaced.base..replaced.end)
                    .await?
                    .batches;
                let headers = || batches.iter().map(|(_, batch)| batch.header());
                // Two logs are equal up to an offset at which both have the same epoch.
                agrees |= headers().any(|header| {
                    Some(header.leader_epoch) == end.epoch && header.next_offset() >= end.offset
                });
                let first = end.offset.max(replaced.base);
                for header in headers().filter(|header| agrees && header.base_offset >= first) {
                    // Compaction may have removed the marker of a transaction whose aborted records
                    // the new log still has.
                    if inventory.has_compacted_file
                        && !open.is_empty()
                        && (header.base_offset > end.offset || header.records == 0)
                    {
                        parts
                            .extend((end.offset > first).then_some((*replaced, first..end.offset)));
                        return Ok(parts);
                    }
                    end.advance(header);
                    open.retain(|producer| end.open.contains(producer));
                }
                if agrees
                    && replaced.end != ALL
                    && (open.is_empty() || !inventory.has_compacted_file)
                {
                    end.offset = replaced.end;
                }
                parts.extend((end.offset > first).then_some((*replaced, first..end.offset)));
            }
        }
        Ok(parts)
    }
}

/// The bytes of a segment for these offsets. Corrupt ones among them stay, so that a check finds
/// what is lost.
fn pieces(segment: &Salvaged, offsets: Range<Offset>) -> Vec<Bytes> {
    let (mut pieces, mut next) = (Vec::new(), offsets.start);
    let is_within = |batch: &Batch| {
        offsets.start <= batch.header().base_offset && batch.header().next_offset() <= offsets.end
    };
    for ((_, batch), hole) in
        segment.batches.iter().zip(&segment.holes).filter(|((_, batch), _)| is_within(batch))
    {
        pieces.extend(
            (batch.header().base_offset > next)
                .then_some(hole)
                .into_iter()
                .chain(batch.pieces())
                .cloned(),
        );
        next = batch.header().next_offset();
    }
    pieces
        .extend(segment.holes.last().filter(|_| next < offsets.end && offsets.end != ALL).cloned());
    pieces
}
