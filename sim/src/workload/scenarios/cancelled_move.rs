//! An operator cancels a reassignment at the worst moment: the only original replica is down, one
//! new replica is in sync, and the other is throttled. No record may be lost.

use super::{Cluster, POLL, assignment, topic};
use crate::workload::script::{Outcome, batch, require};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::create_topics::CreatableTopic;
use klamm_protocol::wire::record::Identity;

const TOPIC: &str = "scenario-moving";
const PARTITION: (&str, i32) = (TOPIC, 0);
const RATE: &str = "follower.replication.throttled.rate";
/// A throttled follower's first fetch gets only one of the two batches.
const BATCH_BYTES: usize = 550_000;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let original = cluster.entry;
    let others: Vec<u32> = cluster.plan.brokers().filter(|node| *node != original).collect();
    let [fast, slow, ..] = others[..] else { return Ok(()) };
    let throttled = format!("0:{slow}");
    let configs =
        [("follower.replication.throttled.replicas", &*throttled), ("min.insync.replicas", "1")];
    let assignments = vec![assignment(0, &[original])];
    cluster.create(CreatableTopic { assignments, ..topic(TOPIC, &configs) }).await?;
    cluster.configure_broker(slow, RATE, Some("1")).await?;
    cluster.await_leader(PARTITION).await?;
    for _ in 0..2 {
        let batch = batch(cluster.wall(), BATCH_BYTES).finish(Identity::NONE);
        cluster.produce(original, PARTITION, -1, &batch).await?;
    }

    let moved = reassign(cluster, fast, Some(&[fast, slow])).await?;
    require("the error of a reassignment", moved, ErrorCode::NONE)?;
    let is_in_sync = async |node: u32| {
        let partitions = cluster.describe_topic(fast, TOPIC).await?.partitions;
        Outcome::Ok(partitions.iter().any(|it| it.isr_nodes.contains(&BrokerId(node as i32))))
    };
    cluster.eventually(async || require("in sync", is_in_sync(fast).await?, true)).await?;
    cluster.shared().borrow_mut().awaits_restart = true;
    let (mut has_left, deadline) = (false, cluster.now().after(cluster.bounds.failover()));
    while cluster.shared().borrow().awaits_restart {
        has_left = has_left || is_in_sync(original).await == Ok(false);
        if has_left || cluster.now() > deadline {
            // This may fail until the original replica is back in sync.
            drop(reassign(cluster, fast, None).await);
        }
        cluster.sleep(POLL).await;
    }

    let end = async || {
        let (leader, _) = cluster.leader(fast, PARTITION).await?;
        require("the end offset", cluster.list_offset(leader, PARTITION, -1).await?, Offset(2))
    };
    cluster.eventually(end).await?;
    cluster.configure_broker(slow, RATE, None).await?;
    cluster.delete_topic(TOPIC).await
}

/// `None` cancels the reassignment.
async fn reassign(cluster: &Cluster, node: u32, to: Option<&[u32]>) -> Outcome<ErrorCode> {
    let replicas = to.map(|nodes| assignment(0, nodes).broker_ids);
    let partitions = vec![ReassignablePartition { partition_index: PartitionIndex(0), replicas }];
    let topics = vec![ReassignableTopic { name: TOPIC.to_owned(), partitions }];
    let request =
        AlterPartitionReassignmentsRequest { timeout_ms: 5_000, topics, ..Default::default() };
    let response = cluster.call(node, request).await?;
    let result = response.responses.iter().flat_map(|topic| &topic.partitions).next();
    Ok(result.map_or(response.error_code, |it| it.error_code))
}
