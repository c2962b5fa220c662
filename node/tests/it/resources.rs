//! A node that runs out of file descriptors or disk space recovers without a restart, and log
//! directories are locked against Kafka.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use crate::node::{Folder, ask, start, start_in, stop};
use crate::process::KLAMM;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, CorrelationId, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, RequestHeader, Response, encode_request};
use klamm_store::CLEAN_FILE;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

const FIRST_SEGMENT: &str = "t-0/00000000000000000000.log";
const QUICK_RETENTION: &str = "log.retention.check.interval.ms=100";

/// Polls until the condition holds. The bound only ends a test that would hang.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..2_400 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("gave up waiting until {what}");
}

/// The error code and offset of each partition of `t` at `time`.
async fn offsets(address: &str, partitions: i32, time: i64) -> Vec<(E, Offset)> {
    let of = |index| ListOffsetsPartition {
        partition_index: PartitionIndex(index),
        timestamp: Timestamp(time),
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic {
        name: "t".to_owned(),
        partitions: (0..partitions).map(of).collect(),
    }];
    let request = ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
    let Response::ListOffsets(found) = ask(address, 2, request.into()).await else {
        panic!("another response")
    };
    found.topics[0]
        .partitions
        .iter()
        .map(|partition| (partition.error_code, partition.offset))
        .collect()
}

async fn online(address: &str, partitions: i32) {
    until("all partitions are online", async || {
        offsets(address, partitions, -1).await.iter().all(|(code, _)| code.is_none())
    })
    .await;
}

/// Creates the topic `t`.
async fn create(address: &str, partitions: i32, configs: &[(&str, &str)]) {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let configs = configs.iter().map(config).collect();
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: partitions,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 120_000, ..Default::default() };
    let Response::CreateTopics(created) = ask(address, 5, request.into()).await else {
        panic!("another response")
    };
    assert_eq!(created.topics[0].error_code, E::NONE);
    online(address, partitions).await;
}

async fn delete(address: &str) {
    let request = DeleteTopicsRequest {
        topic_names: vec!["t".to_owned()],
        timeout_ms: 120_000,
        ..Default::default()
    };
    let Response::DeleteTopics(deleted) = ask(address, 4, request.into()).await else {
        panic!("another response")
    };
    assert_eq!(deleted.responses[0].error_code, E::NONE);
}

/// Sends one record of `bytes` to each partition, in one request.
pub(crate) async fn produce(address: &str, partitions: i32, time: Timestamp, bytes: usize) {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(
        time,
        &Payload { key: None, value: Some(vec![7; bytes].into()), headers: Vec::new() },
    );
    let batch =
        Bytes::from(builder.finish(Identity::NONE).pieces().cloned().collect::<Vec<_>>().concat());
    let of = |index| PartitionProduceData {
        index: PartitionIndex(index),
        records: Some(batch.clone().into()),
    };
    let topic = TopicProduceData {
        name: "t".to_owned(),
        partition_data: (0..partitions).map(of).collect(),
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 120_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    let Response::Produce(produced) = ask(address, 9, request.into()).await else {
        panic!("another response")
    };
    assert!(
        produced.responses[0]
            .partition_responses
            .iter()
            .all(|partition| partition.error_code.is_none()),
        "{produced:?}"
    );
}

fn fetch(partitions: i32) -> Request {
    let of = |index| FetchPartition {
        partition: PartitionIndex(index),
        partition_max_bytes: (50 << 20) / partitions,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: "t".to_owned(),
        partitions: (0..partitions).map(of).collect(),
        ..Default::default()
    }];
    FetchRequest {
        max_wait_ms: 120_000,
        min_bytes: 1,
        max_bytes: 50 << 20,
        session_epoch: -1,
        topics,
        ..Default::default()
    }
    .into()
}

async fn dir_codes(address: &str) -> Vec<E> {
    let Response::DescribeLogDirs(found) =
        ask(address, 4, DescribeLogDirsRequest::default().into()).await
    else {
        panic!("another response")
    };
    found.results.iter().map(|dir| dir.error_code).collect()
}

