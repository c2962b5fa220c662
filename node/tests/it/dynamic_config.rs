//! Broker properties that are changed while the node runs, and the connection limits among them.

use crate::node::ask;
use crate::process::{PLAIN, Process, Site};
use klamm_net::client::admin::Admin;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::collections::BTreeMap;
use std::time::Duration;

const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

/// The properties of a broker, or the cluster default, by name.
pub(crate) async fn describe(
    address: &str,
    broker: &str,
) -> BTreeMap<String, DescribeConfigsResourceResult> {
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: broker.to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        ..Default::default()
    };
    let Response::DescribeConfigs(response) = ask(address, 4, request.into()).await else {
        panic!("another response")
    };
    response
        .results
        .into_iter()
        .flat_map(|result| result.configs)
        .map(|config| (config.name.clone(), config))
        .collect()
}

async fn alter(
    admin: &mut Admin,
    broker: &str,
    name: &str,
    operation: i8,
    value: &str,
) -> ErrorCode {
    let config = AlterableConfig {
        name: name.to_owned(),
        config_operation: operation,
        value: Some(value.to_owned()),
    };
    let resource = AlterConfigsResource {
        resource_type: BROKER,
        resource_name: broker.to_owned(),
        configs: vec![config],
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let Ok(Response::IncrementalAlterConfigs(response)) = admin.send(request.into(), 1).await
    else {
        panic!("no response")
    };
    response.responses[0].error_code
}

fn admin(address: &str) -> Admin {
    Admin::new(vec![crate::clients::address(address)])
}

fn serve(site: &Site) -> (Process, String) {
    let mut node = site.serve();
    let address = node.address();
    node.line_after("this broker is unfenced");
    (node, address)
}

/// Waits until new connections are served, or until they are rejected.
async fn await_admission(address: &str, expected: bool) {
    for _ in 0..3_000 {
        if admin(address).send(ApiVersionsRequest::default().into(), 0).await.is_ok() == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("new connections are still {}", if expected { "rejected" } else { "served" });
}

#[tokio::test]
async fn keys_that_kafka_takes_are_stored_and_described() {
    let site = Site::new("dynamic-keys", PLAIN);
    site.format().expect("valid");
    let (mut node, address) = serve(&site);
    let mut admin = admin(&address);
    for (name, operation, value, expected) in [
        ("max.connection.creation.rate", SET, "500", ErrorCode::NONE),
        ("metric.reporters", SET, "a.B", ErrorCode::NONE),
        ("metric.reporters", APPEND, "c.D", ErrorCode::NONE),
        ("listener.name.plaintext.max.connections", SET, "9", ErrorCode::NONE),
        ("log.preallocate", SET, "true", ErrorCode::NONE),
        ("vendor.token", SET, "Tr0ub4dor", ErrorCode::NONE),
        ("max.connections", SET, "-1", ErrorCode::INVALID_REQUEST),
        ("max.connections.per.ip", SET, "0", ErrorCode::INVALID_REQUEST),
        ("max.connections.per.ip.overrides", SET, "gateway", ErrorCode::INVALID_REQUEST),
        ("listener.name.plaintext.ssl.client.auth", SET, "required", ErrorCode::INVALID_REQUEST),
    ] {
        assert_eq!(alter(&mut admin, "3", name, operation, value).await, expected, "{name}");
    }
    assert_eq!(alter(&mut admin, "", "vendor.token", SET, "Tr0ub4dor").await, ErrorCode::NONE);
    let (own, default) = (describe(&address, "3").await, describe(&address, "").await);
    assert_eq!(own["metric.reporters"].value.as_deref(), Some("a.B,c.D"));
    assert_eq!(own["max.connection.creation.rate"].value.as_deref(), Some("500"));
    assert!(own["vendor.token"].is_sensitive && default["vendor.token"].is_sensitive);
    node.line_after("`log.preallocate` is set for broker 3 but has no effect");
    node.line_after("`vendor.token` is set for broker 3 but has no effect");
    assert!(!format!("{own:?}{default:?}{}", node.output()).contains("Tr0ub4dor"));
}

#[tokio::test]
async fn connection_limits_change_without_a_restart() {
    let site = Site::new("dynamic-limits", PLAIN);
    site.format().expect("valid");
    let (_node, address) = serve(&site);
    // Its one connection stays open throughout.
    let mut admin = admin(&address);
    for (broker, name, operation, value, is_served) in [
        ("", "max.connections", SET, "1", false),
        ("3", "max.connections", SET, "100", true),
        ("3", "max.connections.per.ip", SET, "1", false),
        ("", "max.connections.per.ip.overrides", SET, "localhost:100", true),
        ("", "max.connections.per.ip.overrides", DELETE, "", false),
        ("3", "max.connections.per.ip", DELETE, "", true),
    ] {
        assert_eq!(
            alter(&mut admin, broker, name, operation, value).await,
            ErrorCode::NONE,
            "{name}"
        );
        await_admission(&address, is_served).await;
    }
}

#[tokio::test]
async fn an_override_in_the_file_replaces_the_limit_per_address() {
    let site = Site::new(
        "overrides",
        format!("{PLAIN}max.connections.per.ip=0\nmax.connections.per.ip.overrides=127.0.0.1:5"),
    );
    site.format().expect("valid");
    let (_node, address) = serve(&site);
    admin(&address).send(ApiVersionsRequest::default().into(), 0).await.expect("served");
}
