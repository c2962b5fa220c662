//! Keeps compaction away from logs that are being copied (docs/internals/adr/0007).
//!
//! A copy must not get a record from before a compaction and miss its tombstone or transaction
//! marker afterwards. So a log is not compacted while it moves to another directory, and keeps its
//! tombstones and markers while a follower catches up. A copy that begins during a compaction waits
//! for it.

use super::{METADATA, ReplicaEvent, ReplicaManager};
use crate::broker::context::Context;
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::required;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// An idle controller answers a metadata fetch within half of this.
const METADATA_AGE_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct Compaction {
    /// The log that the store is compacting, and the offset below which it may remove tombstones
    /// and markers.
    running: Option<(PartitionId, Offset)>,
    /// When a fetch last showed that this node has applied all committed metadata.
    metadata_confirmed: Option<Instant>,
}

impl ReplicaManager {
    pub(crate) fn may_compact(&self, id: PartitionId) -> bool {
        required!(MoveWhileCompacting, self.moves.target(id).is_none())
    }

    /// Whether a replica may still have to fetch offsets below `until`. A leader knows that before
    /// the metadata does.
    pub(crate) fn must_keep_tombstones(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        until: Offset,
    ) -> bool {
        let Some(state) =
            image.partition(id).filter(|state| state.isr.len() == state.replicas.len())
        else {
            return true;
        };
        let Some(isr) = self.leader(id).and_then(Leader::isr) else {
            return self.is_metadata_too_old(cx, id);
        };
        let mut followers = state.replicas.iter().filter(|replica| **replica != cx.me());
        followers.any(|follower| isr.end_of(*follower) < Some(until))
    }

    /// Whether a tombstone can have expired that was committed after an ISR change which this node
    /// has not seen.
    fn is_metadata_too_old(&self, cx: &Context, id: PartitionId) -> bool {
        let retention = Duration::from_millis(
            self.table[&id].config.delete_retention_ms.try_into().unwrap_or(0),
        );
        let is_recent = |at| cx.now().since(at) < retention.max(METADATA_AGE_MIN);
        self.leader(METADATA).is_none()
            && !self.compaction.metadata_confirmed.is_some_and(is_recent)
    }

    pub(crate) fn note_metadata_confirmed(&mut self, cx: &Context) {
        self.compaction.metadata_confirmed = Some(cx.now());
    }

    pub(crate) fn begin_compaction(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        until: Offset,
        keeps_tombstones: bool,
    ) {
        self.compaction.running = Some((id, if keeps_tombstones { Offset::ZERO } else { until }));
        // Segments are replaced one at a time, and are read meanwhile.
        self.update_log(cx, id, |log, _| log.expect_gaps());
    }

    pub(crate) fn end_compaction(&mut self, cx: &mut Context, image: &Image) {
        let Some((id, _)) = self.compaction.running.take() else { return };
        let fetches = self
            .table
            .get(&id)
            .and_then(Partition::leader)
            .into_iter()
            .flat_map(|leader| &leader.replica_fetches);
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
}
