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
}

/// Finds the batches of `bytes` with a valid checksum that fit `offsets` and `layout`, and follow
/// `epoch`.
pub(crate) async fn salvage(
    bytes: &Bytes,
    offsets: Range<Offset>,
    mut epoch: LeaderEpoch,
    mut layout: Layout,
) -> io::Result<Salvaged> {
    let mut found = Vec::new();
    for (place, batch) in with_valid_checksum(bytes) {
        let (before, after) =
            (layout.at(place.start as u64).await?, layout.at(place.end as u64).await?);
        if before.is_none_or(|gap| gap.offset == batch.header().base_offset)
            && after.is_none_or(|gap| gap.before == batch.header().next_offset())
        {
            found.push((place, batch));
        }
    }
    let (mut batches, mut holes, mut next, mut position) =
        (Vec::new(), Vec::new(), offsets.start, 0);
    for (at, (place, batch)) in found.iter().enumerate() {
        // No checksum covers the base offset and the leader epoch, so each batch is also judged by
        // its neighbours.
        let header = batch.header();
        let follows =
            |header: &BatchHeader| header.base_offset >= next && header.leader_epoch >= epoch;
        let later =
            found.get(at + 1).map(|(_, later)| later.header()).filter(|later| follows(later));
        let limit = later.map_or(offsets.end, |later| later.base_offset.min(offsets.end));
        let is_in_place = header.base_offset == next
            || header.next_offset() <= limit
            || layout.at(place.start as u64).await?.is_some();
        if follows(header)
            && is_in_place
            && later.is_none_or(|later| later.leader_epoch >= header.leader_epoch)
        {
            batches.push((Skipped::of(&bytes[position..place.start]), batch.clone()));
            holes.push(bytes.slice(position..place.start));
            (next, epoch, position) = (header.next_offset(), header.leader_epoch, place.end);
        }
    }
    holes.push(bytes.slice(position..));
    Ok(Salvaged { batches, tail: Skipped::of(&bytes[position..]), holes, end: offsets.end })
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
}
