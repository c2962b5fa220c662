//! How the nodes of a plan are configured and formatted.

use super::NODE;
use crate::plan::Plan;
use crate::plan::{CLUSTER, GROUP_BYTES_MAX, controller_endpoint, limits};
use bytes::Bytes;
use klamm_config::{Durability, quorum};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::records::control::first_checkpoint as first_checkpoint_of;
use klamm_store::{Identity, MetaProperties, Options as StoreOptions};
use std::collections::BTreeSet;

/// A simulated broker rejects records when it has fewer free bytes than this.
pub(crate) const RESERVE_BYTES: u64 = 8_000;

/// Kafka's selector that sends clients to replicas in their rack.
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

type Properties = Vec<(&'static str, String)>;

/// A node's properties.
pub(crate) fn properties(plan: &Plan, node: u32) -> Properties {
    if let Some(given) = &plan.properties {
        return given.iter().cloned().chain((plan.nodes > 1).then(|| quorum_of(plan))).collect();
    }
    let mut all = base_properties(plan);
    add_metadata_log_properties(plan, node, &mut all);
    add_consumer_group_properties(plan, &mut all);
    add_timeouts_and_fetch_sizes(plan, &mut all);
    add_workload_properties(plan, &mut all);
    all.extend(plan.security.into_iter().flat_map(|knobs| knobs.properties()));
    all.extend(plan.tiering.into_iter().flat_map(|knobs| knobs.properties()));
    if plan.has_small_limits {
        all.extend(limits::PROPERTIES.map(|(key, limit)| (key, limit.to_string())));
    }
    if plan.idles {
        all.push(("offsets.retention.minutes", "1".to_owned()));
    }
    if let Some(rack) = plan.rack_of(node).filter(|_| node > plan.controllers) {
        all.push(("broker.rack", rack));
        all.push(("replica.selector.class", RACK_AWARE.to_owned()));
    }
    if plan.nodes > 1 {
        add_cluster_properties(plan, &mut all);
    }
    all
}

fn base_properties(plan: &Plan) -> Properties {
    let durability = match plan.durability {
        Durability::Fsync => "fsync",
        Durability::PageCache => "page-cache",
    };
    vec![
        ("log.durability", durability.to_owned()),
        ("log.journal.bytes", plan.journal_bytes.to_string()),
        ("log.recovery.interval.bytes", plan.recovery_bytes.to_string()),
        ("num.partitions", "2".to_owned()),
        ("offsets.topic.num.partitions", "2".to_owned()),
        ("transaction.state.log.num.partitions", "2".to_owned()),
        ("transaction.state.log.replication.factor", plan.replication.to_string()),
        ("share.coordinator.state.topic.num.partitions", "2".to_owned()),
        ("share.coordinator.state.topic.replication.factor", plan.replication.to_string()),
        ("share.coordinator.state.topic.min.isr", plan.min_isr.to_string()),
        ("group.initial.rebalance.delay.ms", "0".to_owned()),
        ("group.min.session.timeout.ms", "500".to_owned()),
        ("log.retention.check.interval.ms", "1000".to_owned()),
        ("producer.id.expiration.check.interval.ms", "1000".to_owned()),
        ("offsets.retention.check.interval.ms", "1000".to_owned()),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "1000".to_owned()),
        (
            "log.cleaner.backoff.ms",
            plan.compaction.map_or(1_000, |knobs| knobs.backoff_ms).to_string(),
        ),
        ("group.consumer.max.session.timeout.ms", "3600000".to_owned()),
        ("group.max.bytes", GROUP_BYTES_MAX.to_string()),
        // A broker that starts during an outage must outlast it.
        ("initial.broker.registration.timeout.ms", i32::MAX.to_string()),
        (
            "group.max.size",
            if plan.has_small_groups && !plan.groups.is_empty() { "3" } else { "1000" }.to_owned(),
        ),
    ]
}

fn add_metadata_log_properties(plan: &Plan, node: u32, all: &mut Properties) {
    // A single node is never exempt, or the settings would apply to no node.
    if let Some(metadata) =
        plan.metadata.filter(|metadata| plan.nodes == 1 || metadata.exempt_node != Some(node))
    {
        all.push((
            "metadata.log.max.record.bytes.between.snapshots",
            metadata.snapshot_bytes.to_string(),
        ));
        all.push(("metadata.log.max.snapshot.interval.ms", metadata.snapshot_ms.to_string()));
        all.push(("metadata.max.retention.bytes", metadata.retention_bytes.to_string()));
        all.push(("internal.metadata.log.segment.bytes", metadata.segment_bytes.to_string()));
        all.push(("controller.quorum.fetch.snapshot.max.bytes", metadata.chunk_bytes.to_string()));
    }
}

