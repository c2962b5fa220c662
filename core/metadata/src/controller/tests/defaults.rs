//! The replication of new topics if the operator has chosen none.

use super::cluster::Cluster;
use crate::controller::image::Resource;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};

const MIN_ISR: &str = "min.insync.replicas";

/// Creates a topic in a cluster of `brokers`, and returns its replication factor and
/// `min.insync.replicas`.
fn create(
    c: &mut Cluster,
    brokers: usize,
    name: &str,
    replication_factor: i16,
    min_isr: Option<&str>,
) -> Result<(i16, u32), ErrorCode> {
    let configs = min_isr.map(|value| CreatableTopicConfig {
        name: MIN_ISR.to_owned(),
        value: Some(value.to_owned()),
    });
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor,
        configs: Vec::from_iter(configs),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let result = c.fixture.run(|planner| planner.create_topics(&request, brokers)).topics.remove(0);
    if !result.error_code.is_none() {
        return Err(result.error_code);
    }
    Ok((
        result.replication_factor,
        c.fixture.controller.planned().topic_config(name, &c.fixture.config).min_insync_replicas,
    ))
}

#[test]
fn a_new_topic_gets_three_replicas_and_needs_a_majority() {
    for (brokers, expected) in [(1, (1, 1)), (2, (2, 1)), (3, (3, 2)), (5, (3, 2))] {
        assert_eq!(
            create(&mut Cluster::of(brokers), brokers as usize, "t", -1, None),
            Ok(expected),
            "{brokers} brokers"
        );
    }
    let mut c = Cluster::of(5);
    for (factor, min_isr) in [(1, 1), (2, 2), (3, 2), (5, 3)] {
        assert_eq!(create(&mut c, 5, &format!("t{factor}"), factor, None), Ok((factor, min_isr)));
    }
    assert_eq!(create(&mut c, 5, "own", 3, Some("1")), Ok((3, 1)));
    assert_eq!(
        c.fixture.controller.planned().properties(&Resource::all_brokers())[MIN_ISR],
        "1",
        "existing topics keep their minimum"
    );
    assert_eq!(create(&mut Cluster::without_elr(3), 3, "t", -1, None), Ok((3, 2)));
}

#[test]
fn a_missing_broker_does_not_lower_the_defaults() {
    let mut c = Cluster::of(3);
    let records = c.fixture.planner().fence_brokers(&[BrokerId(3)]);
    c.fixture.propose(records);
    assert_eq!(create(&mut c, 3, "t", -1, None), Ok((3, 2)));
    assert_eq!(
        create(&mut Cluster::of(2), 3, "t", -1, None),
        Err(ErrorCode::INVALID_REPLICATION_FACTOR),
        "the third is still expected"
    );
}

#[test]
fn configured_values_override_the_defaults() {
    let mut c = Cluster::of(3);
    c.fixture.config.fixed.extend(
        [(MIN_ISR, "1"), ("default.replication.factor", "1")]
            .map(|(key, value)| (key.into(), value.into())),
    );
    assert_eq!(create(&mut c, 3, "t", -1, None), Ok((1, 1)));
    assert_eq!(create(&mut c, 3, "u", 3, None), Ok((3, 1)));
}

#[test]
fn replacing_the_configs_of_a_topic_does_not_lower_its_default_minimum() {
    let mut c = Cluster::of(3);
    assert_eq!(create(&mut c, 3, "t", -1, None), Ok((3, 2)));
    for (name, value, min_isr) in [
        ("retention.ms", "1000", 2),
        (MIN_ISR, "3", 3),
        ("retention.ms", "1000", 2),
        (MIN_ISR, "1", 1),
    ] {
        let configs =
            vec![AlterableConfig { name: name.to_owned(), value: Some(value.to_owned()) }];
        let resources =
            vec![AlterConfigsResource { resource_type: 2, resource_name: "t".to_owned(), configs }];
        c.fixture.run(|planner| {
            planner.alter_configs(&AlterConfigsRequest { resources, validate_only: false })
        });
        assert_eq!(
            c.fixture.controller.planned().topic_config("t", &c.fixture.config).min_insync_replicas,
            min_isr,
            "{name}={value}"
        );
    }
}
