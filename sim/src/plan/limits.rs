//! The runs in which the limits on what clients can create are small enough for the `limits`
//! scenario to reach. The workloads stay below them.

pub(crate) const PRODUCERS_PER_PARTITION: usize = 150;
pub(crate) const PRODUCERS_PER_BROKER: usize = 600;
pub(crate) const GROUPS_PER_BROKER: usize = 30;

pub(crate) const PROPERTIES: [(&str, usize); 3] = [
    ("producer.id.max.per.partition", PRODUCERS_PER_PARTITION),
    ("producer.id.max.per.broker", PRODUCERS_PER_BROKER),
    ("group.coordinator.max.groups", GROUPS_PER_BROKER),
];
