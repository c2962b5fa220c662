//! The fault schedule: a pure function of the seed and the number of brokers.

use super::fault::{Fault, STALL_MS_DEFAULT};
use klamm_protocol::rng::{self, Rng};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use std::time::Duration;

/// A fault, and the pause between the end of the previous fault and its start.
pub(super) type Step = (Duration, Fault);

/// An endless sequence of rounds. Each ends with a stalled disk, the longest fault.
pub(super) fn steps(seed: u64, brokers: i32) -> impl Iterator<Item = Step> {
    let (mut rng, mut of_disks) = (rng::stream(seed, "chaos"), rng::stream(seed, "chaos disks"));
    let mut stall = move || {
        (
            Duration::from_secs(1),
            Fault::StallDisk {
                broker: of_disks.random_range(1..=brokers),
                duration_ms: STALL_MS_DEFAULT,
            },
        )
    };
    std::iter::repeat_with(move || round(&mut rng, brokers).into_iter().chain([stall()])).flatten()
}

/// The other kinds of faults in random order, so that a short test meets them all. Responses are
/// lost twice: on one broker, and on all.
fn round(rng: &mut Rng, brokers: i32) -> [Step; 6] {
    let broker = |rng: &mut Rng| rng.random_range(1..=brokers);
    let duration = |rng: &mut Rng| rng.random_range(10..=25_u64) * 100;
    let mut faults = [
        Fault::LeaderChange { topic: None },
        Fault::CoordinatorMove {},
        Fault::Restart { broker: broker(rng), duration_ms: duration(rng) },
        Fault::LostResponses { broker: Some(broker(rng)), duration_ms: duration(rng) },
        Fault::LostResponses { broker: None, duration_ms: duration(rng) },
        Fault::Delay {
            broker: Some(broker(rng)),
            duration_ms: duration(rng),
            delay_ms: rng.random_range(1..=10_u64) * 100,
        },
    ];
    faults.shuffle(rng);
    faults.map(|fault| (Duration::from_millis(rng.random_range(10..=20_u64) * 100), fault))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn first(count: usize, seed: u64, brokers: i32) -> Vec<Step> {
        steps(seed, brokers).take(count).collect()
    }

    #[test]
    fn the_seed_determines_the_schedule() {
        assert_eq!(first(60, 7, 3), first(60, 7, 3));
        assert_ne!(first(60, 7, 3), first(60, 8, 3));
    }

    #[test]
    fn every_round_has_every_kind_of_fault_with_valid_arguments() {
        for (seed, brokers) in (0..100).zip((1..=5).cycle()) {
            for round in first(21, seed, brokers).chunks(7) {
                let kinds: BTreeSet<String> = round
                    .iter()
                    .map(|(_, fault)| serde_json::json!(fault)["fault"].to_string())
                    .collect();
                assert_eq!(kinds.len(), 6, "{round:?}");
                round.iter().for_each(|(_, fault)| fault.check(brokers).unwrap());
            }
        }
    }
}
