//! The runs in which the limits on what clients can create are small enough for the `limits`
//! scenario to reach. The workloads stay below them.

use super::Plan;
use crate::random::Random as _;
use klamm_protocol::rng;

pub(crate) const PRODUCERS_PER_PARTITION: usize = 150;
pub(crate) const PRODUCERS_PER_BROKER: usize = 600;
pub(crate) const GROUPS_PER_BROKER: usize = 30;

pub(crate) const PROPERTIES: [(&str, usize); 3] = [
    ("producer.id.max.per.partition", PRODUCERS_PER_PARTITION),
    ("producer.id.max.per.broker", PRODUCERS_PER_BROKER),
    ("group.coordinator.max.groups", GROUPS_PER_BROKER),
];

impl Plan {
    /// One in six of the plans with an operator; `large` and applications have none. This follows
    /// from the seed.
    pub(crate) fn has_small_limits(&self) -> bool {
        self.operator.is_some() && rng::stream(self.seed, "limits").random_ratio(1, 6)
    }
}
