//! Actions that move leaders and replicas.

use super::{TIMEOUT_MS, entries, learn_placement};
use crate::client::{Client, Outcome, To};
use crate::model::TopicPartition;
use klamm_protocol::ApiKey;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::alter_partition_reassignments::*;
use klamm_protocol::wire::api::alter_replica_log_dirs::*;
use klamm_protocol::wire::api::describe_log_dirs::*;
use klamm_protocol::wire::api::elect_leaders::*;
use klamm_protocol::wire::api::list_partition_reassignments::*;

/// Draws `factor` different brokers, or sometimes an invalid list.
pub(super) fn assignment(client: &Client<'_>, factor: usize) -> Vec<BrokerId> {
    let mut brokers = client.brokers();
    let valid: Vec<_> = (0..factor.clamp(1, brokers.len()))
        .map(|_| brokers.swap_remove(client.draw.below(brokers.len())))
        .collect();
    let invalid = [
        Vec::new(),
        vec![valid[0]; 2],
        vec![BrokerId(-1)],
        [&valid[1..], &[BrokerId(i32::MAX)]].concat(),
    ];
    client.draw.mostly(valid, &invalid)
}

pub(super) async fn elect(client: &mut Client<'_>) -> Outcome {
    let partition = client.partition();
    // An unclean election can lose records if a fault has left a replicated partition without a
    // leader.
    let unclean = i8::from(client.model().replication_factor(&partition.0) == 1);
    elect_leader(client, partition, client.draw.mostly(client.draw.pick(&[0, unclean]), &[2])).await
}

async fn elect_leader(
    client: &mut Client<'_>,
    (topic, index): TopicPartition,
    election_type: i8,
) -> Outcome {
    let topic_partitions = Some(vec![TopicPartitions { topic, partitions: vec![index] }]);
    let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: TIMEOUT_MS };
    client.send(To::Any, request).await?;
    learn_placement(client).await
}

pub(super) async fn reassign(client: &mut Client<'_>) -> Outcome {
    let (draw, (name, partition_index)) = (&client.draw, client.partition());
    let version = client.version(ApiKey::AlterPartitionReassignments);
    // Another replication factor is drawn only where it must be refused.
    let allow_replication_factor_change = version == 0 || draw.chance(50);
    let factor = if allow_replication_factor_change || draw.chance(70) {
        client.model().replication_factor(&name)
    } else {
        1
    };
    let partitions = vec![ReassignablePartition {
        partition_index,
        replicas: draw.mostly(Some(assignment(client, factor)), &[None]),
    }];
    let topics = vec![ReassignableTopic { name: name.clone(), partitions }];
    let listed = ListPartitionReassignmentsTopics {
        name: name.clone(),
        partition_indexes: vec![partition_index],
    };
    let list = ListPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        topics: draw.chance(70).then(|| vec![listed]),
    };
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        allow_replication_factor_change,
        topics,
    };
    client.call(To::Any, version, request).await?;
    let (since, to) = (client.now().at, To::Broker(client.any_broker()));
    while client.call(to.clone(), 0, list.clone()).await?.topics.iter().any(|it| it.name == name) {
        client.back_off(since, "a reassignment is in progress").await?;
    }
    learn_placement(client).await?;
    // Otherwise the controller could move the leader during a later step.
    elect_leader(client, (name, partition_index), 0).await
}

fn describable((topic, index): TopicPartition) -> DescribableLogDirTopic {
    DescribableLogDirTopic { topic, partitions: vec![index] }
}

pub(super) async fn describe_dirs(client: &mut Client<'_>) -> Outcome {
    let topics = client.draw.mostly(
        Some(entries(client, || describable(client.partition()))),
        &[None, None, Some(Vec::new())],
    );
    client.send(To::Any, DescribeLogDirsRequest { topics, ..Default::default() }).await.map(drop)
}

pub(super) async fn move_to_dir(client: &mut Client<'_>) -> Outcome {
    let to = To::Broker(client.any_broker());
    let version = client.newest(ApiKey::DescribeLogDirs);
    let (name, index) = client.partition();
    let describe = DescribeLogDirsRequest {
        topics: Some(vec![describable((name.clone(), index))]),
        ..Default::default()
    };
    let dirs = client.call(to.clone(), version, describe.clone()).await?.results;
    let dir = client.draw.pick(&dirs).log_dir;
    let path = client.draw.mostly(dir.clone(), &[format!("{dir}/{}", client.name("missing"))]);
    let dirs = vec![AlterReplicaLogDir {
        path,
        topics: vec![AlterReplicaLogDirTopic { name: name.clone(), partitions: vec![index] }],
    }];
    client.send(to.clone(), AlterReplicaLogDirsRequest { dirs }).await?;
    client.eventually("a replica is moving to another directory", to, version, describe).await?;
    // Kafka shows the new directory just before the partition switches to it. A lookup waits for
    // the switch.
    client.await_high_watermark(&(name, index)).await
}
