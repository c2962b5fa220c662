//! The limits on producer ids and groups: each is reached exactly, rejects only new entries, and
//! has room again after a deletion. The limits on producer ids can be raised at runtime, and never
//! prevent a transaction from ending.

use super::{Cluster, ONE_IN_SYNC, transaction};
use crate::plan::limits::{GROUPS_PER_BROKER, PRODUCERS_PER_BROKER, PRODUCERS_PER_PARTITION};
use crate::workload::canary;
use crate::workload::script::requests::BROKER;
use crate::workload::script::{
    ClassicMember, Outcome, batch, produce_request, require, require_ok,
};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

/// Its partitions together have room for more producers than the broker.
const FLOODED: &str = "scenario-flooded";
const FLOODED_PARTITIONS: usize = PRODUCERS_PER_BROKER / PRODUCERS_PER_PARTITION + 1;
const QUIET: &str = "scenario-quiet";
/// A partition accepts this many producers even at the broker's limit.
const RESERVED: usize = 32;
/// Partitions with fewer producers share as many beyond the broker's limit.
const HEADROOM: usize = PRODUCERS_PER_BROKER / 8;
/// It gets only markers: one of each transactional id in each partition.
const MARKED: &str = "scenario-marked";
const MARKED_PARTITIONS: usize = 20;
const TRANSACTIONAL_IDS: [&str; 12] = [
    "end-a", "end-b", "end-c", "end-d", "end-e", "end-f", "end-g", "end-h", "end-i", "end-j",
    "end-k", "end-l",
];
/// A broker awaits the retry of a rejected batch for longer than this.
const RETRY_WAIT: Duration = Duration::from_secs(4);
/// A broker counts its producers once a second.
const RECOUNT: Duration = Duration::from_millis(1_100);

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    producers(cluster).await?;
    groups(cluster).await
}

async fn producers(cluster: &Cluster) -> Outcome {
    create(cluster, FLOODED, FLOODED_PARTITIONS).await?;
    create(cluster, QUIET, 1).await?;
    let mut total = other_producers(cluster).await?;
    for index in 0..FLOODED_PARTITIONS as i32 {
        require(
            "the producers that a partition accepts",
            fill(cluster, (FLOODED, index), 0).await?,
            room(total),
        )?;
        require_ok(
            "a write of a known producer at the limit",
            write(cluster, (FLOODED, index), 0, 1).await?,
        )?;
        total += room(total);
    }
    let quiet = room(total);
    require(
        "the producers that a partition accepts on a full broker",
        fill(cluster, (QUIET, 0), 0).await?,
        quiet,
    )?;
    raised_limits(cluster).await?;
    markers(cluster, total + quiet).await?;

    cluster.delete_topic(FLOODED).await?;
    cluster.sleep(RECOUNT + cluster.bounds.slack).await;
    let expected = room(other_producers(cluster).await?).max(quiet);
    require(
        "the producers that a partition accepts after a deletion",
        fill(cluster, (QUIET, 0), quiet).await?,
        expected,
    )?;
    cluster.delete_topic(QUIET).await
}

/// The producers that a partition accepts if the broker has `others` in its other partitions.
fn room(others: usize) -> usize {
    let in_headroom = (PRODUCERS_PER_BROKER + HEADROOM).saturating_sub(others).min(HEADROOM);
    PRODUCERS_PER_BROKER
        .saturating_sub(others)
        .max(in_headroom)
        .clamp(RESERVED, PRODUCERS_PER_PARTITION)
}

/// Higher limits admit a rejected producer, in the order of its batches.
async fn raised_limits(cluster: &Cluster) -> Outcome {
    let partition = (FLOODED, 0);
    let late = 2 * PRODUCERS_PER_BROKER;
    let since = cluster.now();
    require(
        "a write of a new producer at the limit",
        write(cluster, partition, late, 0).await?,
        E::NOT_ENOUGH_REPLICAS,
    )?;
    set_producer_limits(cluster, Some("10000")).await?;
    let accepted = async || write(cluster, partition, late + 1, 0).await;
    cluster.await_value("a write after the limits were raised", E::NONE, accepted).await?;
    let second = write(cluster, partition, late, 1).await?;
    if cluster.now().since(since) < RETRY_WAIT {
        require("the batch behind a rejected one", second, E::NOT_ENOUGH_REPLICAS)?;
        require_ok("the retry of a rejected batch", write(cluster, partition, late, 0).await?)?;
    }
    set_producer_limits(cluster, None).await?;
    cluster.sleep(2 * cluster.bounds.slack).await;
    Ok(())
}

