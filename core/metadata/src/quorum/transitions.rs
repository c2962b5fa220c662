//! State transitions caused by timeouts, by reaching a majority, and by completed writes.

use super::calls::CallKind;
use super::leader::Leader;
use super::role::{Candidate, Follower, KnownLeader, Prospective, Resigned, Role, Unattached};
use super::round::{RequestState, Round};
use super::{ELECTION_JITTER, ElectionState, Quorum, Replica, Voter};
use crate::quorum::io::Action;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, probe};
use rand::RngExt as _;
use std::time::Duration;

/// The initial upper bound of the backoff after a lost election. It doubles up to `backoff_max`.
const ELECTION_BACKOFF_INITIAL: Duration = Duration::from_millis(100);

impl Quorum {
    /// Makes all state transitions that are due, then sends the requests that are due.
    pub(super) fn advance(&mut self, now: Instant) {
        self.extend_fetch_timeout(now);
        self.update_grace(now);
        // The longest chain of transitions goes through Unattached, Prospective and Candidate to
        // Leader.
        for _ in 0..8 {
            if !self.try_transition(now) {
                break;
            }
        }
        self.expire_calls(now);
        self.send_due_requests(now);
        self.check();
    }

    fn try_transition(&mut self, now: Instant) -> bool {
        match &self.role {
            Role::Unattached(it)
                if self.may_start_election() && (it.until <= now || self.is_only_voter()) =>
            {
                self.become_prospective(now, None, it.lost_elections)
            }
            Role::Resigned(it)
                if self.may_start_election() && (it.until <= now || self.is_only_voter()) =>
            {
                self.become_prospective(now, None, 0)
            }
            Role::Unattached(_) | Role::Resigned(_) => false,
            Role::Prospective(_) | Role::Candidate(_) if !self.may_start_election() => {
                self.become_unattached(now, 0)
            }
            Role::Prospective(it)
                if self.has_won_pre_vote(&it.ballots)
                    && it.yields_until.is_none_or(|at| at <= now) =>
            {
                self.become_candidate(now, it.lost_elections)
            }
            Role::Prospective(it)
                if it.until <= now && self.has_enough_presumed_pre_votes(&it.ballots) =>
            {
                self.become_candidate(now, it.lost_elections)
            }
            Role::Prospective(it) if it.until <= now => {
                self.vacant_epoch = None;
                self.become_prospective(now, it.leader.clone(), it.lost_elections)
            }
            Role::Candidate(it)
                if self.saved >= it.own && self.is_majority(it.ballots.accepted()) =>
            {
                self.become_leader(now)
            }
            // Unreachable voters count as rejections, so two candidates that split the other votes
            // need not wait for the timeout.
            Role::Candidate(it)
                if it.until <= now || !self.is_majority(it.ballots.may_accept()) =>
            {
                probe!("an election was lost");
                let lost_elections = it.lost_elections + 1;
                let wait = self.election_backoff(it.lost_elections);
                self.transition_to(Role::Unattached(Unattached {
                    until: now.after(wait),
                    lost_elections,
                }))
            }
            Role::Follower(it) if it.until <= now => {
                probe!("a follower's fetch timeout expired in the quorum");
                self.suspect_leader(now)
            }
            Role::Prospective(_) | Role::Candidate(_) | Role::Follower(_) => false,
            Role::Leader(_) => self.poll_leader(now),
        }
    }

    /// Whether `peers` and this node are a majority of the voters.
    pub(super) fn is_majority(&self, peers: impl Iterator<Item = BrokerId>) -> bool {
        let others = peers.filter(|id| self.voters().get(*id).is_some()).count();
        others + usize::from(self.is_voter()) >= self.voters().majority()
    }

    /// Voters without pre-vote support count immediately only if this node has seen that there is
    /// no leader. Otherwise they count when the round times out, which gives this node time to find
    /// a leader.
    fn has_won_pre_vote(&self, ballots: &Round) -> bool {
        let is_vacant = self.vacant_epoch == Some(self.election.epoch);
        self.has_enough_pre_votes(&ballots.accepted().collect::<Vec<_>>())
            || (is_vacant && self.has_enough_presumed_pre_votes(ballots))
    }

    fn has_enough_presumed_pre_votes(&self, ballots: &Round) -> bool {
        self.has_enough_pre_votes(&ballots.presumed_accepted().collect::<Vec<_>>())
    }

    /// Stops waiting for a leader that has timed out or exited. A voter starts a pre-vote to check
    /// whether the others have lost it too (KIP-996).
    pub(super) fn suspect_leader(&mut self, now: Instant) -> bool {
        // A node that has never reached this leader may only have an outdated address.
        if matches!(self.role, Role::Follower(Follower { has_leader_contact: true, .. })) {
            self.vacant_epoch = Some(self.election.epoch);
        }
        let leader = self.role.leader().cloned();
        if self.may_start_election() {
            self.become_prospective(now, leader, 0)
        } else {
            self.become_unattached(now, 0)
        }
    }

