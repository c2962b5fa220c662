//! Retention of a tiered partition. `retention.*` covers both tiers, and moves the log start
//! offset. `local.retention.*` deletes local segments that a committed manifest covers, once they
//! have been read back. Followers take over their leader's local start.

use super::writer::Writer;
use crate::broker::context::{ClusterTime, Context};
use crate::broker::replica::ReplicaManager;
use klamm_config::TopicConfig;
use klamm_log::log::segments::{APPEND_RETENTION_MS, has_expired};
use klamm_log::partition::leader::Leader;
use klamm_log::remote::Manifest;
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::{mutant, probe, required};

pub(super) fn roll(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId) {
    let Some(local) = local_config(replicas, id) else { return };
    let (wall, latest) = (cx.time().for_retention(local.retention_ms), cx.wall());
    replicas.update_log(cx, id, |log, ops| {
        log.fill_write_times(latest);
        let retains_nothing = local.retention_bytes == Some(0) && log.segments().active().bytes > 0;
        if retains_nothing || log.segments().is_active_expired(&local, wall) {
            log.roll_segment(ops);
        }
    });
}

/// Asks for the log start offset that `retention.*` gives. It needs no bucket.
pub(super) fn expire(
    cx: &mut Context,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    writer: &Writer,
) {
    let Some((partition, leader)) =
        replicas.get(id).filter(|it| it.config.cleanup.delete).zip(replicas.leader(id))
    else {
        return;
    };
    let before = replicas.remote().log_start(id, &leader.log).unwrap_or_default();
    let start = match replicas.remote().manifest(id).filter(|_| writer.has_compared) {
        Some(manifest) => {
            let local = local_only_bytes(leader, manifest);
            mutant!(FailedUploadsCount, let local = local * (1 + u64::from(writer.failures)));
            retained_from(leader, manifest, &partition.config, cx.time(), local)
        }
        None => retained_without_manifest(leader, before, &partition.config, cx.time()),
    };
    let name = leader.log.name().to_owned();
    if start > before && replicas.remote_mut().want_start(id, start) {
        probe!("retention moves the start of a tiered log");
        cx.info(format!(
            "{name}: deleting the records from offset {before} to {start} in both tiers: \
             retention exceeded"
        ));
    }
}

/// The records from `start` to the local start were appended before all local ones. That bounds
/// their timestamps.
fn retained_without_manifest(
    leader: &Leader,
    start: Offset,
    config: &TopicConfig,
    time: &ClusterTime,
) -> Offset {
    let (log, wall) = (&leader.log, time.for_retention(config.retention_ms));
    let written = log.segments().written_below(log.start().plus(1)).unwrap_or(wall);
    let newest = Timestamp(written.0.saturating_add(config.timestamp_after_max_ms));
    let is_remote_aged = start >= log.start() || has_expired(config, newest, written, wall);
    let by_local = TopicConfig {
        retention_ms: config.retention_ms.filter(|_| is_remote_aged),
        ..config.clone()
    };
    Some(log.segments().retained_from(log.start(), leader.high_watermark(), &by_local, wall))
        .filter(|local| *local > log.start())
        .unwrap_or(start)
}

/// The topic's config with its local limits, if this broker leads the partition.
fn local_config(replicas: &ReplicaManager, id: PartitionId) -> Option<TopicConfig> {
    let topic = replicas.remote().topic(id)?;
    let partition = replicas.get(id).filter(|partition| partition.leader().is_some())?;
    Some(TopicConfig {
        retention_ms: topic.local_retention_ms,
        retention_bytes: topic.local_retention_bytes,
        is_local_tier: true,
        ..(*partition.config).clone()
    })
}

