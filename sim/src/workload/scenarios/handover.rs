//! Producers with acks=1 write through each kind of planned leader change. No fault interferes, so
//! the last leader has every acknowledged record.

use super::{Cluster, ONE_IN_SYNC, broker_ids};
use crate::workload::script::{Outcome, batch_of, both, requests, require, require_ok};
use bytes::Bytes;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::record::Identity;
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
    cluster.create_on(&[other, one], TOPIC, 1, ONE_IN_SYNC).await?;

    let election = async {
        reassign(cluster, &[one, other]).await?;
        elect(cluster).await
    };
    acknowledged.extend(write_during(cluster, (other, 2), "a preferred election", election).await?);
    for (state, name, target) in [
        ((one, 2), "the removal of the leader", other),
        ((other, 1), "a move to a new replica", one),
    ] {
        acknowledged
            .extend(write_during(cluster, state, name, reassign(cluster, &[target])).await?);
    }
    await_state(cluster, (one, 1)).await?;
    reassign(cluster, &[one, other]).await?;
    let shutdown = async {
        cluster.shared().borrow_mut().awaits_restart = true;
        Ok(())
    };
    acknowledged.extend(write_during(cluster, (one, 2), "a controlled shutdown", shutdown).await?);
    cluster.await_restart().await;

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
        let mut partitions = cluster.describe_topic(leader, TOPIC).await?.partitions;
        let state = partitions.pop().ok_or("the topic has no partition")?;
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
        let batch = batch_of(cluster.wall(), None, value.clone()).finish(Identity::NONE);
        let Ok(offset) = script.produce(leader, PARTITION, 1, &batch).await else { break };
        acknowledged.push((offset, value, change));
        script.sleep(PAUSE).await;
    }
    Ok(acknowledged)
}

async fn reassign(cluster: &Cluster, nodes: &[u32]) -> Outcome {
    let request = requests::reassign(PARTITION, Some(broker_ids(nodes)), 60_000);
    cluster.call_ok(cluster.entry, request).await.map(drop)
}

async fn elect(cluster: &Cluster) -> Outcome {
    let request = requests::elect_preferred(Some(PARTITION), 10_000);
    match cluster.call_for_error(cluster.entry, request).await? {
        // An automatic election may have been quicker.
        ErrorCode::ELECTION_NOT_NEEDED => Ok(()),
        code => require_ok("ElectLeaders", code),
    }
}

/// The value of each committed record.
async fn read_all(cluster: &Cluster) -> Outcome<SortedMap<Offset, Bytes>> {
    let (leader, _) = cluster.leader(cluster.entry, PARTITION).await?;
    let end = cluster.list_offset(leader, PARTITION, -1).await?;
    let records = cluster.read(leader, PARTITION, Offset::ZERO..end).await?.into_iter();
    Ok(records.map(|it| (it.offset, it.payload.value.unwrap_or_default())).collect())
}
