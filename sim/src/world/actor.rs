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

/// Something that happened to a client.
#[derive(Clone, Debug)]
pub(crate) enum ToClient {
    /// Its deadline has come, or it has just begun.
    Tick,
    /// A connection stands.
    Connected {
        /// Which, by the client's own name.
        conn: ConnId,
    },
    /// A connection is gone, or was never made.
    Closed {
        /// Which.
        conn: ConnId,
    },
    /// An answer.
    Answer {
        /// To which call.
        call: CallId,
        /// What it says.
        response: Box<Response>,
    },
}

/// Something a client does.
#[derive(Clone, Debug)]
pub(crate) enum FromClient {
    /// Connects.
    Connect {
        /// By this name.
        conn: ConnId,
        /// To whom.
        to: Address,
    },
    /// Sends a request.
    Send {
        /// On which connection.
        conn: ConnId,
        /// Comes back with the answer.
        call: CallId,
        /// In which version.
        version: i16,
        /// What.
        request: Box<Request>,
        /// Whether an answer will come.
        answered: bool,
    },
    /// Closes a connection.
    Close {
        /// Which.
        conn: ConnId,
    },
}

/// A client machine with the application on top of it.
pub(crate) trait Actor {
    /// Takes in what happened.
    fn handle(&mut self, now: Now, input: ToClient);
    /// The next thing to do.
    fn poll(&mut self) -> Option<FromClient>;
    /// When to tick it.
    fn deadline(&self) -> Option<Instant>;
}

pub(crate) type BoxedActor = Box<dyn Actor>;
