//! Broker sessions: registration, heartbeats, and fencing of brokers that are silent or down.
//!
//! When a broker's connection closes, the controller opens one to the broker. Only a refusal is
//! evidence that the process is gone, since silence may be the network's fault. The broker is then
//! fenced at once, and after a false alarm its next heartbeat unfences it.

use super::{QuorumController, Timer};
use crate::broker::config::ms;
use crate::broker::context::{CONTROL_TIMEOUT, CallOutcome, Context, LOCAL, broker_peer};
use crate::broker::io::{Lane, Unreachable};
use crate::broker::metadata::{FETCH_WAIT_MAX, MetadataManager};
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_metadata::controller::{Image, Liveness, Plan};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId, ConnId};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::broker_registration::BrokerRegistrationRequest;
use klamm_protocol::{guard, probe};
use std::time::Duration;

/// The delay before the next probe of a broker that accepted the connection and closed it. An
/// exiting process does that.
const PROBE_RETRY: Duration = Duration::from_millis(20);
/// The time for a broker that has found the controller to connect and send a heartbeat.
const FIRST_HEARTBEAT: Duration = Duration::from_millis(500);

/// State that the active controller keeps in memory only.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    liveness: Liveness,
    /// The newest connection on which each broker has sent a heartbeat. One that the broker has
    /// abandoned may never close on this side.
    connections: SortedMap<BrokerId, ConnId>,
}

impl Sessions {
    pub(super) fn new(cx: &Context, metadata: &MetadataManager) -> Self {
        let mut liveness =
            Liveness::new(cx.now(), ms(cx.config().get(keys::BROKER_SESSION_TIMEOUT_MS).into()));
        let voters: Vec<BrokerId> = metadata
            .quorum()
            .into_iter()
            .flat_map(|quorum| quorum.voters().iter())
            .map(|voter| voter.id)
            .collect();
        let until = cx.now().after(discovery_time(cx, voters.len()));
        for broker in metadata.image().brokers().keys().filter(|id| !voters.contains(id)) {
            guard!(ObserverGetsNoGrace, liveness.await_discovery(*broker, until));
        }
        Self { liveness, connections: SortedMap::new() }
    }
}

/// A new leader announces itself only to the voters. Another node first gives up on the previous
/// leader, and may then wait for each voter that is down.
fn discovery_time(cx: &Context, voters: usize) -> Duration {
    let config = cx.quorum_config();
    let unreachable = u32::try_from(voters / 2).unwrap_or(u32::MAX);
    config.fetch_timeout
        + (config.request_timeout + FETCH_WAIT_MAX) * unreachable
        + config.election_backoff_max
        + FIRST_HEARTBEAT
}

impl QuorumController {
    pub(crate) fn handle_registration(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        body: &BrokerRegistrationRequest,
    ) {
        let Some(sessions) = &mut self.sessions else { return };
        let plan = sessions.liveness.register(
            cx.now(),
            &mut cx.planner(metadata.planned()),
            body,
            metadata.end(),
        );
        self.propose(cx, metadata, replicas, token, plan);
        self.expire_sessions(cx, metadata, replicas);
    }

    pub(crate) fn handle_heartbeat(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        body: &BrokerHeartbeatRequest,
    ) {
        let Some(sessions) = &mut self.sessions else { return };
        if token.conn != LOCAL
            && metadata
                .planned()
                .brokers()
                .get(&body.broker_id)
                .is_some_and(|broker| broker.epoch == body.broker_epoch)
        {
            // A delayed heartbeat may arrive on a connection that the broker has already replaced.
            let conn = sessions.connections.entry(body.broker_id).or_insert(token.conn);
            *conn = token.conn.max(*conn);
        }
        let mut plan = sessions.liveness.heartbeat(
            cx.now(),
            &mut cx.planner(metadata.planned()),
            body,
            metadata.end(),
        );
        if plan.response.error_code.is_none() {
            plan.records.extend(
                cx.planner(metadata.planned())
                    .advance_generation(body.klamm_generation_token.cast_unsigned()),
            );
            // They precede any election, so that the next leader knows them.
            let starts = body
                .klamm_tiered_starts
                .iter()
                .filter_map(|it| metadata.planned().record_tiered_start(body.broker_id, it));
            plan.records.splice(..0, starts);
            self.confirm_handovers(cx, body);
        }
        self.propose(cx, metadata, replicas, token, plan);
        self.expire_sessions(cx, metadata, replicas);
    }

