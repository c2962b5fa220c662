//! Generates `docs/reference/apis.md` from the ApiVersions responses of a running node.

use super::{assert_page_is_current, table};
use crate::node::{Folder, ask, at, start, stop};
use klamm_protocol::ApiKey;
use klamm_protocol::Response;
use klamm_protocol::wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use klamm_protocol::wire::api::metadata::MetadataRequest;

#[tokio::test(flavor = "multi_thread")]
async fn reference_is_current() {
    let folder = Folder::new("docs-apis");
    let options = [
        "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "controller.listener.names=CONTROLLER",
    ];
    let (node, address) = start(&folder, &options).await;
    // A broker answers this only once it has joined its cluster, and advertises more until then.
    ask(&address, 12, MetadataRequest::default().into()).await;
    let broker = api_versions(&address).await;
    let controller = api_versions(&at(&node, "CONTROLLER")).await;
    stop(node).await;

    let served = |response: &ApiVersionsResponse, key: i16| {
        if response.api_keys.iter().any(|listed| listed.api_key == key) { "yes" } else { "no" }
            .to_owned()
    };
    let apis = ApiKey::ALL.iter().filter(|api| !api.is_own()).map(|api| {
        let (key, name, versions) = (api.number(), api.name(), api.versions());
        [
            key.to_string(),
            name.to_owned(),
            range(*versions.start(), *versions.end()),
            served(&broker, key),
            served(&controller, key),
        ]
    });
    let apis = table(["Key", "API", "Versions", "Broker listener", "Controller listener"], apis);
    let features = broker.supported_features.iter().map(|feature| {
        [format!("`{}`", feature.name), range(feature.min_version, feature.max_version)]
    });
    let features = table(["Feature", "Supported levels"], features);

    let page = format!(
        "\
# API versions

The Kafka APIs that klamm serves. A request for any other API, or on a listener that does not serve it, closes the connection.
As in Kafka, ApiVersions also advertises Produce versions 0 to 2, which are not served: older librdkafka releases do not compress otherwise.
Listeners also serve klamm's own [requests between nodes](../internals/formats.md#requests-between-nodes), but do not advertise them.
Broker listeners serve GetTelemetrySubscriptions and PushTelemetry too, and advertise them while a [client metrics](../guide/monitor.md#client-metrics) subscription exists.
See also [the protocol](../reference/differences.md) and the [differences from Kafka](../reference/differences.md).

{apis}

## Features

{features}
"
    );
    assert_page_is_current("apis.md", &page);
}

async fn api_versions(address: &str) -> ApiVersionsResponse {
    let request = ApiVersionsRequest {
        client_software_name: "docs".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let Response::ApiVersions(response) = ask(address, 4, request.into()).await else {
        panic!("not an ApiVersions response")
    };
    response
}

fn range(min: i16, max: i16) -> String {
    if min == max { min.to_string() } else { format!("{min}–{max}") }
}
