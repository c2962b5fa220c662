//! Actions that describe the cluster and its topics.

use super::configs::missing_safeguards;
use super::topics::current_or_old_id;
use super::{entries, learn_placement, or_invalid};
use crate::client::{Client, Outcome, To};
use klamm_protocol::ApiKey;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::api::api_versions::*;
use klamm_protocol::wire::api::describe_cluster::*;
use klamm_protocol::wire::api::describe_topic_partitions::*;
use klamm_protocol::wire::api::metadata::*;

pub(super) async fn api_versions(client: &mut Client<'_>) -> Outcome {
    let text = || {
        client
            .draw
            .mostly("klamm-spec", &["", "1", "1.0", "-a", "a.", "a b", "a_b", "é"])
            .to_owned()
    };
    let (own, node) = {
        let model = client.model();
        (model.cluster.id.clone(), client.draw.any(model.cluster.brokers.keys().copied()))
    };
    let unnamed = ApiVersionsRequest::default().node_id;
    let (node, other) = (node.unwrap_or(unnamed), Some("another".to_owned()));
    let (cluster_id, node_id) = if client.draw.chance(50) {
        (None, unnamed)
    } else {
        client.draw.mostly((own.clone(), node), &[(other, node), (own, unnamed), (None, node)])
    };
    let request = ApiVersionsRequest {
        client_software_name: text(),
        client_software_version: text(),
        cluster_id,
        node_id,
    };
    client.send(To::Any, request).await.map(drop)
}

pub(super) async fn describe_cluster(client: &mut Client<'_>) -> Outcome {
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: client.draw.chance(50),
        endpoint_type: client.draw.pick(&[1, 1, 1, 1, 0, 2, 3]),
        include_fenced_brokers: client.draw.chance(50),
    };
    client.send(To::Any, request).await.map(drop)
}

pub(super) async fn metadata(client: &mut Client<'_>) -> Outcome {
    let (draw, uses_ids) = (&client.draw, client.draw.chance(35));
    // Before version 4, a request cannot forbid the creation of a topic with the broker's defaults.
    let may_create = missing_safeguards(client.model(), "").is_empty();
    let version = client.version(ApiKey::Metadata).max(if may_create { 0 } else { 4 });
    let topics = entries(client, || {
        let name = or_invalid(client, client.topic());
        let has_id = uses_ids && version >= 10 && draw.chance(85);
        let topic_id = if has_id { current_or_old_id(client, &client.topic()) } else { Uuid::ZERO };
        MetadataRequestTopic {
            topic_id,
            name: (topic_id == Uuid::ZERO || draw.chance(30)).then_some(name),
        }
    });
    let request = MetadataRequest {
        topics: if draw.chance(80) {
            Some(topics)
        } else {
            (version == 0 || draw.chance(30)).then(Vec::new)
        },
        allow_auto_topic_creation: may_create && draw.chance(50),
        include_cluster_authorized_operations: draw.chance(50),
        include_topic_authorized_operations: draw.chance(70),
    };
    client.call(To::Any, version, request.clone()).await?;
    if !client.model().knows_placement() {
        let again = MetadataRequest { allow_auto_topic_creation: false, ..request };
        client.eventually("a topic is being created automatically", To::Any, 4, again).await?;
    }
    learn_placement(client).await
}

/// Reads up to three pages.
pub(super) async fn describe_partitions(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let topics = entries(client, || TopicRequest { name: or_invalid(client, client.topic()) });
    let topic_name = draw.mostly(draw.pick(&topics).name, &[client.topic()]);
    let cursor = draw.chance(30).then(|| Cursor {
        topic_name,
        partition_index: PartitionIndex(draw.pick(&[-1, 0, 1, 2, 9])),
    });
    let mut request = DescribeTopicPartitionsRequest {
        topics,
        response_partition_limit: draw.pick(&[-1, 0, 1, 2, 3, 2000]),
        cursor,
    };
    for _ in 0..3 {
        request.cursor = client.send(To::Any, request.clone()).await?.next_cursor;
        if request.cursor.is_none() {
            break;
        }
    }
    Ok(())
}
