use super::cluster::Cluster;
use crate::controller::features::{KRAFT_FEATURE, SECURITY_RECORDS, TIERED_STORAGE};
use crate::controller::{Plan, bucket_feature};
use klamm_config::remote::{ENABLE, ID};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::wire::api::broker_heartbeat::{KlammStartRequest, KlammTieredStart};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::{
    alter_configs as whole, broker_registration, controller_registration,
};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

fn register(cluster: &mut Cluster, id: i32, url: Option<&str>) -> E {
    let mut request = Cluster::registration(id, 1, -1);
    let names = url.map(bucket_feature).into_iter().chain([SECURITY_RECORDS.0.to_owned()]);
    request
        .features
        .extend(names.map(|name| broker_registration::Feature { name, ..Default::default() }));
    let code = cluster.register(&request).error_code;
    if code.is_none() {
        cluster.send_heartbeat(id);
    }
    code
}

fn with_bucket() -> Cluster {
    let mut cluster = Cluster::empty();
    assert_eq!(register(&mut cluster, 1, Some("s3://a")), E::NONE);
    cluster
}

fn create(cluster: &mut Cluster) -> String {
    let configs =
        vec![CreatableTopicConfig { name: ENABLE.to_owned(), value: Some("true".to_owned()) }];
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    }];
    let response = cluster
        .fixture
        .run(|it| it.create_with_defaults(&CreateTopicsRequest { topics, ..Default::default() }));
    response.topics[0].error_message.clone().unwrap_or_default()
}

/// `AlterConfigs`, which replaces all configs of the resource.
fn replace(cluster: &mut Cluster, resource_type: i8, configs: &[(&str, &str)]) -> String {
    let config = |(name, value): &(&str, &str)| whole::AlterableConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let resource_name = if resource_type == TOPIC { "t" } else { "" }.to_owned();
    let resources = vec![whole::AlterConfigsResource {
        resource_type,
        resource_name,
        configs: configs.iter().map(config).collect(),
    }];
    let response = cluster.fixture.run(|it| {
        it.alter_configs(&whole::AlterConfigsRequest { resources, validate_only: false })
    });
    response.responses[0].error_message.clone().unwrap_or_default()
}

#[test]
fn all_brokers_must_have_the_same_bucket() {
    let mut cluster = with_bucket();
    register(&mut cluster, 2, Some("s3://b"));
    assert!(
        create(&mut cluster).contains("broker 2 does not have the same remote.log.storage.url")
    );

    let mut cluster = with_bucket();
    assert_eq!(create(&mut cluster), "");
    let codes = [None, Some("s3://b"), Some("s3://a/")].map(|url| register(&mut cluster, 2, url));
    assert_eq!(codes, [E::INVALID_CONFIG, E::INVALID_CONFIG, E::NONE]);
}

#[test]
fn all_controllers_must_support_tiering() {
    let features = [KRAFT_FEATURE, SECURITY_RECORDS.0, TIERED_STORAGE.0];
    let mut cluster = with_bucket();
    let errors = [1, 2, 3].map(|count| {
        let feature = |name: &&str| controller_registration::Feature {
            name: (*name).to_owned(),
            ..Default::default()
        };
        let controller_id = BrokerId(9);
        let features = features[..count].iter().map(feature).collect();
        let request = controller_registration::ControllerRegistrationRequest {
            controller_id,
            features,
            ..Default::default()
        };
        cluster.fixture.run(|it| it.register_controller(&request));
        create(&mut cluster)
    });
    assert!(
        errors[0].contains("Apache Kafka")
            && errors[1].contains("controller 9")
            && errors[2].is_empty(),
        "{errors:?}"
    );
}

#[test]
fn a_topic_keeps_its_folder_until_tiering_is_disabled_and_never_gets_it_again() {
    let mut cluster = with_bucket();
    create(&mut cluster);
    let folder = |cluster: &Cluster| cluster.fixture.controller.image().remote_id("t");
    let first = folder(&cluster).unwrap();
    assert!(replace(&mut cluster, TOPIC, &[]).contains("remote.log.delete.on.disable"));
    assert!(
        replace(&mut cluster, TOPIC, &[(ENABLE, "true"), (ID, "x")])
            .contains("Only the controller sets")
    );
    assert_eq!(replace(&mut cluster, TOPIC, &[(ENABLE, "true"), ("retention.ms", "5")]), "");
    assert_eq!(folder(&cluster), Some(first));

    assert_eq!(replace(&mut cluster, TOPIC, &[("remote.log.delete.on.disable", "true")]), "");
    assert_eq!(folder(&cluster), None);
    assert_eq!(replace(&mut cluster, BROKER, &[("min.insync.replicas", "1")]), "");
    assert_eq!(replace(&mut cluster, TOPIC, &[(ENABLE, "true")]), "");
    assert_eq!(
        folder(&cluster).map(|second| (second.owner, second.number)),
        Some((first.owner, first.number + 1))
    );
}

