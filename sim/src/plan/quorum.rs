//! The metadata quorum of a run: its initial voters, voter changes and timeouts.

use super::Fault;
use super::{LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// A dynamic quorum (KIP-853), whose voters are identified by directory id and can change.
/// Otherwise the voters are those in `controller.quorum.voters`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuorumKnobs {
    /// The number of initial voters. The other controllers may be added.
    pub first: u32,
    /// The minimum number of voters that an operator leaves, according to its own view.
    #[serde(rename = "least")]
    pub min_voters: usize,
    /// The approximate interval between an operator's changes, in ns.
    pub every: u64,
    /// Whether a second operator makes uncoordinated changes.
    pub rival: bool,
    /// Voters lose their disks until this time. Meanwhile operators remove no other voters, or two
    /// of three could be gone.
    pub wipes_until: u64,
    /// Whether all controllers are made voters at the end.
    pub restores: bool,
}

/// The voters change in half of the clusters.
pub(super) fn quorum(controllers: u32, rng: &mut Rng) -> Option<QuorumKnobs> {
    let knobs = QuorumKnobs {
        first: if rng.random_bool(0.5) { controllers } else { rng.random_range(1..=controllers) },
        min_voters: *pick(rng, &[1, 2, 2, 3]),
        every: *pick(rng, &[SECOND / 4, SECOND, 3 * SECOND]),
        rival: rng.random_bool(0.5),
        restores: rng.random_bool(0.5),
        wipes_until: 0,
    };
    rng.random_bool(0.5).then_some(knobs)
}

/// The quorum's timeouts and fetch size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuorumTimeouts {
    /// `controller.quorum.election.timeout.ms`
    pub election_ms: u64,
    /// `controller.quorum.election.backoff.max.ms`
    pub backoff_ms: u64,
    /// `controller.quorum.fetch.timeout.ms`
    pub fetch_ms: u64,
    /// `controller.quorum.request.timeout.ms`
    pub request_ms: u64,
    /// `controller.quorum.fetch.max.bytes`
    pub fetch_bytes: u64,
}

/// A quarter of the clusters have short timeouts, so that small faults cause elections. Each
/// timeout exceeds a round trip at the maximum one-way `delay` in ns, so the same liveness bounds
/// hold for all plans.
pub(super) fn quorum_timeouts(delay: u64, rng: &mut Rng) -> Option<QuorumTimeouts> {
    let has_high_latency = delay > 5 * MS;
    let knobs = QuorumTimeouts {
        election_ms: *pick(rng, if has_high_latency { &[200, 1_000] } else { &[50, 200, 1_000] }),
        backoff_ms: *pick(rng, &[100, 1_000]),
        // A healed network still retransmits an occasional packet after 200 ms. That must not cause
        // a leader change.
        fetch_ms: *pick(rng, if has_high_latency { &[400, 2_000] } else { &[300, 400, 2_000] }),
        request_ms: *pick(rng, &[300, 2_000]),
        // With one batch per fetch and a high latency, filling a new disk would take minutes.
        fetch_bytes: *pick(rng, if has_high_latency { &[1 << 20] } else { &[0, 500, 1 << 20] }),
    };
    rng.random_ratio(1, 4).then_some(knobs)
}

/// In half of the quorums that can spare one, voters lose their disks.
pub(super) fn wipes(controllers: u32, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if controllers < 3 || rng.random_bool(0.5) {
        return Vec::new();
    }
    let wipe = |rng: &mut Rng| Fault::WipeVoter { down: rng.random_range(10 * MS..3 * SECOND) };
    (0..rng.random_range(1..=3))
        .map(|_| (rng.random_range(3 * SECOND..LOAD - 4 * SECOND), wipe(rng)))
        .collect()
}
