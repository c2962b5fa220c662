//! `Lifecycle`: takes this node through its phases. It registers with the active controller, sends
//! heartbeats, starts serving once it is unfenced (KIP-631), and shuts down.
//!
//! ```text
//!   Loading ──► Joining ──► Running ──► handover ──► controlled shutdown ──► Stopping ──► halt
//! ```

mod controller_registration;
mod epoch_file;
mod handovers;
mod heartbeat;
mod log_reports;
mod registration;
mod shutdown;

use super::config::{RecoveredNode, SmallFiles, ms};
use super::context::{CallOutcome, Calls, Context, Deadline, Phase, TimerKind, Timers};
use super::io::Halt;
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use klamm_config::keys;
use klamm_metadata::controller::image::Registration;
use klamm_metadata::controller::{Change, Image};
use klamm_metadata::security::MISSING_AUTHORIZER;
use klamm_protocol::id::CallId;
use klamm_protocol::{guard, probe};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LifecycleEvent {
    /// The broker has a new broker epoch.
    Registered,
    /// The broker has entered `Phase::Running`.
    Serving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    RegisterBroker,
    Heartbeat,
    RegisterController,
    ReportLogEnds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Heartbeat,
    ShutdownTimeout,
    RegisterController,
    StartRegistrationTimeout,
    RegistrationTimeout,
    ReportLogEnds,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::Heartbeat => "broker heartbeat",
            Self::ShutdownTimeout => "controlled shutdown timeout",
            Self::RegisterController => "controller registration",
            Self::StartRegistrationTimeout | Self::RegistrationTimeout => {
                "initial registration timeout"
            }
            Self::ReportLogEnds => "report of log ends",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Lifecycle {
    epoch_file: epoch_file::EpochFile,
    registration: registration::RegistrationState,
    heartbeats: heartbeat::Heartbeats,
    handovers: handovers::RequestedHandovers,
    shutdown: shutdown::Shutdown,
    /// A metadata change has brought the next report of log ends forward.
    is_report_due: bool,
    calls: Calls<Call>,
    timers: Timers<Timer>,
    events: VecDeque<LifecycleEvent>,
}

impl Lifecycle {
    pub(crate) fn new(cx: &Context, recovered: &RecoveredNode, files: &SmallFiles) -> Self {
        Self {
            epoch_file: epoch_file::EpochFile::new(cx, recovered, files),
            registration: registration::RegistrationState::default(),
            heartbeats: heartbeat::Heartbeats::default(),
            handovers: handovers::RequestedHandovers::default(),
            shutdown: shutdown::Shutdown::default(),
            is_report_due: false,
            calls: Calls::default(),
            timers: Timers::default(),
            events: VecDeque::new(),
        }
    }

    /// Handles `MetadataEvent::Loaded`.
    pub(crate) fn join(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager) {
        cx.status_mut().set_phase(Phase::Joining);
        replicas.quotas_mut().configure(cx, image);
        self.epoch_file.withdraw_if_unclean(cx);
        replicas.save_dir_ids(cx);
        self.timers.set(cx, Duration::ZERO, Timer::RegisterController);
        // With an empty metadata log this runs before the first input, when the time is not known
        // yet. Log recovery must not count as waiting.
        if cx.quorum_config().roles.broker {
            self.timers.set(cx, Duration::ZERO, Timer::StartRegistrationTimeout);
        }
        self.heartbeat_now(cx);
    }

    pub(crate) fn on_metadata_changed(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        if cx.phase() == Phase::Joining
            && own_registration(cx, metadata.image())
                .is_some_and(|own| self.epoch_file.is_older_than(own))
        {
            replicas.note_lost_tails();
        }
        self.serve_if_unfenced(cx, metadata, replicas);
        self.log_fencing(cx, metadata.image());
        self.hand_over_leaderships(cx, metadata.image(), replicas);
        self.hurry_if_last(cx, metadata.image());
        self.report_log_ends_soon(cx, metadata.image());
        // A controlled shutdown completes when all other brokers have reported its last leader
        // change. They need not wait for their next heartbeat.
        if metadata.image().brokers().values().any(|broker| broker.is_stopping && !broker.is_fenced)
        {
            probe!("a broker sends a heartbeat at once while another one shuts down");
            self.heartbeat_now(cx);
        }
    }

    pub(crate) fn note_handover_requests(
        &mut self,
        cx: &Context,
        image: &Image,
        changes: &[Change],
    ) {
        if self.handovers.on_metadata_changed(cx, image, changes) {
            self.heartbeat_now(cx);
        }
    }

    /// Stops a node without an authorizer once it knows that the cluster has ACLs. Returns whether
    /// it did.
    pub(crate) fn stop_without_authorizer(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) -> bool {
        let is_current =
            || metadata.is_caught_up(cx) || own_registration(cx, metadata.image()).is_some();
        let must_stop =
            lacks_authorizer(cx, metadata.image()) && cx.phase() != Phase::Stopping && is_current();
        if must_stop {
            probe!("a node without an authorizer finds ACLs");
            self.stop(
                cx,
                metadata,
                replicas,
                Halt::Misconfigured { why: MISSING_AUTHORIZER.to_owned() },
            );
        }
        must_stop
    }

    fn serve_if_unfenced(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        if cx.phase() != Phase::Joining
            || own_registration(cx, metadata.image())
                .is_none_or(|registration| registration.is_fenced)
        {
            return;
        }
        if lacks_authorizer(cx, metadata.image()) {
            return;
        }
        cx.status_mut().set_phase(Phase::Running);
        replicas.start(cx, metadata.image(), metadata.has_snapshot());
        // The registration may have listed an offline directory as online: see
        // `ReplicaManager::offline_dirs_to_report`.
        if replicas.storage().offline_dirs().next().is_some() {
            self.heartbeat_now(cx);
        }
        self.report_log_ends_soon(cx, metadata.image());
        self.events.push_back(LifecycleEvent::Serving);
    }

    pub(crate) fn poll_event(&mut self) -> Option<LifecycleEvent> {
        self.events.pop_front()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        match self.timers.pop_expired(cx) {
            Some(Timer::Heartbeat) => self.send_heartbeat(cx, metadata, replicas),
            Some(Timer::ShutdownTimeout) => self.on_shutdown_timeout(cx, metadata, replicas),
            Some(Timer::RegisterController) => self.register_controller(cx, metadata),
            Some(Timer::StartRegistrationTimeout) => {
                self.timers.set(
                    cx,
                    ms(cx.config().get(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS).into()),
                    Timer::RegistrationTimeout,
                );
            }
            Some(Timer::RegistrationTimeout) => {
                self.on_registration_timeout(cx, metadata, replicas)
            }
            Some(Timer::ReportLogEnds) => self.report_log_ends(cx, metadata.image(), replicas),
            None => {}
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        call: CallId,
        outcome: CallOutcome,
    ) {
        match self.calls.take(call) {
            Some(Call::RegisterBroker) => self.on_registration_response(cx, outcome),
            Some(Call::Heartbeat) => self.on_heartbeat_response(cx, metadata, replicas, outcome),
            Some(Call::RegisterController) => self.on_controller_registration_response(cx),
            Some(Call::ReportLogEnds) | None => {}
        }
    }
}

fn lacks_authorizer(cx: &Context, image: &Image) -> bool {
    !cx.authorizer().is_configured() && guard!(OwnAuthorizerApplies, image.has_acls())
}

/// This broker's current registration, once it is in the committed metadata.
pub(crate) fn own_registration<'a>(cx: &Context, image: &'a Image) -> Option<&'a Registration> {
    image
        .brokers()
        .get(&cx.me())
        .filter(|registration| Some(registration.epoch) == cx.status().broker_epoch())
}

#[cfg(test)]
mod tests;
