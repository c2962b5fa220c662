//! Logs which node is the active controller, and when there has been none for a while. Each change
//! is logged once.

use super::MetadataManager;
use crate::broker::context::{Context, Phase};
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::time::Instant;
use std::time::Duration;

/// An election takes a few seconds at most. A longer silence needs the operator.
const SILENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct LeaderWatch {
    /// The leader that was logged last.
    leader: Option<(BrokerId, LeaderEpoch)>,
    last_contact: Instant,
    is_missing: bool,
}

impl LeaderWatch {
    /// This node leads the quorum. The controller logs that when it becomes active.
    pub(super) fn on_elected(&mut self, cx: &Context, epoch: LeaderEpoch) {
        *self = Self { leader: Some((cx.me(), epoch)), last_contact: cx.now(), is_missing: false };
    }

    pub(super) fn on_response(&mut self, cx: &mut Context, leader: BrokerId, epoch: LeaderEpoch) {
        if self.is_missing || self.leader != Some((leader, epoch)) {
            cx.info(format!("the active controller is node {leader} (epoch {epoch})"));
        }
        *self = Self { leader: Some((leader, epoch)), last_contact: cx.now(), is_missing: false };
    }

    /// Warns if the silence is too long, and returns when to check again. `restarts`: the silence
    /// counts from now.
    pub(super) fn check(&mut self, cx: &mut Context, restarts: bool) -> Instant {
        if restarts {
            self.last_contact = cx.now();
        }
        if self.last_contact.after(SILENCE) > cx.now() {
            return self.last_contact.after(SILENCE);
        }
        if cx.phase() != Phase::Stopping && !std::mem::replace(&mut self.is_missing, true) {
            let seconds = SILENCE.as_secs();
            cx.warn(format!(
                "no active controller for {seconds} s: metadata cannot change until a majority of \
                 the voters is running and reachable. Voters with empty logs, as in a new \
                 cluster, count only if all voters are running"
            ));
        }
        cx.now().after(SILENCE)
    }
}

impl MetadataManager {
    /// Whether no active controller has responded for a long time.
    pub(crate) fn is_controller_missing(&self) -> bool {
        self.leader_watch.is_missing
    }
}
