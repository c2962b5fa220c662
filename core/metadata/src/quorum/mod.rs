//! Leader election and commit tracking for the metadata quorum (KRaft: KIP-595, pre-vote KIP-996,
//! dynamic voters KIP-853).
//!
//! It does no I/O and does not hold the log. The broker reports changes to the log and carries out
//! the actions that it returns.
//!
//! ```text
//! after each broker input:
//!     pass in events and requests
//!     while let Some(action) = quorum.poll_action() { … }
//!     tick at quorum.deadline()
//! ```
//!
//! Responses, requests and leadership changes are held back until the epoch and vote that they
//! depend on are durable.
//!
//! The broker must follow these rules:
//!
//! - Finish handling a fetch response (truncating, appending) before calling `fetch_target` again.
//! - Send a fetch in `epoch()`, and use its response only if it comes from `leader()` in that same
//!   epoch.
//! - Report any fetch with a newer epoch through `on_leader_and_epoch`, without a leader. Otherwise
//!   its sender could never fetch again.
//! - For one response, call `on_fetch_failure` before `on_leader_and_epoch`, because a leader named
//!   in it is contacted immediately.
//! - Replace the log with a snapshot only through `on_snapshot_restored`, and only while this node
//!   is not a leader or running for election.
//! - After a truncation, call `on_log_changed`, then `on_truncation`. After an append, call
//!   `on_log_changed`, then `on_voters_record` for each voters record.

mod calls;
mod describe;
mod election;
mod epoch;
pub mod io;
mod leader;
mod notifications;
mod responses;
mod role;
mod round;
pub mod startup;
mod transitions;
mod trust;
mod vote;
mod voter_change;
mod voters;

#[cfg(test)]
#[expect(clippy::wildcard_enum_match_arm, reason = "the tests handle only the quorum's messages")]
mod tests;

pub use election::{ElectionState, InvalidElectionState};
pub use io::{Config, Tail};
pub use role::State;
pub use voters::listeners;
pub use voters::{Replica, Voter, Voters};

use calls::{FetchBackoff, InFlightCall};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, mutant};
use rand::RngExt as _;
use role::{Follower, KnownLeader, Role, Unattached};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The longest random delay before an election after startup, or after the leader has resigned. It
/// lets one voter go first.
const ELECTION_JITTER: Duration = Duration::from_millis(50);

/// The maximum epoch. It has no successor, so a message that claims it is not accepted.
const MAX_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX);

/// One node's state in the metadata quorum.
#[derive(Clone, Debug)]
pub struct Quorum {
    config: Config,
    election: ElectionState,
    role: Role,
    /// The voters that this node has yielded to since it entered its current role.
    yielded: BTreeSet<BrokerId>,
    /// The epoch in which this node has just lost its leader, or rejected a candidate with a
    /// shorter log.
    vacant_epoch: Option<LeaderEpoch>,
    /// The voter sets, by the offset of their voters record. The initial set has an offset before
    /// the start of the log.
    voters: SortedMap<Offset, Voters>,
    tail: Tail,
    /// The last epoch and end offset that the log had before it was dropped as corrupt.
    floor: (LeaderEpoch, Offset),
    trust: trust::TrustState,
    /// The high watermark, as far as this node knows it.
    committed: Offset,
    rng: Rng,
    /// The node is shutting down, and starts no election.
    stopping: bool,
    /// The epoch and leader of the last `Action::Follow` or `Action::Lead`.
    notified_leader: (LeaderEpoch, Option<BrokerId>),
    calls: SortedMap<CallId, InFlightCall>,
    next_call: u64,
    fetch_backoff: FetchBackoff,
    last_save: u64,
    saved: u64,
    /// Actions that wait for the `Save` with the given number, in order.
    held: VecDeque<(u64, io::Action)>,
    actions: VecDeque<io::Action>,
}

