//! Whatever a node's clock shows, it expires by a time that is not ahead of the true one, and
//! stamps with one that is not behind.

use crate::check::rule::{Node, Rule};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::time::CLOCK_TOLERANCE_MS;

#[derive(Debug, Default)]
pub(crate) struct Clocks;

impl Rule for Clocks {
    fn after_event(&mut self, Node { view, facts, .. }: Node<'_>) -> Verdict {
        let Some(time) = facts.time.as_ref().filter(|_| view.is_serving()) else { return Ok(()) };
        let (earliest, latest) = view.cluster_time();
        let ahead_ms = earliest.0 - time.now();
        if ahead_ms > time.error_ms() {
            return Err(format!(
                "the time for expiry is ahead of the true time [by {ahead_ms} ms]"
            ));
        }
        // A node learns only with its next fetch that all clocks were moved, and a view shows the
        // time of its last input.
        let behind_ms = time.now() - time.offset_ms - latest.0;
        if behind_ms > time.error_ms() + time.stamp_lag_ms + CLOCK_TOLERANCE_MS {
            return Err(format!("the time for stamps is behind the true time [by {behind_ms} ms]"));
        }
        Ok(())
    }
}
