//! How much of each limit is in use, on a running broker or in logs on disk.

use crate::broker::view::View;
use klamm_config::limits::{Limit, Limits, Usage};
use klamm_coordinator::groups::Coordinator;
use klamm_coordinator::transaction::TransactionCoordinator;
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::batch::Batch;

/// Adds up what the replicas of a node use of the limits.
#[derive(Clone, Debug, Default)]
pub struct UsageCounter(SortedMap<Limit, usize>);

impl UsageCounter {
    /// Adds the producer ids and aborted transactions of one replica.
    pub fn add_replica(&mut self, producers: usize, aborted: usize) {
        self.add([
            (Limit::BrokerProducers, producers),
            (Limit::PartitionProducers, producers),
            (Limit::AbortedTransactions, aborted),
        ]);
    }

    /// Adds the groups or transactional ids in one partition of an internal topic. The batches of
    /// other topics are not read.
    pub fn add_coordinator_log(&mut self, topic: &str, batches: impl Iterator<Item = Batch>) {
        match topic {
            OFFSETS_TOPIC => self.add(Coordinator::used_by_log(batches)),
            TRANSACTIONS_TOPIC => self.add([(
                Limit::TransactionCoordinatorBytes,
                TransactionCoordinator::bytes_of_log(batches),
            )]),
            _ => {}
        }
    }

    /// Adds the partitions of the cluster.
    pub fn add_partitions(&mut self, image: &Image) {
        self.add([(Limit::Partitions, image.partition_count())]);
    }

    fn add(&mut self, amounts: impl IntoIterator<Item = (Limit, usize)>) {
        for (limit, amount) in amounts {
            let used = self.0.entry(limit).or_default();
            *used = if matches!(limit, Limit::GroupBytes | Limit::PartitionProducers) {
                amount.max(*used)
            } else {
                amount + *used
            };
        }
    }

    /// The usage of each limit that something was added to.
    #[must_use]
    pub fn usage(&self, limits: &Limits) -> Vec<Usage> {
        self.0.iter().map(|(limit, used)| limits.usage(*limit, *used)).collect()
    }
}

impl View<'_> {
    /// The limits that are in effect.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.broker().replicas.limits()
    }

    /// The usage of each limit. Only the active controller reports that of `max.partitions`.
    #[must_use]
    pub fn limit_usage(&self) -> Vec<Usage> {
        let (broker, mut counter) = (self.broker(), UsageCounter::default());
        for producers in
            self.partitions().filter_map(Partition::open_log).map(|log| log.producers())
        {
            counter.add_replica(producers.len(), producers.transactions().aborted().iter().len());
        }
        // A node without groups reports zeros.
        counter.add_coordinator_log(OFFSETS_TOPIC, std::iter::empty());
        counter.add(broker.groups.coordinator().used());
        counter
            .add([(Limit::TransactionCoordinatorBytes, broker.transactions.coordinator().bytes())]);
        if broker.metadata.is_active() {
            counter.add_partitions(self.image());
        }
        counter.usage(&self.limits())
    }
}
