//! Retention of records by age and size, and of producer ids by age. Source: Kafka's
//! `UnifiedLog.deleteOldSegments`.

use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_config::{TopicConfig, keys};
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::{mutant, probe};

/// Deletes the segments of all logs that are too old or too many. Followers take over their
/// leader's log start offset instead.
pub(super) fn enforce(cx: &mut Context, replicas: &mut ReplicaManager) {
    for id in replicas.ids() {
        advance_log_start(cx, replicas, id);
        replicas.delete_old_segments(cx, id);
    }
}

fn advance_log_start(cx: &mut Context, replicas: &mut ReplicaManager, id: PartitionId) {
    let Some(partition) = replicas.get(id).filter(|partition| partition.config.cleanup.delete)
    else {
        return;
    };
    let (config, high) = (partition.config.clone(), partition.leader().map(Leader::high_watermark));
    let (wall, latest) = (cx.time().for_retention(config.retention_ms), cx.wall());
    // The `tiering` component applies the retention of a tiered partition.
    let high = high.filter(|_| replicas.remote().topic(id).is_none());
    let new_start = replicas.update_log(cx, id, |log, ops| {
        log.fill_write_times(latest);
        let high = high?;
        // Any larger `retention.bytes` keeps the newest segment.
        let retains_nothing =
            config.retention_bytes == Some(0) && log.segments().active().bytes > 0;
        if retains_nothing || log.segments().is_active_expired(&config, wall) {
            log.roll_segment(ops);
        }
        mutant!(RetentionPastHw, let high = log.end());
        let start = Some(log.segments().retained_from(log.start(), high, &config, wall))
            .filter(|from| *from > log.start())?;
        let by_time = log.segments().retained_from(
            log.start(),
            high,
            &TopicConfig { retention_bytes: None, ..(*config).clone() },
            wall,
        );
        let time = config
            .retention_ms
            .filter(|_| by_time > log.start())
            .map(|ms| format!("retention.ms ({ms})"));
        let size = config
            .retention_bytes
            .filter(|_| by_time < start)
            .map(|bytes| format!("retention.bytes ({bytes})"));
        let limits = time.into_iter().chain(size).collect::<Vec<_>>().join(" and ");
        Some((
            start,
            format!(
                "{}: deleting the segments from offset {} to {start}: {limits} exceeded",
                log.name(),
                log.start()
            ),
        ))
    });
    if let Some((start, reason)) = new_start.flatten() {
        probe!("retention moves a log's start");
        cx.info(reason);
        replicas.advance_log_start(cx, id, start);
    }
}

/// Followers expire producers too. Otherwise the next leader would reject batches that the current
/// one accepts.
pub(super) fn expire_producers(cx: &mut Context, image: &Image, replicas: &mut ReplicaManager) {
    let expiration_ms: i64 = cx.property(image, keys::PRODUCER_ID_EXPIRATION_MS).into();
    mutant!(ProducerExpiryEarly, let expiration_ms = expiration_ms / 2);
    replicas.expire_producers(
        cx,
        Timestamp(cx.time().earliest().0.saturating_sub(expiration_ms.max(0))),
    );
}
