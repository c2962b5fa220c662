//! The stored state of a share partition, and the operations on it.

use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::api::write_share_group_state::StateBatch;
use std::fmt;
use std::sync::Arc;

/// Kafka's `RecordState`. Acquired records are never stored as such.
pub(super) const AVAILABLE: i8 = 0;
pub(super) const ACKNOWLEDGED: i8 = 2;
pub(super) const ARCHIVING: i8 = 3;
pub(super) const ARCHIVED: i8 = 4;

/// Identifies a share partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    /// The topic partition.
    pub id: PartitionId,
    /// The group id.
    pub group: Arc<str>,
}

/// The key of FindCoordinator, whose hash chooses the partition of `__share_group_state`.
impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.id.topic, self.id.index)
    }
}

/// The stored state of a share partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The group epoch at which the state was initialized or reset.
    pub epoch: i32,
    /// The epoch of the latest leader that has read or written it.
    pub leader_epoch: LeaderEpoch,
    /// Delivery of all records below it is complete. Negative until the partition's leader has
    /// chosen it.
    pub start: Offset,
    /// The number of acknowledged and archived records above `start`, or -1 if it is unknown.
    pub completed: i32,
    /// The records that were delivered or archived. When stored, they are sorted and do not
    /// overlap.
    pub batches: Vec<StateBatch>,
}

/// A request about one share partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateOp {
    /// Creates or resets the state.
    Initialize {
        /// The new state epoch.
        epoch: i32,
        /// The start offset, or a negative one if the leader chooses it.
        start: Offset,
    },
    /// Reads the state, and fences leaders of earlier epochs.
    Read(LeaderEpoch),
    /// Merges these changes into the state.
    Write(State),
    /// Deletes the state.
    Delete,
    /// Reads the state without its batches.
    Summary,
    /// Asks the partition's leader for its high watermark, which is returned as `State::start`.
    EndOffset,
}

/// The result of a [`StateOp`].
pub type StateResult = Result<State, ErrorCode>;

/// Combines batches that may overlap, and drops what is below `start`. The higher delivery count
/// wins, and then the higher state, so the order of writes does not matter.
pub(super) fn merge<'a>(
    batches: impl Iterator<Item = &'a StateBatch>,
    start: Offset,
) -> Vec<StateBatch> {
    let mut bounds = Vec::new();
    for batch in batches.filter(|batch| batch.last_offset >= start && is_valid(batch)) {
        let rank = (batch.delivery_count, batch.delivery_state);
        bounds.extend([
            (batch.first_offset.max(start), rank, 1),
            (batch.last_offset.plus(1), rank, -1),
        ]);
    }
    bounds.shared_sort_by_key(|(offset, ..)| *offset);
    let mut merged = Vec::new();
    let mut open = SortedMap::<(i16, i8), i32>::new();
    let mut from = Offset::ZERO;
    for (offset, rank, change) in bounds {
        if let Some((&(delivery_count, delivery_state), _)) = open.last_key_value()
            && from < offset
        {
            push(
                &mut merged,
                StateBatch {
                    first_offset: from,
                    last_offset: offset.plus(-1),
                    delivery_state,
                    delivery_count,
                },
            );
        }
        from = offset;
        let count = open.entry(rank).or_default();
        *count += change;
        if *count == 0 {
            open.remove(&rank);
        }
    }
    merged
}

/// Appends a batch, or extends the last one if the batch continues it.
pub(super) fn push(batches: &mut Vec<StateBatch>, batch: StateBatch) {
    let rank = |it: &StateBatch| (it.delivery_count, it.delivery_state);
    match batches.last_mut() {
        Some(last)
            if last.last_offset.plus(1) == batch.first_offset && rank(last) == rank(&batch) =>
        {
            last.last_offset = batch.last_offset
        }
        Some(_) | None => batches.push(batch),
    }
}

pub(super) fn is_valid(batch: &StateBatch) -> bool {
    Offset::ZERO <= batch.first_offset
        && batch.first_offset <= batch.last_offset
        && batch.last_offset.0 < i64::MAX
}
