//! The open connections. The requests of each are handled in the order of their arrival, and answered in that order.
//!
//! Only produce requests overlap: several may wait for their acks at once. Any other request is handled when all before it have been answered.

use super::produce::record_check::Submitted;
use super::produce::remove_duplicate_partitions;
use crate::broker::context::{Context, Deadline, Phase, TimerKind, Timers};
use crate::broker::controller::is_internal_controller_api;
use crate::broker::io::Effect;
use crate::broker::replica::METADATA;
use crate::controller::Image;
use crate::id::{ConnId, CorrelationId, ListenerId};
use crate::probe;
use crate::request::Token;
use crate::time::Instant;
use crate::wire::extension::{Extension, ExtensionRequest};
use crate::wire::{ApiKey, Request, RequestHeader, Response};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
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
}

impl QueuedRequest {
    pub(crate) fn new(cx: &Context, header: RequestHeader, mut body: Request, mut batches: Vec<Submitted>) -> Self {
        if let Request::Produce(body) = &mut body {
            remove_duplicate_partitions(body, &mut batches);
        }
        Self { header, body, batches, arrived: cx.now() }
    }

    /// The extension API of a request that is in an envelope for that reason.
    pub(crate) fn extension(&self) -> Option<Extension> {
        Extension::of(self.header.api, self.header.version)
    }

    /// The body of a request of an extension API, if it is valid.
    pub(crate) fn extension_body(&self) -> Option<ExtensionRequest> {
        let Request::Envelope(envelope) = &self.body else { return None };
        self.extension()?.request(envelope).ok()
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
    is_produce: bool,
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
}

impl Connection {
    /// The first queued request, if nothing before it is in its way.
    fn due(&self) -> Option<&QueuedRequest> {
        let request = self.queue.front()?;
        let can_overlap = || {
            matches!(request.body, Request::Produce(_)) && self.slots.len() < OVERLAP_MAX && self.slots.iter().all(|slot| slot.is_produce)
        };
        (self.slots.is_empty() || can_overlap()).then_some(request)
    }