impl Quorum {
    /// Creates the state of a node that has just started. `voters` come from formatting, the
    /// configuration or the snapshot. The caller then calls `on_voters_record` for each voters
    /// record in the log.
    #[must_use]
    pub fn new(
        config: Config,
        election: ElectionState,
        voters: Voters,
        tail: Tail,
        now: Instant,
        mut rng: Rng,
    ) -> Self {
        // A single voter has no other voter to wait for.
        let jitter = if voters.len() == 1 { 0.0 } else { rng.random_range(0.0..1.0) };
        let until = now.after(ELECTION_JITTER.mul_f64(jitter));
        let mut quorum = Self {
            election,
            role: Role::Unattached(Unattached { until, lost_elections: 0 }),
            yielded: BTreeSet::new(),
            vacant_epoch: None,
            voters: SortedMap::from([(Offset::UNKNOWN, voters)]),
            tail,
            floor: Default::default(),
            trust: trust::TrustState::new(election),
            committed: Offset::ZERO,
            rng,
            stopping: false,
            notified_leader: (election.epoch, None),
            calls: SortedMap::new(),
            next_call: 1,
            fetch_backoff: FetchBackoff::new(now),
            last_save: 0,
            saved: 0,
            held: VecDeque::new(),
            actions: VecDeque::new(),
            config,
        };
        quorum.start(now, until);
        quorum
    }

    fn start(&mut self, now: Instant, until: Instant) {
        if self.tail.epoch > self.election.epoch {
            // The state file was lost or is older than the log. The log has records of this epoch,
            // so a leader was elected in it.
            self.save(ElectionState {
                epoch: self.tail.epoch,
                leader: None,
                voted: None,
                ..self.election
            });
        }
        let Some(leader) = self.election.leader else { return };
        if leader == self.config.me {
            // KAFKA-10527: the log may have lost records that this node acknowledged as leader of
            // this epoch, so it must not lead the epoch again.
            mutant!(SameEpochLeader, return self.start_leading(now, Vec::new()));
            self.role = self.resigned(now, Vec::new(), until);
        } else if let Some(voter) = self.voters().get(leader) {
            let known = KnownLeader { id: leader, address: voter.address.clone() };
            self.role = Role::Follower(Follower {
                leader: known,
                until: now.after(self.config.fetch_timeout),
                has_leader_contact: false,
            });
        }
        self.notify_leader_change();
    }

    /// Records that the log ended at `end` in `epoch` before it was dropped as corrupt. Until it is
    /// that long again, this node starts no election and votes only for candidates with at least
    /// that log, because a leader may have counted those records towards a majority.
    pub fn set_floor(&mut self, epoch: LeaderEpoch, end: Offset) {
        guard!(RecoveringVoterVotes, self.floor = (epoch, end));
    }

