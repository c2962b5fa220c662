//! The metrics of the log directories' write-ahead journals.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_server::Viewer;

const COMMITS: Family = Family::counter(
    "klamm_journal_commits_total",
    "Number of journal commits; each is one write and one sync",
);
const ENTRIES: Family = Family::counter(
    "klamm_journal_entries_total",
    "Number of partition syncs that journal commits have served",
);
const BYTES: Family = Family::counter(
    "klamm_journal_bytes_total",
    "Bytes committed to the journal, in addition to those in the segments",
);
const OVERFLOWS: Family = Family::counter(
    "klamm_journal_overflows_total",
    "Number of partition syncs that waited for the journal but did not fit into its commit",
);
const CHECKPOINTS: Family = Family::counter(
    "klamm_journal_checkpoints_total",
    "Number of completed checkpoints; each syncs the segments of one journal file",
);

pub(super) fn add(page: &mut Page, viewer: &Viewer) {
    for (path, counters) in viewer.journals() {
        let dir = klamm_net::config::absolute(path);
        for (family, counter) in [
            (&COMMITS, &counters.commits),
            (&ENTRIES, &counters.entries),
            (&BYTES, &counters.bytes),
            (&OVERFLOWS, &counters.overflows),
            (&CHECKPOINTS, &counters.checkpoints),
        ] {
            page.add(family, &[("dir", &dir)], counter.get());
        }
    }
}
