//! A broker behind the codec, as a node runs it.

use crate::answer;
use crate::bench::Bench;
use bytes::Bytes;
use klamm_core::broker::{Input, ProduceBatches};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, CorrelationId, ListenerId, ProducerId, Uuid};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::wire::work::Work;
use klamm_protocol::{
    Request, RequestHeader, Response, decode_request, encode_request, encode_response,
};

pub(crate) const MIB: u64 = 1 << 20;

/// The budget of a node's connection for checking the records of a request: a base, a multiple of
/// the request's size, and a maximum.
const INLINE_WORK_BASE: u64 = 256 << 10;
const INLINE_WORK_PER_BYTE: u64 = 1 << 10;
const INLINE_WORK_MAX: u64 = 4 << 20;

/// The outcome of one request. All but the first field are about produce requests, with work in the
/// units of `Work`.
#[derive(Default)]
pub(crate) struct Served {
    pub(crate) is_answered: bool,
    pub(crate) produced: Option<ProduceResponse>,
    pub(crate) inline_budget: u64,
    /// Spent by the connection, before the broker has seen the request.
    pub(crate) inline_work: u64,
    /// Spent on the checks that the broker asked for.
    pub(crate) offloaded_work: u64,
}

/// Sends a frame by a new connection, and encodes the response. `None` if the decoder refuses it.
pub(crate) fn serve(
    bench: &mut Bench,
    listener: ListenerId,
    conn: ConnId,
    frame: &Bytes,
) -> Option<Served> {
    let (header, body) = decode_request(frame.clone()).ok()?;
    let (version, mut served) = (header.version, Served::default());
    bench.input(Input::Opened {
        conn,
        listener,
        peer: ([127, 0, 0, 1], 5).into(),
        certificate_name: None,
    });
    if let Request::Produce(body) = body {
        served = produce(bench, conn, header, body, frame.len());
    } else {
        bench.input(Input::Request { conn, header, body, batches: ProduceBatches::default() });
    }
    bench.settle();
    for (_, correlation, response) in bench.replies.drain(..).filter(|(to, ..)| *to == conn) {
        served.is_answered = !encode_response(correlation, version, &response).is_empty();
        if let Response::Produce(response) = response {
            served.produced = Some(response);
        }
    }
    bench.input(Input::Closed { conn });
    Some(served)
}

/// Checks records as a node does: first within the connection's budget, then as far as the broker
/// asks for it.
fn produce(
    bench: &mut Bench,
    conn: ConnId,
    header: RequestHeader,
    mut body: ProduceRequest,
    frame_bytes: usize,
) -> Served {
    let inline_budget =
        INLINE_WORK_MAX.min(INLINE_WORK_BASE + INLINE_WORK_PER_BYTE * frame_bytes as u64);
    let (mut inline, mut offloaded) = (Work::new(inline_budget), Work::unlimited());
    let batches = ProduceBatches::take(&mut body, frame_bytes, &mut inline);
    bench.input(Input::Request { conn, header, body: body.into(), batches });
    while let Some(mut check) = bench.checks.pop() {
        check.run(&mut offloaded).expect("the budget is unlimited");
        bench.input(Input::RecordsChecked { conn, check: Box::new(check) });
    }
    Served {
        inline_budget,
        inline_work: inline.spent(),
        offloaded_work: offloaded.spent(),
        ..Served::default()
    }
}

/// A broker that coordinates groups and has a topic `t` of eight partitions; and that topic's id.
pub(crate) fn ready(fixed: &[(&str, &str)]) -> (Bench, Uuid) {
    let base = [
        ("group.initial.rebalance.delay.ms", "0"),
        ("offsets.topic.num.partitions", "2"),
        ("transaction.state.log.num.partitions", "2"),
    ];
    let mut bench = Bench::in_cluster(&[&base, fixed].concat(), |_| {});
    bench.ask(
        4,
        FindCoordinatorRequest { coordinator_keys: vec!["g".to_owned()], ..Default::default() },
    );
    let id = create(&mut bench, "t", 8).expect("the first topic fits");
    (bench, id)
}

pub(crate) fn create(
    bench: &mut Bench,
    name: &str,
    num_partitions: i32,
) -> Result<Uuid, ErrorCode> {
    create_with(bench, name, num_partitions, &[])
}

pub(crate) fn create_with(
    bench: &mut Bench,
    name: &str,
    num_partitions: i32,
    configs: &[(&str, &str)],
) -> Result<Uuid, ErrorCode> {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
        ..Default::default()
    };
    let configs = configs.iter().map(config).collect();
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let created = answer!(
        CreateTopics,
        bench.ask(7, CreateTopicsRequest { topics: vec![topic], ..Default::default() })
    )
    .topics
    .remove(0);
    if created.error_code.is_none() { Ok(created.topic_id) } else { Err(created.error_code) }
}

/// Starts a transactional producer, after the broker has created `__transaction_state` and got
/// producer ids.
pub(crate) fn init_transactions(bench: &mut Bench, id: &str) -> Result<ProducerId, ErrorCode> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let mut attempts = (0..4).map(|attempt| {
        if attempt > 0 {
            bench.ask(
                4,
                FindCoordinatorRequest {
                    key_type: 1,
                    coordinator_keys: vec![id.to_owned()],
                    ..Default::default()
                },
            );
        }
        let body = answer!(InitProducerId, bench.ask(4, request.clone()));
        if body.error_code.is_none() { Ok(body.producer_id) } else { Err(body.error_code) }
    });
    attempts.find(Result::is_ok).unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
}

/// A request as it arrives, without its length prefix.
pub(crate) fn frame(version: i16, body: &Request) -> Bytes {
    let header = RequestHeader::new(body.api(), version, CorrelationId(0), None);
    encode_request(&header, body).bytes().expect("requests are in memory").slice(4..)
}

/// What `work` returns, and the most memory that it held at once.
pub(crate) fn peak<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let mut result = None;
    let counted = allocation_counter::measure(|| result = Some(work()));
    (result.expect("it ran"), counted.bytes_max)
}
