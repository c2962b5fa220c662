//! How many brokers the cluster has, for the default replication of new topics.

use super::MetadataManager;
use crate::broker::context::Context;
use klamm_config::keys;
use klamm_metadata::controller::DEFAULT_REPLICAS;
use klamm_protocol::topic::name::OFFSETS_TOPIC;

impl MetadataManager {
    /// Whether every voter has registered as a broker. Until then, the cluster may still be
    /// starting.
    pub(crate) fn are_voters_registered(&self) -> bool {
        self.quorum().is_some_and(|quorum| {
            quorum.voters().iter().all(|voter| self.planned().brokers().contains_key(&voter.id))
        })
    }

    /// The registered brokers, running or not, and those that are still expected. Otherwise a topic
    /// that is created early would keep one replica for good.
    pub(crate) fn cluster_size(&self, cx: &Context) -> usize {
        let registered = self.planned().brokers().len();
        if self.are_voters_registered() {
            return registered;
        }
        // With dedicated controllers, only the replication factor of the offsets shows that a
        // cluster is meant to be smaller.
        let offsets =
            self.planned().topic(OFFSETS_TOPIC).and_then(|topic| topic.partitions.values().next());
        let configured = usize::try_from(cx.config().get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR))
            .unwrap_or(DEFAULT_REPLICAS);
        registered.max(offsets.map_or(configured, |partition| partition.replicas.len()))
    }
}