    /// Whether the node handles this request in its current phase.
    fn is_served(&self, cx: &Context, request: &QueuedRequest) -> bool {
        match cx.phase() {
            Phase::Running => true,
            // A controller need not be a broker, and then stays in this phase.
            Phase::Joining => {
                cx.config().is_controller(self.listener) || (request.extension().is_none() && is_served_while_joining(&request.body))
            }
            // New requests would keep a stopping node from ever finishing.
            Phase::Loading | Phase::Stopping => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DisconnectClients;

impl TimerKind for DisconnectClients {
    fn reason(self) -> &'static str {
        "clients of a broker that has not joined its cluster"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Connections {
    open: BTreeMap<ConnId, Connection>,
    /// The connections that may have a request whose turn has come.
    ready: BTreeSet<ConnId>,
    timers: Timers<DisconnectClients>,
}

impl Connections {
    pub(crate) fn add(&mut self, conn: ConnId, listener: ListenerId, peer: SocketAddr) {
        let before = self.open.insert(conn, Connection { listener, peer, queue: VecDeque::new(), slots: VecDeque::new(), answered: 0 });
        assert!(before.is_none(), "connection {conn} was opened twice");
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.open.remove(&conn);
    }

    pub(crate) fn listener(&self, conn: ConnId) -> Option<ListenerId> {
        self.open.get(&conn).map(|connection| connection.listener)
    }

    pub(crate) fn peer_ip(&self, conn: ConnId) -> Option<IpAddr> {
        self.open.get(&conn).map(|connection| connection.peer.ip().to_canonical())
    }

    /// The listener of each open connection.
    pub(crate) fn listeners(&self) -> impl Iterator<Item = ListenerId> {
        self.open.values().map(|connection| connection.listener)
    }

    /// Returns `false` if the connection is closed: a request can cross the broker's own `Effect::Close`.
    pub(crate) fn enqueue(&mut self, conn: ConnId, request: QueuedRequest) -> bool {
        let Some(connection) = self.open.get_mut(&conn) else { return false };
        connection.queue.push_back(request);
        self.ready.insert(conn);
        true
    }

    /// Gives access to a request that `next_request` was told to hold, and offers it again afterwards.
    pub(super) fn resume(&mut self, conn: ConnId) -> Option<&mut QueuedRequest> {
        let request = self.open.get_mut(&conn)?.queue.front_mut()?;
        self.ready.insert(conn);
        Some(request)
    }

    /// Takes a request whose turn has come. One that `admits` rejects stays at the head of its connection until `resume`.
    pub(super) fn next_request(
        &mut self,
        cx: &Context,
        mut admits: impl FnMut(ConnId, &QueuedRequest) -> bool,
    ) -> Option<(Token, QueuedRequest)> {
        while let Some(conn) = self.ready.pop_first() {
            let Some(connection) = self.open.get_mut(&conn) else { continue };
            if !connection.due().is_some_and(|request| connection.is_served(cx, request) && admits(conn, request)) {
                continue;
            }
            let (request, seq) = (connection.queue.pop_front()?, connection.answered + connection.slots.len() as u64);
            let RequestHeader { correlation, version, api, .. } = request.header;
            connection.slots.push_back(Slot { correlation, version, is_produce: api == ApiKey::Produce, outcome: Outcome::Pending });
            if !connection.queue.is_empty() {
                self.ready.insert(conn);
            }
            return Some((Token { conn, seq }, request));
        }
        None
    }

    /// Completes a request, with or without a response, and sends all responses that are now in order.
    pub(crate) fn complete(&mut self, cx: &mut Context, token: Token, response: Option<Response>) {
        let Some(connection) = self.open.get_mut(&token.conn) else { return };
        let at = usize::try_from(token.seq - connection.answered).expect("slots are counted in usize");
        let slot = connection.slots.get_mut(at).expect("a request is completed once, after it was handled");
        assert!(matches!(slot.outcome, Outcome::Pending), "{token:?} is completed twice");
        slot.outcome = response.map_or(Outcome::Silent, |body| Outcome::Response(Box::new(body)));
        while let Some(Slot { correlation, version, outcome, .. }) =
            connection.slots.pop_front_if(|slot| !matches!(slot.outcome, Outcome::Pending))
        {
            connection.answered += 1;
            cx.emit(match outcome {
                Outcome::Response(body) => Effect::Reply { conn: token.conn, correlation, version, body: *body },
                Outcome::Silent | Outcome::Pending => Effect::Done { conn: token.conn, correlation },
            });
        }
        if !connection.queue.is_empty() {
            self.ready.insert(token.conn);
        }
    }

    /// The node has entered `Phase::Joining` or `Phase::Running`, and serves more requests.
    pub(crate) fn on_phase_changed(&mut self, cx: &Context) {
        self.ready.extend(self.open.keys());
        if cx.phase() == Phase::Joining {
            self.timers.set(cx, JOINING_WAIT_MAX, DisconnectClients);
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    /// Clients of a broker that is still joining would wait out their whole request timeout. They are disconnected if another broker could serve them.
    pub(super) fn on_timer(&mut self, cx: &mut Context, image: &Image) {
        if self.timers.pop_expired(cx).is_none() || cx.phase() != Phase::Joining {
            return;
        }
        self.timers.set(cx, JOINING_WAIT_MAX, DisconnectClients);
        if !image.brokers().iter().any(|(id, broker)| *id != cx.me() && !broker.is_fenced) {
            return;
        }
        for (conn, connection) in &self.open {
            if connection.due().is_some_and(|request| !connection.is_served(cx, request)) {
                probe!("a client is disconnected by a broker that has not joined its cluster");
                cx.close(*conn, "this broker has not joined its cluster yet");
            }
        }
    }
}

/// The requests that nodes need from each other to form a cluster.
fn is_served_while_joining(body: &Request) -> bool {
    if let Request::Fetch(fetch) = body {
        return !fetch.topics.is_empty() && fetch.topics.iter().all(|topic| topic.topic_id == METADATA.topic);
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
        )
}