async fn set_producer_limits(cluster: &Cluster, value: Option<&str>) -> Outcome {
    let configs = ["producer.id.max.per.broker", "producer.id.max.per.partition"];
    cluster.configure(cluster.entry, (BROKER, ""), &configs.map(|key| (key, value))).await
}

/// Transactions end on a full broker with `total` producers. Their markers evict each other, but
/// never a producer that has written.
async fn markers(cluster: &Cluster, total: usize) -> Outcome {
    create(cluster, MARKED, MARKED_PARTITIONS).await?;
    let writers = transaction::producers(cluster, cluster.entry, FLOODED).await?.len();
    for id in TRANSACTIONAL_IDS {
        let node = cluster.coordinator(cluster.entry, 1, id).await?;
        let producer = transaction::init(cluster, node, id, Duration::from_secs(60)).await?;
        let add = producer.add_request((0..MARKED_PARTITIONS as i32).map(|index| (MARKED, index)));
        // The coordinator may not know the topic yet.
        cluster.eventually(async || cluster.call_ok(node, add.clone()).await).await?;
        cluster.call_ok(node, producer.end_request(false)).await?;
        let is_ending = async || {
            Ok(transaction::describe(cluster, node, id).await?.transaction_state == "PrepareAbort")
        };
        let what = "a transaction at the limit still awaits its markers";
        cluster.await_value(what, false, is_ending).await?;
    }
    // A broker evicts when a fifth of its producers were added beyond its limit.
    if TRANSACTIONAL_IDS.len() * MARKED_PARTITIONS > total / 4 + 2 * MARKED_PARTITIONS {
        let marked = transaction::producers(cluster, cluster.entry, MARKED).await?.len();
        require("markers beyond the limit evict others", marked < TRANSACTIONAL_IDS.len(), true)?;
    }
    require(
        "the writers after an eviction",
        transaction::producers(cluster, cluster.entry, FLOODED).await?.len(),
        writers,
    )?;
    cluster.delete_topic(MARKED).await
}

/// Creates a topic whose only replicas are on the entry broker.
async fn create(cluster: &Cluster, name: &str, partitions: usize) -> Outcome {
    cluster.create_on(&[cluster.entry], name, partitions as i32, ONE_IN_SYNC).await?;
    for index in 0..partitions as i32 {
        cluster.await_leader((name, index)).await?;
    }
    Ok(())
}

/// The producers of the replicas that the broker had before this scenario.
async fn other_producers(cluster: &Cluster) -> Outcome<usize> {
    let topics = cluster.image.topics().map(|topic| TopicRequest {
        name: topic.name.to_string(),
        partition_indexes: topic.partitions.keys().copied().collect(),
    });
    let described =
        cluster.call(cluster.entry, DescribeProducersRequest { topics: topics.collect() }).await?;
    let partitions = described.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|it| it.active_producers.len()).sum())
}

/// Adds producers to the `known` ones until one is refused. Returns how many the partition then
/// has.
async fn fill(cluster: &Cluster, partition: (&str, i32), known: usize) -> Outcome<usize> {
    for producer in known..=PRODUCERS_PER_PARTITION {
        match write(cluster, partition, producer, 0).await? {
            E::NOT_ENOUGH_REPLICAS => return Ok(producer),
            code => require_ok("a write of a new producer", code)?,
        }
    }
    Ok(PRODUCERS_PER_PARTITION + 1)
}

async fn write(
    cluster: &Cluster,
    partition: (&str, i32),
    producer: usize,
    sequence: i32,
) -> Outcome<E> {
    // Far above the ids that the controller assigns.
    let identity = Identity {
        id: ProducerId((1 << 41) + producer as i64),
        epoch: ProducerEpoch(0),
        sequence: Sequence(sequence),
    };
    let request = produce_request(partition, 1, &batch(cluster.wall(), 1).finish(identity));
    cluster.call_for_error(cluster.entry, request).await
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
    require(
        "the groups at the limit",
        cluster.call(node, ListGroupsRequest::default()).await?.groups.len(),
        GROUPS_PER_BROKER,
    )?;
    let mut member =
        ClassicMember::new(&refused, &["any"], Duration::from_secs(1), Duration::from_secs(1));
    require(
        "JoinGroup of a new group at the limit",
        member.join(cluster, node).await?.error_code,
        E::GROUP_MAX_SIZE_REACHED,
    )?;
    require_ok(
        "a commit of a known group at the limit",
        commit(created.first().ok_or("no group was accepted")?).await?,
    )?;

    cluster.call_ok(node, DeleteGroupsRequest { groups_names: created }).await?;
    require_ok("a commit of a new group after a deletion", commit(&refused).await?)
}
