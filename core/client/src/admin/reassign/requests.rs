//! Lists, starts and cancels reassignments (KIP-455).

use super::Move;
use crate::admin::{Console, accept, call};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::probe;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, OngoingPartitionReassignment,
};

/// Partitions in one request.
const BATCH: usize = 1000;
const TIMEOUT_MS: i32 = 25_000;

/// The reassignments in progress.
pub type Ongoing = SortedMap<TopicPartition, OngoingPartitionReassignment>;
/// A partition and its new replicas. Without those, its reassignment is cancelled.
pub type Target<'a> = (&'a TopicPartition, Option<&'a [BrokerId]>);

/// Asks the controller for the reassignments in progress.
pub async fn ongoing<B: Console>(brokers: &mut B) -> Result<Ongoing, B::Error> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: None };
    let response = call(brokers, None, request, 0).await?;
    accept::<B>(
        "cannot list reassignments",
        response.error_code,
        response.error_message.as_deref(),
    )?;
    let all = response
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |it| (topic.name.as_str(), it)));
    Ok(all
        .map(|(topic, it)| (TopicPartition::new(topic, it.partition_index.0), it.clone()))
        .collect())
}

/// Starts or cancels reassignments. `targets` are sorted. Only with `may_resize` can a partition's
/// replication factor change.
pub async fn submit<B: Console>(
    brokers: &mut B,
    targets: &[Target<'_>],
    may_resize: bool,
) -> Result<(), B::Error> {
    let partition = |(part, to): &Target<'_>| ReassignablePartition {
        partition_index: part.partition,
        replicas: to.map(<[_]>::to_vec),
    };
    let topic = |all: &[Target<'_>]| ReassignableTopic {
        name: all[0].0.topic.to_string(),
        partitions: all.iter().map(partition).collect(),
    };
    for batch in targets.chunks(BATCH) {
        probe!("command: requests reassignments");
        let topics = batch.chunk_by(|a, b| a.0.topic == b.0.topic).map(topic).collect();
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            allow_replication_factor_change: may_resize,
            topics,
        };
        let mut response = call(brokers, None, request.clone(), 1).await?;
        // A controller before Kafka 4.1 cannot guard the replication factor.
        if response.error_code == ErrorCode::UNSUPPORTED_VERSION {
            response = call(brokers, None, request, 0).await?;
        }
        accept::<B>(
            "cannot reassign partitions",
            response.error_code,
            response.error_message.as_deref(),
        )?;
        let all = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it)));
        // A move may complete just before it is cancelled.
        for (topic, it) in
            all.filter(|(_, it)| it.error_code != ErrorCode::NO_REASSIGNMENT_IN_PROGRESS)
        {
            accept::<B>(
                &format!("cannot reassign {topic}-{}", it.partition_index),
                it.error_code,
                it.error_message.as_deref(),
            )?;
        }
    }
    Ok(())
}

/// Starts the moves of a plan.
pub async fn start<B: Console>(brokers: &mut B, moves: &[Move]) -> Result<(), B::Error> {
    let (resized, moved): (Vec<&Move>, Vec<&Move>) =
        moves.iter().partition(|it| it.from.len() != it.to.len());
    // Stale metadata still lists the replicas that a reassignment has removed. A plan made from it
    // must not keep them.
    for (batch, may_resize) in [(resized, true), (moved, false)] {
        let targets = Vec::from_iter(batch.iter().map(|it| (&it.part, Some(&it.to[..]))));
        submit(brokers, &targets, may_resize).await?;
    }
    Ok(())
}
