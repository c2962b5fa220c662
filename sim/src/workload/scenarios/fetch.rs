//! How long a fetch waits, and the size of the session cache (KIP-227).

use super::Cluster;
use crate::workload::script::{Outcome, Script, both, require};
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::fetch::FetchRequest;
use std::time::Duration;

const PARTITION: (&str, i32) = ("scenario-fetch", 0);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(PARTITION.0, 1, &[]).await?;
    let producer = cluster.fork();
    let record = cluster.record(100);
    let wait = 4 * cluster.bounds.slack;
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
    let ((_, batches), _) =
        both(cluster.fetch(leader, FetchRequest { max_wait_ms, ..at(1) }), delayed).await?;
    require("batches of a fetch that waited for an append", batches.len(), 1)?;
    cluster.took("a fetch that waited for an append", since, wait / 4, cluster.bounds.request)?;

    // The specification lets a broker decline any session. A consumer's new session never evicts
    // one that was just used.
    let slots = cluster.plan.fetch_sessions;
    let mut opened = 0;
    for _ in 0..slots.map_or(1, |slots| slots + 2) {
        opened += u32::from(
            cluster.call(leader, FetchRequest { session_epoch: 0, ..at(2) }).await?.session_id != 0,
        );
    }
    match slots {
        Some(slots) => require(
            "the sessions fit into max.incremental.fetch.session.cache.slots",
            opened <= slots,
            true,
        ),
        None => require("the sessions that were opened", opened, 1),
    }
}
