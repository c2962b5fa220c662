//! Leaders that are newer than the local metadata. A broker whose metadata log is stalled learns
//! them from the controller's responses.

use super::ReplicaManager;
use crate::broker::context::Context;
use crate::broker::health_reports::CurrentLeader;
use klamm_metadata::controller::{Image, image};
use klamm_protocol::id::PartitionId;
use klamm_protocol::probe;

impl ReplicaManager {
    /// The replica stops leading and following until the metadata has caught up. Clients are sent
    /// to the new leader.
    pub(crate) fn on_leader_ahead_of_metadata(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        current: CurrentLeader,
    ) {
        if self.get(id).is_some()
            && image
                .partition(id)
                .is_some_and(|state| self.current_leader(id, state).epoch < current.epoch)
        {
            probe!("a broker learns of a leader change ahead of its metadata");
            self.newer_leaders.insert(id, current);
            self.update_role(cx, image, id);
        }
    }

    /// `state` is that of the local metadata.
    pub(crate) fn current_leader(
        &self,
        id: PartitionId,
        state: &image::Partition,
    ) -> CurrentLeader {
        let known = CurrentLeader { leader: state.leader, epoch: state.leader_epoch };
        self.newer_leaders
            .get(&id)
            .copied()
            .filter(|newer| newer.epoch > known.epoch)
            .unwrap_or(known)
    }
}