    /// When `tick` is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.timers().into_iter().flatten().min()
    }

    /// Takes the next action to carry out.
    pub fn poll_action(&mut self) -> Option<io::Action> {
        self.actions.pop_front()
    }

    /// Replaces the random number generator. In exhaustive exploration, equal states must behave
    /// identically.
    pub fn reseed(&mut self, rng: Rng) {
        self.rng = rng;
    }

    /// This node's role.
    #[must_use]
    pub fn role(&self) -> State {
        self.role.state()
    }

    /// The latest known epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.election.epoch
    }

    /// The id and controller listener of the current leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<(BrokerId, Address)> {
        if self.is_leader() {
            return Some((self.config.me, self.config.address.clone()));
        }
        self.role.leader().map(|known| (known.id, known.address.clone()))
    }

    /// Leader only: the high watermark. `None` until a record of the current epoch is committed.
    #[must_use]
    pub fn high_watermark(&self) -> Option<Offset> {
        match &self.role {
            Role::Leader(leader) => leader.high_watermark,
            Role::Unattached(_)
            | Role::Prospective(_)
            | Role::Candidate(_)
            | Role::Follower(_)
            | Role::Resigned(_) => None,
        }
    }

    /// Whether this node is the leader and `Action::Lead` has been released to the broker.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.epoch_start.is_some())
    }

    /// Whether this node is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.config.may_vote && self.voters().contains(self.me())
    }

    /// The latest voter set in this node's log.
    #[must_use]
    pub fn voters(&self) -> &Voters {
        self.voters.values().next_back().expect("the initial voter set is never truncated")
    }

    /// The voter set defined by the log below the committed offset `end`. `None` if it is no longer
    /// retained.
    #[must_use]
    pub fn voters_below(&self, end: Offset) -> Option<&Voters> {
        self.voters.range(..end).next_back().map(|(_, voters)| voters)
    }

    /// Panics if an invariant is violated.
    pub fn check(&self) {
        let ElectionState { epoch, leader, voted, .. } = self.election;
        assert!(
            self.tail.durable <= self.tail.end,
            "durable end {} passed the end {}",
            self.tail.durable,
            self.tail.end
        );
        assert!(
            self.tail.epoch <= epoch,
            "the log is at epoch {}, the quorum at {epoch}",
            self.tail.epoch
        );
        assert!(
            self.saved <= self.last_save,
            "save {} is durable, but the last was {}",
            self.saved,
            self.last_save
        );
        assert!(
            self.held.iter().all(|(number, _)| *number > self.saved),
            "an action is held for a completed save: {:?}",
            self.held
        );
        match &self.role {
            Role::Leader(it) => {
                assert_eq!(leader, Some(self.config.me), "leads epoch {epoch}");
                assert!(
                    it.high_watermark <= Some(self.tail.end),
                    "high watermark {:?} passed the end {}",
                    it.high_watermark,
                    self.tail.end
                );
            }
            Role::Follower(it) => {
                assert_eq!(leader, Some(it.leader.id), "follows in epoch {epoch}")
            }
            Role::Candidate(_) => {
                assert_eq!(
                    (leader, voted),
                    (None, Some(self.me())),
                    "is a candidate in epoch {epoch}"
                )
            }
            Role::Resigned(_) => {
                assert_eq!(leader, Some(self.config.me), "resigned from epoch {epoch}")
            }
            Role::Unattached(_) | Role::Prospective(_) => {}
        }
    }

    fn me(&self) -> Replica {
        (self.config.me, self.config.directory)
    }

    /// Whether this node may start an election.
    fn may_start_election(&self) -> bool {
        (self.is_voter() || self.is_removal_uncommitted())
            && !self.stopping
            && (self.tail.epoch, self.tail.end) >= self.floor
    }

    /// Whether this node was removed by a record that may not be committed. If only this node has
    /// the record, the remaining voters still need its vote, which it cannot grant because its log
    /// is longer. So it must be able to lead until the record is committed (Ongaro's dissertation,
    /// 4.2.2).
    fn is_removal_uncommitted(&self) -> bool {
        let mut newest = self.voters.iter().rev();
        let removed = newest
            .next()
            .is_some_and(|(at, voters)| *at >= self.committed && !voters.contains(self.me()));
        removed
            && self.config.may_vote
            && newest.next().is_some_and(|(_, voters)| voters.contains(self.me()))
    }

    fn is_only_voter(&self) -> bool {
        self.is_voter() && self.voters().len() == 1
    }

    /// The ids of the other voters.
    fn others(&self) -> Vec<BrokerId> {
        self.voters().iter().map(|voter| voter.id).filter(|id| *id != self.config.me).collect()
    }

    fn save(&mut self, election: ElectionState) {
        assert!(
            election.epoch >= self.election.epoch,
            "epoch {} after {}",
            election.epoch,
            self.election.epoch
        );
        let election =
            ElectionState { is_catching_up: self.trust.own() == trust::Trust::Empty, ..election };
        if election == self.election {
            return;
        }
        self.election = election;
        self.last_save += 1;
        self.actions.push_back(io::Action::Save { number: self.last_save, election });
    }

    /// Queues an action, and holds it back until the latest election state is durable.
    fn emit(&mut self, action: io::Action) {
        if self.saved < self.last_save {
            self.held.push_back((self.last_save, action))
        } else {
            self.release(action)
        }
    }

    /// Passes an action to the broker. A leader's epoch starts at the log end as of that moment.
    fn release(&mut self, action: io::Action) {
        if let (io::Action::Lead { .. }, Role::Leader(leader)) = (&action, &mut self.role) {
            leader.epoch_start = Some(self.tail.end);
        }
        self.actions.push_back(action);
    }
}
