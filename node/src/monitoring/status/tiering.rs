//! The metrics of tiered storage.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_core::broker::TieringGauges;

const PARTITIONS: Family =
    Family::gauge("klamm_remote_partitions", "Number of tiered partitions that this broker leads");
const FAILING: Family = Family::gauge(
    "klamm_remote_failing_partitions",
    "Number of led partitions whose last attempt to write to the bucket has failed",
);
const SEGMENTS: Family = Family::gauge(
    "klamm_remote_segments",
    "Number of segments that the led partitions have in the bucket",
);
const SIZE: Family =
    Family::gauge("klamm_remote_size_bytes", "Bytes that the led partitions have in the bucket");
const BACKLOG: Family = Family::gauge(
    "klamm_remote_backlog_bytes",
    "Estimated bytes of the led partitions that are not uploaded yet",
);
const UPLOADED: Family = Family::counter(
    "klamm_remote_uploaded_bytes_total",
    "Bytes of segments that this broker has added to the bucket",
);
const DOWNLOADED: Family = Family::counter(
    "klamm_remote_downloaded_bytes_total",
    "Bytes that were read from the bucket for clients",
);
const ERRORS: Family = Family::counter(
    "klamm_remote_errors_total",
    "Number of failed operations on the bucket and corrupt downloads",
);

pub(super) fn add(page: &mut Page, gauges: TieringGauges) {
    page.add(&PARTITIONS, &[], gauges.partitions);
    page.add(&FAILING, &[], gauges.failing_partitions);
    page.add(&SEGMENTS, &[], gauges.segments);
    page.add(&SIZE, &[], gauges.remote_bytes);
    page.add(&BACKLOG, &[], gauges.backlog_bytes);
    page.add(&UPLOADED, &[], gauges.uploaded_bytes);
    page.add(&DOWNLOADED, &[], gauges.downloaded_bytes);
    page.add(&ERRORS, &[], gauges.errors);
}
