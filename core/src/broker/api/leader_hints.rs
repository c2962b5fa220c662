//! Tells a client that asked the wrong broker who the leader is, so that it needs no `Metadata`
//! request first (KIP-951).
//!
//! Source: Kafka's `KafkaApis.getCurrentLeader`.

use super::cluster::{ClusterView, Node};
use crate::broker::replica::METADATA;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::wire::api::{fetch, produce, share_fetch};

/// Adds the current leaders and their addresses to a response about records.
pub(crate) fn add(cluster: &ClusterView<'_>, response: &mut Response) {
    if let Response::Produce(response) = response {
        add_to_produce(cluster, response);
    } else if let Response::Fetch(response) = response {
        add_to_fetch(cluster, response);
    } else if let Response::ShareFetch(response) = response {
        let partitions = response
            .responses
            .iter_mut()
            .flat_map(|topic| topic.partitions.iter_mut().map(|it| (topic.topic_id, it)));
        let moved = partitions.filter(|(_, it)| {
            [it.error_code, it.acknowledge_error_code].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER)
        });
        response.node_endpoints = add_to_share(
            cluster,
            &mut moved.map(|(topic, it)| (topic, it.partition_index, &mut it.current_leader)),
        );
    } else if let Response::ShareAcknowledge(response) = response {
        let partitions = response
            .responses
            .iter_mut()
            .flat_map(|topic| topic.partitions.iter_mut().map(|it| (topic.topic_id, it)));
        let moved = partitions.filter(|(_, it)| it.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER);
        response.node_endpoints = add_to_share(
            cluster,
            &mut moved.map(|(topic, it)| (topic, it.partition_index, &mut it.current_leader)),
        );
    }
}

fn add_to_share(
    cluster: &ClusterView<'_>,
    partitions: &mut dyn Iterator<
        Item = (Uuid, PartitionIndex, &mut share_fetch::LeaderIdAndEpoch),
    >,
) -> Vec<share_fetch::NodeEndpoint> {
    let mut leaders = SortedSet::new();
    for (topic, index, hint) in partitions {
        (hint.leader_id, hint.leader_epoch) =
            current_leader(cluster, "", topic, index).unwrap_or((BrokerId(-1), LeaderEpoch(-1)));
        leaders.insert(hint.leader_id);
    }
    let endpoint = |node: Node<'_>| share_fetch::NodeEndpoint {
        node_id: node.id,
        host: node.host.to_owned(),
        port: node.port,
        rack: node.registration.rack.clone(),
    };
    leaders.into_iter().filter_map(|id| cluster.live_node(id)).map(endpoint).collect()
}

fn add_to_produce(cluster: &ClusterView<'_>, response: &mut produce::ProduceResponse) {
    let mut leaders = SortedSet::new();
    for topic in &mut response.responses {
        for partition in topic
            .partition_responses
            .iter_mut()
            .filter(|partition| partition.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER)
        {
            if let Some((leader_id, leader_epoch)) =
                current_leader(cluster, &topic.name, topic.topic_id, partition.index)
            {
                partition.current_leader =
                    produce::LeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() };
                leaders.insert(leader_id);
            }
        }
    }
    let endpoint = |node: Node<'_>| produce::NodeEndpoint {
        node_id: node.id,
        host: node.host.to_owned(),
        port: node.port,
        rack: node.registration.rack.clone(),
        ..Default::default()
    };
    response
        .node_endpoints
        .extend(leaders.into_iter().filter_map(|id| cluster.live_node(id)).map(endpoint));
}

fn add_to_fetch(cluster: &ClusterView<'_>, response: &mut fetch::FetchResponse) {
    let mut leaders = SortedSet::new();
    for topic in &mut response.responses {
        if topic.topic_id == METADATA.topic {
            // The fetch handler has named the quorum's leader, whose address the voters know.
            let named = cluster.cx.controller().filter(|(id, _)| {
                topic.partitions.iter().any(|partition| partition.current_leader.leader_id == *id)
            });
            response.node_endpoints.extend(named.map(|(id, at)| fetch::NodeEndpoint {
                node_id: *id,
                host: at.host.clone(),
                port: at.port.into(),
                rack: None,
            }));
            continue;
        }
        // Not for UNKNOWN_LEADER_EPOCH: that client knows more than this broker.
        let is_outdated = |code| {
            matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH)
        };
        for partition in
            topic.partitions.iter_mut().filter(|partition| is_outdated(partition.error_code))
        {
            if let Some((leader, epoch)) =
                current_leader(cluster, &topic.topic, topic.topic_id, partition.partition_index)
            {
                (partition.current_leader.leader_id, partition.current_leader.leader_epoch) =
                    (leader, epoch);
                leaders.insert(leader);
            }
        }
    }
    let endpoint = |node: Node<'_>| fetch::NodeEndpoint {
        node_id: node.id,
        host: node.host.to_owned(),
        port: node.port,
        rack: node.registration.rack.clone(),
    };
    response
        .node_endpoints
        .extend(leaders.into_iter().filter_map(|id| cluster.live_node(id)).map(endpoint));
}

/// The leader is -1 if there is none, or if it seems to be down. Newer requests have an empty topic
/// name and an id.
fn current_leader(
    cluster: &ClusterView<'_>,
    name: &str,
    topic: Uuid,
    index: PartitionIndex,
) -> Option<(BrokerId, LeaderEpoch)> {
    let id = if name.is_empty() {
        PartitionId { topic, index }
    } else {
        cluster.replicas.resolve(cluster.image, name, index)?
    };
    let current = cluster.replicas.current_leader(id, cluster.image.partition(id)?);
    Some((
        current.leader.filter(|leader| !cluster.is_suspected(*leader)).unwrap_or(BrokerId(-1)),
        current.epoch,
    ))
}
