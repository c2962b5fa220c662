//! The metric of the node's alerts.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_core::broker::Alert;

const ALERT: Family = Family::gauge(
    "klamm_node_alert",
    "1 while the node has the alert in the label; `klamm cluster health` and the node's log have \
     its message",
);

pub(super) fn add(page: &mut Page, raised: &[Alert]) {
    for alert in Alert::ALL {
        page.add(&ALERT, &[("alert", alert.name())], u64::from(raised.contains(alert)));
    }
}
