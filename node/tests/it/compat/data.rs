//! Data folders that a release left behind when it was killed. `cluster.txt` lists what its clients
//! saw just before.

use super::cluster::{Cluster, NODES};
use super::{eventually, path, recorded};
use crate::clients::produce;
use crate::process::Site;
use crate::security::klamm;
use anyhow::{Result, anyhow};
use bytes::Bytes;
use klamm_client::consumer::{self, Consumer, Isolation, Reset};
use klamm_client::io::Common;
use klamm_net::client::Client;
use klamm_net::client::admin::Admin;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::offset_fetch::OffsetFetchRequest;
use klamm_protocol::wire::record::Record;
use klamm_protocol::{Request, Response};
use klamm_sys::clock::Clock;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

const TOPIC_RESOURCE: i8 = 2;
/// Set for the topic, or for the whole cluster.
const DYNAMIC_SOURCES: [i8; 2] = [1, 3];

#[tokio::test(flavor = "multi_thread")]
async fn format_version_1_opens_whole() {
    assert_opens_whole("0.1.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn format_version_2_opens_whole() {
    assert_opens_whole("format-2").await;
}

#[test]
fn format_version_3_opens_whole() {
    let site = Site::new("format-3", recorded("format-3/server.properties"));
    site.write("client.properties", recorded("format-3/client.properties"));
    site.run(Command::new("tar").arg("-xzf").arg(path("format-3/data.tar.gz")))
        .expect("tar extracts the fixture");
    let mut node = site.serve();
    let address = node.address();
    let list =
        |kind| klamm(&site, &format!("{kind} list -b {address} -F client.properties"), "").unwrap();
    assert_eq!(["user", "acl", "quota"].map(list).concat(), recorded("format-3/listings.txt"));
}

/// Kafka 4.3.1 wrote it and was killed, and klamm took it over.
#[test]
fn format_version_4_opens_whole() {
    assert_serves_kafkas_data("format-4", "streams.version=1");
}

/// Its segments lack the records that are in the journals.
#[tokio::test(flavor = "multi_thread")]
async fn format_version_5_opens_whole() {
    assert_opens_whole("format-5").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn format_version_6_opens_whole() {
    assert_opens_whole("format-6").await;
}

#[test]
fn format_version_7_opens_whole() {
    assert_bucket_opens_whole("format-7");
}

#[test]
fn the_bucket_of_format_version_10_opens_whole() {
    assert_bucket_opens_whole("format-10");
}

#[test]
fn format_version_11_opens_whole() {
    assert_bucket_opens_whole("format-11");
}

/// First the node serves its bucket, and then a new cluster is restored from the bucket alone.
fn assert_bucket_opens_whole(fixture: &str) {
    for is_restored in [false, true] {
        let site = Site::new(&format!("{fixture}-bucket"), "");
        let url = format!("file://{}", site.path("bucket").display());
        site.write(
            "server.properties",
            format!("{}remote.log.storage.url={url}", recorded("format-7/server.properties")),
        );
        site.run(Command::new("tar").arg("-xzf").arg(path(&format!("{fixture}/data.tar.gz"))))
            .expect("tar extracts the fixture");
        if is_restored {
            std::fs::remove_dir_all(site.path("data")).expect("the fixture has it");
            site.format().expect("the folder is empty");
        }
        let mut node = site.serve();
        let address = node.address();
        let run = |line: &str| {
            klamm(&site, &format!("{line} -b {address}"), "").expect("the command succeeds")
        };
        if is_restored {
            run("restore server.properties");
        }
        assert_eq!(
            run("consume orders --from-beginning --read-committed -e -f json"),
            recorded(&format!("{fixture}/records.txt"))
        );
        let group = run("group describe readers");
        assert!(
            group.lines().any(|line| line.split_whitespace().take(3).eq(["orders", "0", "50"])),
            "{group}"
        );
    }
}

/// Its provisional manifest ends before the local log starts. The uploaded records count as deleted
/// only under the URL with which tiering was enabled.
#[test]
fn format_version_8_opens_whole() {
    for is_moved in [false, true] {
        let site = Site::new("format-8", recorded("format-8/server.properties"));
        if is_moved {
            site.write(
                "server.properties",
                recorded("format-8/server.properties")
                    .replace("/proc/self/cwd/bucket", &site.path("bucket").to_string_lossy()),
            );
        }
        site.run(Command::new("tar").arg("-xzf").arg(path("format-8/data.tar.gz")))
            .expect("tar extracts the fixture");
        let mut node = site.serve();
        let address = node.address();
        let consume = |range: &str| {
            klamm(&site, &format!("consume orders {range} -f %o=%v -b {address}"), "")
        };
        let records = |offsets: std::ops::Range<i64>| {
            Ok(offsets.map(|offset| format!("{offset}=record-{offset:030}\n")).collect())
        };
        if is_moved {
            assert_eq!(consume("--from-beginning -n 18"), records(0..18));
            assert!(consume("--from 18 -e").unwrap_err().contains("offset 18 is invalid or lost"));
        }
        assert_eq!(
            consume(if is_moved { "--from 1900 -e" } else { "--from-beginning -e" }),
            records(1900..2000)
        );
    }
}

/// Its registrations carry settings, and its checkpoints the high watermark of the metadata log.
#[tokio::test(flavor = "multi_thread")]
async fn format_version_9_opens_whole() {
    assert_opens_whole("format-9").await;
}

/// Its journals have their new names.
#[tokio::test(flavor = "multi_thread")]
async fn format_version_10_opens_whole() {
    assert_opens_whole("format-10").await;
}

/// It records its version, and its state files have headers.
#[tokio::test(flavor = "multi_thread")]
async fn format_version_12_opens_whole() {
    assert_opens_whole("format-12").await;
}

/// The segments lack the records that are in the journals, as after a power loss.
#[tokio::test(flavor = "multi_thread")]
async fn cleaning_up_temporary_files_deletes_no_record() {
    let mut cluster = Cluster::unpack("format-10");
    cluster.find(". -name *.tmp -delete");
    cluster.start().await;
    assert_contents(
        &cluster,
        &recorded("format-10/cluster.txt").lines().map(str::to_owned).collect(),
    )
    .await;

    let guards =
        |cluster: &Cluster| cluster.find(". -type d -name .kafka_cleanshutdown").lines().count();
    assert_eq!(guards(&cluster), 3, "an older release could start without the journal");
    cluster.stop_last();
    assert_eq!(guards(&cluster), 3, "an older release could misread the state files");
}

#[test]
fn a_directory_of_kafka_3_9_is_taken_over() {
    assert_serves_kafkas_data("kafka-3.9", "last written by Apache Kafka");
}

fn assert_serves_kafkas_data(fixture: &str, reported: &str) {
    let keep = "log.retention.ms=-1\noffsets.retention.minutes=100000000";
    let site = Site::new(
        fixture,
        format!("node.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs=data\n{keep}"),
    );
    site.run(Command::new("tar").arg("-xzf").arg(path(&format!("{fixture}/data.tar.gz"))))
        .expect("tar extracts the fixture");
    assert!(site.run(&mut site.command("check")).expect("nothing is refused").contains(reported));
    let terminal = Site::new(&format!("{fixture}-terminal"), "");
    // The second start follows a crash.
    for _ in 0..2 {
        let mut node = site.serve();
        let address = node.address();
        let offsets = |line: &str| {
            klamm(&terminal, &format!("consume {line} -f %o -b {address}"), "")
                .expect("it reads")
                .replace('\n', " ")
        };
        // The last record follows an open transaction, which has timed out.
        assert_eq!(offsets("txn --from-beginning --read-committed -n 5"), "0 4 8 12 17 ");
        assert_eq!(
            offsets("txn --from-beginning -e --read-uncommitted"),
            "0 2 4 6 8 10 12 14 16 17 "
        );
        assert_eq!(offsets("compacted --from-beginning -e"), "7 8 9 10 11 ");
        assert_eq!(offsets("plain -p 0 --from-beginning -e").split_whitespace().count(), 28);
        let group = klamm(&terminal, &format!("group describe txn-group -b {address}"), "")
            .expect("the group exists");
        assert!(
            group.lines().any(|line| line.split_whitespace().take(3).eq(["plain", "0", "6"])),
            "{group}"
        );
    }
}

async fn assert_opens_whole(release: &str) {
    let mut expected: BTreeSet<String> =
        recorded(&format!("{release}/cluster.txt")).lines().map(str::to_owned).collect();
    let mut cluster = Cluster::unpack(release);
    cluster.start().await;
    assert_contents(&cluster, &expected).await;

    // The old logs take appends, and survive a crash of the current build.
    let part = TopicPartition::new("compressed", 0);
    let before = records(&cluster, &part).await.len();
    produce(&cluster.broker(1), &part.topic, &["appended".to_owned()]).await;
    let appended = records(&cluster, &part).await.split_off(before);
    assert!(matches!(&appended[..], [line] if line.contains(" appended")), "{appended:?}");
    expected.extend(appended);
    cluster.kill();
    cluster.start().await;
    assert_contents(&cluster, &expected).await;
}

async fn assert_contents(cluster: &Cluster, expected: &BTreeSet<String>) {
    // Coordinators may still be loading their groups.
    eventually(async || {
        let found = contents(cluster).await?;
        if found == *expected {
            Ok(())
        } else {
            Err(anyhow!("missing: {:#?}\nunexpected: {:#?}", expected - &found, &found - expected))
        }
    })
    .await;
    // Re-replication would hide a replica that was misread.
    for line in cluster.output().lines() {
        assert!(!line.contains("ERROR") && !line.contains("corrupt"), "{line}");
    }
}

/// The cluster's contents, in the format of `describe` in `jepsen/system/checks/fixture.py`.
async fn contents(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let (mut admin, mut lines) = (cluster.admin(1), BTreeSet::new());
    for topic in admin.metadata(None).await?.topics.into_iter().filter(|topic| !topic.is_internal) {
        let name = topic.name.expect("a name");
        lines.extend(configs(&mut admin, &name).await?);
        for partition in topic.partitions {
            let part = TopicPartition::new(name.as_str(), partition.partition_index.0);
            let replicas: Vec<_> = partition.replica_nodes.iter().map(|node| node.0).collect();
            lines.insert(format!("partition {part} {replicas:?}"));
            lines.extend(records(cluster, &part).await);
        }
    }
    for node in NODES {
        lines.extend(groups(&mut cluster.admin(node)).await?);
    }
    Ok(lines)
}

async fn configs(admin: &mut Admin, topic: &str) -> Result<Vec<String>> {
    let resource = DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: topic.to_owned(),
        configuration_keys: None,
    };
    let request =
        DescribeConfigsRequest { resources: vec![resource], ..DescribeConfigsRequest::default() };
    let Response::DescribeConfigs(response) =
        admin.send(Request::DescribeConfigs(request), 4).await?
    else {
        panic!("wrong response type")
    };
    let entries = response.results.into_iter().flat_map(|result| result.configs);
    let dynamic = entries.filter(|entry| DYNAMIC_SOURCES.contains(&entry.config_source));
    Ok(dynamic
        .map(|entry| format!("config {topic} {}={}", entry.name, entry.value.unwrap_or_default()))
        .collect())
}

async fn groups(admin: &mut Admin) -> Result<Vec<String>> {
    let request = Request::ListGroups(ListGroupsRequest::default());
    let Response::ListGroups(listed) = admin.send(request, 5).await? else {
        panic!("wrong response type")
    };
    let mut lines = Vec::new();
    for group in listed.groups {
        lines.push(format!("group {} {}", group.group_id, group.group_type));
        let request = OffsetFetchRequest {
            group_id: group.group_id.clone(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        let Response::OffsetFetch(offsets) = admin.send(Request::OffsetFetch(request), 7).await?
        else {
            panic!("wrong response type")
        };
        for topic in offsets.topics {
            for partition in topic.partitions {
                lines.push(format!(
                    "offset {} {}-{} {}",
                    group.group_id,
                    topic.name,
                    partition.partition_index,
                    partition.committed_offset
                ));
            }
        }
    }
    Ok(lines)
}

/// Reads a partition that is not empty from its log start offset to its last stable offset.
async fn records(cluster: &Cluster, part: &TopicPartition) -> Vec<String> {
    let defaults = consumer::Config::new(Common::new(vec![cluster.broker(1)]));
    let config = consumer::Config {
        reset: Reset::Earliest,
        isolation: Isolation::ReadCommitted,
        ..defaults
    };
    let mut client = Client::new(Consumer::new(config, 1), Clock::new(), "test");
    client.tell(consumer::Command::Assign { parts: [part.clone()].into() });
    let mut read: Vec<Record> = Vec::new();
    let mut waits = 0;
    client.tell(consumer::Command::Poll { max_records: 1000 });
    // A poll does not return for markers and aborted records, but the position passes them.
    while client
        .machine()
        .high_watermark(part)
        .is_none_or(|high| client.machine().positions().any(|(_, position)| position < Some(high)))
    {
        waits += 1;
        assert!(waits < 600, "{part} is not read to its end");
        let Ok(event) = tokio::time::timeout(Duration::from_millis(100), client.event()).await
        else {
            continue;
        };
        let consumer::Event::Records { records } = event else {
            panic!("reading {part}: {event:?}")
        };
        read.extend(records.into_iter().flat_map(|(_, records)| records));
        client.tell(consumer::Command::Poll { max_records: 1000 });
    }
    read.iter().map(|record| record_line(part, record)).collect()
}

fn record_line(part: &TopicPartition, Record { offset, timestamp, payload }: &Record) -> String {
    let text = |bytes: Option<&Bytes>| {
        bytes.map_or("null".to_owned(), |bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    let headers: Vec<_> = payload
        .headers
        .iter()
        .map(|header| format!("{}={}", text(Some(&header.name)), text(header.value.as_ref())))
        .collect();
    format!(
        "record {part} {offset} {} {} {} {}",
        timestamp.0,
        text(payload.key.as_ref()),
        text(payload.value.as_ref()),
        headers.join(",")
    )
}
