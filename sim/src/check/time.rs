//! Nothing expires before its true time: whatever a node's clock shows, it expires by a time that
//! is not ahead, and stamps with one that is not behind.

use super::Oracle;
use crate::plan::Plan;
use klamm_config::TopicConfig;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::CLOCK_TOLERANCE_MS;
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
    offset_ms: i64,
    elapsed_ms: i64,
    believed_error_ms: i64,
    drift_ppm: i64,
    stamp_lag_ms: i64,
    dated_ahead_ms: i64,
    /// When each batch of a topic with `retention.ms` was first appended.
    appended: SortedMap<(PartitionId, Offset, LeaderEpoch), i64>,
}

impl TrueTime {
    fn now(&self) -> i64 {
        self.origin_ms + self.offset_ms + self.elapsed_ms
    }

    fn error_ms(&self) -> i64 {
        self.believed_error_ms + self.elapsed_ms * self.drift_ppm / 1_000_000 + PRECISION_MS
    }
}

impl Oracle {
    /// Switches these checks on, for a run that began at `origin`.
    pub(crate) fn enable_time_checks(&mut self, plan: &Plan, origin: Timestamp) {
        self.time = Some(TrueTime {
            origin_ms: origin.0,
            offset_ms: 0,
            elapsed_ms: 0,
            believed_error_ms: plan.trusted_clock_error_ms(),
            drift_ppm: plan.drift_ppm(),
            stamp_lag_ms: plan.stamp_lag_ms(),
            dated_ahead_ms: plan.dated_ahead_ms(),
            appended: SortedMap::new(),
        });
    }

    pub(super) fn advance_time(&mut self, now: u64) {
        if let Some(time) = &mut self.time {
            time.elapsed_ms = (now / 1_000_000).cast_signed();
        }
    }

    /// A scenario lets time pass by moving all clocks.
    pub(crate) fn on_clocks_moved(&mut self, offset_ms: i64) {
        if let Some(time) = &mut self.time {
            time.offset_ms = offset_ms;
        }
    }

    /// The latest time by which anything may expire. Without a plan, that is the node's.
    pub(super) fn expiry_time(&self, view: View<'_>) -> Timestamp {
        self.time.as_ref().map_or(view.cluster_time().0, |time| {
            Timestamp(time.now() + time.error_ms() + time.dated_ahead_ms)
        })
    }

    /// Whether the plan sets a clock so far off that expiry may be held back for minutes.
    pub(super) fn may_expiry_lag(&self) -> bool {
        self.time.as_ref().is_some_and(|time| time.stamp_lag_ms > 0)
    }

    pub(super) fn check_time(&self, view: View<'_>) -> Verdict {
        let Some(time) = &self.time else { return Ok(()) };
        if !view.is_serving() {
            return Ok(());
        }
        let (earliest, latest) = view.cluster_time();
        if earliest.0 > time.now() + time.error_ms() {
            return Err(format!(
                "the time for expiry is ahead of the true time [by {} ms]",
                earliest.0 - time.now()
            ));
        }
        // A node learns only with its next fetch that all clocks were moved, and a view shows the
        // time of its last input.
        let behind_ms = time.now() - time.offset_ms - latest.0;
        if behind_ms > time.error_ms() + time.stamp_lag_ms + CLOCK_TOLERANCE_MS {
            return Err(format!("the time for stamps is behind the true time [by {behind_ms} ms]"));
        }
        Ok(())
    }

    pub(super) fn record_append_times(&mut self, partition: &Partition, batches: &[Batch]) {
        let config = &partition.config;
        let Some(time) = &mut self.time else { return };
        if !config.cleanup.delete || config.retention_ms.is_none() {
            return;
        }
        for header in batches.iter().map(Batch::header) {
            let now = time.now();
            time.appended
                .entry((partition.id, header.base_offset, header.leader_epoch))
                .or_insert(now);
        }
    }

    /// `time` is that of a record in the batch. If a broker has stamped it, the true time of the
    /// append counts, in case its clock was ahead.
    pub(super) fn true_timestamp(
        &self,
        id: PartitionId,
        batch: &Batch,
        time: Timestamp,
    ) -> Timestamp {
        let header = batch.header();
        let appended = self
            .time
            .as_ref()
            .and_then(|time| time.appended.get(&(id, header.base_offset, header.leader_epoch)));
        appended
            .filter(|_| header.is_log_append_time() || header.is_control())
            .map_or(time, |at| time.min(Timestamp(*at)))
    }

    /// Whether the batch was appended long enough ago to expire, whatever its timestamp.
    pub(super) fn has_aged(&self, id: PartitionId, batch: &Batch, config: &TopicConfig) -> bool {
        let (Some(time), Some(keep)) = (&self.time, config.retention_ms) else { return true };
        let appended =
            time.appended.get(&(id, batch.header().base_offset, batch.header().leader_epoch));
        appended.is_none_or(|at| {
            time.now() - at + time.error_ms() + time.stamp_lag_ms >= keep.min(DAY_MS)
        })
    }
}
