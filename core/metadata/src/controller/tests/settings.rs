//! Tests of which nodes' settings apply, and of stored configs that are no longer valid.

use super::Fixture;
use crate::controller::image::{Resource, ResourceKind};
use crate::controller::{Agreement, NodeSettings, Record};
use crate::quorum::Voters;
use klamm_config::Properties;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::api::controller_registration::{ControllerRegistrationRequest, Feature};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::records::metadata::ConfigRecord;

fn properties(entries: &[(&str, &str)]) -> Properties {
    entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// `None` is a controller of Kafka or of an older release.
fn register_controller(fixture: &mut Fixture, id: i32, fixed: Option<&[(&str, &str)]>) {
    let names =
        fixed.map(|fixed| NodeSettings::of_file(&properties(fixed)).features()).unwrap_or_default();
    let features = names.into_iter().map(|name| Feature { name, ..Default::default() }).collect();
    let request = ControllerRegistrationRequest {
        controller_id: BrokerId(id),
        features,
        ..Default::default()
    };
    fixture.run(|it| it.register_controller(&request));
}

fn overrides(fixture: &Fixture, voters: Option<&Voters>) -> Properties {
    Agreement::new(fixture.controller.image(), voters, &fixture.config, true, Uuid::ZERO)
        .overrides()
        .unwrap_or_default()
}

#[test]
fn dedicated_controller_settings_apply_while_it_is_a_voter() {
    let mut fixture =
        Fixture::with(&[("log.retention.hours", "1"), ("unclean.leader.election.enable", "true")]);
    register_controller(&mut fixture, 8, None);
    assert_eq!(overrides(&fixture, None), Properties::new());
    register_controller(&mut fixture, 9, Some(&[("offsets.retention.minutes", "20000")]));
    assert_eq!(
        overrides(&fixture, None),
        properties(&[
            ("offsets.retention.minutes", "20000"),
            ("unclean.leader.election.enable", "false")
        ])
    );
    let others = Voters::from_entries(
        &[klamm_config::quorum::voter(BrokerId(8), Uuid::ZERO, &[endpoint()])],
        "CONTROLLER",
    );
    assert_eq!(overrides(&fixture, Some(&others)), Properties::new());
}

fn endpoint() -> klamm_config::Endpoint {
    klamm_config::Endpoint {
        name: "CONTROLLER".to_owned(),
        host: "h".to_owned(),
        port: 1,
        security: 0,
    }
}

#[test]
fn only_controller_keeps_a_removed_setting_until_it_is_set_again() {
    let mut fixture = Fixture::new();
    let forbidden = [("delete.topic.enable", "false")];
    for fixed in [&forbidden[..], &[], &[]] {
        register_controller(&mut fixture, 9, Some(fixed));
        assert_eq!(overrides(&fixture, None), properties(&forbidden));
        super::check_snapshot_round_trip(fixture.controller.image());
    }
    register_controller(&mut fixture, 9, Some(&[("delete.topic.enable", "true")]));
    assert_eq!(overrides(&fixture, None), Properties::new());
}

fn set(fixture: &mut Fixture, resource: &Resource, (name, value): (&str, &str)) -> E {
    let configs = vec![AlterableConfig {
        name: name.to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    }];
    let resources = vec![AlterConfigsResource {
        resource_type: resource.kind.wire(),
        resource_name: resource.name.clone(),
        configs,
    }];
    fixture
        .run(|it| {
            it.incremental_alter_configs(&IncrementalAlterConfigsRequest {
                resources,
                validate_only: false,
            })
        })
        .responses[0]
        .error_code
}

#[test]
fn a_stored_config_does_not_block_an_unrelated_change() {
    let of = |kind| Resource { kind, name: "t".to_owned() };
    let topic = of(ResourceKind::Topic);
    let group = of(ResourceKind::Group);
    let metrics = of(ResourceKind::ClientMetrics);
    for (resource, stored, unrelated) in [
        (&topic, ("message.format.version", "3.0-IV1"), ("retention.ms", "1000")),
        (&topic, ("message.downconversion.enable", "false"), ("retention.ms", "1000")),
        (&topic, ("message.timestamp.difference.max.ms", "1"), ("retention.ms", "1000")),
        (
            &group,
            ("share.assignment.interval.ms", "20000"),
            ("share.isolation.level", "read_committed"),
        ),
        (&topic, ("segment.bytes", "14"), ("retention.ms", "1000")),
        (&topic, ("max.compaction.lag.ms", "2"), ("retention.ms", "1000")),
        (&group, ("consumer.future.key", "true"), ("consumer.session.timeout.ms", "50000")),
        (&group, ("consumer.session.timeout.ms", "2"), ("share.isolation.level", "read_committed")),
        (&group, ("share.delivery.count.limit", "24"), ("share.record.lock.duration.ms", "20000")),
        (&metrics, ("future.key", "2"), ("interval.ms", "1000")),
        (&Resource::all_brokers(), ("log.segment.bytes", "14"), ("log.retention.ms", "1000")),
        (
            &Resource::all_brokers(),
            ("log.cleaner.max.compaction.lag.ms", "2"),
            ("log.retention.ms", "1000"),
        ),
        (&Resource::broker(BrokerId(1)), ("num.partitions", "2"), ("log.retention.ms", "1000")),
    ] {
        let mut fixture = Fixture::with(&[("log.cleaner.min.compaction.lag.ms", "100")]);
        let topics = vec![CreatableTopic {
            name: "t".to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }];
        fixture.run(|it| {
            it.create_with_defaults(&CreateTopicsRequest { topics, ..Default::default() })
        });
        assert_ne!(
            set(&mut fixture, resource, stored),
            E::NONE,
            "{stored:?} is refused as a change"
        );
        let resource_type = resource.kind.wire();
        let resource_name = resource.name.clone();
        let record = ConfigRecord {
            resource_type,
            resource_name,
            name: stored.0.to_owned(),
            value: Some(stored.1.to_owned()),
        };
        fixture.propose(vec![Record::Config(record)]);
        assert_eq!(set(&mut fixture, resource, unrelated), E::NONE, "{stored:?}");
    }
}
