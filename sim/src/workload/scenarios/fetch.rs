//! Fetch: its waiting time and size limits, wrong offsets and epochs, and incremental sessions (KIP-227).

use super::Cluster;
use crate::workload::script::{Outcome, Script, batch, both, require};
use klamm_core::error::ErrorCode as E;
use klamm_core::id::{LeaderEpoch, Offset};
use klamm_core::wire::api::fetch::{FetchRequest, FetchResponse};
use klamm_core::wire::record::Identity;
use std::time::Duration;

const PARTITION: (&str, i32) = ("scenario-fetch", 0);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(PARTITION.0, 1, &[]).await?;
    let (producer, record) = (cluster.fork(), batch(cluster.wall(), 100).finish(Identity::NONE));
    let (wait, size) = (4 * cluster.bounds.slack, record.header().bytes.cast_signed());
    let max_wait_ms = i32::try_from(wait.as_millis()).expect("a few seconds");
    let at = |offset| Script::fetch_request(PARTITION, Offset(offset));
    producer.produce(leader, PARTITION, -1, &record).await?;

    let since = cluster.now();
    let (_, batches) = cluster.fetch(leader, FetchRequest { max_wait_ms, ..at(1) }).await?;
    require("batches at the end of the log", batches.len(), 0)?;
    cluster.took("a fetch without data", since, wait, Duration::ZERO)?;

    let since = cluster.now();
    let delayed = async {
        producer.sleep(wait / 4).await;
        producer.produce(leader, PARTITION, -1, &record).await
    };
    let ((_, batches), _) = both(cluster.fetch(leader, FetchRequest { max_wait_ms, ..at(1) }), delayed).await?;
    require("batches of a fetch that waited for an append", batches.len(), 1)?;
    cluster.took("a fetch that waited for an append", since, wait / 4, cluster.bounds.request)?;

    for (max_bytes, partition_max_bytes, count) in [(1, size, 1), (size * 2, 1, 1), (size * 2 - 1, size * 2, 1), (size * 2, size * 2, 2)] {
        let mut request = FetchRequest { max_bytes, ..at(0) };
        request.topics[0].partitions[0].partition_max_bytes = partition_max_bytes;
        require("batches within the size limits", cluster.fetch(leader, request).await?.1.len(), count)?;
    }
    require("a fetch beyond the end", cluster.fetch(leader, at(3)).await?.0.error_code, E::OFFSET_OUT_OF_RANGE)?;
    let (_, epoch) = cluster.leader(leader, PARTITION).await?;
    let mut ahead = at(0);
    ahead.topics[0].partitions[0].current_leader_epoch = LeaderEpoch(epoch.0 + 1);
    require("a fetch with a later leader epoch", cluster.fetch(leader, ahead).await?.0.error_code, E::UNKNOWN_LEADER_EPOCH)?;
    sessions(cluster, leader, async || producer.produce(leader, PARTITION, -1, &record).await.map(drop)).await
}

async fn sessions(cluster: &Cluster, leader: u32, append: impl AsyncFn() -> Outcome) -> Outcome {
    let open = async || {
        Ok::<_, String>(
            cluster.call(leader, FetchRequest { session_epoch: 0, ..Script::fetch_request(PARTITION, Offset(2)) }).await?.session_id,
        )
    };
    let next =
        async |session_id, session_epoch| cluster.call(leader, FetchRequest { session_id, session_epoch, ..Default::default() }).await;
    let summary = |response: FetchResponse| (response.error_code, response.responses.len());
    let id = open().await?;
    if let Some(slots) = cluster.plan.fetch_sessions {
        // A consumer's new session never evicts one that was just used.
        let mut opened = u32::from(id != 0);
        for _ in 0..=slots {
            opened += u32::from(open().await? != 0);
        }
        return require("the sessions fit into max.incremental.fetch.session.cache.slots", opened <= slots, true);
    }
    require("an incremental fetch without changes", summary(next(id, 1).await?), (E::NONE, 0))?;
    append().await?;
    require("an incremental fetch after an append", summary(next(id, 2).await?), (E::NONE, 1))?;
    require("a repeated session epoch", summary(next(id, 2).await?), (E::INVALID_FETCH_SESSION_EPOCH, 0))?;
    next(id, -1).await?;
    require("a closed session", summary(next(id, 3).await?), (E::FETCH_SESSION_ID_NOT_FOUND, 0))
}
