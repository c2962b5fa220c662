//! The protection of the internal topics.

use super::Fixture;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig,
};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

fn create(fixture: &mut Fixture, name: &str, configs: &[(&str, &str)]) -> E {
    let configs = configs
        .iter()
        .map(|&(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) })
        .collect();
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    fixture
        .run(|planner| {
            planner.create_with_defaults(&CreateTopicsRequest {
                topics: vec![topic],
                ..Default::default()
            })
        })
        .topics[0]
        .error_code
}

fn replace_configs(
    fixture: &mut Fixture,
    (resource_type, name): (i8, &str),
    configs: &[(&str, &str)],
) -> E {
    let configs = configs
        .iter()
        .map(|&(name, value)| AlterableConfig { name: name.into(), value: Some(value.into()) })
        .collect();
    let resources =
        vec![AlterConfigsResource { resource_type, resource_name: name.to_owned(), configs }];
    fixture
        .run(|planner| {
            planner.alter_configs(&AlterConfigsRequest { resources, validate_only: false })
        })
        .responses[0]
        .error_code
}

/// Tries to unset a topic's configs, to grow it, and to delete it by id.
fn destroy(fixture: &mut Fixture, name: &str) -> [E; 3] {
    let topics = vec![CreatePartitionsTopic { name: name.to_owned(), count: 2, assignments: None }];
    let growth = CreatePartitionsRequest { topics, ..Default::default() };
    let topic_id = fixture.controller.planned().topic(name).expect("it exists").id;
    let deletion = DeleteTopicsRequest {
        topics: vec![DeleteTopicState { name: None, topic_id }],
        ..Default::default()
    };
    [
        replace_configs(fixture, (TOPIC, name), &[]),
        fixture.run(|planner| planner.create_partitions(&growth)).results[0].error_code,
        fixture.run(|planner| planner.delete_topics(6, &deletion)).responses[0].error_code,
    ]
}

#[test]
fn an_internal_topic_is_protected_until_the_operator_turns_that_off() {
    for name in [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC] {
        let mut fixture = Fixture::new();
        assert_eq!(create(&mut fixture, name, &[]), E::NONE);
        assert_eq!(destroy(&mut fixture, name), [E::POLICY_VIOLATION; 3], "{name}");
        assert_eq!(
            replace_configs(
                &mut fixture,
                (BROKER, ""),
                &[("internal.topic.protection.enable", "false")]
            ),
            E::NONE
        );
        assert_eq!(destroy(&mut fixture, name), [E::NONE; 3], "{name}");
    }
}

#[test]
fn only_configs_that_lose_records_are_refused() {
    let mut fixture = Fixture::new();
    assert_eq!(
        create(&mut fixture, OFFSETS_TOPIC, &[("cleanup.policy", "compact,delete")]),
        E::POLICY_VIOLATION
    );
    assert_eq!(
        create(&mut fixture, SHARE_STATE_TOPIC, &[("cleanup.policy", "compact")]),
        E::POLICY_VIOLATION
    );
    assert_eq!(
        create(&mut fixture, SHARE_STATE_TOPIC, &[("retention.bytes", "1000")]),
        E::POLICY_VIOLATION
    );
    assert_eq!(create(&mut fixture, OFFSETS_TOPIC, &[]), E::NONE);
    assert_eq!(
        replace_configs(
            &mut fixture,
            (TOPIC, OFFSETS_TOPIC),
            &[("cleanup.policy", "compact"), ("retention.ms", "1")]
        ),
        E::NONE
    );
}
