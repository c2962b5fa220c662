//! Committed offsets of a group without members: what is stored with them, invalid commits, and the deletion of their topic.

use super::Cluster;
use crate::workload::script::{Outcome, require, require_ok};
use klamm_core::error::ErrorCode as E;
use klamm_core::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_core::wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use klamm_core::wire::api::offset_delete::{OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use klamm_core::wire::api::offset_fetch::OffsetFetchRequest;

const GROUP: &str = "scenario-offsets";
const TOPIC: &str = "scenario-committed";
/// `offset.metadata.max.bytes`
const METADATA_MAX: usize = 4096;

/// A partition index, its offset and leader epoch, and the length of its metadata.
type Committed = (i32, i64, i32, usize);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    cluster.create_topic(TOPIC, 3, &[]).await?;
    let node = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    cluster.eventually(async || cluster.leader(node, (TOPIC, 0)).await).await?;
    for generation in [0, 1] {
        let code = cluster.commit(node, GROUP, ("member", generation), TOPIC, 1).await?;
        require("a member's commit to a group that does not exist", code, E::ILLEGAL_GENERATION)?;
    }
    require("the offsets of a group that does not exist", fetch_all(cluster, node).await?, Vec::new())?;

    let (first, second) = ((0, 10, 3, METADATA_MAX), (1, 0, -1, 0));
    let codes = commit(cluster, node, &[first, second, (2, 12, 0, METADATA_MAX + 1), (3, 13, 0, 0)]).await?;
    require("a partly invalid commit", codes, vec![E::NONE, E::NONE, E::OFFSET_METADATA_TOO_LARGE, E::UNKNOWN_TOPIC_OR_PARTITION])?;
    require("all offsets of a group", fetch_all(cluster, node).await?, vec![first, second])?;

    let rewound = (0, 4, 2, 1);
    require("a commit of a lower offset", commit(cluster, node, &[rewound]).await?, vec![E::NONE])?;
    let partitions = [1, 2, 3].map(|index| OffsetDeleteRequestPartition { partition_index: PartitionIndex(index) }).to_vec();
    let topics = vec![OffsetDeleteRequestTopic { name: TOPIC.to_owned(), partitions }];
    let deleted = cluster.call(node, OffsetDeleteRequest { group_id: GROUP.to_owned(), topics }).await?.topics;
    let codes = deleted.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code).collect();
    require("OffsetDelete", codes, vec![E::NONE, E::NONE, E::UNKNOWN_TOPIC_OR_PARTITION])?;
    require("all offsets after OffsetDelete", fetch_all(cluster, node).await?, vec![rewound])?;

    cluster.delete_topic(TOPIC).await?;
    cluster.eventually(async || require("the offsets of a deleted topic", fetch_all(cluster, node).await?, Vec::new())).await
}

async fn commit(cluster: &Cluster, node: u32, offsets: &[Committed]) -> Outcome<Vec<E>> {
    let partition = |&(index, offset, epoch, metadata): &Committed| OffsetCommitRequestPartition {
        partition_index: PartitionIndex(index),
        committed_offset: Offset(offset),
        committed_leader_epoch: LeaderEpoch(epoch),
        committed_metadata: Some("m".repeat(metadata)),
    };
    let topic =
        OffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions: offsets.iter().map(partition).collect(), ..Default::default() };
    let request =
        OffsetCommitRequest { group_id: GROUP.to_owned(), generation_id_or_member_epoch: -1, topics: vec![topic], ..Default::default() };
    Ok(cluster.call(node, request).await?.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code).collect())
}

async fn fetch_all(cluster: &Cluster, node: u32) -> Outcome<Vec<Committed>> {
    let response = cluster.call(node, OffsetFetchRequest { group_id: GROUP.to_owned(), topics: None, ..Default::default() }).await?;
    require_ok("OffsetFetch", response.error_code)?;
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    Ok(partitions
        .map(|it| (it.partition_index.0, it.committed_offset.0, it.committed_leader_epoch.0, it.metadata.unwrap_or_default().len()))
        .collect())
}
