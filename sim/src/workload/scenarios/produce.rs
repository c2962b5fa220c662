//! Produce: a topic's rules for batches, recompression, and what ListOffsets, DescribeLogDirs and DeleteRecords then say.

use super::Cluster;
use crate::workload::script::{Outcome, Script, batch, produce_request, require};
use klamm_core::error::ErrorCode as E;
use klamm_core::id::{Offset, PartitionIndex};
use klamm_core::time::Timestamp;
use klamm_core::wire::api::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use klamm_core::wire::api::describe_log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};
use klamm_core::wire::batch::Compression;
use klamm_core::wire::record::Identity;

const PARTITION: (&str, i32) = ("scenario-produce", 0);
const MINUTE: i64 = 60_000;
const CONFIGS: [(&str, &str); 4] = [
    ("max.message.bytes", "20000"),
    ("compression.type", "gzip"),
    ("message.timestamp.before.max.ms", "600000"),
    ("message.timestamp.after.max.ms", "300000"),
];

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(PARTITION.0, 1, &CONFIGS).await?;
    let wall = cluster.wall().0;
    let request =
        |minutes, bytes, acks| produce_request(PARTITION, acks, &batch(Timestamp(wall + minutes * MINUTE), bytes).finish(Identity::NONE));
    for (what, request, code) in [
        ("a timestamp that is too old", request(-11, 8, -1), E::INVALID_TIMESTAMP),
        ("a timestamp that is too new", request(6, 8, -1), E::INVALID_TIMESTAMP),
        ("a batch above max.message.bytes", request(0, 20_000, -1), E::MESSAGE_TOO_LARGE),
        ("acks=2", request(0, 8, 2), E::INVALID_REQUIRED_ACKS),
        ("the oldest allowed timestamp", request(-9, 19_000, -1), E::NONE),
        ("the newest allowed timestamp", request(4, 8, -1), E::NONE),
        ("a current timestamp", request(0, 8, -1), E::NONE),
    ] {
        require(what, cluster.try_produce(leader, request).await?.error_code, code)?;
    }
    for other in cluster.plan.brokers().filter(|other| *other != leader).take(2) {
        require(
            "a produce request to another broker",
            cluster.try_produce(other, request(0, 8, 1)).await?.error_code,
            E::NOT_LEADER_OR_FOLLOWER,
        )?;
    }
    let (_, batches) = cluster.fetch(leader, Script::fetch_request(PARTITION, Offset(0))).await?;
    require("the stored codecs", batches.iter().map(|it| it.header().compression()).collect(), vec![Some(Compression::Gzip); 3])?;
    // -3 asks for the record with the largest timestamp.
    for (time, offset) in [(-1, 3), (-2, 0), (-3, 1), (wall - 10 * MINUTE, 0), (wall, 1), (wall + 5 * MINUTE, -1)] {
        require("ListOffsets", cluster.list_offset(leader, PARTITION, time).await?, Offset(offset))?;
    }
    let topics = Some(vec![DescribableLogDirTopic { topic: PARTITION.0.to_owned(), partitions: vec![PartitionIndex(0)] }]);
    let dirs = cluster.call(leader, DescribeLogDirsRequest { topics }).await?.results;
    let sizes = dirs.iter().flat_map(|dir| &dir.topics).flat_map(|topic| &topic.partitions).map(|it| it.partition_size).collect();
    require("the size in DescribeLogDirs", sizes, vec![batches.iter().map(|it| i64::from(it.header().bytes)).sum::<i64>()])?;

    for (offset, expected) in [(4, (E::OFFSET_OUT_OF_RANGE, -1)), (2, (E::NONE, 2)), (1, (E::NONE, 2))] {
        let partitions = vec![DeleteRecordsPartition { partition_index: PartitionIndex(0), offset: Offset(offset) }];
        let request =
            DeleteRecordsRequest { topics: vec![DeleteRecordsTopic { name: PARTITION.0.to_owned(), partitions }], timeout_ms: 10_000 };
        let results = cluster.call(leader, request).await?.topics.into_iter().flat_map(|topic| topic.partitions);
        require("DeleteRecords", results.map(|it| (it.error_code, it.low_watermark.0)).collect(), vec![expected])?;
    }
    require(
        "a fetch of deleted records",
        cluster.fetch(leader, Script::fetch_request(PARTITION, Offset(1))).await?.0.error_code,
        E::OFFSET_OUT_OF_RANGE,
    )
}
