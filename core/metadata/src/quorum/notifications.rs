//! Notifications from the broker: time, completed writes, log changes, and other leaders.

use super::role::{Follower, KnownLeader, Role, Unattached};
use super::{ElectionState, MAX_EPOCH, Quorum, Replica, Tail, Voters};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Now};

impl Quorum {
    /// Handles expired timers.
    pub fn tick(&mut self, now: Instant, tail: Tail) {
        self.update_tail(now, tail);
        if self.fetch_backoff.next <= now {
            self.fetch_backoff.is_waiting = false;
        }
        self.advance(now);
    }

    /// Reports that `Action::Save { number }` and all earlier saves are durable.
    pub fn on_election_saved(&mut self, now: Instant, number: u64) {
        assert!(
            number <= self.last_save,
            "save {number} is durable, but the last was {}",
            self.last_save
        );
        self.extend_fetch_timeout(now);
        self.saved = self.saved.max(number);
        while let Some((_, action)) = self.held.pop_front_if(|(needs, _)| *needs <= self.saved) {
            self.release(action);
        }
        self.advance(now);
    }

    /// Reports that the log was appended to or truncated.
    pub fn on_log_changed(&mut self, now: Instant, tail: Tail) {
        self.update_tail(now, tail);
        self.advance(now);
    }

    /// Reports that the durable end offset has changed.
    pub fn on_flush(&mut self, now: Instant, tail: Tail) {
        self.update_tail(now, tail);
        self.advance(now);
    }

    /// Leader only: a replica fetched from `offset` in the current epoch, so all records below it
    /// are durable on that replica. Must not be called for a fetch that got a diverging epoch or an
    /// error (KAFKA-13141).
    pub fn on_replica_fetch(&mut self, now: Now, replica: Replica, offset: Offset) {
        let me = self.me();
        let end = self.tail.end;
        if let Role::Leader(leader) = &mut self.role
            && leader.epoch_start.is_some()
            && replica != me
        {
            leader.record_fetch(now, replica, offset, end);
        }
        self.advance(now.at);
    }

    /// Leader only: a replica fetched in the current epoch, but must truncate or fetch a snapshot.
    /// It counts as alive, but its offset does not count towards the high watermark.
    pub fn on_replica_contact(&mut self, now: Instant, replica: Replica) {
        let is_voter = self.voters().contains(replica);
        if let Role::Leader(leader) = &mut self.role
            && is_voter
        {
            leader.fetch_expected_since.insert(replica.0, now);
        }
        self.advance(now);
    }

    /// Reports the epoch and leader seen in a request or response. Moves to that epoch if it is
    /// newer.
    pub fn on_leader_and_epoch(
        &mut self,
        now: Instant,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        address: Option<Address>,
    ) {
        self.observe_epoch(now, epoch, leader, address);
        self.advance(now);
    }

    /// Reports that the leader of `epoch` responded to a fetch without an error, so it is alive. A
    /// diverging epoch is not an error.
    pub fn on_fetch_success(&mut self, now: Instant, epoch: LeaderEpoch) {
        if epoch == self.election.epoch
            && let Some(leader) = self.role.leader().cloned()
        {
            self.reset_fetch_backoff(now);
            let until = now.after(self.config.fetch_timeout);
            self.transition_to(Role::Follower(Follower {
                leader,
                until,
                has_leader_contact: true,
            }));
        }
        self.advance(now);
    }

    /// Reports the leader's high watermark, below which this node has all records. This shows
    /// whether its voter set is committed.
    pub fn on_leader_high_watermark(&mut self, now: Instant, high: Offset) {
        self.update_committed(high.min(self.tail.end));
        self.advance(now);
    }

    pub(super) fn update_committed(&mut self, high: Offset) {
        self.committed = self.committed.max(high);
        let settled = self.voters.range(..self.committed).next_back().map(|(at, _)| *at);
        self.voters.retain(|at, _| Some(*at) >= settled);
    }

    /// Records a voter set at `at` that a later one in the log supersedes. Causes no state
    /// transition.
    pub fn load_voters(&mut self, at: Offset, voters: Voters) {
        self.voters.insert(at, voters);
    }

    /// Reports that this node or its leader appended a voters record at `at`. It takes effect
    /// immediately.
    pub fn on_voters_record(&mut self, now: Instant, at: Offset, voters: Voters) {
        // After a restart, the leader's address is that of the first voter set, which the log may
        // have replaced.
        if let Role::Follower(Follower { leader, has_leader_contact: false, .. }) = &mut self.role
            && let Some(voter) = voters.get(leader.id)
        {
            leader.address = voter.address.clone();
        }
        self.voters.retain(|other, _| *other < at);
        self.voters.insert(at, voters);
        self.change_appended(now, at);
        self.on_voter_set_change(now);
    }

    /// Reports that the log was truncated to `to`, which reverts the voters records from there on.
    pub fn on_truncation(&mut self, now: Instant, to: Offset) {
        if self.voters_offset() < to {
            return;
        }
        probe!("a voters record was truncated");
        self.voters.retain(|at, _| *at < to);
        self.on_voter_set_change(now);
    }

    /// Reports that the leader's snapshot has replaced the log, which is now empty and starts at
    /// `to`. The snapshot has `voters` if the quorum is dynamic.
    pub fn on_snapshot_restored(
        &mut self,
        now: Instant,
        to: Offset,
        voters: Option<Voters>,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        self.committed = self.committed.max(to);
        let voters = voters.unwrap_or_else(|| self.voters().clone());
        self.voters = SortedMap::from([(Offset::UNKNOWN, voters)]);
        self.on_voter_set_change(now);
    }

