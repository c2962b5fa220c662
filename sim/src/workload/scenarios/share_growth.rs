//! A share group that started at the end of a topic gets every record of a partition that is added
//! later.

use super::Cluster;
use crate::workload::script::{Ack, Outcome, ShareMember, batch, require, require_ok};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::record::Identity;

const TOPIC: &str = "growing-jobs";
const GROUP: &str = "growing-workers";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(TOPIC, 1, &[]).await?;
    let topic = (TOPIC, cluster.describe_topic(leader, TOPIC).await?.topic_id);
    let mut member = ShareMember::new(cluster.fork(), GROUP, "a".to_owned(), topic).of_partition(1);
    let coordinator = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    cluster
        .eventually(async || {
            require("the first partition is assigned", member.heartbeat(coordinator).await?, true)
        })
        .await?;

    let topics =
        vec![CreatePartitionsTopic { name: TOPIC.to_owned(), count: 2, assignments: None }];
    let grown = cluster
        .call(
            cluster.entry,
            CreatePartitionsRequest { topics, timeout_ms: 10_000, validate_only: false },
        )
        .await?;
    grown.results.iter().try_for_each(|it| require_ok("CreatePartitions", it.error_code))?;
    let leader = cluster.await_leader((TOPIC, 1)).await?;
    cluster
        .produce(leader, (TOPIC, 1), -1, &batch(cluster.wall(), 8).finish(Identity::NONE))
        .await?;

    let fetch = async || {
        member.heartbeat(coordinator).await?;
        require(
            "the deliveries from the new partition",
            member.fetch(leader, 1, true).await??,
            vec![(0, 1)],
        )
    };
    cluster.eventually(fetch).await?;
    require_ok("ShareAcknowledge", member.acknowledge(&[(0, Ack::Accept)], true).await?)?;
    member.leave(coordinator).await?;
    let delete = async || {
        let deleted = cluster
            .call(coordinator, DeleteGroupsRequest { groups_names: vec![GROUP.to_owned()] })
            .await?;
        deleted.results.iter().try_for_each(|it| require_ok("DeleteGroups", it.error_code))
    };
    cluster.eventually(delete).await?;
    cluster.delete_topic(TOPIC).await
}
