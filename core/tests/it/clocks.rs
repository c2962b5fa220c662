//! Wrong clocks and old timestamps delete nothing early (docs/internals/adr/0028).

use crate::answer;
use crate::bench::Bench;
use crate::trio::Trio;
use klamm_config::limits::Limit;
use klamm_core::broker::{Alert, Broker};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ConnId, Offset};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;
const HOUR: Duration = Duration::from_secs(3_600);
const CHECKS: Duration = Duration::from_secs(5);
const FAST: &[(&str, &str)] = &[("log.retention.check.interval.ms", "1000")];

fn has_note(trio: &Trio, text: &str) -> bool {
    trio.notes.iter().any(|(_, note)| note.contains(text))
}

#[test]
fn a_leader_whose_clock_is_days_ahead_deletes_nothing_and_is_reported() {
    // One of them is the active controller.
    for node in 1..=3 {
        for restarts in [false, true] {
            let mut trio = Trio::new(FAST);
            let topics = ["a", "b", "c", "d", "e", "f"];
            for topic in topics {
                trio.create(topic, 1, &[("min.insync.replicas", "1")]);
                assert_eq!(trio.produce(topic, 4, -1), E::NONE);
            }
            trio.set_clock_error(node, 8 * DAY_MS);
            if restarts {
                trio.kill(node);
                trio.start(node);
            }
            trio.advance(6 * CHECKS);
            assert_eq!(topics.map(|topic| trio.ends(trio.leader(topic), topic)), [[0, 4, 4, 4]; 6]);
            assert!(
                has_note(
                    &trio,
                    &format!("the clock of node {node} is 8 days ahead of the cluster's time")
                ),
                "{:?}",
                trio.notes
            );
            assert_eq!(trio.broker(node).view().alerts(), [Alert::ClockSkew]);

            trio.set_clock_error(node, 0);
            trio.advance(CHECKS);
            assert_eq!(trio.broker(node).view().alerts(), []);
        }
    }
}

#[test]
fn records_stamped_by_a_clock_that_is_years_behind_are_retained() {
    let mut trio = Trio::new(FAST);
    (1..=3).for_each(|node| trio.set_clock_error(node, 20_000 * DAY_MS));
    trio.create("t", 3, &[("message.timestamp.type", "LogAppendTime")]);
    let leader = trio.leader("t");
    trio.set_clock_error(leader, 10_000 * DAY_MS);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    let start_after = |trio: &mut Trio, days: i64| {
        (1..=3).for_each(|node| trio.set_clock_error(node, (20_000 + days) * DAY_MS));
        trio.advance(CHECKS);
        trio.ends(leader, "t")[0]
    };
    assert_eq!([0, 6, 8].map(|days| start_after(&mut trio, days)), [0, 0, 4]);
}

fn create(bench: &mut Bench, retention_ms: &str) {
    let configs = vec![CreatableTopicConfig {
        name: "retention.ms".to_owned(),
        value: Some(retention_ms.to_owned()),
    }];
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let created = answer!(
        CreateTopics,
        bench.ask(
            7,
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
        )
    );
    assert_eq!(created.topics[0].error_code, E::NONE);
}

fn start(bench: &mut Bench) -> Offset {
    bench.advance(CHECKS);
    let view = bench.broker.view();
    view.partitions()
        .find(|partition| &*partition.topic == "t")
        .and_then(|partition| view.log_start(partition))
        .expect("it is online")
}

#[test]
fn a_lone_node_deletes_nothing_until_a_jump_has_lasted_for_a_day() {
    for restarts in [false, true] {
        let mut bench = Bench::new(FAST);
        create(&mut bench, "604800000");
        assert_eq!(bench.produce("t", 0, 3), E::NONE);
        bench.step_clock(30 * DAY_MS);
        for _ in 0..3 {
            if restarts {
                bench.crash();
            }
            assert_eq!(start(&mut bench), Offset(0));
            assert_eq!(bench.broker.view().alerts(), [Alert::ClockJump]);
            bench.jump(8 * HOUR);
        }
        // This store has no file times, so after a restart the records count as just appended.
        bench.jump(if restarts { 24 * HOUR } else { Duration::ZERO });
        assert_eq!(start(&mut bench), Offset(3));
        assert_eq!(bench.broker.view().alerts(), []);
    }
}

