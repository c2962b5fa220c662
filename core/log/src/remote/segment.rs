//! The format of a remote segment: batches in blocks, followed by an index of the blocks and the
//! aborted transactions.

use super::layout::SegmentName;
use super::{RemoteSegment, seal, unseal};
use crate::log::aborted::AbortedTxn;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use klamm_protocol::checksum::Checksum;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

pub(super) const MAGIC: &[u8; 4] = b"KLS1";
const BLOCK_ENTRY: usize = 8 + 4 + 8 + 4;
const ABORTED_ENTRY: usize = 3 * 8;
/// Batches that are smaller on average are copied together, because each piece of an upload has a
/// cost.
const PIECE_BYTES: usize = 8 << 10;

/// Whole batches that are downloaded and verified together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Its last batch ends exactly at the end of this range.
    pub offsets: Range<Offset>,
    /// Its byte range in the object.
    pub bytes: Range<u64>,
    /// The largest timestamp of its records.
    pub max_timestamp: Timestamp,
    checksum: Checksum,
}

impl Block {
    pub(crate) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Whether `content` has the block's length and checksum.
    pub fn matches(&self, content: &[u8]) -> bool {
        content.len() as u64 == self.len() && Checksum::of(content) == self.checksum
    }
}

/// The index of a remote segment: its blocks and aborted transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    pub(crate) blocks: Vec<Block>,
    /// In the order of their markers.
    aborted: Vec<AbortedTxn>,
}

impl Index {
    /// Reads an index, and checks it against the segment's manifest entry.
    pub fn decode(segment: &RemoteSegment, content: &[u8]) -> Result<Self, String> {
        let mut content = unseal(content, MAGIC)?;
        let count = content.try_get_u32().map_err(|_| "it is incomplete")? as usize;
        let (entries, aborted) = content
            .split_at_checked(count.saturating_mul(BLOCK_ENTRY))
            .ok_or("it is incomplete")?;
        let (mut offset, mut position) = (segment.base, 0);
        let mut block = |mut entry: &[u8]| {
            let offsets = offset..Offset(entry.get_i64());
            let bytes = position..position + u64::from(entry.get_u32());
            (offset, position) = (offsets.end, bytes.end);
            Block {
                offsets,
                bytes,
                max_timestamp: Timestamp(entry.get_i64()),
                checksum: Checksum::from_value(entry.get_u32()),
            }
        };
        let blocks: Vec<Block> =
            entries.as_chunks::<BLOCK_ENTRY>().0.iter().map(|entry| block(entry)).collect();
        if position != u64::from(segment.bytes)
            || offset < segment.end
            || blocks.iter().any(|block| block.offsets.is_empty())
        {
            return Err("it does not match the manifest".to_owned());
        }
        let txn = |mut entry: &[u8]| AbortedTxn {
            producer: ProducerId(entry.get_i64()),
            first: Offset(entry.get_i64()),
            last: Offset(entry.get_i64()),
            last_stable_offset: Offset::UNKNOWN,
        };
        Ok(Self {
            blocks,
            aborted: aborted
                .as_chunks::<ABORTED_ENTRY>()
                .0
                .iter()
                .map(|entry| txn(entry))
                .collect(),
        })
    }

    /// The segment's first offset, which follows the last whole entry. Before format version 10 it
    /// was only in the manifest.
    pub(super) fn base(content: &[u8]) -> Option<Offset> {
        let mut content = unseal(content, MAGIC).ok()?;
        let count = content.try_get_u32().ok()? as usize;
        let (_, rest) =
            content.get(count.checked_mul(BLOCK_ENTRY)?..)?.as_chunks::<ABORTED_ENTRY>();
        rest.first_chunk().map(|bytes| Offset(i64::from_be_bytes(*bytes)))
    }

    /// The producers whose aborted transactions continue at `end`.
    pub(super) fn aborted_across(&self, end: Offset) -> impl Iterator<Item = ProducerId> {
        self.aborted.iter().filter(move |txn| txn.last >= end).map(|txn| txn.producer)
    }

    /// The blocks that end after `offset`.
    pub fn blocks_from(&self, offset: Offset) -> &[Block] {
        &self.blocks[self.blocks.partition_point(|block| block.offsets.end <= offset)..]
    }

    /// The aborted transactions that a reader of `block` must skip.
    pub fn aborted_in(&self, block: &Block) -> Vec<AbortedTxn> {
        let later =
            &self.aborted[self.aborted.partition_point(|txn| txn.last < block.offsets.start)..];
        later.iter().filter(|txn| txn.first < block.offsets.end).copied().collect()
    }
}

