//! With `log.durability=page-cache`, a leader whose ISR is below `min.insync.replicas` syncs its
//! committed records (docs/internals/adr/0004).
//!
//! A replica outside the ISR may discard its log once the leader answers it, because that log is
//! corrupt or compaction has overtaken it. One power loss could then destroy the only other copy.
//! So it gets no such answer before the sync has completed.

use super::{Operation, ReplicaManager};
use crate::broker::context::Context;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{BrokerId, PartitionId};
use klamm_protocol::{guard, probe};

impl ReplicaManager {
    /// Call this when a leader's ISR or minimum may have changed. The high watermark stands still
    /// below the minimum, so one sync is enough.
    pub(super) fn sync_if_under_min_isr(&mut self, cx: &mut Context, id: PartitionId) {
        if !self.leader(id).and_then(unsynced_isr).is_some_and(Isr::is_under_min) {
            return;
        }
        let Some(partition) = self.table.get_mut(id) else { return };
        let (dir, log, incarnation) = (partition.dir, partition.log, partition.incarnation);
        if partition.open_log_mut().is_some_and(|log| log.begin_sync()) {
            probe!("a page-cache leader below min.insync.replicas syncs its log");
            self.operations.submit_write(
                cx,
                dir,
                StoreOp::Sync { log },
                Operation::Sync { id, incarnation },
            );
        }
    }

    /// Whether a replica must not discard its log yet. `broker_epoch` is -1 if the request has
    /// none.
    pub(crate) fn awaits_sync_for(
        &self,
        image: &Image,
        id: PartitionId,
        (replica, broker_epoch): (BrokerId, i64),
    ) -> bool {
        let Some(isr) = self.leader(id).and_then(unsynced_isr) else { return false };
        // The registration that this broker has not seen yet may have taken the replica out of the
        // ISR.
        let has_restarted =
            image.brokers().get(&replica).is_some_and(|known| known.epoch < broker_epoch);
        has_restarted || (isr.is_under_min() && !isr.confirmed().contains(&replica))
    }
}

/// The ISR of a leader that may have committed records only in the page cache.
fn unsynced_isr(leader: &Leader) -> Option<&Isr> {
    let is_unsynced = !leader.log.syncs_appends()
        && leader.log.synced() < leader.high_watermark().max(leader.epoch_start);
    if guard!(SoleCopyUnsynced, is_unsynced) { leader.isr() } else { None }
}
