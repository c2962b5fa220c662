//! What a segment's object says about itself, without its manifest.

use super::RemoteSegment;
use super::layout::SegmentName;
use super::segment::{Index, MAGIC};
use bytes::Bytes;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::marker::Marker;

/// A segment whose checksums all match.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inspection {
    /// Its entry in a manifest.
    pub segment: RemoteSegment,
    /// The producers that have a marker in it, in ascending order.
    pub ended: Vec<ProducerId>,
    /// The producers with committed records after their last marker.
    pub open: Vec<ProducerId>,
    /// The time of its newest commit marker.
    pub last_commit: Option<Timestamp>,
}

impl Inspection {
    /// Verifies an object.
    ///
    /// # Errors
    /// It is corrupt.
    pub fn of(name: SegmentName, object: &Bytes) -> Result<Self, String> {
        let (mut position, mut batches) = (0, Vec::new());
        // No offset is high enough to begin with these bytes.
        while let Some(rest) = object.get(position..).filter(|rest| !rest.starts_with(MAGIC)) {
            let header = BatchHeader::read(rest).map_err(|why| why.to_string())?;
            batches.push((position, header));
            position += header.bytes as usize;
        }
        let (Some((_, first)), Some((_, last)), Some(index)) =
            (batches.first(), batches.last(), object.get(position..))
        else {
            return Err("it is incomplete".to_owned());
        };
        let size = |bytes: usize| u32::try_from(bytes).map_err(|_| "it is too large");
        let mut segment = RemoteSegment {
            base: Index::base(index).unwrap_or(first.base_offset),
            end: Offset::ZERO,
            name,
            bytes: size(position)?,
            max_timestamp: name.written(),
            index_bytes: size(index.len())?,
            first_epoch: first.leader_epoch,
            last_epoch: last.leader_epoch,
        };
        let index = Index::decode(&segment, index)?;
        if !index.blocks.iter().all(|block| {
            block.matches(&object[block.bytes.start as usize..block.bytes.end as usize])
        }) {
            return Err("checksum mismatch".to_owned());
        }
        let newest = index
            .blocks
            .iter()
            .map(|block| block.max_timestamp)
            .filter(|time| *time != Timestamp::NONE)
            .max();
        segment.end = last.next_offset();
        segment.max_timestamp = newest.unwrap_or(segment.max_timestamp);
        let mut ended = SortedSet::new();
        let mut open = SortedSet::new();
        let mut last_commit = None;
        for (position, header) in batches.iter().filter(|(_, header)| header.is_transactional()) {
            if !header.is_control() {
                open.insert(header.producer_id);
            } else if let Some(marker) =
                Batch::first(&object.slice(*position..)).ok().as_ref().and_then(Marker::of)
            {
                open.remove(&marker.producer);
                ended.insert(marker.producer);
                last_commit = last_commit.max(marker.is_commit.then_some(header.max_timestamp));
            }
        }
        for producer in index.aborted_across(segment.end) {
            open.remove(&producer);
        }
        Ok(Self {
            segment,
            ended: ended.into_iter().collect(),
            open: open.into_iter().collect(),
            last_commit,
        })
    }

    /// Verifies that it is the object which a manifest lists.
    ///
    /// # Errors
    /// It is another.
    pub fn matching(self, listed: &RemoteSegment) -> Result<Self, String> {
        let is_same = (self.segment.bytes, self.segment.index_bytes)
            == (listed.bytes, listed.index_bytes)
            && self.segment.end >= listed.end;
        if is_same { Ok(self) } else { Err("it does not match the manifest".to_owned()) }
    }
}
