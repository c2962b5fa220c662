//! Keeps compaction away from logs that are being copied (docs/adr/0007).
//!
//! A copy must not get a record from before a compaction and miss its tombstone or transaction marker afterwards. So a log is not compacted while it
//! moves to another directory, and keeps its tombstones and markers while a follower catches up. A copy that begins during a compaction waits for it.

use super::{ReplicaEvent, ReplicaManager};
use crate::broker::context::Context;
use crate::collections::SortedMap;
use crate::controller::Image;
use crate::id::{LeaderEpoch, Offset};
use crate::mutant;
use crate::partition::leader::Leader;
use crate::partition::{Partition, PartitionId};

#[derive(Clone, Debug, Default)]
pub(super) struct Compaction {
    /// The log that the store is compacting, and the offset below which it may remove tombstones and markers.
    running: Option<(PartitionId, Offset)>,
    /// The leader epoch in which each follower last began to fill an empty log, until it is in sync.
    filled_in: SortedMap<PartitionId, LeaderEpoch>,
    /// The highest log end offset from which each follower has truncated, until it is in sync.
    truncated_from: SortedMap<PartitionId, Offset>,
    /// The previous process may have lost unsynced records.
    has_lost_tails: bool,
}

impl Compaction {
    pub(super) fn remove_replica(&mut self, id: PartitionId) {
        self.filled_in.remove(&id);
        self.truncated_from.remove(&id);
    }
}

impl ReplicaManager {
    pub(crate) fn may_compact(&self, id: PartitionId) -> bool {
        !self.moves.contains(id) || mutant!(MoveWhileCompacting)
    }

    /// Whether a replica may still have to fetch offsets below `until`. A leader knows that before the metadata does.
    pub(crate) fn must_keep_tombstones(&self, cx: &Context, image: &Image, id: PartitionId, until: Offset) -> bool {
        let Some(state) = image.partition(id).filter(|state| state.isr.len() == state.replicas.len()) else { return true };
        let mut followers = state.replicas.iter().filter(|replica| **replica != cx.me());
        self.leader(id).and_then(Leader::isr).is_some_and(|isr| followers.any(|follower| isr.end_of(*follower) < Some(until)))
    }

    pub(crate) fn begin_compaction(&mut self, cx: &mut Context, id: PartitionId, until: Offset, keeps_tombstones: bool) {
        self.compaction.running = Some((id, if keeps_tombstones { Offset::ZERO } else { until }));
        // Segments are replaced one at a time, and are read meanwhile.
        self.update_log(cx, id, |log, _| log.expect_gaps());
    }

    pub(crate) fn end_compaction(&mut self, cx: &mut Context, image: &Image) {
        let Some((id, _)) = self.compaction.running.take() else { return };
        let fetches = self.table.get(&id).and_then(Partition::leader).into_iter().flat_map(|leader| &leader.replica_fetches);
        self.events.extend(fetches.copied().map(ReplicaEvent::FetchWoken));
        self.advance_move(cx, image, id);
    }

    pub(super) fn is_compacting(&self, id: PartitionId) -> bool {
        self.compaction.running.is_some_and(|(running, _)| running == id)
    }

    /// Whether a follower's fetch at `offset` has to wait for the running compaction.
    pub(crate) fn is_removing_tombstones(&self, id: PartitionId, offset: Offset) -> bool {
        self.compaction.running.is_some_and(|(running, until)| running == id && offset < until)
    }

    /// A follower with an empty log has received its first batches from the leader of `epoch`.
    pub(crate) fn begin_filling(&mut self, id: PartitionId, epoch: LeaderEpoch) {
        self.compaction.filled_in.insert(id, epoch);
    }

    pub(crate) fn note_truncation(&mut self, id: PartitionId, end: Offset) {
        let highest = self.compaction.truncated_from.entry(id).or_insert(end);
        *highest = end.max(*highest);
    }

    pub(crate) fn note_lost_tails(&mut self) {
        self.compaction.has_lost_tails = true;
    }

    /// From now on, the other replicas keep the tombstones and markers that this follower lacks.
    pub(crate) fn note_in_sync(&mut self, id: PartitionId) {
        self.compaction.remove_replica(id);
    }

    /// Whether the leader of `epoch` may have removed tombstones or markers at `offset` without waiting for this follower.
    pub(crate) fn may_miss_tombstones(&self, id: PartitionId, epoch: LeaderEpoch, offset: Offset, is_being_added: bool) -> bool {
        let Compaction { filled_in, truncated_from, has_lost_tails, .. } = &self.compaction;
        match filled_in.get(&id) {
            Some(filled_in) => *filled_in != epoch,
            None => is_being_added || *has_lost_tails || truncated_from.get(&id).is_some_and(|end| offset < *end),
        }
    }
}
