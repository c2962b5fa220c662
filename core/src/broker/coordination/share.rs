//! The share coordinator (`klamm_coordinator::share`) on the runtime, with `__share_group_state` as
//! its topic.

use super::CoordinatorRuntime;
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::groups::partition_for;
use klamm_coordinator::share::{ShareCoordinator, ShareKey, protocol};
use klamm_metadata::controller::Image;
use klamm_protocol::Request;
use klamm_protocol::id::PartitionId;
use klamm_protocol::request::Token;
use klamm_protocol::topic::name::SHARE_STATE_TOPIC;

pub(crate) type ShareRuntime = CoordinatorRuntime<ShareCoordinator>;

/// The partition of `__share_group_state` that holds the share partition with this key.
pub(crate) fn share_state_partition(image: &Image, key: &str) -> Option<PartitionId> {
    image.topic(SHARE_STATE_TOPIC).map(|topic| PartitionId {
        topic: topic.id,
        index: partition_for(key, topic.partition_count()),
    })
}

impl ShareRuntime {
    pub(crate) fn for_share_state(cx: &Context) -> Self {
        Self::new(ShareCoordinator::new(cx.config().static_layers()))
    }

    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        token: Token,
        request: &Request,
    ) {
        let ops = protocol::operations(request)
            .expect("the router sends only requests for the share coordinator here");
        self.run(cx, image, replicas, |coordinator, now| {
            coordinator.handle(now, token, request.api(), ops, image)
        });
    }

    /// The share partitions whose leaders are due to be asked for dead letters.
    pub(crate) fn take_archiving(&mut self) -> Vec<ShareKey> {
        self.coordinator.take_archiving()
    }

    /// Deletes the records of one partition that snapshots have replaced. Returns whether there was
    /// one.
    pub(crate) fn prune_next(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) -> bool {
        let Some((index, below)) = self.coordinator.poll_prunable() else { return false };
        let id = replicas.resolve(image, SHARE_STATE_TOPIC, index);
        if let Some(id) = id.filter(|id| {
            replicas.leader(*id).is_some_and(|leader| below <= leader.high_watermark())
        }) {
            replicas.advance_log_start(cx, id, below);
        }
        true
    }
}
