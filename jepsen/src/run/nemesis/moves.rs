//! Gives partitions of the workload other replicas. Whether the moves come to an end is the
//! cluster's business.

use super::broker;
use super::choose::some;
use anyhow::Result;
use klamm_net::client::admin::Admin;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::metadata::{MetadataResponsePartition, MetadataResponseTopic};
use klamm_protocol::{Request, Response};

/// How many topics move at once.
const TOPICS_MAX: usize = 8;
/// How many replicas a partition has, where there are as many nodes.
const REPLICAS: usize = 3;

/// Moves some topics to nodes that chance names: to one fewer than usual where all nodes have
/// everything, or `back` to as many. Answers how many partitions the cluster agreed to move.
pub(super) async fn move_some(
    admin: &mut Admin,
    ids: &[u32],
    back: bool,
    rng: &mut Rng,
) -> Result<usize> {
    let metadata = admin.metadata(None).await?;
    let topics: Vec<&MetadataResponseTopic> =
        metadata.topics.iter().filter(|topic| !topic.is_internal).collect();
    let usual = ids.len().min(REPLICAS);
    let fewer = if ids.len() > REPLICAS { usual } else { usual.saturating_sub(1).max(1) };
    let chosen: Vec<&MetadataResponseTopic> = if back {
        topics
            .into_iter()
            .filter(|topic| topic.partitions.iter().any(|part| part.replica_nodes.len() < usual))
            .collect()
    } else {
        some(&topics, TOPICS_MAX, rng)
    };
    let mut place = |part: &MetadataResponsePartition| {
        let nodes = some(ids, if back { usual } else { fewer }, rng);
        let replicas = nodes.into_iter().map(broker).collect();
        ReassignablePartition { partition_index: part.partition_index, replicas: Some(replicas) }
    };
    let topics = chosen.into_iter().map(|topic| ReassignableTopic {
        name: topic.name.clone().unwrap_or_default(),
        partitions: topic.partitions.iter().map(&mut place).collect(),
    });
    let request = AlterPartitionReassignmentsRequest {
        topics: topics.collect(),
        ..AlterPartitionReassignmentsRequest::default()
    };
    let answer = admin.send(Request::AlterPartitionReassignments(request), 1).await?;
    let Response::AlterPartitionReassignments(answer) = answer else { return Ok(0) };
    let parts = answer.responses.iter().flat_map(|topic| &topic.partitions);
    Ok(parts.filter(|part| part.error_code == ErrorCode::NONE).count())
}
