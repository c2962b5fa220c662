//! The replication throttles of a rebalance or a decommission (KIP-73).

use crate::cli::ask::address;
use crate::cli::configs::{self, BROKER, TOPIC};
use crate::client::admin::Admin;
use std::collections::BTreeSet;

/// Topics in one request.
const BATCH: usize = 1000;
/// `ConfigSource`
const DYNAMIC_BROKER: i8 = 2;

/// Whether the first broker has a throttle rate of its own, as all have after an interrupted run. `false` if that cannot be read.
pub(super) async fn is_set(admin: &mut Admin) -> bool {
    let brokers = admin.metadata(Some(&[])).await.map(|metadata| metadata.brokers).unwrap_or_default();
    let Some(broker) = brokers.iter().min_by_key(|it| it.node_id) else { return false };
    let found = configs::describe(admin, Some(&address(broker)), BROKER, &broker.node_id.to_string()).await.unwrap_or_default();
    found.iter().any(|it| it.name.ends_with(".replication.throttled.rate") && it.config_source == DYNAMIC_BROKER)
}

/// An interrupted run may have throttled topics that have finished since, so this covers all.
pub(super) async fn remove(admin: &mut Admin) -> Result<(), String> {
    let topics = admin.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name).collect();
    set(admin, topics, None).await
}

/// Throttles the replicas of `topics` that are not in sync (KIP-73). Without a rate, removes the throttles.
pub(super) async fn set(admin: &mut Admin, topics: BTreeSet<String>, rate: Option<i64>) -> Result<(), String> {
    let changes = |key: &str, value: Option<String>| {
        ["leader", "follower"].map(|side| configs::change(format!("{side}.replication.throttled.{key}"), value.clone()))
    };
    for broker in admin.metadata(Some(&[])).await?.brokers {
        let rates = changes("rate", rate.map(|rate| rate.to_string()));
        configs::alter(admin, Some(&address(&broker)), BROKER, &[broker.node_id.to_string()], &rates).await?;
    }
    for batch in Vec::from_iter(topics).chunks(BATCH) {
        configs::alter(admin, None, TOPIC, batch, &changes("replicas", rate.map(|_| "*".to_owned()))).await?;
    }
    Ok(())
}
