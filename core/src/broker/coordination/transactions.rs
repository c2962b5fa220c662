//! The transaction coordinator (`klamm_coordinator::transaction`) on the runtime, with
//! `__transaction_state` as its topic.

use super::{CoordinatorRuntime, StateMachine};
use crate::broker::context::{Context, Deadline};
use klamm_coordinator::groups::partition_for;
use klamm_coordinator::runtime::Decision;
use klamm_coordinator::runtime::Mark;
use klamm_coordinator::transaction::{Config, Event, TransactionCoordinator};
use klamm_metadata::controller::{Image, is_kafka};
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Now;
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

pub(crate) type TransactionRuntime = CoordinatorRuntime<TransactionCoordinator>;

/// Whether every broker can serve transactions. During an upgrade from release 0.1.0 some cannot.
/// Kafka 3.9 can, but has no such feature.
pub(crate) fn are_transactions_supported(image: &Image) -> bool {
    let mut features = image.brokers().values().map(|broker| &broker.features);
    features.all(|features| {
        features.contains_key(TRANSACTION_FEATURE)
            || guard!(TransactionsNeedFeature, is_kafka(features))
    })
}

/// Whether the cluster is at transaction version 2.
pub(crate) fn is_transaction_v2(image: &Image) -> bool {
    image.features().get(TRANSACTION_FEATURE).is_some_and(|level| *level >= 2)
}

/// The partition of `__transaction_state` that holds a transactional id.
pub(crate) fn transaction_partition(image: &Image, id: &str) -> Option<PartitionId> {
    image.topic(TRANSACTIONS_TOPIC).map(|topic| PartitionId {
        topic: topic.id,
        index: partition_for(id, topic.partition_count()),
    })
}

impl TransactionRuntime {
    pub(crate) fn for_transactions(cx: &Context) -> Self {
        Self::new(TransactionCoordinator::new(Config::of(cx.config().static_layers())))
    }

    pub(crate) fn set_id_expiration(&mut self, ms: i64) {
        self.coordinator.set_id_expiration(ms);
    }

    /// Takes a producer id from `take`, unless the coordinator still has an unused one.
    pub(crate) fn supply_id(&mut self, take: impl FnOnce() -> Option<ProducerId>) {
        self.coordinator.supply_id(take);
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.coordinator.poll_event()
    }
}

impl StateMachine for TransactionCoordinator {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;

    fn set_uncertainty(&mut self, ms: i64) {
        Self::set_uncertainty(self, ms);
    }

    fn poll(&mut self) -> Option<Decision> {
        self.poll_decision()
    }

    fn load(&mut self, now: Now, shard: PartitionIndex, _: i32, log: Range<Offset>, high: Offset) {
        Self::load(self, now, shard, log, high);
    }

    fn on_read(&mut self, now: Now, shard: PartitionIndex, run: u64, batches: &[Batch]) {
        Self::on_read(self, now, shard, run, batches);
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
        Self::deadline(self).map(|at| (at, "transaction, response or transactional id timeout"))
    }

    fn tick(&mut self, now: Now, image: &Image) {
        self.set_v2(is_transaction_v2(image));
        Self::tick(self, now);
    }
}