    /// Reports that the connection to `peer` closed and a new one was refused, so its process has
    /// exited. A voter that follows it starts a pre-vote immediately.
    pub fn on_peer_exit(&mut self, now: Instant, peer: BrokerId) {
        if matches!(&self.role, Role::Follower(follower) if follower.leader.id == peer) {
            probe!("the quorum leader's process has exited");
            self.suspect_leader(now);
        }
        self.advance(now);
    }

    /// Prepares for shutdown: a leader resigns, and this node starts no further election.
    pub fn resign(&mut self, now: Instant) {
        self.stopping = true;
        self.step_down(now);
        self.advance(now);
    }

    /// Reports that this node cannot write its log. A leader resigns if the other voters form a
    /// majority. Returns whether it resigned.
    pub fn hand_over(&mut self, now: Instant) -> bool {
        let has_resigned = self.others().len() >= self.voters().majority() && self.step_down(now);
        self.advance(now);
        has_resigned
    }

    /// The offset of the current voters record.
    pub(super) fn voters_offset(&self) -> Offset {
        *self.voters.keys().next_back().expect("the initial voter set is never truncated")
    }

    fn on_voter_set_change(&mut self, now: Instant) {
        let me = self.me();
        let others = self.others();
        let voters = self.voters().clone();
        match &mut self.role {
            Role::Prospective(it) => it.ballots.update_voters(others, now),
            Role::Candidate(it) => it.ballots.update_voters(others, now),
            Role::Resigned(it) => it.announcements.update_voters(others, now),
            Role::Leader(it) => it.update_voters(me, &voters, now),
            Role::Unattached(_) | Role::Follower(_) => {}
        }
        self.advance(now);
    }

    pub(super) fn update_tail(&mut self, now: Instant, tail: Tail) {
        self.extend_fetch_timeout(now);
        if matches!(self.role, Role::Leader(_)) {
            assert!(
                tail.end >= self.tail.end,
                "a leader's log was truncated from {} to {}",
                self.tail.end,
                tail.end
            );
        }
        self.tail = tail;
    }

    /// Extends the fetch timeout while this node waits for its own disk. A follower does not fetch
    /// during that time, so the lack of a response says nothing about the leader. Otherwise, disks
    /// that are slow at the same time, as on a shared machine, would depose a healthy leader. The
    /// leader resigns by itself after 1.5 fetch timeouts. The timeout is not extended for a leader
    /// that has announced its resignation.
    pub(super) fn extend_fetch_timeout(&mut self, now: Instant) {
        let is_behind = self.tail.durable < self.tail.end || self.saved < self.last_save;
        let until = now.after(self.config.fetch_timeout);
        if let Role::Follower(follower) = &mut self.role
            && is_behind
            && follower.has_leader_contact
        {
            if follower.until <= now {
                probe!("a follower extends its fetch timeout while it waits for its disk");
            }
            follower.until = until;
        }
    }

    pub(super) fn observe_epoch(
        &mut self,
        now: Instant,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        address: Option<Address>,
    ) {
        if epoch < self.election.epoch || epoch == MAX_EPOCH {
            return;
        }
        let known = leader.and_then(|id| self.resolve_leader(id, address));
        if epoch > self.election.epoch {
            self.enter_epoch(now, epoch, leader, known);
        } else if let Some(known) = known {
            self.observe_leader(now, known);
        }
    }

    /// `address` is the one that another node uses. That may be another listener of the leader,
    /// with another security protocol, so it is ignored if the voter set lists it as such, or if
    /// the voters are static and so come from this node's own configuration.
    fn resolve_leader(&self, id: BrokerId, address: Option<Address>) -> Option<KnownLeader> {
        let voter = self.voters().get(id);
        let is_static = voter.is_some_and(|voter| voter.directory == Uuid::ZERO);
        let address = address.filter(|address| {
            !is_static && self.voters().other_listeners(id).all(|(_, other)| other != address)
        });
        Some(KnownLeader { id, address: address.or_else(|| Some(voter?.address.clone()))? })
    }

    pub(super) fn enter_epoch(
        &mut self,
        now: Instant,
        epoch: LeaderEpoch,
        leader: Option<BrokerId>,
        known: Option<KnownLeader>,
    ) {
        let until = self.role.until();
        self.save(ElectionState { epoch, leader, voted: None, ..self.election });
        if leader == Some(self.config.me) {
            // The other nodes know this node as leader of an epoch that it has no record of. It
            // must not lead that epoch again.
            probe!("a node learns that it led an epoch that it has no record of");
            let until = now.after(self.election_timeout());
            let role = self.resigned(now, Vec::new(), until);
            self.transition_to(role);
        } else if let Some(known) = known {
            self.reset_fetch_backoff(now);
            self.become_follower(now, known);
        } else {
            // A newer epoch alone does not reset the election timer, because the node that started
            // it may be unable to win.
            let until = until.unwrap_or(now.after(self.election_timeout()));
            self.transition_to(Role::Unattached(Unattached { until, lost_elections: 0 }));
        }
    }

    /// Records the leader of the current epoch.
    fn observe_leader(&mut self, now: Instant, known: KnownLeader) {
        if known.id == self.config.me || self.election.leader.is_some_and(|id| id != known.id) {
            return;
        }
        match &mut self.role {
            Role::Leader(_) | Role::Resigned(_) => return,
            Role::Follower(follower) => {
                follower.leader = known;
                return;
            }
            // Continue the pre-vote, but update the address: the leader may only have moved.
            Role::Prospective(it) if it.leader.is_some() => {
                it.leader = Some(known);
                return;
            }
            Role::Prospective(_) | Role::Candidate(_) | Role::Unattached(_) => {}
        }
        self.save(ElectionState { leader: Some(known.id), ..self.election });
        self.fetch_backoff.next = now;
        self.become_follower(now, known);
    }
}
