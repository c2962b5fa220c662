//! How far a voter's log is trusted in an election (docs/internals/adr/0027).
//!
//! Raft assumes that a voter retains everything that it has acknowledged. A voter that starts on an
//! empty disk or an old copy violates this, and cannot detect it. So a candidate needs more than a
//! majority of pre-votes until a voter has been in contact with a leader.

use super::role::Role;
use super::{ElectionState, Quorum};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, probe};
use std::time::Duration;

/// A restarted majority waits this many fetch timeouts for the other voters.
const GRACE_FETCH_TIMEOUTS: u32 = 5;
/// Well below the default of `initial.broker.registration.timeout.ms`, after which a broker exits.
const GRACE_MAX: Duration = Duration::from_secs(20);

/// What is known about a voter's log. The numbers are sent in the response to a pre-vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Trust {
    /// The process has been the leader, or has caught up with one. Kafka and older releases always
    /// count as current.
    #[default]
    Current = 0,
    /// The process has only the log that it found on disk.
    Restarted = 1,
    /// The node started with an empty log, and has not caught up. A partial log proves no more than
    /// an empty one, so this state survives a restart.
    Empty = 2,
    /// The node's directory id differs from the voter's. It cannot vote, and its records do not
    /// count.
    Replaced = 3,
}

impl Trust {
    pub(super) fn from_wire(number: i8) -> Self {
        match number {
            1 => Self::Restarted,
            2 => Self::Empty,
            _ => Self::Current,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Grace {
    #[default]
    NotStarted,
    Until(Instant),
    Over,
}

#[derive(Clone, Debug, Default)]
pub(super) struct TrustState {
    own: Trust,
    /// From each voter's last response to a pre-vote.
    peers: SortedMap<BrokerId, Trust>,
    grace: Grace,
}

impl TrustState {
    pub(super) fn new(election: ElectionState) -> Self {
        Self {
            own: if election.is_catching_up { Trust::Empty } else { Trust::Current },
            ..Self::default()
        }
    }

    pub(super) fn own(&self) -> Trust {
        self.own
    }

    pub(super) fn set_peer(&mut self, id: BrokerId, trust: Trust) {
        self.peers.insert(id, trust);
    }

    fn of(&self, id: BrokerId) -> Trust {
        self.peers.get(&id).copied().unwrap_or_default()
    }
}

impl Quorum {
    /// Reports that the log was loaded from a disk, which may be new or an old copy. Call this
    /// after `set_floor`.
    pub fn distrust_log(&mut self) {
        if self.tail.end.max(self.floor.1) > Offset::ZERO && !self.election.is_catching_up {
            self.trust.own = Trust::Restarted;
        } else {
            guard!(EmptyVotersElect, self.trust.own = Trust::Empty);
        }
    }

    /// Reports that this node has all records that a leader has committed.
    pub fn trust_log(&mut self) {
        self.trust.own = Trust::Current;
        self.save(self.election);
    }

    /// Whether the pre-votes of `granting` allow this node to start an election.
    pub(super) fn has_enough_pre_votes(&self, granting: &[BrokerId]) -> bool {
        if !self.is_majority(granting.iter().copied()) {
            return false;
        }
        let is_unanimous = self
            .others()
            .iter()
            .all(|id| granting.contains(id) || self.trust.of(*id) == Trust::Replaced);
        let has_current = self.trust.own == Trust::Current
            || granting.iter().any(|id| self.trust.of(*id) == Trust::Current);
        is_unanimous
            || (self.is_majority_with_logs(granting)
                && (has_current || matches!(self.trust.grace, Grace::Over)))
    }

    /// Whether this node and `granting` are a majority without the empty voters.
    fn is_majority_with_logs(&self, granting: &[BrokerId]) -> bool {
        let peers = granting
            .iter()
            .filter(|id| self.voters().get(**id).is_some() && self.trust.of(**id) != Trust::Empty);
        peers.count() + usize::from(self.is_voter() && self.trust.own != Trust::Empty)
            >= self.voters().majority()
    }

    /// The grace period begins when a majority first grants its pre-votes. It needs no timer,
    /// because the retries to the other voters call this again.
    pub(super) fn update_grace(&mut self, now: Instant) {
        let Role::Prospective(prospective) = &self.role else { return };
        match self.trust.grace {
            Grace::NotStarted
                if self.is_majority_with_logs(
                    &prospective.ballots.presumed_accepted().collect::<Vec<_>>(),
                ) =>
            {
                self.trust.grace = Grace::Until(
                    now.after(GRACE_MAX.min(self.config.fetch_timeout * GRACE_FETCH_TIMEOUTS)),
                );
            }
            Grace::Until(end) if end <= now && self.trust.own != Trust::Current => {
                probe!("a restarted majority stops waiting for the other voters");
                self.trust.grace = Grace::Over;
            }
            Grace::NotStarted | Grace::Until(_) | Grace::Over => {}
        }
    }
}
