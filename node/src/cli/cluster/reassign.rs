//! Carries out a rebalance or a decommission. All progress is in the cluster, so a command may be
//! interrupted and repeated.

use super::plan::{Plan, Racks};
use super::racks::{self, Placement, Review};
use super::state::{from_controller, partitions, quorum};
use super::throttle::{self, Copies, Throttle};
use super::{elections, lost, moves};
use crate::cli::ask::{accept, address};
use crate::cli::configs::{self, BROKER};
use crate::cli::confirm::Confirm;
use crate::cli::log_dirs::LogDirs;
use crate::cli::output::{Table, ids, outln};
use anyhow::{Result, anyhow, bail};
use clap::Args;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::wire::api::unregister_broker::UnregisterBrokerRequest;
use klamm_protocol::{ApiKey, Response};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CORDON: &str = "cordoned.log.dirs";
/// The replication factor of the internal topics in a cluster that is large enough.
const INTERNAL_REPLICAS: usize = 3;
/// How far a broker's metadata may be behind the controller.
const METADATA_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct Options {
    #[command(flatten)]
    confirm: Confirm,
    /// Limit each broker's copying to this many bytes per second. At the end, the former throttles
    /// are restored
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(i64).range(1..))]
    throttle: Option<i64>,
}

/// The cluster as it will be when its current reassignments are complete.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) metadata: MetadataResponse,
    /// In the order in which they should move: each topic gives up the same share.
    pub(super) partitions: Vec<(TopicPartition, Vec<BrokerId>)>,
    pub(super) moving: Copies,
    pub(super) dirs: LogDirs,
}

#[derive(Debug)]
struct Move {
    part: TopicPartition,
    from: Vec<BrokerId>,
    to: Vec<BrokerId>,
}

impl Options {
    /// With `may_lower`, partitions with more than `replicas` lose some.
    pub(super) async fn rebalance(
        &self,
        admin: &mut Admin,
        topics: &[String],
        replicas: Option<usize>,
        may_lower: bool,
    ) -> Result<()> {
        let layout = Layout::read(admin, Some(topics).filter(|topics| !topics.is_empty())).await?;
        let racks = layout.racks(admin, &BTreeSet::new()).await?;
        let internal: Vec<&str> = layout
            .metadata
            .topics
            .iter()
            .filter(|it| it.is_internal)
            .filter_map(|it| it.name.as_deref())
            .collect();
        let wanted = |topic: &str, current: usize| {
            let least =
                if internal.contains(&topic) { INTERNAL_REPLICAS.min(racks.len()) } else { 0 };
            replicas.unwrap_or(0).max(least).max(if may_lower { 0 } else { current })
        };
        let kept = layout.partitions.iter().filter(|(part, current)| {
            replicas.is_some_and(|asked| asked < wanted(&part.topic, current.len()))
        });
        if let kept @ 1.. = kept.count() {
            eprintln!(
                "klamm: warning: {kept} partition(s) keep more replicas; `--topic NAME --lower` \
                 removes some, except of internal topics"
            );
        }
        let mut plan = layout.plan(&racks, wanted)?;
        plan.balance(&Vec::from_iter(
            layout
                .partitions
                .iter()
                .map(|(part, _)| layout.dirs.sizes.get(part).copied().unwrap_or(0)),
        ));
        let moves = layout.moves(plan);
        if self.approve(admin, &layout, &racks, &moves).await? {
            self.execute(admin, &layout, &moves).await?;
            confirm(admin, &moves).await?;
            // A partition whose preferred leader cannot take over now keeps its leader.
            elections::elect(
                admin,
                layout.partitions.iter().map(|(part, _)| part).collect(),
                false,
            )
            .await?;
            outln!("the cluster is balanced");
        }
        Ok(())
    }

