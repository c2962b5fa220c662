//! `klamm cluster elect --from-bucket`: continues tiered partitions whose replicas are all lost.
//!
//! It reassigns them to live brokers, and elects one of the empty replicas uncleanly. That leader
//! restarts its log at the end of the bucket's records (docs/internals/adr/0024). A former replica
//! that returns finds that it was reassigned, and deletes its log.

use super::state::partitions;
use super::{elections, moves};
use crate::brokers::Connected;
use crate::cli::configs;
use crate::cli::confirm::Confirm;
use crate::cli::offsets;
use crate::cli::output::{ids, outln};
use anyhow::{Result, anyhow, bail};
use klamm_client::admin::reassign::{self, Layout, Plan, Racks};
use klamm_config::remote::ENABLE;
use klamm_net::client::admin::Admin;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::metadata::{MetadataResponse, MetadataResponsePartition};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const COPY_DISABLE: &str = "remote.log.copy.disable";
/// A broker that has just started does not write the bucket for up to 30 s.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

fn is_online(
    metadata: &MetadataResponse,
    partition: &MetadataResponsePartition,
    replica: BrokerId,
) -> bool {
    metadata.brokers.iter().any(|broker| broker.node_id == replica)
        && !partition.offline_replicas.contains(&replica)
}

/// Those of `names` that are tiered, and whether their uploads are disabled.
async fn tiered(admin: &mut Admin, names: BTreeSet<&str>) -> Result<BTreeMap<String, bool>> {
    let (names, mut tiered) =
        (Vec::from_iter(names.into_iter().map(str::to_owned)), BTreeMap::new());
    for (name, described) in
        configs::describe_topics(admin, &names, &[ENABLE, COPY_DISABLE]).await?
    {
        let described = described?;
        let is_set = |key| configs::value(&described, key) == Some("true");
        tiered.extend(is_set(ENABLE).then(|| (name, is_set(COPY_DISABLE))));
    }
    Ok(tiered)
}

/// A sentence that names this command, if it applies to one of the chosen partitions.
pub(super) async fn advice(
    admin: &mut Admin,
    metadata: &MetadataResponse,
    is_chosen: impl Fn(&TopicPartition) -> bool,
) -> Option<String> {
    let lost = partitions(metadata).filter(|(topic, it)| {
        it.leader_id.0 < 0
            && !it.replica_nodes.iter().any(|id| is_online(metadata, it, *id))
            && is_chosen(&TopicPartition::new(*topic, it.partition_index.0))
    });
    let topics = Vec::from_iter(
        tiered(admin, lost.map(|(topic, _)| topic).collect()).await.ok()?.into_keys(),
    )
    .join(" ");
    (!topics.is_empty()).then(|| {
        format!(
            "if all replicas of a tiered partition are lost, continue it from the bucket with \
             `klamm cluster elect --from-bucket {topics}`"
        )
    })
}

pub(super) async fn continue_from_bucket(
    admin: &mut Admin,
    parts: &BTreeSet<TopicPartition>,
    confirm: Confirm,
) -> Result<()> {
    let layout = super::reassign::read(admin, None).await?;
    let tiered = tiered(admin, parts.iter().map(|part| &*part.topic).collect()).await?;
    if let Some(part) = parts.iter().find(|part| !tiered.contains_key(&*part.topic)) {
        bail!(
            "`{}` is not tiered, so the bucket has none of its records; nothing was changed",
            part.topic
        );
    }
    let lost = find_lost(&layout, parts)?;
    let (mut targets, mut losses) = (Vec::new(), Vec::new());
    for ((part, before), to) in layout.partitions.iter().zip(place(&layout, &lost)?) {
        let Some(from) = lost.get(part) else { continue };
        let (from, brokers) = (ids(from), ids(&to));
        let uploads =
            if tiered[&*part.topic] { format!(" ({COPY_DISABLE} is set)") } else { String::new() };
        let fewer = if to.len() < before.len() {
            format!(", and lowers its replication factor to {}", to.len())
        } else {
            String::new()
        };
        losses.push(format!(
            "{part}: this moves it from the brokers {from} to {brokers}, deletes the records that \
             were not uploaded{uploads}{fewer}"
        ));
        targets.push((part, to));
    }
    if !losses.is_empty() {
        losses.push(format!(
            "{} partition(s) may lose acknowledged records; only their former replicas know how \
             many",
            lost.len()
        ));
    }
    if !confirm.approve(&losses)? {
        return Ok(());
    }
    let targets = BTreeMap::from_iter(targets);
    reassign::submit(
        &mut Connected(admin),
        &Vec::from_iter(targets.iter().map(|(part, to)| (*part, Some(&to[..])))),
        true,
    )
    .await?;
    let (elected, refused) = elections::elect(admin, lost.keys().collect(), true).await?;
    outln!(
        "elected {elected} leader(s); {} partition(s) needed no election",
        parts.len() - elected - refused.len()
    );
    if !refused.is_empty() {
        bail!("{}\nrun this command again to finish", refused.join("\n"));
    }
    await_leaders(admin, &Vec::from_iter(lost.into_keys())).await
}

