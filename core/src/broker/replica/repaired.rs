//! A log from which `klamm repair` has dropped records ends where a complete one does, so a leader
//! would take it for in sync.
//!
//! It therefore follows no leader. If it is elected, its loss is the partition's. If another
//! replica is, that one may have the dropped records, and this one is reported as lost and replaced
//! like a corrupt one (`corruption.rs`).

use super::{ReplicaManager, Timer, is_metadata_current};
use crate::broker::context::Context;
use klamm_log::log::repair::marker_path;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use std::time::Duration;

/// The interval at which a starting broker checks whether its metadata is current.
const RETRY: Duration = Duration::from_millis(200);

impl ReplicaManager {
    pub(crate) fn is_repaired(&self, id: PartitionId) -> bool {
        self.repaired.contains(&id)
    }

    /// Whether this is a repaired log, and another replica has been elected.
    pub(super) fn is_repair_superseded(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> bool {
        self.repaired.contains(&id)
            && is_metadata_current(cx, image)
            && image
                .partition(id)
                .is_some_and(|state| state.leader.is_some_and(|leader| leader != cx.me()))
    }

    pub(super) fn accept_repair_if_leader(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        if !self.repaired.contains(&id) || self.log(id).is_none() {
            return;
        }
        if !is_metadata_current(cx, image) {
            self.timers.reset(cx, RETRY, Timer::ResolveRepair(id));
        } else if image.partition(id).is_some_and(|state| state.leader == Some(cx.me())) {
            self.remove_repair_marker(cx, id);
        }
    }

    pub(super) fn remove_repair_marker(&mut self, cx: &mut Context, id: PartitionId) {
        if self.repaired.remove(&id) {
            let partition = &self.table[&id];
            cx.store(StoreOp::Remove {
                dir: partition.dir,
                name: marker_path(&partition.folder()),
            });
        }
    }
}
