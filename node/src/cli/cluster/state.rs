//! The brokers, the controller quorum and the replicas of a cluster, and whether they are in sync.

use super::brokers::{self, Findings};
use crate::cli::ask::{accept, address, briefly};
use crate::cli::output::{Output, Table, ids, outln};
use crate::cli::program::Program;
use anyhow::{Context as _, Result, anyhow};
pub(super) use klamm_client::admin::partitions;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, PartitionData, PartitionResult, ReplicaState, TopicData,
};
use klamm_protocol::wire::api::metadata::{MetadataResponse, MetadataResponsePartition};
use serde_json::{Value, json};

/// A voter is behind if it has not had the whole metadata log for this long.
const VOTER_LAG_MAX_MS: i64 = 5_000;
/// A broker holds a request for the controller until there is one.
const QUORUM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct State {
    metadata: MetadataResponse,
    quorum: PartitionResult,
    /// Of the nodes that have responded.
    programs: SortedMap<BrokerId, Program>,
    moving: Option<usize>,
}

pub(super) async fn quorum(admin: &mut Admin) -> Result<PartitionResult> {
    quorum_and_voters(admin).await.map(|(quorum, _)| quorum)
}

/// Awaits a read that only the active controller can serve.
pub(super) async fn from_controller<T>(read: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| {
        anyhow!(
            "no active controller responded within {} s; check that a majority of the voters is \
             running",
            QUORUM_TIMEOUT.as_secs()
        )
    };
    tokio::time::timeout(QUORUM_TIMEOUT, read).await.map_err(late)?
}

/// Also returns the controller listener of each voter.
async fn quorum_and_voters(
    admin: &mut Admin,
) -> Result<(PartitionResult, SortedMap<BrokerId, Address>)> {
    let topic = TopicData {
        topic_name: "__cluster_metadata".to_owned(),
        partitions: vec![PartitionData { partition_index: PartitionIndex(0) }],
    };
    let asked = admin.call(DescribeQuorumRequest { topics: vec![topic] }, 2);
    let response = from_controller(asked).await?;
    accept("cannot describe the quorum", response.error_code, response.error_message.as_deref())?;
    let quorum = response
        .topics
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next()
        .context("the broker did not describe the quorum")?;
    accept("cannot describe the quorum", quorum.error_code, quorum.error_message.as_deref())?;
    let listeners =
        response.nodes.iter().filter_map(|node| Some((node.node_id, node.listeners.first()?)));
    Ok((
        quorum,
        listeners
            .map(|(id, listener)| {
                (id, Address { host: listener.host.clone(), port: listener.port })
            })
            .collect(),
    ))
}

/// Both times are from the leader's clock.
pub(super) fn is_behind(voters: &[ReplicaState], replica: &ReplicaState) -> bool {
    let now = voters.iter().map(|voter| voter.last_caught_up_timestamp.0).max().unwrap_or(0);
    replica.last_caught_up_timestamp.0 < now.saturating_sub(VOTER_LAG_MAX_MS)
}

/// Asks all nodes at once.
async fn programs(
    like: &Admin,
    nodes: SortedMap<BrokerId, Address>,
) -> SortedMap<BrokerId, Program> {
    let ask = |(id, at): (BrokerId, Address)| {
        let mut admin = Admin::new(Vec::new()).with_connector(like.connector().clone());
        (id, tokio::spawn(async move { briefly(Program::at(&mut admin, &at)).await }))
    };
    let mut programs = SortedMap::new();
    for (id, task) in nodes.into_iter().map(ask).collect::<Vec<_>>() {
        programs.extend(task.await.ok().and_then(Result::ok).map(|program| (id, program)));
    }
    programs
}

impl State {
    /// Prints what is known even if the quorum cannot be described.
    pub(super) async fn describe(admin: &mut Admin, output: Output) -> Result<()> {
        let (metadata, described) = (admin.metadata(None).await?, quorum_and_voters(admin).await);
        let (quorum, mut nodes) = described.as_ref().cloned().unwrap_or_default();
        nodes.extend(metadata.brokers.iter().map(|broker| (broker.node_id, address(broker))));
        let moving = if described.is_ok() {
            briefly(super::moves::ongoing(admin)).await.ok().map(|all| all.len())
        } else {
            None
        };
        Self { metadata, quorum, programs: programs(admin, nodes).await, moving }.print(output);
        described.map(drop)
    }

    /// What is not in sync, and what the brokers report about themselves.
    pub(super) async fn check(admin: &mut Admin) -> Findings {
        let metadata = match admin.metadata(None).await {
            Ok(metadata) => metadata,
            Err(why) => {
                return Findings { problems: vec![format!("{why:#}")], warnings: Vec::new() };
            }
        };
        let mut findings = brokers::findings(admin, &metadata).await;
        findings.problems.extend(
            quorum(admin)
                .await
                .and_then(|quorum| {
                    Self { metadata, quorum, programs: SortedMap::new(), moving: None }.check_sync()
                })
                .err()
                .map(|why| format!("{why:#}")),
        );
        findings
    }

