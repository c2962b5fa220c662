//! Tiered storage in a real process, with a folder as its bucket.
//! `jepsen/system/checks/test_tiered.py` has a real S3 server.

mod brokers;
mod commands;
mod cost;
mod damage;
mod log_start;
mod lost_replicas;
mod mishaps;
mod mock;
mod ownership;
mod read_ahead;
mod settings;
mod store_restores;
mod stores;

use crate::lag::http_ask;
use crate::node::ask;
use crate::process::{KLAMM, PLAIN, Process, Site};
use crate::security::klamm;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::{Request, Response};
use rustix::process::Signal;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LAST_TIERED: i64 = -5;
const PENDING_UPLOAD: i64 = -6;
/// The timestamp of offset 0, in 2020. Each later record is a second younger.
const FIRST_TIME: i64 = 1_600_000_000_000;

const FAST: &str = "\
    remote.log.segment.bytes=2048\nremote.log.upload.interval.ms=20\nremote.log.manager.task.\
                    interval.ms=20\nremote.log.manager.task.retry.backoff.ms=10\nremote.log.\
                    manager.task.retry.backoff.max.ms=50\nlog.retention.ms=-1\nlog.cleaner.\
                    backoff.ms=20\nshare.coordinator.state.topic.num.partitions=1\noffsets.topic.\
                    num.partitions=1\ntransaction.state.log.num.partitions=1\ngroup.initial.\
                    rebalance.delay.ms=0\n";

/// A node with the topic `t`, which keeps no uploaded record on the local disk.
struct Tiered {
    node: Process,
    address: String,
    site: Site,
    terminal: Site,
}

impl Tiered {
    fn start(name: &str) -> Self {
        let site = Site::new(name, "");
        std::fs::create_dir(site.path("bucket")).expect("a temporary folder");
        let url = format!("file://{}", site.path("bucket").display());
        site.write(
            "server.properties",
            format!("{PLAIN}{FAST}http.listen=127.0.0.1:0\nremote.log.storage.url={url}\n"),
        );
        site.format().expect("the settings are valid");
        let mut node = site.serve();
        let tiered = Self {
            address: node.address(),
            node,
            site,
            terminal: Site::new(&format!("{name}-terminal"), ""),
        };
        tiered
            .run("topic create t -P 1 -c remote.storage.enable=true -c local.retention.bytes=0")
            .expect("it can be tiered");
        tiered.until("the partition has a leader", || tiered.offset(EARLIEST) == Some(0));
        tiered
    }

    fn crash_and_restart(&mut self) {
        self.while_stopped(Signal::KILL, |_| {});
    }

    fn while_stopped(&mut self, signal: Signal, change: impl FnOnce(&Site)) {
        self.node.signal(signal);
        self.node.wait();
        change(&self.site);
        self.node = self.site.serve();
        self.address = self.node.address();
    }

    fn run(&self, line: &str) -> Result<String, String> {
        self.feed(line, "")
    }

    fn feed(&self, line: &str, input: &str) -> Result<String, String> {
        klamm(&self.terminal, &format!("{line} -b {}", self.address), input)
    }

    /// Writes the records with these offsets, a few to a batch.
    fn produce(&self, offsets: Range<i64>) {
        let record = |n| {
            format!(
                "{}\n",
                serde_json::json!({ "value": value(n), "timestamp": FIRST_TIME + n * 1000 })
            )
        };
        self.feed("produce t -f json --batch-size 300", &offsets.map(record).collect::<String>())
            .expect("it is acknowledged");
    }

    fn assert_reads(&self, from: &str, offsets: Range<i64>) {
        let expected: String = offsets.map(|n| format!("{n}={}\n", value(n))).collect();
        assert_eq!(self.run(&format!("consume t {from} -e -f %o=%v")), Ok(expected), "{from}");
    }

    /// `ListOffsets`, or `None` for an error.
    fn offset(&self, time: i64) -> Option<i64> {
        self.offset_within(time, 30_000).ok()
    }

    fn offset_within(&self, time: i64, timeout_ms: i32) -> Result<i64, ErrorCode> {
        let partitions =
            vec![ListOffsetsPartition { timestamp: Timestamp(time), ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: "t".to_owned(), partitions }];
        let request = Request::ListOffsets(ListOffsetsRequest {
            replica_id: BrokerId(-1),
            isolation_level: 0,
            topics,
            timeout_ms,
        });
        let response = block_on(async {
            tokio::time::timeout(Duration::from_secs(120), ask(&self.address, 11, request)).await
        });
        let Ok(Response::ListOffsets(response)) = response else {
            panic!("unexpected response: {response:?}")
        };
        let partition = &response.topics[0].partitions[0];
        if partition.error_code == ErrorCode::NONE {
            Ok(partition.offset.0)
        } else {
            Err(partition.error_code)
        }
    }

