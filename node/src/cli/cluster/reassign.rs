//! Carries out a rebalance or a decommission. All progress is in the cluster, so a command may be interrupted and repeated.

use super::plan::{Plan, Racks};
use super::state::{partitions, quorum};
use crate::cli::ask::{accept, address};
use crate::cli::configs::{self, BROKER, TOPIC};
use crate::cli::output::{Table, ids, outln};
use crate::client::admin::{Admin, unexpected_response};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use klamm_core::client::TopicPartition;
use klamm_core::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_core::id::BrokerId;
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::alter_partition_reassignments::{AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic};
use klamm_core::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_core::wire::api::list_partition_reassignments::ListPartitionReassignmentsRequest;
use klamm_core::wire::api::metadata::MetadataResponse;
use klamm_core::wire::api::unregister_broker::UnregisterBrokerRequest;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// Partitions or topics in one request.
const BATCH: usize = 1000;
const TIMEOUT_MS: i32 = 25_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polls that may fail in a row, as during a controller failover.
const FAILURES_MAX: u32 = 60;
/// The replication factor of the internal topics in a cluster that is large enough.
const INTERNAL_REPLICAS: usize = 3;

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Show the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Limit each broker's copying to this many bytes per second. Replaces any replication throttles, and removes them at the end
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(1..))]
    throttle: Option<i64>,
}

/// The cluster as it will be when its current reassignments are complete.
#[derive(Debug)]
struct Layout {
    metadata: MetadataResponse,
    /// In the order in which they should move: each topic gives up the same share.
    partitions: Vec<(TopicPartition, Vec<BrokerId>)>,
    moving: BTreeSet<TopicPartition>,
}

#[derive(Debug)]
struct Move {
    part: TopicPartition,
    from: Vec<BrokerId>,
    to: Vec<BrokerId>,
}

impl Options {
    pub(super) async fn rebalance(&self, admin: &mut Admin, topics: &[String], replicas: Option<usize>) -> Result<(), String> {
        let layout = Layout::read(admin, Some(topics).filter(|topics| !topics.is_empty())).await?;
        let racks = layout.racks(None)?;
        let internal: Vec<&str> = layout.metadata.topics.iter().filter(|it| it.is_internal).filter_map(|it| it.name.as_deref()).collect();
        let least = |topic: &str| replicas.unwrap_or(0).max(if internal.contains(&topic) { INTERNAL_REPLICAS.min(racks.len()) } else { 0 });
        let mut plan = layout.plan(&racks, least)?;
        plan.balance();
        self.execute(admin, &layout, &layout.moves(plan)).await?;
        if !self.dry_run {
            elect_preferred_leaders(admin, &layout).await?;
            outln!("the cluster is balanced");
        }
        Ok(())
    }

    pub(super) async fn decommission(&self, admin: &mut Admin, broker: BrokerId) -> Result<(), String> {
        let layout = Layout::read(admin, None).await?;
        let racks = layout.racks(Some(broker))?;
        self.execute(admin, &layout, &layout.moves(layout.plan(&racks, |_| 0)?)).await?;
        if self.dry_run {
            return Ok(());
        }
        // A topic may have been created meanwhile.
        let after = Layout::read(admin, None).await?;
        if let Some((part, _)) = after.partitions.iter().find(|(_, replicas)| replicas.contains(&broker)) {
            return Err(format!("broker {broker} still has a replica of {part}; run this command again"));
        }
        if quorum(admin).await?.current_voters.iter().any(|voter| voter.replica_id == broker) {
            outln!("node {broker} is also a voter; to retire it as a controller, first run `kafka-metadata-quorum remove-controller`");
        }
        if after.metadata.brokers.iter().any(|it| it.node_id == broker) {
            outln!("broker {broker} has no replicas; stop it, and run this command again to unregister it");
            return Ok(());
        }
        let response = admin.send(Request::UnregisterBroker(UnregisterBrokerRequest { broker_id: broker }), 0).await?;
        let Response::UnregisterBroker(response) = response else { return Err(unexpected_response(&response)) };
        accept(&format!("cannot unregister broker {broker}"), response.error_code, response.error_message.as_deref())?;
        outln!("unregistered broker {broker}");
        Ok(())
    }

