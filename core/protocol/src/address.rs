//! Addresses and connections of other nodes, shared by the client, the configuration, the quorum
//! and the broker.

use crate::id::BrokerId;
use std::fmt;
use std::str::FromStr;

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

/// Reads `HOST:PORT`, with an IPv6 address in brackets. As in a listener, the host may be empty and
/// the port may be 0.
impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidAddress)?;
        let host = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        Ok(Self { host: host.to_owned(), port: port.parse().map_err(|_| InvalidAddress)? })
    }
}

/// The text is not `HOST:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidAddress;

impl fmt::Display for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected HOST:PORT, such as localhost:9092")
    }
}

impl std::error::Error for InvalidAddress {}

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
    /// The dead letters of share groups, which wait for replication.
    DeadLetters,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        for (text, host, port) in [("a.b:1", "a.b", 1), ("[::1]:9092", "::1", 9092), (":0", "", 0)]
        {
            let address = Address { host: host.to_owned(), port };
            assert_eq!(address.to_string(), text);
            assert_eq!(text.parse(), Ok(address));
        }
        for text in ["a", "a:", "a:65536", "[::1]"] {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
    }
}
