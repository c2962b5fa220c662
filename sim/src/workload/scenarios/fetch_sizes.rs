//! The size limits of a fetch for two partitions, at their exact values (KIP-74), and the size of a
//! log.

use super::{Cluster, ONE_IN_SYNC};
use crate::workload::script::{Outcome, Script, require};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest};

const TOPIC: &str = "scenario-sizes";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    cluster.create_on(&[cluster.entry], TOPIC, 2, ONE_IN_SYNC).await?;
    let record = cluster.record(100);
    let size = record.header().bytes.cast_signed();
    for index in [0, 0, 1, 1] {
        let leader = cluster.await_leader((TOPIC, index)).await?;
        cluster.produce(leader, (TOPIC, index), -1, &record).await?;
    }
    // The offset of the first partition, the limits of the response and of each partition, and the
    // batches that each returns.
    for (offset, max_bytes, partition_max_bytes, expected) in [
        (0, 4 * size, 2 * size, [2, 2]),
        (0, 4 * size - 1, 2 * size, [2, 1]),
        (0, 2 * size, 2 * size, [2, 0]),
        (0, 2 * size, size, [1, 1]),
        (0, 2 * size - 1, size, [1, 0]),
        // Only the first batch of a response may exceed a limit.
        (0, 4 * size, size - 1, [1, 0]),
        (2, 4 * size, size - 1, [0, 1]),
        (2, 1, 1, [0, 1]),
    ] {
        let mut request =
            FetchRequest { max_bytes, ..Script::fetch_request((TOPIC, 0), Offset(offset)) };
        let partitions = &mut request.topics[0].partitions;
        partitions[0].partition_max_bytes = partition_max_bytes;
        partitions.push(FetchPartition {
            partition: PartitionIndex(1),
            fetch_offset: Offset::ZERO,
            ..partitions[0].clone()
        });
        let topics = cluster.call(cluster.entry, request).await?.responses;
        let read = topics.into_iter().flat_map(|topic| topic.partitions);
        let batches =
            read.map(|it| it.records.map_or(0, |records| records.len()) / size as usize).collect();
        require(
            &format!("batches of {size} bytes within {max_bytes} and {partition_max_bytes}"),
            batches,
            expected.to_vec(),
        )?;
    }
    let topics = Some(vec![DescribableLogDirTopic {
        topic: TOPIC.to_owned(),
        partitions: vec![PartitionIndex(0)],
    }]);
    let request = DescribeLogDirsRequest { topics, ..Default::default() };
    let dirs = cluster.call(cluster.entry, request).await?.results;
    let partitions = dirs.iter().flat_map(|dir| &dir.topics).flat_map(|topic| &topic.partitions);
    let sizes = partitions.map(|it| it.partition_size).collect();
    require("the size in DescribeLogDirs", sizes, vec![2 * i64::from(size)])
}
