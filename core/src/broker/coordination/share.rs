//! The share coordinator (`klamm_coordinator::share`) on the runtime, with `__share_group_state` as
//! its topic.

use super::{CoordinatorRuntime, StateMachine};
use crate::broker::context::{Context, Deadline};
use crate::broker::replica::ReplicaManager;
use klamm_coordinator::groups::partition_for;
use klamm_coordinator::runtime::Decision;
use klamm_coordinator::runtime::Mark;
use klamm_coordinator::share::{ShareCoordinator, protocol};
use klamm_metadata::controller::Image;
use klamm_protocol::Request;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::topic::name::SHARE_STATE_TOPIC;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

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
            coordinator.handle(now, token, request.api(), ops, &|id| image.partition(id).is_some())
        });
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

impl StateMachine for ShareCoordinator {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;

    fn poll(&mut self) -> Option<Decision> {
        self.poll_decision()
    }

    fn load(
        &mut self,
        now: Now,
        shard: PartitionIndex,
        partitions: i32,
        log: Range<Offset>,
        high: Offset,
    ) {
        Self::load(self, now, shard, partitions, log, high);
    }

    fn on_read(&mut self, _: Now, shard: PartitionIndex, run: u64, batches: &[Batch]) {
        Self::on_read(self, shard, run, batches);
    }

    fn on_read_failed(&mut self, shard: PartitionIndex, run: u64) -> bool {
        Self::on_read_failed(self, shard, run)
    }

    fn on_appended(&mut self, shard: PartitionIndex, mark: Mark, end: Offset) {
        Self::on_appended(self, shard, mark, end);
    }

    fn on_committed(&mut self, shard: PartitionIndex, high: Offset) {
        Self::on_committed(self, shard, high);
    }

    fn unload(&mut self, shard: PartitionIndex) {
        Self::unload(self, shard);
    }

    fn has_shard(&self, shard: PartitionIndex) -> bool {
        Self::has_shard(self, shard)
    }

    fn is_loading(&self, shard: PartitionIndex) -> bool {
        Self::is_loading(self, shard)
    }

    fn deadline(&self) -> Deadline {
        Self::deadline(self).map(|at| (at, "response timeout or pruning of share state"))
    }

    fn tick(&mut self, now: Now, image: &Image) {
        Self::tick(self, now, &|id| image.partition(id).is_some());
    }
}
