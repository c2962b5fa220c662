//! The status of this process in the cluster. The lifecycle component changes it; all others read
//! it.

use klamm_protocol::id::Uuid;
use klamm_protocol::mutant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// The metadata log is being created or replayed. No request is handled.
    Loading,
    /// The node takes part in the quorum and registers. Only requests of other nodes are handled.
    Joining,
    /// The broker is unfenced and serves clients.
    Running,
    /// Outstanding writes are being finished. Can follow any other phase.
    Stopping,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    phase: Phase,
    incarnation: Uuid,
    broker_epoch: Option<i64>,
    has_served: bool,
}

impl Status {
    pub(super) fn new(incarnation: Uuid) -> Self {
        Self { phase: Phase::Loading, incarnation, broker_epoch: None, has_served: false }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.has_served |= phase == Phase::Running;
    }

    /// The random id of this process.
    pub(crate) fn incarnation(&self) -> Uuid {
        self.incarnation
    }

    /// The epoch of the current registration.
    pub(crate) fn broker_epoch(&self) -> Option<i64> {
        self.broker_epoch
    }

    pub(crate) fn set_broker_epoch(&mut self, epoch: Option<i64>) {
        self.broker_epoch = epoch;
    }

    /// Whether this process has applied at least as much metadata as any earlier one. Until then, a
    /// replica that looks new may already have a log in a directory that failed to open.
    pub(crate) fn has_caught_up(&self) -> bool {
        mutant!(StoppedEarly, return self.has_served || self.phase == Phase::Stopping);
        self.has_served
    }
}