pub(super) fn delete_local(
    cx: &mut Context,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    writer: &mut Writer,
) {
    // With equal limits, only the log start offset deletes records.
    let has_local_limit = replicas.remote().topic(id).is_some_and(|topic| !topic.keeps_all_locally);
    let Some((leader, local)) =
        replicas.leader(id).filter(|_| has_local_limit).zip(local_config(replicas, id))
    else {
        return;
    };
    let manifest = replicas.remote().manifest(id);
    let end = match manifest {
        Some(manifest)
            if writer.is_claimed() && replicas.remote().is_start_recorded(id, &leader.log) =>
        {
            Some(manifest.end().min(leader.high_watermark()))
        }
        Some(_) | None => None,
    };
    mutant!(LocalDeletedUntracked, let end = manifest.map_or(Some(leader.high_watermark()), |_| end));
    let Some(uploaded) = end else { return };
    let (log, wall) = (&leader.log, cx.time().for_retention(local.retention_ms));
    let retained_from = |limit| log.segments().retained_from(log.start(), limit, &local, wall);
    writer.check_until = retained_from(uploaded);
    let checked = uploaded.min(writer.checked_to);
    mutant!(UploadNotReadBack, let checked = uploaded);
    mutant!(LocalDeletedUntracked, let checked = manifest.map_or(uploaded, |_| checked));
    let start = retained_from(checked);
    if start == writer.check_until {
        // The rest of the last segment is checked again when it is due.
        writer.checked_to = start;
    }
    if start > log.start() {
        probe!("local segments are deleted after their upload");
        cx.info(format!(
            "{}: deleting the local segments from offset {} to {start}, which are uploaded",
            log.name(),
            log.start()
        ));
        replicas.advance_log_start(cx, id, start);
    }
}

/// The size of the local segments that are not uploaded. One that is partly uploaded counts only
/// with that part, which errs towards keeping records.
fn local_only_bytes(leader: &Leader, manifest: &Manifest) -> u64 {
    let segments = leader.log.segments().all().iter();
    segments
        .filter(|it| required!(RemoteBytesCountedTwice, it.base >= manifest.end()))
        .map(|it| it.bytes)
        .sum()
}

/// The log start offset that retention asks for.
fn retained_from(
    leader: &Leader,
    manifest: &Manifest,
    config: &TopicConfig,
    time: &ClusterTime,
    local_only_bytes: u64,
) -> Offset {
    let (log, wall) = (&leader.log, time.for_retention(config.retention_ms));
    let start = remote_start(manifest, config, time, local_only_bytes);
    // Records expire in order, so a remote one that is young enough keeps all local ones. The local
    // size alone may still exceed the limit.
    let by_local = TopicConfig {
        retention_ms: config.retention_ms.filter(|_| start >= manifest.end()),
        ..config.clone()
    };
    let local_start =
        log.segments().retained_from(log.start(), leader.high_watermark(), &by_local, wall);
    if local_start > log.start() { start.max(local_start) } else { start }
        .min(leader.high_watermark())
}

/// The end of the remote segments that have expired. `local_bytes` are not uploaded.
fn remote_start(
    manifest: &Manifest,
    config: &TopicConfig,
    time: &ClusterTime,
    local_bytes: u64,
) -> Offset {
    let (bytes, wall) = (manifest.bytes() + local_bytes, time.for_retention(config.retention_ms));
    let mut excess = config.retention_bytes.map_or(0, |keep| bytes.saturating_sub(keep));
    let expired = manifest.segments().iter().take_while(|segment| {
        // A time that is far ahead came from a wrong clock, and would keep the segment for as long.
        let written = Some(segment.name.written())
            .filter(|written| written.0 <= time.latest().0.saturating_add(APPEND_RETENTION_MS));
        let is_aged = has_expired(
            config,
            segment.max_timestamp,
            written.unwrap_or(segment.max_timestamp),
            wall,
        );
        let is_excess = excess >= segment.bytes.into();
        excess = excess.saturating_sub(segment.bytes.into());
        is_aged || is_excess
    });
    expired.last().map_or(manifest.start(), |segment| segment.end)
}
