//! A partition with one replica: no response depends on how long the broker's disk takes.

use super::Cluster;
use crate::workload::script::{Outcome, Script, batch, both, produce_request, requests, require};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

const PARTITION: (&str, i32) = ("scenario-single", 0);
/// The acks of each write, and the age of its record in milliseconds.
const WRITES: [(i16, i64); 5] = [(1, 0), (-1, 30), (1, 10), (0, 10), (1, 20)];

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let node = cluster.entry;
    let brokers = [node];
    let created = cluster.create_on(&brokers, PARTITION.0, 1, &[]);
    let other = cluster.fork();
    both(created, read_at_once(cluster, &other)).await?;
    let wall = cluster.wall().0;
    let record = |age: i64| batch(Timestamp(wall - age), 8).finish(Identity::NONE);
    // Nothing is committed until the controller knows the replica's directory.
    cluster.produce(node, PARTITION, -1, &record(40)).await?;
    for (end, (acks, age)) in (2..).zip(WRITES) {
        let request =
            ProduceRequest { timeout_ms: 0, ..produce_request(PARTITION, acks, &record(age)) };
        if acks == 0 {
            cluster.send(node, request).await?;
        } else {
            cluster.call_ok(node, request).await?;
        }
        // Acknowledged records are visible to other connections too.
        let reader = if acks == 0 { &**cluster } else { &other };
        require(
            "the end offset after a write",
            reader.list_offset(node, PARTITION, -1).await?,
            Offset(end),
        )?;
    }
    for (start, largest) in [(2, 3), (5, 5), (6, -1)] {
        let deleted = cluster.call_ok(node, requests::delete_records(PARTITION, start, 0)).await?;
        let results = deleted.topics.iter().flat_map(|topic| &topic.partitions);
        let starts = results.map(|it| it.low_watermark.0).collect();
        require("DeleteRecords with a timeout of 0", starts, vec![start])?;
        require(
            "the offset of the largest timestamp",
            cluster.list_offset(node, PARTITION, -3).await?,
            Offset(largest),
        )?;
    }
    cluster.delete_topic(PARTITION.0).await
}

/// A broker serves the partition as soon as its metadata lists it as the leader.
async fn read_at_once(cluster: &Cluster, reader: &Script) -> Outcome {
    let deadline = cluster.now().after(8 * cluster.bounds.slack);
    while reader.leader(cluster.entry, PARTITION).await.is_err() && cluster.now() < deadline {
        reader.sleep(Duration::from_millis(2)).await;
    }
    require(
        "the end offset of a new partition",
        reader.list_offset(cluster.entry, PARTITION, -1).await?,
        Offset::ZERO,
    )
}
