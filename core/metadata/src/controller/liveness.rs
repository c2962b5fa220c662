//! Tracks broker heartbeats on the active controller.
//!
//! This is soft state and is never written to the log: a new controller gives every unfenced broker
//! a full session timeout. Whether a broker is fenced or shutting down is recorded in the image.
//!
//! ```text
//!            caught up                    shutdown requested, leads
//!   fenced ────────────► unfenced ───────────────────────────────► stopping
//!     ▲                     │ expired, refused, fencing requested      │ handover replayed by all
//!     └─────────────────────┴──────────────────────────────────────────┘
//! ```
//!
//! Source: Kafka's `BrokerHeartbeatManager` (KIP-631, KIP-841).

use super::draft::Draft;
use super::image::{Image, Registration};
use super::plan::{Plan, Planner};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::broker_heartbeat::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse,
};
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, BrokerRegistrationResponse,
};
use klamm_protocol::{probe, required};
use std::time::Duration;

/// How long a broker stays fenced when it is suspected a second time. It doubles with each further
/// suspicion.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The upper bound of that backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The suspicion count is reset after this long without a suspicion.
const SUSPICION_EXPIRY: Duration = Duration::from_secs(120);

const _: () = assert!(
    BACKOFF_MAX.as_secs() < SUSPICION_EXPIRY.as_secs(),
    "a suspicion must outlast the longest backoff"
);

/// The sessions of brokers with the active controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Liveness {
    /// `broker.session.timeout.ms`
    session: Duration,
    /// When this controller became active. It has no heartbeats from before then.
    since: Instant,
    heartbeats: SortedMap<BrokerId, LastHeartbeat>,
    suspicions: SortedMap<BrokerId, Suspicion>,
    /// The brokers that may not have discovered this controller yet, each with the time until which
    /// its session is extended.
    discovery_deadlines: SortedMap<BrokerId, Instant>,
}

/// A broker's last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LastHeartbeat {
    at: Instant,
    /// How far it has replayed the metadata.
    metadata: Offset,
    /// The offset that the other brokers must replay before this one may shut down.
    controlled_shutdown_offset: Option<Offset>,
}

/// How often a broker was suspected recently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Suspicion {
    times: u32,
    last: Instant,
    /// Until when it stays fenced.
    until: Instant,
}

/// A broker's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerState {
    Fenced,
    Unfenced,
    ControlledShutdown,
    /// It may shut down.
    ShutdownNow,
}

impl BrokerState {
    fn of(broker: &Registration) -> Self {
        match (broker.is_fenced, broker.is_stopping) {
            (true, _) => Self::Fenced,
            (false, true) => Self::ControlledShutdown,
            (false, false) => Self::Unfenced,
        }
    }
}

impl Liveness {
    /// Creates the state of a controller that has just become active.
    #[must_use]
    pub fn new(now: Instant, session: Duration) -> Self {
        Self {
            session,
            since: now,
            heartbeats: SortedMap::new(),
            suspicions: SortedMap::new(),
            discovery_deadlines: SortedMap::new(),
        }
    }

    /// Extends the first session of a broker that has to find this controller by itself.
    pub fn await_discovery(&mut self, broker: BrokerId, until: Instant) {
        self.discovery_deadlines.insert(broker, until);
    }

    /// Whether `broker` is unfenced and its session has not expired.
    #[must_use]
    fn has_session(&self, now: Instant, image: &Image, broker: BrokerId) -> bool {
        image.brokers().get(&broker).is_some_and(|b| !b.is_fenced)
            && now.since(self.last_heartbeat(broker)) < self.session
    }

    /// Plans a registration, and starts the broker's session.
    pub fn register(
        &mut self,
        now: Instant,
        planner: &mut Planner<'_>,
        request: &BrokerRegistrationRequest,
        at: Offset,
    ) -> Plan<BrokerRegistrationResponse> {
        // A broker that presents the registration's epoch or one of its directories, or that runs
        // on this controller's node, has the directories of the previous holder of the id. Only one
        // process can hold them, so the previous one has exited.
        let broker = request.broker_id;
        let has_directories =
            |b: &Registration| b.directories.iter().any(|dir| request.log_dirs.contains(dir));
        let known = planner.image.brokers().get(&broker);
        let is_successor =
            known.is_some_and(|b| b.epoch == request.previous_broker_epoch || has_directories(b));
        let is_live = !is_successor
            && broker != planner.config.id
            && self.has_session(now, planner.image, broker);
        let is_new = known.is_none_or(|b| b.incarnation != request.incarnation_id);
        let plan = planner.register_broker(request, at, is_live);
        if plan.response.error_code.is_none() {
            // The previous process has exited, so the suspicion was correct. A broker that is
            // restarted after each crash must not get a growing backoff.
            self.suspicions.retain(|suspect, _| *suspect != broker || !is_new);
            self.heartbeats.insert(
                request.broker_id,
                LastHeartbeat {
                    at: now,
                    metadata: Offset::UNKNOWN,
                    controlled_shutdown_offset: None,
                },
            );
        }
        plan
    }

