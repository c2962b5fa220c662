//! Limits on single requests, fetch sessions, producer ids and metadata.

use crate::answer;
use crate::bench::Bench;
use crate::node::{MIB, create, frame, peak, ready};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::record::Identity;
use klamm_protocol::{Request, decode_request};
use std::time::Duration;

fn fetch(topic: &str, partitions: impl Iterator<Item = i32>) -> FetchRequest {
    let partition = |index| FetchPartition {
        partition: PartitionIndex(index),
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic {
        topic: topic.to_owned(),
        partitions: partitions.map(partition).collect(),
        ..Default::default()
    };
    FetchRequest { topics: vec![topic], session_epoch: 0, max_bytes: 1 << 20, ..Default::default() }
}

fn fetched(bench: &mut Bench, request: FetchRequest) -> FetchResponse {
    answer!(Fetch, bench.ask(12, request))
}

#[test]
fn a_fetch_shares_a_long_topic_name_between_its_partitions() {
    let (mut bench, _) = ready(&[]);
    let frame = frame(4, &fetch(&"x".repeat(32_000), 0..100_000).into());
    let (response, held) = peak(|| {
        answer!(Fetch, bench.ask(4, decode_request(frame).expect("it is within the limits").1))
    });
    assert!(held < 64 * MIB, "{held}");
    let [topic] = &response.responses[..] else { panic!("{} topics", response.responses.len()) };
    assert_eq!(
        topic.partitions.iter().filter(|p| p.error_code == E::UNKNOWN_TOPIC_OR_PARTITION).count(),
        100_000
    );
}

#[test]
fn a_partition_that_a_fetch_repeats_is_read_once() {
    let (mut bench, _) = ready(&[]);
    let response = fetched(&mut bench, fetch("t", [1, 0, 1, 0].into_iter()));
    assert_eq!(
        response.responses[0].partitions.iter().map(|p| p.partition_index.0).collect::<Vec<_>>(),
        [1, 0]
    );
}

#[test]
fn fetch_sessions_keep_neither_long_names_nor_floods_of_unknown_partitions() {
    let (mut bench, _) = ready(&[]);
    assert_eq!(fetched(&mut bench, fetch(&"x".repeat(250), 0..1)).session_id, 0);
    assert_eq!(fetched(&mut bench, fetch("t", 0..2_000)).session_id, 0);
    for (addition, error) in [
        (fetch("t", 0..2_000), E::NONE),
        (fetch(&"x".repeat(250), 0..1), E::FETCH_SESSION_ID_NOT_FOUND),
    ] {
        let session_id = fetched(&mut bench, fetch("t", 0..20)).session_id;
        assert_ne!(session_id, 0);
        let response =
            fetched(&mut bench, FetchRequest { session_id, session_epoch: 1, ..addition });
        assert_eq!((response.error_code, response.session_id), (error, 0));
        let next = FetchRequest { session_id, session_epoch: 2, ..Default::default() };
        assert_eq!(fetched(&mut bench, next).error_code, E::FETCH_SESSION_ID_NOT_FOUND);
    }
}

#[test]
fn fetch_sessions_remember_a_bounded_number_of_partitions() {
    let (mut bench, _) = ready(&[]);
    let opened =
        (0..201).filter(|_| fetched(&mut bench, fetch("t", 0..1_000)).session_id != 0).count();
    assert_eq!(opened, 200);
}

#[test]
fn the_decoder_refuses_too_many_entries_strings_and_repeated_names() {
    let refusal = |version, body: Request| {
        decode_request(frame(version, &body)).err().map(|refused| refused.to_string())
    };
    let elect = |name: usize, partitions: usize| {
        let topic = TopicPartitions {
            topic: "x".repeat(name),
            partitions: vec![PartitionIndex(0); partitions],
        };
        refusal(
            2,
            ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() }
                .into(),
        )
    };
    let find = |keys| {
        refusal(
            4,
            FindCoordinatorRequest {
                coordinator_keys: vec![String::new(); keys],
                ..Default::default()
            }
            .into(),
        )
    };
    let list = |states| {
        refusal(
            4,
            ListGroupsRequest { states_filter: vec![String::new(); states], ..Default::default() }
                .into(),
        )
    };
    assert_eq!(
        [elect(1, 199_999), elect(32_000, 500), find(50_000), list(1_000)],
        [None, None, None, None]
    );
    for (refused, why) in [
        (elect(1, 200_000), "entries"),
        (elect(32_000, 600), "text"),
        (find(50_001), "strings"),
        (list(1_001), "entries"),
    ] {
        assert!(refused.as_ref().is_some_and(|text| text.contains(why)), "{why}: {refused:?}");
    }
}

