//! The open connections. The requests of each are handled in the order of their arrival, and
//! answered in that order.
//!
//! Only produce requests overlap: several may wait for their acks at once. Any other request is
//! handled when all before it have been answered.

use super::produce::{remove_duplicate_partitions, require_transactional_id};
use crate::broker::Effect;
use crate::broker::context::{Context, Deadline, Phase, TimerKind, Timers};
use crate::broker::controller::is_internal_controller_api;
use crate::broker::record_check::Submitted;
use crate::broker::replica::METADATA;
use klamm_metadata::controller::Image;
use klamm_metadata::security::Identity;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{ConnId, CorrelationId, ListenerId};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::{ApiKey, Request, RequestHeader, Response};
use klamm_protocol::{guard, probe};
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Produce requests of one connection that may wait at once. Further ones stay queued.
const OVERLAP_MAX: usize = 64;
/// How long a client waits for a broker that has not joined its cluster yet.
const JOINING_WAIT_MAX: Duration = Duration::from_secs(1);

/// A request that has not been handled yet.
#[derive(Clone, Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) header: RequestHeader,
    pub(crate) body: Request,
    /// For a produce request, one entry for each partition.
    pub(crate) batches: Vec<Submitted>,
    pub(crate) arrived: Instant,
    /// Until when it may wait in the `LogGate`, once it has begun to.
    pub(crate) log_deadline: Option<Instant>,
    /// The driver's verdict on the security configs that it changes.
    pub(crate) validation: Option<Result<(), String>>,
    /// The client of a request that another node has forwarded.
    pub(crate) forwarded_for: Option<Identity>,
}

impl QueuedRequest {
    pub(crate) fn new(
        cx: &Context,
        header: RequestHeader,
        mut body: Request,
        mut batches: Vec<Submitted>,
    ) -> Self {
        if let Request::Produce(body) = &mut body {
            require_transactional_id(body, &mut batches);
            remove_duplicate_partitions(body, &mut batches);
        }
        Self {
            header,
            body,
            batches,
            arrived: cx.now(),
            log_deadline: None,
            validation: None,
            forwarded_for: None,
        }
    }
}

#[derive(Clone, Debug)]
enum Outcome {
    Pending,
    Response(Box<Response>),
    Silent,
}

/// A request that has been handled, and whose response has not been sent.
#[derive(Clone, Debug)]
struct Slot {
    correlation: CorrelationId,
    version: i16,
    api: ApiKey,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
struct Connection {
    listener: ListenerId,
    peer: SocketAddr,
    queue: VecDeque<QueuedRequest>,
    slots: VecDeque<Slot>,
    /// The number of completed requests, which is the sequence number of the first slot.
    answered: u64,
    /// No request is handled before this.
    throttled_until: Option<Instant>,
    is_muted: bool,
}

impl Connection {
    /// The first queued request, if nothing before it is in its way.
    fn due(&self) -> Option<&QueuedRequest> {
        let request = self.queue.front().filter(|_| self.throttled_until.is_none())?;
        let can_overlap = || {
            matches!(request.body, Request::Produce(_))
                && self.slots.len() < OVERLAP_MAX
                && self.slots.iter().all(|slot| slot.api == ApiKey::Produce)
        };
        (self.slots.is_empty() || can_overlap()).then_some(request)
    }

    /// Reading resumes only when the requests that were read ahead have been handled, so that a
    /// throttled client holds little memory.
    fn unmute_if_idle(&mut self, cx: &mut Context, conn: ConnId) {
        if self.is_muted && self.throttled_until.is_none() && self.queue.is_empty() {
            self.is_muted = false;
            cx.emit(Effect::Unmute { conn });
        }
    }

