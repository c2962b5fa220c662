//! A share group that started at the end of a topic gets every record of a partition that is added
//! later.

use super::Cluster;
use crate::workload::script::{Ack, Outcome, ShareMember, require_ok};

const TOPIC: &str = "growing-jobs";
const GROUP: &str = "growing-workers";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(TOPIC, 1, &[]).await?;
    let topic = (TOPIC, cluster.describe_topic(leader, TOPIC).await?.topic_id);
    let mut member = ShareMember::new(cluster.fork(), GROUP, "a".to_owned(), topic).of_partition(1);
    let coordinator = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let is_assigned = async || member.heartbeat(coordinator).await;
    cluster.await_value("the first partition is assigned", true, is_assigned).await?;

    cluster.grow_topic(TOPIC, 2).await?;
    let leader = cluster.await_leader((TOPIC, 1)).await?;
    cluster.produce(leader, (TOPIC, 1), -1, &cluster.record(8)).await?;

    let fetch = async || {
        member.heartbeat(coordinator).await?;
        member.fetch(leader, 1, true).await?
    };
    cluster.await_value("the deliveries from the new partition", vec![(0, 1)], fetch).await?;
    require_ok("ShareAcknowledge", member.acknowledge(&[(0, Ack::Accept)], true).await?)?;
    member.leave(coordinator).await?;
    cluster.eventually(async || cluster.delete_group(coordinator, GROUP).await).await?;
    cluster.delete_topic(TOPIC).await
}
