//! Tiered storage with a wrong or full bucket, with gaps in a log, and with greedy clients.

use super::{EARLIEST, EARLIEST_LOCAL, FIRST_TIME, LAST_TIERED, Tiered, block_on, count_files};
use crate::node::ask;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::{Request, Response};
use rustix::process::Signal;
use std::path::{Path, PathBuf};

/// The only entry of a folder, besides the bucket's marker.
fn only_folder(dir: &Path) -> PathBuf {
    let mut entries =
        std::fs::read_dir(dir).expect("it exists").flatten().map(|entry| entry.path());
    entries.find(|path| path.is_dir()).expect("it has a folder")
}

#[test]
fn a_topic_that_was_tiered_later_uploads_nothing_to_a_wrong_bucket() {
    let mut tiered = Tiered::start("tiered-wrong-bucket");
    tiered
        .run(
            "topic configure t --set remote.storage.enable=false --set \
             remote.log.delete.on.disable=true",
        )
        .unwrap();
    tiered.run("topic configure t --set remote.storage.enable=true").unwrap();
    tiered.produce(0..20);
    tiered.await_only_remote(20);

    let right = std::fs::read_to_string(tiered.site.path("server.properties")).unwrap();
    std::fs::create_dir(tiered.site.path("bucket-with-typo")).unwrap();
    tiered.site.write("server.properties", format!("{}-with-typo\n", right.trim_end()));
    tiered.crash_and_restart();
    tiered.produce(20..40);
    tiered
        .until("the mistake is logged", || tiered.node.output().contains("names the right bucket"));
    // The crash may have interrupted the deletion of the uploaded segments.
    assert!(matches!(
        [EARLIEST, EARLIEST_LOCAL].map(|time| tiered.offset(time)),
        [Some(0), Some(1..=20)]
    ));

    tiered.site.write("server.properties", right);
    tiered.crash_and_restart();
    tiered.await_only_remote(40);
    tiered.assert_reads("--from-beginning", 0..40);
}

#[test]
fn a_search_by_timestamp_in_a_missing_bucket_ends_at_the_timeout_of_its_request() {
    let mut tiered = Tiered::start("tiered-search-timeout");
    let settings = std::fs::read_to_string(tiered.site.path("server.properties")).unwrap();
    tiered.site.write(
        "server.properties",
        format!("{settings}remote.list.offsets.request.timeout.ms=3600000\n"),
    );
    tiered.crash_and_restart();
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    std::fs::rename(tiered.site.path("bucket"), tiered.site.path("unmounted")).unwrap();
    assert_eq!(tiered.offset_within(FIRST_TIME + 5_000, 50), Err(ErrorCode::REQUEST_TIMED_OUT));
}

#[test]
fn a_metadata_repair_keeps_the_objects_of_dropped_topics_and_the_other_topics_work() {
    let mut tiered = Tiered::start("tiered-rollback");
    tiered.run("topic create plain -P 1").unwrap();
    tiered.run("topic create lost -P 1 -c remote.storage.enable=true").unwrap();
    tiered.feed("produce lost", "record\n").unwrap();
    tiered.until("it is uploaded", || tiered.objects("/segments/") == 1);
    let topics = only_folder(&tiered.site.path("bucket")).join("topics");
    let mut all = std::fs::read_dir(&topics).unwrap().map(|entry| entry.unwrap().path());
    let lost = all.find(|folder| count_files(folder, "/segments/") == 1).unwrap();
    // Each restart raises the leader epochs.
    for round in 0..2 {
        tiered.crash_and_restart();
        tiered.produce(round..round + 1);
        tiered.feed("produce plain", "before\n").unwrap();
    }
    tiered.await_only_remote(2);
    tiered.await_generations();
    let mut kept = 0;
    tiered.while_stopped(Signal::TERM, |site| {
        // A crash before the commit leaves a second copy of the segment.
        kept = count_files(&lost, "/segments/");
        let segment = "data/__cluster_metadata-0/00000000000000000000.log";
        let mut bytes = std::fs::read(site.path(segment)).unwrap();
        let at = bytes.windows(4).position(|name| name == b"lost").unwrap();
        bytes[at] ^= 1;
        site.write(segment, bytes);
        site.run(site.command("repair").args(["--apply", "__cluster_metadata-0"])).unwrap();
    });

    tiered.until("the rolled-back cluster takes the bucket over", || {
        tiered.run("cluster take-over-bucket").is_ok()
    });
    tiered.produce(2..4);
    tiered.feed("produce plain", "after\n").unwrap();
    tiered.await_only_remote(4);
    tiered.crash_and_restart();
    tiered.assert_reads("--from-beginning", 0..4);
    assert_eq!(
        tiered.run("consume plain --from-beginning -e -f %v").unwrap(),
        "before\nbefore\nafter\n"
    );

    // It gets the number that the lost topic had.
    tiered.run("topic create next -P 1 -c remote.storage.enable=true").unwrap();
    let folders = || std::fs::read_dir(&topics).unwrap().count();
    tiered.until("it has its folder", || folders() == 3);
    for topic in ["next", "t"] {
        tiered.run(&format!("topic delete {topic}")).unwrap();
    }
    tiered.until("the folders of both are deleted", || folders() <= 1);
    assert!(kept > 0);
    assert_eq!([count_files(&lost, "/segments/"), tiered.objects("/segments/")], [kept; 2]);
}

