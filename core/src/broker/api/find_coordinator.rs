//! `FindCoordinator`: the leader of the partition of `__consumer_offsets` that holds a group, or of `__transaction_state` that holds a
//! transactional id.

use super::cluster::ClusterView;
use crate::broker::coordination::{GroupRuntime, are_transactions_supported, transaction_partition};
use crate::controller::Image;
use crate::error::ErrorCode;
use crate::id::BrokerId;
use crate::partition::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::wire::api::find_coordinator::{Coordinator as Found, FindCoordinatorRequest, FindCoordinatorResponse};

const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;
const KEY_SHARE: i8 = 2;
/// Kafka's message for an unknown key type.
const BAD_REQUEST: &str = "This most likely occurs because of a request being malformed by the client library or the message was sent to an incompatible broker. See the broker logs for more details.";

/// The internal topic that must exist for the request to succeed.
pub(crate) fn needed_topic(image: &Image, version: i16, body: &FindCoordinatorRequest) -> Option<&'static str> {
    match key_type(version, body) {
        _ if version >= 4 && body.coordinator_keys.is_empty() => None,
        KEY_GROUP => Some(OFFSETS_TOPIC),
        KEY_TRANSACTION if are_transactions_supported(image) => Some(TRANSACTIONS_TOPIC),
        _ => None,
    }
}

fn key_type(version: i16, body: &FindCoordinatorRequest) -> i8 {
    if version == 0 { KEY_GROUP } else { body.key_type }
}

pub(crate) fn find(
    cluster: &ClusterView<'_>,
    groups: &mut GroupRuntime,
    version: i16,
    body: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let key_type = key_type(version, &body);
    if version >= 4 {
        let coordinators = body.coordinator_keys.into_iter().map(|key| find_one(cluster, groups, key_type, key)).collect();
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let Found { node_id, host, port, error_code, error_message, .. } = find_one(cluster, groups, key_type, body.key);
    // In these versions Kafka sends a message even on success.
    let error_message = if error_code == ErrorCode::NONE { Some("NONE".to_owned()) } else { error_message };
    FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..Default::default() }
}

fn find_one(cluster: &ClusterView<'_>, groups: &mut GroupRuntime, key_type: i8, key: String) -> Found {
    let node = match key_type {
        KEY_GROUP => groups
            .coordinator_of(cluster.cx, cluster.image, cluster.replicas, &key)
            .and_then(|broker| cluster.live_node(broker))
            .ok_or((ErrorCode::COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")),
        KEY_TRANSACTION if !are_transactions_supported(cluster.image) => {
            Err((ErrorCode::COORDINATOR_NOT_AVAILABLE, "Transactions are available once every broker has been upgraded."))
        }
        KEY_TRANSACTION => transaction_partition(cluster.image, &key)
            .and_then(|id| cluster.live_node(cluster.replicas.current_leader(id, cluster.image.partition(id)?).leader?))
            .ok_or((ErrorCode::COORDINATOR_NOT_AVAILABLE, "The coordinator is not available.")),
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
        Err((error_code, message)) => {
            Found { key, node_id: BrokerId(-1), host: String::new(), port: -1, error_code, error_message: Some(message.to_owned()) }
        }
    }
}