#[test]
fn restarts_and_a_busy_metadata_log_do_not_prolong_a_probation() {
    let mut bench = Bench::new(&[FAST[0], ("log.clock.jump.probation.ms", "14400000")]);
    bench.step_clock(30 * DAY_MS);
    bench.advance(CHECKS);
    for step in 1..=5 * 12 {
        let topics = vec![CreatableTopic {
            name: format!("t{step}"),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }];
        bench.ask(7, CreateTopicsRequest { topics, timeout_ms: 1000, ..Default::default() });
        bench.jump(HOUR / 12);
        bench.jump(Duration::from_secs(1));
        if step % 18 == 0 {
            bench.crash();
            bench.advance(CHECKS);
        }
        if step == 45 {
            assert_eq!(bench.broker.view().alerts(), [Alert::ClockJump]);
        }
    }
    assert_eq!(bench.broker.view().alerts(), []);
}

#[test]
fn records_with_old_timestamps_stay_for_the_retention_or_a_day() {
    for (retention_ms, hours) in [("7200000", 2), ("604800000", 24)] {
        let mut bench = Bench::new(&[FAST[0], ("log.clock.jump.probation.ms", "0")]);
        bench.step_clock(20_000 * DAY_MS);
        create(&mut bench, retention_ms);
        let seconds = bench.now().wall.0 / 1000;
        let correlation = bench.send_records(ConnId(1), -1, 1_000, &[seconds]);
        bench.settle();
        let response = answer!(Produce, bench.answer(correlation).expect("it is acknowledged"));
        assert_eq!(response.responses[0].partition_responses[0].error_code, E::NONE);
        bench.jump(hours * HOUR - 2 * CHECKS);
        assert_eq!(start(&mut bench), Offset(0));
        bench.jump(2 * CHECKS);
        assert_eq!(start(&mut bench), Offset(1));
    }
}

const COORDINATORS: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "1"),
    ("offsets.retention.check.interval.ms", "1000"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", "1000"),
];

/// Commits an offset and initializes a transactional id, with a few attempts. `ask` gets the
/// coordinator's topic.
fn use_coordinators(mut ask: impl FnMut(Option<&str>, i16, Request) -> Response) {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics =
        vec![OffsetCommitRequestTopic { name: "t".to_owned(), partitions, ..Default::default() }];
    let init = InitProducerIdRequest {
        transactional_id: Some("id".to_owned()),
        transaction_timeout_ms: 1000,
        ..Default::default()
    };
    for key_type in [0, 1] {
        ask(
            None,
            3,
            FindCoordinatorRequest { key: "any".to_owned(), key_type, ..Default::default() }.into(),
        );
    }
    ask(
        Some("__consumer_offsets"),
        9,
        OffsetCommitRequest { group_id: "g".to_owned(), topics, ..Default::default() }.into(),
    );
    assert!((0..3).any(|_| {
        answer!(InitProducerId, ask(Some("__transaction_state"), 4, init.clone().into())).error_code
            == E::NONE
    }));
}

/// Its groups and transactional ids.
fn coordinated(broker: &Broker) -> usize {
    let view = broker.view();
    let groups: usize = view
        .limit_usage()
        .iter()
        .filter(|usage| usage.limit == Limit::Groups)
        .map(|usage| usage.used)
        .sum();
    groups + view.transaction_gauges().ids
}

#[test]
fn offsets_and_transactional_ids_expire_by_the_clusters_time() {
    let mut trio = Trio::new(COORDINATORS);
    trio.create("t", 3, &[]);
    use_coordinators(|topic, version, request| {
        trio.advance(CHECKS);
        trio.ask(topic.map_or(1, |topic| trio.leader(topic)), version, request)
    });
    let mut left_after = |errors: [i64; 3]| {
        (1..=3).zip(errors).for_each(|(node, days)| trio.set_clock_error(node, days * DAY_MS));
        trio.advance(6 * CHECKS);
        (1..=3).map(|node| coordinated(trio.broker(node))).sum::<usize>()
    };
    let errors = [[8, 0, 0], [0; 3], [0, 8, 0], [0; 3], [0, 0, 8], [0; 3], [8; 3]];
    assert_eq!(errors.map(&mut left_after), [2, 2, 2, 2, 2, 2, 0]);
}

#[test]
fn a_lone_node_keeps_offsets_and_transactional_ids_during_a_probation() {
    let mut bench = Bench::new(COORDINATORS);
    create(&mut bench, "-1");
    use_coordinators(|_, version, request| bench.ask(version, request));
    bench.step_clock(30 * DAY_MS);
    let left = [Duration::ZERO, 23 * HOUR, 2 * HOUR].map(|time| {
        bench.jump(time);
        bench.advance(6 * CHECKS);
        coordinated(&bench.broker)
    });
    assert_eq!(left, [2, 2, 0]);
}
