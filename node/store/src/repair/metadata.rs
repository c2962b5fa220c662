//! Repair of the metadata log, which cannot have gaps. It is reduced to the newest valid snapshot
//! and the unbroken run of batches after it. Both may come from other nodes, or from segments that
//! were set aside.

use super::{CORRUPT, Damage, Directory, SEGMENT_BYTES_MAX};
use crate::format::bound::Bound;
use crate::format::deletion::set_aside;
use crate::format::io::{read_at_most, sync_dir};
use crate::format::names::{Kind, offset_of};
use crate::format::replace::replace;
use crate::legacy;
use crate::recovery::salvage::{Skipped, salvage};
use crate::segment::layout::Layout;
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::checkpoint::{RECOVERY_FLOOR_FILE, decode_tail};
use klamm_log::log::snapshot::SnapshotId;
use klamm_metadata::controller::snapshot;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::wire::batch::Batch;
use std::io;
use std::ops::Range;

/// The intact parts of one or more copies of the metadata log.
#[derive(Clone, Debug, Default)]
pub(super) struct Parts {
    /// The newest.
    pub(super) snapshot: Option<(SnapshotId, Bytes)>,
    /// By base offset and epoch. Copies can differ where records were not committed.
    pub(super) batches: SortedMap<(Offset, LeaderEpoch), Batch>,
}

/// The log that some parts make up.
pub(super) struct Usable {
    pub(super) offsets: Range<Offset>,
    /// The epoch of its last record.
    pub(super) epoch: LeaderEpoch,
    pub(super) batches: Vec<Batch>,
}

impl Parts {
    fn add_segment(&mut self, base: Offset, batches: Vec<(Skipped, Batch)>) {
        let mut next = base;
        for (skipped, batch) in batches {
            let header = *batch.header();
            // This log has no gaps, so such a batch has a corrupt base offset.
            if skipped == Skipped::Nothing && header.base_offset != next {
                continue;
            }
            next = header.next_offset();
            self.batches.insert((header.base_offset, header.leader_epoch), batch);
        }
    }

    /// Of the runs of batches that follow the snapshot, the one that ends in the latest epoch, and
    /// among those the longest.
    pub(super) fn usable(&self) -> io::Result<Usable> {
        let first = self
            .snapshot
            .as_ref()
            .map_or((Offset::ZERO, LeaderEpoch(0)), |(id, _)| (id.end, id.epoch));
        // For the end offset and epoch of each run, its last batch and the run before that.
        let mut runs = SortedMap::from([(first, None)]);
        for (&(base, epoch), batch) in &self.batches {
            // Each epoch begins with a control batch. Without it, the batches before may be ones
            // that its leader has truncated.
            let earliest = if batch.header().is_control() || base == Offset::ZERO {
                LeaderEpoch(0).min(epoch)
            } else {
                epoch
            };
            if let Some(before) =
                runs.range((base, earliest)..=(base, epoch)).next_back().map(|(tail, _)| *tail)
            {
                runs.insert((batch.header().next_offset(), epoch), Some((batch, before)));
            }
        }
        let (end, epoch) =
            runs.keys().copied().max_by_key(|(end, epoch)| (*epoch, *end)).unwrap_or(first);
        if end == Offset::ZERO {
            return Err(io::Error::other(
                "no valid snapshot or batch has the start of the metadata log; restore it from a \
                 backup or another node",
            ));
        }
        let steps = std::iter::successors(runs[&(end, epoch)], |(_, before)| runs[before]);
        let mut batches: Vec<Batch> = steps.map(|(batch, _)| batch.clone()).collect();
        batches.reverse();
        Ok(Usable { offsets: first.0..end, epoch, batches })
    }
}

impl Directory {
    /// Adds what the segments do not show: records that no valid snapshot covers, and those that
    /// the node has set aside at a start.
    pub(super) async fn check_metadata(&self, damage: &mut Damage) -> io::Result<()> {
        let covered = self.newest_snapshot().await?.map_or(Offset::ZERO, |(id, _)| id.end);
        if covered < damage.offsets.start {
            damage.lost.insert(0, covered..damage.offsets.start);
        }
        if let Some((epoch, end)) = self.recovery_floor().await? {
            damage.skip_to(end, Skipped::Unknown);
            damage.epoch = damage.epoch.max(epoch);
        }
        Ok(())
    }

    async fn recovery_floor(&self) -> io::Result<Option<(LeaderEpoch, Offset)>> {
        Ok(legacy::read_state_file(&self.fs, RECOVERY_FLOOR_FILE)
            .await?
            .and_then(|content| decode_tail(&content)))
    }