#[test]
fn retention_continues_while_segments_cannot_be_written() {
    let tiered = Tiered::start("tiered-full-bucket");
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    let segments =
        only_folder(&only_folder(&tiered.site.path("bucket")).join("topics")).join("0/segments");
    std::fs::remove_dir_all(&segments).unwrap();
    std::fs::write(&segments, "").unwrap();
    tiered.produce(20..40);
    tiered.until("uploads fail", || tiered.metric("klamm_remote_failing_partitions") == 1);

    tiered.run("topic configure t --set retention.ms=100").unwrap();
    tiered.until("the records expire", || tiered.offset(EARLIEST) == Some(40));
}

#[test]
fn a_share_group_reads_across_a_gap_in_the_bucket() {
    let tiered = Tiered::start("tiered-gap");
    let compact = "--set remote.storage.enable=false --set remote.log.delete.on.disable=true \
                   --set cleanup.policy=compact";
    tiered
        .run(&format!(
            "topic configure t {compact} --set segment.ms=1 --set min.cleanable.dirty.ratio=0"
        ))
        .unwrap();
    for records in ["a:first\n", &"b:replaced\n".repeat(3_000), "b:second\n", "c:third\n"] {
        tiered.feed("produce t -k :", records).unwrap();
    }
    let expected = "first\nsecond\nthird\n";
    tiered.until("the log is compacted", || {
        tiered.run("consume t --from-beginning -e -f %v").is_ok_and(|all| all == expected)
    });
    tiered
        .run("topic configure t --set cleanup.policy=delete --set remote.storage.enable=true")
        .unwrap();
    tiered.await_only_remote(3_003);
    assert_eq!(tiered.offset(LAST_TIERED), Some(3_002));

    tiered.run("group config g --set share.auto.offset.reset=earliest").unwrap();
    assert_eq!(tiered.run("consume t --group g --protocol share -n 3 -f %v").unwrap(), expected);
}

#[test]
fn a_fetch_downloads_no_more_than_its_response_can_take() {
    let tiered = Tiered::start("tiered-greedy");
    tiered
        .run("topic create wide -P 8 -c remote.storage.enable=true -c local.retention.bytes=0")
        .unwrap();
    tiered.feed("produce wide --partitioner round-robin", &"record\n".repeat(8)).unwrap();
    let is_remote =
        |index| !tiered.site.path(&format!("data/wide-{index}/00000000000000000000.log")).exists();
    tiered.until("all are only in the bucket", || {
        tiered.objects("/segments/") == 8 && (0..8).all(is_remote)
    });

    let fetch = |max_wait_ms| -> Vec<PartitionData> {
        let partition = |index| FetchPartition {
            partition: PartitionIndex(index),
            partition_max_bytes: 1_000,
            ..Default::default()
        };
        let topics = vec![FetchTopic {
            topic: "wide".to_owned(),
            partitions: (0..8).map(partition).collect(),
            ..Default::default()
        }];
        let request = FetchRequest {
            replica_id: BrokerId(-1),
            max_wait_ms,
            min_bytes: 1,
            max_bytes: 100,
            topics,
            ..Default::default()
        };
        let request = Request::Fetch(FetchRequest { isolation_level: 1, ..request });
        let Response::Fetch(mut response) = block_on(ask(&tiered.address, 12, request)) else {
            panic!("wrong response type")
        };
        response.responses.remove(0).partitions
    };
    // The lag monitor relies on the absent list.
    assert!(
        fetch(0)
            .iter()
            .all(|data| data.error_code.is_none() && data.aborted_transactions.is_none())
    );
    let is_read = |data: &PartitionData| data.aborted_transactions.is_some();
    assert_eq!(
        fetch(30_000).iter().map(is_read).collect::<Vec<_>>(),
        [true, false, false, false, false, false, false, false]
    );
    assert!(
        tiered.metric("klamm_remote_downloaded_bytes_total") * 4
            < tiered.metric("klamm_remote_size_bytes")
    );
}
