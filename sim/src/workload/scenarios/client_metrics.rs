//! A client metrics subscription reaches the clients that it matches on every broker, and so do its
//! change and its deletion.

use super::Cluster;
use crate::workload::script::{Outcome, Script, require, require_ok};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::get_telemetry_subscriptions::GetTelemetrySubscriptionsRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::push_telemetry::PushTelemetryRequest;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let own = format!("client_id=client-{}", cluster.client.0);
    alter(cluster, "other", &[("metrics", Some("other.")), ("match", Some(&format!("{own}.+")))])
        .await?;
    alter(cluster, "own", &[("metrics", Some("first.")), ("match", Some(&own))]).await?;
    let mut clients = Vec::new();
    for broker in cluster.plan.brokers() {
        clients.push((broker, await_subscription(cluster, broker, &["first."]).await?));
        require("the APIs are advertised", is_advertised(cluster, broker).await?, true)?;
    }
    for (broker, (connection, push)) in &clients {
        require_ok("the first push", connection.call(*broker, push.clone()).await?.error_code)?;
        require(
            "an early push",
            connection.call(*broker, push.clone()).await?.error_code,
            ErrorCode::THROTTLING_QUOTA_EXCEEDED,
        )?;
    }
    alter(cluster, "own", &[("metrics", Some("second."))]).await?;
    for (broker, (connection, push)) in clients {
        await_subscription(cluster, broker, &["second."]).await?;
        let client_instance_id = push.client_instance_id;
        require(
            "an outdated push",
            connection.call(broker, push).await?.error_code,
            ErrorCode::UNKNOWN_SUBSCRIPTION_ID,
        )?;
        let response = connection
            .call(broker, GetTelemetrySubscriptionsRequest { client_instance_id })
            .await?;
        require(
            "the metrics after the change",
            response.requested_metrics,
            vec!["second.".to_owned()],
        )?;
    }
    for name in ["own", "other"] {
        alter(cluster, name, &[("metrics", None), ("match", None)]).await?;
    }
    for broker in cluster.plan.brokers() {
        cluster
            .eventually(async || {
                require("the APIs are advertised", is_advertised(cluster, broker).await?, false)
            })
            .await?;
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
        let response = connection
            .call(broker, GetTelemetrySubscriptionsRequest { client_instance_id: Uuid::ZERO })
            .await?;
        require_ok("GetTelemetrySubscriptions", response.error_code)?;
        require("the requested metrics", response.requested_metrics.join(","), metrics.join(","))?;
        let client_instance_id = response.client_instance_id;
        let subscription_id = response.subscription_id;
        Ok((
            connection,
            PushTelemetryRequest {
                client_instance_id,
                subscription_id,
                metrics: vec![0; 9].into(),
                ..Default::default()
            },
        ))
    };
    cluster.eventually(attempt).await
}

/// Sets each config, or deletes it if it has no value.
async fn alter(cluster: &Cluster, subscription: &str, configs: &[(&str, Option<&str>)]) -> Outcome {
    let config = |(name, value): &(&str, Option<&str>)| AlterableConfig {
        name: (*name).to_owned(),
        config_operation: value.is_none().into(),
        value: value.map(str::to_owned),
    };
    let resource = AlterConfigsResource {
        resource_type: 16,
        resource_name: subscription.to_owned(),
        configs: configs.iter().map(config).collect(),
    };
    let response = cluster
        .call(
            cluster.entry,
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false },
        )
        .await?;
    response
        .responses
        .iter()
        .try_for_each(|it| require_ok("IncrementalAlterConfigs", it.error_code))
}