    fn become_prospective(
        &mut self,
        now: Instant,
        leader: Option<KnownLeader>,
        lost_elections: u32,
    ) -> bool {
        let ballots = Round::new(self.others(), now);
        let until = now.after(self.election_timeout());
        self.transition_to(Role::Prospective(Prospective {
            ballots,
            until,
            leader,
            lost_elections,
            yields_until: None,
        }))
    }

    fn become_candidate(&mut self, now: Instant, lost_elections: u32) -> bool {
        let epoch = LeaderEpoch(self.election.epoch.0 + 1);
        self.save(ElectionState { epoch, leader: None, voted: Some(self.me()), ..self.election });
        let ballots = Round::new(self.others(), now);
        let until = now.after(self.election_timeout());
        let own = self.last_save;
        self.transition_to(Role::Candidate(Candidate { ballots, until, lost_elections, own }))
    }

    fn become_leader(&mut self, now: Instant) -> bool {
        let Role::Candidate(candidate) = &self.role else { return false };
        let mut granting: Vec<BrokerId> =
            candidate.ballots.accepted().chain([self.config.me]).collect();
        granting.shared_sort();
        let granting =
            granting.into_iter().filter_map(|id| self.voters().get(id).cloned()).collect();
        self.trust_log();
        // Saved before the first record is written, so that after a restart this node knows that it
        // led this epoch (KAFKA-10527).
        self.save(ElectionState { leader: Some(self.config.me), ..self.election });
        self.start_leading(now, granting);
        true
    }

    /// Enters the leader role in the current epoch, and notifies the broker.
    pub(super) fn start_leading(&mut self, now: Instant, granting: Vec<Voter>) {
        let leader = Leader::new(self.me(), self.voters(), now);
        self.transition_to(Role::Leader(Box::new(leader)));
        self.emit(Action::Lead { epoch: self.election.epoch, granting });
    }

    fn poll_leader(&mut self, now: Instant) -> bool {
        if self.quorum_deadline().is_some_and(|at| at <= now) {
            probe!("a leader resigned because a majority stopped fetching");
            return self.step_down(now);
        }
        let me = self.me();
        let tail = self.tail;
        let voters = self.voters().clone();
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.prune(&voters, now);
        if let Some(high) = leader.advance(me, &voters, tail) {
            self.update_committed(high);
            self.actions.push_back(Action::HighWatermark(high));
        }
        self.postpone_begin_epoch(now);
        self.poll_voter_change(now);
        if !self.is_voter() && self.voters_offset() < self.high_watermark().unwrap_or_default() {
            // KIP-853: a leader that removed itself leads until the removal is committed, but does
            // not count towards the majority.
            probe!("a leader that was removed resigned");
            return self.step_down(now);
        }
        false
    }

    /// Postpones `BeginQuorumEpoch` for the voters that have fetched recently. A voter that does
    /// not fetch gets the request again, because it may have lost track of the leader.
    fn postpone_begin_epoch(&mut self, now: Instant) {
        let pause = self.config.fetch_timeout / 2;
        let voters = self.voters().clone();
        let Role::Leader(leader) = &mut self.role else { return };
        for (id, _) in leader.announcements.due(now) {
            let postponed = voters
                .get(id)
                .and_then(|voter| leader.progress(voter))
                .map(|progress| progress.last_fetch.at.after(pause));
            if let Some(at) = postponed.filter(|at| *at > now) {
                leader.announcements.set(id, RequestState::Due { at, tries: 0 });
            }
        }
    }

    /// When the leader resigns for lack of contact with a majority, since there may be a new
    /// leader.
    pub(super) fn quorum_deadline(&self) -> Option<Instant> {
        let Role::Leader(leader) = &self.role else { return None };
        let contact = guard!(NoCheckQuorum, leader.last_majority_contact(self.me(), self.voters()));
        Some(contact?.after(self.config.fetch_timeout + self.config.fetch_timeout / 2))
    }

