//! Requests to peers, their timeouts, and the choice of the node to fetch from.

use super::role::Role;
use super::round::RequestState;
use super::{Quorum, responses};
use crate::quorum::io::Action;
use klamm_protocol::Request;
use klamm_protocol::address::Address;
use klamm_protocol::address::{Lane, Peer};
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::{begin_quorum_epoch as begin, end_quorum_epoch as end, vote};
use rand::RngExt as _;
use std::time::Duration;

/// The initial retry backoff. It doubles up to `backoff_max`.
const RETRY_BACKOFF_INITIAL: Duration = Duration::from_millis(50);

/// The request type of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Vote { pre: bool },
    Begin,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct InFlightCall {
    pub(super) to: BrokerId,
    pub(super) epoch: LeaderEpoch,
    pub(super) kind: CallKind,
    /// When the call times out.
    pub(super) until: Instant,
}

/// When to fetch next, and from which node.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchBackoff {
    /// The earliest time of the next fetch.
    pub(super) next: Instant,
    /// The number of consecutive failed fetches.
    failed: u32,
    /// Whether `fetch_target` made the broker wait, so that `deadline` must wake it.
    pub(super) is_waiting: bool,
    /// The round-robin position for leader discovery. `None` before the first attempt.
    turn: Option<usize>,
}

impl FetchBackoff {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now, failed: 0, is_waiting: false, turn: None }
    }
}

impl Quorum {
    /// Sends the current role's request to each peer for which it is due.
    pub(super) fn send_due_requests(&mut self, now: Instant) {
        let due = self.role.round().map(|round| round.due(now)).unwrap_or_default();
        for (id, tries) in due {
            let Some(voter) = self.voters().get(id) else { continue };
            let to = voter.replica();
            let address = voter.address.clone();
            let (kind, body) = match &self.role {
                Role::Prospective(_) => (CallKind::Vote { pre: true }, self.vote_request(to, true)),
                Role::Candidate(_) => (CallKind::Vote { pre: false }, self.vote_request(to, false)),
                Role::Leader(_) => (CallKind::Begin, self.begin_request(to)),
                Role::Resigned(resigned) => (CallKind::End, self.end_request(&resigned.successors)),
                Role::Unattached(_) | Role::Follower(_) => continue,
            };
            let call = CallId(self.next_call);
            self.next_call += 1;
            let until = now.after(self.config.request_timeout);
            self.calls
                .insert(call, InFlightCall { to: id, epoch: self.election.epoch, kind, until });
            if let Some(round) = self.role.round() {
                round.set(id, RequestState::InFlight { call, tries });
            }
            self.emit(Action::Call { call, to: Peer { id, address, lane: Lane::Quorum }, body });
        }
    }

    /// Cancels the calls that have timed out.
    pub(super) fn expire_calls(&mut self, now: Instant) {
        let expired: Vec<CallId> = self
            .calls
            .iter()
            .filter(|(_, in_flight)| in_flight.until <= now)
            .map(|(call, _)| *call)
            .collect();
        for call in expired {
            let Some(in_flight) = self.calls.remove(&call) else { continue };
            // While the disk is stalled, calls that were never sent would accumulate.
            match self.held.iter().position(
                |(_, action)| matches!(action, Action::Call { call: held, .. } if *held == call),
            ) {
                Some(at) => drop(self.held.remove(at)),
                None => self.emit(Action::Cancel { call }),
            }
            self.schedule_retry(now, call, in_flight.to);
        }
    }

    /// Schedules the retry of a failed call.
    pub(super) fn schedule_retry(&mut self, now: Instant, call: CallId, to: BrokerId) {
        let Some(tries) = self.role.round().and_then(|round| round.tries(to, call)) else { return };
        let at = now.after(self.retry_backoff(tries));
        if let Some(round) = self.role.round() {
            round.set(to, RequestState::Due { at, tries: tries + 1 });
        }
    }

    /// The exponential backoff, with jitter, after `tries` earlier failures.
    pub(super) fn retry_backoff(&mut self, tries: u32) -> Duration {
        let doubled =
            RETRY_BACKOFF_INITIAL.saturating_mul(1 << tries.min(20)).min(self.config.backoff_max);
        doubled.mul_f64(self.rng.random_range(0.5..1.0))
    }

    fn vote_request(&self, to: (BrokerId, Uuid), pre: bool) -> Request {
        let partition = vote::PartitionData {
            partition_index: PartitionIndex(0),
            replica_epoch: self.election.epoch,
            replica_id: self.config.me,
            replica_directory_id: self.config.directory,
            voter_directory_id: to.1,
            last_offset_epoch: self.tail.epoch,
            last_offset: self.tail.end,
            pre_vote: pre,
            ..Default::default()
        };
        Request::Vote(vote::VoteRequest {
            cluster_id: Some(self.config.cluster.clone()),
            voter_id: to.0,
            topics: vec![vote::TopicData {
                topic_name: responses::TOPIC.into(),
                partitions: vec![partition],
            }],
        })
    }

