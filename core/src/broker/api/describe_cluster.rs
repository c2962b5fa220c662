//! `DescribeCluster`: the brokers, or on a controller listener the controllers (KIP-919).

use super::Origin;
use super::cluster::{CLUSTER_OPERATIONS, ClusterView, Node};
use klamm_metadata::controller::image::ControllerRegistration;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};

const ENDPOINT_BROKER: i8 = 1;
const ENDPOINT_CONTROLLER: i8 = 2;

/// `controller_id` is the result of `advertised_controller`.
pub(crate) fn describe(
    cluster: &ClusterView<'_>,
    controller_id: BrokerId,
    origin: Origin,
    body: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let failed = |error_code, message: String| DescribeClusterResponse {
        error_code,
        error_message: Some(message),
        cluster_authorized_operations: i32::MIN,
        ..Default::default()
    };
    let mismatch = |here: &str, wanted: &str| {
        failed(
            ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            format!(
                "The request was sent to an endpoint of type {here}, but we wanted an endpoint of \
                 type {wanted}"
            ),
        )
    };
    let (controller_id, brokers) =
        match (body.endpoint_type, origin.is_controller_listener(cluster.cx)) {
            (ENDPOINT_BROKER, false) => {
                (controller_id, brokers(cluster, body.include_fenced_brokers))
            }
            (ENDPOINT_CONTROLLER, true) => {
                (cluster.cx.controller().map_or(BrokerId(-1), |(id, _)| *id), controllers(cluster))
            }
            (ENDPOINT_CONTROLLER, false) => return mismatch("BROKER", "CONTROLLER"),
            (ENDPOINT_BROKER, true) => return mismatch("CONTROLLER", "BROKER"),
            _ if origin.version == 0 => {
                return failed(ErrorCode::INVALID_REQUEST, "Unsupported endpoint type".to_owned());
            }
            (other, _) => {
                return failed(
                    ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
                    format!("Unsupported endpoint type {other}"),
                );
            }
        };
    DescribeClusterResponse {
        endpoint_type: body.endpoint_type,
        cluster_id: cluster.cx.config().cluster.clone(),
        controller_id,
        brokers,
        cluster_authorized_operations: if body.include_cluster_authorized_operations {
            CLUSTER_OPERATIONS
        } else {
            i32::MIN
        },
        ..Default::default()
    }
}

fn brokers(cluster: &ClusterView<'_>, with_fenced: bool) -> Vec<DescribeClusterBroker> {
    let describe = |Node { id, host, port, registration }: Node<'_>| DescribeClusterBroker {
        broker_id: id,
        host: host.to_owned(),
        port,
        rack: registration.rack.clone(),
        is_fenced: registration.is_fenced,
    };
    cluster.nodes().map(describe).filter(|broker| with_fenced || !broker.is_fenced).collect()
}

fn controllers(cluster: &ClusterView<'_>) -> Vec<DescribeClusterBroker> {
    let describe = |(id, controller): (&BrokerId, &ControllerRegistration)| {
        let (_, host, port, _) =
            controller.endpoints.iter().find(|(name, ..)| name == cluster.listener)?;
        Some(DescribeClusterBroker {
            broker_id: *id,
            host: host.clone(),
            port: i32::from(*port),
            ..Default::default()
        })
    };
    cluster.image.controllers().iter().filter_map(describe).collect()
}