    /// Plans the effect of a heartbeat: the broker is unfenced, is fenced, starts its controlled
    /// shutdown, or may shut down. `at` is the offset of the plan's first record.
    pub fn heartbeat(
        &mut self,
        now: Instant,
        planner: &mut Planner<'_>,
        request: &BrokerHeartbeatRequest,
        at: Offset,
    ) -> Plan<BrokerHeartbeatResponse> {
        let id = request.broker_id;
        let Some(broker) = planner
            .image
            .brokers()
            .get(&id)
            .filter(|b| required!(StaleHeartbeatAccepted, b.epoch == request.broker_epoch))
        else {
            let error_code = ErrorCode::STALE_BROKER_EPOCH;
            return Plan {
                records: Vec::new(),
                response: BrokerHeartbeatResponse { error_code, ..Default::default() },
            };
        };
        let next = self.next_state(now, planner.image, broker, request);
        let mut draft = Draft::new(planner);
        // This comes first, so that no replica in a failed directory is elected.
        draft.fail_directories(id, &request.offline_log_dirs);
        match next {
            BrokerState::Fenced | BrokerState::ShutdownNow => draft.fence(&[id]),
            BrokerState::Unfenced => draft.unfence(id),
            BrokerState::ControlledShutdown => draft.start_controlled_shutdown(id),
        }
        let records = draft.finish();
        let end = at.plus(i64::try_from(records.len()).expect("bounded by the partitions"));
        let before = self.heartbeats.get(&id).and_then(|h| h.controlled_shutdown_offset);
        let controlled_shutdown_offset =
            (next == BrokerState::ControlledShutdown).then(|| before.unwrap_or(end.plus(-1)));
        self.heartbeats.insert(
            id,
            LastHeartbeat {
                at: now,
                metadata: request.current_metadata_offset,
                controlled_shutdown_offset,
            },
        );
        let response = BrokerHeartbeatResponse {
            is_caught_up: is_caught_up(broker, request),
            is_fenced: matches!(next, BrokerState::Fenced | BrokerState::ShutdownNow),
            should_shut_down: next == BrokerState::ShutdownNow,
            ..Default::default()
        };
        Plan { records, response }
    }

    fn next_state(
        &self,
        now: Instant,
        image: &Image,
        broker: &Registration,
        request: &BrokerHeartbeatRequest,
    ) -> BrokerState {
        let id = request.broker_id;
        match BrokerState::of(broker) {
            BrokerState::Fenced | BrokerState::ShutdownNow if request.want_shut_down => {
                BrokerState::ShutdownNow
            }
            BrokerState::Fenced | BrokerState::ShutdownNow
                if request.want_fence || !is_caught_up(broker, request) =>
            {
                BrokerState::Fenced
            }
            BrokerState::Fenced | BrokerState::ShutdownNow
                if self.suspicions.get(&id).is_some_and(|s| now < s.until) =>
            {
                probe!("a flapping broker has to wait before it is unfenced");
                BrokerState::Fenced
            }
            BrokerState::Fenced | BrokerState::ShutdownNow => BrokerState::Unfenced,
            BrokerState::Unfenced if request.want_fence && request.want_shut_down => {
                BrokerState::ShutdownNow
            }
            BrokerState::Unfenced if request.want_fence => BrokerState::Fenced,
            BrokerState::Unfenced if request.want_shut_down && image.leads(id) => {
                BrokerState::ControlledShutdown
            }
            BrokerState::Unfenced if request.want_shut_down => BrokerState::ShutdownNow,
            BrokerState::Unfenced => BrokerState::Unfenced,
            BrokerState::ControlledShutdown
                if image.leads(id) || !self.is_handover_replayed(image, id) =>
            {
                BrokerState::ControlledShutdown
            }
            BrokerState::ControlledShutdown => BrokerState::ShutdownNow,
        }
    }

