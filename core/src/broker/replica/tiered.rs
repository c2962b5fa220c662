//! Where tiered storage changes a local replica: its role, and the start of its log.

use super::ReplicaManager;
use super::roles::is_registered;
use crate::broker::context::Context;
use klamm_config::remote::TieredTopic;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId};
use klamm_protocol::wire::api::broker_heartbeat::KlammTieredStart;

impl ReplicaManager {
    /// The epoch in which the metadata makes this process the leader of a tiered partition. Its log
    /// may be closed, or wait for the manifest.
    pub(crate) fn tiered_leadership(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> Option<(TieredTopic, LeaderEpoch)> {
        let (topic, state) = (self.remote.topic(id)?, image.partition(id)?);
        let is_current =
            self.current_leader(id, state).epoch == state.leader_epoch && is_registered(cx, image);
        (state.leader == Some(cx.me())
            && is_current
            && self.get(id).is_some()
            && cx.bucket_url().is_some())
        .then_some((*topic, state.leader_epoch))
    }

    /// The log continues the manifest, or is being replaced by one that does.
    pub(crate) fn on_manifest_verified(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        epoch: LeaderEpoch,
    ) {
        self.remote_mut().mark_verified(id, epoch);
        self.update_role(cx, image, id);
    }

    /// Raises a leader's log start offset. That of a tiered partition moves when the controller has
    /// recorded it.
    pub(crate) fn delete_records(&mut self, cx: &mut Context, id: PartitionId, below: Offset) {
        match self.remote.topic(id) {
            Some(_) => self.remote_mut().trim(id, below),
            None => self.advance_log_start(cx, id, below),
        }
    }

    /// See `RemoteLogsMut::record_start`.
    pub(crate) fn follow_recorded_start(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        recorded: Option<&KlammTieredStart>,
        is_claimed: bool,
    ) {
        if let Some(start) = self.remote_mut().record_start(cx, id, recorded, is_claimed) {
            self.advance_log_start(cx, id, start);
        }
    }
}
