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
    require("a commit after the timeout", zombie.end(cluster, node, true).await?.is_none(), false)?;
    cluster
        .eventually(async || {
            require(
                "a read_committed fetch after an abort",
                read(cluster, leader).await?,
                (2, vec![zombie.producer.0]),
            )
        })
        .await?;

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
        require(
            "EndTxn, its repetition, and its reversal",
            producer.end(cluster, node, commits).await?,
            code,
        )?;
    }
    cluster
        .eventually(async || {
            require("a committed offset", cluster.committed(of_group, GROUP, TOPIC).await?, Ok(5))
        })
        .await?;
    cluster
        .eventually(async || {
            require("the last stable offset after a commit", read(cluster, leader).await?.0, 4)
        })
        .await
}

/// A coordinator may first have to get producer ids.
pub(super) async fn init(
    cluster: &Cluster,
    node: u32,
    id: &'static str,
    timeout: Duration,
) -> Outcome<Transactor> {
    cluster
        .eventually(async || {
            Transactor::init(cluster, node, id, timeout)
                .await?
                .map_err(|code| format!("InitProducerId failed with {code}"))
        })
        .await
}

/// Returns the group's coordinator.
async fn commit_offset(cluster: &Cluster, node: u32, producer: &Transactor) -> Outcome<u32> {
    let (producer_id, producer_epoch) = (producer.producer, producer.epoch);
    let add = AddOffsetsToTxnRequest {
        transactional_id: ID.to_owned(),
        producer_id,
        producer_epoch,
        group_id: GROUP.to_owned(),
    };
    require_ok("AddOffsetsToTxn", cluster.call(node, add).await?.error_code)?;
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
    let commit = async || -> Outcome<Vec<E>> {
        let results = cluster
            .call(of_group, request.clone())
            .await?
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions);
        Ok(results.map(|it| it.error_code).collect())
    };
    let mut codes = commit().await?;
    // A power loss can have left the connection between the two coordinators half-open. Its next
    // use fails, and replaces it.
    if codes == [E::COORDINATOR_LOAD_IN_PROGRESS] && of_group != node {
        codes = commit().await?;
    }
    require("TxnOffsetCommit", codes, vec![E::NONE]).map(|()| of_group)
}

/// The last stable offset, and the producers of the aborted transactions.
async fn read(cluster: &Cluster, leader: u32) -> Outcome<(i64, Vec<i64>)> {
    let (data, _) = cluster
        .fetch(
            leader,
            FetchRequest { isolation_level: 1, ..Script::fetch_request((TOPIC, 0), Offset(0)) },
        )
        .await?;
    Ok((
        data.last_stable_offset.0,
        data.aborted_transactions.iter().flatten().map(|it| it.producer_id.0).collect(),
    ))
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
    Ok(topics
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .flat_map(|partition| partition.active_producers)
        .collect())
}
