//! The interface between simulated clients and a cluster: a client is a state machine with inputs,
//! effects and a deadline.

use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId, CorrelationId};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response, encode_response};

/// One client of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

/// A connection's id in the mesh; the node's broker uses the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// Client ids from here on stand for nodes that connect to other nodes.
const FIRST_NODE_CLIENT: u32 = 10_000;

/// The client id that a node uses to connect to other nodes.
pub(crate) fn as_client(node: u32) -> ClientId {
    ClientId(FIRST_NODE_CLIENT + node)
}

/// The node that a client id stands for, if any.
pub(crate) fn node_of(client: ClientId) -> Option<u32> {
    client.0.checked_sub(FIRST_NODE_CLIENT)
}

/// The address at which clients reach a node.
pub(crate) fn node_address(node: u32) -> Address {
    Address { host: format!("node-{node}"), port: 9092 }
}

/// The first error code anywhere in a response, or `NONE`.
pub(crate) fn first_error(version: i16, response: &Response) -> ErrorCode {
    encode_response(CorrelationId(0), version, response)
        .errors
        .first()
        .copied()
        .unwrap_or(ErrorCode::NONE)
}

/// An input to a client.
#[derive(Clone, Debug)]
pub(crate) enum ToClient {
    /// Its deadline has passed, or it has just started.
    Tick,
    /// A connection is established.
    Connected {
        /// The client's id for the connection.
        conn: ConnId,
    },
    /// A connection was closed or could not be established.
    Closed {
        /// The client's id for the connection.
        conn: ConnId,
    },
    /// A response.
    Answer {
        /// The id of the request.
        call: CallId,
        /// The response body.
        response: Box<Response>,
    },
}

/// An effect of a client.
#[derive(Clone, Debug)]
pub(crate) enum FromClient {
    /// Opens a connection.
    Connect {
        /// The client's id for the connection.
        conn: ConnId,
        /// The address to connect to.
        to: Address,
    },
    /// Sends a request.
    Send {
        /// The connection to send it on.
        conn: ConnId,
        /// An id that is returned with the response.
        call: CallId,
        /// The API version.
        version: i16,
        /// The request body.
        request: Box<Request>,
        /// Whether a response is expected.
        answered: bool,
    },
    /// Closes a connection.
    Close {
        /// The client's id for the connection.
        conn: ConnId,
    },
}

/// A client state machine and the application that drives it.
pub(crate) trait Actor {
    /// Handles an input.
    fn handle(&mut self, now: Now, input: ToClient);
    /// Takes the next effect.
    fn poll(&mut self) -> Option<FromClient>;
    /// When the next tick is due.
    fn deadline(&self) -> Option<Instant>;
    /// A broker has entered the transient state with this index. Returns whether the client needs
    /// a tick now. Only the mesh calls it.
    fn on_transient_state(&mut self, _state: usize) -> bool {
        false
    }
}

pub(crate) type BoxedActor = Box<dyn Actor>;
