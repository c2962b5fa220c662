//! A transaction that times out and one that commits, as producers and consumers see them.

use super::Cluster;
use crate::workload::script::{Outcome, Script, Transactor, require, require_ok};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::wire::api::describe_producers::{
    DescribeProducersRequest, ProducerState, TopicRequest,
};
use klamm_protocol::wire::api::describe_transactions::{
    DescribeTransactionsRequest, TransactionState,
};
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use std::time::Duration;

const ID: &str = "scenario-producer";
const GROUP: &str = "scenario-transactional";
const TOPIC: &str = "scenario-transaction";

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let leader = cluster.create_topic(TOPIC, 1, &[]).await?;
    let node = cluster.coordinator(cluster.entry, 1, ID).await?;
    let timeout = 8 * cluster.bounds.slack;
    let mut zombie = init(cluster, node, ID, timeout).await?;
    // The error is a retriable one until the coordinator knows the topic, and the leader has
    // replaced a dead connection to it.
    let verdict = async || match zombie.produce(cluster, leader, TOPIC).await? {
        E::NOT_ENOUGH_REPLICAS => Err("the leader cannot verify a transaction".to_owned()),
        code => Ok(code),
    };
    require(
        "a batch for a partition that was not added",
        cluster.eventually(verdict).await?,
        E::TRANSACTION_ABORTABLE,
    )?;

    let since = cluster.now();
    require_ok("AddPartitionsToTxn", zombie.add(cluster, node, TOPIC).await?)?;
    require_ok("a transactional Produce", zombie.produce(cluster, leader, TOPIC).await?)?;
    let is_aborted = async || Ok(describe(cluster, node, ID).await?.transaction_state != "Ongoing");
    cluster.expires("the transaction timeout", since, timeout, is_aborted).await?;
    let late = cluster.call_for_error(node, zombie.end_request(true)).await?;
    require("a commit after the timeout", late.is_none(), false)?;
    let (aborted, read) = (vec![zombie.identity.id.0], async || read(cluster, leader).await);
    cluster.await_value("a read_committed fetch after an abort", (2, aborted), &read).await?;

    let mut producer = init(cluster, node, ID, timeout).await?;
    require_ok("AddPartitionsToTxn", producer.add(cluster, node, TOPIC).await?)?;
    require_ok("a transactional Produce", producer.produce(cluster, leader, TOPIC).await?)?;
    require(
        "a batch of a fenced producer",
        zombie.produce(cluster, leader, TOPIC).await?.is_none(),
        false,
    )?;
    let of_group = commit_offset(cluster, node, &producer).await?;
    require(
        "an offset in an open transaction",
        cluster.committed(of_group, GROUP, TOPIC).await?,
        Err(E::UNSTABLE_OFFSET_COMMIT),
    )?;
    for (commits, code) in [(true, E::NONE), (true, E::NONE), (false, E::INVALID_TXN_STATE)] {
        let ended = cluster.call_for_error(node, producer.end_request(commits)).await?;
        require("EndTxn, its repetition, and its reversal", ended, code)?;
    }
    let committed = async || cluster.committed(of_group, GROUP, TOPIC).await;
    cluster.await_value("a committed offset", Ok(5), committed).await?;
    cluster
        .await_value("the last stable offset after a commit", 4, async || Ok(read().await?.0))
        .await
}

/// A coordinator may first have to get producer ids.
pub(super) async fn init(
    cluster: &Cluster,
    node: u32,
    id: &'static str,
    timeout: Duration,
) -> Outcome<Transactor> {
    cluster.eventually(async || Transactor::init(cluster, node, id, timeout).await).await
}

/// Returns the group's coordinator.
async fn commit_offset(cluster: &Cluster, node: u32, producer: &Transactor) -> Outcome<u32> {
    let (producer_id, producer_epoch) = (producer.identity.id, producer.identity.epoch);
    let add = AddOffsetsToTxnRequest {
        transactional_id: ID.to_owned(),
        producer_id,
        producer_epoch,
        group_id: GROUP.to_owned(),
    };
    cluster.call_ok(node, add).await?;
    let partitions =
        vec![TxnOffsetCommitRequestPartition { committed_offset: Offset(5), ..Default::default() }];
    let topics = vec![TxnOffsetCommitRequestTopic {
        name: TOPIC.to_owned(),
        partitions,
        ..Default::default()
    }];
    let request = TxnOffsetCommitRequest {
        transactional_id: ID.to_owned(),
        group_id: GROUP.to_owned(),
        producer_id,
        producer_epoch,
        topics,
        ..Default::default()
    };
    let of_group = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let mut code = cluster.call_for_error(of_group, request.clone()).await?;
    // A power loss can have left the connection between the two coordinators half-open. Its next
    // use fails, and replaces it.
    if code == E::COORDINATOR_LOAD_IN_PROGRESS && of_group != node {
        code = cluster.call_for_error(of_group, request).await?;
    }
    require_ok("TxnOffsetCommit", code).map(|()| of_group)
}

/// The last stable offset, and the producers of the aborted transactions.
async fn read(cluster: &Cluster, leader: u32) -> Outcome<(i64, Vec<i64>)> {
    let request =
        FetchRequest { isolation_level: 1, ..Script::fetch_request((TOPIC, 0), Offset(0)) };
    let (data, _) = cluster.fetch(leader, request).await?;
    let aborted = data.aborted_transactions.iter().flatten().map(|it| it.producer_id.0);
    Ok((data.last_stable_offset.0, aborted.collect()))
}

pub(super) async fn describe(cluster: &Cluster, node: u32, id: &str) -> Outcome<TransactionState> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
    Ok(cluster.call(node, request).await?.transaction_states.pop().unwrap_or_default())
}

pub(super) async fn producers(
    cluster: &Cluster,
    leader: u32,
    topic: &str,
) -> Outcome<Vec<ProducerState>> {
    let topics =
        vec![TopicRequest { name: topic.to_owned(), partition_indexes: vec![PartitionIndex(0)] }];
    let topics = cluster.call(leader, DescribeProducersRequest { topics }).await?.topics;
    Ok(topics.into_iter().flat_map(|it| it.partitions).flat_map(|it| it.active_producers).collect())
}
