//! Clients that are slow, or whose records are expensive, against a real node: others are still
//! served, and memory stays bounded.

use super::node::{Folder, ask, at, frame, question, start, stop};
use crate::process::KLAMM;
use klamm_metadata::controller::features::SUPPORTED;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, Feature, Listener,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::wire::batch::{self, Batch, BatchHeader, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, Response};
use procfs_core::FromRead as _;
use procfs_core::process::Status;
use std::io::BufRead as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

const PRODUCE: i16 = 9;
const CONSUMER: BrokerId = BrokerId(-1);
const LATEST: Timestamp = Timestamp(-1);

/// Turns a hang into a failure.
async fn eventually<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_mins(2), future)
        .await
        .unwrap_or_else(|_| panic!("never happened: {what}"))
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

/// Creates the topic `t` with these replicas for each partition.
async fn create(address: &str, replicas: &[&[i32]], configs: &[(&str, &str)]) {
    let assign = |(index, ids): (i32, &&[i32])| CreatableReplicaAssignment {
        partition_index: PartitionIndex(index),
        broker_ids: ids.iter().copied().map(BrokerId).collect(),
    };
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let (assignments, configs) =
        ((0..).zip(replicas).map(assign).collect(), configs.iter().map(config).collect());
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments,
        configs,
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, validate_only: false };
    let Response::CreateTopics(created) = ask(address, 7, request.into()).await else {
        panic!("another response")
    };
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE, "{created:?}");
}

/// One record with the key `k`.
fn record(value_bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(
        Timestamp(1),
        &Payload {
            key: Some("k".into()),
            value: Some(vec![7; value_bytes].into()),
            headers: Vec::new(),
        },
    );
    builder.finish(Identity::NONE)
}

fn batch_of_one(codec: Compression, bytes: &[u8]) -> Batch {
    batch::build(BatchHeader { attributes: codec.bits(), ..*record(0).header() }, bytes)
}

fn varint(value: usize) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::new(), value << 1);
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// One record with the key `k`, followed by `fields` and so many zeros, as a zstd frame of one raw
/// block and run-length blocks.
fn zstd_record(fields: &[u8], zeros: usize) -> Batch {
    let body = [&[0, 0, 0, 2, b'k'], fields].concat();
    let start = [varint(body.len() + zeros), body].concat();
    let block = |size: usize, kind: usize, is_last: bool| {
        (size << 3 | kind << 1 | usize::from(is_last)).to_le_bytes()[..3].to_vec()
    };
    let mut frame =
        [b"\x28\xb5\x2f\xfd\x00\x58", &block(start.len(), 0, false)[..], &start].concat();
    let mut left = zeros;
    while left > 0 {
        let size = left.min(128 << 10);
        left -= size;
        frame.extend(block(size, 1, left == 0));
        frame.push(0);
    }
    batch_of_one(Compression::Zstd, &frame)
}

/// A few kilobytes that hold a value of this size.
fn large_value(bytes: usize) -> Batch {
    zstd_record(&varint(bytes), bytes + 1)
}

/// A few hundred bytes that hold an empty value and so many empty headers.
fn many_headers(count: usize) -> Batch {
    zstd_record(&[varint(0), varint(count)].concat(), 2 * count)
}

/// A batch for each partition of `t`, from 0 on.
fn request(acks: i16, batches: &[Batch]) -> Request {
    let data = |(index, batch): (i32, &Batch)| PartitionProduceData {
        index: PartitionIndex(index),
        records: Some(batch.pieces().cloned().collect()),
    };
    let topic = TopicProduceData {
        name: "t".to_owned(),
        partition_data: (0..).zip(batches).map(data).collect(),
        ..Default::default()
    };
    ProduceRequest { acks, timeout_ms: 600_000, topic_data: vec![topic], ..Default::default() }
        .into()
}

async fn produce(address: &str, batches: &[Batch]) -> Vec<PartitionProduceResponse> {
    let response =
        eventually("a produce response", ask(address, PRODUCE, request(-1, batches))).await;
    let Response::Produce(mut response) = response else { panic!("another response") };
    response.responses.remove(0).partition_responses
}

