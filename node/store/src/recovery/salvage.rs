//! Finds the intact batches in the bytes of a corrupt segment.

use crate::segment::layout::Layout;
use bytes::{Buf as _, Bytes};
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::{Batch, BatchHeader, CRC_FROM};
use std::io;
use std::ops::Range;

/// Where a batch states the length of its rest.
const LENGTH: Range<usize> = 8..12;
/// The size of a transaction marker.
const MARKER_BYTES: usize = 78;

/// The bytes between two intact batches, or between one and an end of the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skipped {
    Nothing,
    /// Exactly one batch, which is no transaction marker.
    DataBatch,
    Unknown,
}

impl Skipped {
    fn of(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            return Self::Nothing;
        }
        if bytes.len() <= CRC_FROM || bytes.len() == MARKER_BYTES {
            return Self::Unknown;
        }
        // Any field can be the corrupt one, so the type of the batch is told by its size. Either of
        // two fields confirms that.
        let has_length = (&bytes[LENGTH]).get_u32() as usize == bytes.len() - LENGTH.end;
        let has_checksum = (&bytes[CRC_FROM - 4..]).get_u32() == crc32c::crc32c(&bytes[CRC_FROM..]);
        if has_length || has_checksum { Self::DataBatch } else { Self::Unknown }
    }
}

/// What is left of a segment.
pub(crate) struct Salvaged {
    /// The intact batches in order, each with what was skipped before it.
    pub(crate) batches: Vec<(Skipped, Batch)>,
    /// What was skipped after the last one.
    pub(crate) tail: Skipped,
    /// The skipped bytes before each batch, and after the last one.
    pub(crate) holes: Vec<Bytes>,
    /// Where the next segment begins, or the log should end.
    pub(crate) end: Offset,
    /// The position and true header of each batch whose stored leader epoch is wrong.
    pub(crate) corrected: Vec<(usize, BatchHeader)>,
}

/// Finds the batches of `bytes` with a valid checksum that fit `offsets` and `layout`, and follow
/// `epoch`.
pub(crate) async fn salvage(
    bytes: &Bytes,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    layout: Layout,
) -> io::Result<Salvaged> {
    salvage_with_epochs(bytes, offsets, epoch, layout, |header| header.leader_epoch).await
}

/// As [`salvage`], where `true_epoch` knows in which leader epoch a batch was written.
pub(crate) async fn salvage_with_epochs(
    bytes: &Bytes,
    offsets: Range<Offset>,
    mut epoch: LeaderEpoch,
    mut layout: Layout,
    true_epoch: impl Fn(&BatchHeader) -> LeaderEpoch,
) -> io::Result<Salvaged> {
    let mut found = Vec::new();
    for (place, batch) in with_valid_checksum(bytes) {
        let (before, after) =
            (layout.at(place.start as u64).await?, layout.at(place.end as u64).await?);
        if before.is_none_or(|gap| gap.offset == batch.header().base_offset)
            && after.is_none_or(|gap| gap.before == batch.header().next_offset())
        {
            let stored = *batch.header();
            let epoch = Some(true_epoch(&stored)).filter(|epoch| *epoch != stored.leader_epoch);
            let corrected = epoch.map(|epoch| batch.stamp(stored.base_offset, epoch));
            found.push((place, corrected.unwrap_or(batch), stored));
        }
    }
    let (mut batches, mut holes, mut next, mut position) =
        (Vec::new(), Vec::new(), offsets.start, 0);
    let mut corrected = Vec::new();
    for (at, (place, batch, stored)) in found.iter().enumerate() {
        // No checksum covers the base offset and the leader epoch, so each batch is also judged by
        // its neighbours.
        let header = batch.header();
        let follows =
            |header: &BatchHeader| header.base_offset >= next && header.leader_epoch >= epoch;
        let later =
            found.get(at + 1).map(|(_, later, _)| later.header()).filter(|later| follows(later));
        let limit = later.map_or(offsets.end, |later| later.base_offset.min(offsets.end));
        // The durable bound of the last segment may be older than its last batches.
        let is_at_bound = header.base_offset == offsets.end && place.start > position;
        let is_in_place = header.base_offset == next
            || is_at_bound
            || header.next_offset() <= limit
            || layout.at(place.start as u64).await?.is_some();
        if follows(header)
            && is_in_place
            && later.is_none_or(|later| later.leader_epoch >= header.leader_epoch)
        {
            batches.push((Skipped::of(&bytes[position..place.start]), batch.clone()));
            holes.push(bytes.slice(position..place.start));
            corrected.extend((header != stored).then_some((place.start, *header)));
            (next, epoch, position) = (header.next_offset(), header.leader_epoch, place.end);
        }
    }
    holes.push(bytes.slice(position..));
    let tail = Skipped::of(&bytes[position..]);
    Ok(Salvaged { batches, tail, holes, end: offsets.end, corrected })
}

fn with_valid_checksum(bytes: &Bytes) -> Vec<(Range<usize>, Batch)> {
    let (mut found, mut position) = (Vec::new(), 0);
    while position < bytes.len() {
        let batch = BatchHeader::read(&bytes[position..])
            .ok()
            .and_then(|_| Batch::first(&bytes.slice(position..)).ok());
        let batch = batch.filter(|batch| {
            batch.header().last_offset_delta >= 0 && batch.header().base_offset.0 < i64::MAX / 2
        });
        let place =
            position..position + batch.as_ref().map_or(1, |batch| batch.header().bytes as usize);
        position = place.end;
        found.extend(batch.map(|batch| (place, batch)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::batch;

    #[tokio::test]
    async fn a_flipped_byte_costs_only_its_own_batch() {
        let batches: Vec<Batch> = (0..4).map(|n| batch(10 * n, 3, 10, 1000, 5)).collect();
        let whole: Vec<u8> = batches.iter().flat_map(Batch::pieces).flatten().copied().collect();
        let size = whole.len() / 4;
        // The epoch of the last batch has no later one to be compared with.
        for at in (0..whole.len()).filter(|at| !(3 * size + 12..3 * size + 16).contains(at)) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            let kept = salvage(
                &bytes.into(),
                Offset(0)..Offset(40),
                LeaderEpoch(0),
                Layout::new(Offset(0), None),
            )
            .await
            .unwrap()
            .batches;
            let bases: Vec<usize> = kept
                .iter()
                .map(|(_, batch)| usize::try_from(batch.header().base_offset.0 / 10).unwrap())
                .collect();
            assert_eq!(bases, (0..4).filter(|n| *n != at / size).collect::<Vec<_>>(), "byte {at}");
        }
    }

    #[tokio::test]
    async fn batches_beyond_the_bound_survive_a_corrupt_one_just_below_it() {
        let batches: Vec<Batch> = (0..4).map(|n| batch(n, 3, 1, 1000, 5)).collect();
        let whole: Vec<u8> = batches.iter().flat_map(Batch::pieces).flatten().copied().collect();
        for (at, mask) in [(7, 3), (63, 1)] {
            let mut bytes = whole.clone();
            bytes[whole.len() / 4 + at] ^= mask;
            let (bytes, layout) = (bytes.into(), Layout::new(Offset(0), None));
            let kept = salvage(&bytes, Offset(0)..Offset(2), LeaderEpoch(0), layout).await.unwrap();
            let kept: Vec<_> = kept.batches.into_iter().map(|(_, batch)| *batch.header()).collect();
            assert_eq!(kept, [0, 2, 3].map(|n| *batches[n].header()), "byte {at}");
        }
    }
}