    pub(super) async fn restart_metadata(&self, damage: &Damage) -> io::Result<Vec<String>> {
        let (fs, folder, parts) = (&self.fs, METADATA_FOLDER, self.metadata_parts(damage).await?);
        let Usable { offsets, batches, .. } = parts.usable()?;
        if self.recovery_floor().await?.is_some_and(|(_, end)| offsets.end < end) {
            return Err(io::Error::other(
                "the metadata log is being re-replicated; start the node, or run `klamm repair` \
                 with --from",
            ));
        }
        if let Some((id, bytes)) = parts.snapshot {
            replace(fs, &id.file(), bytes).await?;
        }
        let (new, mut kept) = (self.stage(folder, &super::pieces_of(&batches)).await?, Vec::new());
        for base in self.inventory(folder).await?.logs.into_keys() {
            kept.push(set_aside(fs, folder, base).await?);
        }
        fs.rename(&new, &Kind::Log.path(folder, offsets.start)).await?;
        sync_dir(fs, folder).await?;
        let topic = self.bounds.get(folder).map_or(Uuid::ZERO, |bound| bound.topic);
        self.bounds.update(folder, |bound| *bound = Bound::empty(topic, offsets.start)).await?;
        self.bounds.flush().await?;
        Ok(kept)
    }

    /// This directory's parts, and those that `damage` has from other nodes.
    pub(super) async fn metadata_parts(&self, damage: &Damage) -> io::Result<Parts> {
        let mut parts = damage.copies.clone();
        parts.snapshot = parts
            .snapshot
            .into_iter()
            .chain(self.newest_snapshot().await?)
            .max_by_key(|(id, _)| *id);
        for entry in self.entries(METADATA_FOLDER).await? {
            let Some((Some(base), suffix)) =
                entry.name.split_once('.').map(|(stem, suffix)| (offset_of(stem), suffix))
            else {
                continue;
            };
            let offsets = base..Offset(i64::MAX);
            let found = if suffix == "log" {
                self.salvage(METADATA_FOLDER, offsets, LeaderEpoch(0)).await?
            } else if suffix.starts_with("log.") && suffix.ends_with(CORRUPT) {
                let bytes = read_at_most(
                    &self.fs,
                    &format!("{METADATA_FOLDER}/{}", entry.name),
                    SEGMENT_BYTES_MAX,
                )
                .await?;
                salvage(
                    &bytes.unwrap_or_default(),
                    offsets,
                    LeaderEpoch(0),
                    Layout::new(base, None),
                )
                .await?
            } else {
                continue;
            };
            parts.add_segment(base, found.batches);
        }
        Ok(parts)
    }

    /// The newest valid one.
    async fn newest_snapshot(&self) -> io::Result<Option<(SnapshotId, Bytes)>> {
        let mut newest: Option<(SnapshotId, Bytes)> = None;
        for entry in self.entries(METADATA_FOLDER).await? {
            let id = SnapshotId::of_file(&format!("{METADATA_FOLDER}/{}", entry.name));
            let Some(id) = id.filter(|id| newest.as_ref().is_none_or(|(other, _)| other < id))
            else {
                continue;
            };
            let bytes = read_at_most(&self.fs, &id.file(), SEGMENT_BYTES_MAX).await?;
            newest = bytes
                .filter(|bytes| snapshot::decode(bytes).is_ok())
                .map(|bytes| (id, bytes))
                .or(newest);
        }
        Ok(newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::{ProducerEpoch, ProducerId};
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::records::marker::Marker;

    /// Of batches with one record, each given by its offset, its epoch, and whether it is a control
    /// batch.
    fn usable(batches: &[(i64, i32, bool)]) -> Vec<(i64, i32)> {
        let batch = |&(base, epoch, is_control): &(i64, i32, bool)| {
            let (base, epoch) = (Offset(base), LeaderEpoch(epoch));
            let control = Marker {
                producer: ProducerId(0),
                epoch: ProducerEpoch(0),
                is_commit: true,
                coordinator_epoch: 0,
            };
            (
                (base, epoch),
                if is_control {
                    control.batch(Timestamp(0)).stamp(base, epoch)
                } else {
                    super::super::empty_batch(base, epoch)
                },
            )
        };
        let usable = Parts { snapshot: None, batches: batches.iter().map(batch).collect() }
            .usable()
            .unwrap();
        usable
            .batches
            .iter()
            .map(|it| (it.header().base_offset.0, it.header().leader_epoch.0))
            .collect()
    }

    #[test]
    fn the_run_that_reaches_the_latest_epoch_is_kept() {
        assert_eq!(
            usable(&[(0, 5, true), (1, 5, false), (1, 6, true), (2, 5, false), (3, 7, true)]),
            [(0, 5), (1, 5), (2, 5), (3, 7)]
        );
        assert_eq!(
            usable(&[(0, 5, true), (1, 5, false), (2, 5, false), (1, 6, true)]),
            [(0, 5), (1, 6)]
        );
    }

    #[test]
    fn a_batch_is_taken_after_a_gap_only_if_bytes_were_skipped() {
        for (skipped, expected) in [(Skipped::Nothing, vec![4]), (Skipped::Unknown, vec![4, 7])] {
            let batch = |base| super::super::empty_batch(Offset(base), LeaderEpoch(1));
            let mut parts = Parts::default();
            parts.add_segment(Offset(4), vec![(Skipped::Nothing, batch(4)), (skipped, batch(7))]);
            assert_eq!(Vec::from_iter(parts.batches.keys().map(|(base, _)| base.0)), expected);
        }
    }

    #[test]
    fn an_epoch_whose_first_batch_is_lost_continues_no_other() {
        assert_eq!(usable(&[(0, 5, true), (1, 5, false), (2, 6, false)]), [(0, 5), (1, 5)]);
    }
}
