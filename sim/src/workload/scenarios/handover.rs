//! Producers with acks=1 write through each kind of planned leader change. No fault interferes, so
//! the last leader has every acknowledged record.

use super::{Cluster, POLL, assignment, topic};
use crate::workload::script::{Outcome, Script, both, require, require_ok};
use bytes::Bytes;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::create_topics::CreatableTopic;
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
use std::time::Duration;

const TOPIC: &str = "scenario-handover";
const PARTITION: (&str, i32) = (TOPIC, 0);
/// The pause between two writes of a producer.
const PAUSE: Duration = Duration::from_millis(2);
/// How long the producers write before a change begins.
const LEAD_TIME: Duration = Duration::from_millis(20);

/// The offset and the value of an acknowledged record, and the change during which it was written.
type Acknowledged = (Offset, Bytes, &'static str);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let one = cluster.entry;
    let mut acknowledged = Vec::new();
    let Some(other) = cluster.plan.brokers().find(|node| *node != one) else { return Ok(()) };
    let assignments = vec![assignment(0, &[other, one])];
    cluster
        .create(CreatableTopic { assignments, ..topic(TOPIC, &[("min.insync.replicas", "1")]) })
        .await?;

    let election = async {
        reassign(cluster, &[one, other]).await?;
        elect(cluster).await
    };
    acknowledged.extend(write_during(cluster, (other, 2), "a preferred election", election).await?);
    acknowledged.extend(
        write_during(cluster, (one, 2), "the removal of the leader", reassign(cluster, &[other]))
            .await?,
    );
    acknowledged.extend(
        write_during(cluster, (other, 1), "a move to a new replica", reassign(cluster, &[one]))
            .await?,
    );
    await_state(cluster, (one, 1)).await?;
    reassign(cluster, &[one, other]).await?;
    let shutdown = async {
        cluster.shared().borrow_mut().awaits_restart = true;
        Ok(())
    };
    acknowledged.extend(write_during(cluster, (one, 2), "a controlled shutdown", shutdown).await?);
    while cluster.shared().borrow().awaits_restart {
        cluster.sleep(POLL).await;
    }

    let stored = cluster.eventually(async || read_all(cluster).await).await?;
    if let Some((offset, _, change)) =
        acknowledged.iter().find(|(offset, value, _)| stored.get(offset) != Some(value))
    {
        return Err(format!(
            "a record that was acknowledged with acks=1 was lost in {change} [offset {offset}]"
        ));
    }
    cluster.delete_topic(TOPIC).await
}

/// Waits until `leader` serves the partition with `replicas` replicas, all in sync.
async fn await_state(cluster: &Cluster, (leader, replicas): (u32, usize)) -> Outcome {
    let has_state = async || {
        let state = cluster
            .describe_topic(leader, TOPIC)
            .await?
            .partitions
            .pop()
            .ok_or("the topic has no partition")?;
        let actual =
            (state.leader_id.0.cast_unsigned(), state.replica_nodes.len(), state.isr_nodes.len());
        require(
            "the leader, and the numbers of replicas and in-sync replicas",
            actual,
            (leader, replicas, replicas),
        )?;
        cluster.list_offset(leader, PARTITION, -1).await.map(drop)
    };
    cluster.eventually(has_state).await
}

/// Waits for that state, then makes a change while two producers write until the leader has stepped
/// down.
async fn write_during(
    cluster: &Cluster,
    (leader, replicas): (u32, usize),
    name: &'static str,
    change: impl Future<Output = Outcome>,
) -> Outcome<Vec<Acknowledged>> {
    await_state(cluster, (leader, replicas)).await?;
    let change = async {
        cluster.sleep(LEAD_TIME).await;
        change.await
    };
    let ((first, second), ()) =
        both(both(write(cluster, leader, name, 1), write(cluster, leader, name, 2)), change)
            .await?;
    Ok([first, second].concat())
}

/// Stops after a while in any case, because a new replica need not catch up with constant writes.
async fn write(
    cluster: &Cluster,
    leader: u32,
    change: &'static str,
    producer: u32,
) -> Outcome<Vec<Acknowledged>> {
    let script = cluster.fork();
    let deadline = cluster.now().after(4 * cluster.bounds.slack);
    let mut acknowledged = Vec::new();
    while cluster.now() < deadline {
        let value = Bytes::from(format!("{change} {producer} {}", acknowledged.len()));
        let mut batch = BatchBuilder::new(Compression::None, None);
        batch.push(
            cluster.wall(),
            &Payload { key: None, value: Some(value.clone()), headers: Vec::new() },
        );
        let Ok(offset) = script.produce(leader, PARTITION, 1, &batch.finish(Identity::NONE)).await
        else {
            return Ok(acknowledged);
        };
        acknowledged.push((offset, value, change));
        script.sleep(PAUSE).await;
    }
    Ok(acknowledged)
}

async fn reassign(cluster: &Cluster, nodes: &[u32]) -> Outcome {
    let replicas = Some(nodes.iter().map(|node| BrokerId(node.cast_signed())).collect());
    let partitions = vec![ReassignablePartition { partition_index: PartitionIndex(0), replicas }];
    let topics = vec![ReassignableTopic { name: TOPIC.to_owned(), partitions }];
    let response = cluster
        .call(cluster.entry, AlterPartitionReassignmentsRequest { topics, ..Default::default() })
        .await?;
    require_ok("AlterPartitionReassignments", response.error_code)?;
    response
        .responses
        .iter()
        .flat_map(|it| &it.partitions)
        .try_for_each(|it| require_ok("AlterPartitionReassignments", it.error_code))
}

async fn elect(cluster: &Cluster) -> Outcome {
    let topic_partitions = Some(vec![TopicPartitions {
        topic: TOPIC.to_owned(),
        partitions: vec![PartitionIndex(0)],
    }]);
    let response = cluster
        .call(
            cluster.entry,
            ElectLeadersRequest { election_type: 0, topic_partitions, timeout_ms: 10_000 },
        )
        .await?;
    let codes = response
        .replica_election_results
        .iter()
        .flat_map(|it| &it.partition_result)
        .map(|it| it.error_code);
    // An automatic election may have been quicker.
    codes
        .filter(|code| *code != ErrorCode::ELECTION_NOT_NEEDED)
        .try_for_each(|code| require_ok("ElectLeaders", code))
}

/// The value of each committed record.
async fn read_all(cluster: &Cluster) -> Outcome<SortedMap<Offset, Bytes>> {
    let (leader, _) = cluster.leader(cluster.entry, PARTITION).await?;
    let end = cluster.list_offset(leader, PARTITION, -1).await?;
    let mut from = Offset::ZERO;
    let mut values = SortedMap::new();
    while from < end {
        let (data, batches) = cluster.fetch(leader, Script::fetch_request(PARTITION, from)).await?;
        require_ok("Fetch", data.error_code)?;
        from = batches
            .last()
            .ok_or("a fetch below the high watermark is empty")?
            .header()
            .next_offset();
        for batch in &batches {
            let records: Vec<_> = Records::of(batch, 1 << 24)
                .and_then(Iterator::collect)
                .map_err(|bad| format!("{bad:?}"))?;
            values.extend(
                records
                    .into_iter()
                    .map(|record| (record.offset, record.payload.value.unwrap_or_default())),
            );
        }
    }
    Ok(values)
}
