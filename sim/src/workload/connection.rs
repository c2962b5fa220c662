//! A connection with one request in flight at a time. It connects, times out requests and
//! reconnects by itself, to the next node if there are several.

use crate::world::actor::{FromClient, ToClient};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response};
use std::collections::VecDeque;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle { until: Instant },
    Connecting { since: Instant },
    Ready,
    InFlight { call: CallId, since: Instant },
    Closed,
}

/// Whether a request that failed with `error` may succeed on another node, or later on the same
/// one.
#[must_use]
pub(crate) fn should_try_next_node(error: ErrorCode) -> bool {
    [
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::UNKNOWN_TOPIC_ID,
        ErrorCode::KAFKA_STORAGE_ERROR,
        ErrorCode::NOT_COORDINATOR,
        ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::REQUEST_TIMED_OUT,
        ErrorCode::NOT_ENOUGH_REPLICAS,
        ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ]
    .contains(&error)
}

/// The result of handling an input.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    /// Nothing to act on.
    Nothing,
    /// The connection is ready for a request.
    Ready,
    /// A response. The connection is ready for the next request.
    Response(Box<Response>),
    /// The request in flight will get no response.
    RequestLost,
}

/// A connection to one of several nodes.
#[derive(Debug)]
pub(crate) struct Connection {
    nodes: Vec<Address>,
    /// The index of the current node.
    at: usize,
    state: State,
    conn: ConnId,
    calls: u64,
    out: VecDeque<FromClient>,
}

impl Connection {
    /// Connects to the first of `nodes` on the first tick.
    #[must_use]
    pub(crate) fn new(nodes: Vec<Address>) -> Self {
        Self {
            nodes,
            at: 0,
            state: State::Idle { until: Instant::default() },
            conn: ConnId(0),
            calls: 0,
            out: VecDeque::new(),
        }
    }

    /// Whether a request may be sent.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        self.state == State::Ready
    }

    /// Sends a request. The connection must be ready.
    pub(crate) fn send_request(&mut self, now: Now, version: i16, request: Request) {
        assert!(self.is_ready(), "only one request may be in flight");
        self.calls += 1;
        let call = CallId(self.calls);
        self.state = State::InFlight { call, since: now.at };
        self.out.push_back(FromClient::Send {
            conn: self.conn,
            call,
            version,
            request: Box::new(request),
            answered: true,
        });
    }

    /// Reconnects to the next node, because this one is not the leader or coordinator. Does nothing
    /// if there is only one node.
    pub(crate) fn try_next_node(&mut self, now: Now) {
        if self.nodes.len() > 1 && self.is_ready() {
            self.out.push_back(FromClient::Close { conn: self.conn });
            self.on_disconnect(now);
        }
    }

    /// The number of nodes that it can connect to.
    #[must_use]
    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Closes the connection permanently.
    pub(crate) fn close(&mut self) {
        self.out.push_back(FromClient::Close { conn: self.conn });
        self.state = State::Closed;
    }

    pub(crate) fn handle(&mut self, now: Now, input: ToClient) -> ConnectionEvent {
        match (self.state, input) {
            (State::Idle { until }, ToClient::Tick) if until <= now.at => {
                self.conn = ConnId(self.conn.0 + 1);
                self.state = State::Connecting { since: now.at };
                self.out.push_back(FromClient::Connect {
                    conn: self.conn,
                    to: self.nodes[self.at].clone(),
                });
                ConnectionEvent::Nothing
            }
            (State::Connecting { .. }, ToClient::Connected { conn }) if conn == self.conn => {
                self.state = State::Ready;
                ConnectionEvent::Ready
            }
            (State::Connecting { since } | State::InFlight { since, .. }, ToClient::Tick)
                if since.after(TIMEOUT) <= now.at =>
            {
                self.out.push_back(FromClient::Close { conn: self.conn });
                self.on_disconnect(now)
            }
            (
                State::Connecting { .. } | State::Ready | State::InFlight { .. },
                ToClient::Closed { conn },
            ) if conn == self.conn => self.on_disconnect(now),
            (State::InFlight { call, .. }, ToClient::Answer { call: answered, response })
                if call == answered =>
            {
                self.state = State::Ready;
                ConnectionEvent::Response(response)
            }
            (
                State::Idle { .. }
                | State::Connecting { .. }
                | State::Ready
                | State::InFlight { .. }
                | State::Closed,
                _,
            ) => ConnectionEvent::Nothing,
        }
    }

    fn on_disconnect(&mut self, now: Now) -> ConnectionEvent {
        let had_request = matches!(self.state, State::InFlight { .. });
        self.state = State::Idle { until: now.at.after(BACKOFF) };
        self.at = (self.at + 1) % self.nodes.len();
        if had_request { ConnectionEvent::RequestLost } else { ConnectionEvent::Nothing }
    }

    /// Takes the next output.
    pub(crate) fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    /// When the next tick is due.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Idle { until } => Some(until),
            State::Connecting { since } | State::InFlight { since, .. } => {
                Some(since.after(TIMEOUT))
            }
            State::Ready | State::Closed => None,
        }
    }
}