fn produce(bench: &mut Bench, partition: i32, producer: i64, sequence: i32) -> E {
    bench.produce_as(
        "t",
        partition,
        Identity {
            id: ProducerId(producer),
            epoch: ProducerEpoch(0),
            sequence: Sequence(sequence),
        },
    )
}

#[test]
fn new_producer_ids_are_throttled_at_the_limits_until_idle_ones_expire() {
    let (mut bench, _) =
        ready(&[("producer.id.max.per.partition", "50"), ("producer.id.max.per.broker", "90")]);
    let accepted = [0, 1, 2].map(|partition| {
        (0..60).filter(|id| produce(&mut bench, partition, *id, 0).is_none()).count()
    });
    assert_eq!(
        accepted,
        [50, 40, 32],
        "the partition's limit, the broker's, and what each partition has in any case"
    );
    assert_eq!(produce(&mut bench, 0, 99, 0), E::NOT_ENOUGH_REPLICAS);
    assert_eq!(produce(&mut bench, 0, 7, 1), E::NONE, "known producers go on");
    assert_eq!(
        bench.notes.iter().filter(|note| note.contains("rejecting new producer ids")).count(),
        1
    );
    bench.jump(Duration::from_secs(2 * 86_400));
    bench.advance(Duration::from_secs(30));
    assert_eq!(produce(&mut bench, 0, 99, 0), E::NONE);
}

#[test]
fn partitions_beyond_the_limit_of_the_cluster_are_refused() {
    let (mut bench, _) = ready(&[("max.partitions", "14")]);
    assert_eq!(create(&mut bench, "u", 5), Err(E::POLICY_VIOLATION));
    assert!(create(&mut bench, "u", 3).is_ok());
    let mut grow = |count| {
        let topics = vec![CreatePartitionsTopic { name: "u".to_owned(), count, assignments: None }];
        answer!(
            CreatePartitions,
            bench.ask(3, CreatePartitionsRequest { topics, ..Default::default() })
        )
        .results[0]
            .error_code
    };
    assert_eq!([grow(5), grow(4)], [E::POLICY_VIOLATION, E::NONE]);
}

#[test]
fn one_metadata_request_creates_a_bounded_number_of_topics() {
    let (mut bench, _) = ready(&[]);
    let topics = (0..260)
        .map(|n| MetadataRequestTopic { name: Some(format!("auto{n}")), ..Default::default() })
        .collect();
    let request = MetadataRequest {
        topics: Some(topics),
        allow_auto_topic_creation: true,
        ..Default::default()
    };
    for expected in [250, 260] {
        bench.ask(12, request.clone());
        assert_eq!(
            bench.folders().iter().filter(|folder| folder.starts_with("auto")).count(),
            expected
        );
    }
}

#[test]
fn dynamic_configs_are_bounded_and_can_be_deleted_at_the_limit() {
    let (mut bench, _) = ready(&[]);
    let mut alter = |groups: std::ops::Range<usize>, name_bytes: usize, config_operation| {
        let config = AlterableConfig {
            name: "consumer.session.timeout.ms".to_owned(),
            config_operation,
            value: Some("50000".to_owned()),
        };
        let group = |n| AlterConfigsResource {
            resource_type: 32,
            resource_name: format!("{n}{}", "g".repeat(name_bytes)),
            configs: vec![config.clone()],
        };
        let request = IncrementalAlterConfigsRequest {
            resources: groups.map(group).collect(),
            validate_only: false,
        };
        answer!(IncrementalAlterConfigs, bench.ask(1, request)).responses[0].error_code
    };
    assert_eq!(alter(0..10_001, 1, 0), E::POLICY_VIOLATION);
    assert_eq!([0, 250, 500, 750].map(|first| alter(first..first + 250, 32_000, 0)), [E::NONE; 4]);
    assert_eq!(alter(1000..1250, 32_000, 0), E::POLICY_VIOLATION);
    assert_eq!([alter(0..250, 32_000, 1), alter(1000..1250, 32_000, 0)], [E::NONE; 2]);
}