    pub(super) async fn decommission(
        &self,
        admin: &mut Admin,
        brokers: BTreeSet<BrokerId>,
    ) -> Result<()> {
        let layout = Layout::read(admin, None).await?;
        let holds = |layout: &Layout, broker| {
            layout
                .partitions
                .iter()
                .find(|(_, replicas)| replicas.contains(&broker))
                .map(|(part, _)| part.clone())
        };
        let registered = registered(admin).await;
        let is_known = |id: &&BrokerId| {
            registered.as_ref().is_none_or(|all| all.contains(*id))
                || holds(&layout, **id).is_some()
        };
        if let Some(id) = brokers.iter().find(|id| !is_known(id)) {
            bail!("broker {id} is not registered; `klamm cluster describe` lists the brokers");
        }
        let racks = layout.racks(admin, &brokers).await?;
        let moves = layout.moves(layout.plan(&racks, |_, current| current)?);
        if !self.approve(admin, &layout, &racks, &moves).await? {
            for broker in brokers
                .iter()
                .filter(|id| layout.metadata.brokers.iter().all(|it| it.node_id != **id))
            {
                outln!("broker {broker} is offline, and would be unregistered");
            }
            return Ok(());
        }
        for broker in layout.metadata.brokers.iter().filter(|it| brokers.contains(&it.node_id)) {
            cordon(admin, broker.node_id, &address(broker)).await;
        }
        self.execute(admin, &layout, &moves).await?;
        // A topic may have been created meanwhile.
        let after = Layout::read(admin, None).await?;
        let voters = quorum(admin).await?.current_voters;
        for broker in brokers {
            if let Some(part) = holds(&after, broker) {
                bail!("broker {broker} still has a replica of {part}; run this command again");
            }
            if voters.iter().any(|voter| voter.replica_id == broker) {
                outln!(
                    "node {broker} is also a voter; to retire it as a controller, first run \
                     `klamm cluster remove-voter {broker}`"
                );
            }
            if after.metadata.brokers.iter().any(|it| it.node_id == broker) {
                outln!(
                    "broker {broker} has no replicas; stop it, and run this command again to \
                     unregister it"
                );
                continue;
            }
            unregister(admin, broker).await?;
        }
        Ok(())
    }

    /// Shows the plan, and what it gives up. Returns whether to carry it out.
    async fn approve(
        &self,
        admin: &mut Admin,
        layout: &Layout,
        usable: &Racks,
        moves: &[Move],
    ) -> Result<bool> {
        if self.confirm.dry_run && !moves.is_empty() {
            let rows = moves.iter().map(|it| {
                [json!(&*it.part.topic), json!(it.part.partition.0), ids(&it.from), ids(&it.to)]
            });
            Table::new(["TOPIC", "PARTITION", "REPLICAS", "NEW REPLICAS"], rows).print();
        }
        let copies: usize = moves.iter().map(|it| it.added().len()).sum();
        outln!(
            "{} partition(s) to change, {copies} replica(s) to copy, {} already moving",
            moves.len(),
            layout.moving.len()
        );
        let Review { weakened, remaining } = layout.review_racks(admin, usable, moves).await;
        remaining.iter().for_each(|reason| eprintln!("klamm: warning: {reason}"));
        let mut losses: Vec<String> = weakened
            .iter()
            .map(|reason| format!("this weakens the spread over racks: {reason}"))
            .collect();
        let lowered = moves.iter().filter(|it| it.to.len() < it.from.len());
        if let Some(fewest) = lowered.clone().map(|it| it.to.len()).min() {
            let deleted: usize = lowered.clone().map(|it| it.from.len() - it.to.len()).sum();
            losses.push(format!(
                "this deletes {deleted} replica(s) of {} partition(s), and leaves as few as \
                 {fewest}",
                lowered.count()
            ));
        }
        self.confirm.approve(&losses)
    }

    async fn execute(&self, admin: &mut Admin, layout: &Layout, moves: &[Move]) -> Result<()> {
        let mut copies = layout.moving.clone();
        for planned in moves {
            let [senders, receivers] = copies.entry(planned.part.clone()).or_default();
            senders.extend(&planned.from);
            receivers.extend(planned.added());
        }
        let throttle = match self.throttle.filter(|_| !copies.is_empty()) {
            Some(rate) => Throttle::set(admin, &copies, rate).await?,
            None => Throttle::default(),
        };
        let (resized, moved): (Vec<&Move>, Vec<&Move>) =
            moves.iter().partition(|it| it.from.len() != it.to.len());
        // Stale metadata still lists the replicas that a reassignment has removed. A plan made from
        // it must not keep them.
        for (batch, may_resize) in [(resized, true), (moved, false)] {
            moves::submit(
                admin,
                &Vec::from_iter(batch.iter().map(|it| (&it.part, Some(&it.to[..])))),
                may_resize,
            )
            .await?;
        }
        if moves.iter().any(|it| !it.added().is_empty()) {
            outln!("if this is interrupted, the moves go on; run the same command again to finish");
        }
        moves::wait_for(admin, &copies.into_keys().collect()).await?;
        match throttle.remove(admin).await {
            Err(why) if self.throttle.is_some() => {
                bail!("{why:#}; run this command again to remove its throttle")
            }
            Err(why) => {
                eprintln!("klamm: warning: cannot remove the throttles of earlier runs: {why:#}")
            }
            Ok(_) => {}
        }
        if throttle::has_foreign_rate(admin).await {
            eprintln!(
                "klamm: warning: replication is still throttled by rates that this command did \
                 not set; see `klamm cluster config --broker ID`"
            );
        }
        Ok(())
    }
}

