//! `DescribeTopicPartitions`: topics sorted by name, with pagination (KIP-966).

use super::cluster::{ClusterView, TOPIC_OPERATIONS, unknown_topic_error};
use klamm_config::keys;
use klamm_metadata::controller::image::{Partition, Topic};
use klamm_metadata::security::Identity;
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};

/// `restricted` is the sender, if ACLs apply to it.
pub(crate) fn describe(
    cluster: &ClusterView<'_>,
    restricted: Option<&Identity>,
    body: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let (authorizer, acls) = (cluster.cx.authorizer(), cluster.image.security().acls());
    let is_visible = |name: &str| {
        restricted.is_none_or(|identity| {
            authorizer.allows(acls, identity, Operation::DESCRIBE, ResourceType::TOPIC, name)
        })
    };
    if has_valid_cursor(body) { page(cluster, is_visible, body) } else { invalid_request(body) }
}

fn page(
    cluster: &ClusterView<'_>,
    is_visible: impl Fn(&str) -> bool,
    body: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let all = body.topics.is_empty();
    let from = body.cursor.as_ref().map_or("", |c| c.topic_name.as_str());
    let names: SortedSet<&str> = if all {
        cluster.image.topics_from(from).map(|t| &*t.name).collect()
    } else {
        body.topics.iter().map(|t| t.name.as_str()).filter(|name| *name >= from).collect()
    };
    let (names, hidden): (Vec<&str>, Vec<&str>) =
        names.into_iter().partition(|name| is_visible(name));
    let mut left = cluster
        .cx
        .config()
        .get(keys::MAX_REQUEST_PARTITION_SIZE_LIMIT)
        .min(body.response_partition_limit)
        .max(1);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names {
        if left == 0 {
            response.next_cursor =
                Some(Cursor { topic_name: name.to_owned(), partition_index: PartitionIndex(0) });
            break;
        }
        let Some(topic) = cluster.image.topic(name) else {
            response.topics.push(unknown_topic(name));
            continue;
        };
        let first = body
            .cursor
            .as_ref()
            .filter(|c| c.topic_name == name)
            .map_or(PartitionIndex(0), |c| c.partition_index);
        let limit = usize::try_from(left).expect("positive");
        let shown: Vec<_> = topic
            .partitions
            .range(first..)
            .take(limit)
            .map(|(i, p)| page_partition(cluster, topic.id, *i, p))
            .collect();
        let count = i32::try_from(shown.len()).expect("at most the limit");
        response.topics.push(described(topic, shown));
        let next = PartitionIndex(first.0.saturating_add(count));
        if topic.partitions.contains_key(&next) {
            response.next_cursor =
                Some(Cursor { topic_name: name.to_owned(), partition_index: next });
            break;
        }
        left -= count;
    }
    response.topics.extend(
        hidden
            .into_iter()
            .filter(|_| !all)
            .map(|name| failed(name, ErrorCode::TOPIC_AUTHORIZATION_FAILED)),
    );
    response
}

fn page_partition(
    cluster: &ClusterView<'_>,
    topic: Uuid,
    index: PartitionIndex,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    let id = PartitionId { topic, index };
    DescribeTopicPartitionsResponsePartition {
        error_code: ErrorCode::NONE,
        partition_index: index,
        leader_id: cluster.leader(id, partition).unwrap_or(BrokerId(-1)),
        leader_epoch: cluster.replicas.current_leader(id, partition).epoch,
        replica_nodes: partition.replicas.clone(),
        isr_nodes: cluster.isr(id, partition),
        eligible_leader_replicas: Some(partition.elr.clone()),
        last_known_elr: Some(partition.last_known_elr.clone()),
        offline_replicas: cluster.offline_replicas(id, partition),
    }
}

/// A cursor must name a requested topic and a non-negative partition.
fn has_valid_cursor(body: &DescribeTopicPartitionsRequest) -> bool {
    let Some(cursor) = &body.cursor else { return true };
    let is_named =
        body.topics.is_empty() || body.topics.iter().any(|t| t.name == cursor.topic_name);
    is_named && cursor.partition_index.0 >= 0
}

fn invalid_request(body: &DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse {
    let topics =
        body.topics.iter().map(|topic| failed(&topic.name, ErrorCode::INVALID_REQUEST)).collect();
    DescribeTopicPartitionsResponse { topics, ..Default::default() }
}

fn failed(name: &str, error_code: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code,
        name: Some(name.to_owned()),
        ..Default::default()
    }
}

fn unknown_topic(name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: unknown_topic_error(name),
        name: Some(name.to_owned()),
        is_internal: name::is_internal(name),
        topic_authorized_operations: TOPIC_OPERATIONS,
        ..Default::default()
    }
}

fn described(
    topic: &Topic,
    partitions: Vec<DescribeTopicPartitionsResponsePartition>,
) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::NONE,
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: name::is_internal(&topic.name),
        partitions,
        topic_authorized_operations: TOPIC_OPERATIONS,
    }
}
