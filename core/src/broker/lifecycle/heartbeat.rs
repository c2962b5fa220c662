//! The broker's heartbeats to the active controller (KIP-631). While it has no registration, the
//! same timer sends that instead.

use super::registration::Failure;
use super::{Call, Lifecycle, Timer, own_registration};
use crate::broker::config::period;
use crate::broker::context::{CallOutcome, Context, Phase};
use crate::broker::io::{Halt, Lane};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::mutant;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use std::time::Duration;

/// The retry delay doubles between these bounds while there is no controller or the broker is
/// fenced.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
pub(super) struct Heartbeats {
    backoff: Duration,
    /// Another heartbeat was requested while one was in flight.
    is_due: bool,
    /// The fencing state that was logged last.
    is_fenced: bool,
}

impl Heartbeats {
    /// A new registration starts out fenced.
    pub(super) fn on_registered(&mut self) {
        (self.backoff, self.is_fenced) = (Duration::ZERO, true);
    }
}

impl Lifecycle {
    pub(crate) fn heartbeat_now(&mut self, cx: &Context) {
        self.timers.reset(cx, Duration::ZERO, Timer::Heartbeat);
    }

    pub(super) fn heartbeat_soon(&mut self, cx: &Context) {
        self.heartbeats.backoff = (self.heartbeats.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.timers.reset(cx, self.heartbeats.backoff, Timer::Heartbeat);
    }

    pub(super) fn send_heartbeat(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        self.hand_over_leaderships(cx, metadata.image(), replicas);
        self.heartbeats.is_due = self.calls.is_in_flight(&Call::RegisterBroker)
            || self.calls.is_in_flight(&Call::Heartbeat)
            || self.epoch_file.blocks_heartbeats();
        // A heartbeat of a broker that is stopping would unfence it.
        if self.heartbeats.is_due
            || matches!(cx.phase(), Phase::Loading | Phase::Stopping)
            || !cx.quorum_config().roles.broker
        {
            return;
        }
        let offline_log_dirs = replicas.offline_dirs_to_report(cx, metadata.image());
        let Some(broker_epoch) = cx.status().broker_epoch() else {
            let request = self.registration_request(cx, &offline_log_dirs);
            if !self.calls.send_to_controller(cx, Lane::Control, request, Call::RegisterBroker) {
                self.on_registration_failed(cx, Failure::NoController);
            }
            return;
        };
        let request = BrokerHeartbeatRequest {
            broker_id: cx.me(),
            broker_epoch,
            current_metadata_offset: metadata.applied().plus(-1),
            want_fence: false,
            want_shut_down: self.has_handed_over(),
            offline_log_dirs,
            cordoned_log_dirs: cordoned_dirs(cx, metadata.image()),
            klamm_handovers: self.handovers.confirmations(cx, metadata.image(), replicas),
            klamm_generation_token: cx.written_generation().token.cast_signed(),
            klamm_tiered_starts: replicas.remote().start_requests(),
        };
        if !self.calls.send_to_controller(cx, Lane::Control, request, Call::Heartbeat) {
            self.heartbeat_soon(cx);
        }
    }

    pub(super) fn on_heartbeat_response(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        outcome: CallOutcome,
    ) {
        let Ok(Response::BrokerHeartbeat(response)) = outcome else {
            return self.heartbeat_soon(cx);
        };
        if matches!(
            response.error_code,
            ErrorCode::STALE_BROKER_EPOCH | ErrorCode::BROKER_ID_NOT_REGISTERED
        ) {
            cx.warn(format!(
                "the controller no longer has this broker's registration ({}); registering again",
                response.error_code
            ));
            self.epoch_file.on_registration_lost(cx);
            cx.status_mut().set_broker_epoch(None);
        }
        if response.error_code != ErrorCode::NONE {
            return self.heartbeat_soon(cx);
        }
        if self.is_in_controlled_shutdown() && response.should_shut_down {
            return self.stop(cx, metadata, replicas, Halt::Stopped);
        }
        if self.handovers.on_delivered() {
            self.heartbeats.backoff = Duration::ZERO;
        }
        let awaits_followers = !self.handovers.is_empty() && !self.heartbeats.is_due;
        if response.is_fenced || self.is_in_controlled_shutdown() || awaits_followers {
            return self.heartbeat_soon(cx);
        }
        self.heartbeats.backoff = Duration::ZERO;
        let delay = if std::mem::take(&mut self.heartbeats.is_due) {
            Duration::ZERO
        } else {
            period(cx.config().get(keys::BROKER_HEARTBEAT_INTERVAL_MS).into())
        };
        mutant!(HeartbeatsLate, let delay = 5 * delay);
        self.timers.reset(cx, delay, Timer::Heartbeat);
        self.serve_if_unfenced(cx, metadata, replicas);
    }

    /// Logs when the current registration is fenced or unfenced, except during a shutdown.
    pub(super) fn log_fencing(&mut self, cx: &mut Context, image: &Image) {
        let Some(registration) = own_registration(cx, image) else { return };
        let is_stopping = registration.is_stopping
            || self.is_in_controlled_shutdown()
            || cx.phase() == Phase::Stopping;
        if is_stopping
            || std::mem::replace(&mut self.heartbeats.is_fenced, registration.is_fenced)
                == registration.is_fenced
        {
            return;
        }
        if registration.is_fenced {
            cx.warn(
                "the controller has fenced this broker: it leads no partitions and is hidden from \
                 clients until its heartbeats arrive again",
            );
        } else {
            cx.info("this broker is unfenced: it can lead partitions and serve clients");
        }
    }
}

/// Kafka's controller goes by the heartbeats, and klamm's by the broker's config.
fn cordoned_dirs(cx: &Context, image: &Image) -> Option<Vec<Uuid>> {
    let registration = own_registration(cx, image).filter(|_| cx.is_controller_kafka(image))?;
    Some(if image.is_cordoned(cx.me()) { registration.directories.clone() } else { Vec::new() })
}
