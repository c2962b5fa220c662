//! The metrics of share groups.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_core::broker::ShareGauges;
use std::sync::Arc;

const RECORDS: Family = Family::counter(
    "klamm_share_records_total",
    "Records of a share group by outcome: `accepted`, `released` for another delivery, `rejected` \
     by a member, `archived` after a rejection or at the delivery limit, and of those `discarded` \
     without a dead letter or its copy",
);
const ARCHIVING: Family = Family::gauge(
    "klamm_share_archiving_records",
    "Records of a share group whose dead letters are not written yet",
);

pub(super) fn add(page: &mut Page, groups: &[(Arc<str>, ShareGauges)]) {
    for (group, gauges) in groups {
        let group = ("consumer_group", &**group);
        for (outcome, count) in gauges.counts.by_outcome() {
            page.add(&RECORDS, &[group, ("outcome", outcome)], count);
        }
        page.add(&ARCHIVING, &[group], gauges.archiving);
    }
}
