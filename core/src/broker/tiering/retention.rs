//! Retention of a tiered partition. `retention.*` covers both tiers, and takes effect through a manifest. `local.retention.*` deletes local segments
//! that a committed manifest covers, once they have been read back. Followers take over their leader's local start.

use super::writer::Writer;
use crate::broker::context::{ClusterTime, Context};
use crate::broker::replica::ReplicaManager;
use crate::config::TopicConfig;
use crate::id::Offset;
use crate::log::segments::{APPEND_RETENTION_MS, has_expired};
use crate::partition::PartitionId;
use crate::partition::leader::Leader;
use crate::remote::Manifest;
use crate::{mutant, probe};

/// The periodic check.
pub(super) fn enforce(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId, writer: &mut Writer) {
    roll(cx, replicas, id);
    delete_local(cx, replicas, id, writer);
    if writer.has_compared && !writer.expects_commit(replicas, id) {
        expire(cx, replicas, id, writer);
    }
}

/// While no manifest can be committed, deletes the local segments that have expired in both tiers.
///
/// The last of them stays. It shows a later leader that the records before it have expired, and are not lost.
pub(super) fn enforce_locally(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId, writer: &Writer) {
    roll(cx, replicas, id);
    if writer.has_compared {
        expire(cx, replicas, id, writer);
    }
    let Some((partition, leader)) = replicas.get(id).filter(|it| it.config.cleanup.delete).zip(replicas.leader(id)) else { return };
    let (log, config) = (&leader.log, &partition.config);
    let limit = if writer.has_compared { replicas.wanted_start(id).unwrap_or_default() } else { leader.high() };
    let expired = log.segments().retained_from(log.start(), limit, config, cx.time().for_retention(config.retention_ms));
    let witness = log.segments().all().iter().rfind(|segment| segment.base < expired && segment.bytes > 0);
    if let Some(start) = witness.map(|segment| segment.base).filter(|start| *start > log.start()) {
        probe!("expired local segments are deleted while the bucket cannot be written");
        cx.info(format!("{}: deleting the local segments from offset {} to {start}: retention exceeded", log.name(), log.start()));
        replicas.advance_log_start(cx, id, start);
    }
}

fn roll(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId) {
    let Some(local) = local_config(replicas, id) else { return };
    let (wall, latest) = (cx.time().for_retention(local.retention_ms), cx.wall());
    replicas.update_log(cx, id, |log, ops| {
        log.date_segments(latest);
        let retains_nothing = local.retention_bytes == Some(0) && log.segments().active().bytes > 0;
        if retains_nothing || log.segments().active_aged(&local, wall) {
            log.roll_segment(ops);
        }
    });
}

/// Has the next manifest drop what has expired. The log must continue the manifest.
pub(super) fn expire(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId, writer: &Writer) {
    let Some((partition, manifest)) = replicas.get(id).zip(replicas.manifest(id)) else { return };
    let (Some(leader), config) = (partition.leader(), &partition.config) else { return };
    let failed = if mutant!(FailedUploadsCount) { writer.failed_bytes } else { 0 };
    let (name, before, start) =
        (leader.log.name().to_owned(), manifest.start(), retained_from(leader, manifest, config, cx.time(), failed));
    // A restart can make the segment that `enforce_locally` has kept seem younger.
    let first = leader.log.segments().all().first().filter(|segment| segment.bytes > 0).map(|segment| segment.max_timestamp);
    let is_expiring = first.zip(config.retention_ms).is_some_and(|(newest, keep)| cx.wall().0.saturating_sub(newest.0) > keep);
    let deletes = config.cleanup.delete;
    replicas.set_gaps_lost(id, !(deletes && is_expiring));
    if deletes && start > replicas.wanted_start(id).unwrap_or(before) {
        probe!("retention moves the start of a tiered log");
        cx.info(format!("{name}: deleting the records from offset {before} to {start} in both tiers: retention exceeded"));
        replicas.delete_records(cx, id, start);
    }
}

