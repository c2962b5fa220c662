//! How far a broker reads ahead of the clients of remote records.

use super::{Tiered, block_on};
use crate::node::ask;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::{Request, Response};
use rustix::process::Signal;
use std::time::Duration;

const BLOCK_BYTES: u64 = 2048;
const BLOCK_RECORDS: i64 = 28;
/// Three quarters of it are for reading ahead.
const CACHE_BLOCKS: u64 = 64;

/// A client reads three blocks and stops. It repeats the last fetch, because a fetch reads ahead
/// only in segments whose index has arrived.
fn read(tiered: &Tiered, from: i64) {
    for block in [0, 1].into_iter().chain([2; 20]) {
        std::thread::sleep(Duration::from_millis(100));
        let fetch_offset = Offset(from + block * BLOCK_RECORDS);
        let partitions = vec![FetchPartition {
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }];
        let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
        let request = FetchRequest {
            replica_id: BrokerId(-1),
            max_wait_ms: 30_000,
            min_bytes: 1,
            topics,
            ..Default::default()
        };
        let Response::Fetch(response) = block_on(ask(&tiered.address, 12, Request::Fetch(request)))
        else {
            panic!("wrong response type")
        };
        assert!(response.responses[0].partitions[0].error_code.is_none());
    }
}

#[test]
fn a_lone_client_gets_all_of_the_read_ahead_and_yields_half_to_a_second() {
    let mut tiered = Tiered::start("tiered-read-ahead");
    tiered.while_stopped(Signal::TERM, |site| {
        let settings = std::fs::read_to_string(site.path("server.properties")).unwrap();
        let sizes = format!(
            "remote.log.segment.bytes={}\nremote.log.cache.bytes={}",
            8 * BLOCK_BYTES,
            CACHE_BLOCKS * BLOCK_BYTES
        );
        site.write("server.properties", settings.replace("remote.log.segment.bytes=2048", &sizes));
    });
    let records = 2 * 64 * BLOCK_RECORDS;
    // All records are uploaded at once, so the segments are full.
    tiered
        .run("topic configure t --set remote.log.copy.disable=true --unset local.retention.bytes")
        .unwrap();
    tiered.produce(0..records);
    tiered
        .run("topic configure t --unset remote.log.copy.disable --set local.retention.bytes=0")
        .unwrap();
    tiered.await_only_remote(records);
    let downloaded = || tiered.metric("klamm_remote_downloaded_bytes_total") / BLOCK_BYTES;

    read(&tiered, 0);
    tiered.until("the first client has most of the cache", || downloaded() >= 44);
    // Unread blocks are safe from all clients for two seconds.
    std::thread::sleep(Duration::from_secs(3));
    let before = downloaded();
    assert!(before <= CACHE_BLOCKS * 3 / 4 + 4, "{before} blocks were downloaded");

    read(&tiered, records / 2);
    tiered.until("the second client has its share", || downloaded() >= before + 16);
    tiered.assert_reads("--from-beginning", 0..records);
}
