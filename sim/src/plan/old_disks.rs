//! Plans the mistake of starting nodes on old or empty disks.

use super::{Fault, Plan};
use super::{LOAD, MS, SECOND, TopicKnobs};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng;

impl Plan {
    /// Adds one such mistake to two thirds of the runs in which no other fault can destroy a copy
    /// of a record. In a quarter of the others, it takes the place of those faults.
    pub(super) fn with_old_disks(mut self) -> Self {
        let mut rng = rng::stream(self.seed, "old disks");
        let destroys = |fault: &Fault| {
            fault.destroys_disk()
                || matches!(
                    fault,
                    Fault::Rot { .. }
                        | Fault::Spoil { .. }
                        | Fault::BreakDisk { .. }
                        | Fault::FailReads(_)
                )
        };
        let is_skipped = if self.faults.iter().any(|(_, fault)| destroys(fault)) {
            rng.random_ratio(3, 4)
        } else {
            rng.random_ratio(1, 3)
        };
        if is_skipped
            || self.durability == Durability::PageCache
            || self.kafka.is_some()
            || self.brokers().count() < 2
        {
            return self;
        }
        self.faults.retain(|(_, fault)| !destroys(fault));
        let down = rng.random_range(100 * MS..5 * SECOND);
        let all = rng.random_ratio(2, 3);
        let has_fixed_voters = self.quorum.is_none() && self.voters().count() >= 3;
        let fault = if has_fixed_voters && rng.random_bool(0.5) {
            Fault::EmptyVoters { down, all }
        } else {
            // The controller recognizes a copy by its broker epoch if the node has restarted since.
            // A recent one is harder to tell.
            let age_max = if rng.random_ratio(2, 3) { SECOND } else { 8 * SECOND };
            Fault::OldCopy { age: rng.random_range(10 * MS..age_max), down, all }
        };
        self.topics.iter_mut().for_each(TopicKnobs::tolerate_disk_loss);
        if matches!(fault, Fault::EmptyVoters { .. }) && self.controllers == 0 {
            let nodes = i16::try_from(self.nodes).expect("few nodes");
            self.topics.iter_mut().for_each(|topic| topic.replication = nodes.min(5));
        }
        self.faults.push((rng.random_range(3 * SECOND..LOAD - 14 * SECOND), fault));
        self.faults.shared_sort();
        self
    }
}
