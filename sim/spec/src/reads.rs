//! The rules of Fetch and ListOffsets that hold in any state of a cluster. Both this crate's model
//! and the simulator's model of a cluster under faults apply them.

use klamm_protocol::id::{Offset, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest};
use klamm_protocol::wire::records::marker::Marker;
use std::ops::Range;

/// The timestamp with which ListOffsets asks for the end of the readable records.
pub const LATEST: i64 = -1;
/// The same for the log start offset.
pub const EARLIEST: i64 = -2;
/// The same for the record with the largest timestamp.
pub const MAX_TIMESTAMP: i64 = -3;

/// A partition as it appears on the wire, with either the name or the id of its topic.
pub type Key<'a> = (&'a str, Uuid, PartitionIndex);

/// The partitions that a fetch removes from its session (KIP-227).
pub fn forgotten(request: &FetchRequest) -> impl Iterator<Item = Key<'_>> {
    request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| (topic.topic.as_str(), topic.topic_id, *index))
    })
}

/// The partitions that a fetch adds to its session or changes in it, with their positions.
pub fn requested(request: &FetchRequest) -> impl Iterator<Item = (Key<'_>, &FetchPartition)> {
    request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| ((topic.topic.as_str(), topic.topic_id, it.partition), it))
    })
}

/// The offset up to which a consumer with this isolation level can read.
#[must_use]
pub fn readable_end(isolation_level: i8, high_watermark: Offset, last_stable: Offset) -> Offset {
    if isolation_level == 1 { last_stable } else { high_watermark }
}

/// The offset of the marker that ends a producer's transaction, and whether it commits. `markers`
/// are those from one of its batches on, with their offsets.
pub fn transaction_end(
    producer: ProducerId,
    mut markers: impl Iterator<Item = (Offset, Marker)>,
) -> Option<(Offset, bool)> {
    markers.find(|(_, it)| it.producer == producer).map(|(offset, it)| (offset, it.is_commit))
}

/// What a lookup by time finds: the first of these records that is at least as recent, and lies in
/// the range. Each has an offset, a timestamp, and whatever else the caller needs.
pub fn first_at<T>(
    time: Timestamp,
    offsets: &Range<Offset>,
    records: impl IntoIterator<Item = (Offset, Timestamp, T)>,
) -> Option<(Offset, Timestamp, T)> {
    records.into_iter().find(|(offset, at, _)| *at >= time && offsets.contains(offset))
}
