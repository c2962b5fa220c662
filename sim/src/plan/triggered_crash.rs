//! Crashes that are triggered by an event instead of a time.

use super::Fault;
use super::{LOAD, MS, SECOND, TopicKnobs};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::Rng;

/// Adds one to four triggered crashes to half of the runs.
pub(super) fn with(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        let salt: Option<u64> = rng.random_bool(0.5).then(|| rng.random());
        // Crash soon after an acknowledgement, while only the leader has the records.
        let within: u32 = rng.random_range(0..if salt.is_some() { 10 } else { 4 });
        let crash = Fault::Ambush {
            salt,
            after: rng.random_range(0..1 << within),
            down: rng.random_range(10 * MS..3 * SECOND),
            power: durability == Durability::Fsync && rng.random_bool(0.5),
        };
        faults.push((rng.random_range(2 * SECOND..LOAD - 2 * SECOND), crash));
    }
    faults.shared_sort();
    faults
}

/// In page-cache mode, one machine loses power and no other fault destroys a replica (KIP-966:
/// fewer than `min.insync.replicas` replicas lose data). In half of these runs all processes are
/// killed just before.
pub(super) fn with_one_power_loss(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    faults.retain(|(_, fault)| !fault.destroys_disk());
    let at = rng.random_range(4 * SECOND..LOAD - 2 * SECOND);
    let after = rng.random_range(0..200);
    let down = rng.random_range(MS..2 * SECOND);
    faults.push((at, Fault::PowerLoss { after, down }));
    faults.extend(
        rng.random_bool(0.5)
            .then_some((at - 1, Fault::KillMany { all: true, power: false, down: SECOND })),
    );
    faults.shared_sort();
    faults
}

pub(super) fn loses_power_after_kills(faults: &[(u64, Fault)]) -> bool {
    faults.windows(2).any(|pair| pair[1].1.loses_power() && pair[0].0 + 1 == pair[1].0)
}

/// In three quarters of the remaining runs, moves the power loss to just before the broker rejoins
/// an ISR. This needs a topic whose ISR is large enough without the broker. Otherwise the broker
/// would be in the ELR and leave it at its next registration, which invalidates the proposal
/// whatever broker epoch it contains.
pub(super) fn with_reboot_in_proposal(
    faults: &mut [(u64, Fault)],
    topics: &[TopicKnobs],
    rng: &mut Rng,
) {
    let has_spare_replica =
        |topic: &TopicKnobs| i32::from(topic.replication) > i32::from(topic.min_isr);
    if loses_power_after_kills(faults)
        || !topics.iter().any(has_spare_replica)
        || rng.random_ratio(1, 4)
    {
        return;
    }
    for (_, fault) in faults {
        if let Fault::PowerLoss { .. } = fault {
            let away = rng.random_range(100 * MS..2 * SECOND);
            let down = rng.random_range(MS..20 * MS);
            *fault = Fault::RebootInProposal { away, down, is_lost: rng.random_bool(0.5) };
        }
    }
}

impl Fault {
    /// Whether one machine loses power.
    pub(crate) fn loses_power(self) -> bool {
        matches!(self, Self::PowerLoss { .. } | Self::RebootInProposal { .. })
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::{Fault, Plan};
    use klamm_config::Durability;

    #[test]
    fn a_reboot_in_a_proposal_is_the_only_loss_of_data() {
        let is_match = |fault: &Fault| matches!(fault, Fault::RebootInProposal { .. });
        let plans = (0..400).map(|seed| Plan::general(seed).on(3));
        let matching: Vec<Plan> =
            plans.filter(|plan| plan.faults.iter().any(|(_, fault)| is_match(fault))).collect();
        assert!(matching.len() > 5, "{} of them", matching.len());
        for plan in matching {
            let losses = plan
                .faults
                .iter()
                .filter(|(_, fault)| fault.loses_power() || fault.destroys_disk())
                .count();
            assert_eq!((losses, plan.durability), (1, Durability::PageCache), "seed {}", plan.seed);
            assert!(plan.loses_a_copy() && plan.topics.iter().all(|topic| topic.min_isr > 1));
        }
    }
}
