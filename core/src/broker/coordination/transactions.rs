//! The transaction coordinator (`klamm_coordinator::transaction`) on the runtime, with
//! `__transaction_state` as its topic.

use super::CoordinatorRuntime;
use crate::broker::context::Context;
use klamm_coordinator::groups::partition_for;
use klamm_coordinator::transaction::{Config, Event, TransactionCoordinator};
use klamm_metadata::controller::{Image, is_kafka};
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::ProducerId;
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;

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

    pub(crate) fn on_metadata_changed(&mut self, image: &Image) {
        self.coordinator.set_v2(is_transaction_v2(image));
    }

    /// Takes a producer id from `take`, unless the coordinator still has an unused one.
    pub(crate) fn supply_id(&mut self, take: impl FnOnce() -> Option<ProducerId>) {
        self.coordinator.supply_id(take);
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.coordinator.poll_event()
    }
}
