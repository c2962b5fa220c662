//! Takes the acquired records out of the batches of a `ShareFetch` response.

use super::Acknowledgement;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::share_fetch::PartitionData;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};

/// The `AcknowledgeType` of an offset without a record for the application: a transaction marker,
/// or one that compaction has removed.
const GAP: i8 = 0;
/// The maximum number of offsets taken from a response per partition. The locks of any others
/// expire.
const OFFSETS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Acquired {
    /// The records, with their delivery counts.
    pub(super) records: Vec<(Record, i16)>,
    /// The other acquired offsets, and how to acknowledge them.
    pub(super) others: Vec<(Offset, i8)>,
    /// The first acquired offset that cannot be decoded.
    pub(super) corrupt: Option<Offset>,
}

pub(super) fn decode(data: &PartitionData, decompressed_max_bytes: usize) -> Acquired {
    let bytes = data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
    let ranges = data.acquired_records.iter();
    let offsets = ranges.flat_map(|it| {
        (it.first_offset.0..=it.last_offset.0).map(|offset| (Offset(offset), it.delivery_count))
    });
    let mut remaining: SortedMap<Offset, i16> = offsets.take(OFFSETS_MAX).collect();
    let mut acquired = Acquired::default();
    let mut decoded_bytes = 0;
    let mut decoded_until = Offset::ZERO;
    for batch in Batch::readable(&bytes).0 {
        let Ok(records) = Records::of(&batch, decompressed_max_bytes)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        else {
            break;
        };
        let records = records.into_iter().filter(|_| !batch.header().is_control());
        acquired
            .records
            .extend(records.filter_map(|record| {
                remaining.remove(&record.offset).map(|count| (record, count))
            }));
        decoded_bytes += batch.header().bytes as usize;
        decoded_until = batch.header().next_offset();
    }
    // An offset is a gap only if the batches around it are known. Acknowledging it as one would
    // discard a record.
    let is_gap = |offset: Offset| {
        offset < decoded_until || (decoded_bytes == bytes.len() && decoded_bytes > 0)
    };
    acquired.corrupt = remaining.keys().copied().find(|offset| !is_gap(*offset));
    acquired.others = remaining
        .keys()
        .map(|offset| (*offset, if is_gap(*offset) { GAP } else { Acknowledgement::Release as i8 }))
        .collect();
    acquired
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::LeaderEpoch;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::api::share_fetch::AcquiredRecords;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    #[test]
    fn missing_offsets_are_gaps_unless_their_batch_is_corrupt() {
        let mut bytes = Vec::new();
        for base in [0, 3] {
            let mut builder = BatchBuilder::new(Compression::None, None);
            (0..2).for_each(|_| builder.push(Timestamp(1), &Payload::default()));
            builder
                .finish(Identity::NONE)
                .stamp(Offset(base), LeaderEpoch(0))
                .pieces()
                .for_each(|piece| bytes.extend_from_slice(piece));
        }
        let run = |bytes: Vec<u8>| {
            let acquired_records = vec![AcquiredRecords {
                first_offset: Offset(1),
                last_offset: Offset(3),
                delivery_count: 2,
            }];
            let records = Some([bytes::Bytes::from(bytes)].into_iter().collect());
            let it =
                decode(&PartitionData { records, acquired_records, ..Default::default() }, 1000);
            (
                it.records
                    .iter()
                    .map(|(record, count)| (record.offset.0, *count))
                    .collect::<Vec<_>>(),
                it.others,
                it.corrupt,
            )
        };
        assert_eq!(run(bytes.clone()), (vec![(1, 2), (3, 2)], vec![(Offset(2), GAP)], None));
        assert_eq!(run(Vec::new()).2, Some(Offset(1)));
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(
            run(bytes),
            (vec![(1, 2)], vec![(Offset(2), 2), (Offset(3), 2)], Some(Offset(2)))
        );
    }
}
