//! Process resource metrics, under the standard names of the Prometheus client libraries.

use crate::monitoring::http::metrics::{Family, Page};
use procfs_core::FromRead as _;
use procfs_core::process::StatM;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

const CPU: Family = Family::counter("process_cpu_seconds_total", "CPU time of all threads");
const MEMORY: Family =
    Family::gauge("process_resident_memory_bytes", "Resident memory, including mapped files");
const FDS: Family = Family::gauge(
    "process_open_fds",
    "Number of open file descriptors, including log files and connections",
);
const FDS_MAX: Family =
    Family::gauge("process_max_fds", "Maximum number of open file descriptors (`ulimit -n`)");

/// Adds the process metrics that the system provides.
pub(super) fn add(page: &mut Page) {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    page.add(&CPU, &[], cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9);
    if let Ok(StatM { resident: pages, .. }) = StatM::from_file("/proc/self/statm") {
        page.add(&MEMORY, &[], pages.saturating_mul(rustix::param::page_size() as u64));
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        // One of them is this look.
        page.add(&FDS, &[], open.count().saturating_sub(1));
    }
    if let Some(max) = getrlimit(Resource::Nofile).current {
        page.add(&FDS_MAX, &[], max);
    }
}
