//! Requests to other nodes: one connection per peer and lane, opened on demand and reopened with
//! exponential backoff.
//!
//! This runs in the driver's task and never blocks; each connection has its own task (`link.rs`).
//! Requests on one connection complete in order, even if it fails. The core owns request timeouts.

mod link;
#[cfg(test)]
mod tests;
pub mod versions;

use klamm_config::{BrokerKey, keys};
use klamm_core::broker::io::{Peer, Unreachable};
use klamm_core::broker::{Input, is_for_controller};
use klamm_net::config::given::Given;
use klamm_net::connector::Connector;
use klamm_net::in_flight::Outgoing;
use klamm_protocol::Request;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId};
use klamm_protocol::mutant;
use klamm_protocol::time::Instant;
use link::{LinkConfig, LinkEventKind};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tracing::{debug, info, warn};

/// A connection with more unanswered calls than this is closed.
const CALLS_MAX: usize = 1024;
/// How the client id of a node's requests begins. Its peers reserve memory for them.
pub(crate) const CLIENT_ID_PREFIX: &str = "klamm-node-";
/// Bytes of responses that may be on their way to the core, for all connections together. Each
/// connection may hold one slow response beyond that.
const ANSWERS_BYTES_MAX: usize = 64 << 20;
/// The pause after a connection that brought no answer, and the longest after many.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// An attempt to connect that is abandoned sooner does not count as timed out.
const SOON: Duration = Duration::from_millis(300);
/// A peer's failures are forgotten after this long without a call.
const FAILURES_EXPIRY: Duration = Duration::from_mins(1);

/// Identifies one connection or attempt; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkId(u64);

/// What a connection reports to the driver.
#[derive(Debug)]
pub(crate) struct LinkEvent {
    link: LinkId,
    kind: LinkEventKind,
}

/// A connection as the driver sees it. Dropping it closes the connection, in whatever state that
/// is.
struct Link {
    to: Peer,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    _hold: oneshot::Sender<()>,
    /// Calls that have no answer yet, in their order.
    waiting: VecDeque<CallId>,
    /// Since when.
    wanted: Instant,
    is_connected: bool,
    has_answered: bool,
}

/// Connections in a row that brought no answer.
struct Failures {
    count: u32,
    /// No connection is made before.
    until: Instant,
}

/// How long setting up a connection may take. It doubles with each consecutive failure (KIP-601).
#[derive(Clone, Copy, Debug)]
pub(crate) struct SetupTimeout {
    first: Duration,
    max: Duration,
}

impl SetupTimeout {
    pub(crate) fn of(given: &Given) -> Self {
        let duration = |key: BrokerKey<i64>| {
            Duration::from_millis(u64::try_from(key.read(given.get(key.name))).unwrap_or(0))
        };
        Self {
            first: duration(keys::SOCKET_CONNECTION_SETUP_TIMEOUT_MS),
            max: duration(keys::SOCKET_CONNECTION_SETUP_TIMEOUT_MAX_MS),
        }
    }

    fn after(self, failures: u32) -> Duration {
        self.first.saturating_mul(1 << failures.min(20)).min(self.max).max(self.first)
    }
}

/// All calls to other nodes.
pub(crate) struct Peers {
    client_id: String,
    setup_timeout: SetupTimeout,
    to_brokers: Connector,
    to_controllers: Connector,
    links: SortedMap<LinkId, Link>,
    by_peer: SortedMap<Peer, LinkId>,
    calls: SortedMap<CallId, LinkId>,
    failures: SortedMap<Peer, Failures>,
    /// The addresses that were logged as unreachable, until a response comes from there on any
    /// lane.
    unreached: SortedMap<Address, Instant>,
    next_link: u64,
    room: Arc<Semaphore>,
    link_events: mpsc::UnboundedSender<LinkEvent>,
    answers: VecDeque<Input>,
}

impl Peers {
    /// For `node`; its connections report to `link_events`: at most one response per call, and the
    /// progress of long ones.
    pub(crate) fn new(
        node: BrokerId,
        setup_timeout: SetupTimeout,
        to_brokers: Connector,
        to_controllers: Connector,
        link_events: mpsc::UnboundedSender<LinkEvent>,
    ) -> Self {
        Self {
            client_id: format!("{CLIENT_ID_PREFIX}{node}"),
            setup_timeout,
            to_brokers,
            to_controllers,
            links: SortedMap::new(),
            by_peer: SortedMap::new(),
            calls: SortedMap::new(),
            failures: SortedMap::new(),
            unreached: SortedMap::new(),
            next_link: 0,
            room: Arc::new(Semaphore::new(ANSWERS_BYTES_MAX)),
            link_events,
            answers: VecDeque::new(),
        }
    }

    /// Sends a request to a peer, after all earlier ones on the same lane.
    pub(crate) fn call(
        &mut self,
        now: Instant,
        call: CallId,
        to: Peer,
        version: i16,
        body: Request,
    ) {
        let mut ask = Outgoing { call, version, request: Box::new(body), answered: true };
        if let Some(id) = self.by_peer.get(&to).copied() {
            let link = self.links.get_mut(&id).expect("it is listed by its peer");
            if link.waiting.len() >= CALLS_MAX {
                debug!(peer = %describe(&link.to), "closed: {CALLS_MAX} requests are in flight without a response");
                self.end(id, Unreachable::Lost);
            } else {
                match link.outgoing.send(ask) {
                    Ok(()) => return self.wait(call, id),
                    // It has ended, and its event is still queued.
                    Err(back) => {
                        ask = back.0;
                        self.end(id, Unreachable::Lost);
                    }
                }
            }
        }
        let id = self.open(now, is_for_controller(to.lane, ask.request.api()), to);
        let link = self.links.get(&id).expect("just made");
        // Should it end at once, its event answers the call.
        drop(link.outgoing.send(ask));
        self.wait(call, id);
    }

