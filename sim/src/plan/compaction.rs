//! The compacted topic of a run and the log cleaner's settings, which also apply to the offsets
//! topic.

use super::pick;
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// The compacted workload and the log cleaner's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CompactionKnobs {
    /// The number of keys per partition.
    pub keys: u32,
    /// `retention.ms` of the topic, if its policy is `compact,delete`.
    pub retention_ms: Option<i64>,
    /// The segment size.
    pub segment_bytes: u32,
    /// `log.cleaner.min.cleanable.ratio`, in hundredths
    pub dirty_percent: u32,
    /// `log.cleaner.delete.retention.ms`
    pub delete_retention_ms: i64,
    /// `log.cleaner.min.compaction.lag.ms`
    pub min_lag_ms: i64,
    /// `log.cleaner.max.compaction.lag.ms`
    pub max_lag_ms: i64,
    /// `log.cleaner.backoff.ms`
    pub backoff_ms: u64,
    /// `log.cleaner.dedupe.buffer.size`
    pub key_bytes: u64,
    /// A producer's longest pause between two batches.
    pub think_ms: u64,
    /// Whether nodes crash while a cleaned segment is swapped in.
    #[serde(default, rename = "deadly")]
    pub crashes_in_swap: bool,
}

/// A third of the clusters remove tombstones and markers after this time, so that replicas catch up
/// with logs that have lost some.
const SHORT_RETENTION_MS: i64 = 500;
/// In the other clusters they outlive the run unless a clock jumps, so a consumer must see them
/// whichever replicas it reads from.
const LONG_RETENTION_MS: i64 = 600_000;

impl CompactionKnobs {
    pub(super) fn on_cluster(self) -> Self {
        let delete_retention_ms =
            if self.has_short_retention() { self.delete_retention_ms } else { LONG_RETENTION_MS };
        Self { delete_retention_ms, ..self }
    }

    pub(crate) fn has_short_retention(&self) -> bool {
        self.delete_retention_ms <= SHORT_RETENTION_MS
    }
}

/// Two in five runs have a compacted topic.
pub(super) fn compaction(rng: &mut Rng) -> Option<CompactionKnobs> {
    let min_lag_ms = *pick(rng, &[0, 0, 500]);
    let knobs = CompactionKnobs {
        keys: *pick(rng, &[3, 12, 60]),
        retention_ms: *pick(rng, &[None, None, Some(8_000)]),
        segment_bytes: *pick(rng, &[300, 1_000, 5_000]),
        dirty_percent: *pick(rng, &[1, 20, 50]),
        delete_retention_ms: *pick(rng, &[500, 2_000, 10_000]),
        min_lag_ms,
        max_lag_ms: *pick(rng, &[1_000, 5_000, i64::MAX]),
        backoff_ms: *pick(rng, &[100, 500, 2_000]),
        key_bytes: *pick(rng, &[140, 1 << 20, 1 << 20]),
        think_ms: *pick(rng, &[20, 100, 300]),
        crashes_in_swap: false,
    };
    let is_enabled = rng.random_ratio(2, 5);
    is_enabled.then_some(CompactionKnobs { crashes_in_swap: rng.random_bool(0.5), ..knobs })
}
