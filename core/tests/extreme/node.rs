//! A broker behind the codec, as a node runs it.

use crate::answer;
use crate::bench::Bench;
use bytes::Bytes;
use klamm_core::error::ErrorCode;
use klamm_core::id::{CorrelationId, ProducerId, Uuid};
use klamm_core::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_core::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_core::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_core::wire::{Request, RequestHeader, encode_request};

pub(crate) const MIB: u64 = 1 << 20;

/// A broker that coordinates groups and has a topic `t` of eight partitions; and that topic's id.
pub(crate) fn ready(fixed: &[(&str, &str)]) -> (Bench, Uuid) {
    let base =
        [("group.initial.rebalance.delay.ms", "0"), ("offsets.topic.num.partitions", "2"), ("transaction.state.log.num.partitions", "2")];
    let mut bench = Bench::among(&[&base, fixed].concat(), |_| {});
    bench.ask(4, FindCoordinatorRequest { coordinator_keys: vec!["g".to_owned()], ..Default::default() });
    let id = create(&mut bench, "t", 8).expect("the first topic fits");
    (bench, id)
}

pub(crate) fn create(bench: &mut Bench, name: &str, num_partitions: i32) -> Result<Uuid, ErrorCode> {
    let topic = CreatableTopic { name: name.to_owned(), num_partitions, replication_factor: 1, ..Default::default() };
    let created = answer!(CreateTopics, bench.ask(7, CreateTopicsRequest { topics: vec![topic], ..Default::default() })).topics.remove(0);
    if created.error_code.is_none() { Ok(created.topic_id) } else { Err(created.error_code) }
}

/// Starts a transactional producer, after the broker has created `__transaction_state` and got producer ids.
pub(crate) fn init_transactions(bench: &mut Bench, id: &str) -> Result<ProducerId, ErrorCode> {
    let request = InitProducerIdRequest { transactional_id: Some(id.to_owned()), transaction_timeout_ms: 60_000, ..Default::default() };
    let mut attempts = (0..4).map(|attempt| {
        if attempt > 0 {
            bench.ask(4, FindCoordinatorRequest { key_type: 1, coordinator_keys: vec![id.to_owned()], ..Default::default() });
        }
        let body = answer!(InitProducerId, bench.ask(4, request.clone()));
        if body.error_code.is_none() { Ok(body.producer_id) } else { Err(body.error_code) }
    });
    attempts.find(Result::is_ok).unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
}

/// A request as it arrives, without its length prefix.
pub(crate) fn frame(version: i16, body: &Request) -> Bytes {
    let header = RequestHeader { api: body.api(), version, correlation: CorrelationId(0), client_id: None };
    encode_request(&header, body).bytes().expect("requests are in memory").slice(4..)
}

/// What `work` returns, and the most memory that it held at once.
pub(crate) fn peak<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let mut result = None;
    let counted = allocation_counter::measure(|| result = Some(work()));
    (result.expect("it ran"), counted.bytes_max)
}