    async fn execute(&self, admin: &mut Admin, layout: &Layout, moves: &[Move]) -> Result<(), String> {
        if self.dry_run && !moves.is_empty() {
            let rows = moves.iter().map(|it| [json!(&*it.part.topic), json!(it.part.partition.0), ids(&it.from), ids(&it.to)]);
            Table::new(["TOPIC", "PARTITION", "REPLICAS", "NEW REPLICAS"], rows).print();
        }
        let copies: usize = moves.iter().map(|it| it.to.iter().filter(|id| !it.from.contains(id)).count()).sum();
        outln!("{} partition(s) to change, {copies} replica(s) to copy, {} already moving", moves.len(), layout.moving.len());
        if self.dry_run {
            return Ok(());
        }
        let awaited: BTreeSet<TopicPartition> = moves.iter().map(|it| it.part.clone()).chain(layout.moving.iter().cloned()).collect();
        if self.throttle.is_some() && !awaited.is_empty() {
            set_throttle(admin, awaited.iter().map(|part| part.topic.to_string()).collect(), self.throttle).await?;
        }
        let (resized, moved): (Vec<&Move>, Vec<&Move>) = moves.iter().partition(|it| it.from.len() != it.to.len());
        for batch in resized.chunks(BATCH).chain(moved.chunks(BATCH)) {
            submit(admin, batch).await?;
        }
        if copies > 0 {
            outln!("if this is interrupted, the moves go on; run the same command again to finish");
        }
        wait_for(admin, &awaited).await?;
        if self.throttle.is_some() {
            // An interrupted run may have throttled topics that have finished since.
            let topics = admin.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name).collect();
            set_throttle(admin, topics, None).await?;
        } else if is_throttled(admin, &layout.metadata).await {
            eprintln!(
                "klamm: warning: replication is still throttled; to remove the throttle, run this command again with `--throttle BYTES`"
            );
        }
        Ok(())
    }
}

impl Layout {
    async fn read(admin: &mut Admin, topics: Option<&[String]>) -> Result<Self, String> {
        let mut targets = reassignments(admin).await?;
        // The controller answered that, and a broker's metadata is a moment behind it.
        tokio::time::sleep(POLL_INTERVAL).await;
        let metadata = admin.metadata(topics).await?;
        let (mut ranked, mut moving) = (Vec::new(), BTreeSet::new());
        for topic in &metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            accept(&format!("`{name}`"), topic.error_code, None)?;
            for partition in topic.partitions.iter().filter(|it| !it.replica_nodes.is_empty()) {
                let part = TopicPartition::new(name, partition.partition_index.0);
                let target = targets.remove(&part);
                moving.extend(target.is_some().then(|| part.clone()));
                let rank = (u64::from(part.partition.0.unsigned_abs()) << 32) / topic.partitions.len() as u64;
                ranked.push((rank, part, target.unwrap_or_else(|| partition.replica_nodes.clone())));
            }
        }
        ranked.shared_sort();
        Ok(Self { metadata, partitions: ranked.into_iter().map(|(_, part, replicas)| (part, replicas)).collect(), moving })
    }

    /// The brokers that remain. A move cannot complete without all of them, nor without a leader to copy from.
    fn racks(&self, leaving: Option<BrokerId>) -> Result<Racks, String> {
        let racks: Racks =
            self.metadata.brokers.iter().filter(|it| Some(it.node_id) != leaving).map(|it| (it.node_id, it.rack.clone())).collect();
        let mut holders = self.partitions.iter().flat_map(|(_, replicas)| replicas);
        if let Some(id) = holders.find(|id| !racks.contains_key(id) && Some(**id) != leaving) {
            return Err(format!("broker {id} is offline; start it, or run `klamm cluster decommission {id}`"));
        }
        if let Some((topic, it)) = partitions(&self.metadata).find(|(_, it)| it.leader_id.0 < 0) {
            return Err(format!("{topic}-{} has no leader; start one of the brokers {}", it.partition_index, ids(&it.replica_nodes)));
        }
        Ok(racks)
    }

    /// `least` gives the smallest replication factor of a topic.
    fn plan<'a>(&self, racks: &'a Racks, least: impl Fn(&str) -> usize) -> Result<Plan<'a>, String> {
        let partitions = self.partitions.iter().map(|(part, replicas)| match replicas.len().max(least(&part.topic)) {
            wanted if wanted > racks.len() => {
                Err(format!("{part} needs {wanted} brokers, but would have only {}; add a broker first", racks.len()))
            }
            wanted => Ok((replicas.clone(), wanted)),
        });
        Ok(Plan::new(racks, partitions.collect::<Result<_, _>>()?))
    }

    fn moves(&self, plan: Plan<'_>) -> Vec<Move> {
        let changed = self.partitions.iter().zip(plan.into_assignments()).filter(|((_, from), to)| from != to);
        let mut moves: Vec<Move> = changed.map(|((part, from), to)| Move { part: part.clone(), from: from.clone(), to }).collect();
        moves.shared_sort_by(|a, b| a.part.cmp(&b.part));
        moves
    }
}

/// The target replicas of each partition that is being reassigned.
async fn reassignments(admin: &mut Admin) -> Result<SortedMap<TopicPartition, Vec<BrokerId>>, String> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: None };
    let response = admin.send(Request::ListPartitionReassignments(request), 0).await?;
    let Response::ListPartitionReassignments(response) = response else { return Err(unexpected_response(&response)) };
    accept("cannot list reassignments", response.error_code, response.error_message.as_deref())?;
    let all = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic.name.as_str(), it)));
    let targets = all.map(|(topic, it)| {
        (
            TopicPartition::new(topic, it.partition_index.0),
            it.replicas.iter().copied().filter(|id| !it.removing_replicas.contains(id)).collect(),
        )
    });
    Ok(targets.collect())
}

