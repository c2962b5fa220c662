//! Actions on topics, configs, replicas, ACLs and quotas.
//!
//! Even an invalid change names only resources under the sequence's prefix, because a faulty broker
//! might accept it. An action returns when its change has reached every broker.

mod acls;
mod configs;
mod metadata;
mod quotas;
mod replicas;
mod topics;

pub(super) use acls::remove_acls;

use super::{Action, actions};
use crate::client::{Client, Failure, Outcome, To, succeeded};
use crate::model::Model;
use crate::model::admin::acls::CLUSTER_OPERATIONS;
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;

pub(super) const ACTIONS: &[Action] = actions![
    1 ApiVersions metadata::api_versions,
    1 DescribeCluster metadata::describe_cluster,
    6 Metadata metadata::metadata,
    3 DescribeTopicPartitions metadata::describe_partitions,
    6 CreateTopics topics::create,
    1 CreateTopics topics::unusual_names,
    3 CreatePartitions topics::grow,
    2 DeleteTopics topics::delete,
    4 DescribeConfigs configs::describe,
    7 IncrementalAlterConfigs configs::alter,
    2 AlterConfigs configs::replace,
    1 ListConfigResources configs::list,
    2 CreateAcls acls::create,
    2 CreateAcls acls::deny,
    2 DescribeAcls acls::describe,
    2 DeleteAcls acls::delete,
    5 DeleteAcls acls::delete_all,
    3 AlterClientQuotas quotas::alter,
    2 DescribeClientQuotas quotas::describe,
    1 ElectLeaders replicas::elect,
    2 AlterPartitionReassignments replicas::reassign,
    1 DescribeLogDirs replicas::describe_dirs,
    1 AlterReplicaLogDirs replicas::move_to_dir,
];

const TIMEOUT_MS: i32 = 30_000;

/// Checks what the rules assume, and creates the first topics.
pub(super) async fn set_up(client: &mut Client<'_>) -> Outcome {
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        ..Default::default()
    };
    if client.unchecked(To::Any, 0, request).await?.cluster_authorized_operations
        & CLUSTER_OPERATIONS
        != CLUSTER_OPERATIONS
    {
        return Err(Failure::Undecided(
            "the client lacks permissions: allow it all operations on the cluster resource".into(),
        ));
    }
    if client.model().cluster.setting("delete.topic.enable") == Some("false") {
        return Err(Failure::Undecided(
            "cannot clean up on a cluster with delete.topic.enable=false".into(),
        ));
    }
    topics::create_first(client).await
}

/// Learns the new leader epochs, and checks the configs.
pub(super) async fn after_restart(client: &mut Client<'_>) -> Outcome {
    client.update(Model::on_restart);
    learn_placement(client).await?;
    configs::read_back(client).await
}

pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let quotas = quotas::clean_up(client).await;
    topics::clean_up(client).await.and(quotas)
}

/// Draws the entries of a request: usually one, and up to three.
fn entries<T>(client: &Client<'_>, draw: impl Fn() -> T) -> Vec<T> {
    (0..client.draw.pick(&[1, 1, 1, 1, 1, 2, 2, 3])).map(|_| draw()).collect()
}

/// Usually `name`, and sometimes an invalid topic name.
fn or_invalid(client: &Client<'_>, name: String) -> String {
    client
        .draw
        .mostly(name, &[client.name("a b"), client.name("é"), format!("{:x<250}", client.name(""))])
}

/// Shows the model where new or moved partitions are. The ACLs are deleted if they hide one.
async fn learn_placement(client: &mut Client<'_>) -> Outcome {
    if !client.model().knows_placement() {
        client.settle().await?;
    }
    let since = client.now().at;
    while !client.model().knows_placement() {
        acls::delete_all(client).await?;
        client.back_off(since, "a partition has no leader").await?;
        client.settle().await?;
    }
    Ok(())
}