/// Whether this process holds deleted files under `folder` open, and with them their disk space.
fn holds_deleted_files(folder: &Path) -> bool {
    let mut targets = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets.any(|target| {
        target.starts_with(folder) && target.to_string_lossy().ends_with(" (deleted)")
    })
}

async fn first_segment_is_freed(folder: &Path) {
    let is_gone = || {
        let mut entries = std::fs::read_dir(folder).unwrap().flatten();
        !folder.join(FIRST_SEGMENT).exists()
            && !entries.any(|entry| entry.file_name().to_string_lossy().ends_with("-delete"))
    };
    until("the segment is deleted and closed", async || is_gone() && !holds_deleted_files(folder))
        .await;
}

/// A child process that is killed when this is dropped.
struct Process(Child);

impl Process {
    /// Starts it and returns the first line of its output that contains `marker`, from the marker
    /// on.
    fn start(command: &mut Command, marker: &str) -> (Self, String) {
        let mut process = Self(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("the program is installed"),
        );
        let mut lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        let line = lines
            .find_map(|line| Some(line.ok()?.split_once(marker)?.1.to_owned()))
            .expect("it starts");
        (process, line)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Runs `klamm serve` with a descriptor limit. It logs to the file `log` in the folder.
fn serve(folder: &Folder, descriptors: u32) -> (Process, String) {
    std::fs::create_dir_all(folder.path()).unwrap();
    let script = format!(
        "ulimit -n {descriptors} && exec \"$0\" serve --data data -o \
         listeners=PLAINTEXT://127.0.0.1:0 2>>log"
    );
    let mut command = Command::new("sh");
    let (process, line) = Process::start(
        command.args(["-c", &script, KLAMM]).current_dir(folder.path()),
        "PLAINTEXT://",
    );
    (process, line.split_whitespace().next().unwrap().to_owned())
}

fn log_of(folder: &Folder) -> String {
    std::fs::read_to_string(folder.path().join("log")).unwrap()
}

/// Writes to and reads from many partitions at once, before and after a crash.
async fn use_partitions(folder: &Folder, descriptors: u32, partitions: i32) {
    let (node, address) = serve(folder, descriptors);
    create(&address, partitions, &[]).await;
    produce(&address, partitions, Timestamp(1), 10).await;
    drop(node);
    let (_node, address) = serve(folder, descriptors);
    online(&address, partitions).await;
    let Response::Fetch(fetched) = ask(&address, 11, fetch(partitions)).await else {
        panic!("another response")
    };
    let served = fetched.responses[0]
        .partitions
        .iter()
        .filter(|partition| partition.records.as_ref().is_some_and(|r| !r.is_empty()));
    assert_eq!(served.count(), usize::try_from(partitions).unwrap());
    produce(&address, partitions, Timestamp(1), 10).await;
    assert_eq!(dir_codes(&address).await, [E::NONE]);
}

#[tokio::test]
async fn more_partitions_than_descriptors_stay_within_the_limit() {
    let folder = Folder::new("many-partitions");
    use_partitions(&folder, 256, 400).await;
    assert!(!log_of(&folder).contains("Too many open files"), "{}", log_of(&folder));
}

#[tokio::test]
async fn running_out_of_descriptors_is_not_a_disk_failure() {
    let folder = Folder::new("no-descriptors");
    use_partitions(&folder, 24, 60).await;
    assert!(
        log_of(&folder).contains("Raise the file descriptor limit (ulimit -n)"),
        "{}",
        log_of(&folder)
    );
}

#[tokio::test]
async fn connections_above_the_descriptor_limit_are_rejected_with_its_name() {
    let folder = Folder::new("many-connections");
    let (_node, address) = serve(&folder, 128);
    let mut connections = Vec::new();
    for _ in 0..33 {
        connections.push(TcpStream::connect(&address).await.unwrap());
    }
    until("a connection is rejected", async || {
        log_of(&folder).contains("(ulimit -n 128) allows 32")
    })
    .await;
    assert!(!log_of(&folder).contains("max.connections"));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_topic_frees_its_disk_space() {
    let folder = Folder::new("delete-frees");
    let (node, address) = start(&folder, &[]).await;
    create(&address, 1, &[]).await;
    produce(&address, 1, Timestamp(1), 1_000).await;
    delete(&address).await;
    first_segment_is_freed(folder.path()).await;
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_consumer_does_not_keep_a_deleted_segment_open() {
    let folder = Folder::new("stalled-consumer");
    let options = ["log.segment.delete.delay.ms=1000", "socket.send.buffer.bytes=8192"];
    let (node, address) = start(&folder, &options).await;
    create(&address, 1, &[("retention.ms", "-1")]).await;
    produce(&address, 1, Timestamp(1), 900_000).await;
    // After a restart the records are sent from the file.
    stop(node).await;
    let (node, address) = start(&folder, &options).await;
    online(&address, 1).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8_192).unwrap();
    let mut consumer = socket.connect(address.parse().unwrap()).await.unwrap();
    let body = fetch(1);
    let header = RequestHeader {
        api: body.api(),
        version: 11,
        correlation: CorrelationId(1),
        client_id: None,
    };
    consumer.write_all(&encode_request(&header, &body).bytes().unwrap()).await.unwrap();
    let announced = usize::try_from(consumer.read_i32().await.unwrap()).unwrap();
    delete(&address).await;
    first_segment_is_freed(folder.path()).await;
    let received = consumer.read_to_end(&mut Vec::new()).await.unwrap();
    assert!(received < announced, "the connection is closed in the middle of the response");
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_all_records_frees_the_active_segment() {
    let folder = Folder::new("delete-records-frees");
    let (node, address) = start(&folder, &[]).await;
    create(&address, 1, &[("retention.ms", "-1")]).await;
    produce(&address, 1, Timestamp(1), 1_000).await;
    let partitions =
        vec![DeleteRecordsPartition { partition_index: PartitionIndex(0), offset: Offset(1) }];
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }],
        timeout_ms: 120_000,
    };
    ask(&address, 2, request.into()).await;
    first_segment_is_freed(folder.path()).await;
    produce(&address, 1, Timestamp(1), 10).await;
    assert_eq!(offsets(&address, 1, -1).await, [(E::NONE, Offset(2))]);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_without_timestamps_expire_by_the_file_time_after_a_restart() {
    let folder = Folder::new("file-time");
    let (node, address) = start(&folder, &[QUICK_RETENTION]).await;
    create(&address, 2, &[]).await;
    produce(&address, 2, Timestamp::NONE, 10).await;
    stop(node).await;
    for file in ["t-0/partition.metadata", FIRST_SEGMENT] {
        std::fs::File::open(folder.path().join(file))
            .unwrap()
            .set_modified(UNIX_EPOCH + Duration::from_secs(1))
            .unwrap();
    }
    let (node, address) = start(&folder, &[QUICK_RETENTION]).await;
    first_segment_is_freed(folder.path()).await;
    assert_eq!(
        offsets(&address, 2, -2).await,
        [(E::NONE, Offset(1)), (E::NONE, Offset(0))],
        "the recent file stays"
    );
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_first_directory_is_offline_when_the_second_holds_the_metadata_log() {
    let folder = Folder::new("second-metadata");
    let dirs = [folder.path().join("a"), folder.path().join("b")];
    let metadata = format!("metadata.log.dir={}", dirs[1].display());
    stop(start_in(&dirs, &[&metadata]).await.unwrap().0).await;
    std::fs::remove_dir_all(&dirs[0]).unwrap();
    std::fs::write(&dirs[0], "not a folder").unwrap();
    let (node, address) = start_in(&dirs, &[&metadata]).await.unwrap();
    create(&address, 2, &[]).await;
    assert_eq!(dir_codes(&address).await, [E::KAFKA_STORAGE_ERROR, E::NONE]);
    stop(node).await;

    let disks =
        dirs.map(|dir| (dir.clone(), klamm_sys::fs::AnyFs::new(klamm_sys::fs::Disk::as_is(dir))));
    let found = klamm_server::bootstrap::identity::read(&disks, klamm_protocol::id::DirId(1)).await;
    assert!(
        matches!(found, Ok(klamm_server::bootstrap::identity::Found::Formatted(_))),
        "{found:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_folder_may_be_a_symbolic_link() {
    let folder = Folder::new("symlink");
    let (dirs, target) = ([folder.path().join("data")], folder.path().join("other-disk"));
    let (node, address) = start_in(&dirs, &[]).await.unwrap();
    create(&address, 1, &[("retention.ms", "-1")]).await;
    produce(&address, 1, Timestamp(1), 10).await;
    stop(node).await;
    let (link, unmounted) = (dirs[0].join("t-0"), folder.path().join("unmounted"));
    std::fs::rename(&link, &unmounted).unwrap();
    symlink(&target, &link).unwrap();
    let why = start_in(&dirs, &[]).await.expect_err("the link is broken");
    assert!(why.contains("cannot list t-0"), "{why}");

    std::fs::rename(&unmounted, &target).unwrap();
    std::fs::create_dir(target.join("lost+found")).unwrap();
    symlink(folder.path().join("nowhere"), dirs[0].join("unrelated")).unwrap();
    let (node, address) = start_in(&dirs, &[]).await.unwrap();
    until("the record is served", async || {
        offsets(&address, 1, -1).await == [(E::NONE, Offset(1))]
    })
    .await;
    delete(&address).await;
    first_segment_is_freed(&dirs[0]).await;
    assert_eq!(
        std::fs::read_dir(&target)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect::<Vec<_>>(),
        ["lost+found"]
    );
    assert_eq!(dir_codes(&address).await, [E::NONE]);
    stop(node).await;
}

/// Tries to lock a log directory with `lockf`, as Kafka does, or with `flock`. The lock is held
/// until the process is dropped.
fn try_lock(dir: &Path, call: &str) -> (Process, bool) {
    let script = format!(
        "import fcntl, sys
file = open('.lock', 'w')
try:
    fcntl.{call}(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    print('locked: yes', flush=True)
except OSError:
    print('locked: no', flush=True)
sys.stdin.read()"
    );
    let (process, answer) =
        Process::start(Command::new("python3").args(["-c", &script]).current_dir(dir), "locked: ");
    (process, answer == "yes")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_locks_of_kafka_and_klamm_exclude_each_other() {
    let folder = Folder::new("locks");
    let dirs = [folder.path().join("a"), folder.path().join("b")];
    let (node, _) = start_in(&dirs, &[]).await.unwrap();
    start_in(&dirs, &[])
        .await
        .expect_err("a second attempt in this process fails, and leaves the locks in place");
    assert!(!try_lock(&dirs[0], "lockf").1 && !try_lock(&dirs[1], "flock").1);
    stop(node).await;
    for (dir, call) in [(&dirs[0], "lockf"), (&dirs[1], "lockf"), (&dirs[1], "flock")] {
        let (_holder, is_locked) = try_lock(dir, call);
        assert!(is_locked);
        let why = start_in(&dirs, &[]).await.expect_err("it is locked");
        assert!(
            why.contains(&format!("{}: another process holds its lock", dir.display())),
            "{why}"
        );
        assert!(dirs.iter().all(|dir| dir.join(CLEAN_FILE).is_file()), "no directory was opened");
    }
}

#[test]
fn a_locked_directory_is_not_formatted() {
    let folder = Folder::new("format-locked");
    std::fs::create_dir_all(folder.path().join("data")).unwrap();
    std::fs::write(folder.path().join("server.properties"), "log.dirs=data\n").unwrap();
    let _holder = try_lock(&folder.path().join("data"), "lockf");
    let output = Command::new(KLAMM)
        .args(["format", "server.properties"])
        .current_dir(folder.path())
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("another process holds its lock"),
        "{output:?}"
    );
    assert!(!folder.path().join("data/meta.properties").exists());
}