    /// Whether every active broker has replayed the records that moved a stopping broker's
    /// leaderships. Otherwise their clients would be sent to a leader that is gone. A new
    /// controller does not know that offset, and uses the log end at the next heartbeat instead.
    fn is_handover_replayed(&self, image: &Image, broker: BrokerId) -> bool {
        let Some(controlled_shutdown_offset) =
            self.heartbeats.get(&broker).and_then(|h| h.controlled_shutdown_offset)
        else {
            return false;
        };
        let active = image.brokers().iter().filter(|(_, b)| b.is_active());
        let mut metadata =
            active.map(|(id, _)| self.heartbeats.get(id).map_or(Offset::UNKNOWN, |h| h.metadata));
        metadata.all(|replayed| replayed >= controlled_shutdown_offset)
    }

    /// Fences the brokers whose sessions have expired, and returns them. Propose each plan, and
    /// call this again until it returns none.
    ///
    /// Kafka fences brokers one at a time, which leaves only the last ISR member eligible. After a
    /// controller failover that may be the dead broker, rather than one that is merely slow to find
    /// the new controller. Here they are fenced together, unless the cluster has no ELR, in which
    /// case one must stay in the ISR.
    pub fn expire(&mut self, now: Instant, planner: &mut Planner<'_>) -> Plan<Vec<BrokerId>> {
        let mut expired: Vec<_> =
            self.session_expiries(planner.image).filter(|(expiry, _)| *expiry <= now).collect();
        expired.shared_sort();
        let limit = if planner.image.has_elr() { expired.len() } else { 1 };
        let expired: Vec<BrokerId> = expired.into_iter().map(|(_, id)| id).take(limit).collect();
        Plan { records: planner.fence_brokers(&expired), response: expired }
    }

    /// Immediately fences a broker whose listener refuses connections, and returns whether it was
    /// unfenced before. Its next heartbeat unfences it, unless it was also suspected recently: then
    /// it waits for a growing backoff.
    pub fn suspect(
        &mut self,
        now: Instant,
        planner: &mut Planner<'_>,
        broker: BrokerId,
    ) -> Plan<bool> {
        let records = planner.fence_brokers(&[broker]);
        if records.is_empty() {
            return Plan { records, response: false };
        }
        let earlier = self
            .suspicions
            .get(&broker)
            .filter(|s| now.since(s.last) < SUSPICION_EXPIRY)
            .map_or(0, |s| s.times);
        let wait = match earlier {
            0 => Duration::ZERO,
            times => BACKOFF_MIN.saturating_mul(1 << (times - 1).min(10)).min(BACKOFF_MAX),
        };
        self.suspicions
            .insert(broker, Suspicion { times: earlier + 1, last: now, until: now.after(wait) });
        Plan { records, response: true }
    }

    /// Gives every broker a full session, because the controller itself has been unable to respond.
    pub fn renew_all(&mut self, now: Instant) {
        self.since = now;
        for heartbeat in self.heartbeats.values_mut() {
            heartbeat.at = now;
        }
    }

    /// When [`Self::expire`] has to be called next.
    #[must_use]
    pub fn deadline(&self, image: &Image) -> Option<Instant> {
        self.session_expiries(image).map(|(expiry, _)| expiry).min()
    }

    /// The unfenced brokers, each with the end of its session.
    fn session_expiries<'a>(
        &'a self,
        image: &'a Image,
    ) -> impl Iterator<Item = (Instant, BrokerId)> + 'a {
        image.brokers().iter().filter(|(_, b)| !b.is_fenced).map(|(id, _)| (self.expiry(*id), *id))
    }

    fn expiry(&self, broker: BrokerId) -> Instant {
        let expiry = self.last_heartbeat(broker).after(self.session);
        match self.discovery_deadlines.get(&broker) {
            Some(deadline) if !self.heartbeats.contains_key(&broker) => expiry.max(*deadline),
            Some(_) | None => expiry,
        }
    }

    fn last_heartbeat(&self, broker: BrokerId) -> Instant {
        self.heartbeats.get(&broker).map_or(self.since, |h| h.at)
    }
}

/// Whether the broker has replayed its own registration. Before that, it does not know its
/// assignments.
fn is_caught_up(broker: &Registration, request: &BrokerHeartbeatRequest) -> bool {
    request.current_metadata_offset.0 >= broker.epoch
}
