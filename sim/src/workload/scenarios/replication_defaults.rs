//! A topic that is created without a replication factor or configs gets the plan's replication
//! factor and `min.insync.replicas`, even if the nodes' configuration sets neither.

use super::Cluster;
use crate::workload::script::{Outcome, requests, require};
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let topics = vec![requests::plain_topic("scenario-defaults", -1, -1)];
    let request = CreateTopicsRequest { topics, timeout_ms: 10_000, validate_only: true };
    let created = cluster.call_ok(cluster.entry, request).await?.topics.pop().unwrap_or_default();
    require("the replication factor", created.replication_factor, cluster.plan.replication)?;
    let mut configs = created.configs.into_iter().flatten();
    let min_isr = configs.find(|it| it.name == "min.insync.replicas").and_then(|it| it.value);
    require("min.insync.replicas", min_isr, Some(cluster.plan.min_isr.to_string()))
}
