//! Who leads, as the cluster itself tells it. Decides nothing.

use super::choose::Known;
use crate::run::cluster::Cluster;
use anyhow::{Context as _, Result};
use klamm_net::client::admin::Admin;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, PartitionData, PartitionResult, TopicData,
};
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often to look whether a cluster is whole.
const LOOK: Duration = Duration::from_millis(100);

/// Who leads most partitions of the workload, and who the metadata quorum, as far as a node
/// answers.
pub(super) async fn known(cluster: &Cluster) -> Known {
    let mut admin = Admin::new(cluster.bootstrap());
    Known { leader: leader(&mut admin).await, controller: controller(&mut admin).await }
}

async fn leader(admin: &mut Admin) -> Option<u32> {
    let metadata = admin.metadata(None).await.ok()?;
    let mut leads: BTreeMap<u32, usize> = BTreeMap::new();
    for part in metadata
        .topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .flat_map(|topic| &topic.partitions)
    {
        if let Ok(leader) = u32::try_from(part.leader_id.0) {
            *leads.entry(leader).or_default() += 1;
        }
    }
    leads.into_iter().max_by_key(|(_, count)| *count).map(|(leader, _)| leader)
}

async fn controller(admin: &mut Admin) -> Option<u32> {
    u32::try_from(quorum(admin).await.ok()?.leader_id.0).ok().filter(|leader| *leader > 0)
}

/// The metadata quorum, with its voters and observers.
pub(super) async fn quorum(admin: &mut Admin) -> Result<PartitionResult> {
    let partitions = vec![PartitionData { partition_index: PartitionIndex(0) }];
    let topics = vec![TopicData { topic_name: "__cluster_metadata".to_owned(), partitions }];
    let answer = admin.call(DescribeQuorumRequest { topics }, 2).await?;
    let part = answer.topics.into_iter().flat_map(|topic| topic.partitions).next();
    part.with_context(|| format!("DescribeQuorum returned no quorum: {}", answer.error_code.name()))
}

/// Waits until every node knows of every other as a broker: before, topics cannot have all their
/// replicas.
pub(in crate::run) async fn assembled(cluster: &Cluster) {
    let mut admin = Admin::new(cluster.bootstrap());
    let has_all = |metadata: MetadataResponse| metadata.brokers.len() == cluster.ids().len();
    poll_until!(Wait::every(LOOK), admin.metadata(Some(&[])).await.is_ok_and(has_all), |it| it);
}