    fn wait(&mut self, call: CallId, id: LinkId) {
        self.links.get_mut(&id).expect("it was just written to").waiting.push_back(call);
        let before = self.calls.insert(call, id);
        assert!(before.is_none(), "call {call} was made twice");
    }

    /// Abandons a call, and closes its connection. It gets no response, and the other calls there
    /// fail.
    pub(crate) fn hang_up(&mut self, now: Instant, call: CallId) {
        let Some(id) = self.calls.remove(&call) else { return };
        let link = self.links.get_mut(&id).expect("a call waits on it");
        link.waiting.retain(|waiting| *waiting != call);
        if !link.is_connected && now.since(link.wanted) >= SOON {
            let to = link.to.clone();
            self.not_reached(now, &to, "connection timed out");
        }
        self.end(id, Unreachable::Lost);
    }

    /// Handles an event of a connection, unless that was closed meanwhile.
    pub(crate) fn on_link_event(&mut self, now: Instant, LinkEvent { link: id, kind }: LinkEvent) {
        let Some(link) = self.links.get_mut(&id) else { return };
        match kind {
            LinkEventKind::Connected => link.is_connected = true,
            LinkEventKind::Receiving => self
                .answers
                .extend(link.waiting.iter().map(|call| Input::Receiving { call: *call })),
            LinkEventKind::Answer { call, response, batches, _room: _ } => {
                let waiting = link.waiting.pop_front();
                assert_eq!(waiting, Some(call), "answers come in the order of their calls");
                if !std::mem::replace(&mut link.has_answered, true) {
                    self.failures.remove(&link.to);
                    if self.unreached.remove(&link.to.address).is_some() {
                        info!("{} is reachable again", describe(&link.to));
                    }
                }
                self.calls.remove(&call);
                self.answers.push_back(Input::Answer { call, outcome: Ok(*response), batches });
            }
            LinkEventKind::Withheld { call, response } => {
                link.waiting.retain(|waiting| *waiting != call);
                self.calls.remove(&call);
                self.answers.push_back(Input::Answer {
                    call,
                    outcome: Ok(*response),
                    batches: Vec::new(),
                });
            }
            LinkEventKind::Ended { why, reason } => {
                if !link.has_answered {
                    let to = link.to.clone();
                    self.failed(now, to, &reason);
                }
                self.end(id, why);
            }
        }
    }

    /// The next answer for the core.
    pub(crate) fn answer(&mut self) -> Option<Input> {
        self.answers.pop_front()
    }

    fn open(&mut self, now: Instant, is_controller: bool, to: Peer) -> LinkId {
        let id = LinkId(self.next_link);
        self.next_link += 1;
        let pause =
            self.failures.get(&to).map_or(Duration::ZERO, |failures| failures.until.since(now));
        let setup_timeout =
            self.setup_timeout.after(self.failures.get(&to).map_or(0, |failures| failures.count));
        let connector = if is_controller { &self.to_controllers } else { &self.to_brokers }.clone();
        let config = LinkConfig {
            link: id,
            to: to.address.clone(),
            client_id: self.client_id.clone(),
            connector,
            pause,
            setup_timeout,
        };
        let (outgoing, asked) = mpsc::unbounded_channel();
        let (hold, gone) = oneshot::channel();
        tokio::spawn(link::run(
            config,
            asked,
            gone,
            self.link_events.clone(),
            Arc::clone(&self.room),
        ));
        self.by_peer.insert(to.clone(), id);
        self.links.insert(
            id,
            Link {
                to,
                outgoing,
                _hold: hold,
                waiting: VecDeque::new(),
                wanted: now,
                is_connected: false,
                has_answered: false,
            },
        );
        id
    }

    /// Closes a connection; its calls have no answer, because of `why`.
    fn end(&mut self, id: LinkId, why: Unreachable) {
        let Some(link) = self.links.remove(&id) else { return };
        self.by_peer.remove(&link.to);
        for call in link.waiting {
            self.calls.remove(&call);
            self.answers.push_back(Input::Answer { call, outcome: Err(why), batches: Vec::new() });
        }
    }

    fn failed(&mut self, now: Instant, to: Peer, reason: &str) {
        self.failures.retain(|_, failures| now.since(failures.until) < FAILURES_EXPIRY);
        self.not_reached(now, &to, reason);
        let failures = self.failures.entry(to).or_insert(Failures { count: 0, until: now });
        let backoff = BACKOFF_MIN.saturating_mul(1 << failures.count.min(20));
        let pause = backoff.min(BACKOFF_MAX);
        mutant!(PeerBackoffUncapped, let pause = backoff);
        failures.until = now.after(pause);
        failures.count += 1;
    }

    fn not_reached(&mut self, now: Instant, to: &Peer, reason: &str) {
        self.unreached.retain(|_, tried| now.since(*tried) < FAILURES_EXPIRY);
        if self.unreached.insert(to.address.clone(), now).is_none() {
            warn!("cannot reach {}: {reason}; retrying", describe(to));
        }
    }
}

/// A peer for the log. Its id is unknown if only the configuration names it.
fn describe(peer: &Peer) -> String {
    if peer.id.0 < 0 {
        peer.address.to_string()
    } else {
        format!("node {} at {}", peer.id, peer.address)
    }
}
