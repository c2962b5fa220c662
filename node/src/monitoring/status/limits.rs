//! The metrics of the limits on groups, producer ids, transactions and partitions.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_config::limits::{Limits, Usage};

const MEMORY: Family = Family::gauge(
    "klamm_node_memory_bytes",
    "Memory that the default limits are sized for: node.memory.bytes, or what the node has \
     detected",
);
const USED: Family = Family::gauge(
    "klamm_limit_used",
    "Usage of the limit whose key is in the label; for a limit on one group or partition, that of \
     the largest",
);
const CAPACITY: Family = Family::gauge(
    "klamm_limit_capacity",
    "Usage at which the limit rejects new clients: the key's value, or 3/4 of it for the memory \
     of a coordinator",
);

pub(super) fn add(page: &mut Page, (limits, usages): &(Limits, Vec<Usage>)) {
    page.add(&MEMORY, &[], limits.memory());
    for usage in usages {
        page.add(&USED, &[("limit", usage.limit.key())], usage.used);
        page.add(&CAPACITY, &[("limit", usage.limit.key())], usage.capacity);
    }
}
