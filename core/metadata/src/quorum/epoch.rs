//! `BeginQuorumEpoch` and `EndQuorumEpoch`, with which a leader announces itself and resigns.

use super::responses;
use super::role::Role;
use super::{MAX_EPOCH, Quorum, Replica, Tail};
use crate::quorum::io::Action;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::begin_quorum_epoch::BeginQuorumEpochRequest;
use klamm_protocol::wire::api::end_quorum_epoch::{EndQuorumEpochRequest, PartitionData};
use std::time::Duration;

impl Quorum {
    /// Handles `BeginQuorumEpoch`.
    pub fn begin_epoch(
        &mut self,
        now: Instant,
        token: Token,
        body: BeginQuorumEpochRequest,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        let body = self.handle_begin_epoch(now, &body);
        self.emit(Action::Reply { token, body });
        self.advance(now);
    }

    fn handle_begin_epoch(&mut self, now: Instant, body: &BeginQuorumEpochRequest) -> Response {
        if !self.is_my_cluster(body.cluster_id.as_deref()) {
            return responses::begin_error(ErrorCode::INCONSISTENT_CLUSTER_ID);
        }
        let partition = responses::single_partition(
            &body.topics,
            |topic| &topic.topic_name,
            |topic| &topic.partitions,
            |partition| partition.partition_index,
        );
        let Some(request) = partition else {
            return responses::begin_error(ErrorCode::INVALID_REQUEST);
        };
        let endpoint = body
            .leader_endpoints
            .iter()
            .find(|endpoint| endpoint.name == self.config.listener)
            .or(body.leader_endpoints.first());
        let address =
            endpoint.map(|endpoint| Address { host: endpoint.host.clone(), port: endpoint.port });
        let error =
            match self.on_leader_epoch(now, request.leader_id, request.leader_epoch, address) {
                Err(error) => error,
                Ok(()) if self.is_me(body.voter_id, request.voter_directory_id) => ErrorCode::NONE,
                Ok(()) => ErrorCode::INVALID_VOTER_KEY,
            };
        responses::begin(&self.leader_and_epoch(), error)
    }

    /// Handles `EndQuorumEpoch`.
    pub fn end_epoch(
        &mut self,
        now: Instant,
        token: Token,
        body: EndQuorumEpochRequest,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        let body = self.handle_end_epoch(now, &body);
        self.emit(Action::Reply { token, body });
        self.advance(now);
    }

    fn handle_end_epoch(&mut self, now: Instant, body: &EndQuorumEpochRequest) -> Response {
        if !self.is_my_cluster(body.cluster_id.as_deref()) {
            return responses::end_error(ErrorCode::INCONSISTENT_CLUSTER_ID);
        }
        let partition = responses::single_partition(
            &body.topics,
            |topic| &topic.topic_name,
            |topic| &topic.partitions,
            |partition| partition.partition_index,
        );
        let Some(request) = partition else {
            return responses::end_error(ErrorCode::INVALID_REQUEST);
        };
        let endpoint = body
            .leader_endpoints
            .iter()
            .find(|endpoint| endpoint.name == self.config.listener)
            .or(body.leader_endpoints.first());
        let address =
            endpoint.map(|endpoint| Address { host: endpoint.host.clone(), port: endpoint.port });
        if let Err(error) =
            self.on_leader_epoch(now, request.leader_id, request.leader_epoch, address)
        {
            return responses::end(&self.leader_and_epoch(), error);
        }
        let wait = self.successor_backoff(&successors(request));
        if let Role::Follower(follower) = &mut self.role
            && follower.leader.id == request.leader_id
        {
            // From now on, grant the other voters' pre-votes.
            follower.has_leader_contact = false;
            self.vacant_epoch = Some(self.election.epoch);
            follower.until = follower.until.min(now.after(wait));
        }
        responses::end(&self.leader_and_epoch(), ErrorCode::NONE)
    }

    /// Validates the leader and epoch of a request, and moves to that epoch if it is newer.
    fn on_leader_epoch(
        &mut self,
        now: Instant,
        leader: BrokerId,
        epoch: LeaderEpoch,
        address: Option<Address>,
    ) -> Result<(), ErrorCode> {
        if epoch < self.election.epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        let is_second_leader = epoch == self.election.epoch
            && self.election.leader.is_some_and(|known| known != leader);
        if leader.0 < 0 || leader == self.config.me || is_second_leader || epoch == MAX_EPOCH {
            probe!("a quorum request names an invalid or second leader of an epoch");
            // Two leaders in one epoch mean that a voter has voted twice. This node could never
            // follow the sender in this epoch, so it moves to the next, and the response makes the
            // sender step down.
            if is_second_leader
                && leader != self.config.me
                && self.voters().get(leader).is_some()
                && epoch.0 < MAX_EPOCH.0 - 1
            {
                self.enter_epoch(now, LeaderEpoch(epoch.0 + 1), None, None);
            }
            return Err(ErrorCode::INVALID_REQUEST);
        }
        self.observe_epoch(now, epoch, Some(leader), address);
        Ok(())
    }

    /// The election backoff after a leader resigns: zero for the first preferred successor, and
    /// exponentially longer for the later ones (KIP-595).
    fn successor_backoff(&mut self, successors: &[Replica]) -> Duration {
        if successors.is_empty() {
            return self.election_jitter();
        }
        let (id, directory) = self.me();
        let is_me =
            |other: &Replica| other.0 == id && (other.1 == Uuid::ZERO || other.1 == directory);
        let Some(rank) = successors.iter().position(is_me) else { return self.config.backoff_max };
        let Some(doublings) = rank.checked_sub(1) else { return Duration::ZERO };
        let first = self.config.backoff_max / (1 << (successors.len() - 1).min(20));
        first.saturating_mul(1 << doublings.min(20)).min(self.config.backoff_max)
    }
}

fn successors(request: &PartitionData) -> Vec<Replica> {
    if request.preferred_candidates.is_empty() {
        return request.preferred_successors.iter().map(|id| (*id, Uuid::ZERO)).collect();
    }
    request
        .preferred_candidates
        .iter()
        .map(|it| (it.candidate_id, it.candidate_directory_id))
        .collect()
}
