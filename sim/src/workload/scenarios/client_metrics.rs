//! A client metrics subscription reaches the clients that it matches on every broker, and so do its
//! change and its deletion.

use super::Cluster;
use crate::workload::script::{Outcome, Script, require};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::get_telemetry_subscriptions::GetTelemetrySubscriptionsRequest;
use klamm_protocol::wire::api::push_telemetry::PushTelemetryRequest;

/// The resource type of a subscription.
const CLIENT_METRICS: i8 = 16;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let alter = async |subscription, configs: &[(&str, Option<&str>)]| {
        cluster.configure(cluster.entry, (CLIENT_METRICS, subscription), configs).await
    };
    let own = format!("client_id=client-{}", cluster.client.0);
    alter("other", &[("metrics", Some("other.")), ("match", Some(&format!("{own}.+")))]).await?;
    alter("own", &[("metrics", Some("first.")), ("match", Some(&own))]).await?;
    let mut clients = Vec::new();
    for broker in cluster.plan.brokers() {
        clients.push((broker, await_subscription(cluster, broker, &["first."]).await?));
        require("the APIs are advertised", is_advertised(cluster, broker).await?, true)?;
    }
    for (broker, (connection, push)) in &clients {
        connection.call_ok(*broker, push.clone()).await?;
        let early = connection.call_for_error(*broker, push.clone()).await?;
        require("an early push", early, ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
    }
    alter("own", &[("metrics", Some("second."))]).await?;
    for (broker, (connection, push)) in clients {
        await_subscription(cluster, broker, &["second."]).await?;
        let request =
            GetTelemetrySubscriptionsRequest { client_instance_id: push.client_instance_id };
        let outdated = connection.call_for_error(broker, push).await?;
        require("an outdated push", outdated, ErrorCode::UNKNOWN_SUBSCRIPTION_ID)?;
        let metrics = connection.call(broker, request).await?.requested_metrics;
        require("the metrics after the change", metrics, vec!["second.".to_owned()])?;
    }
    for name in ["own", "other"] {
        alter(name, &[("metrics", None), ("match", None)]).await?;
    }
    for broker in cluster.plan.brokers() {
        let is_advertised = async || is_advertised(cluster, broker).await;
        cluster.await_value("the APIs are advertised", false, is_advertised).await?;
    }
    Ok(())
}

async fn is_advertised(cluster: &Cluster, broker: u32) -> Outcome<bool> {
    let response = cluster.call(broker, ApiVersionsRequest::default()).await?;
    Ok(response.api_keys.iter().any(|it| it.api_key == ApiKey::PushTelemetry.number()))
}

/// Returns the connection of a new client that was asked for these metrics, and a push that it may
/// send.
async fn await_subscription(
    cluster: &Cluster,
    broker: u32,
    metrics: &[&str],
) -> Outcome<(Script, PushTelemetryRequest)> {
    let attempt = async || {
        let connection = cluster.fork();
        let request = GetTelemetrySubscriptionsRequest { client_instance_id: Uuid::ZERO };
        let response = connection.call_ok(broker, request).await?;
        require("the requested metrics", response.requested_metrics.join(","), metrics.join(","))?;
        let push = PushTelemetryRequest {
            client_instance_id: response.client_instance_id,
            subscription_id: response.subscription_id,
            metrics: vec![0; 9].into(),
            ..Default::default()
        };
        Ok((connection, push))
    };
    cluster.eventually(attempt).await
}
