//! The limits on producer ids and groups: each is reached exactly, refuses only what is new, and has room again after a deletion.

use super::{Cluster, assignment, topic};
use crate::plan::limits::{GROUPS_PER_BROKER, PRODUCERS_PER_BROKER, PRODUCERS_PER_PARTITION};
use crate::workload::canary;
use crate::workload::script::{ClassicMember, Outcome, batch, produce_request, require, require_ok};
use klamm_core::error::ErrorCode as E;
use klamm_core::id::{ProducerEpoch, ProducerId, Sequence};
use klamm_core::wire::api::create_topics::CreatableTopic;
use klamm_core::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_core::wire::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_core::wire::api::list_groups::ListGroupsRequest;
use klamm_core::wire::record::Identity;
use std::time::Duration;

/// Its partitions together have room for more producers than the broker.
const FLOODED: &str = "scenario-flooded";
const FLOODED_PARTITIONS: usize = PRODUCERS_PER_BROKER / PRODUCERS_PER_PARTITION + 1;
const QUIET: &str = "scenario-quiet";
/// A partition accepts this many producers even at the broker's limit.
const RESERVED: usize = 32;
/// A broker counts its producers once a second.
const RECOUNT: Duration = Duration::from_millis(1_100);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    producers(cluster).await?;
    groups(cluster).await
}

async fn producers(cluster: &Cluster) -> Outcome {
    for (name, partitions) in [(FLOODED, FLOODED_PARTITIONS as i32), (QUIET, 1)] {
        let assignments = (0..partitions).map(|index| assignment(index, &[cluster.entry])).collect();
        cluster.create(CreatableTopic { assignments, ..topic(name, &[("min.insync.replicas", "1")]) }).await?;
        for index in 0..partitions {
            cluster.await_leader((name, index)).await?;
        }
    }
    let mut room = PRODUCERS_PER_BROKER.saturating_sub(other_producers(cluster).await?);
    for index in 0..FLOODED_PARTITIONS as i32 {
        let expected = room.clamp(RESERVED, PRODUCERS_PER_PARTITION);
        require("the producers that a partition accepts", fill(cluster, (FLOODED, index), 0).await?, expected)?;
        require_ok("a write of a known producer at the limit", write(cluster, (FLOODED, index), 0, 1).await?)?;
        room = room.saturating_sub(expected);
    }
    require("the producers that a partition accepts on a full broker", fill(cluster, (QUIET, 0), 0).await?, RESERVED)?;

    cluster.delete_topic(FLOODED).await?;
    cluster.sleep(RECOUNT + cluster.bounds.slack).await;
    let expected = PRODUCERS_PER_BROKER.saturating_sub(other_producers(cluster).await?).clamp(RESERVED, PRODUCERS_PER_PARTITION);
    require("the producers that a partition accepts after a deletion", fill(cluster, (QUIET, 0), RESERVED).await?, expected)?;
    cluster.delete_topic(QUIET).await
}

/// The producers of the replicas that the broker had before this scenario.
async fn other_producers(cluster: &Cluster) -> Outcome<usize> {
    let topics = cluster
        .image
        .topics()
        .map(|topic| TopicRequest { name: topic.name.to_string(), partition_indexes: topic.partitions.keys().copied().collect() });
    let described = cluster.call(cluster.entry, DescribeProducersRequest { topics: topics.collect() }).await?;
    Ok(described.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.active_producers.len()).sum())
}

/// Adds producers to the `known` ones until one is refused. Returns how many the partition then has.
async fn fill(cluster: &Cluster, partition: (&str, i32), known: usize) -> Outcome<usize> {
    for producer in known..=PRODUCERS_PER_PARTITION {
        match write(cluster, partition, producer, 0).await? {
            E::THROTTLING_QUOTA_EXCEEDED => return Ok(producer),
            code => require_ok("a write of a new producer", code)?,
        }
    }
    Ok(PRODUCERS_PER_PARTITION + 1)
}

async fn write(cluster: &Cluster, partition: (&str, i32), producer: usize, sequence: i32) -> Outcome<E> {
    // Far above the ids that the controller assigns.
    let identity = Identity { id: ProducerId((1 << 41) + producer as i64), epoch: ProducerEpoch(0), sequence: Sequence(sequence) };
    Ok(cluster.try_produce(cluster.entry, produce_request(partition, 1, &batch(cluster.wall(), 1).finish(identity))).await?.error_code)
}

async fn groups(cluster: &Cluster) -> Outcome {
    // Other groups could expire meanwhile.
    if cluster.plan.idles {
        return Ok(());
    }
    let node = cluster.coordinator(cluster.entry, 0, "scenario-limits").await?;
    let commit = async |group: &str| cluster.commit(node, group, ("", -1), canary::TOPIC, 1).await;
    let mut created = Vec::new();
    let mut names = (0..10 * GROUPS_PER_BROKER).map(|number| format!("scenario-limits-{number}"));
    let refused = loop {
        let name = names.next().ok_or("no group is refused")?;
        match commit(&name).await? {
            E::NOT_COORDINATOR => {}
            E::INVALID_COMMIT_OFFSET_SIZE => break name,
            code => require_ok("a commit of a new group", code).map(|()| created.push(name))?,
        }
    };
    require("the groups at the limit", cluster.call(node, ListGroupsRequest::default()).await?.groups.len(), GROUPS_PER_BROKER)?;
    let mut member = ClassicMember::new(&refused, &["any"], Duration::from_secs(1), Duration::from_secs(1));
    require("JoinGroup of a new group at the limit", member.join(cluster, node).await?.error_code, E::GROUP_MAX_SIZE_REACHED)?;
    require_ok("a commit of a known group at the limit", commit(created.first().ok_or("no group was accepted")?).await?)?;

    let deleted = cluster.call(node, DeleteGroupsRequest { groups_names: created }).await?;
    deleted.results.iter().try_for_each(|it| require_ok("DeleteGroups", it.error_code))?;
    require_ok("a commit of a new group after a deletion", commit(&refused).await?)
}
