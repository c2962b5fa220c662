//! The states of a quorum member, each with its data.
//!
//! ```text
//!                     ┌────────── learns of a leader ─────────┐
//!   Unattached ─► Prospective ─► Candidate ─► Leader       Follower ─► Prospective   fetch timeout
//!        ▲             majority      majority    │ majority lost, shutdown
//!        └─ newer epoch ◄─ any      of votes     ▼
//!                                             Resigned ─► Prospective
//! ```
//!
//! A non-voter is always `Unattached` or a `Follower`, and never starts an election.

use super::leader::Leader;
use super::round::Round;
use klamm_protocol::address::Address;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::Instant;

/// This node's role in the quorum, for views and metrics. A non-voter is `Unattached` or a
/// `Follower`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Has no known leader, and waits for one.
    Unattached,
    /// Requests pre-votes.
    Prospective,
    /// Requests votes.
    Candidate,
    /// Leads the current epoch.
    Leader,
    /// Fetches from a leader.
    Follower,
    /// Was the leader of the current epoch, and has stepped down.
    Resigned,
}

/// A leader and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KnownLeader {
    pub(super) id: BrokerId,
    pub(super) address: Address,
}

#[derive(Clone, Debug)]
pub(super) enum Role {
    Unattached(Unattached),
    Prospective(Prospective),
    Candidate(Candidate),
    Leader(Box<Leader>),
    Follower(Follower),
    Resigned(Resigned),
}

#[derive(Clone, Debug)]
pub(super) struct Unattached {
    /// When a voter starts a pre-vote.
    pub(super) until: Instant,
    /// The number of consecutive lost elections.
    pub(super) lost_elections: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Prospective {
    pub(super) ballots: Round,
    /// When the responses expire and a new round starts.
    pub(super) until: Instant,
    /// The suspected leader, from which this node continues to fetch.
    pub(super) leader: Option<KnownLeader>,
    pub(super) lost_elections: u32,
    /// This node yields to a better rival, and does not become a candidate before this time.
    pub(super) yields_until: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) ballots: Round,
    pub(super) until: Instant,
    pub(super) lost_elections: u32,
    /// This node's own vote counts once the `Save` with this number is durable.
    pub(super) own: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) leader: KnownLeader,
    /// When the fetch timeout expires.
    pub(super) until: Instant,
    /// Whether this leader has responded and has not been suspected since. If so, this node rejects
    /// pre-votes (KIP-996).
    pub(super) has_leader_contact: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Resigned {
    /// The `EndQuorumEpoch` requests to the other voters.
    pub(super) announcements: Round,
    /// The preferred successors, best first.
    pub(super) successors: Vec<super::voters::Replica>,
    /// When a voter starts a pre-vote.
    pub(super) until: Instant,
}

impl Role {
    pub(super) fn state(&self) -> State {
        match self {
            Self::Unattached(_) => State::Unattached,
            Self::Prospective(_) => State::Prospective,
            Self::Candidate(_) => State::Candidate,
            Self::Leader(_) => State::Leader,
            Self::Follower(_) => State::Follower,
            Self::Resigned(_) => State::Resigned,
        }
    }

    /// The leader to fetch from, if it is known and is another node.
    pub(super) fn leader(&self) -> Option<&KnownLeader> {
        match self {
            Self::Follower(follower) => Some(&follower.leader),
            Self::Prospective(prospective) => prospective.leader.as_ref(),
            Self::Unattached(_) | Self::Candidate(_) | Self::Leader(_) | Self::Resigned(_) => None,
        }
    }

    /// The requests that this role sends to the other voters.
    pub(super) fn round(&mut self) -> Option<&mut Round> {
        match self {
            Self::Prospective(prospective) => Some(&mut prospective.ballots),
            Self::Candidate(candidate) => Some(&mut candidate.ballots),
            Self::Leader(leader) => Some(&mut leader.announcements),
            Self::Resigned(resigned) => Some(&mut resigned.announcements),
            Self::Unattached(_) | Self::Follower(_) => None,
        }
    }

    /// When this role times out. A leader's deadlines are computed separately.
    pub(super) fn until(&self) -> Option<Instant> {
        match self {
            Self::Unattached(unattached) => Some(unattached.until),
            Self::Prospective(prospective) => Some(prospective.until),
            Self::Candidate(candidate) => Some(candidate.until),
            Self::Leader(_) => None,
            Self::Follower(follower) => Some(follower.until),
            Self::Resigned(resigned) => Some(resigned.until),
        }
    }
}
