use super::Fixture;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::{alter_configs as whole, incremental_alter_configs as incremental};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    let topics = vec![CreatableTopic {
        name: "a".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    fixture.run(|p| {
        p.create_with_defaults(&CreateTopicsRequest { topics, timeout_ms: 0, validate_only: false })
    });
    fixture
}

fn alter_all(
    fixture: &mut Fixture,
    kind: i8,
    name: &str,
    ops: &[(&str, i8, Option<&str>)],
) -> (E, String) {
    let config = |(name, op, value): &(&str, i8, Option<&str>)| incremental::AlterableConfig {
        name: (*name).to_owned(),
        config_operation: *op,
        value: value.map(str::to_owned),
    };
    let resource = incremental::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned(),
        configs: ops.iter().map(config).collect(),
    };
    let request = incremental::IncrementalAlterConfigsRequest {
        resources: vec![resource],
        validate_only: false,
    };
    let response = fixture.run(|p| p.incremental_alter_configs(&request)).responses.remove(0);
    (response.error_code, response.error_message.unwrap_or_default())
}

fn alter(
    fixture: &mut Fixture,
    kind: i8,
    resource: &str,
    op: i8,
    name: &str,
    value: Option<&str>,
) -> (E, String) {
    alter_all(fixture, kind, resource, &[(name, op, value)])
}

fn set(fixture: &mut Fixture, kind: i8, resource: &str, name: &str, value: &str) -> (E, String) {
    alter(fixture, kind, resource, 0, name, Some(value))
}

fn effective(fixture: &Fixture, name: &str) -> String {
    let image = fixture.controller.image();
    let own = image.properties(&super::super::image::Resource::topic("a"));
    let key = klamm_config::topic::key(name).expect("a key");
    key.effective(own, image.layers(&fixture.config)).0.expect("a default").to_string()
}

#[test]
fn invalid_topic_configs_get_kafka_error_messages() {
    let mut fixture = fixture();
    let no = |fixture: &mut Fixture, topic: &str, name: &str, value: &str| {
        set(fixture, TOPIC, topic, name, value)
    };
    assert_eq!(
        no(&mut fixture, "a", "nope", "1"),
        (E::INVALID_CONFIG, "Unknown topic config name: nope".to_owned())
    );
    assert_eq!(
        no(&mut fixture, "missing", "retention.ms", "1"),
        (E::UNKNOWN_TOPIC_OR_PARTITION, "The topic 'missing' does not exist.".to_owned())
    );
    assert_eq!(no(&mut fixture, "missing", "nope", "1").0, E::INVALID_CONFIG);
    assert_eq!(no(&mut fixture, "bad name", "retention.ms", "1").0, E::INVALID_TOPIC_EXCEPTION);
    assert_eq!(
        no(&mut fixture, "", "retention.ms", "1"),
        (E::INVALID_REQUEST, "Default topic resources are not allowed.".to_owned())
    );
    assert_eq!(
        alter(&mut fixture, TOPIC, "a", 0, "retention.ms", None),
        (E::INVALID_REQUEST, "Null value not supported for : retention.ms".to_owned())
    );
    assert_eq!(
        set(&mut fixture, 3, "a", "x", "1"),
        (E::INVALID_REQUEST, "Unknown resource type 3".to_owned())
    );
    assert_eq!(
        alter_all(
            &mut fixture,
            TOPIC,
            "a",
            &[("retention.ms", 0, Some("1")), ("retention.ms", 1, None)]
        ),
        (E::INVALID_REQUEST, "Error due to duplicate config keys".to_owned())
    );
    assert_eq!(alter(&mut fixture, TOPIC, "a", 7, "retention.ms", Some("1")).0, E::INVALID_REQUEST);
    assert_eq!(alter(&mut fixture, TOPIC, "a", 1, "nope", None).0, E::NONE);
}

#[test]
fn list_configs_support_append_and_subtract() {
    let mut fixture = fixture();
    assert_eq!(
        alter(&mut fixture, TOPIC, "a", 2, "cleanup.policy", Some("compact,delete")).0,
        E::NONE
    );
    assert_eq!(effective(&fixture, "cleanup.policy"), "delete,compact");
    assert_eq!(alter(&mut fixture, TOPIC, "a", 3, "cleanup.policy", Some("delete")).0, E::NONE);
    assert_eq!(effective(&fixture, "cleanup.policy"), "compact");
    assert_eq!(
        alter(&mut fixture, TOPIC, "a", 2, "retention.ms", Some("1")),
        (
            E::INVALID_CONFIG,
            "Can't APPEND to key retention.ms because its type is not LIST.".to_owned()
        )
    );
    assert_eq!(
        alter(&mut fixture, BROKER, "1", 2, "log.retention.ms", Some("5")),
        (
            E::INVALID_CONFIG,
            "Config value append is not allowed for config key: log.retention.ms".to_owned()
        )
    );
    assert_eq!(
        alter(&mut fixture, BROKER, "1", 2, "zzz", Some("5")),
        (E::INVALID_CONFIG, "Unknown config name: zzz".to_owned())
    );
    assert_eq!(alter(&mut fixture, TOPIC, "a", 1, "cleanup.policy", None).0, E::NONE);
    assert_eq!(effective(&fixture, "cleanup.policy"), "delete");
    // A record's value holds at most 32,767 bytes.
    let of = |broker: i32| {
        (0..3_500).map(|partition| format!("{partition}:{broker}")).collect::<Vec<_>>().join(",")
    };
    let mut throttle = |broker| {
        alter(
            &mut fixture,
            TOPIC,
            "a",
            2,
            "leader.replication.throttled.replicas",
            Some(&of(broker)),
        )
    };
    assert_eq!([throttle(1).0, throttle(2).0], [E::NONE, E::INVALID_CONFIG]);
}

