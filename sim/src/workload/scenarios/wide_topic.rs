//! A write and a lookup for more partitions than the store may have files open, and the deletion of
//! their topic. `at-rest` checks the descriptors.

use super::Cluster;
use crate::workload::script::requests::{self, NO_EPOCH};
use crate::workload::script::{Outcome, produce_request, require};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::produce::PartitionProduceData;

const TOPIC: &str = "scenario-wide";
const PARTITIONS: i32 = 200;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    cluster.create_on(&[cluster.entry], TOPIC, PARTITIONS, &[]).await?;
    let leader = cluster.await_leader((TOPIC, PARTITIONS - 1)).await?;
    let mut request = produce_request((TOPIC, 0), -1, &cluster.record(8));
    let first = request.topic_data[0].partition_data.remove(0);
    request.topic_data[0].partition_data = (0..PARTITIONS)
        .map(|index| PartitionProduceData { index: PartitionIndex(index), ..first.clone() })
        .collect();
    let topics = cluster.call_ok(leader, request).await?.responses;
    let written = topics.iter().flat_map(|topic| &topic.partition_responses).count();
    require("the partitions that were written", written, PARTITIONS as usize)?;
    let all = (0..PARTITIONS).map(|index| (TOPIC.to_owned(), index));
    let topics = cluster.call_ok(leader, requests::list_offsets(all, 0, NO_EPOCH)).await?.topics;
    let found = topics.iter().flat_map(|it| &it.partitions).filter(|it| it.offset == Offset::ZERO);
    require(
        "the partitions whose record was found by its time",
        found.count(),
        PARTITIONS as usize,
    )?;
    cluster.delete_topic(TOPIC).await
}
