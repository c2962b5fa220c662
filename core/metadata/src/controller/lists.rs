//! Read-only requests served from the image: listing reassignments and config resources.

use super::image::{Image, Partition, ResourceKind};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use klamm_protocol::wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};

/// Lists the reassignments in progress (KIP-455).
#[must_use]
pub fn reassignments(
    image: &Image,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let in_progress = |name: &str, wanted: Option<&[PartitionIndex]>| {
        let topic = image.topic(name)?;
        let indexes: SortedSet<&PartitionIndex> = wanted
            .map_or_else(|| topic.partitions.keys().collect(), |wanted| wanted.iter().collect());
        let found = indexes.into_iter().filter_map(|index| topic.partitions.get_key_value(index));
        let partitions: Vec<_> = found
            .filter(|(_, p)| p.is_reassigning())
            .map(|(index, p)| ongoing(*index, p))
            .collect();
        (!partitions.is_empty())
            .then(|| OngoingTopicReassignment { name: name.to_owned(), partitions })
    };
    let topics = match &request.topics {
        Some(requested) => requested
            .iter()
            .filter_map(|t| in_progress(&t.name, Some(&t.partition_indexes)))
            .collect(),
        None => image.topics().filter_map(|t| in_progress(&t.name, None)).collect(),
    };
    ListPartitionReassignmentsResponse { error_message: None, topics, ..Default::default() }
}

fn ongoing(index: PartitionIndex, partition: &Partition) -> OngoingPartitionReassignment {
    OngoingPartitionReassignment {
        partition_index: index,
        replicas: partition.replicas.clone(),
        adding_replicas: partition.adding.clone(),
        removing_replicas: partition.removing.clone(),
    }
}

/// Lists the config resources (KIP-1142): every topic and broker, and any other resource that has
/// configs. Version 0 supports only client metrics.
#[must_use]
pub fn config_resources(
    image: &Image,
    version: i16,
    request: &ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let all = [
        ResourceKind::Topic,
        ResourceKind::Broker,
        ResourceKind::BrokerLogger,
        ResourceKind::ClientMetrics,
        ResourceKind::Group,
    ];
    let mut kinds = SortedSet::new();
    for number in &request.resource_types {
        let Some(kind) = ResourceKind::of(*number) else {
            return ListConfigResourcesResponse {
                error_code: ErrorCode::UNSUPPORTED_VERSION,
                ..Default::default()
            };
        };
        kinds.insert(kind);
    }
    if version == 0 {
        kinds = SortedSet::from([ResourceKind::ClientMetrics]);
    } else if kinds.is_empty() {
        kinds = SortedSet::from(all);
    }
    let mut config_resources = Vec::new();
    for kind in kinds {
        let names: Vec<String> = match kind {
            ResourceKind::Topic => image.topics().map(|t| t.name.to_string()).collect(),
            ResourceKind::Broker | ResourceKind::BrokerLogger => {
                image.brokers().keys().map(ToString::to_string).collect()
            }
            ResourceKind::ClientMetrics | ResourceKind::Group => {
                image.configured().filter(|r| r.kind == kind).map(|r| r.name.clone()).collect()
            }
        };
        config_resources.extend(
            names
                .into_iter()
                .map(|resource_name| ConfigResource { resource_name, resource_type: kind.wire() }),
        );
    }
    ListConfigResourcesResponse { config_resources, ..Default::default() }
}
