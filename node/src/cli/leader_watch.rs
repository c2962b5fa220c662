//! Names the partitions that a producer or consumer is waiting for. The clients themselves retry
//! silently.

use super::ask::address;
use klamm_net::client::admin::{Admin, NoResponse};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(2500);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Warns once about each problem, until the command ends.
pub(super) fn spawn(like: &Admin, topics: Vec<String>, partition: Option<i32>) {
    let mut admin = Admin::new(like.bootstrap().to_vec())
        .with_connector(like.connector().clone())
        .within(TIMEOUT);
    tokio::spawn(async move {
        let mut reported = Vec::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let problems = match admin.metadata(Some(&topics)).await {
                Ok(metadata) => problems(&mut admin, &metadata, partition).await,
                // A broker rejects a login or a certificate that it had accepted before.
                Err(why) if why.downcast_ref().is_some_and(NoResponse::has_rejection) => {
                    vec![format!("{why:#}")]
                }
                // The client may still reach the leaders.
                Err(_) => continue,
            };
            problems
                .iter()
                .filter(|it| !reported.contains(*it))
                .for_each(|it| eprintln!("klamm: warning: {it}; retrying"));
            reported = problems;
        }
    });
}

async fn problems(
    admin: &mut Admin,
    metadata: &MetadataResponse,
    only: Option<i32>,
) -> Vec<String> {
    let mut by_leader: SortedMap<BrokerId, Vec<String>> = SortedMap::new();
    for topic in &metadata.topics {
        for partition in topic
            .partitions
            .iter()
            .filter(|it| only.is_none_or(|only| only == it.partition_index.0))
        {
            let name = format!(
                "{}-{}",
                topic.name.as_deref().unwrap_or_default().escape_debug(),
                partition.partition_index
            );
            by_leader.entry(partition.leader_id).or_default().push(name);
        }
    }
    let mut problems = Vec::new();
    for (leader, names) in by_leader {
        let names = if names.len() > 1 {
            format!("{} and {} more", names[0], names.len() - 1)
        } else {
            names.concat()
        };
        match metadata.brokers.iter().find(|broker| broker.node_id == leader).map(address) {
            None => problems.push(format!("{names}: no leader")),
            Some(at) if admin.call_at(&at, super::program::request(), 3).await.is_err() => {
                problems.push(format!(
                    "{names}: cannot reach leader broker {leader} at {at}; check it and its \
                     `advertised.listeners`"
                ));
            }
            Some(_) => {}
        }
    }
    problems
}
