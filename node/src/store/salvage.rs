//! Finds the intact batches in the bytes of a corrupt segment.

use bytes::Bytes;
use klamm_core::id::{LeaderEpoch, Offset};
use klamm_core::wire::batch::{Batch, BatchHeader};
use std::ops::Range;

/// The batches of `bytes` with a valid checksum that fit `offsets` and follow `epoch`, in order. Bytes in between are skipped.
pub(crate) fn salvage(bytes: &Bytes, offsets: Range<Offset>, mut epoch: LeaderEpoch) -> Vec<Batch> {
    let found = with_valid_checksum(bytes);
    let (mut kept, mut next) = (Vec::new(), offsets.start);
    for (at, batch) in found.iter().enumerate() {
        // No checksum covers the base offset and the leader epoch, so each batch is also judged by its neighbours.
        let header = batch.header();
        let follows = |header: &BatchHeader| header.base_offset >= next && header.leader_epoch >= epoch;
        let later = found.get(at + 1).map(Batch::header).filter(|later| follows(later));
        let limit = later.map_or(offsets.end, |later| later.base_offset.min(offsets.end));
        let is_in_place = header.base_offset == next || header.next_offset() <= limit;
        if follows(header) && is_in_place && later.is_none_or(|later| later.leader_epoch >= header.leader_epoch) {
            (next, epoch) = (header.next_offset(), header.leader_epoch);
            kept.push(batch.clone());
        }
    }
    kept
}

fn with_valid_checksum(bytes: &Bytes) -> Vec<Batch> {
    let (mut found, mut position) = (Vec::new(), 0);
    while position < bytes.len() {
        let batch = BatchHeader::read(&bytes[position..]).ok().and_then(|_| Batch::first(&bytes.slice(position..)).ok());
        let batch = batch.filter(|batch| batch.header().last_offset_delta >= 0 && batch.header().base_offset.0 < i64::MAX / 2);
        position += batch.as_ref().map_or(1, |batch| batch.header().bytes as usize);
        found.extend(batch);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::contract::batch;

    #[test]
    fn a_flipped_byte_costs_only_its_own_batch() {
        let batches: Vec<Batch> = (0..4).map(|n| batch(10 * n, 3, 10, 1000, 5)).collect();
        let whole: Vec<u8> = batches.iter().flat_map(Batch::pieces).flatten().copied().collect();
        let size = whole.len() / 4;
        // The epoch of the last batch has no later one to be compared with.
        for at in (0..whole.len()).filter(|at| !(3 * size + 12..3 * size + 16).contains(at)) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            let kept = salvage(&bytes.into(), Offset(0)..Offset(40), LeaderEpoch(0));
            let bases: Vec<usize> = kept.iter().map(|batch| usize::try_from(batch.header().base_offset.0 / 10).unwrap()).collect();
            assert_eq!(bases, (0..4).filter(|n| *n != at / size).collect::<Vec<_>>(), "byte {at}");
        }
    }
}
