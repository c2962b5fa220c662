//! The limits on clients' state: their defaults, changes while the broker runs, and what producers
//! see at them.

use crate::answer;
use crate::bench::Bench;
use klamm_config::limits::Limit;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::record::Identity;
use std::ops::Range;
use std::time::Duration;

const BROKER: i8 = 4;

pub(crate) fn set_for_all_brokers(key: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let configs = vec![AlterableConfig {
        name: key.to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    }];
    let resources =
        vec![AlterConfigsResource { resource_type: BROKER, resource_name: String::new(), configs }];
    IncrementalAlterConfigsRequest { resources, validate_only: false }
}

fn set(bench: &mut Bench, key: &str, value: &str) {
    assert_eq!(
        answer!(IncrementalAlterConfigs, bench.ask(1, set_for_all_brokers(key, value))).responses
            [0]
        .error_code,
        E::NONE,
        "{key}"
    );
}

fn describe(bench: &mut Bench, key: &str) -> String {
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: "1".to_owned(),
        configuration_keys: Some(vec![key.to_owned()]),
    };
    let mut response = answer!(
        DescribeConfigs,
        bench.ask(4, DescribeConfigsRequest { resources: vec![resource], ..Default::default() })
    );
    response.results[0].configs.remove(0).value.expect("a limit has a value")
}