/// The topic's config with its local limits, if this broker leads the partition.
fn local_config(replicas: &ReplicaManager, id: PartitionId) -> Option<TopicConfig> {
    let (topic, partition) = (replicas.tiered_topic(id)?, replicas.get(id).filter(|partition| partition.leader().is_some())?);
    Some(TopicConfig {
        retention_ms: topic.local_retention_ms,
        retention_bytes: topic.local_retention_bytes,
        ..(*partition.config).clone()
    })
}

pub(super) fn delete_local(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId, writer: &mut Writer) {
    let Some((leader, local)) = replicas.leader(id).zip(local_config(replicas, id)) else { return };
    let uploaded = match replicas.manifest(id) {
        Some(manifest) if writer.is_claimed() => manifest.end().min(leader.high()),
        None if mutant!(LocalDeletedUntracked) => leader.high(),
        Some(_) | None => return,
    };
    let (log, wall) = (&leader.log, cx.time().for_retention(local.retention_ms));
    let retained_from = |limit| log.segments().retained_from(log.start(), limit, &local, wall);
    writer.check_until = retained_from(uploaded);
    // With equal limits, the records expire in both tiers.
    let needs_check = replicas.tiered_topic(id).is_some_and(|topic| !topic.keeps_all_locally) && replicas.manifest(id).is_some();
    let start =
        if needs_check && !mutant!(UploadNotReadBack) { retained_from(uploaded.min(writer.checked_to)) } else { writer.check_until };
    if start == writer.check_until {
        // The rest of the last segment is checked again when it is due.
        writer.checked_to = start;
    }
    if start > log.start() {
        probe!("local segments are deleted after their upload");
        cx.info(format!("{}: deleting the local segments from offset {} to {start}, which are uploaded", log.name(), log.start()));
        replicas.advance_log_start(cx, id, start);
    }
}

/// Deletes the local records below the manifest's start.
pub(super) fn follow_manifest(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId) {
    let Some((leader, manifest)) = replicas.leader(id).zip(replicas.manifest(id)) else { return };
    let start = manifest.start().min(leader.high());
    if start > leader.log.start() {
        replicas.advance_log_start(cx, id, start);
    }
}

/// The log start offset that retention asks for. A local segment that is partly uploaded counts only with that part, which errs towards keeping records.
fn retained_from(leader: &Leader, manifest: &Manifest, config: &TopicConfig, time: &ClusterTime, extra_bytes: u64) -> Offset {
    let (log, wall) = (&leader.log, time.for_retention(config.retention_ms));
    let local_only = log.segments().all().iter().filter(|segment| segment.base >= manifest.end() || mutant!(RemoteBytesCountedTwice));
    let start = remote_start(manifest, config, time, local_only.map(|segment| segment.bytes).sum::<u64>() + extra_bytes);
    // Records expire in order, so a remote one that is young enough keeps all local ones. The local size alone may still exceed the limit.
    let by_local = TopicConfig { retention_ms: config.retention_ms.filter(|_| start >= manifest.end()), ..config.clone() };
    let local_start = log.segments().retained_from(log.start(), leader.high(), &by_local, wall);
    if local_start > log.start() { start.max(local_start) } else { start }.min(leader.high())
}

/// The end of the remote segments that have expired. `local_bytes` are not uploaded.
pub(super) fn remote_start(manifest: &Manifest, config: &TopicConfig, time: &ClusterTime, local_bytes: u64) -> Offset {
    let (bytes, wall) = (manifest.bytes() + local_bytes, time.for_retention(config.retention_ms));
    let mut excess = config.retention_bytes.map_or(0, |keep| bytes.saturating_sub(keep));
    let expired = manifest.segments().iter().take_while(|segment| {
        // A time that is far ahead came from a wrong clock, and would keep the segment for as long.
        let written = Some(segment.name.written()).filter(|written| written.0 <= time.latest().0.saturating_add(APPEND_RETENTION_MS));
        let is_aged = has_expired(config, segment.max_timestamp, written.unwrap_or(segment.max_timestamp), wall);
        let is_excess = excess >= segment.bytes.into();
        excess = excess.saturating_sub(segment.bytes.into());
        config.cleanup.delete && (is_aged || is_excess)
    });
    expired.last().map_or(manifest.start(), |segment| segment.end)
}