    /// Whether the node handles this request in its current phase.
    fn is_served(&self, cx: &Context, request: &QueuedRequest) -> bool {
        match cx.phase() {
            Phase::Running => true,
            // A controller need not be a broker, and then stays in this phase.
            Phase::Joining => {
                cx.config().is_controller(self.listener) || is_served_while_joining(&request.body)
            }
            // New requests would keep a stopping node from ever finishing.
            Phase::Loading | Phase::Stopping => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    DisconnectClients,
    EndThrottle(ConnId),
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::DisconnectClients => "clients of a broker that has not joined its cluster",
            Self::EndThrottle(_) => "end of a client's throttle time",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Connections {
    open: SortedMap<ConnId, Connection>,
    /// The connections that may have a request whose turn has come.
    ready: SortedSet<ConnId>,
    timers: Timers<Timer>,
}

impl Connections {
    pub(crate) fn add(&mut self, conn: ConnId, listener: ListenerId, peer: SocketAddr) {
        let before = self.open.insert(
            conn,
            Connection {
                listener,
                peer,
                queue: VecDeque::new(),
                slots: VecDeque::new(),
                answered: 0,
                throttled_until: None,
                is_muted: false,
            },
        );
        assert!(before.is_none(), "connection {conn} was opened twice");
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        if let Some(until) =
            self.open.remove(&conn).and_then(|connection| connection.throttled_until)
        {
            self.timers.cancel(until, Timer::EndThrottle(conn));
        }
    }

    pub(crate) fn listener(&self, conn: ConnId) -> Option<ListenerId> {
        self.open.get(&conn).map(|connection| connection.listener)
    }

    pub(crate) fn peer(&self, conn: ConnId) -> Option<SocketAddr> {
        self.open.get(&conn).map(|connection| connection.peer)
    }

    pub(crate) fn peer_ip(&self, conn: ConnId) -> Option<IpAddr> {
        self.peer(conn).map(|peer| peer.ip().to_canonical())
    }

    /// Whether a request of this API awaits its response.
    pub(super) fn is_handling(&self, conn: ConnId, api: ApiKey) -> bool {
        self.open
            .get(&conn)
            .is_some_and(|connection| connection.slots.iter().any(|slot| slot.api == api))
    }

    /// The listener of each open connection.
    pub(crate) fn listeners(&self) -> impl Iterator<Item = ListenerId> {
        self.open.values().map(|connection| connection.listener)
    }

    /// Returns `false` if the connection is closed: a request can cross the broker's own
    /// `Effect::Close`.
    pub(crate) fn enqueue(&mut self, conn: ConnId, request: QueuedRequest) -> bool {
        let Some(connection) = self.open.get_mut(&conn) else { return false };
        connection.queue.push_back(request);
        self.ready.insert(conn);
        true
    }

    /// Gives access to a request that `next_request` was told to hold, and offers it again
    /// afterwards.
    pub(super) fn resume(&mut self, conn: ConnId) -> Option<&mut QueuedRequest> {
        let request = self.open.get_mut(&conn)?.queue.front_mut()?;
        self.ready.insert(conn);
        Some(request)
    }

    /// Takes a request whose turn has come. One that `admits` rejects stays at the head of its
    /// connection until `resume`. Controller listeners serve no writes, so `admits` is not asked
    /// there.
    pub(super) fn next_request(
        &mut self,
        cx: &mut Context,
        mut admits: impl FnMut(&mut Context, ConnId, &mut QueuedRequest) -> bool,
    ) -> Option<(Token, QueuedRequest)> {
        while let Some(conn) = self.ready.pop_first() {
            let Some(connection) = self.open.get_mut(&conn) else { continue };
            if !connection.due().is_some_and(|request| connection.is_served(cx, request))
                || !(cx.config().is_controller(connection.listener)
                    || admits(cx, conn, connection.queue.front_mut()?))
            {
                continue;
            }
            let request = connection.queue.pop_front()?;
            let seq = connection.answered + connection.slots.len() as u64;
            let RequestHeader { correlation, version, api, .. } = request.header;
            connection.slots.push_back(Slot {
                correlation,
                version,
                api,
                outcome: Outcome::Pending,
            });
            if !connection.queue.is_empty() {
                self.ready.insert(conn);
            }
            return Some((Token { conn, seq }, request));
        }
        None
    }

    /// Completes a request, with or without a response, and sends all responses that are now in
    /// order.
    pub(crate) fn complete(&mut self, cx: &mut Context, token: Token, response: Option<Response>) {
        let Some(connection) = self.open.get_mut(&token.conn) else { return };
        let at =
            usize::try_from(token.seq - connection.answered).expect("slots are counted in usize");
        let slot = connection
            .slots
            .get_mut(at)
            .expect("a request is completed once, after it was handled");
        assert!(matches!(slot.outcome, Outcome::Pending), "{token:?} is completed twice");
        slot.outcome = response.map_or(Outcome::Silent, |body| Outcome::Response(Box::new(body)));
        while let Some(Slot { correlation, version, outcome, .. }) =
            connection.slots.pop_front_if(|slot| !matches!(slot.outcome, Outcome::Pending))
        {
            connection.answered += 1;
            cx.emit(match outcome {
                Outcome::Response(body) => {
                    Effect::Reply { conn: token.conn, correlation, version, body: *body }
                }
                Outcome::Silent | Outcome::Pending => {
                    Effect::Done { conn: token.conn, correlation }
                }
            });
        }
        if !connection.queue.is_empty() {
            self.ready.insert(token.conn);
        }
        connection.unmute_if_idle(cx, token.conn);
    }

    /// Stops reading and handling a connection's requests for a while. Responses are still sent.
    pub(crate) fn throttle(&mut self, cx: &mut Context, conn: ConnId, until: Instant) {
        let Some(connection) = self
            .open
            .get_mut(&conn)
            .filter(|it| guard!(ThrottleNotEnforced, it.throttled_until < Some(until)))
        else {
            return;
        };
        probe!("a connection is throttled");
        if let Some(earlier) = connection.throttled_until.replace(until) {
            self.timers.cancel(earlier, Timer::EndThrottle(conn));
        }
        self.timers.set_at(until, Timer::EndThrottle(conn));
        if !std::mem::replace(&mut connection.is_muted, true) {
            cx.emit(Effect::Mute { conn });
        }
    }

    /// The node has entered `Phase::Joining` or `Phase::Running`, and serves more requests.
    pub(crate) fn on_phase_changed(&mut self, cx: &Context) {
        self.ready.extend(self.open.keys());
        if cx.phase() == Phase::Joining {
            self.timers.set(cx, JOINING_WAIT_MAX, Timer::DisconnectClients);
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context, image: &Image) {
        match self.timers.pop_expired(cx) {
            Some(Timer::DisconnectClients) if cx.phase() == Phase::Joining => {
                self.disconnect_clients(cx, image)
            }
            Some(Timer::EndThrottle(conn)) => {
                let connection =
                    self.open.get_mut(&conn).expect("closing a connection cancels its timer");
                connection.throttled_until = None;
                connection.unmute_if_idle(cx, conn);
                self.ready.insert(conn);
            }
            Some(Timer::DisconnectClients) | None => {}
        }
    }

    /// Clients of a broker that is still joining would wait out their whole request timeout. They
    /// are disconnected if another broker could serve them.
    fn disconnect_clients(&mut self, cx: &mut Context, image: &Image) {
        self.timers.set(cx, JOINING_WAIT_MAX, Timer::DisconnectClients);
        if !image.brokers().iter().any(|(id, broker)| *id != cx.me() && !broker.is_fenced) {
            return;
        }
        for conn in self.unserved(cx) {
            probe!("a client is disconnected by a broker that has not joined its cluster");
            cx.close(conn, "this broker has not joined its cluster yet");
        }
    }

    /// A stalled directory delays a shutdown, and clients must not wait for its end.
    pub(crate) fn on_health_checked(&self, cx: &mut Context) {
        if cx.phase() == Phase::Stopping && cx.disks().stalled_dir().is_some() {
            for conn in self.unserved(cx) {
                cx.close(conn, "this broker is shutting down");
            }
        }
    }

    /// The connections whose next request is not served in the current phase.
    fn unserved(&self, cx: &Context) -> Vec<ConnId> {
        let is_unserved = |connection: &Connection| {
            connection.due().is_some_and(|request| !connection.is_served(cx, request))
        };
        self.open
            .iter()
            .filter(|(_, connection)| is_unserved(connection))
            .map(|(conn, _)| *conn)
            .collect()
    }

    /// The open connections.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.open.keys().copied()
    }
}

/// The requests that nodes need from each other to form a cluster.
fn is_served_while_joining(body: &Request) -> bool {
    if let Request::Fetch(fetch) = body {
        return !fetch.topics.is_empty()
            && fetch.topics.iter().all(|topic| topic.topic_id == METADATA.topic);
    }
    is_internal_controller_api(body.api())
        || matches!(
            body.api(),
            ApiKey::Vote
                | ApiKey::BeginQuorumEpoch
                | ApiKey::EndQuorumEpoch
                | ApiKey::DescribeQuorum
                | ApiKey::FetchSnapshot
                | ApiKey::AddRaftVoter
                | ApiKey::RemoveRaftVoter
                | ApiKey::UpdateRaftVoter
                | ApiKey::Envelope
                | ApiKey::ApiVersions
                // They share their connections with heartbeats and fetches.
                | ApiKey::ReportHealth
                | ApiKey::ReportLogEnds
                | ApiKey::FetchProducerState
        )
}
