//! A topic is tiered after it was compacted. A fetch at any offset gets the next record from the
//! bucket.

use super::{Cluster, POLL};
use crate::workload::script::{Outcome, Script, require};
use bytes::Bytes;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::time::Duration;

/// The reference model allows gaps in topics with this suffix.
const TOPIC: &str = "scenario-tiered-compacted";
const EARLIEST_LOCAL: Timestamp = Timestamp(-4);
/// The key at each offset, and the first offset from there on that compaction keeps.
const RECORDS: [(&str, i64); 7] =
    [("a", 0), ("b", 3), ("b", 3), ("b", 3), ("c", 5), ("c", 5), ("d", 6)];
/// The time for the cleaner, or for an upload and the deletion of the local segments.
const LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let cleaning = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
        ("min.compaction.lag.ms", "0"),
    ];
    let leader = cluster
        .create_topic(TOPIC, 1, &[&cleaning[..], &[("internal.segment.bytes", "2000")]].concat())
        .await?;
    // Each record fills a segment, and a block of the smallest cache.
    for (key, _) in RECORDS {
        let mut batch = BatchBuilder::new(Compression::None, None);
        batch.push(
            cluster.wall(),
            &Payload {
                key: Some(Bytes::from(key)),
                value: Some(vec![b'v'; 1_200].into()),
                headers: Vec::new(),
            },
        );
        cluster.produce(leader, (TOPIC, 0), -1, &batch.finish(Identity::NONE)).await?;
    }
    let reads_all = async || {
        for (offset, (_, kept)) in (0..).zip(RECORDS) {
            let request = FetchRequest {
                max_wait_ms: 1_000,
                ..Script::fetch_request((TOPIC, 0), Offset(offset))
            };
            let first = cluster
                .fetch(leader, request)
                .await?
                .1
                .first()
                .map(|batch| batch.header().base_offset.0);
            require(&format!("the first record from offset {offset}"), first, Some(kept))?;
        }
        Ok(())
    };
    within_limit(cluster, &reads_all).await?;

    for (key, value) in [
        ("cleanup.policy", "delete"),
        ("local.retention.bytes", "0"),
        ("remote.storage.enable", "true"),
    ] {
        cluster.configure_topic(cluster.entry, TOPIC, key, value.to_owned()).await?;
    }
    let end = Offset(RECORDS.len() as i64);
    within_limit(cluster, &async || {
        require("the local start", local_start(cluster, leader).await?, Some(end))
    })
    .await?;
    within_limit(cluster, &reads_all).await?;
    cluster.delete_topic(TOPIC).await
}

async fn local_start(cluster: &Cluster, leader: u32) -> Outcome<Option<Offset>> {
    let partitions = vec![ListOffsetsPartition { timestamp: EARLIEST_LOCAL, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
    let response = cluster
        .call_with_version(
            leader,
            8,
            ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() },
        )
        .await?;
    Ok(response
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.offset)
        .next())
}

async fn within_limit(cluster: &Cluster, attempt: &impl AsyncFn() -> Outcome) -> Outcome {
    let deadline = cluster.now().after(LIMIT);
    loop {
        match attempt().await {
            Err(_) if cluster.now() < deadline => cluster.sleep(3 * POLL).await,
            outcome => return outcome,
        }
    }
}