    pub(super) fn step_down(&mut self, now: Instant) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let successors = leader.successors(self.me(), self.voters());
        let until = now.after(self.election_timeout());
        let role = self.resigned(now, successors, until);
        self.transition_to(role)
    }

    pub(super) fn resigned(&self, now: Instant, successors: Vec<Replica>, until: Instant) -> Role {
        Role::Resigned(Resigned {
            announcements: Round::new(self.others(), now),
            successors,
            until,
        })
    }

    /// Becomes `Unattached`, and waits for a leader.
    pub(super) fn become_unattached(&mut self, now: Instant, lost_elections: u32) -> bool {
        let until = now.after(self.election_timeout());
        self.transition_to(Role::Unattached(Unattached { until, lost_elections }))
    }

    pub(super) fn become_follower(&mut self, now: Instant, leader: KnownLeader) -> bool {
        let until = now.after(self.config.fetch_timeout);
        self.transition_to(Role::Follower(Follower { leader, until, has_leader_contact: false }))
    }

    /// All role changes go through this function.
    pub(super) fn transition_to(&mut self, role: Role) -> bool {
        if matches!(self.role, Role::Leader(_)) {
            self.abort_voter_change();
            // Drop pending leader actions. A record appended after stepping down could be counted
            // although this node votes for another candidate.
            self.held.retain(|(_, action)| {
                !matches!(action, Action::Lead { .. } | Action::AppendVoters { .. })
            });
            self.actions.retain(|action| {
                !matches!(action, Action::Lead { .. } | Action::AppendVoters { .. })
            });
        }
        self.role = role;
        self.yielded.clear();
        self.notify_leader_change();
        true
    }

    /// Tells the broker which leader to follow. This is not held back, because no guarantee depends
    /// on it.
    pub(super) fn notify_leader_change(&mut self) {
        let epoch = self.election.epoch;
        if matches!(self.role, Role::Leader(_)) {
            self.notified_leader = (epoch, Some(self.config.me));
            return;
        }
        let leader = self.role.leader().map(|known| known.id);
        if self.notified_leader != (epoch, leader) {
            self.notified_leader = (epoch, leader);
            self.actions.push_back(Action::Follow { epoch, leader });
        }
    }

    /// Random in [t, 2t), so that the voters do not start elections at the same time.
    pub(super) fn election_timeout(&mut self) -> Duration {
        self.config.election_timeout.mul_f64(self.rng.random_range(1.0..2.0))
    }

    /// The backoff after a lost election that followed `lost_elections` others: random, below a
    /// bound that doubles.
    fn election_backoff(&mut self, lost_elections: u32) -> Duration {
        let bound = ELECTION_BACKOFF_INITIAL
            .saturating_mul(1 << lost_elections.min(20))
            .min(self.config.backoff_max);
        bound.mul_f64(self.rng.random_range(0.1..1.0))
    }

    /// A short random delay, so that the voters do not all start an election at once.
    pub(super) fn election_jitter(&mut self) -> Duration {
        ELECTION_JITTER.mul_f64(self.rng.random_range(0.0..1.0))
    }

    /// All deadlines at which `tick` is due.
    pub(super) fn timers(&self) -> [Option<Instant>; 6] {
        let waits = match &self.role {
            Role::Unattached(_) | Role::Resigned(_) => self.may_start_election(),
            Role::Prospective(_) | Role::Candidate(_) | Role::Leader(_) | Role::Follower(_) => true,
        };
        let round = match &self.role {
            Role::Prospective(it) if self.has_won_pre_vote(&it.ballots) => {
                it.ballots.deadline().into_iter().chain(it.yields_until).min()
            }
            Role::Prospective(it) => it.ballots.deadline(),
            Role::Candidate(it) => it.ballots.deadline(),
            Role::Leader(it) => it.announcements.deadline(),
            Role::Resigned(it) => it.announcements.deadline(),
            Role::Unattached(_) | Role::Follower(_) => None,
        };
        [
            if waits { self.role.until() } else { None },
            round,
            self.calls.values().map(|in_flight| in_flight.until).min(),
            self.quorum_deadline(),
            self.change_deadline(),
            self.fetch_backoff.is_waiting.then_some(self.fetch_backoff.next),
        ]
    }

    /// Records a response that has no error.
    pub(super) fn record_response(
        &mut self,
        now: Instant,
        id: BrokerId,
        kind: CallKind,
        accepted: bool,
    ) {
        let later = now.after(self.config.fetch_timeout / 2);
        let retry_at = now.after(self.retry_backoff(0));
        let state = match (kind, accepted) {
            (CallKind::Begin, true) => RequestState::Due { at: later, tries: 0 },
            (_, true) => RequestState::Accepted,
            // A pre-vote is not binding. A peer that rejects it because of recent contact with the
            // leader may grant it soon.
            (CallKind::Vote { pre: true } | CallKind::Begin | CallKind::End, false) => {
                RequestState::Due { at: retry_at, tries: 1 }
            }
            (CallKind::Vote { pre: false }, false) => RequestState::Rejected,
        };
        if let Some(round) = self.role.round() {
            round.set(id, state);
        }
    }
}
