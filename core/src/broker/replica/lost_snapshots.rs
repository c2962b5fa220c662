//! A replica without any producer snapshot has forgotten the producers of its deleted segments, and
//! could append a retry of such a batch again.
//!
//! It is replaced like a corrupt one (`corruption.rs`). If no other replica can take its place, it
//! is opened as it is: its records are intact.

use super::ReplicaManager;
use super::log_operations::LogState;
use crate::broker::context::Context;
use klamm_log::log::producers::SNAPSHOTS_LOST;
use klamm_log::partition::{LogOperation, Loss, Partition, Role};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::probe;

impl ReplicaManager {
    pub(super) fn on_snapshots_lost(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        self.take_offline(id, SNAPSHOTS_LOST.to_owned(), Loss::Log);
        cx.warn(format!(
            "{}: {SNAPSHOTS_LOST}. It is re-replicated if another replica is in sync",
            self.table[&id].folder()
        ));
        self.open_without_snapshots_if_last(cx, image, id);
        self.check_assignment(cx, image, id);
    }

    pub(super) fn open_without_snapshots_if_last(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        let Some((partition, state)) = self
            .get(id)
            .filter(|it| lacks_snapshots(it))
            .and_then(|it| Some((it, image.partition(id)?)))
        else {
            return;
        };
        let me = cx.me();
        let is_replaceable = if state.leader == Some(me) {
            state.can_spare(me, image.brokers())
        } else {
            state.is_held_by_others(me)
        };
        if is_replaceable || !cx.status().has_caught_up() {
            return;
        }
        probe!("the last replica is opened without its producer snapshots");
        let consequence = "A retry of a batch in a deleted segment may be appended again";
        cx.warn(format!(
            "{}: opening the log without producer snapshots: no other replica is in sync. \
             {consequence}",
            partition.folder()
        ));
        self.suspend(cx, id, LogState::Opening, ErrorCode::KAFKA_STORAGE_ERROR);
        self.submit_log_operation(cx, id, LogOperation::Reopen);
    }
}

pub(super) fn lacks_snapshots(partition: &Partition) -> bool {
    matches!(&partition.role, Role::Offline { why, loss: Loss::Log | Loss::Replaceable } if why == SNAPSHOTS_LOST)
}
