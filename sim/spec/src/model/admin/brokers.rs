//! ApiVersions and DescribeCluster, which must agree with what the cluster reported when the
//! sequence started.

use super::acls::CLUSTER_OPERATIONS;
use crate::model::Model;
use crate::model::rule::{Call, Expected, Rule, entry, message, one_of, order_like};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::api_versions::*;
use klamm_protocol::wire::api::describe_cluster::*;
use klamm_protocol::wire::api::metadata::MetadataResponseBroker;

/// The brokers of a response that lists `shown`. One may be missing only after a fault.
pub(super) fn listed(
    model: &Model,
    call: &Call,
    shown: &[BrokerId],
) -> Vec<MetadataResponseBroker> {
    let mut ids: Vec<_> = model
        .cluster
        .brokers
        .keys()
        .copied()
        .filter(|id| !call.after_fault || shown.contains(id))
        .collect();
    order_like(&mut ids, shown, |id| *id);
    ids.iter().map(|id| model.cluster.brokers[id].clone()).collect()
}

/// Clients cannot reach a KRaft controller, so any listed broker is named in its place.
pub(super) fn controller(
    call: &Call,
    brokers: &[MetadataResponseBroker],
    actual: BrokerId,
) -> BrokerId {
    let allowed: Vec<_> = brokers
        .iter()
        .map(|it| it.node_id)
        .chain(call.after_fault.then_some(BrokerId(-1)))
        .collect();
    one_of(&actual, &allowed)
}

impl Rule for ApiVersionsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let is_valid = |text: &str| {
            let is_legal = text.bytes().all(|it| it.is_ascii_alphanumeric() || b".-".contains(&it));
            is_legal && !text.is_empty() && text.trim_matches(['.', '-']) == text
        };
        let has_valid_names = call.version < 3
            || (is_valid(&self.client_software_name) && is_valid(&self.client_software_version));
        let error_code = match (&self.cluster_id, self.node_id) {
            _ if !has_valid_names => ErrorCode::INVALID_REQUEST,
            _ if call.version < 5 => ErrorCode::NONE,
            (None, BrokerId(-1)) => ErrorCode::NONE,
            (None, _) | (_, BrokerId(-1)) => ErrorCode::INVALID_REQUEST,
            (cluster, node) if *cluster == model.cluster.id && node == call.broker => {
                ErrorCode::NONE
            }
            _ => ErrorCode::REBOOTSTRAP_REQUIRED,
        };
        if !error_code.is_none() {
            return Ok(ApiVersionsResponse { error_code, ..Default::default() });
        }
        let mut expected = model.cluster.api_versions.clone();
        // These depend on the cluster's client metrics subscriptions, which the model does not
        // know.
        let is_telemetry = |it: &ApiVersion| {
            [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry]
                .map(ApiKey::number)
                .contains(&it.api_key)
        };
        expected.api_keys.retain(|it| !is_telemetry(it));
        expected.api_keys.extend(actual.api_keys.iter().filter(|it| is_telemetry(it)).cloned());
        expected.api_keys.sort_by_key(|it| it.api_key);
        expected.supported_features.retain(|it| call.version >= 4 || it.min_version > 0);
        order_like(&mut expected.supported_features, &actual.supported_features, Clone::clone);
        order_like(&mut expected.finalized_features, &actual.finalized_features, Clone::clone);
        // The epoch is an offset in the metadata log, which a restarted broker replays.
        let least = if call.after_fault { 0 } else { expected.finalized_features_epoch };
        Ok(ApiVersionsResponse {
            finalized_features_epoch: actual.finalized_features_epoch.max(least),
            ..expected
        })
    }
}

impl Rule for DescribeClusterRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let error_code = match self.endpoint_type {
            1 => ErrorCode::NONE,
            2 => ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            _ => ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
        };
        let empty = DescribeClusterResponse {
            error_code,
            error_message: message(error_code, &actual.error_message),
            ..Default::default()
        };
        if !error_code.is_none() {
            return Ok(empty);
        }
        let brokers =
            listed(model, call, &actual.brokers.iter().map(|it| it.broker_id).collect::<Vec<_>>());
        let describe = |MetadataResponseBroker { node_id, host, port, rack }| {
            let is_fenced = call.after_fault
                && self.include_fenced_brokers
                && entry(&actual.brokers, |it| it.broker_id == node_id).is_fenced;
            DescribeClusterBroker { broker_id: node_id, host, port, rack, is_fenced }
        };
        Ok(DescribeClusterResponse {
            cluster_id: model.cluster.id.clone().unwrap_or_default(),
            controller_id: controller(call, &brokers, actual.controller_id),
            brokers: brokers.into_iter().map(describe).collect(),
            cluster_authorized_operations: if self.include_cluster_authorized_operations {
                CLUSTER_OPERATIONS
            } else {
                i32::MIN
            },
            ..empty
        })
    }
}
