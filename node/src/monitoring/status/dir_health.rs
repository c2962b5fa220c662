//! The metrics of stalled, slow and full log directories.

use crate::monitoring::http::metrics::{Family, Page};
use klamm_metadata::controller::DirCondition;
use std::time::Duration;

const CONDITION: Family = Family::gauge(
    "klamm_log_dir_condition",
    "1 for the current condition of the log directory, 0 for the others",
);
const WAIT: Family = Family::gauge(
    "klamm_log_dir_wait_seconds",
    "How long writes to the log directory have recently waited without progress",
);

pub(super) fn add(page: &mut Page, dirs: &[(String, DirCondition, Duration)]) {
    for (path, current, wait) in dirs {
        for condition in DirCondition::ALL {
            page.add(
                &CONDITION,
                &[("dir", path), ("condition", condition.name())],
                u8::from(condition == current),
            );
        }
        page.add(&WAIT, &[("dir", path)], wait.as_secs_f64());
    }
}
