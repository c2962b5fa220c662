//! A topic that is created without a replication factor or configs gets the plan's replication
//! factor and `min.insync.replicas`, even if the nodes' configuration sets neither.

use super::{Cluster, topic};
use crate::workload::script::{Outcome, require, require_ok};
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let request = CreateTopicsRequest {
        topics: vec![topic("scenario-defaults", &[])],
        timeout_ms: 10_000,
        validate_only: true,
    };
    let created = cluster.call(cluster.entry, request).await?.topics.pop().unwrap_or_default();
    require_ok("CreateTopics", created.error_code)?;
    require("the replication factor", created.replication_factor, cluster.plan.replication)?;
    let min_isr = created
        .configs
        .into_iter()
        .flatten()
        .find(|it| it.name == "min.insync.replicas")
        .and_then(|it| it.value);
    require("min.insync.replicas", min_isr, Some(cluster.plan.min_isr.to_string()))
}
