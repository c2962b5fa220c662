//! What tiered partitions cost in requests to the store and in local disk space. The tests count,
//! and measure no time.

use super::mock::{Mock, Op};
use super::{EARLIEST_LOCAL, Tiered};
use klamm_config::remote::ID;
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::controller::{Change, Image, Record};
use klamm_protocol::wire::records::metadata::ConfigRecord;
use serde_json::json;

/// Creates tiered topics of one partition, and waits until each has its manifest. Returns their
/// names.
fn create(tiered: &Tiered, mock: &Mock, prefix: &str, count: usize) -> String {
    let names = Vec::from_iter((0..count).map(|number| format!("{prefix}-{number}"))).join(" ");
    tiered
        .run(&format!("topic create {names} -P 1 -c remote.storage.enable=true"))
        .expect("they are new");
    tiered.until("each has its manifest", || mock.objects("/manifests/") >= count);
    names
}

#[test]
fn creating_trimming_and_deleting_partitions_takes_a_constant_number_of_requests_for_each() {
    const PARTITIONS: usize = 100;
    let mock = Mock::start();
    let tiered = mock.node("tiered-linear", "");
    let assert_cost = |what: &str, requests_max: usize| {
        let mut calls = std::mem::take(&mut mock.state().calls);
        calls.retain(|call| call.key.contains("/topics/") && !call.key.ends_with("/topics/"));
        let bytes: usize = calls.iter().map(|call| call.body.len()).sum();
        assert!(
            calls.len() <= requests_max * PARTITIONS && bytes <= 1_000 * PARTITIONS,
            "{what}: {} requests, {bytes} bytes",
            calls.len()
        );
    };
    tiered.run(&format!("topic create t -P {PARTITIONS} -c remote.storage.enable=true")).unwrap();
    tiered.until("each has its manifest", || mock.objects("/manifests/") >= PARTITIONS);
    assert_cost("creating", 8);

    tiered.feed("produce t --partitioner round-robin", &"record\n".repeat(PARTITIONS)).unwrap();
    tiered.until("each has uploaded", || {
        mock.calls(Op::Put, "/manifests/") >= PARTITIONS && mock.objects("/segments/") >= PARTITIONS
    });
    assert_cost("uploading", 8);

    tiered.run("topic trim t --before latest").unwrap();
    tiered.until("the segments are deleted", || mock.objects("/segments/") == 0);
    assert_cost("trimming", 8);

    tiered.run("topic delete t").unwrap();
    tiered.until("the manifests are deleted", || mock.objects("/topics/") == 0);
    assert_cost("deleting", 1);
}

/// A change of the cluster's defaults makes each broker configure all topics again. No client can
/// count that.
#[test]
fn the_number_of_a_new_tiered_topic_is_no_change_of_the_defaults() {
    let mut image = Image::default();
    let mut set = |name: &str, value: &str| {
        let (resource_type, name, value) =
            (ResourceKind::Broker.wire(), name.to_owned(), Some(value.to_owned()));
        image
            .replay(&Record::Config(ConfigRecord {
                resource_type,
                resource_name: String::new(),
                name,
                value,
            }))
            .unwrap()
    };
    assert!(matches!(["1", "2"].map(|number| set(ID, number)), [_, Change::Other]));
    assert!(matches!(
        ["1", "2"].map(|time| set("log.retention.ms", time)),
        [_, Change::Configured { .. }]
    ));
}

#[test]
fn one_round_deletes_the_folders_of_all_deleted_topics() {
    let mock = Mock::start();
    let tiered = mock.node("tiered-purge", "");
    let names = create(&tiered, &mock, "gone", 130);
    mock.state().calls.clear();
    tiered.run(&format!("topic delete {names}")).unwrap();
    tiered.until("their objects are deleted", || mock.objects("/topics/") == 0);
    // A round begins with a listing, once in each task interval.
    let calls = mock.state().calls.clone();
    let rounds = calls.split(|call| call.op == Op::List && call.key.ends_with("/topics/"));
    let rounds =
        rounds.filter(|round| round.iter().any(|call| call.is(Op::Delete, "/topics/"))).count();
    assert!(rounds <= 3, "{rounds} rounds");
}

#[test]
fn folders_that_the_store_keeps_listing_block_no_deletion_and_cost_no_requests() {
    let mock = Mock::start();
    mock.state().keeps_folders = true;
    let tiered = mock.node("tiered-lingering", "");
    for prefix in ["first", "later"] {
        let names = create(&tiered, &mock, prefix, 40);
        tiered.run(&format!("topic delete {names}")).unwrap();
        tiered.until("their objects are deleted", || mock.objects("/topics/") == 0);
    }
    let is_round = |key: &str| key.ends_with("/topics/");
    tiered.until("five rounds in a row list no topic's folder", || {
        mock.state()
            .calls
            .iter()
            .rev()
            .filter(|call| call.is(Op::List, "/topics/"))
            .take(5)
            .all(|call| is_round(&call.key))
    });
}

#[test]
fn a_quiet_partition_stops_listing_its_segments() {
    let mock = Mock::start();
    let tiered = mock.tiered("tiered-quiet", "remote.log.orphan.check.interval.ms=20\n");
    let listings = Vec::from_iter((0..20).map(|offset| {
        tiered.produce(offset..offset + 1);
        tiered.await_only_remote(offset + 1);
        mock.calls(Op::List, "/segments/")
    }));
    assert_eq!(
        listings[10], listings[19],
        "a listing grows with the partition's age: {listings:?}"
    );
}

#[test]
fn a_record_from_the_future_keeps_no_uploaded_segment_on_the_disk() {
    let tiered = Tiered::start("tiered-future");
    tiered
        .run(
            "topic configure t --unset local.retention.bytes --set local.retention.ms=100 --set \
             segment.ms=100",
        )
        .unwrap();
    let written = std::fs::metadata(tiered.site.path("server.properties"))
        .and_then(|file| file.modified())
        .unwrap();
    let ahead = written.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() + 50 * 60_000;
    tiered
        .feed(
            "produce t -f json",
            &format!("{}\n", json!({ "value": "ahead", "timestamp": ahead })),
        )
        .unwrap();
    tiered.until("it leaves the disk", || tiered.offset(EARLIEST_LOCAL) == Some(1));
    assert_eq!(tiered.run("consume t --from-beginning -e").unwrap(), "ahead\n");
}
