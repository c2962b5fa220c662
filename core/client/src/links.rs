//! Connections to brokers: connecting, API version negotiation, matching responses to requests, and
//! timeouts.
//!
//! Connections are made on demand: the owner calls `ready` for each peer that it has a request for.
//! `P` is the owner's context for a request, returned with its outcome.

use klamm_protocol::collections::{SortedMap, SortedSet};
use std::collections::VecDeque;

use super::Effect;
use super::io::{Address, Common};
use super::versions::Versions;
use klamm_protocol::id::{BrokerId, CallId, ConnId};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::{Request, Response};
use klamm_protocol::{mutant, probe};

/// The remote end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Peer {
    /// An entry of `bootstrap.servers`, by position.
    Bootstrap(usize),
    /// A broker, for metadata and records.
    Broker(BrokerId),
    /// A broker as a coordinator. This is a separate connection, because a broker responds in order
    /// and a long-polling fetch must not delay a heartbeat.
    Coordinator(BrokerId),
}

/// A connection operation for the driver to perform.
#[derive(Clone, Debug)]
pub(super) enum LinkEffect {
    Connect { conn: ConnId, to: Address },
    Send { conn: ConnId, call: CallId, version: i16, request: Box<Request>, expects_response: bool },
    Close { conn: ConnId, why: &'static str },
}

impl LinkEffect {
    pub(super) fn into_effect<E>(self) -> Effect<E> {
        match self {
            Self::Connect { conn, to } => Effect::Connect { conn, to },
            Self::Send { conn, call, version, request, expects_response } => {
                Effect::Send { conn, call, version, request, expects_response }
            }
            Self::Close { conn, why } => Effect::Close { conn, why },
        }
    }
}

/// The outcome of a call.
#[derive(Clone, Debug)]
pub(super) enum Outcome<P> {
    Response {
        context: P,
        response: Box<Response>,
    },
    /// The request has no response, and has been written.
    Written {
        context: P,
    },
    /// The connection closed or the request timed out. The broker may or may not have handled it.
    Lost {
        context: P,
    },
}

#[derive(Clone, Debug)]
enum Link {
    Down {
        failures: u32,
        retry_at: Instant,
    },
    Connecting {
        conn: ConnId,
        failures: u32,
        until: Instant,
    },
    /// Waiting for the ApiVersions response.
    Negotiating {
        conn: ConnId,
        failures: u32,
    },
    Up {
        conn: ConnId,
        versions: Versions,
        calls: usize,
    },
}

#[derive(Clone, Debug)]
struct Call<P> {
    peer: Peer,
    conn: ConnId,
    until: Instant,
    /// `None` for this module's own ApiVersions request.
    context: Option<P>,
}

#[derive(Clone, Debug)]
pub(super) struct Links<P> {
    common: Common,
    rng: Rng,
    links: SortedMap<Peer, Link>,
    addresses: SortedMap<Peer, Address>,
    conns: SortedMap<ConnId, Peer>,
    calls: SortedMap<CallId, Call<P>>,
    wanted: SortedSet<Peer>,
    next: u64,
    effects: VecDeque<LinkEffect>,
}

impl<P> Links<P> {
    pub(super) fn new(common: Common, rng: Rng) -> Self {
        let addresses = common
            .bootstrap
            .iter()
            .enumerate()
            .map(|(i, address)| (Peer::Bootstrap(i), address.clone()))
            .collect();
        Self {
            common,
            rng,
            links: SortedMap::new(),
            addresses,
            conns: SortedMap::new(),
            calls: SortedMap::new(),
            wanted: SortedSet::new(),
            next: 0,
            effects: VecDeque::new(),
        }
    }

    pub(super) fn poll(&mut self) -> Option<LinkEffect> {
        self.effects.pop_front()
    }