async fn assert_stored(address: &str, batch: Batch) {
    let response = produce(address, &[batch]).await.remove(0);
    assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
}

async fn offset_at(address: &str, replica_id: BrokerId, timestamp: Timestamp) -> Offset {
    let topic = ListOffsetsTopic {
        name: "t".to_owned(),
        partitions: vec![ListOffsetsPartition { timestamp, ..Default::default() }],
    };
    let request = ListOffsetsRequest { replica_id, topics: vec![topic], ..Default::default() };
    let Response::ListOffsets(response) = ask(address, 4, request.into()).await else {
        panic!("another response")
    };
    response.topics[0].partitions[0].offset
}

async fn await_end(address: &str, replica_id: BrokerId, end: i64) {
    let reached = async {
        while offset_at(address, replica_id, LATEST).await != Offset(end) {
            pause().await;
        }
    };
    eventually("the log reaches its end", reached).await;
}

async fn metadata(address: &str) {
    eventually("a metadata response", ask(address, 9, MetadataRequest::default().into())).await;
}

/// Announces a produce request of `len` bytes, and sends `sent` of them.
async fn stall(address: &str, len: i32, sent: usize) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream.write_all(&[&len.to_be_bytes()[..], &vec![0; sent]].concat()).await.expect("connected");
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_stall_within_huge_frames_do_not_block_others() {
    let folder = Folder::new("stalled-huge");
    let (node, address) = start(&folder, &[]).await;
    create(&address, &[&[1]], &[]).await;
    let mut stalled = Vec::new();
    for sent in [2, 10_000].repeat(10) {
        stalled.push(stall(&address, 50 << 20, sent).await);
    }
    metadata(&address).await;
    assert_stored(&address, record(900_000)).await;
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_frame_is_dropped_when_another_needs_its_memory() {
    let folder = Folder::new("stalled-ordinary");
    let (node, address) = start(&folder, &["queued.max.request.bytes=1000"]).await;
    create(&address, &[&[1]], &[]).await;
    let mut stalled = stall(&address, 1 << 20, 10_000).await;
    // A byte now and then: it is never idle.
    let trickle = async {
        while stalled.write_all(&[0]).await.is_ok() {
            pause().await;
        }
    };
    let other = async {
        loop {
            assert_stored(&address, record(100_000)).await;
        }
    };
    tokio::select! {
        () = eventually("the connection is closed", trickle) => {}
        () = other => {}
    }
    assert_stored(&address, record(100_000)).await;
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partly_received_frames_that_exceed_the_memory_together_all_complete() {
    let folder = Folder::new("interleaved");
    let (node, address) =
        start(&folder, &["queued.max.request.bytes=1000000", "message.max.bytes=4000000"]).await;
    create(&address, &[&[1]], &[]).await;
    let send = |bytes: usize| {
        let (address, frame_bytes) =
            (address.clone(), question(1, PRODUCE, &request(1, &[record(bytes)])));
        tokio::spawn(async move {
            let mut stream = TcpStream::connect(address).await.expect("it listens");
            for piece in frame_bytes.chunks(50_000) {
                stream.write_all(piece).await.expect("connected");
                tokio::task::yield_now().await;
            }
            frame(&mut stream).await.expect("a response")
        })
    };
    let senders: Vec<_> =
        [400_000, 400_000, 400_000, 2_200_000].repeat(3).into_iter().map(send).collect();
    for sender in senders {
        eventually("a response", sender).await.expect("it was answered");
    }
    await_end(&address, CONSUMER, 12).await;
    stop(node).await;
}

/// Registers broker 2, which never fetches.
async fn add_silent_broker(controller: &str) {
    let feature = |(name, min, max): &(&str, i16, i16)| Feature {
        name: (*name).to_owned(),
        min_supported_version: *min,
        max_supported_version: *max,
    };
    let registration = BrokerRegistrationRequest {
        broker_id: BrokerId(2),
        cluster_id: "a-cluster".to_owned(),
        incarnation_id: Uuid([2; 16]),
        listeners: vec![Listener {
            name: "PLAINTEXT".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: port_of(controller),
            security_protocol: 0,
        }],
        features: SUPPORTED.iter().map(feature).collect(),
        log_dirs: vec![Uuid([20; 16])],
        previous_broker_epoch: -1,
        ..Default::default()
    };
    let Response::BrokerRegistration(registered) = ask(controller, 4, registration.into()).await
    else {
        panic!("another response")
    };
    assert_eq!(registered.error_code, ErrorCode::NONE);
    let (broker_id, broker_epoch) = (BrokerId(2), registered.broker_epoch);
    let beat = BrokerHeartbeatRequest {
        broker_id,
        broker_epoch,
        current_metadata_offset: Offset(1 << 40),
        ..Default::default()
    };
    let Response::BrokerHeartbeat(beat) = ask(controller, 1, beat.into()).await else {
        panic!("another response")
    };
    assert!(!beat.is_fenced);
}

fn port_of(address: &str) -> u16 {
    address.parse::<std::net::SocketAddr>().expect("an address").port()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_wait_for_a_silent_follower_hold_no_request_memory() {
    let folder = Folder::new("silent-follower");
    let options = [
        "listeners=CONTROLLER://127.0.0.1:0,PLAINTEXT://127.0.0.1:0",
        "queued.max.request.bytes=300000",
        "broker.session.timeout.ms=600000",
        "replica.lag.time.max.ms=600000",
        "controlled.shutdown.enable=false",
    ];
    let (node, address) = start(&folder, &options).await;
    metadata(&address).await;
    add_silent_broker(&at(&node, "CONTROLLER")).await;
    create(&address, &[&[1, 2]], &[]).await;
    await_end(&address, BrokerId(2), 0).await;
    let mut producer = TcpStream::connect(&address).await.expect("it listens");
    let writes = question(1, PRODUCE, &request(-1, &[record(200_000)])).repeat(10);
    eventually("all requests are read", producer.write_all(&writes)).await.expect("connected");
    await_end(&address, BrokerId(2), 10).await;
    metadata(&address).await;
    assert_ne!(offset_at(&address, CONSUMER, LATEST).await, Offset(10), "they are not committed");
    stop(node).await;
}

/// The node has a single thread here, as it has with two cores.
#[tokio::test]
async fn recompression_does_not_block_other_connections() {
    let folder = Folder::new("recompression");
    let (node, address) = start(&folder, &[]).await;
    create(&address, &[&[1]], &[("compression.type", "gzip")]).await;
    await_end(&address, CONSUMER, 0).await;
    let mut heavy = TcpStream::connect(&address).await.expect("it listens");
    heavy
        .write_all(&question(1, PRODUCE, &request(1, &[large_value(120 << 20)])))
        .await
        .expect("connected");
    let mut served = 0;
    let others = async {
        loop {
            metadata(&address).await;
            served += 1;
        }
    };
    tokio::select! {
        response = frame(&mut heavy) => assert!(response.is_some()),
        () = others => {}
    }
    assert!(served >= 20, "only {served} other requests were served meanwhile");
    await_end(&address, CONSUMER, 1).await;
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unacknowledged_records_are_stored_although_their_sender_closes_at_once() {
    let folder = Folder::new("fire-and-forget");
    let (node, address) = start(&folder, &[]).await;
    create(&address, &[&[1]], &[("compression.type", "lz4")]).await;
    let mut producer = TcpStream::connect(&address).await.expect("it listens");
    producer
        .write_all(&question(1, PRODUCE, &request(0, &[record(1000)])).repeat(5))
        .await
        .expect("connected");
    drop(producer);
    await_end(&address, CONSUMER, 5).await;
    stop(node).await;
}

fn assert_rejected(response: &PartitionProduceResponse, code: ErrorCode, words: &str) {
    assert!(
        response.error_code == code
            && response.error_message.as_ref().is_some_and(|text| text.contains(words)),
        "{response:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn decompression_is_limited_for_each_batch_and_each_request() {
    let folder = Folder::new("decompression");
    let (node, address) = start(&folder, &[]).await;
    create(&address, &[&[1], &[1]], &[]).await;
    let responses = produce(&address, &[large_value(129 << 20)]).await;
    assert_rejected(
        &responses[0],
        ErrorCode::MESSAGE_TOO_LARGE,
        "decompresses to more than 134217728 bytes",
    );
    let responses = produce(&address, &[large_value(70 << 20), large_value(70 << 20)]).await;
    assert_eq!(responses[0].error_code, ErrorCode::NONE);
    assert_rejected(
        &responses[1],
        ErrorCode::MESSAGE_TOO_LARGE,
        "the batches of this request decompress to more than",
    );
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_that_java_consumers_cannot_read_are_rejected() {
    let folder = Folder::new("unreadable");
    let (node, address) = start(&folder, &[]).await;
    create(&address, &[&[1]], &[]).await;
    let plain = record(3).records();
    let lz4 = |descriptor: &[u8]| {
        let stored_block = (plain.len() as u32 | 1 << 31).to_le_bytes();
        batch_of_one(
            Compression::Lz4,
            &[b"\x04\x22\x4d\x18", descriptor, &stored_block, &plain, &[0; 4]].concat(),
        )
    };
    assert_stored(&address, lz4(b"\x60\x40\x82")).await;
    assert_rejected(
        &produce(&address, &[lz4(b"\x40\x40\xc0")]).await[0],
        ErrorCode::INVALID_RECORD,
        "linked blocks",
    );
    let long_length = batch_of_one(
        Compression::None,
        &[&[plain[0] | 0x80, 0x80, 0x80, 0x80, 0x80, 0], &plain[1..]].concat(),
    );
    assert_rejected(
        &produce(&address, &[long_length]).await[0],
        ErrorCode::INVALID_RECORD,
        "varint",
    );
    stop(node).await;
}

/// A node in a process of its own, so that its memory can be measured.
struct Process(Child);

impl Process {
    fn start(folder: &Folder) -> (Self, String) {
        let mut command = Command::new(KLAMM);
        command
            .args([
                "serve",
                "-o",
                "listeners=PLAINTEXT://127.0.0.1:0",
                "-o",
                "log.cleaner.backoff.ms=50",
                "--data",
            ])
            .arg(folder.path());
        let mut process =
            Self(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
        let lines = std::io::BufReader::new(process.0.stdout.as_mut().expect("piped")).lines();
        let ready = lines
            .map_while(Result::ok)
            .find(|line| line.starts_with("klamm is ready"))
            .expect("it gets ready");
        let address = ready
            .split("PLAINTEXT://")
            .nth(1)
            .and_then(|rest| rest.split([' ', ',']).next())
            .expect("an address")
            .to_owned();
        (process, address)
    }

    fn peak_mib(&self) -> u64 {
        let status = Status::from_file(format!("/proc/{}/status", self.0.id())).expect("it runs");
        status.vmhwm.expect("Linux reports it") >> 10
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn first_stored_offset(address: &str) -> Offset {
    let partitions = vec![FetchPartition { partition_max_bytes: 1, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    let request = FetchRequest { max_bytes: 1, topics, ..Default::default() };
    let Response::Fetch(response) = ask(address, 11, request.into()).await else {
        panic!("another response")
    };
    let bytes = response.responses[0].partitions[0]
        .records
        .as_ref()
        .and_then(|records| records.bytes())
        .expect("records");
    Batch::first(&bytes).expect("a batch").header().base_offset
}

#[tokio::test(flavor = "multi_thread")]
async fn huge_records_take_little_memory_in_validation_search_and_compaction() {
    let folder = Folder::new("huge-records");
    let (process, address) = Process::start(&folder);
    let configs = [
        ("cleanup.policy", "compact"),
        ("internal.segment.bytes", "100"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    create(&address, &[&[1]], &configs).await;
    let before = process.peak_mib();
    // As whole records, the headers would take 64 MiB, and so would the value.
    assert_stored(&address, many_headers(1 << 20)).await;
    assert_eq!(offset_at(&address, CONSUMER, Timestamp(0)).await, Offset(0));
    for batch in [large_value(64 << 20), record(100), record(100), record(100)] {
        assert_stored(&address, batch).await;
    }
    let compacted = async {
        while first_stored_offset(&address).await < Offset(2) {
            pause().await;
        }
    };
    eventually("both are compacted away", compacted).await;
    let grown = process.peak_mib() - before;
    assert!(grown < 40, "the peak grew by {grown} MiB");
}
