//! The metrics of the scrubber.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_core::broker::ScrubGauges;

const BYTES: Family =
    Family::counter("klamm_log_scrub_bytes_total", "Bytes of logs that the scrubber has verified");
const PASSES: Family = Family::counter(
    "klamm_log_scrub_passes_total",
    "Number of passes over all logs that the scrubber has completed",
);
const REMAINING: Family = Family::gauge(
    "klamm_log_scrub_remaining_bytes",
    "Estimated bytes that the scrubber's current pass has yet to read",
);
const PASS_AGE: Family = Family::gauge(
    "klamm_log_scrub_pass_age_seconds",
    "Time since the scrubber's current pass began, including restarts; 0 between passes",
);

pub(super) fn add(page: &mut Page, gauges: ScrubGauges) {
    page.add(&BYTES, &[], gauges.bytes);
    page.add(&PASSES, &[], gauges.passes);
    page.add(&REMAINING, &[], gauges.remaining_bytes);
    page.add(&PASS_AGE, &[], gauges.pass_age.as_secs_f64());
}
