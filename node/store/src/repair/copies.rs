//! Takes the batches that a partition's log has lost from other copies of it: the logs of other
//! nodes, and replaced segments.

use super::{Damage, Directory, SEGMENT_BYTES_MAX};
use crate::format::io::{read_at_most, read_text};
use crate::format::names::Kind;
use crate::format::properties::decode_topic;
use crate::recovery::salvage::{Salvaged, Skipped, salvage};
use crate::segment::layout::Layout;
use bytes::{Buf as _, Bytes};
use klamm_log::log::replaced::ALL;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::wire::batch::{Batch, BatchHeader, CRC_FROM};
use std::io;
use std::ops::Range;

/// The batches are held in memory, and join a segment of up to 2 GiB.
const BYTES_MAX: u64 = 1 << 30;

/// The segments of one copy: their offsets and paths.
type Files = Vec<(Range<Offset>, String)>;

/// The batches that copies have of the lost ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct Found {
    batches: SortedMap<Offset, Batch>,
    /// Whether the corrupt log is compacted.
    has_gaps: bool,
}

impl Found {
    /// Inserts the batches into what is left of the segment at `base`. Returns the offsets that
    /// this has restored.
    pub(super) fn fill(&self, base: Offset, segment: &mut Salvaged) -> Vec<Range<Offset>> {
        let (mut restored, mut filled, mut next) = (Vec::<Range<Offset>>::new(), Vec::new(), base);
        let intact = std::mem::take(&mut segment.batches)
            .into_iter()
            .map(|(skipped, batch)| (skipped, Some(batch)));
        for ((mut skipped, following), hole) in
            intact.chain([(segment.tail, None)]).zip(&segment.holes)
        {
            let end = following
                .as_ref()
                .map_or(segment.end, |batch| batch.header().base_offset)
                .max(next);
            let missing_before = |offset: Offset, next| {
                if offset == next || self.has_gaps { Skipped::Nothing } else { Skipped::Unknown }
            };
            for batch in self.select(next..end, hole, skipped) {
                let offsets = batch.header().base_offset..batch.header().next_offset();
                filled.push((missing_before(offsets.start, next), batch.clone()));
                (next, skipped) = (offsets.end, missing_before(end, offsets.end));
                match restored.last_mut().filter(|last| last.end == offsets.start) {
                    Some(last) => last.end = offsets.end,
                    None => restored.push(offsets),
                }
            }
            match following {
                Some(batch) => {
                    next = batch.header().next_offset();
                    filled.push((skipped, batch));
                }
                None => segment.tail = skipped,
            }
        }
        segment.batches = filled;
        restored
    }

    /// The batches for the corrupt bytes `hole`, which lie between these offsets. A compacted log
    /// must get back only what it had there: a copy may still have aborted records whose marker
    /// this log has removed.
    fn select(&self, gap: Range<Offset>, hole: &[u8], skipped: Skipped) -> Vec<&Batch> {
        let all: Vec<&Batch> = self
            .batches
            .range(gap.clone())
            .map(|(_, batch)| batch)
            .filter(|it| it.header().next_offset() <= gap.end)
            .collect();
        let sum = |size: fn(&BatchHeader) -> i64| {
            all.iter().map(|batch| size(batch.header())).sum::<i64>()
        };
        let is_exact = sum(|it| it.bytes.into()) == hole.len() as i64
            && sum(|it| it.next_offset().since(it.base_offset)) == gap.end.since(gap.start);
        if !self.has_gaps || is_exact {
            return all;
        }
        all.into_iter()
            .filter(|batch| is_version_of(batch.header(), hole, skipped))
            .take(1)
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }
}

/// Whether the corrupt bytes were this batch, its start, or what compaction had made of it. A
/// transaction's records must be exactly the same.
fn is_version_of(header: &BatchHeader, hole: &[u8], skipped: Skipped) -> bool {
    let is_at_offset = hole.starts_with(&header.base_offset.0.to_be_bytes());
    let is_cut = (CRC_FROM..header.bytes as usize).contains(&hole.len());
    if is_cut && is_at_offset && hole[CRC_FROM - 4..].starts_with(&header.crc.to_be_bytes()) {
        return true;
    }
    let is_same_size = hole.len() == header.bytes as usize;
    let may_differ = if header.is_control() {
        is_same_size
    } else {
        skipped == Skipped::DataBatch && !header.is_transactional()
    };
    if !is_same_size && !may_differ {
        return false;
    }
    let (stored, actual) = ((&hole[CRC_FROM - 4..]).get_u32(), crc32c::crc32c(&hole[CRC_FROM..]));
    // If its own checksum matches, the base offset may be what is corrupt.
    let is_at_same_offset = stored != actual && is_at_offset;
    (is_same_size && [stored, actual].contains(&header.crc)) || (may_differ && is_at_same_offset)
}