/// Collects the batches of a segment.
#[derive(Clone, Debug)]
pub struct SegmentBuilder {
    base: Offset,
    block_bytes: u64,
    blocks: Vec<Block>,
    /// By marker offset.
    aborted: SortedMap<Offset, AbortedTxn>,
    epochs: Option<(LeaderEpoch, LeaderEpoch)>,
    pieces: Vec<Bytes>,
}

impl SegmentBuilder {
    /// An empty segment at `base`. A block exceeds `block_bytes` only if one batch does.
    pub fn new(base: Offset, block_bytes: u64) -> Self {
        Self {
            base,
            block_bytes,
            blocks: Vec::new(),
            aborted: SortedMap::new(),
            epochs: None,
            pieces: Vec::new(),
        }
    }

    /// The offset after its last batch.
    pub fn end(&self) -> Offset {
        self.blocks.last().map_or(self.base, |block| block.offsets.end)
    }

    /// The size of its batches.
    pub fn bytes(&self) -> u64 {
        self.blocks.last().map_or(0, |block| block.bytes.end)
    }

    /// Adds the batches of one read. `aborted` must include every aborted transaction with records
    /// in them.
    pub fn extend(&mut self, batches: &[Batch], aborted: &[AbortedTxn]) {
        batches.iter().for_each(|batch| self.add_to_index(batch));
        let end = self.end();
        self.aborted
            .extend(aborted.iter().filter(|txn| txn.first < end).map(|txn| (txn.last, *txn)));
        let pieces: Vec<&Bytes> = batches.iter().flat_map(Batch::pieces).collect();
        if pieces.iter().map(|piece| piece.len()).sum::<usize>() >= pieces.len() * PIECE_BYTES {
            self.pieces.extend(pieces.into_iter().cloned());
        } else {
            self.pieces.push(
                pieces.into_iter().map(|piece| &piece[..]).collect::<Vec<_>>().concat().into(),
            );
        }
    }

    fn add_to_index(&mut self, batch: &Batch) {
        let (header, offset, position) = (batch.header(), self.end(), self.bytes());
        assert!(
            header.next_offset() > offset,
            "the batch at {} does not continue a remote segment at {offset}",
            header.base_offset
        );
        if self
            .blocks
            .last()
            .is_none_or(|block| block.len() + u64::from(header.bytes) > self.block_bytes)
        {
            self.blocks.push(Block {
                offsets: offset..offset,
                bytes: position..position,
                max_timestamp: Timestamp::NONE,
                checksum: Checksum::default(),
            });
        }
        let block = self.blocks.last_mut().expect("added above");
        block.offsets.end = header.next_offset();
        block.bytes.end = position + u64::from(header.bytes);
        block.max_timestamp = block.max_timestamp.max(header.max_timestamp);
        header.add_batch_to(&mut block.checksum);
        self.epochs.get_or_insert((header.leader_epoch, header.leader_epoch)).1 =
            header.leader_epoch;
    }

    /// The manifest entry and the object, unless there is no batch. Records without timestamps are
    /// retained as if they were from `wall`.
    pub fn finish(
        mut self,
        name: SegmentName,
        wall: Timestamp,
    ) -> Option<(RemoteSegment, Vec<Bytes>)> {
        let (first_epoch, last_epoch) = self.epochs?;
        let small = |number: u64| {
            u32::try_from(number).expect("a segment is limited to 1 GiB and one batch")
        };
        let mut index = BytesMut::from(&MAGIC[..]);
        index.put_u32(small(self.blocks.len() as u64));
        for block in &self.blocks {
            index.put_i64(block.offsets.end.0);
            index.put_u32(small(block.len()));
            index.put_i64(block.max_timestamp.0);
            index.put_u32(block.checksum.value());
        }
        for txn in self.aborted.values() {
            index.put_i64(txn.producer.0);
            index.put_i64(txn.first.0);
            index.put_i64(txn.last.0);
        }
        index.put_i64(self.base.0);
        let index = seal(index);
        let newest = self.blocks.iter().map(|block| block.max_timestamp).max();
        let segment = RemoteSegment {
            base: self.base,
            end: self.end(),
            name,
            bytes: small(self.bytes()),
            index_bytes: small(index.len() as u64),
            max_timestamp: newest.filter(|time| *time != Timestamp::NONE).unwrap_or(wall),
            first_epoch,
            last_epoch,
        };
        self.pieces.push(index);
        Some((segment, self.pieces))
    }
}