/// Those of `parts` that have no leader, with their former replicas. Fails if one of these is
/// online.
fn find_lost(
    layout: &Layout,
    parts: &BTreeSet<TopicPartition>,
) -> Result<BTreeMap<TopicPartition, Vec<BrokerId>>> {
    let mut lost = BTreeMap::new();
    for (topic, partition) in partitions(&layout.metadata).filter(|(_, it)| it.leader_id.0 < 0) {
        let Some(part) = parts.get(&TopicPartition::new(topic, partition.partition_index.0)) else {
            continue;
        };
        // An interrupted run may have added replicas.
        let is_former =
            |id: &BrokerId| layout.moving.get(part).is_none_or(|[_, adding]| !adding.contains(id));
        let former: Vec<BrokerId> =
            partition.replica_nodes.iter().copied().filter(is_former).collect();
        if let Some(id) = former.iter().find(|id| is_online(&layout.metadata, partition, **id)) {
            bail!(
                "{part} has a replica on broker {id}, which may have more records than the bucket; \
                 nothing was changed. First elect such replicas with `klamm cluster elect \
                 --unclean {topic}`"
            );
        }
        lost.insert(part.clone(), former);
    }
    Ok(lost)
}

/// New replicas for each partition of the `layout`. Those that are not `lost` only count for the
/// load.
fn place(
    layout: &Layout,
    lost: &BTreeMap<TopicPartition, Vec<BrokerId>>,
) -> Result<Vec<Vec<BrokerId>>> {
    // A live broker is among these if its log directory has failed.
    let failed: BTreeSet<&BrokerId> = lost.values().flatten().collect();
    let usable =
        layout.metadata.brokers.iter().filter(|it| {
            !failed.contains(&it.node_id) && !layout.dirs.cordoned.contains(&it.node_id)
        });
    let racks: Racks = usable.map(|it| (it.node_id, it.rack.clone())).collect();
    if racks.is_empty() && !lost.is_empty() {
        bail!("no other broker is online and not cordoned; add a broker first");
    }
    let wanted = |(part, replicas): &(TopicPartition, Vec<BrokerId>)| {
        let count =
            replicas.iter().filter(|id| lost.contains_key(part) || racks.contains_key(*id)).count();
        (replicas.clone(), count.min(racks.len()))
    };
    Ok(Plan::new(&racks, layout.partitions.iter().map(wanted).collect()).into_assignments())
}

/// A new leader serves nothing until it has reached the bucket.
async fn await_leaders(admin: &mut Admin, parts: &[TopicPartition]) -> Result<()> {
    let wait = Wait::every(moves::POLL_INTERVAL).for_at_most(SERVE_TIMEOUT);
    let ends = poll_until!(wait, offsets::ends(admin, parts, false).await, |ends| ends.is_ok());
    let ends = ends.map_err(|why| {
        anyhow!(
            "{why:#}\nthe new leaders start serving when they reach the bucket; check `klamm \
             cluster health`"
        )
    })?;
    for (part, end) in ends {
        outln!("{part}: continues at offset {end}");
    }
    Ok(())
}
