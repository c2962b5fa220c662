//! A share group's delivery counts after a closed session, releases and an expired lock, and a
//! reset of its offsets.

use super::Cluster;
use crate::workload::script::{Ack, Delivery, Outcome, ShareMember, batch, require, require_ok};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::wire::record::{Identity, Payload};
use std::time::Duration;

const TOPIC: &str = "jobs";
const GROUP: &str = "workers";
const LOCK: Duration = Duration::from_secs(15);
const CONFIGS: [(&str, &str); 2] =
    [("share.auto.offset.reset", "earliest"), ("share.record.lock.duration.ms", "15000")];

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(TOPIC, 1, &[]).await?;
    let mut records = batch(cluster.wall(), 8);
    for _ in 1..8 {
        records.push(cluster.wall(), &Payload { key: None, value: None, headers: Vec::new() });
    }
    cluster.produce(leader, (TOPIC, 0), -1, &records.finish(Identity::NONE)).await?;
    let topic = (TOPIC, cluster.describe_topic(leader, TOPIC).await?.topic_id);
    let [mut a, mut b] =
        ["a", "b"].map(|id| ShareMember::new(cluster.fork(), GROUP, id.to_owned(), topic));
    let coordinator = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    cluster
        .eventually(async || cluster.require_group_configs(leader, GROUP, &CONFIGS).await)
        .await?;
    // The first share group creates `__share_group_state`, and waits for its coordinator.
    let deadline = cluster.now().after(LOCK);
    while !a.heartbeat(coordinator).await? {
        require("the partition is assigned in time", cluster.now() < deadline, true)?;
        cluster.sleep(super::POLL).await;
    }

    expect(cluster, &mut a, (leader, 2), &[(0, 1), (1, 1)]).await?;
    expect(cluster, &mut b, (leader, 2), &[(2, 1), (3, 1)]).await?;
    expect(cluster, &mut a, (leader, 2), &[(4, 1), (5, 1)]).await?;
    require(
        "accepting another member's record",
        a.acknowledge(&[(2, Ack::Accept)], true).await?,
        ErrorCode::INVALID_RECORD_STATE,
    )?;
    expect(cluster, &mut b, (leader, 8), &[(0, 2), (1, 2), (4, 2), (5, 2), (6, 1), (7, 1)]).await?;
    let acks: Vec<_> = (0..8)
        .map(|offset| (offset, if offset < 2 { Ack::Release } else { Ack::Accept }))
        .collect();
    require_ok("ShareAcknowledge", b.acknowledge(&acks, false).await?)?;

    // Offset 0 makes its consumer fail. It must not use up the deliveries of offset 1.
    for deliveries in [&[(0, 3), (1, 3)][..], &[(0, 4)], &[(0, 5)]] {
        expect(cluster, &mut b, (leader, 8), deliveries).await?;
        let acks: Vec<_> = deliveries.iter().map(|(offset, _)| (*offset, Ack::Release)).collect();
        require_ok("ShareAcknowledge", b.acknowledge(&acks, false).await?)?;
    }
    expire_lock(cluster, &mut b, &mut a, (coordinator, leader)).await?;
    // The expiry is stored in the background. If the reset fenced that write, the leader would drop
    // the lock before the acknowledgement.
    cluster.sleep(cluster.bounds.slack).await;
    a.leave(coordinator).await?;
    reset(cluster, coordinator, 6).await?;
    require(
        "an acknowledgement from before the reset",
        a.acknowledge(&[(1, Ack::Accept)], false).await?,
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
    )?;
    expect(cluster, &mut a, (leader, 8), &[(6, 1), (7, 1)]).await?;
    require_ok(
        "ShareAcknowledge",
        a.acknowledge(&[(6, Ack::Reject), (7, Ack::Accept)], true).await?,
    )?;
    require("the start offset and the lag", a.progress(coordinator).await?, (8, 0))?;
    recreate(cluster, &mut a, (coordinator, leader)).await?;
    cluster.delete_topic(TOPIC).await
}

/// `holder` acquires offset 1 and lets its lock expire, after which `other` gets the record.
async fn expire_lock(
    cluster: &Cluster,
    holder: &mut ShareMember,
    other: &mut ShareMember,
    (coordinator, leader): (u32, u32),
) -> Outcome {
    let since = cluster.now();
    expect(cluster, holder, (leader, 8), &[(1, 4)]).await?;
    require("the start offset and the lag", holder.progress(coordinator).await?, (1, 1))?;
    cluster.sleep(LOCK / 2).await;
    let mut deliveries = Vec::new();
    while deliveries.is_empty() && cluster.now().since(since) < 2 * LOCK {
        deliveries = other.fetch(leader, 8, true).await??;
    }
    cluster.took("the expiry of a lock", since, LOCK, 2 * cluster.bounds.slack)?;
    require("the delivery after the expiry", deliveries, vec![(1, 5)])
}

/// A group is deleted and created again, with the same state epoch, while a former member holds a
/// lock.
async fn recreate(
    cluster: &Cluster,
    member: &mut ShareMember,
    (coordinator, leader): (u32, u32),
) -> Outcome {
    cluster.delete_group(coordinator, GROUP).await?;
    reset(cluster, coordinator, 7).await?;
    expect(cluster, member, (leader, 8), &[(7, 1)]).await?;
    cluster.delete_group(coordinator, GROUP).await?;
    reset(cluster, coordinator, 2).await?;
    require(
        "an acknowledgement in a deleted group",
        member.acknowledge(&[(7, Ack::Accept)], true).await?,
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
    )?;
    require("the start offset and the lag", member.progress(coordinator).await?, (2, 6))?;
    cluster.delete_group(coordinator, GROUP).await
}

/// Requires that the next fetch with any records, of at most `records`, has these.
async fn expect(
    cluster: &Cluster,
    member: &mut ShareMember,
    (leader, records): (u32, i32),
    expected: &[Delivery],
) -> Outcome {
    let fetch = async || {
        Some(member.fetch(leader, records, true).await??)
            .filter(|it| !it.is_empty())
            .ok_or("no records".to_owned())
    };
    require("the offsets and delivery counts", &cluster.eventually(fetch).await?[..], expected)
}

async fn reset(cluster: &Cluster, coordinator: u32, start: i64) -> Outcome {
    let partitions = vec![AlterShareGroupOffsetsRequestPartition {
        partition_index: PartitionIndex(0),
        start_offset: Offset(start),
    }];
    let topics =
        vec![AlterShareGroupOffsetsRequestTopic { topic_name: TOPIC.to_owned(), partitions }];
    let request = AlterShareGroupOffsetsRequest { group_id: GROUP.to_owned(), topics };
    cluster.call_ok(coordinator, request).await.map(drop)
}
