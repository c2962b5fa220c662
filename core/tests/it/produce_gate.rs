//! Produce requests that wait: for a log to open, or for their records to be checked outside the
//! broker.

use crate::answer;
use crate::bench::{Bench, CLIENT};
use bytes::Bytes;
use klamm_core::broker::{Input, ProduceBatches, RecordCheck, Report};
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ConnId, CorrelationId, Offset};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::work::Work;
use klamm_protocol::{ApiKey, RequestHeader};
use std::time::Duration;

const ADMIN: ConnId = ConnId(9);

/// Asks for the topic `t`; the store has done nothing about it yet.
fn creating(configs: &[(&str, &str)]) -> Bench {
    let mut bench = Bench::new(&[]);
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let configs = configs.iter().map(config).collect();
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    bench.open(ADMIN);
    bench.send(
        ADMIN,
        7,
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: false },
    );
    bench
}

fn created(configs: &[(&str, &str)]) -> Bench {
    let mut bench = creating(configs);
    bench.settle();
    bench
}

fn opening() -> Bench {
    let mut bench = creating(&[]);
    bench.hold(|op| matches!(op, StoreOp::Create { name, .. } if name == "t-0"));
    bench
}

fn outcome(bench: &mut Bench, correlation: CorrelationId) -> Option<(E, Offset)> {
    let response = answer!(Produce, bench.answer(correlation)?);
    let partition = &response.responses[0].partition_responses[0];
    Some((partition.error_code, partition.base_offset))
}

#[test]
fn produce_requests_wait_in_order_for_a_log_that_is_opening() {
    let mut bench = opening();
    let sent = [bench.begin_produce("t"), bench.begin_produce("t")];
    bench.jump(Duration::from_millis(999));
    assert_eq!(sent.map(|sent| outcome(&mut bench, sent)), [None, None]);
    bench.stop_holding();
    assert_eq!(
        sent.map(|sent| outcome(&mut bench, sent)),
        [Some((E::NONE, Offset(0))), Some((E::NONE, Offset(1)))]
    );
}

#[test]
fn the_wait_for_a_log_ends_with_the_timeout_of_each_request() {
    let mut bench = opening();
    let sent = [bench.begin_produce("t"), bench.begin_produce("t")];
    assert_eq!(outcome(&mut bench, sent[0]), None);
    bench.jump(Duration::from_secs(1));
    assert_eq!(
        sent.map(|sent| outcome(&mut bench, sent)),
        [Some((E::NOT_LEADER_OR_FOLLOWER, Offset::UNKNOWN)); 2]
    );
    bench.stop_holding();
    let retry = bench.begin_produce("t");
    bench.settle();
    assert_eq!(
        outcome(&mut bench, retry),
        Some((E::NONE, Offset(0))),
        "nothing was appended before"
    );
}

/// Sends one record as a node does, with `work` to check it beforehand.
fn offer(
    bench: &mut Bench,
    id: i32,
    topic: &str,
    codec: Compression,
    key: Option<&'static str>,
    mut work: Work,
) {
    let mut builder = BatchBuilder::new(codec, None);
    builder.push(
        bench.now().wall,
        &Payload { key: key.map(Bytes::from), value: Some("value".into()), headers: Vec::new() },
    );
    let records = Some(builder.finish(Identity::NONE).pieces().cloned().collect());
    let partition_data = vec![PartitionProduceData { records, ..Default::default() }];
    let topic_data =
        vec![TopicProduceData { name: topic.to_owned(), partition_data, ..Default::default() }];
    let mut body = ProduceRequest { acks: -1, timeout_ms: 1000, topic_data, ..Default::default() };
    let batches = ProduceBatches::take(&mut body, 0, &mut work);
    // Version 6 cannot carry zstd, but a topic may store it.
    let header = RequestHeader::new(ApiKey::Produce, 6, CorrelationId(id), None);
    let now = bench.now();
    bench
        .broker
        .handle_input(now, Input::Request { conn: CLIENT, header, body: body.into(), batches });
    bench.jump(Duration::ZERO);
}

/// The check that the broker asks for, if any, and how many requests it has decided.
fn events(bench: &mut Bench) -> (Option<RecordCheck>, usize) {
    assert!(bench.checks.len() <= 1);
    (bench.checks.pop(), std::mem::take(&mut bench.decided))
}

fn run(bench: &mut Bench, mut check: RecordCheck) {
    assert!(check.run(&mut Work::new(1)).is_err(), "it can be interrupted");
    check.run(&mut Work::unlimited()).expect("the budget is unlimited");
    let now = bench.now();
    bench.broker.handle_input(now, Input::RecordsChecked { conn: CLIENT, check: Box::new(check) });
    bench.jump(Duration::ZERO);
}

#[test]
fn topic_and_size_are_checked_before_anything_is_decompressed() {
    let mut bench = created(&[("max.message.bytes", "70")]);
    for (topic, code) in [("missing", E::UNKNOWN_TOPIC_OR_PARTITION), ("t", E::MESSAGE_TOO_LARGE)] {
        offer(&mut bench, 100, topic, Compression::Gzip, None, Work::new(0));
        assert!(matches!(events(&mut bench), (None, 1)));
        assert_eq!(outcome(&mut bench, CorrelationId(100)), Some((code, Offset::UNKNOWN)));
    }
}

#[test]
fn a_request_that_needs_no_check_stays_behind_one_that_does() {
    let mut bench = created(&[]);
    offer(&mut bench, 100, "t", Compression::Gzip, None, Work::new(0));
    offer(&mut bench, 101, "t", Compression::None, None, Work::unlimited());
    let (Some(check), 0) = events(&mut bench) else { panic!("both wait") };
    run(&mut bench, check);
    assert!(matches!(events(&mut bench), (None, 2)));
    let outcomes = [100, 101].map(|id| outcome(&mut bench, CorrelationId(id)));
    assert_eq!(outcomes, [Some((E::NONE, Offset(0))), Some((E::NONE, Offset(1)))]);
}

#[test]
fn the_broker_itself_neither_recompresses_nor_looks_for_keys() {
    let cases = [
        (("compression.type", "zstd"), None, true, E::NONE),
        (("cleanup.policy", "compact"), None, true, E::INVALID_RECORD),
        (("cleanup.policy", "compact"), Some("key"), false, E::NONE),
    ];
    for (config, key, needs_check, code) in cases {
        let mut bench = created(&[config]);
        offer(&mut bench, 100, "t", Compression::Lz4, key, Work::unlimited());
        let (check, _) = events(&mut bench);
        assert_eq!(check.is_some(), needs_check, "{config:?}");
        check.into_iter().for_each(|check| run(&mut bench, check));
        assert_eq!(
            outcome(&mut bench, CorrelationId(100)).map(|(code, _)| code),
            Some(code),
            "{config:?}"
        );
    }
}

#[test]
fn fetches_can_be_kept_from_holding_batches_in_memory() {
    let mut bench = created(&[]);
    assert_eq!(bench.produce("t", 0, 1), E::NONE);
    let partitions = vec![FetchPartition { partition_max_bytes: 1000, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    let fetch = FetchRequest { max_bytes: 1000, topics, ..Default::default() };
    let from_memory = bench.send(CLIENT, 11, fetch.clone());
    assert!(bench.answer(from_memory).is_some());
    bench.input(Input::Report(Report::FetchFromFiles(true)));
    bench.send(CLIENT, 11, fetch);
    bench.settle_until(|op| matches!(op, StoreOp::Locate { .. }));
}
