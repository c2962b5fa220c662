//! Requests from nodes with outdated epochs or from another cluster. Each must be rejected, and the
//! `causes` check detects any effect.

use super::Cluster;
use crate::plan::CLUSTER;
use crate::workload::canary;
use crate::workload::script::{Outcome, require};
use crate::world::actor::first_error;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionId};
use klamm_protocol::wire::api::allocate_producer_ids::AllocateProducerIdsRequest;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use klamm_protocol::wire::api::{
    alter_partition, begin_quorum_epoch, describe_quorum, end_quorum_epoch, vote,
};

const METADATA: &str = "__cluster_metadata";
/// The first version of Fetch that has the follower's broker epoch.
const REPLICA_FETCH: i16 = 15;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    // A single node has no controller listener, and a secured one needs a node's login.
    if cluster.plan.nodes == 1 || cluster.plan.security.is_some() {
        return Ok(());
    }
    stale_broker(cluster).await?;
    let topics = vec![describe_quorum::TopicData {
        topic_name: METADATA.to_owned(),
        partitions: vec![Default::default()],
    }];
    let described = cluster
        .call_controller(cluster.controller, describe_quorum::DescribeQuorumRequest { topics })
        .await?;
    let quorum =
        described.topics.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
    let members = quorum.current_voters.iter().chain(&quorum.observers);
    let missing: Vec<u32> = cluster
        .plan
        .nodes()
        .filter(|node| !members.clone().any(|it| it.replica_id.0 == node.cast_signed()))
        .collect();
    require(
        "the leader and the missing nodes in DescribeQuorum",
        (quorum.leader_id.0, missing),
        (cluster.controller.cast_signed(), Vec::new()),
    )?;
    for voter in &quorum.current_voters {
        stale_voter(cluster, voter.replica_id.0.cast_unsigned(), quorum.leader_epoch).await?;
    }
    Ok(())
}

async fn stale_broker(cluster: &Cluster) -> Outcome {
    let topic = cluster.image.topic(canary::TOPIC).ok_or("the canaries' topic does not exist")?;
    let (index, partition) = topic.partitions.first_key_value().expect("a topic has partitions");
    let node = cluster.controller;
    let broker_id = partition.leader.ok_or("the canaries' topic has no leader")?;

    let broker_epoch = epoch_of(cluster, broker_id) - 1;
    let heartbeat = BrokerHeartbeatRequest {
        broker_id,
        broker_epoch,
        want_shut_down: true,
        ..Default::default()
    };
    require(
        "a stale BrokerHeartbeat",
        cluster.call_controller(node, heartbeat).await?.error_code,
        E::STALE_BROKER_EPOCH,
    )?;
    let allocate = AllocateProducerIdsRequest { broker_id, broker_epoch };
    require(
        "a stale AllocateProducerIds",
        cluster.call_controller(node, allocate).await?.error_code,
        E::STALE_BROKER_EPOCH,
    )?;

    let id = PartitionId { topic: topic.id, index: *index };
    if let Some(follower) = partition.isr.iter().copied().find(|id| *id != broker_id) {
        stale_fetch(cluster, id, broker_id, follower).await?;
    }
    invalid_isr_changes(cluster, id, broker_id).await
}

fn epoch_of(cluster: &Cluster, broker: BrokerId) -> i64 {
    cluster.image.brokers()[&broker].epoch
}

/// Fetches from the leader `broker_id` with the follower's previous broker epoch.
async fn stale_fetch(
    cluster: &Cluster,
    id: PartitionId,
    broker_id: BrokerId,
    follower: BrokerId,
) -> Outcome {
    let topics = vec![FetchTopic {
        topic_id: id.topic,
        partitions: vec![FetchPartition { partition: id.index, ..Default::default() }],
        ..Default::default()
    }];
    let replica_state =
        ReplicaState { replica_id: follower, replica_epoch: epoch_of(cluster, follower) - 1 };
    let request = FetchRequest { replica_state, topics, ..Default::default() };
    let response =
        cluster.call_with_version(broker_id.0.cast_unsigned(), REPLICA_FETCH, request).await?;
    let code = first_error(REPLICA_FETCH, &response.into());
    require("a Fetch with an old broker epoch", code, E::NOT_LEADER_OR_FOLLOWER)
}