#[test]
fn folders_that_a_rolled_back_log_has_lost_never_count_as_issued() {
    let next_folder = |cluster: &mut Cluster| {
        assert_eq!(replace(cluster, TOPIC, &[("remote.log.delete.on.disable", "true")]), "");
        assert_eq!(replace(cluster, TOPIC, &[(ENABLE, "true")]), "");
        cluster.fixture.controller.image().remote_id("t").unwrap()
    };
    let [mut original, mut repaired] = [(); 2].map(|()| with_bucket());
    let [kept, same] =
        [&mut original, &mut repaired].map(|cluster| (create(cluster), next_folder(cluster)).1);
    assert_eq!(kept, same);
    let lost = [(); 2].map(|()| next_folder(&mut original));

    let mut issued = vec![kept];
    for _ in 0..2 {
        let closing = repaired.fixture.controller.planned().close_remote_series().unwrap();
        repaired.fixture.propose(vec![closing]);
        assert_eq!(repaired.fixture.controller.planned().close_remote_series(), None);
        issued.extend([(); 2].map(|()| next_folder(&mut repaired)));
        assert_eq!(replace(&mut repaired, BROKER, &[("min.insync.replicas", "1")]), "");
        let image = repaired.fixture.controller.image();
        assert!(
            issued.iter().all(|id| image.has_issued(*id))
                && !lost.iter().any(|id| image.has_issued(*id)),
            "{issued:?}, {lost:?}"
        );
    }
}

#[test]
fn a_tiered_topic_cannot_inherit_compaction() {
    let mut cluster = with_bucket();
    create(&mut cluster);
    let defaults = [("min.insync.replicas", "1"), ("log.cleanup.policy", "compact")];
    assert!(
        replace(&mut cluster, BROKER, &defaults).contains("The tiered topic t cannot be compacted")
    );
    assert_eq!(replace(&mut cluster, TOPIC, &[(ENABLE, "true"), ("cleanup.policy", "delete")]), "");
    assert_eq!(replace(&mut cluster, BROKER, &defaults), "");
}

#[test]
fn tiering_an_existing_topic_bumps_its_leader_epochs_once() {
    let mut cluster = with_bucket();
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    }];
    cluster
        .fixture
        .run(|it| it.create_with_defaults(&CreateTopicsRequest { topics, ..Default::default() }));
    for _ in 0..2 {
        assert_eq!(replace(&mut cluster, TOPIC, &[(ENABLE, "true")]), "");
        let partitions = cluster.fixture.controller.image().topic("t").unwrap().partitions.values();
        assert_eq!(
            partitions.map(|it| (it.leader, it.leader_epoch.0)).collect::<Vec<_>>(),
            [(Some(BrokerId(1)), 1); 2]
        );
    }
}

#[test]
fn only_the_current_leader_moves_a_log_start_and_only_a_later_one_lowers_it() {
    let mut cluster = with_bucket();
    create(&mut cluster);
    let id = PartitionId {
        topic: cluster.fixture.controller.image().topic("t").unwrap().id,
        index: PartitionIndex(0),
    };
    let ask = |cluster: &mut Cluster, broker, folder, epoch, offset| {
        let start = KlammTieredStart {
            folder,
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(epoch),
            has_manifest: true,
        };
        let request = KlammStartRequest { topic_id: id.topic, partition_index: id.index, start };
        cluster.fixture.run(|it| Plan {
            records: it.image.record_tiered_start(BrokerId(broker), &request).into_iter().collect(),
            response: (),
        });
        cluster.fixture.controller.image().tiered_start(id).map(|start| start.offset.0)
    };
    assert_eq!(ask(&mut cluster, 1, 1, 0, 10), Some(10));
    for (broker, folder, epoch, offset) in
        [(2, 1, 0, 20), (1, 2, 0, 20), (1, 1, 1, 20), (1, 1, 0, 5)]
    {
        assert_eq!(ask(&mut cluster, broker, folder, epoch, offset), Some(10));
    }
    cluster.fence(1);
    cluster.send_heartbeat(1);
    assert_eq!(ask(&mut cluster, 1, 1, 0, 20), Some(10));
    assert_eq!(ask(&mut cluster, 1, 1, 2, 5), Some(5));

    assert_eq!(
        replace(
            &mut cluster,
            TOPIC,
            &[(ENABLE, "false"), ("remote.log.delete.on.disable", "true")]
        ),
        ""
    );
    assert_eq!(replace(&mut cluster, TOPIC, &[(ENABLE, "true")]), "");
    assert_eq!(cluster.fixture.controller.image().tiered_start(id), None);
}
