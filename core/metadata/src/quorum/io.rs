//! The types exchanged between the quorum and the broker.

use super::election::ElectionState;
use super::voters::{Voter, Voters};
use klamm_protocol::address::Address;
use klamm_protocol::address::Peer;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// This node's identity and timeouts, named after Kafka's `controller.quorum.*` settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id.
    pub me: BrokerId,
    /// The id of its metadata directory.
    pub directory: Uuid,
    /// The cluster id, as it appears in requests.
    pub cluster: String,
    /// This node's controller listener. Meaningless without the controller role.
    pub address: Address,
    /// The name of the controllers' listener.
    pub listener: String,
    /// Whether this node has the controller role, and so may be a voter.
    pub may_vote: bool,
    /// `controller.quorum.bootstrap.servers`: the nodes to contact while no voter is known.
    pub bootstrap: Vec<Address>,
    /// `controller.quorum.election.timeout.ms`: how long an election may take, and how long a voter
    /// waits for one to end.
    pub election_timeout: Duration,
    /// `controller.quorum.fetch.timeout.ms`: how long a follower waits for a response from its
    /// leader.
    pub fetch_timeout: Duration,
    /// `controller.quorum.request.timeout.ms`
    pub request_timeout: Duration,
    /// `controller.quorum.election.backoff.max.ms`
    pub backoff_max: Duration,
}

/// The end of the metadata log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tail {
    /// The log end offset.
    pub end: Offset,
    /// The epoch of the last record, or of the snapshot before the log. 0 if there is neither.
    pub epoch: LeaderEpoch,
    /// The end offset of the flushed records. At most `end`.
    pub durable: Offset,
}

/// An action for the broker. Actions must be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write the election state durably, then call `on_election_saved(number)`. Each save replaces
    /// the previous one, so they must reach the disk in order.
    Save {
        /// The number to pass to `on_election_saved`.
        number: u64,
        /// The state to write.
        election: ElectionState,
    },
    /// Send a request to a peer, and pass the outcome to `on_response`. The quorum handles the
    /// timeout.
    Call {
        /// Numbered by the quorum from 1. The broker maps it to its own call ids.
        call: CallId,
        /// The destination.
        to: Peer,
        /// The request.
        body: Request,
    },
    /// Cancel a call.
    Cancel {
        /// The call to cancel.
        call: CallId,
    },
    /// Respond to a request.
    Reply {
        /// Identifies the request.
        token: Token,
        /// The response.
        body: Response,
    },
    /// This node is now the leader. Append a `LeaderChangeMessage` control batch immediately, as
    /// the first batch of the epoch. The high watermark advances only once that is replicated.
    Lead {
        /// The new leader epoch.
        epoch: LeaderEpoch,
        /// The voters that elected it.
        granting: Vec<Voter>,
    },
    /// This node is not the leader: it follows another node, or waits for a leader. Emitted once
    /// per change of epoch or leader.
    Follow {
        /// The latest epoch.
        epoch: LeaderEpoch,
        /// The leader, if known.
        leader: Option<BrokerId>,
    },
    /// Leader only: the new high watermark. All records below it are durable on a majority of the
    /// voters.
    HighWatermark(Offset),
    /// Leader only (KIP-853): append a `VotersRecord` control batch in this epoch immediately, then
    /// call `on_voters_record`.
    AppendVoters {
        /// The current leader epoch.
        epoch: LeaderEpoch,
        /// The new voter set.
        voters: Voters,
    },
}