    fn check_sync(&self) -> Result<()> {
        let partitions = self.out_of_sync().count();
        let voters = self
            .quorum
            .current_voters
            .iter()
            .filter(|voter| is_behind(&self.quorum.current_voters, voter))
            .count();
        if partitions + voters == 0 {
            return Ok(());
        }
        Err(anyhow!(
            "{partitions} partition(s) and {voters} voter(s) are not in sync; `klamm cluster \
             describe` lists them"
        ))
    }

    fn print(&self, output: Output) {
        let rows = self.out_of_sync().map(|(topic, it)| {
            let leader = Some(it.leader_id.0).filter(|id| *id >= 0);
            [
                json!(topic),
                json!(it.partition_index.0),
                json!(leader),
                ids(&it.replica_nodes),
                ids(&it.isr_nodes),
            ]
        });
        let out_of_sync = Table::new(["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR"], rows);
        let (id, brokers, quorum) = (&self.metadata.cluster_id, self.brokers(), self.quorum());
        let observers = self.quorum.observers.iter().map(|it| {
            [json!(it.replica_id.0), self.lag(it), json!(it.replica_directory_id.to_string())]
        });
        let observers = Table::new(["OBSERVER", "LAG", "DIRECTORY"], observers);
        if output.json {
            let (brokers, quorum, out_of_sync) =
                (brokers.to_json(), quorum.to_json(), out_of_sync.to_json());
            let object = json!({
                "cluster_id": id, "brokers": brokers, "quorum": quorum, "observers": observers.to_json(), "out_of_sync": out_of_sync,
                "moving": self.moving,
            });
            outln!("{object}");
        } else {
            outln!("cluster {}\n", id.as_deref().unwrap_or("-").escape_debug());
            brokers.print();
            outln!("");
            quorum.print();
            if !observers.is_empty() {
                outln!("");
                observers.print();
            }
            if let Some(moving @ 1..) = self.moving {
                outln!("\n{moving} partition(s) are moving; `klamm cluster moves` lists them");
            }
            outln!(
                "\n{}",
                if out_of_sync.is_empty() {
                    "all replicas are in sync"
                } else {
                    "partitions that are not in sync:"
                }
            );
            if !out_of_sync.is_empty() {
                out_of_sync.print();
            }
        }
        if self.metadata.brokers.len() > 1
            && partitions(&self.metadata)
                .any(|(topic, it)| topic == OFFSETS_TOPIC && it.replica_nodes.len() == 1)
        {
            eprintln!(
                "klamm: warning: `{OFFSETS_TOPIC}` has only one replica; `klamm cluster \
                 rebalance` adds more"
            );
        }
    }

    fn out_of_sync(&self) -> impl Iterator<Item = (&str, &MetadataResponsePartition)> {
        partitions(&self.metadata)
            .filter(|(_, it)| it.leader_id.0 < 0 || it.isr_nodes.len() < it.replica_nodes.len())
    }

    /// An offline broker is listed, without an address, if it has replicas.
    fn brokers(&self) -> Table {
        let mut counts: SortedMap<BrokerId, (usize, usize)> =
            self.metadata.brokers.iter().map(|it| (it.node_id, (0, 0))).collect();
        for (_, partition) in partitions(&self.metadata) {
            for id in &partition.replica_nodes {
                let (replicas, leaders) = counts.entry(*id).or_default();
                *replicas += 1;
                *leaders += usize::from(*id == partition.leader_id);
            }
        }
        let rows = counts.into_iter().map(|(id, (replicas, leaders))| {
            let online = self.metadata.brokers.iter().find(|it| it.node_id == id);
            let (at, rack) =
                (online.map(|it| address(it).to_string()), online.and_then(|it| it.rack.as_ref()));
            [
                json!(id.0),
                json!(if online.is_some() { "online" } else { "offline" }),
                json!(at),
                json!(rack),
                json!(replicas),
                json!(leaders),
                self.program(id),
            ]
        });
        Table::new(["BROKER", "STATE", "ADDRESS", "RACK", "REPLICAS", "LEADERS", "PROGRAM"], rows)
    }

    fn quorum(&self) -> Table {
        let rows = self.quorum.current_voters.iter().map(|voter| {
            let state = match (
                voter.replica_id == self.quorum.leader_id,
                is_behind(&self.quorum.current_voters, voter),
            ) {
                (true, _) => "leader",
                (false, true) => "behind",
                (false, false) => "follower",
            };
            [
                json!(voter.replica_id.0),
                json!(state),
                self.lag(voter),
                json!(voter.replica_directory_id.to_string()),
                self.program(voter.replica_id),
            ]
        });
        Table::new(["VOTER", "STATE", "LAG", "DIRECTORY", "PROGRAM"], rows)
    }

    fn lag(&self, replica: &ReplicaState) -> Value {
        json!(self.quorum.high_watermark.0.saturating_sub(replica.log_end_offset.0.max(0)).max(0))
    }

    fn program(&self, id: BrokerId) -> Value {
        json!(self.programs.get(&id).map(ToString::to_string))
    }
}
