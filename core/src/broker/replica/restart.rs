//! What a follower's restarted log must have before the follower fetches again. That fetch can add it to the ISR, and so make it leader.

use super::ReplicaManager;
use crate::broker::context::Context;
use crate::collections::SortedMap;
use crate::id::Offset;
use crate::partition::PartitionId;
use crate::probe;
use crate::wire::batch::Batch;
use std::ops::Range;

/// The state that is kept until a log is online again.
#[derive(Clone, Debug, Default)]
pub(super) struct Restarts {
    /// The leader's log start offset, for each log that has a `Partition::first`.
    leader_starts: SortedMap<PartitionId, Offset>,
}

impl Restarts {
    pub(super) fn remove(&mut self, id: PartitionId) {
        self.leader_starts.remove(&id);
    }
}

impl ReplicaManager {
    /// Restarts a follower's log with a batch that straddles the leader's log start offset. The batch is kept until the log is online, because the
    /// leader would reject a fetch below its start. (Kafka: `UnexpectedAppendOffsetException`.)
    pub(crate) fn restart_with(&mut self, cx: &mut Context, id: PartitionId, first: &Batch, leader_start: Offset) {
        probe!("a follower restarts with a batch that straddles its leader's log start");
        let Some(partition) = self.table.get_mut(id) else { return };
        partition.first = Some(first.clone());
        self.restarts.leader_starts.insert(id, leader_start);
        self.restart_at(cx, id, first.header().base_offset);
    }

    /// Appends the straddling batch, if there is one, to a log that has just come online. If the leader has deleted a part of it, it is committed, and
    /// the remaining offsets are returned.
    pub(super) fn finish_restart(&mut self, cx: &mut Context, id: PartitionId) -> Option<Range<Offset>> {
        let start = self.restarts.leader_starts.get(&id).copied();
        self.restarts.remove(id);
        let (first, start) = self.table.get_mut(id)?.first.take().zip(start)?;
        let is_committed = self.append_as_follower(cx, id, &first, false) && first.header().base_offset < start;
        is_committed.then(|| start..first.header().next_offset())
    }
}
