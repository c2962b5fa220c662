//! Addresses and connections of other nodes, shared by the client, the configuration, the quorum
//! and the broker.

use crate::id::BrokerId;
use std::fmt;

/// The host and port of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A name or an IP address.
    pub host: String,
    /// A TCP port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The destination of a request to another node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// The node id; negative if only the address is known (`controller.quorum.bootstrap.servers`).
    pub id: BrokerId,
    /// The node's address.
    pub address: Address,
    /// Which of the connections to the node to use.
    pub lane: Lane,
}

/// One of the connections to a peer. Each kind of traffic has its own, so that a long poll does not
/// delay an urgent request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Votes and leader announcements of the metadata quorum.
    Quorum,
    /// Fetches of the metadata log.
    Metadata,
    /// A broker's requests to the active controller: registration, heartbeats, ISR changes. To
    /// another broker: checks of transactions, and of compaction.
    Control,
    /// Replica fetches.
    Replica,
    /// Requests forwarded for clients to the controller. To another broker: transaction markers,
    /// and the state of share partitions.
    Forward,
}

/// Why a request to another node got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unreachable {
    /// The connection was refused: the process is not running.
    Refused,
    /// The request timed out. It may or may not have been processed.
    TimedOut,
    /// The connection was lost. The request may or may not have been processed.
    Lost,
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "connection refused",
            Self::TimedOut => "request timed out",
            Self::Lost => "connection closed",
        })
    }
}