/// `moves` are sorted, and either all or none of them change the replication factor.
async fn submit(admin: &mut Admin, moves: &[&Move]) -> Result<(), String> {
    let partition = |it: &&Move| ReassignablePartition { partition_index: it.part.partition, replicas: Some(it.to.clone()) };
    let topic =
        |moves: &[&Move]| ReassignableTopic { name: moves[0].part.topic.to_string(), partitions: moves.iter().map(partition).collect() };
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        // Stale metadata still lists the replicas that a reassignment has removed. A plan made from it must not keep them.
        allow_replication_factor_change: moves.iter().any(|it| it.from.len() != it.to.len()),
        topics: moves.chunk_by(|a, b| a.part.topic == b.part.topic).map(topic).collect(),
    };
    let response = admin.send(Request::AlterPartitionReassignments(request), 1).await?;
    let Response::AlterPartitionReassignments(response) = response else { return Err(unexpected_response(&response)) };
    accept("cannot reassign partitions", response.error_code, response.error_message.as_deref())?;
    let mut all = response.responses.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (&topic.name, it)));
    all.try_for_each(|(topic, it)| {
        accept(&format!("cannot reassign {topic}-{}", it.partition_index), it.error_code, it.error_message.as_deref())
    })
}

async fn wait_for(admin: &mut Admin, awaited: &BTreeSet<TopicPartition>) -> Result<(), String> {
    // It draws on a terminal only.
    let style = ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} partitions {elapsed}").expect("a valid template");
    let (bar, mut failures) = (ProgressBar::new(awaited.len() as u64).with_style(style), 0);
    loop {
        match reassignments(admin).await.map(|ongoing| ongoing.keys().filter(|part| awaited.contains(part)).count()) {
            Ok(0) => return Ok(()),
            Ok(left) => {
                bar.set_position((awaited.len() - left) as u64);
                failures = 0;
            }
            Err(why) if failures == FAILURES_MAX => return Err(why),
            Err(_) => failures += 1,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the first broker has a throttle rate of its own, as all have after an interrupted run. `false` if that cannot be read.
async fn is_throttled(admin: &mut Admin, metadata: &MetadataResponse) -> bool {
    const DYNAMIC_BROKER: i8 = 2;
    let Some(broker) = metadata.brokers.iter().min_by_key(|it| it.node_id) else { return false };
    let found = configs::describe(admin, Some(&address(broker)), BROKER, &broker.node_id.to_string()).await.unwrap_or_default();
    found.iter().any(|it| it.name.ends_with(".replication.throttled.rate") && it.config_source == DYNAMIC_BROKER)
}

/// Throttles the replicas of `topics` that are not in sync (KIP-73). Without a rate, removes the throttles.
async fn set_throttle(admin: &mut Admin, topics: BTreeSet<String>, rate: Option<i64>) -> Result<(), String> {
    let changes = |key: &str, value: Option<String>| {
        ["leader", "follower"].map(|side| configs::change(format!("{side}.replication.throttled.{key}"), value.clone()))
    };
    for broker in admin.metadata(Some(&[])).await?.brokers {
        let rates = changes("rate", rate.map(|rate| rate.to_string()));
        configs::alter(admin, Some(&address(&broker)), BROKER, &[broker.node_id.to_string()], &rates).await?;
    }
    for batch in Vec::from_iter(topics).chunks(BATCH) {
        configs::alter(admin, None, TOPIC, batch, &changes("replicas", rate.map(|_| "*".to_owned()))).await?;
    }
    Ok(())
}

/// A partition whose preferred leader cannot take over now keeps its leader.
async fn elect_preferred_leaders(admin: &mut Admin, layout: &Layout) -> Result<(), String> {
    let sorted: SortedSet<&TopicPartition> = layout.partitions.iter().map(|(part, _)| part).collect();
    for batch in Vec::from_iter(sorted).chunks(BATCH) {
        let topics = batch.chunk_by(|a, b| a.topic == b.topic).map(|parts| TopicPartitions {
            topic: parts[0].topic.to_string(),
            partitions: parts.iter().map(|part| part.partition).collect(),
        });
        let request = ElectLeadersRequest { election_type: 0, topic_partitions: Some(topics.collect()), timeout_ms: TIMEOUT_MS };
        let response = admin.send(Request::ElectLeaders(request), 2).await?;
        let Response::ElectLeaders(response) = response else { return Err(unexpected_response(&response)) };
        accept("cannot elect the preferred leaders", response.error_code, None)?;
    }
    Ok(())
}
