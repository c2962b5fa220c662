//! A log from which `klamm repair` has dropped records ends where a complete one does, so a leader would take it for in sync.
//!
//! It therefore follows no leader. If it is elected, its loss is the partition's. If another replica is, it is replaced like a corrupt one
//! (`corruption.rs`), since that replica may have the dropped records.

use super::{ReplicaManager, Timer, is_metadata_current};
use crate::broker::context::Context;
use crate::controller::Image;
use crate::log::repair::marker_path;
use crate::partition::PartitionId;
use crate::store::op::StoreOp;
use std::time::Duration;

/// The interval at which a starting broker checks whether its metadata is current.
const RETRY: Duration = Duration::from_millis(200);

impl ReplicaManager {
    /// Must be followed by a role update.
    pub(super) fn resolve_repair(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(state) = self.repaired.contains(&id).then(|| self.log(id).and(image.partition(id))).flatten() else { return };
        if !is_metadata_current(cx, image) {
            return self.timers.reset(cx, RETRY, Timer::ResolveRepair(id));
        }
        // A start after a repair is unclean, so an eligible replica has been elected since.
        if state.isr.contains(&cx.me()) || state.elr.contains(&cx.me()) {
            self.remove_repair_marker(cx, id);
        } else if let Some(leader) = state.leader {
            let why = format!("a repair dropped records that its leader, broker {leader}, may have");
            cx.warn(format!("{} will be re-replicated: {why}", self.table[&id].folder()));
            if let Some(log) = self.write_off(id, why) {
                self.keep_written_off_log(cx, id, log);
            }
        }
    }

    pub(super) fn remove_repair_marker(&mut self, cx: &mut Context, id: PartitionId) {
        if self.repaired.remove(&id) {
            let partition = &self.table[&id];
            cx.store(StoreOp::Remove { dir: partition.dir, name: marker_path(&partition.folder()) });
        }
    }
}
