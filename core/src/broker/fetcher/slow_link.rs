//! Fetch responses that are still arriving when their timeout has passed.
//!
//! The follower keeps receiving them, or it might never catch up. They count as failures all the
//! same, so that a leader with a degraded link is replaced.

use super::{Call, ReplicaFetchers};
use crate::broker::context::Context;
use klamm_metadata::controller::Image;
use klamm_protocol::id::CallId;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;

#[derive(Clone, Debug, Default)]
pub(super) struct SlowLink {
    /// The first timeout of the last fetch.
    due: Option<Instant>,
    is_overdue: bool,
    /// Overdue responses that were lost since the last timely one. A leader closes the connection a
    /// minute after compaction or retention has removed a segment that the response refers to.
    lost: u32,
}

impl SlowLink {
    pub(super) fn on_sent(&mut self, due: Instant) {
        self.due = Some(due);
    }

    /// Records the end of a fetch. Returns whether its response arrived in time.
    pub(super) fn on_completed(&mut self, has_responded: bool) -> bool {
        match (std::mem::take(&mut self.is_overdue), has_responded) {
            (false, true) => self.lost = 0,
            (true, false) => self.lost += 1,
            _ => return false,
        }
        has_responded
    }

    /// Halves the size of responses for each lost one.
    pub(super) fn max_bytes(&self, configured: i32) -> i32 {
        (configured >> self.lost.min(10)).max(configured.min(1))
    }
}

impl ReplicaFetchers {
    pub(crate) fn on_receiving(&mut self, cx: &mut Context, image: &Image, call: CallId) {
        let Some(Call::Fetch(leader)) = self.calls.purpose(call).copied() else { return };
        let Some(link) = self.fetchers.get_mut(&leader).map(|fetcher| &mut fetcher.slow_link)
        else {
            return;
        };
        if link.due.is_some_and(|due| due <= cx.now()) {
            probe!("a fetch response is still arriving after its timeout");
            link.is_overdue = true;
            self.record_outcome(cx, image, leader, false);
        }
    }
}