    /// Fences the brokers whose sessions have expired, and sets the timer for the next one.
    pub(super) fn expire_sessions(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        let Some(sessions) = &mut self.sessions else { return };
        loop {
            let Plan { records, response: fenced } =
                sessions.liveness.expire(cx.now(), &mut cx.planner(metadata.planned()));
            if fenced.is_empty() {
                break;
            }
            probe!("a silent broker is fenced");
            let timeout = cx.config().get(keys::BROKER_SESSION_TIMEOUT_MS);
            for broker in fenced {
                cx.warn(format!(
                    "fenced broker {broker}: no heartbeat for {timeout} ms \
                     (broker.session.timeout.ms)"
                ));
            }
            metadata.propose(cx, replicas, records);
        }
        self.timers.cancel_all(Timer::ExpireSessions);
        if let Some(at) = sessions.liveness.deadline(metadata.planned()) {
            self.timers.set_at(at, Timer::ExpireSessions);
        }
    }

    /// While the metadata log is stalled, heartbeats queue behind requests that wait for a commit.
    /// That is no reason to fence a broker.
    pub(crate) fn on_health_checked(&mut self, cx: &Context) {
        if let Some(sessions) = self.sessions.as_mut()
            && cx.is_metadata_stalled()
        {
            sessions.liveness.renew_all(cx.now());
        }
    }

    pub(crate) fn on_connection_closed(&mut self, cx: &mut Context, image: &Image, conn: ConnId) {
        let Some(sessions) = &mut self.sessions else { return };
        let brokers: Vec<BrokerId> = sessions
            .connections
            .extract_if(.., |_, used| *used == conn)
            .map(|(broker, _)| broker)
            .collect();
        for broker in brokers {
            self.probe_broker(cx, image, broker);
        }
    }

    /// Connects to a broker's inter-broker listener. A dedicated controller may not know its name,
    /// and then sends no probe: the other listeners need not be reachable from here.
    pub(super) fn probe_broker(&mut self, cx: &mut Context, image: &Image, broker: BrokerId) {
        let has_listener = image.brokers().get(&broker).is_some_and(|known| {
            known.endpoints.iter().any(|(name, ..)| *name == cx.config().inter_broker)
        });
        let Some(peer) = broker_peer(cx, image, broker, Lane::Control)
            .filter(|_| has_listener && broker != cx.me())
        else {
            return;
        };
        let request = ApiVersionsRequest {
            client_software_name: "klamm".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        self.calls.send(cx, peer, request, CONTROL_TIMEOUT, broker);
    }

    pub(super) fn probe_again(&mut self, cx: &mut Context, image: &Image, broker: BrokerId) {
        let is_disconnected = self
            .sessions
            .as_ref()
            .is_some_and(|sessions| !sessions.connections.contains_key(&broker));
        if is_disconnected && image.brokers().get(&broker).is_some_and(|known| !known.is_fenced) {
            probe!("a broker that closed a probe's connection is probed again");
            self.probe_broker(cx, image, broker);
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
        outcome: &CallOutcome,
    ) {
        let (Some(broker), Some(sessions)) = (self.calls.take(call), &mut self.sessions) else {
            return;
        };
        match outcome {
            Err(Unreachable::Refused) if sessions.connections.contains_key(&broker) => {
                probe!("a broker that refused a probe has reconnected")
            }
            Err(Unreachable::Refused) => {
                let Plan { records, response: is_fenced } = sessions.liveness.suspect(
                    cx.now(),
                    &mut cx.planner(metadata.planned()),
                    broker,
                );
                if is_fenced {
                    probe!("a broker that refuses connections is fenced");
                    cx.warn(format!(
                        "fenced broker {broker}: its connection closed, and it refuses new ones"
                    ));
                    metadata.propose(cx, replicas, records);
                    self.expire_sessions(cx, metadata, replicas);
                }
            }
            Err(Unreachable::Lost) => {
                guard!(DialOnce, self.timers.set(cx, PROBE_RETRY, Timer::ProbeBroker(broker)));
            }
            Ok(_) | Err(Unreachable::TimedOut) => {}
        }
    }
}