impl Move {
    fn added(&self) -> Vec<BrokerId> {
        self.to.iter().copied().filter(|id| !self.from.contains(id)).collect()
    }
}

impl Layout {
    pub(super) async fn read(admin: &mut Admin, topics: Option<&[String]>) -> Result<Self> {
        let mut targets = from_controller(moves::ongoing(admin)).await?;
        // The controller answered that, and a broker's metadata is a moment behind it.
        tokio::time::sleep(moves::POLL_INTERVAL).await;
        let metadata = admin.metadata(topics).await?;
        let (mut ranked, mut moving) = (Vec::new(), Copies::new());
        for topic in &metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            let message = (topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                .then_some("the topic does not exist");
            accept(&format!("`{name}`"), topic.error_code, message)?;
            for partition in topic.partitions.iter().filter(|it| !it.replica_nodes.is_empty()) {
                let part = TopicPartition::new(name, partition.partition_index.0);
                let ongoing = targets.remove(&part);
                moving.extend(
                    ongoing.clone().map(|it| (part.clone(), [it.replicas, it.adding_replicas])),
                );
                let target = ongoing.map(|it| {
                    it.replicas
                        .into_iter()
                        .filter(|id| !it.removing_replicas.contains(id))
                        .collect()
                });
                let rank = (u64::from(part.partition.0.unsigned_abs()) << 32)
                    / topic.partitions.len() as u64;
                ranked.push((
                    rank,
                    part,
                    target.unwrap_or_else(|| partition.replica_nodes.clone()),
                ));
            }
        }
        ranked.shared_sort();
        let mut dirs = LogDirs::default();
        for broker in &metadata.brokers {
            if let Err(why) = dirs.add(admin, &metadata, broker).await {
                eprintln!(
                    "klamm: warning: planning without the sizes on broker {}, and whether it is \
                     cordoned: {why:#}",
                    broker.node_id
                );
            }
        }
        Ok(Self {
            metadata,
            partitions: ranked.into_iter().map(|(_, part, replicas)| (part, replicas)).collect(),
            moving,
            dirs,
        })
    }

    /// The brokers that remain. A move cannot complete without all of them, nor without a leader to
    /// copy from.
    async fn racks(&self, admin: &mut Admin, leaving: &BTreeSet<BrokerId>) -> Result<Racks> {
        let remain = self.metadata.brokers.iter().filter(|it| {
            !leaving.contains(&it.node_id) && !self.dirs.cordoned.contains(&it.node_id)
        });
        let racks: Racks = remain.map(|it| (it.node_id, it.rack.clone())).collect();
        let holders = self.partitions.iter().flat_map(|(_, replicas)| replicas);
        let missing: BTreeSet<BrokerId> = holders
            .copied()
            .filter(|id| !racks.contains_key(id) && !leaving.contains(id))
            .collect();
        if let Some(id) = missing.first() {
            let all: Vec<String> = missing.union(leaving).map(ToString::to_string).collect();
            let problem = if self.dirs.cordoned.contains(id) {
                format!("is cordoned, but has replicas; unset its `{CORDON}`")
            } else {
                "is offline; start it".to_owned()
            };
            bail!("broker {id} {problem}, or run `klamm cluster decommission {}`", all.join(" "));
        }
        if let Some((topic, it)) = partitions(&self.metadata).find(|(_, it)| it.leader_id.0 < 0) {
            let advice = lost::advice(admin, &self.metadata, |_| true)
                .await
                .map(|advice| format!("\n{advice}"))
                .unwrap_or_default();
            let (index, replicas) = (it.partition_index, ids(&it.replica_nodes));
            bail!("{topic}-{index} has no leader; start one of the brokers {replicas}{advice}");
        }
        Ok(racks)
    }

