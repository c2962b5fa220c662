//! What a broker answers about streams groups without their coordinator.

use crate::answer;
use crate::bench::Bench;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateRequest;

const GROUP: i8 = 32;

#[test]
fn a_topology_description_is_not_stored() {
    let request = StreamsGroupTopologyDescriptionUpdateRequest::default();
    let response = answer!(StreamsGroupTopologyDescriptionUpdate, Bench::new(&[]).ask(0, request));
    assert_eq!(
        (response.error_code, response.error_message.as_deref()),
        (ErrorCode::UNSUPPORTED_VERSION, Some("The broker does not store topology descriptions."))
    );
}

#[test]
fn an_internal_group_config_is_described_only_if_it_is_set() {
    let mut bench = Bench::new(&[("group.streams.acceptable.recovery.lag", "7")]);
    let resources = vec![DescribeConfigsResource {
        resource_type: GROUP,
        resource_name: "g".to_owned(),
        configuration_keys: None,
    }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let configs = answer!(DescribeConfigs, bench.ask(4, request)).results.remove(0).configs;
    let value = |key| configs.iter().find(|it| it.name == key).map(|it| it.value.as_deref());
    assert_eq!(
        ["streams.acceptable.recovery.lag", "streams.assignor.name", "streams.num.warmup.replicas"]
            .map(value),
        [Some(Some("7")), Some(Some("sticky")), None]
    );
}
