//! The syncs of one log that are requested or running. At most one round runs at a time, and one
//! sync of sealed segments.

use crate::completions::Operation;

/// The requests that one round covers. The journal's own have no operation.
pub(crate) type SyncRequests = Vec<Option<Operation>>;

#[derive(Default)]
pub(crate) struct Syncs {
    /// Requests that are not completed, including background syncs.
    outstanding: usize,
    /// Those that no round has begun to cover.
    waiting: SyncRequests,
    /// Whether a round is queued or running.
    is_scheduled: bool,
    is_in_round: bool,
    is_syncing_sealed: bool,
}

impl Syncs {
    /// Returns whether the caller must schedule a round.
    #[must_use]
    pub(crate) fn request(&mut self, op: Option<Operation>) -> bool {
        self.outstanding += 1;
        self.waiting.push(op);
        !std::mem::replace(&mut self.is_scheduled, true)
    }

    pub(crate) fn take_requests(&mut self) -> SyncRequests {
        std::mem::take(&mut self.waiting)
    }

    /// Leaves requests to the next round, which the caller must schedule.
    pub(crate) fn put_back(&mut self, requests: SyncRequests) {
        self.waiting.splice(..0, requests);
    }

    pub(crate) fn begin_round(&mut self) {
        self.is_in_round = true;
    }

    /// Ends a round that has covered no requests.
    pub(crate) fn end_round(&mut self) {
        self.is_in_round = false;
    }

    /// Ends the round for `requests`. Returns whether the caller must schedule another.
    #[must_use]
    pub(crate) fn complete(&mut self, requests: &SyncRequests) -> bool {
        self.end_round();
        self.outstanding -= requests.len();
        self.is_scheduled = !self.waiting.is_empty();
        self.is_scheduled
    }

    pub(crate) fn on_background_queued(&mut self) {
        self.outstanding += 1;
    }

    pub(crate) fn on_background_done(&mut self) {
        self.outstanding -= 1;
    }

    pub(crate) fn set_syncing_sealed(&mut self, is_syncing: bool) {
        self.is_syncing_sealed = is_syncing;
    }

    pub(crate) fn is_syncing_sealed(&self) -> bool {
        self.is_syncing_sealed
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_in_round || self.is_syncing_sealed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outstanding == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_arrives_during_a_round_waits_for_the_next() {
        let mut syncs = Syncs::default();
        assert_eq!([syncs.request(None), syncs.request(None)], [true, false]);
        let first = syncs.take_requests();
        assert!(!syncs.request(None));
        assert!(syncs.complete(&first) && !syncs.is_idle());
        let second = syncs.take_requests();
        assert_eq!([first.len(), second.len()], [2, 1]);
        assert!(!syncs.complete(&second) && syncs.is_idle());
        assert!(syncs.request(None));
    }
}