fn add_consumer_group_properties(plan: &Plan, all: &mut Properties) {
    let session = plan.consumer_session_or_default().as_millis();
    all.extend(
        ["group.consumer.min.session.timeout.ms", "group.consumer.session.timeout.ms"]
            .map(|key| (key, session.to_string())),
    );
    let heartbeat_keys =
        ["group.consumer.min.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms"];
    all.extend(heartbeat_keys.map(|key| (key, (session / 4).to_string())));
    all.push((
        "group.consumer.max.size",
        if plan.has_small_groups { "3" } else { "1000" }.to_owned(),
    ));
}

fn add_timeouts_and_fetch_sizes(plan: &Plan, all: &mut Properties) {
    if let Some(knobs) = plan.quorum_timeouts {
        all.push(("controller.quorum.election.timeout.ms", knobs.election_ms.to_string()));
        all.push(("controller.quorum.election.backoff.max.ms", knobs.backoff_ms.to_string()));
        all.push(("controller.quorum.fetch.timeout.ms", knobs.fetch_ms.to_string()));
        all.push(("controller.quorum.request.timeout.ms", knobs.request_ms.to_string()));
        all.push(("controller.quorum.fetch.max.bytes", knobs.fetch_bytes.to_string()));
    }
    if let Some(knobs) = plan.fetchers {
        all.push(("replica.fetch.max.bytes", knobs.partition_bytes.to_string()));
        all.push(("replica.fetch.response.max.bytes", knobs.response_bytes.to_string()));
        all.push(("replica.fetch.min.bytes", knobs.min_bytes.to_string()));
        all.push(("replica.fetch.wait.max.ms", knobs.wait_ms.to_string()));
    }
    if let Some(count) = plan.fetch_sessions {
        all.push(("max.incremental.fetch.session.cache.slots", count.to_string()));
    }
}

/// Compaction, transactions, share groups and streams groups.
fn add_workload_properties(plan: &Plan, all: &mut Properties) {
    if let Some(knobs) = plan.compaction {
        all.push(("offsets.topic.segment.bytes", knobs.segment_bytes.to_string()));
        all.push(("log.cleaner.min.cleanable.ratio", format!("0.{:02}", knobs.dirty_percent)));
        all.push(("log.cleaner.delete.retention.ms", knobs.delete_retention_ms.to_string()));
        all.push(("log.cleaner.min.compaction.lag.ms", knobs.min_lag_ms.to_string()));
        all.push(("log.cleaner.max.compaction.lag.ms", knobs.max_lag_ms.to_string()));
        all.push(("log.cleaner.dedupe.buffer.size", knobs.key_bytes.to_string()));
    }
    if let Some(knobs) = plan.transactions {
        all.extend(
            plan.compaction.map(|knobs| {
                ("transaction.state.log.segment.bytes", knobs.segment_bytes.to_string())
            }),
        );
        all.push(("transactional.id.expiration.ms", knobs.id_expiration_ms.to_string()));
    }
    if plan.share_group.is_some() {
        all.push(("group.share.min.record.lock.duration.ms", "1000".to_owned()));
        all.push(("share.coordinator.state.topic.segment.bytes", "4000".to_owned()));
        all.push(("share.coordinator.state.topic.prune.interval.ms", "3000".to_owned()));
    }
    if let Some(knobs) = plan.streams_group {
        all.push(("group.streams.num.standby.replicas", knobs.standby_replicas.to_string()));
        all.push(("group.streams.initial.rebalance.delay.ms", "300".to_owned()));
    }
}

/// The property with which nodes find the metadata quorum.
fn quorum_of(plan: &Plan) -> (&'static str, String) {
    let of_voters =
        |named: &dyn Fn(u32) -> String| plan.voters().map(named).collect::<Vec<_>>().join(",");
    match plan.quorum {
        None => ("controller.quorum.voters", of_voters(&|node| format!("{node}@node-{node}:9093"))),
        Some(_) => {
            ("controller.quorum.bootstrap.servers", of_voters(&|node| format!("node-{node}:9093")))
        }
    }
}

