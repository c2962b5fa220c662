//! `FindCoordinator`: the leader of the partition of `__consumer_offsets` that holds a group, of
//! `__transaction_state` that holds a transactional id, or of `__share_group_state` that holds a
//! share partition.

use super::cluster::ClusterView;
use crate::broker::coordination::{
    GroupRuntime, are_transactions_supported, share_state_partition, transaction_partition,
};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::topic::name::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::find_coordinator::{
    Coordinator as Found, FindCoordinatorRequest, FindCoordinatorResponse,
};

const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;
const KEY_SHARE: i8 = 2;
/// Kafka's message for an unknown key type.
const BAD_REQUEST: &str = "This most likely occurs because of a request being malformed by the \
                           client library or the message was sent to an incompatible broker. See \
                           the broker logs for more details.";

/// The internal topic that must exist for the request to succeed.
pub(crate) fn needed_topic(
    image: &Image,
    version: i16,
    body: &FindCoordinatorRequest,
) -> Option<&'static str> {
    match key_type(version, body) {
        _ if version >= 4 && body.coordinator_keys.is_empty() => None,
        KEY_GROUP => Some(OFFSETS_TOPIC),
        KEY_TRANSACTION if are_transactions_supported(image) => Some(TRANSACTIONS_TOPIC),
        KEY_SHARE if version >= 6 && body.coordinator_keys.iter().any(|key| is_share_key(key)) => {
            Some(SHARE_STATE_TOPIC)
        }
        _ => None,
    }
}

fn key_type(version: i16, body: &FindCoordinatorRequest) -> i8 {
    if version == 0 { KEY_GROUP } else { body.key_type }
}

/// Whether it has the form `group:topicId:partition`.
fn is_share_key(key: &str) -> bool {
    let parts: Vec<&str> = key.rsplitn(3, ':').collect();
    matches!(parts[..], [index, topic, group] if index.parse::<i32>().is_ok() && Uuid::parse(topic).is_some() && !group.trim().is_empty())
}

pub(crate) fn find(
    cluster: &ClusterView<'_>,
    groups: &mut GroupRuntime,
    version: i16,
    body: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let key_type = key_type(version, &body);
    if version >= 4 {
        let coordinators = body
            .coordinator_keys
            .into_iter()
            .map(|key| find_one(cluster, groups, (version, key_type), key))
            .collect();
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Found { node_id, host, port, error_code, error_message, .. } =
        find_one(cluster, groups, (version, key_type), body.key);
    // In these versions Kafka sends a message even on success.
    let error_message =
        if error_code == ErrorCode::NONE { Some("NONE".to_owned()) } else { error_message };
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

fn find_one(
    cluster: &ClusterView<'_>,
    groups: &mut GroupRuntime,
    (version, key_type): (i16, i8),
    key: String,
) -> Found {
    let leader_of = |id: Option<PartitionId>| {
        let leader = id.and_then(|id| {
            cluster.replicas.current_leader(id, cluster.image.partition(id)?).leader
        });
        leader
            .and_then(|leader| cluster.live_node(leader))
            .ok_or((ErrorCode::COORDINATOR_NOT_AVAILABLE, "The coordinator is not available."))
    };
    let node = match key_type {
        KEY_GROUP => groups
            .coordinator_of(cluster.cx, cluster.image, cluster.replicas, &key)
            .and_then(|broker| cluster.live_node(broker))
            .ok_or((ErrorCode::COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")),
        KEY_TRANSACTION if !are_transactions_supported(cluster.image) => Err((
            ErrorCode::COORDINATOR_NOT_AVAILABLE,
            "Transactions are available once every broker has been upgraded.",
        )),
        KEY_TRANSACTION => leader_of(transaction_partition(cluster.image, &key)),
        KEY_SHARE if version >= 6 && is_share_key(&key) => {
            leader_of(share_state_partition(cluster.image, &key))
        }
        KEY_SHARE => Err((ErrorCode::INVALID_REQUEST, "")),
        _ => Err((ErrorCode::INVALID_REQUEST, BAD_REQUEST)),
    };
    match node {
        Ok(node) => Found {
            key,
            node_id: node.id,
            host: node.host.to_owned(),
            port: node.port,
            error_code: ErrorCode::NONE,
            error_message: Some(String::new()),
        },
        Err((error_code, message)) => Found {
            key,
            node_id: BrokerId(-1),
            host: String::new(),
            port: -1,
            error_code,
            error_message: Some(message.to_owned()),
        },
    }
}