    fn begin_request(&self, to: (BrokerId, Uuid)) -> Request {
        let partition = begin::PartitionData {
            partition_index: PartitionIndex(0),
            voter_directory_id: to.1,
            leader_id: self.config.me,
            leader_epoch: self.election.epoch,
        };
        let Address { host, port } = self.config.address.clone();
        Request::BeginQuorumEpoch(begin::BeginQuorumEpochRequest {
            cluster_id: Some(self.config.cluster.clone()),
            voter_id: to.0,
            topics: vec![begin::TopicData {
                topic_name: responses::TOPIC.into(),
                partitions: vec![partition],
            }],
            leader_endpoints: vec![begin::LeaderEndpoint {
                name: self.config.listener.clone(),
                host,
                port,
            }],
        })
    }

    fn end_request(&self, successors: &[(BrokerId, Uuid)]) -> Request {
        let candidate = |(id, directory): &(BrokerId, Uuid)| end::ReplicaInfo {
            candidate_id: *id,
            candidate_directory_id: *directory,
        };
        let partition = end::PartitionData {
            partition_index: PartitionIndex(0),
            leader_id: self.config.me,
            leader_epoch: self.election.epoch,
            preferred_successors: successors.iter().map(|(id, _)| *id).collect(),
            preferred_candidates: successors.iter().map(candidate).collect(),
        };
        let Address { host, port } = self.config.address.clone();
        Request::EndQuorumEpoch(end::EndQuorumEpochRequest {
            cluster_id: Some(self.config.cluster.clone()),
            topics: vec![end::TopicData {
                topic_name: responses::TOPIC.into(),
                partitions: vec![partition],
            }],
            leader_endpoints: vec![end::LeaderEndpoint {
                name: self.config.listener.clone(),
                host,
                port,
            }],
        })
    }

    /// The node that a non-leader should fetch from: the leader or, while none is known, the voters
    /// and bootstrap servers in turn. Returns `None` if there is no such node, during the backoff
    /// (`deadline` says when it ends), and while the election state is not yet durable.
    pub fn fetch_target(&mut self, now: Instant) -> Option<Peer> {
        if matches!(self.role, Role::Leader(_)) || self.saved < self.last_save {
            return None;
        }
        if now < self.fetch_backoff.next {
            self.fetch_backoff.is_waiting = true;
            return None;
        }
        self.fetch_backoff.is_waiting = false;
        if let Some(known) = self.role.leader() {
            return Some(Peer {
                id: known.id,
                address: known.address.clone(),
                lane: Lane::Metadata,
            });
        }
        let target = self.next_discovery_peer()?;
        self.fetch_backoff.next = now.after(self.fetch_delay());
        Some(target)
    }

    /// During leader discovery the backoff grows only after every peer has failed, because one
    /// peer's failure says nothing about the next. A known leader is retried well before the fetch
    /// timeout.
    fn fetch_delay(&mut self) -> Duration {
        if self.role.leader().is_some() {
            return self
                .retry_backoff(self.fetch_backoff.failed)
                .min(self.config.fetch_timeout / 2);
        }
        let round = self.discovery_peers().len().max(1);
        self.retry_backoff(self.fetch_backoff.failed / u32::try_from(round).unwrap_or(u32::MAX))
    }

    /// The nodes that may know the leader.
    fn discovery_peers(&self) -> Vec<(BrokerId, Address)> {
        let voters = self
            .voters()
            .iter()
            .filter(|voter| voter.id != self.config.me)
            .map(|voter| (voter.id, voter.address.clone()));
        let mut peers: Vec<(BrokerId, Address)> = voters.collect();
        for address in &self.config.bootstrap {
            let is_own = self.config.may_vote && *address == self.config.address;
            if !is_own && peers.iter().all(|(_, other)| other != address) {
                peers.push((BrokerId(-1), address.clone()));
            }
        }
        peers
    }

    fn next_discovery_peer(&mut self) -> Option<Peer> {
        let mut peers = self.discovery_peers();
        if peers.is_empty() {
            return None;
        }
        let turn = self.fetch_backoff.turn.unwrap_or_else(|| self.rng.random_range(0..peers.len()))
            % peers.len();
        self.fetch_backoff.turn = Some(turn + 1);
        let (id, address) = peers.swap_remove(turn);
        Some(Peer { id, address, lane: Lane::Metadata })
    }

    /// Reports that a fetch from `fetch_target` failed or returned an error, which delays the next.
    pub fn on_fetch_failure(&mut self, now: Instant) {
        self.fetch_backoff.next = self.fetch_backoff.next.max(now.after(self.fetch_delay()));
        self.fetch_backoff.failed = self.fetch_backoff.failed.saturating_add(1);
    }

    pub(super) fn reset_fetch_backoff(&mut self, now: Instant) {
        self.fetch_backoff = FetchBackoff::new(now);
    }
}