    /// `wanted` gives the new replication factor, from the topic and the current one.
    fn plan<'a>(
        &self,
        racks: &'a Racks,
        wanted: impl Fn(&str, usize) -> usize,
    ) -> Result<Plan<'a>> {
        let partitions = self.partitions.iter().map(|(part, replicas)| {
            match wanted(&part.topic, replicas.len()) {
                wanted if wanted > racks.len() => Err(anyhow!(
                    "{part} needs {wanted} brokers, but would have only {}; add a broker first",
                    racks.len()
                )),
                wanted => Ok((replicas.clone(), wanted)),
            }
        });
        Ok(Plan::new(racks, partitions.collect::<Result<_, _>>()?))
    }

    /// Finds nothing in a cluster without racks.
    async fn review_racks(&self, admin: &mut Admin, usable: &Racks, moves: &[Move]) -> Review {
        const MIN_INSYNC: &str = "min.insync.replicas";
        let online: Racks =
            self.metadata.brokers.iter().map(|it| (it.node_id, it.rack.clone())).collect();
        if online.values().all(Option::is_none) {
            return Review::default();
        }
        let names: Vec<String> =
            self.metadata.topics.iter().filter_map(|topic| topic.name.clone()).collect();
        let mut min_insync = BTreeMap::<String, usize>::new();
        for (topic, described) in
            configs::describe_topics(admin, &names, &[MIN_INSYNC]).await.unwrap_or_default()
        {
            let value = described
                .ok()
                .and_then(|described| configs::value(&described, MIN_INSYNC)?.parse().ok());
            min_insync.extend(value.map(|value| (topic, value)));
        }
        let targets: BTreeMap<&TopicPartition, &[BrokerId]> =
            moves.iter().map(|it| (&it.part, &it.to[..])).collect();
        let mut placements = Vec::new();
        for (part, from) in &self.partitions {
            let to = targets.get(part).copied().unwrap_or(from);
            // A partition never needs more in-sync replicas than it has.
            placements.push(Placement {
                part,
                from,
                to,
                min_insync: min_insync.get(&*part.topic).map_or(1, |it| to.len().min(*it)),
            });
        }
        racks::review(&online, usable, &placements)
    }

    fn moves(&self, plan: Plan<'_>) -> Vec<Move> {
        let changed = self
            .partitions
            .iter()
            .zip(plan.into_assignments())
            .filter(|((_, from), to)| from != to);
        let mut moves: Vec<Move> = changed
            .map(|((part, from), to)| Move { part: part.clone(), from: from.clone(), to })
            .collect();
        moves.shared_sort_by(|a, b| a.part.cmp(&b.part));
        moves
    }
}

/// A reassignment also ends when someone cancels or replaces it.
async fn confirm(admin: &mut Admin, moves: &[Move]) -> Result<()> {
    let wait = Wait::every(moves::POLL_INTERVAL).for_at_most(METADATA_DELAY);
    let targets: BTreeMap<&TopicPartition, &[BrokerId]> =
        moves.iter().map(|it| (&it.part, &it.to[..])).collect();
    let count_missed = |metadata: &MetadataResponse| {
        let missed = partitions(metadata).filter(|(topic, it)| {
            targets
                .get(&TopicPartition::new(*topic, it.partition_index.0))
                .is_some_and(|target| *target != it.replica_nodes)
        });
        missed.count()
    };
    let missed = poll_until!(wait, count_missed(&admin.metadata(None).await?), |it| it == 0);
    if missed > 0 {
        bail!(
            "{missed} move(s) were cancelled or replaced; run this command again to balance the \
             cluster"
        );
    }
    Ok(())
}

/// All registered brokers, fenced or not. `None` if the broker is too old to say.
async fn registered(admin: &mut Admin) -> Option<BTreeSet<BrokerId>> {
    let at = address(admin.metadata(Some(&[])).await.ok()?.brokers.first()?);
    admin.negotiate(&at, ApiKey::DescribeCluster, 2).await.ok().filter(|version| *version == 2)?;
    let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
    let Response::DescribeCluster(cluster) = admin.send_to(&at, request.into(), 2).await.ok()?
    else {
        return None;
    };
    cluster
        .error_code
        .is_none()
        .then(|| cluster.brokers.iter().map(|broker| broker.broker_id).collect())
}

/// Keeps new replicas off a broker, or warns that it cannot.
async fn cordon(admin: &mut Admin, id: BrokerId, at: &Address) {
    let change = configs::change(CORDON.to_owned(), Some("*".to_owned()));
    match configs::alter(admin, Some(at), BROKER, &[id.to_string()], &[change]).await {
        Ok(()) => outln!(
            "cordoned broker {id}; to keep it after all, run `klamm cluster config \
                     --broker {id} --unset {CORDON}`"
        ),
        Err(why) => {
            eprintln!("klamm: warning: broker {id} may get replicas of new topics: {why:#}")
        }
    }
}

async fn unregister(admin: &mut Admin, broker: BrokerId) -> Result<()> {
    let response = admin.call(UnregisterBrokerRequest { broker_id: broker }, 0).await?;
    accept(
        &format!("cannot unregister broker {broker}"),
        response.error_code,
        response.error_message.as_deref(),
    )?;
    outln!("unregistered broker {broker}");
    Ok(())
}
