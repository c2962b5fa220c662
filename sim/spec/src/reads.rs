//! Helpers that read requests, responses and logs, for the model and the simulator's other checks.

use bytes::Bytes;
use klamm_protocol::id::{Offset, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::wire::records::marker::Marker;

/// The timestamp with which ListOffsets asks for the end of the readable records.
pub const LATEST: i64 = -1;
/// The same for the log start offset.
pub const EARLIEST: i64 = -2;
/// The same for the record with the largest timestamp.
pub const MAX_TIMESTAMP: i64 = -3;

/// More than any batch of a test holds.
pub(crate) const RECORDS_BYTES_MAX: usize = 64 << 20;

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

/// The offset of the producer's first marker in these batches, and whether it commits.
pub fn transaction_end<'a>(
    producer: ProducerId,
    batches: impl Iterator<Item = &'a Batch>,
) -> Option<(Offset, bool)> {
    batches
        .filter(|it| it.header().producer_id == producer)
        .find_map(|it| Some((it.header().base_offset, Marker::of(it)?.is_commit)))
}

/// The records of a batch that a broker has accepted.
#[inline]
#[must_use]
pub fn records_of(batch: &Batch) -> Vec<Record> {
    let records = Records::of(batch, RECORDS_BYTES_MAX).and_then(Iterator::collect);
    records.expect("a batch that a broker has accepted is valid")
}

/// The bytes of a `records` field, which are empty if it is null.
#[inline]
pub(crate) fn bytes_of(records: &Option<klamm_protocol::wire::Records>) -> Bytes {
    records.as_ref().and_then(|it| it.bytes()).unwrap_or_default()
}

/// The partitions in the topics of a request or a response, each with its topic.
pub fn with_topics<'a, T, P: 'a>(
    topics: &'a [T],
    partitions: impl Fn(&'a T) -> &'a Vec<P>,
) -> impl Iterator<Item = (&'a T, &'a P)> {
    topics.iter().flat_map(move |topic| partitions(topic).iter().map(move |it| (topic, it)))
}

/// The number of leading items, out of `len` sorted ones, that satisfy `is_before`. The time is
/// logarithmic in the number that do not.
pub fn count_before(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    let mut stride = 1;
    while low < high {
        let at = high.saturating_sub(stride).max(low.midpoint(high));
        if is_before(at) {
            low = at + 1;
        } else {
            high = at;
            stride = stride.saturating_mul(2);
        }
    }
    low
}
