//! A topic is tiered after it was compacted. A fetch at any offset gets the next record from the
//! bucket.

use super::{Cluster, POLL};
use crate::workload::script::requests::{self, NO_EPOCH};
use crate::workload::script::{Outcome, Script, batch_of, require};
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

/// The reference model allows gaps in topics with this suffix.
const TOPIC: &str = "scenario-tiered-compacted";
const EARLIEST_LOCAL: i64 = -4;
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
        ("internal.segment.bytes", "2000"),
    ];
    let leader = cluster.create_topic(TOPIC, 1, &cleaning).await?;
    // Each record fills a segment, and a block of the smallest cache.
    for (key, _) in RECORDS {
        let batch = batch_of(cluster.wall(), Some(key.into()), vec![b'v'; 1_200].into());
        cluster.produce(leader, (TOPIC, 0), -1, &batch.finish(Identity::NONE)).await?;
    }
    let reads_all = async || {
        for (offset, (_, kept)) in (0..).zip(RECORDS) {
            let request = FetchRequest {
                max_wait_ms: 1_000,
                ..Script::fetch_request((TOPIC, 0), Offset(offset))
            };
            let first = cluster.first_offset(leader, request).await?;
            require(&format!("the first record from offset {offset}"), first, Some(Offset(kept)))?;
        }
        Ok(())
    };
    within_limit(cluster, &reads_all).await?;

    for (key, value) in [
        ("cleanup.policy", "delete"),
        ("local.retention.bytes", "0"),
        ("remote.storage.enable", "true"),
    ] {
        cluster.configure_topic(cluster.entry, TOPIC, key, value).await?;
    }
    let is_uploaded = async || {
        let request = requests::list_offsets([(TOPIC.to_owned(), 0)], EARLIEST_LOCAL, NO_EPOCH);
        let listed = requests::first_listed(cluster.call_with_version(leader, 8, request).await?)?;
        require("the local start", listed.offset, Offset(RECORDS.len() as i64))
    };
    within_limit(cluster, &is_uploaded).await?;
    within_limit(cluster, &reads_all).await?;
    cluster.delete_topic(TOPIC).await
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