impl Directory {
    /// Searches `others` for each lost range, and this directory's own replaced segments.
    pub(super) async fn find_in_copies(
        &self,
        damage: &Damage,
        others: &[Self],
    ) -> io::Result<Found> {
        let folder = &*damage.folder;
        let (topic, has_gaps) =
            (self.topic(folder).await?, self.inventory(folder).await?.has_compacted_file);
        let mut copies: Vec<(&Self, Files)> =
            self.replaced_files(folder).await?.into_iter().map(|files| (self, files)).collect();
        for other in others {
            if topic.is_some() && other.topic(folder).await? == topic {
                copies.push((other, other.segment_files(folder).await?));
                copies.extend(
                    other.replaced_files(folder).await?.into_iter().map(|files| (other, files)),
                );
            }
        }
        let (mut batches, mut bytes) = (SortedMap::new(), 0);
        for ((lost, epoch), (dir, files)) in damage
            .lost
            .iter()
            .zip(&damage.epochs_after)
            .flat_map(|it| copies.iter().map(move |copy| (it, copy)))
        {
            for batch in dir.read_copy(folder, files, lost, *epoch).await? {
                let header = *batch.header();
                bytes += if batches.contains_key(&header.base_offset) {
                    0
                } else {
                    u64::from(header.bytes)
                };
                batches.entry(header.base_offset).or_insert(batch);
            }
            if bytes > BYTES_MAX {
                return Err(too_much_missing());
            }
        }
        Ok(Found { batches, has_gaps })
    }

    async fn topic(&self, folder: &str) -> io::Result<Option<Uuid>> {
        let stored = read_text(&self.fs, &format!("{folder}/partition.metadata"))
            .await?
            .and_then(|text| decode_topic(&text));
        Ok(self
            .bounds
            .get(folder)
            .map(|bound| bound.topic)
            .filter(|topic| *topic != Uuid::ZERO)
            .or(stored))
    }

    async fn segment_files(&self, folder: &str) -> io::Result<Files> {
        let inventory = self.inventory(folder).await?;
        Ok(inventory
            .logs
            .keys()
            .map(|base| {
                (*base..inventory.base_after(*base).unwrap_or(ALL), Kind::Log.path(folder, *base))
            })
            .collect())
    }

    /// The files of each earlier log in the folder.
    async fn replaced_files(&self, folder: &str) -> io::Result<Vec<Files>> {
        let replaced = self.inventory(folder).await?.replaced;
        let logs = replaced.chunk_by(|one, next| one.number == next.number);
        Ok(logs
            .map(|log| {
                log.iter()
                    .map(|segment| (segment.base..segment.end, segment.path(folder)))
                    .collect()
            })
            .collect())
    }

    /// The intact batches that a copy has of `lost`. The corrupt log has `epoch` after that range,
    /// so both logs are equal up to the copy's last batch of that epoch. What follows may have
    /// diverged.
    async fn read_copy(
        &self,
        folder: &str,
        files: &Files,
        lost: &Range<Offset>,
        epoch: LeaderEpoch,
    ) -> io::Result<Vec<Batch>> {
        let (mut batches, mut agreed, mut bytes) = (Vec::new(), 0, 0);
        for (offsets, path) in files
            .iter()
            .filter(|(offsets, _)| lost.start < offsets.end && offsets.start <= lost.end)
        {
            let segment = if *path == Kind::Log.path(folder, offsets.start) {
                self.salvage(folder, offsets.clone(), LeaderEpoch(0)).await?
            } else {
                self.salvage_replaced(path, offsets.clone()).await?
            };
            for (_, batch) in segment.batches {
                let header = *batch.header();
                if lost.start <= header.base_offset
                    && header.next_offset() <= lost.end
                    && header.leader_epoch <= epoch
                {
                    bytes += u64::from(header.bytes);
                    batches.push(detach(&batch));
                }
                agreed = if header.leader_epoch == epoch { batches.len() } else { agreed };
            }
            if bytes > BYTES_MAX {
                return Err(too_much_missing());
            }
        }
        batches.truncate(agreed);
        Ok(batches)
    }

    pub(super) async fn salvage_replaced(
        &self,
        path: &str,
        offsets: Range<Offset>,
    ) -> io::Result<Salvaged> {
        let (bytes, layout) = (
            read_at_most(&self.fs, path, SEGMENT_BYTES_MAX).await?,
            Layout::new(offsets.start, None),
        );
        salvage(&bytes.unwrap_or_default(), offsets, LeaderEpoch(0), layout).await
    }
}

fn too_much_missing() -> io::Error {
    io::Error::other(
        "more than 1 GiB of the log is missing; replace its folder with that of another replica",
    )
}

/// A batch that does not keep its whole segment in memory.
fn detach(batch: &Batch) -> Batch {
    Batch::first(&batch.pieces().flatten().copied().collect::<Bytes>())
        .expect("its checksum was compared")
}
