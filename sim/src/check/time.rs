//! The true time, by which the checks judge whether records may expire.

use super::Facts;
use crate::plan::Plan;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;

const DAY_MS: i64 = 86_400_000;
/// For rounding, and for a lead of the cluster's time that a node ignores.
const PRECISION_MS: i64 = 110;

/// The true time, and how far the nodes may be from it.
#[derive(Debug)]
pub(super) struct TrueTime {
    /// The wall clock time at which the run began.
    origin_ms: i64,
    /// How far a scenario has moved all clocks.
    pub(super) offset_ms: i64,
    elapsed_ms: i64,
    believed_error_ms: i64,
    drift_ppm: i64,
    pub(super) stamp_lag_ms: i64,
    dated_ahead_ms: i64,
    /// When each batch of a topic with `retention.ms` was first appended.
    appended: SortedMap<(PartitionId, Offset, LeaderEpoch), i64>,
}

impl TrueTime {
    pub(super) fn new(plan: &Plan, origin: Timestamp) -> Self {
        Self {
            origin_ms: origin.0,
            offset_ms: 0,
            elapsed_ms: 0,
            believed_error_ms: plan.trusted_clock_error_ms(),
            drift_ppm: plan.drift_ppm(),
            stamp_lag_ms: plan.stamp_lag_ms(),
            dated_ahead_ms: plan.dated_ahead_ms(),
            appended: SortedMap::new(),
        }
    }

    pub(super) fn advance(&mut self, now: u64) {
        self.elapsed_ms = (now / 1_000_000).cast_signed();
    }

    pub(super) fn now(&self) -> i64 {
        self.origin_ms + self.offset_ms + self.elapsed_ms
    }

    pub(super) fn error_ms(&self) -> i64 {
        self.believed_error_ms + self.elapsed_ms * self.drift_ppm / 1_000_000 + PRECISION_MS
    }

    pub(super) fn on_append(&mut self, partition: &Partition, batches: &[Batch]) {
        if partition.config.cleanup.delete && partition.config.retention_ms.is_some() {
            let now = self.now();
            for it in batches.iter().map(Batch::header) {
                self.appended.entry((partition.id, it.base_offset, it.leader_epoch)).or_insert(now);
            }
        }
    }
}

impl Facts {
    /// The latest time by which anything may expire. Without a plan, that is the node's.
    pub(super) fn expiry_time(&self, view: View<'_>) -> Timestamp {
        match &self.time {
            Some(time) => Timestamp(time.now() + time.error_ms() + time.dated_ahead_ms),
            None => view.cluster_time().0,
        }
    }

    /// Whether a record of this batch with timestamp `stamp` is older than `keep_ms` at `wall`.
    pub(super) fn is_older(
        &self,
        id: PartitionId,
        (batch, stamp): (&Batch, Timestamp),
        keep_ms: i64,
        wall: Timestamp,
    ) -> bool {
        let header = batch.header();
        let is_older = |stamp: i64| wall.0.saturating_sub(stamp) > keep_ms;
        let key = (id, header.base_offset, header.leader_epoch);
        let appended = self.time.as_ref().and_then(|time| Some((time, *time.appended.get(&key)?)));
        let Some((time, at)) = appended else { return is_older(stamp.0) };
        // If a broker has stamped it, the true time of the append counts, in case its clock was
        // ahead.
        let is_stamped = header.is_log_append_time() || header.is_control();
        // Whatever its timestamp, it must have been appended long enough ago.
        let age_ms = time.now() - at + time.error_ms() + time.stamp_lag_ms;
        (is_older(stamp.0) || (is_stamped && is_older(at))) && age_ms >= keep_ms.min(DAY_MS)
    }
}
