//! Distinguishes Apache Kafka's nodes from klamm's, by the features in their registrations
//! (docs/internals/adr/0021).

use super::features::{KRAFT_FEATURE, SECURITY_RECORDS, SHARE_GROUPS, STREAMS_GROUPS};
use super::image::{Image, SHARE_FEATURE, STREAMS_FEATURE};
use klamm_protocol::id::BrokerId;
use std::collections::BTreeMap;

/// Kafka announces `kraft.version` since 3.9. Every release of klamm that does so also announces
/// features of its own.
pub fn is_kafka(features: &BTreeMap<String, (i16, i16)>) -> bool {
    features.contains_key(KRAFT_FEATURE) && !features.contains_key(SECURITY_RECORDS.0)
}

impl Image {
    /// Whether share groups are enabled, and every broker serves them.
    pub fn has_share_groups(&self) -> bool {
        self.is_served(SHARE_FEATURE, SHARE_GROUPS.0)
    }

    /// Whether streams groups are enabled, and every broker serves them.
    pub fn has_streams_groups(&self) -> bool {
        self.is_served(STREAMS_FEATURE, STREAMS_GROUPS.0)
    }

    /// Whether a feature is enabled, and every broker serves it. klamm's brokers show that by
    /// announcing `marker`.
    fn is_served(&self, feature: &str, marker: &str) -> bool {
        self.features().get(feature).is_some_and(|level| *level >= 1)
            && self
                .brokers()
                .values()
                .all(|it| it.features.contains_key(marker) || is_kafka(&it.features))
    }

    /// Whether the broker `id` runs Apache Kafka.
    pub fn is_kafka_broker(&self, id: BrokerId) -> bool {
        self.brokers().get(&id).is_some_and(|broker| is_kafka(&broker.features))
    }

    pub(super) fn has_kafka_controller(&self) -> bool {
        self.controllers().values().any(|controller| is_kafka(&controller.features))
    }

    pub(super) fn has_kafka_node(&self) -> bool {
        self.has_kafka_controller()
            || self.brokers().values().any(|broker| is_kafka(&broker.features))
    }

    /// Whether the controller `id` runs Apache Kafka.
    pub fn is_kafka_controller(&self, id: BrokerId) -> bool {
        self.controllers().get(&id).is_some_and(|controller| is_kafka(&controller.features))
    }
}