/// The properties that matter only with several nodes.
fn add_cluster_properties(plan: &Plan, all: &mut Properties) {
    all.push(quorum_of(plan));
    if !plan.omits_replication_keys() {
        all.push(("min.insync.replicas", plan.min_isr.to_string()));
        all.push(("default.replication.factor", plan.replication.to_string()));
    }
    // If unset, it is limited by the number of brokers at the time when all voters have
    // registered. That may be 1, and the only replica must not be on the node that loses data.
    if plan.controllers > 0 || plan.loses_a_copy() {
        all.push(("offsets.topic.replication.factor", plan.replication.to_string()));
    }
    all.push(("broker.heartbeat.interval.ms", (plan.session_ms / 4).to_string()));
    all.push(("broker.session.timeout.ms", plan.session_ms.to_string()));
    all.push(("replica.lag.time.max.ms", plan.lag_ms.to_string()));
    all.push(("log.dir.stall.timeout.ms", plan.bounds().disk_stall.as_millis().to_string()));
    all.push(("log.dir.probation.ms", "300".to_owned()));
    all.push(("replica.high.watermark.checkpoint.interval.ms", "1000".to_owned()));
    all.push(("leader.imbalance.check.interval.seconds", plan.imbalance_s.to_string()));
}

/// The id of a node's first log directory.
pub(crate) fn directory(node: u32) -> Uuid {
    numbered_directory(node, 0)
}

fn numbered_directory(node: u32, more: u32) -> Uuid {
    let mut id = [6u8.wrapping_add((node + more) as u8); 16];
    id[15] ^= ((node + more) >> 8) as u8;
    // The sum alone is unique only in small clusters.
    if node >= 20 {
        id[..4].copy_from_slice(&(!node).to_be_bytes());
    }
    Uuid(id)
}

/// The ids of a node's log directories, after all of them were reformatted `formats` times and the
/// second one alone `seconds` times.
pub(crate) fn directories(plan: &Plan, node: u32, formats: u32, seconds: u32) -> Vec<Uuid> {
    (0..plan.disks)
        .map(|disk| numbered_directory(node, 100 * formats + disk * (20 + 1000 * seconds)))
        .collect()
}

/// The id of a node's metadata log directory after it was reformatted `formats` times.
pub(crate) fn metadata_directory(node: u32, formats: u32) -> Uuid {
    numbered_directory(node, 100 * formats)
}

/// The voters before the metadata log names any.
pub(crate) fn first_voters(plan: &Plan) -> BTreeSet<Voter> {
    plan.first_voters().into_iter().map(|node| (BrokerId(node as i32), directory(node))).collect()
}

/// The seed of a node's random number generator.
pub(crate) fn seed_of(plan: &Plan, node: u32) -> u64 {
    plan.seed ^ (u64::from(node - NODE) << 32)
}

pub(crate) fn store_options(plan: &Plan) -> StoreOptions {
    StoreOptions {
        index_interval_bytes: plan.index_interval,
        index_run: plan.index_run,
        open_files: plan.open_files,
        recoveries: 2,
        ..StoreOptions::DEFAULT
    }
}

/// The cluster id and node id that a node's disks are formatted with.
pub(crate) fn owner(node: u32) -> Identity {
    Identity { cluster: CLUSTER.to_owned(), node: BrokerId(node as i32) }
}

/// The `meta.properties` that formatting writes.
pub(crate) fn meta(node: u32) -> MetaProperties {
    MetaProperties { owner: owner(node), directory: directory(node) }
}

/// The bootstrap checkpoint of an initial voter of a dynamic quorum. It lists the initial voters,
/// and the other controllers join later.
pub(crate) fn first_checkpoint(plan: &Plan, node: u32) -> Option<Bytes> {
    let first = plan.first_voters();
    if plan.quorum.is_none() || !first.contains(&node) {
        return None;
    }
    let voter = |node: &u32| {
        quorum::voter(BrokerId(*node as i32), directory(*node), &[controller_endpoint(*node)])
    };
    Some(first_checkpoint_of(first.iter().map(voter).collect(), Timestamp(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The plan has three nodes and one initial voter.
    #[test]
    fn offsets_topic_is_replicated_if_a_node_may_lose_data() {
        let plan = Plan::general(350).on(3);
        assert!(plan.loses_a_copy() && plan.first_voters() == [1]);
        assert!(
            properties(&plan, 1).contains(&("offsets.topic.replication.factor", "3".to_owned()))
        );
    }
}
