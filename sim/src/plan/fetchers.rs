//! How followers fetch from their leaders.

use super::{MS, pick};
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// The size limits and wait time of a follower's fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FetcherKnobs {
    /// `replica.fetch.max.bytes`
    pub partition_bytes: u64,
    /// `replica.fetch.response.max.bytes`
    pub response_bytes: u64,
    /// `replica.fetch.min.bytes`
    pub min_bytes: u64,
    /// `replica.fetch.wait.max.ms`
    pub wait_ms: u64,
}

impl FetcherKnobs {
    /// Whether a follower copies only a few batches for each sync.
    pub(crate) fn are_small(self) -> bool {
        self.partition_bytes.min(self.response_bytes) <= 500
    }
}

/// In a quarter of the clusters, followers use small or infrequent fetches. `delay` is the maximum
/// one-way network delay, in ns.
pub(super) fn fetchers(delay: u64, rng: &mut Rng) -> Option<FetcherKnobs> {
    // With one batch per round trip, a follower keeps up only if the latency is low.
    let has_low_latency = delay < MS;
    let (min_bytes, wait_ms) = *pick(rng, &[(1, 500), (1, 100), (4_096, 50)]);
    let partition_bytes =
        *pick(rng, if has_low_latency { &[0, 500, 16_384] } else { &[16_384, 1 << 20] });
    let knobs = FetcherKnobs {
        partition_bytes,
        response_bytes: *pick(
            rng,
            if has_low_latency { &[0, 2_000, 10 << 20] } else { &[10 << 20] },
        ),
        min_bytes,
        wait_ms,
    };
    rng.random_ratio(1, 4).then_some(knobs)
}
