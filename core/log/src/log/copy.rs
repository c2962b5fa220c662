//! Copies a log with its state. The source must not be compacted or truncated meanwhile.
//!
//! The copy derives its aborted transactions, their index files and its producer snapshots from its
//! own batches, so they always describe its own segments. It takes from the source only what no
//! batch says: the producers of deleted segments, and the leader epochs of removed batches.

use super::Log;
use crate::log::store::Ops;
use klamm_config::TopicConfig;
use klamm_protocol::guard;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;

impl Log {
    /// Prepares an empty log that starts at the first segment of `source`.
    pub fn begin_copy(&mut self, source: &Self, ops: &mut Ops) {
        if guard!(MoveForgetsProducers, self.end > Offset::ZERO) {
            self.producers = source.producers.before(self.end);
            self.save_producers(ops);
        }
    }

    /// Appends the next batch of `source`.
    pub fn copy_batch(
        &mut self,
        source: &Self,
        batch: &Batch,
        config: &TopicConfig,
        wall: Timestamp,
        ops: &mut Ops,
    ) {
        self.copy_epochs(source, batch.header().base_offset, ops);
        self.append_stamped(batch, config, wall, ops);
    }

    /// Completes a copy that has all batches of `source`.
    pub fn finish_copy(&mut self, source: &Self, ops: &mut Ops) {
        assert_eq!(self.end, source.end, "the copy of {} is incomplete", self.name);
        self.raise_start(source.start, ops);
        self.copy_epochs(source, self.end, ops);
        self.adopt_producers(&source.producers);
        self.segments.copy_write_times(&source.segments);
    }

    /// Adds the leader epochs of `source` that start at or below `offset`.
    fn copy_epochs(&mut self, source: &Self, offset: Offset, ops: &mut Ops) {
        let (all, latest) = (source.file_epochs.entries(), self.file_epochs.latest());
        let newer = &all[all.partition_point(|(epoch, _)| Some(*epoch) <= latest)..];
        for &(epoch, start) in newer.iter().take_while(|(_, start)| *start <= offset) {
            self.epochs.assign(epoch, start.max(self.end));
            self.file_epochs.assign(epoch, start.max(self.end));
        }
        if self.file_epochs.latest() != latest {
            ops.saves.push(self.epoch_checkpoint());
        }
    }
}
