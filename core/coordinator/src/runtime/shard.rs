//! Rebuilds a shard from the batches of its partition.

use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::record::{Payload, Records};
use klamm_protocol::wire::records::marker::Marker;
use std::borrow::Borrow;
use std::fmt::Debug;

/// The maximum size of one batch's records when they are read back. They are written uncompressed.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// The state that the records of one partition rebuild.
pub trait CoordinatorShard: Clone + Debug + Default {
    /// Applies a record of the batch with this header. A record that fails is skipped.
    fn replay_record(&mut self, header: &BatchHeader, record: &Payload) -> Result<(), Malformed>;
    /// Ends a producer's transaction.
    fn replay_marker(&mut self, _marker: Marker) {}
    /// Frees a part of an unloaded shard. Returns the work that this took, or `None` if the rest is
    /// small enough to drop.
    fn free_next(&mut self) -> Option<usize>;
}

/// The shard that a log with these batches holds.
pub(crate) fn rebuild<S: CoordinatorShard>(
    batches: impl IntoIterator<Item = impl Borrow<Batch>>,
) -> S {
    let mut shard = S::default();
    for batch in batches {
        replay_batch(&mut shard, batch.borrow());
    }
    shard
}

/// Returns the number of records that cannot be read.
pub(super) fn replay_batch(shard: &mut impl CoordinatorShard, batch: &Batch) -> u64 {
    let header = batch.header();
    if header.is_control() {
        if let Some(marker) = Marker::of(batch) {
            shard.replay_marker(marker);
        }
        return 0;
    }
    let Ok(records) = Records::of(batch, BATCH_BYTES_MAX) else { return 1 };
    let mut unreadable = 0;
    for record in records {
        if !record.is_ok_and(|record| shard.replay_record(header, &record.payload).is_ok()) {
            unreadable += 1;
        }
    }
    unreadable
}
