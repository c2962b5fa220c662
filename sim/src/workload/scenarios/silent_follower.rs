//! Large writes wait for a follower that has just stopped responding. They must not delay a write
//! that needs only their leader.

use super::{Cluster, ONE_IN_SYNC};
use crate::workload::script::{Outcome, both, produce_request};
use std::time::Duration;

const TOPIC: &str = "scenario-silent";
/// Two such requests exceed the request memory of a node on the madsim tier.
const BYTES: usize = 110_000;

/// Creates the topic while the follower still responds.
pub(super) async fn set_up(cluster: &Cluster) -> Outcome {
    let Some(follower) = cluster.silent else { return Ok(()) };
    cluster.create_on(&[cluster.entry, follower], TOPIC, 1, ONE_IN_SYNC).await?;
    cluster.await_leader((TOPIC, 0)).await.map(drop)
}

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let large = cluster.record(BYTES);
    // The `response-time` check verifies their timeouts.
    let waits = async || {
        cluster.fork().try_produce(cluster.entry, produce_request((TOPIC, 0), -1, &large)).await
    };
    let unrelated = async {
        cluster.sleep(cluster.bounds.request).await;
        let since = cluster.now();
        cluster.produce(cluster.entry, (TOPIC, 0), 1, &large).await?;
        cluster.took("a write with acks=1", since, Duration::ZERO, cluster.bounds.request)
    };
    both(both(waits(), waits()), unrelated).await.map(drop)
}