#[test]
fn one_invalid_config_leaves_the_resource_unchanged() {
    let mut fixture = fixture();
    assert_eq!(
        alter_all(
            &mut fixture,
            TOPIC,
            "a",
            &[("segment.ms", 0, Some("5")), ("retention.ms", 0, Some("x"))]
        )
        .0,
        E::INVALID_CONFIG
    );
    assert_eq!(effective(&fixture, "segment.ms"), "604800000");
}

#[test]
fn topics_inherit_broker_configs() {
    let mut fixture = fixture();
    assert_eq!(set(&mut fixture, BROKER, "", "log.retention.ms", "7").0, E::NONE);
    assert_eq!(effective(&fixture, "retention.ms"), "7");
    assert_eq!(set(&mut fixture, BROKER, "1", "log.retention.ms", "8").0, E::NONE);
    assert_eq!(effective(&fixture, "retention.ms"), "8");
    assert_eq!(set(&mut fixture, TOPIC, "a", "retention.ms", "9").0, E::NONE);
    assert_eq!(effective(&fixture, "retention.ms"), "9");
}

#[test]
fn invalid_broker_configs_get_kafka_error_messages() {
    let mut fixture = fixture();
    assert_eq!(
        set(&mut fixture, BROKER, "1", "num.partitions", "3"),
        (
            E::INVALID_REQUEST,
            "Cannot update these configs dynamically: [num.partitions]".to_owned()
        )
    );
    assert_eq!(
        set(&mut fixture, BROKER, "1", "log.retention.ms", "abc"),
        (
            E::INVALID_REQUEST,
            "Invalid value abc for configuration log.retention.ms: Not a number of type LONG"
                .to_owned()
        )
    );
    assert_eq!(
        set(&mut fixture, BROKER, "2", "log.retention.ms", "5"),
        (E::INVALID_REQUEST, "Unexpected broker id, expected 1, but received 2".to_owned())
    );
    assert_eq!(set(&mut fixture, BROKER, "x", "log.retention.ms", "5").0, E::INVALID_REQUEST);
    assert_eq!(set(&mut fixture, BROKER, "", "log.cleaner.min.compaction.lag.ms", "5").0, E::NONE);
    assert_eq!(
        set(&mut fixture, BROKER, "", "log.cleaner.max.compaction.lag.ms", "4").0,
        E::INVALID_REQUEST
    );
}

#[test]
fn alter_configs_replaces_all_configs() {
    let mut fixture = fixture();
    assert_eq!(set(&mut fixture, TOPIC, "a", "segment.ms", "5").0, E::NONE);
    let mut replace = |settings: &[(&str, Option<&str>)], validate_only| {
        let config = |(name, value): &(&str, Option<&str>)| whole::AlterableConfig {
            name: (*name).to_owned(),
            value: value.map(str::to_owned),
        };
        let configs = settings.iter().map(config).collect();
        let resources = vec![whole::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "a".to_owned(),
            configs,
        }];
        fixture
            .run(|p| p.alter_configs(&whole::AlterConfigsRequest { resources, validate_only }))
            .responses
            .remove(0)
            .error_code
    };
    assert_eq!(replace(&[("retention.ms", None)], false), E::INVALID_REQUEST);
    assert_eq!(replace(&[("retention.ms", Some("7"))], true), E::NONE);
    assert_eq!(replace(&[("retention.ms", Some("6"))], false), E::NONE);
    assert_eq!(
        (effective(&fixture, "retention.ms").as_str(), effective(&fixture, "segment.ms").as_str()),
        ("6", "604800000")
    );
}

#[test]
fn groups_have_their_own_configs() {
    let mut fixture = fixture();
    const GROUP: i8 = 32;
    assert_eq!(set(&mut fixture, GROUP, "g", "consumer.session.timeout.ms", "50000").0, E::NONE);
    let own = fixture.controller.image().properties(&super::super::image::Resource {
        kind: super::super::image::ResourceKind::Group,
        name: "g".to_owned(),
    });
    assert_eq!(own.get("consumer.session.timeout.ms").map(String::as_str), Some("50000"));
    assert_eq!(
        set(&mut fixture, GROUP, "g", "consumer.session.timeout.ms", "1").0,
        E::INVALID_CONFIG
    );
    let unknown = (E::INVALID_CONFIG, "Unknown group config name: nope".to_owned());
    assert_eq!(set(&mut fixture, GROUP, "g", "nope", "1"), unknown);
    let of_all = (E::INVALID_REQUEST, "Default group resources are not allowed.".to_owned());
    assert_eq!(set(&mut fixture, GROUP, "", "consumer.session.timeout.ms", "50000"), of_all);
}
