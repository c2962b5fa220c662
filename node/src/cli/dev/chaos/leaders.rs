//! Moves partition leaders with Kafka's admin requests. These use the brokers' internal listener,
//! which has no proxy.

use super::ports::Ports;
use crate::cli::ask::accept;
use anyhow::{Result, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::wire::api::metadata::{MetadataResponse, MetadataResponsePartition};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::time::Duration;

/// How long the cluster may take to reach an expected state.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT_MS: i32 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The new replica lists, each with its new leader first.
type Moves = SortedMap<String, SortedMap<PartitionIndex, Vec<BrokerId>>>;

/// A connection to each broker.
pub(super) struct Leaders(Vec<Admin>);

impl Leaders {
    pub(super) fn new(ports: Ports, brokers: i32) -> Self {
        let address = |node| Address {
            host: ports.internal(node).ip().to_string(),
            port: ports.internal(node).port(),
        };
        Self((1..=brokers).map(|node| Admin::new(vec![address(node)])).collect())
    }

    pub(super) async fn has_topic(&mut self, name: &str) -> Result<bool> {
        Ok(partitions(&self.0[0].metadata(None).await?).any(|(topic, _)| topic == name))
    }

    /// Gives each partition of the selected topics to its next in-sync replica. Returns how many
    /// partitions moved.
    pub(super) async fn rotate(&mut self, is_selected: impl Fn(&str) -> bool) -> Result<usize> {
        let mut moves = Moves::new();
        for (topic, partition) in
            partitions(&self.0[0].metadata(None).await?).filter(|(topic, _)| is_selected(topic))
        {
            if let Some(replicas) = rotated(partition) {
                moves
                    .entry(topic.to_owned())
                    .or_default()
                    .insert(partition.partition_index, replicas);
            }
        }
        if !moves.is_empty() {
            self.reassign(&moves).await?;
            self.elect(&moves).await?;
        }
        Ok(moves.values().map(SortedMap::len).sum())
    }

    /// Waits until all brokers are online and all replicas are in sync.
    pub(super) async fn wait_until_in_sync(&mut self) -> Result<()> {
        let brokers = self.0.len();
        self.wait_until("all replicas to be in sync", |metadata| {
            metadata.brokers.len() == brokers
                && partitions(metadata).all(|(_, it)| it.isr_nodes.len() == it.replica_nodes.len())
        })
        .await
    }

    /// Returns to a restarted broker the partitions of which it is the preferred leader.
    pub(super) async fn restore(&mut self, broker: BrokerId) -> Result<()> {
        let mut moves = Moves::new();
        for (topic, it) in partitions(&self.0[0].metadata(None).await?)
            .filter(|(_, it)| it.replica_nodes.first() == Some(&broker))
        {
            moves
                .entry(topic.to_owned())
                .or_default()
                .insert(it.partition_index, it.replica_nodes.clone());
        }
        self.elect(&moves).await
    }

    async fn reassign(&mut self, moves: &Moves) -> Result<()> {
        let topics = moves.iter().map(|(name, partitions)| {
            let partitions = partitions.iter().map(|(index, to)| ReassignablePartition {
                partition_index: *index,
                replicas: Some(to.clone()),
            });
            ReassignableTopic { name: name.clone(), partitions: partitions.collect() }
        });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: REQUEST_TIMEOUT_MS,
            // The metadata of a partition that is being reassigned lists both its old and its new
            // replicas.
            allow_replication_factor_change: false,
            topics: topics.collect(),
        };
        let response = self.0[0].call(request, 1).await?;
        accept("cannot reorder replicas", response.error_code, response.error_message.as_deref())?;
        let mut all = response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it)));
        all.try_for_each(|(topic, it)| {
            accept(
                &format!("cannot reorder the replicas of {topic}-{}", it.partition_index),
                it.error_code,
                it.error_message.as_deref(),
            )
        })
    }

    async fn elect(&mut self, moves: &Moves) -> Result<()> {
        let topics = moves.iter().map(|(name, partitions)| TopicPartitions {
            topic: name.clone(),
            partitions: partitions.keys().copied().collect(),
        });
        let request = ElectLeadersRequest {
            election_type: 0,
            topic_partitions: Some(topics.collect()),
            timeout_ms: REQUEST_TIMEOUT_MS,
        };
        let response = self.0[0].call(request, 2).await?;
        accept("cannot elect the preferred leaders", response.error_code, None)?;
        self.wait_until("the new leaders", |metadata| {
            partitions(metadata).all(|(topic, it)| {
                let replicas =
                    moves.get(topic).and_then(|partitions| partitions.get(&it.partition_index));
                replicas.is_none_or(|replicas| replicas[0] == it.leader_id)
            })
        })
        .await
    }

    /// Waits until the condition holds in the metadata of every broker.
    async fn wait_until(
        &mut self,
        what: &str,
        holds: impl Fn(&MetadataResponse) -> bool,
    ) -> Result<()> {
        let wait = Wait::every(POLL_INTERVAL).for_at_most(SETTLE_TIMEOUT);
        for admin in &mut self.0 {
            if !poll_until!(wait, admin.metadata(None).await.as_ref().is_ok_and(&holds), |it| it) {
                bail!("timed out after {} s waiting for {what}", SETTLE_TIMEOUT.as_secs());
            }
        }
        Ok(())
    }
}

fn partitions(
    metadata: &MetadataResponse,
) -> impl Iterator<Item = (&str, &MetadataResponsePartition)> {
    metadata.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| (topic.name.as_deref().unwrap_or_default(), it))
    })
}

/// The replicas, rotated so that the next in-sync replica after the leader comes first. `None` if
/// there is no such replica.
fn rotated(partition: &MetadataResponsePartition) -> Option<Vec<BrokerId>> {
    let mut replicas = partition.replica_nodes.clone();
    let leader = replicas.iter().position(|id| *id == partition.leader_id)?;
    replicas.rotate_left(leader);
    let next = replicas
        .iter()
        .position(|id| *id != partition.leader_id && partition.isr_nodes.contains(id))?;
    replicas.rotate_left(next);
    Some(replicas)
}
