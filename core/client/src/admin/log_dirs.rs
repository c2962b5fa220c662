//! What the brokers report about their log directories: the sizes and tiers of replicas, and
//! whether they are cordoned.

use super::{Console, accept, address, call};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResult, KlammTiers,
};
use klamm_protocol::wire::api::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponseTopic,
};

/// The reports of some brokers.
#[derive(Debug, Default)]
pub struct LogDirs {
    /// The bytes of the largest replica of each partition.
    pub sizes: SortedMap<TopicPartition, u64>,
    /// Of each replica of a tiered partition.
    pub tiers: SortedMap<(TopicPartition, BrokerId), KlammTiers>,
    /// The brokers whose online log directories are all cordoned.
    pub cordoned: SortedSet<BrokerId>,
}

impl LogDirs {
    /// Adds what one broker has of the topics in `metadata`.
    pub async fn add<B: Console>(
        &mut self,
        brokers: &mut B,
        metadata: &MetadataResponse,
        broker: &MetadataResponseBroker,
    ) -> Result<(), B::Error> {
        let topic = |topic: &MetadataResponseTopic| DescribableLogDirTopic {
            topic: topic.name.clone().unwrap_or_default(),
            partitions: topic
                .partitions
                .iter()
                .filter(|it| it.replica_nodes.contains(&broker.node_id))
                .map(|it| it.partition_index)
                .collect(),
        };
        let request = DescribeLogDirsRequest {
            topics: Some(
                metadata.topics.iter().map(topic).filter(|it| !it.partitions.is_empty()).collect(),
            ),
            ..Default::default()
        };
        let response = call(brokers, Some(&address(broker)), request, 5).await?;
        accept::<B>(
            &format!("cannot describe the log directories of broker {}", broker.node_id),
            response.error_code,
            None,
        )?;
        let online: Vec<&DescribeLogDirsResult> =
            response.results.iter().filter(|dir| dir.error_code.is_none()).collect();
        if !online.is_empty() && online.iter().all(|dir| dir.is_cordoned) {
            self.cordoned.insert(broker.node_id);
        }
        for topic in online.iter().flat_map(|dir| &dir.topics) {
            for replica in &topic.partitions {
                let size = self
                    .sizes
                    .entry(TopicPartition::new(topic.name.as_str(), replica.partition_index.0))
                    .or_default();
                *size = u64::try_from(replica.partition_size).unwrap_or(0).max(*size);
            }
        }
        for tiers in response.klamm_tiers {
            self.tiers.insert(
                (
                    TopicPartition::new(tiers.topic.as_str(), tiers.partition_index.0),
                    broker.node_id,
                ),
                tiers,
            );
        }
        Ok(())
    }
}
