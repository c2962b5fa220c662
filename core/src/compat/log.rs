//! The released methods of a log that issue store operations.

use super::store::StoreOp;
use crate::config::TopicConfig;
use crate::id::{LeaderEpoch, Offset};
use crate::log::{Log, SmallFile, store_op};
use crate::time::Timestamp;
use crate::wire::batch::Batch;

/// What the store shall do: writes in order, and small files of the log's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ops {
    /// In this order.
    pub writes: Vec<StoreOp>,
    /// In any order.
    pub saves: Vec<SmallFile>,
}

impl Ops {
    fn collect<R>(&mut self, update: impl FnOnce(&mut store_op::Ops) -> R) -> R {
        let mut current = store_op::Ops { writes: Vec::new(), saves: std::mem::take(&mut self.saves) };
        let result = update(&mut current);
        self.writes.extend(current.writes.into_iter().filter_map(StoreOp::narrow));
        self.saves = current.saves;
        result
    }
}

impl Log {
    /// Takes `batch` in at the end, under `epoch`, rolling first where it must.
    #[inline]
    pub fn append(&mut self, batch: &Batch, epoch: LeaderEpoch, config: &TopicConfig, wall: Timestamp, ops: &mut Ops) -> Batch {
        ops.collect(|ops| self.append_as_leader(batch, epoch, config, wall, ops))
    }

    /// Takes in a batch as its leader stamped it.
    #[inline]
    pub fn take_in(&mut self, stamped: &Batch, config: &TopicConfig, wall: Timestamp, ops: &mut Ops) {
        ops.collect(|ops| self.append_stamped(stamped, config, wall, ops));
    }

    /// Seals the active segment.
    #[inline]
    pub fn roll(&mut self, ops: &mut Ops) {
        ops.collect(|ops| self.roll_segment(ops));
    }

    /// Saves the epochs, if they could not be saved before.
    #[inline]
    pub fn save_epochs_again(&mut self, ops: &mut Ops) {
        ops.collect(|ops| self.retry_saving_epochs(ops));
    }

    /// Moves the start up to `to` (retention, `DeleteRecords`).
    #[inline]
    pub fn advance_start(&mut self, to: Offset, ops: &mut Ops) {
        ops.collect(|ops| self.raise_start(to, ops));
    }

    /// Discards the segments below the start whose producers a durable snapshot holds.
    #[inline]
    pub fn discard(&mut self, high: Offset, ops: &mut Ops) {
        ops.collect(|ops| self.discard_segments(high, ops));
    }

    /// Discards the segments below the start that end at or below `limit`.
    #[inline]
    pub fn discard_below(&mut self, limit: Offset, ops: &mut Ops) {
        ops.collect(|ops| self.discard_segments_below(limit, ops));
    }

    /// Forgets its leader epochs.
    #[inline]
    pub fn forget_epochs(&mut self, ops: &mut Ops) {
        ops.collect(|ops| self.clear_epochs(ops));
    }
}
