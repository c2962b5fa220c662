//! Carries out a rebalance or a decommission. All progress is in the cluster, so a command may be
//! interrupted and repeated.

use super::state::{from_controller, partitions, quorum};
use super::throttle::{self, Throttle};
use super::{elections, lost, moves};
use crate::brokers::Connected;
use crate::cli::ask::{accept, address};
use crate::cli::configs::{self, BROKER};
use crate::cli::confirm::Confirm;
use crate::cli::output::{Table, ids, outln};
use anyhow::{Result, bail};
use clap::Args;
use klamm_client::admin::reassign::{self, Factor, Layout, Move, Obstacle, Racks, Review};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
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

impl Options {
    /// With `may_lower`, partitions with more than `replicas` lose some.
    pub(super) async fn rebalance(
        &self,
        admin: &mut Admin,
        topics: &[String],
        replicas: Option<usize>,
        may_lower: bool,
    ) -> Result<()> {
        let layout = read(admin, Some(topics).filter(|topics| !topics.is_empty())).await?;
        let racks = usable(admin, &layout, &BTreeSet::new()).await?;
        let factor = Factor { replicas, may_lower };
        if let kept @ 1.. = layout.count_above(&racks, factor) {
            eprintln!(
                "klamm: warning: {kept} partition(s) keep more replicas; `--topic NAME --lower` \
                 removes some, except of internal topics"
            );
        }
        let moves = layout.rebalance(&racks, factor).map_err(anyhow::Error::msg)?;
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
        let layout = read(admin, None).await?;
        let registered = registered(admin).await;
        let is_known = |id: &&BrokerId| {
            registered.as_ref().is_none_or(|all| all.contains(*id))
                || layout.replica_on(**id).is_some()
        };
        if let Some(id) = brokers.iter().find(|id| !is_known(id)) {
            bail!("broker {id} is not registered; `klamm cluster describe` lists the brokers");
        }
        let racks = usable(admin, &layout, &brokers).await?;
        let moves = layout.drain(&racks).map_err(anyhow::Error::msg)?;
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
        let after = read(admin, None).await?;
        let voters = quorum(admin).await?.current_voters;
        for broker in brokers {
            if let Some(part) = after.replica_on(broker) {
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
        let min_insync =
            if layout.has_racks() { min_insync(admin, layout).await } else { BTreeMap::new() };
        let Review { losses, warnings } = layout.review(usable, moves, &min_insync);
        warnings.iter().for_each(|reason| eprintln!("klamm: warning: {reason}"));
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
        reassign::start(&mut Connected(admin), moves).await?;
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

/// Reads the layout of these topics, or of all.
pub(super) async fn read(admin: &mut Admin, topics: Option<&[String]>) -> Result<Layout> {
    let ongoing = from_controller(moves::ongoing(admin)).await?;
    Layout::read(&mut Connected(admin), ongoing, topics).await
}

/// The brokers that may hold replicas, or what the user must do first.
async fn usable(admin: &mut Admin, layout: &Layout, leaving: &BTreeSet<BrokerId>) -> Result<Racks> {
    match layout.usable(leaving) {
        Ok(racks) => Ok(racks),
        Err(Obstacle::Unusable(holders)) => {
            let id = holders.first().expect("the set is not empty");
            let all: Vec<String> = holders.union(leaving).map(ToString::to_string).collect();
            let problem = if layout.dirs.cordoned.contains(id) {
                format!("is cordoned, but has replicas; unset its `{CORDON}`")
            } else {
                "is offline; start it".to_owned()
            };
            bail!("broker {id} {problem}, or run `klamm cluster decommission {}`", all.join(" "))
        }
        Err(Obstacle::Leaderless(part, replicas)) => {
            let advice = lost::advice(admin, &layout.metadata, |_| true)
                .await
                .map(|advice| format!("\n{advice}"))
                .unwrap_or_default();
            bail!("{part} has no leader; start one of the brokers {}{advice}", ids(&replicas))
        }
    }
}

/// The `min.insync.replicas` of those topics for which it can be read.
async fn min_insync(admin: &mut Admin, layout: &Layout) -> BTreeMap<String, usize> {
    const MIN_INSYNC: &str = "min.insync.replicas";
    let names: Vec<String> =
        layout.metadata.topics.iter().filter_map(|topic| topic.name.clone()).collect();
    let mut min_insync = BTreeMap::new();
    for (topic, described) in
        configs::describe_topics(admin, &names, &[MIN_INSYNC]).await.unwrap_or_default()
    {
        let value = described
            .ok()
            .and_then(|described| configs::value(&described, MIN_INSYNC)?.parse().ok());
        min_insync.extend(value.map(|value| (topic, value)));
    }
    min_insync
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
