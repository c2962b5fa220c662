//! A node joins the cluster as a broker and a voter of the metadata quorum, or gives both up, as an
//! operator would do it. Touches no process.

use super::look::quorum;
use anyhow::{Result, anyhow};
use klamm_net::client::admin::Admin;
use klamm_protocol::Request;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::describe_quorum::PartitionResult;
use klamm_protocol::wire::api::metadata::MetadataResponsePartition;
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::wire::api::unregister_broker::UnregisterBrokerRequest;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::collections::BTreeMap;
use std::time::Duration;

/// Where partitions go.
type Plan = BTreeMap<(String, PartitionIndex), Vec<BrokerId>>;

/// How often to look how far the cluster is.
const LOOK: Duration = Duration::from_millis(200);

/// Waits until a node that runs follows the quorum, and makes it a voter.
pub(super) async fn join(admin: &mut Admin, node: BrokerId, controller: Address) -> Result<()> {
    let directory_of = |quorum: PartitionResult| {
        let observer = quorum.observers.iter().find(|observer| observer.replica_id == node)?;
        Some(observer.replica_directory_id)
    };
    let directory =
        poll_until!(Wait::every(LOOK), directory_of(quorum(admin).await?), |it| it.is_some());
    // It has a new disk, and its old directory id may still be a voter.
    leave_quorum(admin, node).await?;
    let listener =
        Listener { name: "CONTROLLER".to_owned(), host: controller.host, port: controller.port };
    let request = AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: 10_000,
        voter_id: node,
        voter_directory_id: directory.expect("the wait has no limit"),
        listeners: vec![listener],
        ..AddRaftVoterRequest::default()
    };
    let response = admin.call(request, 1).await?;
    done("AddRaftVoter", response.error_code)
}

/// Moves all partitions of a node to the others, and takes its vote. When that is done, the node
/// may end for good.
pub(super) async fn leave(admin: &mut Admin, node: BrokerId, others: &[BrokerId]) -> Result<()> {
    let mut plan = Plan::new();
    poll_until!(Wait::every(LOOK), hand_over(admin, node, others, &mut plan).await?, |more| !more);
    leave_quorum(admin, node).await
}

/// Whether the cluster counts on the node for some partition, though it may have ended.
pub(super) async fn is_missed(admin: &mut Admin, node: BrokerId) -> Result<bool> {
    let metadata = admin.metadata(None).await?;
    Ok(metadata
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .any(|part| part.replica_nodes.contains(&node)))
}

/// Strikes a node that has ended from the list of brokers.
pub(super) async fn unregister(admin: &mut Admin, node: BrokerId) -> Result<()> {
    let response = admin.call(UnregisterBrokerRequest { broker_id: node }, 0).await?;
    done("UnregisterBroker", response.error_code)
}

/// Answers whether the node still has partitions. While one moves it has old replicas and new ones,
/// so where to is decided once.
async fn hand_over(
    admin: &mut Admin,
    node: BrokerId,
    others: &[BrokerId],
    plan: &mut Plan,
) -> Result<bool> {
    let metadata = admin.metadata(None).await?;
    let elsewhere = |part: &MetadataResponsePartition| {
        let stays = part.replica_nodes.iter().copied().filter(|replica| *replica != node);
        let comes = others.iter().copied().find(|other| !part.replica_nodes.contains(other));
        stays.chain(comes).collect::<Vec<BrokerId>>()
    };
    let mut topics = Vec::new();
    for topic in &metadata.topics {
        let name = topic.name.clone().unwrap_or_default();
        let mut partitions = Vec::new();
        for part in topic.partitions.iter().filter(|part| part.replica_nodes.contains(&node)) {
            let replicas =
                plan.entry((name.clone(), part.partition_index)).or_insert_with(|| elsewhere(part));
            partitions.push(ReassignablePartition {
                partition_index: part.partition_index,
                replicas: Some(replicas.clone()),
            });
        }
        if !partitions.is_empty() {
            topics.push(ReassignableTopic { name, partitions });
        }
    }
    if topics.is_empty() {
        return Ok(false);
    }
    let request = AlterPartitionReassignmentsRequest {
        topics,
        ..AlterPartitionReassignmentsRequest::default()
    };
    // What is refused now is asked for again.
    admin.send(Request::AlterPartitionReassignments(request), 1).await?;
    Ok(true)
}

async fn leave_quorum(admin: &mut Admin, node: BrokerId) -> Result<()> {
    let quorum = quorum(admin).await?;
    let votes: Vec<Uuid> = quorum
        .current_voters
        .iter()
        .filter(|voter| voter.replica_id == node)
        .map(|voter| voter.replica_directory_id)
        .collect();
    for voter_directory_id in votes {
        let request =
            RemoveRaftVoterRequest { cluster_id: None, voter_id: node, voter_directory_id };
        let response = admin.call(request, 0).await?;
        done("RemoveRaftVoter", response.error_code)?;
    }
    Ok(())
}

fn done(what: &str, error: ErrorCode) -> Result<()> {
    if error == ErrorCode::NONE {
        Ok(())
    } else {
        Err(anyhow!("the controller rejected {what}: {}", error.name()))
    }
}