    fn metric(&self, name: &str) -> u64 {
        let output = self.node.output();
        let address = output
            .split_once("http://")
            .and_then(|(_, rest)| rest.split([' ', ',', '/']).next())
            .expect("it is printed");
        let (_, page) = block_on(http_ask(address, "GET", "/metrics"));
        page.lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
            .expect("the metric is exported")
    }

    /// The objects whose key contains `part`.
    fn objects(&self, part: &str) -> usize {
        count_files(&self.site.path("bucket"), part)
    }

    fn await_only_remote(&self, end: i64) {
        self.until("the records are only in the bucket", || {
            self.offset(EARLIEST_LOCAL) == Some(end)
        });
    }

    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let holds = (0..3_000).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            condition()
        });
        assert!(holds, "timed out until {what}:\n{}", self.node.output());
    }
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(future)
}

fn value(offset: i64) -> String {
    format!("record-{offset:040}")
}

fn count_files(dir: &Path, part: &str) -> usize {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths
        .map(|path| {
            if path.is_dir() {
                count_files(&path, part)
            } else {
                usize::from(path.to_string_lossy().contains(part))
            }
        })
        .sum()
}

#[test]
fn clients_read_one_log_by_offset_and_by_time_also_after_a_crash() {
    let mut tiered = Tiered::start("tiered-read");
    tiered.until("the manifest is loaded", || tiered.offset(LAST_TIERED).is_some());
    assert_eq!(tiered.offset(LAST_TIERED), Some(-1));
    tiered.produce(0..100);
    tiered.await_only_remote(100);
    assert!(tiered.objects("/segments/") > 1);
    tiered
        .run("topic configure t --set remote.log.copy.disable=true --unset local.retention.bytes")
        .unwrap();
    tiered.produce(100..120);

    for is_restarted in [false, true] {
        if is_restarted {
            tiered.crash_and_restart();
        }
        tiered.assert_reads("--from-beginning", 0..120);
        tiered.assert_reads("--from 57", 57..120);
        let special = [EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LAST_TIERED, PENDING_UPLOAD];
        assert_eq!(special.map(|time| tiered.offset(time)), [0, 119, 100, 99, 100].map(Some));
        let by_time = [0, 42, 99, 100, 110, 120].map(|n| tiered.offset(FIRST_TIME + n * 1000 - 1));
        assert_eq!(by_time, [0, 42, 99, 100, 110, -1].map(Some));
    }
    assert!(tiered.metric("klamm_remote_downloaded_bytes_total") > 0);
    assert_eq!(tiered.metric("klamm_remote_segments"), tiered.objects("/segments/") as u64);
}

#[test]
fn read_committed_hides_aborted_records_in_the_bucket() {
    let tiered = Tiered::start("tiered-transactions");
    tiered.feed("produce t --transactional-id a", "first\n").unwrap();
    let (input, mut pipe) = std::io::pipe().unwrap();
    let arguments =
        ["produce", "t", "--transactional-id", "a", "--batch-size", "100", "-b", &tiered.address];
    let mut producer = tiered.terminal.spawn(Command::new(KLAMM).args(arguments).stdin(input));
    pipe.write_all("aborted\n".repeat(100).as_bytes()).unwrap();
    tiered.until("the transaction is written", || tiered.offset(LATEST) == Some(102));
    assert!(tiered.offset(LAST_TIERED) < Some(2), "an open transaction is uploaded");
    producer.signal(Signal::INT);
    assert!(!producer.wait().success());
    tiered.feed("produce t --transactional-id a", "last\n").unwrap();
    tiered.await_only_remote(105);

    assert!(
        tiered.run("consume t --from-beginning -e --read-uncommitted").unwrap().contains("aborted")
    );
    assert_eq!(
        tiered.run("consume t --from-beginning -e --read-committed").unwrap(),
        "first\nlast\n"
    );
    assert_eq!(tiered.run("consume t --from 90 -e --read-committed").unwrap(), "last\n");
}