    /// Sets a peer's address, and closes any connection to its old address.
    pub(super) fn address(&mut self, peer: Peer, address: &Address) -> Vec<Outcome<P>> {
        mutant!(AddressKept, let address = &self.addresses.get(&peer).unwrap_or(address).clone());
        match self.addresses.insert(peer, address.clone()) {
            Some(old) if old != *address => {
                probe!("client: a broker has moved to another address");
                self.disconnect(peer, "the broker's address changed")
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Whether a peer has an address.
    pub(super) fn is_known(&self, peer: Peer) -> bool {
        self.addresses.contains_key(&peer)
    }

    /// Starts a round of sending. Only peers that the parent passes to `ready` in this round are
    /// reconnected.
    pub(super) fn begin(&mut self) {
        self.wanted.clear();
    }

    /// Returns a peer's API versions if it is connected. Otherwise starts connecting as soon as the
    /// backoff allows.
    pub(super) fn ready(&mut self, now: Instant, peer: Peer) -> Option<&Versions> {
        let address = self.addresses.get(&peer)?;
        self.wanted.insert(peer);
        let link = self
            .links
            .entry(peer)
            .or_insert(Link::Down { failures: 0, retry_at: Instant::default() });
        if let Link::Down { failures, retry_at } = link
            && *retry_at <= now
        {
            let conn = ConnId(self.next);
            self.next += 1;
            self.effects.push_back(LinkEffect::Connect { conn, to: address.clone() });
            self.conns.insert(conn, peer);
            *link = Link::Connecting {
                conn,
                failures: *failures,
                until: now.after(self.common.connect_timeout),
            };
        }
        match link {
            Link::Up { versions, .. } => Some(versions),
            Link::Down { .. } | Link::Connecting { .. } | Link::Negotiating { .. } => None,
        }
    }

    /// Whether a peer is connected. Does not start a connection.
    pub(super) fn is_up(&self, peer: Peer) -> bool {
        matches!(self.links.get(&peer), Some(Link::Up { .. }))
    }

    /// The end of a peer's reconnect backoff, or `None` if it may be tried now.
    pub(super) fn backoff_until(&self, now: Instant, peer: Peer) -> Option<Instant> {
        match self.links.get(&peer) {
            Some(Link::Down { retry_at, .. }) if *retry_at > now => Some(*retry_at),
            Some(
                Link::Down { .. }
                | Link::Connecting { .. }
                | Link::Negotiating { .. }
                | Link::Up { .. },
            )
            | None => None,
        }
    }

    /// The number of calls in flight to a peer.
    pub(super) fn outstanding(&self, peer: Peer) -> usize {
        match self.links.get(&peer) {
            Some(Link::Up { calls, .. }) => *calls,
            Some(Link::Down { .. } | Link::Connecting { .. } | Link::Negotiating { .. }) | None => {
                0
            }
        }
    }

    /// The connection to a peer, if it is up.
    pub(super) fn conn(&self, peer: Peer) -> Option<ConnId> {
        match self.links.get(&peer) {
            Some(Link::Up { conn, .. }) => Some(*conn),
            Some(Link::Down { .. } | Link::Connecting { .. } | Link::Negotiating { .. }) | None => {
                None
            }
        }
    }

    /// Sends a request that times out at `until`.
    ///
    /// # Panics
    /// If the peer is not ready.
    pub(super) fn send(
        &mut self,
        peer: Peer,
        version: i16,
        request: Request,
        until: Instant,
        context: P,
    ) {
        let Some(Link::Up { conn, calls, .. }) = self.links.get_mut(&peer) else {
            panic!("{peer:?} is not ready")
        };
        *calls += 1;
        let conn = *conn;
        self.call(peer, conn, version, request, until, Some(context));
    }

    /// Sends a request that has no response. It must be written by `until`.
    ///
    /// # Panics
    /// If the peer is not ready.
    pub(super) fn send_without_response(
        &mut self,
        peer: Peer,
        version: i16,
        request: Request,
        until: Instant,
        context: P,
    ) {
        self.send(peer, version, request, until, context);
        let Some(LinkEffect::Send { expects_response, .. }) = self.effects.back_mut() else {
            unreachable!("it was just sent")
        };
        *expects_response = false;
    }

    fn call(
        &mut self,
        peer: Peer,
        conn: ConnId,
        version: i16,
        request: Request,
        until: Instant,
        context: Option<P>,
    ) {
        let call = CallId(self.next);
        self.next += 1;
        self.calls.insert(call, Call { peer, conn, until, context });
        self.effects.push_back(LinkEffect::Send {
            conn,
            call,
            version,
            request: Box::new(request),
            expects_response: true,
        });
    }

    /// Completes a request without a response once it has been written.
    pub(super) fn written(&mut self, call: CallId) -> Option<Outcome<P>> {
        let Call { peer, context, .. } = self.calls.remove(&call)?;
        if let Some(Link::Up { calls, .. }) = self.links.get_mut(&peer) {
            *calls -= 1;
        }
        Some(Outcome::Written { context: context? })
    }

    pub(super) fn connected(&mut self, now: Instant, conn: ConnId) {
        let Some(peer) = self.conns.get(&conn).copied() else { return };
        let Some(Link::Connecting { failures, .. }) = self.links.get(&peer) else { return };
        self.links.insert(peer, Link::Negotiating { conn, failures: *failures });
        let (version, request) = Versions::api_versions_request();
        self.call(peer, conn, version, request, now.after(self.common.request_timeout), None);
    }

    pub(super) fn closed(&mut self, now: Instant, conn: ConnId) -> Vec<Outcome<P>> {
        let Some(peer) = self.conns.remove(&conn) else { return Vec::new() };
        let failures = match self.links.get(&peer) {
            Some(
                Link::Connecting { failures, .. }
                | Link::Negotiating { failures, .. }
                | Link::Down { failures, .. },
            ) => failures + 1,
            Some(Link::Up { .. }) | None => 1,
        };
        let retry_at = now.after(self.common.reconnect_backoff.after(failures, &mut self.rng));
        self.links.insert(peer, Link::Down { failures, retry_at });
        let lost: Vec<CallId> =
            self.calls.iter().filter(|(_, call)| call.conn == conn).map(|(id, _)| *id).collect();
        lost.into_iter()
            .filter_map(|id| self.calls.remove(&id)?.context)
            .map(|context| Outcome::Lost { context })
            .collect()
    }

    pub(super) fn on_response(
        &mut self,
        now: Instant,
        call: CallId,
        response: Box<Response>,
    ) -> Vec<Outcome<P>> {
        let Some(Call { peer, conn, context, .. }) = self.calls.remove(&call) else {
            return Vec::new();
        };
        match context {
            Some(context) => {
                if let Some(Link::Up { calls, .. }) = self.links.get_mut(&peer) {
                    *calls -= 1;
                }
                vec![Outcome::Response { context, response }]
            }
            None => match Versions::read(&response) {
                Some(versions) => {
                    self.links.insert(peer, Link::Up { conn, versions, calls: 0 });
                    Vec::new()
                }
                None => self.abandon(now, conn, "no supported API version"),
            },
        }
    }

    /// Closes the connections whose setup or requests have timed out.
    pub(super) fn tick(&mut self, now: Instant) -> Vec<Outcome<P>> {
        let mut timed_out: SortedSet<ConnId> =
            self.calls.values().filter(|call| call.until <= now).map(|call| call.conn).collect();
        for link in self.links.values() {
            if let Link::Connecting { conn, until, .. } = link
                && *until <= now
            {
                timed_out.insert(*conn);
            }
        }
        timed_out
            .into_iter()
            .flat_map(|conn| self.abandon(now, conn, "request timed out"))
            .collect()
    }

    fn abandon(&mut self, now: Instant, conn: ConnId, why: &'static str) -> Vec<Outcome<P>> {
        self.effects.push_back(LinkEffect::Close { conn, why });
        self.closed(now, conn)
    }

    fn disconnect(&mut self, peer: Peer, why: &'static str) -> Vec<Outcome<P>> {
        let conn = match self.links.remove(&peer) {
            Some(
                Link::Connecting { conn, .. }
                | Link::Negotiating { conn, .. }
                | Link::Up { conn, .. },
            ) => conn,
            Some(Link::Down { .. }) | None => return Vec::new(),
        };
        let lost = self.abandon(Instant::default(), conn, why);
        self.links.remove(&peer);
        lost
    }

    /// Closes all connections.
    pub(super) fn close(&mut self) {
        let conns: Vec<ConnId> = std::mem::take(&mut self.conns).into_keys().collect();
        self.effects.extend(
            conns.into_iter().map(|conn| LinkEffect::Close { conn, why: "the client is closed" }),
        );
        self.links.clear();
        self.calls.clear();
        self.wanted.clear();
        self.addresses.clear();
    }

    pub(super) fn deadline(&self) -> Option<(Instant, &'static str)> {
        let responses = self.calls.values().map(|call| (call.until, "an answer is late"));
        let links = self.links.iter().filter_map(|(peer, link)| match link {
            Link::Connecting { until, .. } => Some((*until, "a connection is late")),
            Link::Down { retry_at, .. } if self.wanted.contains(peer) => {
                Some((*retry_at, "connect again"))
            }
            Link::Down { .. } | Link::Negotiating { .. } | Link::Up { .. } => None,
        });
        responses.chain(links).min()
    }
}