fn create(bench: &mut Bench, name: &str) -> E {
    let topics = vec![CreatableTopic {
        name: name.to_owned(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    }];
    answer!(
        CreateTopics,
        bench.ask(7, CreateTopicsRequest { topics, timeout_ms: 1000, ..Default::default() })
    )
    .topics[0]
        .error_code
}

fn with_topic(fixed: &[(&str, &str)]) -> Bench {
    let mut bench = Bench::new(fixed);
    assert_eq!(create(&mut bench, "t"), E::NONE);
    bench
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

fn accepted(bench: &mut Bench, partition: i32, producers: Range<i64>) -> usize {
    producers.filter(|id| produce(bench, partition, *id, 0) == E::NONE).count()
}

fn commit(bench: &mut Bench, group: &str) -> E {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics =
        vec![OffsetCommitRequestTopic { name: "t".to_owned(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: group.to_owned(), topics, ..Default::default() };
    answer!(OffsetCommit, bench.ask(9, request)).topics[0].partitions[0].error_code
}

#[test]
fn defaults_follow_the_memory_and_configured_values_do_not() {
    let mut bench =
        Bench::new(&[("node.memory.bytes", "4294967296"), ("producer.id.max.per.partition", "77")]);
    let keys = [
        "group.coordinator.max.groups",
        "producer.id.max.per.broker",
        "transaction.coordinator.max.bytes",
        "producer.id.max.per.partition",
    ];
    assert_eq!(keys.map(|key| describe(&mut bench, key)), ["175000", "3500000", "939524096", "77"]);
    set(&mut bench, "node.memory.bytes", "536870912");
    assert_eq!(keys.map(|key| describe(&mut bench, key)), ["12500", "250000", "67108864", "77"]);
    set(&mut bench, "node.memory.bytes", &i64::MAX.to_string());
    assert_eq!(describe(&mut bench, "transaction.aborted.max.per.broker"), i32::MAX.to_string());
}

#[test]
fn limits_change_without_a_restart_and_survive_one() {
    type Attempt = fn(&mut Bench) -> E;
    let cases: [(&str, Attempt, E); 6] = [
        (
            "group.coordinator.max.groups",
            |bench| commit(bench, "new"),
            E::INVALID_COMMIT_OFFSET_SIZE,
        ),
        (
            "group.coordinator.max.bytes",
            |bench| commit(bench, "new"),
            E::INVALID_COMMIT_OFFSET_SIZE,
        ),
        ("group.max.bytes", |bench| commit(bench, "new"), E::INVALID_COMMIT_OFFSET_SIZE),
        ("max.partitions", |bench| create(bench, "new"), E::POLICY_VIOLATION),
        ("producer.id.max.per.broker", |bench| produce(bench, 0, 99, 0), E::NOT_ENOUGH_REPLICAS),
        ("producer.id.max.per.partition", |bench| produce(bench, 0, 99, 0), E::NOT_ENOUGH_REPLICAS),
    ];
    for (key, attempt, error) in cases {
        let mut bench = with_topic(&[("offsets.topic.num.partitions", "1")]);
        bench.ask(3, FindCoordinatorRequest { key: "old".to_owned(), ..Default::default() });
        assert_eq!((commit(&mut bench, "old"), accepted(&mut bench, 0, 0..32)), (E::NONE, 32));
        set(&mut bench, key, "1");
        assert_eq!(attempt(&mut bench), error, "{key}");
        bench.crash();
        assert_eq!(attempt(&mut bench), error, "{key} after a restart");
        set(&mut bench, key, "100000");
        assert_eq!(attempt(&mut bench), E::NONE, "{key}");
    }
}

#[test]
fn a_rejected_batch_is_retriable_and_is_not_overtaken_when_there_is_room_again() {
    let mut bench = with_topic(&[("producer.id.max.per.partition", "1")]);
    assert_eq!(
        [1, 2].map(|producer| produce(&mut bench, 0, producer, 0)),
        [E::NONE, E::NOT_ENOUGH_REPLICAS]
    );
    set(&mut bench, "producer.id.max.per.partition", "2");
    assert_eq!(
        [1, 0, 1].map(|sequence| produce(&mut bench, 0, 2, sequence)),
        [E::NOT_ENOUGH_REPLICAS, E::NONE, E::NONE]
    );
}

#[test]
fn a_flood_of_producers_does_not_lock_out_another_partition() {
    let mut bench = with_topic(&[("producer.id.max.per.broker", "1000")]);
    assert_eq!(accepted(&mut bench, 0, 0..1010), 1000);
    assert_eq!(accepted(&mut bench, 1, 0..200), 125);
}

/// Each generation of producers expires before the next one writes.
fn crashed_after(generations: i64, limit: (&str, &str)) -> Bench {
    let mut bench = with_topic(&[limit, ("producer.id.expiration.ms", "1000")]);
    for generation in 0..generations {
        assert_eq!(accepted(&mut bench, 0, generation * 40..(generation + 1) * 40), 40);
        bench.jump(Duration::from_secs(601));
        bench.advance(Duration::from_secs(30));
    }
    bench.crash();
    bench
}

#[test]
fn expired_producers_that_recovery_has_replayed_do_not_block_new_ones() {
    let mut bench = crashed_after(2, ("producer.id.max.per.partition", "50"));
    assert_eq!(accepted(&mut bench, 0, 1000..1060), 50);
}

#[test]
fn recovery_does_not_replay_more_expired_producers_than_fit() {
    let bench = crashed_after(4, ("producer.id.max.per.broker", "50"));
    let producers: usize = bench
        .broker
        .view()
        .partitions()
        .filter_map(|p| Some(p.open_log()?.producers().len()))
        .sum();
    assert_eq!(producers, 0);
}

#[test]
fn many_groups_and_transactional_ids_expire_in_steps() {
    let mut bench = with_topic(&[
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("offsets.retention.minutes", "1"),
        ("offsets.retention.check.interval.ms", "61000"),
        ("transactional.id.expiration.ms", "60000"),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "61000"),
    ]);
    for key_type in [0, 1] {
        bench.ask(
            3,
            FindCoordinatorRequest { key: "any".to_owned(), key_type, ..Default::default() },
        );
    }
    for name in (0..1100).map(|number| number.to_string()) {
        assert_eq!(commit(&mut bench, &name), E::NONE);
        let init = InitProducerIdRequest {
            transactional_id: Some(name),
            transaction_timeout_ms: 1000,
            ..Default::default()
        };
        assert!(
            (0..3)
                .any(|_| answer!(InitProducerId, bench.ask(4, init.clone())).error_code == E::NONE)
        );
    }
    // A jump of the clock would fence the broker, and reload its coordinators.
    (0..60).for_each(|_| bench.jump(Duration::from_secs(1)));
    let left = [Duration::from_secs(1), Duration::from_millis(100), Duration::from_millis(100)]
        .map(|pause| {
            bench.jump(pause);
            let view = bench.broker.view();
            (
                view.limit_usage()
                    .iter()
                    .find(|usage| usage.limit == Limit::Groups)
                    .map(|usage| usage.used),
                view.transaction_gauges().ids,
            )
        });
    assert_eq!(left, [(Some(600), 100), (Some(100), 0), (Some(0), 0)]);
}
