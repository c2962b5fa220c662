//! The metadata quorum of a cluster's run: who votes at first, what operators make of it, and how
//! patient its nodes are.

use super::current::Fault;
use super::{LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// A quorum whose voters are named with their directories, and so can change (KIP-853). Without it
/// they are those of `controller.quorum.voters`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuorumKnobs {
    /// So many of the controllers vote at first; the others may be added.
    pub first: u32,
    /// An operator leaves so many, as far as it knows.
    pub least: usize,
    /// About so often an operator does something, in ns.
    pub every: u64,
    /// There is another operator, and they do not speak to each other.
    pub rival: bool,
    /// Until then voters lose their disks, and operators remove no other ones: of three voters two
    /// would be gone.
    pub wipes_until: u64,
    /// In the end all controllers are to vote.
    pub restores: bool,
}

/// In half of the clusters voters come and go.
pub(super) fn quorum(controllers: u32, rng: &mut Rng) -> Option<QuorumKnobs> {
    let knobs = QuorumKnobs {
        first: if rng.random_bool(0.5) { controllers } else { rng.random_range(1..=controllers) },
        least: *pick(rng, &[1, 2, 2, 3]),
        every: *pick(rng, &[SECOND / 4, SECOND, 3 * SECOND]),
        rival: rng.random_bool(0.5),
        restores: rng.random_bool(0.5),
        wipes_until: 0,
    };
    rng.random_bool(0.5).then_some(knobs)
}

/// How long nodes of the quorum wait for each other, and how much they fetch at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PatienceKnobs {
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

/// In a quarter of the clusters time-outs are short, so that small faults bring elections. Each
/// outlasts a round trip of a network whose one way takes `delay` ns at most: the bounds of
/// liveness are the same for all.
pub(super) fn patience(delay: u64, rng: &mut Rng) -> Option<PatienceKnobs> {
    let is_far = delay > 5 * MS;
    let knobs = PatienceKnobs {
        election_ms: *pick(rng, if is_far { &[200, 1_000] } else { &[50, 200, 1_000] }),
        backoff_ms: *pick(rng, &[100, 1_000]),
        // A healed network still sends a packet again now and then, after 200 ms: that must not
        // depose a leader.
        fetch_ms: *pick(rng, if is_far { &[400, 2_000] } else { &[300, 400, 2_000] }),
        request_ms: *pick(rng, &[300, 2_000]),
        // One batch at a time, a new disk would take minutes to be filled from afar.
        fetch_bytes: *pick(rng, if is_far { &[1 << 20] } else { &[0, 500, 1 << 20] }),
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