/// Sends `AlterPartition` requests that each differ from a valid one of the leader `broker_id`.
async fn invalid_isr_changes(cluster: &Cluster, id: PartitionId, broker_id: BrokerId) -> Outcome {
    let partition = cluster.image.partition(id).expect("the partition exists");
    let member = |broker_id, age| alter_partition::BrokerState {
        broker_id,
        broker_epoch: epoch_of(cluster, broker_id) - age,
    };
    let shrink = alter_partition::PartitionData {
        partition_index: id.index,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        new_isr_with_epochs: vec![member(broker_id, 0)],
        ..Default::default()
    };
    let changed = |change: &dyn Fn(&mut alter_partition::PartitionData)| {
        let mut data = shrink.clone();
        change(&mut data);
        data
    };
    let leader = member(broker_id, 0);
    let with_isr = |isr| changed(&|it| it.new_isr_with_epochs = Vec::clone(&isr));
    let mut cases = vec![
        (member(broker_id, 1), shrink.clone(), E::STALE_BROKER_EPOCH),
        (leader.clone(), changed(&|it| it.leader_epoch.0 -= 1), E::FENCED_LEADER_EPOCH),
        (leader.clone(), changed(&|it| it.partition_epoch -= 1), E::INVALID_UPDATE_VERSION),
        (leader.clone(), with_isr(vec![leader.clone(); 2]), E::INVALID_REQUEST),
    ];
    if let Some(follower) = partition.isr.iter().copied().find(|id| *id != broker_id) {
        cases.extend([
            (member(follower, 0), shrink.clone(), E::INVALID_REQUEST),
            (leader.clone(), with_isr(vec![member(follower, 0)]), E::INVALID_REQUEST),
            (leader.clone(), with_isr(vec![leader, member(follower, 1)]), E::INELIGIBLE_REPLICA),
        ]);
    }
    for (sender, data, code) in cases {
        let topics =
            vec![alter_partition::TopicData { topic_id: id.topic, partitions: vec![data] }];
        let request = alter_partition::AlterPartitionRequest {
            broker_id: sender.broker_id,
            broker_epoch: sender.broker_epoch,
            topics,
        };
        let response = cluster.call_controller(cluster.controller, request).await?;
        require("an invalid AlterPartition", first_error(3, &response.into()), code)?;
    }
    Ok(())
}

async fn stale_voter(cluster: &Cluster, node: u32, epoch: LeaderEpoch) -> Outcome {
    let rival = BrokerId(if node == 1 { 2 } else { 1 });
    for (what, cluster_id, replica_epoch, pre_vote, code) in [
        (
            "a vote request of another cluster",
            "another",
            epoch.0 + 1,
            false,
            E::INCONSISTENT_CLUSTER_ID,
        ),
        ("a pre-vote while the leader is alive", CLUSTER, epoch.0, true, E::NONE),
        ("a pre-vote of an earlier epoch", CLUSTER, epoch.0 - 1, true, E::FENCED_LEADER_EPOCH),
    ] {
        let data = vote::PartitionData {
            replica_epoch: LeaderEpoch(replica_epoch),
            replica_id: rival,
            last_offset_epoch: LeaderEpoch(replica_epoch - i32::from(!pre_vote)),
            last_offset: Offset(i64::MAX / 2),
            pre_vote,
            ..Default::default()
        };
        let topics =
            vec![vote::TopicData { topic_name: METADATA.to_owned(), partitions: vec![data] }];
        let cluster_id = Some(cluster_id.to_owned());
        let request = vote::VoteRequest { cluster_id, topics, ..Default::default() };
        let response = cluster.call_controller(node, request).await?;
        let result = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let actual =
            result.map_or((response.error_code, false), |it| (it.error_code, it.vote_granted));
        require(what, actual, (code, false))?;
    }
    stale_leader(cluster, node, epoch, rival).await
}

/// Announces the beginning and the end of the epoch before `epoch`.
async fn stale_leader(
    cluster: &Cluster,
    node: u32,
    epoch: LeaderEpoch,
    rival: BrokerId,
) -> Outcome {
    let stale = LeaderEpoch(epoch.0 - 1);

    let partitions = vec![begin_quorum_epoch::PartitionData {
        leader_id: rival,
        leader_epoch: stale,
        ..Default::default()
    }];
    let topics =
        vec![begin_quorum_epoch::TopicData { topic_name: METADATA.to_owned(), partitions }];
    let request = begin_quorum_epoch::BeginQuorumEpochRequest { topics, ..Default::default() };
    let topics = cluster.call_controller(node, request).await?.topics;
    let results =
        topics.iter().flat_map(|it| &it.partitions).map(|it| (it.error_code, it.leader_epoch));
    require("a stale BeginQuorumEpoch", results.collect(), vec![(E::FENCED_LEADER_EPOCH, epoch)])?;

    let partitions = vec![end_quorum_epoch::PartitionData {
        leader_id: BrokerId(cluster.controller.cast_signed()),
        leader_epoch: stale,
        ..Default::default()
    }];
    let topics = vec![end_quorum_epoch::TopicData { topic_name: METADATA.to_owned(), partitions }];
    let request = end_quorum_epoch::EndQuorumEpochRequest { topics, ..Default::default() };
    let topics = cluster.call_controller(node, request).await?.topics;
    let results =
        topics.iter().flat_map(|it| &it.partitions).map(|it| (it.error_code, it.leader_epoch));
    require("a stale EndQuorumEpoch", results.collect(), vec![(E::FENCED_LEADER_EPOCH, epoch)])
}
