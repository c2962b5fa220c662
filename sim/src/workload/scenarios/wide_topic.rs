//! A write and a lookup for more partitions than the store may have files open, and the deletion of
//! their topic. `at-rest` checks the descriptors.

use super::{Cluster, assignment, topic};
use crate::workload::script::{Outcome, batch, produce_request, require};
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::create_topics::CreatableTopic;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::produce::PartitionProduceData;
use klamm_protocol::wire::record::Identity;

const TOPIC: &str = "scenario-wide";
const PARTITIONS: i32 = 200;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let assignments = (0..PARTITIONS).map(|index| assignment(index, &[cluster.entry])).collect();
    cluster.create(CreatableTopic { assignments, ..topic(TOPIC, &[]) }).await?;
    let leader = cluster.await_leader((TOPIC, PARTITIONS - 1)).await?;
    let mut request =
        produce_request((TOPIC, 0), -1, &batch(cluster.wall(), 8).finish(Identity::NONE));
    let first = request.topic_data[0].partition_data.remove(0);
    request.topic_data[0].partition_data = (0..PARTITIONS)
        .map(|index| PartitionProduceData { index: PartitionIndex(index), ..first.clone() })
        .collect();
    let results = cluster
        .call(leader, request)
        .await?
        .responses
        .into_iter()
        .flat_map(|topic| topic.partition_responses);
    require(
        "the partitions that were written",
        results.filter(|it| it.error_code.is_none()).count(),
        PARTITIONS as usize,
    )?;
    let by_time = |index| ListOffsetsPartition {
        partition_index: PartitionIndex(index),
        timestamp: Timestamp(0),
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic {
        name: TOPIC.to_owned(),
        partitions: (0..PARTITIONS).map(by_time).collect(),
    }];
    let listed = cluster
        .call(leader, ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() })
        .await?
        .topics;
    let found = listed
        .iter()
        .flat_map(|topic| &topic.partitions)
        .filter(|it| it.error_code.is_none() && it.offset == Offset::ZERO);
    require(
        "the partitions whose record was found by its time",
        found.count(),
        PARTITIONS as usize,
    )?;
    cluster.delete_topic(TOPIC).await
}