#[test]
fn delete_records_retention_and_topic_deletion_reach_the_bucket() {
    let tiered = Tiered::start("tiered-delete");
    tiered.produce(0..200);
    tiered.await_only_remote(200);
    let all = tiered.objects("/segments/");

    tiered.run("topic trim t --before 77").unwrap();
    assert_eq!(tiered.offset(EARLIEST), Some(77));
    tiered.assert_reads("--from-beginning", 77..200);
    tiered.until("trimmed segments are deleted", || tiered.objects("/segments/") < all);

    tiered.run("topic configure t --set retention.bytes=2500").unwrap();
    tiered.until("retention moves the start", || tiered.offset(EARLIEST) > Some(77));
    let start = tiered.offset(EARLIEST).unwrap();
    assert!(start < 170, "2500 bytes are more than 30 records, but the log starts at {start}");
    tiered.assert_reads("--from-beginning", start..200);

    // The records are from 2020, but were just appended.
    tiered.run("topic configure t --set retention.ms=3600000 --unset retention.bytes").unwrap();
    let start = tiered.offset(EARLIEST).unwrap();
    tiered.produce(200..240);
    tiered.await_only_remote(240);
    tiered.assert_reads("--from-beginning", start..240);

    tiered.run("topic configure t --set retention.ms=100").unwrap();
    tiered.until("all segments expire", || tiered.objects("/segments/") == 0);
    assert_eq!(tiered.offset(EARLIEST), Some(240));

    tiered.run("topic delete t").unwrap();
    tiered.until("the topic's objects are deleted", || tiered.objects("/topics/") == 0);
}

#[test]
fn disabling_needs_consent_to_delete_and_kafka_gets_no_tiered_topic() {
    let mut tiered = Tiered::start("tiered-disable");
    let compacted =
        tiered.run("topic create c -c remote.storage.enable=true -c cleanup.policy=compact");
    for refused in [compacted, tiered.run("topic configure t --set cleanup.policy=compact")] {
        assert!(refused.unwrap_err().contains("A compacted topic cannot be tiered"));
    }
    tiered.produce(0..50);
    tiered.await_only_remote(50);
    let offline = |line: &str| klamm(&tiered.site, &format!("{line} server.properties"), "");
    assert!(offline("prepare-for-kafka").unwrap_err().contains("topic t uses tiered storage"));
    let report = offline("check").unwrap();
    assert!(
        report.contains("tiered storage: 1 topic(s) in file://")
            && !report.contains("klamm.remote"),
        "{report}"
    );
    assert!(
        offline("check -o remote.log.storage.url=")
            .unwrap_err()
            .contains("this broker needs `remote.log.storage.url`")
    );

    let disable = "topic configure t --set remote.storage.enable=false";
    assert!(tiered.run(disable).unwrap_err().contains("remote.log.delete.on.disable"));
    tiered.run(&format!("{disable} --set remote.log.delete.on.disable=true")).unwrap();
    tiered.until("the topic's objects are deleted", || tiered.objects("/topics/") == 0);
    tiered.produce(50..60);
    tiered.assert_reads("--from-beginning", 50..60);

    tiered.run("topic configure t --set remote.storage.enable=true").unwrap();
    tiered.await_only_remote(60);
    tiered.crash_and_restart();
    tiered.assert_reads("--from-beginning", 50..60);
}

#[test]
fn an_outage_stops_neither_producers_nor_tailing_consumers() {
    let tiered = Tiered::start("tiered-outage");
    tiered.produce(0..50);
    tiered.await_only_remote(50);
    std::fs::rename(tiered.site.path("bucket"), tiered.site.path("unmounted")).unwrap();
    // An empty mount point remains.
    std::fs::create_dir_all(tiered.site.path("bucket")).unwrap();

    tiered.produce(50..100);
    tiered.assert_reads("--from 50", 50..100);
    tiered.until("the metrics show the outage", || {
        tiered.metric("klamm_remote_failing_partitions") == 1
    });
    assert!(
        tiered.metric("klamm_remote_backlog_bytes") > 2000
            && tiered.metric("klamm_remote_errors_total") > 0
    );
    assert!(tiered.node.output().contains("its volume"), "{}", tiered.node.output());
    assert_eq!((tiered.offset(EARLIEST_LOCAL), tiered.objects("/segments/")), (Some(50), 0));

    std::fs::remove_dir_all(tiered.site.path("bucket")).unwrap();
    std::fs::rename(tiered.site.path("unmounted"), tiered.site.path("bucket")).unwrap();
    tiered.await_only_remote(100);
    tiered.assert_reads("--from-beginning", 0..100);
}
