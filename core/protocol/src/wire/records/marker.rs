//! Transaction markers: the control batch that ends a producer's transaction in a partition.
//! Source: Kafka's `EndTransactionMarker`.

use crate::id::{ProducerEpoch, ProducerId, Sequence};
use crate::time::Timestamp;
use crate::wire::batch::{self, Batch, Compression};
use crate::wire::record::{BatchBuilder, Identity, Payload, Records};

/// A marker's one record is far smaller.
const RECORD_BYTES_MAX: usize = 1024;

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Whose transaction it ends.
    pub producer: ProducerId,
    /// The producer's epoch from here on. A higher one fences the earlier epochs.
    pub epoch: ProducerEpoch,
    /// Whether the transaction is committed, rather than aborted.
    pub is_commit: bool,
    /// The leader epoch of the coordinator's partition. Markers of earlier coordinators are
    /// rejected after this one.
    pub coordinator_epoch: i32,
}

impl Marker {
    /// The marker in a batch, if it is one.
    #[must_use]
    pub fn of(batch: &Batch) -> Option<Self> {
        let header = batch.header();
        if !(header.is_control() && header.is_transactional()) {
            return None;
        }
        let Payload { key, value, .. } =
            Records::of(batch, RECORD_BYTES_MAX).ok()?.next()?.ok()?.payload;
        // Both start with a version. Later versions only append fields.
        let is_commit = match key?.get(2..4)? {
            [0, 0] => false,
            [0, 1] => true,
            _ => return None,
        };
        let coordinator_epoch = i32::from_be_bytes(*value?.get(2..)?.first_chunk()?);
        Some(Self {
            producer: header.producer_id,
            epoch: header.producer_epoch,
            is_commit,
            coordinator_epoch,
        })
    }

    /// The batch to append.
    #[must_use]
    pub fn batch(self, time: Timestamp) -> Batch {
        let key = vec![0, 0, 0, u8::from(self.is_commit)];
        let value = [&[0, 0][..], &self.coordinator_epoch.to_be_bytes()].concat();
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            time,
            &Payload { key: Some(key.into()), value: Some(value.into()), headers: Vec::new() },
        );
        builder.close(
            Identity { id: self.producer, epoch: self.epoch, sequence: Sequence(-1) },
            batch::TRANSACTIONAL | batch::CONTROL,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_has_kafkas_size_and_reads_back() {
        for is_commit in [false, true] {
            let marker = Marker {
                producer: ProducerId(7),
                epoch: ProducerEpoch(2),
                is_commit,
                coordinator_epoch: 9,
            };
            let batch = marker.batch(Timestamp(1_700_000_000_000));
            assert_eq!((batch.header().bytes, Marker::of(&batch)), (78, Some(marker)));
        }
    }
}
