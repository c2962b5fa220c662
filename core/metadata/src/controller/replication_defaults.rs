//! The replication factor and `min.insync.replicas` of a new topic, if neither its creator nor the
//! operator has chosen them (docs/internals/adr/0031).

use super::Agreement;
use super::features::MIN_ISR;
use super::image::{Resource, ResourceKind};
use super::plan::Planner;
use klamm_config::quorum::Roles;
use klamm_config::{Properties, keys};
use klamm_protocol::id::Uuid;
use klamm_protocol::mutant;

/// The default replication factor of a cluster that has enough brokers.
pub const DEFAULT_REPLICAS: usize = 3;

impl Planner<'_> {
    /// `brokers` is the size of the cluster.
    pub(super) fn default_replication_factor(&self, brokers: usize) -> i16 {
        if self.config.is_set(keys::DEFAULT_REPLICATION_FACTOR) {
            return self.config.replication_factor;
        }
        i16::try_from(brokers.clamp(1, DEFAULT_REPLICAS)).expect("at most three")
    }

    /// Sets a new topic's `min.insync.replicas` to a majority of its replicas, or to the value in
    /// the nodes' files. As a topic config it affects no existing topic, and Kafka and older
    /// releases obey it.
    pub(super) fn add_default_min_isr(&self, own: &mut Properties, replicas: usize) {
        mutant!(DefaultMinIsrOne, return);
        if replicas == 1 || own.contains_key(MIN_ISR) || !self.is_min_isr_unset() {
            return;
        }
        let majority =
            if self.image.brokers().len() >= DEFAULT_REPLICAS { replicas / 2 + 1 } else { 1 };
        let nodes = Agreement::new(
            self.image,
            None,
            self.config,
            Roles::of(&self.config.fixed).broker,
            Uuid::ZERO,
        );
        if let min @ 2.. = nodes.min_isr_of_files(majority) {
            own.insert(MIN_ISR.to_owned(), min.to_string());
        }
    }

    /// AlterConfigs resets the configs that it omits. If a topic has its own `min.insync.replicas`,
    /// that goes back to the value of a new topic.
    pub(super) fn restore_default_min_isr(&self, resource: &Resource, after: &mut Properties) {
        let has_own = resource.kind == ResourceKind::Topic
            && self.image.properties(resource).contains_key(MIN_ISR);
        if !has_own {
            return;
        }
        let Some(topic) = self.image.topic(&resource.name) else { return };
        let replicas =
            topic.partitions.values().map(|it| it.replicas.len() - it.adding.len()).min();
        if let Some(replicas) = replicas {
            self.add_default_min_isr(after, replicas);
        }
    }

    fn is_min_isr_unset(&self) -> bool {
        let dynamic = |resource: Resource| self.image.properties(&resource).get(MIN_ISR);
        if self.image.brokers().keys().any(|id| dynamic(Resource::broker(*id)).is_some()) {
            return false;
        }
        match dynamic(Resource::all_brokers()) {
            // Enabling ELR stores the default, which then hides the value in any file.
            Some(value) => value.trim() == "1",
            // The brokers' files apply, and those of Kafka are unknown to a dedicated controller.
            None => {
                Roles::of(&self.config.fixed).broker && !self.config.fixed.contains_key(MIN_ISR)
            }
        }
    }
}
