//! Tiered storage in a run: the brokers' and topics' settings, and the bucket's faults.

use super::Plan;
use super::{LOAD, MS, Retention, SECOND, Trim, pick};
use crate::random::Random as _;
use klamm_protocol::rng;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// `remote.list.offsets.request.timeout.ms`
pub(crate) const LIST_OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of a run with tiered topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TieringKnobs {
    /// `remote.log.segment.bytes`
    pub segment_bytes: u64,
    /// `remote.log.cache.bytes` and `remote.log.upload.buffer.bytes`
    pub memory_bytes: u64,
    /// `remote.log.upload.interval.ms`
    pub upload_ms: u64,
    /// `local.retention.ms` or `local.retention.bytes`
    pub local: Retention,
    /// When an operator enables tiering, in ns. `None` if the topics are created with it.
    pub enabled_at: Option<u64>,
    /// The longest that a request to the bucket usually takes, in ns.
    pub latency: u64,
    /// The percentage of requests that are throttled, slow, corrupt, or time out.
    pub faults: u32,
    /// The start and end of a period in which all requests fail, in ns.
    pub outage: Option<(u64, u64)>,
    /// On the madsim tier, a new cluster is restored from the bucket as it was at this time, in ns.
    pub lost_at: Option<u64>,
    /// The start and end of a period in which the brokers reach another bucket, in ns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swap: Option<(u64, u64, WrongBucket)>,
    /// An object is lost or corrupted after this time, in ns. See [`Self::damages_segment`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_at: Option<u64>,
    /// From this time on, in ns, the bucket refuses writes until a listed segment is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_at: Option<u64>,
    /// Whether the topics delay their uploads with `remote.copy.lag.ms`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_copy_lag: bool,
    /// Has no effect. Some older tapes have it.
    #[serde(default, skip_serializing)]
    pub skips_uploaded: bool,
}

/// What the brokers reach instead of their bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WrongBucket {
    /// An empty one.
    Empty,
    /// A copy from the time of the first upload.
    Older,
    /// A current copy, in which another cluster has written a generation.
    Taken,
}

/// A quarter of the seeds, except those in which some nodes imitate Kafka.
pub(super) fn tiering(seed: u64) -> Option<TieringKnobs> {
    let rng = &mut rng::stream(seed, "tiering");
    let is_tiered = rng.random_ratio(1, 4) && super::KafkaKnobs::of_seed(seed).is_none();
    let outage = rng.random_range(0..LOAD);
    let mistakes = &mut rng::stream(seed, "wrong bucket");
    let swap = mistakes.random_range(4 * SECOND..LOAD);
    let wrong = *pick(mistakes, &[WrongBucket::Empty, WrongBucket::Older, WrongBucket::Taken]);
    is_tiered.then(|| TieringKnobs {
        skips_uploaded: false,
        segment_bytes: *pick(rng, &[4_000, 30_000, 1 << 20]),
        memory_bytes: *pick(rng, &[8_000, 200_000, 16 << 20]),
        upload_ms: *pick(rng, &[500, 2_000, 5_000]),
        local: *pick(
            rng,
            &[
                Retention::Ms(1_000),
                Retention::Ms(3_000),
                Retention::Bytes(0),
                Retention::Bytes(3_000),
            ],
        ),
        enabled_at: rng.random_ratio(1, 4).then(|| rng.random_range(SECOND..LOAD / 2)),
        latency: *pick(rng, &[2 * MS, 20 * MS, 100 * MS]),
        faults: *pick(rng, &[0, 2, 10, 20]),
        outage: rng
            .random_bool(0.5)
            .then(|| (outage, outage + rng.random_range(SECOND..10 * SECOND))),
        lost_at: rng.random_ratio(2, 3).then(|| rng.random_range(2 * SECOND..LOAD)),
        swap: mistakes
            .random_ratio(3, 4)
            .then(|| (swap, swap + mistakes.random_range(4 * SECOND..10 * SECOND), wrong)),
        damaged_at: Some(mistakes.random_range(0..LOAD)),
        full_at: mistakes.random_bool(0.75).then(|| mistakes.random_range(4 * SECOND..LOAD)),
        has_copy_lag: rng::stream(seed, "copy lag").random_ratio(1, 4),
    })
}

/// A bucket fills up only if records expire by time, so half of the runs that plan that get such a
/// retention. A third of the other tiered runs get one by size.
pub(super) fn with_expiry(seed: u64, trim: Option<Trim>) -> Option<Trim> {
    let Some(knobs) = tiering(seed) else { return trim };
    let retention = if knobs.full_at.is_some() && !rng::stream(seed, "full bucket").random_bool(0.5)
    {
        Retention::Ms(12_000)
    } else if rng::stream(seed, "remote retention by size").random_ratio(1, 3) {
        Retention::Bytes(8_000)
    } else {
        return trim;
    };
    Some(Trim { retention: Some(retention), every: trim.and_then(|trim| trim.every) })
}

impl TieringKnobs {
    /// Whether the next segment that is committed is damaged. Otherwise it is the next manifest
    /// that is read.
    #[must_use]
    pub(crate) fn damages_segment(self) -> bool {
        self.damaged_at.is_some_and(|at| at % 2 == 0)
    }

    pub(super) fn properties(self) -> Vec<(&'static str, String)> {
        vec![
            ("remote.log.storage.url", "s3://simulated".to_owned()),
            ("remote.log.segment.bytes", self.segment_bytes.to_string()),
            ("remote.log.cache.bytes", self.memory_bytes.to_string()),
            ("remote.log.upload.buffer.bytes", self.memory_bytes.to_string()),
            ("remote.log.upload.interval.ms", self.upload_ms.to_string()),
            ("remote.log.orphan.check.interval.ms", "8000".to_owned()),
            ("remote.log.manager.task.interval.ms", "1000".to_owned()),
            ("remote.log.manager.task.retry.backoff.ms", "100".to_owned()),
            ("remote.log.manager.task.retry.backoff.max.ms", "1000".to_owned()),
            (
                "remote.list.offsets.request.timeout.ms",
                LIST_OFFSETS_TIMEOUT.as_millis().to_string(),
            ),
        ]
    }
}

impl Plan {
    /// The configs that tier a topic. No local limit exceeds a total one of [`Trim`](super::Trim).
    pub(crate) fn tiering_configs(&self) -> Vec<(&'static str, String)> {
        let Some(knobs) = self.tiering else { return Vec::new() };
        // A lag of -1 is the local retention, so that segments expire as they become due.
        let (local, lag) = match knobs.local {
            Retention::Ms(ms) => (("local.retention.ms", ms.to_string()), "-1"),
            Retention::Bytes(bytes) => (("local.retention.bytes", bytes.to_string()), "2500"),
        };
        let mut configs = vec![("remote.storage.enable", "true".to_owned()), local];
        if knobs.has_copy_lag {
            configs.push(("remote.copy.lag.ms", lag.to_owned()));
        }
        configs
    }
}
