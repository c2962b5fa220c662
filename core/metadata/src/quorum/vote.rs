//! Handles incoming vote requests and the responses to this node's own.

use super::calls::{CallKind, InFlightCall};
use super::responses::{self, LeaderAndEpoch};
use super::role::{KnownLeader, Role, Unattached};
use super::round::RequestState;
use super::trust::Trust;
use super::{ElectionState, MAX_EPOCH, Quorum, Replica, Tail};
use crate::quorum::io::Action;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::address::Unreachable;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::vote::{PartitionData, VoteRequest};
use klamm_protocol::{guard, mutant, probe, required};
use std::cmp::Reverse;

/// The number of candidates that get a turn within one election timeout. Each needs a round trip, a
/// flush and perhaps a retry before it requests real votes.
const TURNS_PER_TIMEOUT: u32 = 5;

/// The fields common to `Vote`, `BeginQuorumEpoch` and `EndQuorumEpoch` responses.
struct PeerResponse {
    error: ErrorCode,
    epoch: LeaderEpoch,
    leader: Option<BrokerId>,
    address: Option<Address>,
    granted: bool,
}

impl Quorum {
    /// Handles a vote or pre-vote request.
    pub fn vote(&mut self, now: Instant, token: Token, body: VoteRequest, tail: Tail) {
        self.update_tail(now, tail);
        match self.validate_vote_request(&body) {
            Ok(request) => self.handle_vote(now, token, body.voter_id, request),
            Err(error) => self.emit(Action::Reply { token, body: responses::vote_error(error) }),
        }
        self.advance(now);
    }

    /// Checks the request as a whole, and returns its only partition.
    fn validate_vote_request<'a>(
        &self,
        body: &'a VoteRequest,
    ) -> Result<&'a PartitionData, ErrorCode> {
        if !self.is_my_cluster(body.cluster_id.as_deref()) {
            return Err(ErrorCode::INCONSISTENT_CLUSTER_ID);
        }
        let partition = responses::single_partition(
            &body.topics,
            |topic| &topic.topic_name,
            |topic| &topic.partitions,
            |partition| partition.partition_index,
        );
        partition.ok_or(ErrorCode::INVALID_REQUEST)
    }

    fn handle_vote(
        &mut self,
        now: Instant,
        token: Token,
        voter: BrokerId,
        request: &PartitionData,
    ) {
        let (error, granted) = match self.check_candidate(now, voter, request) {
            Ok(granted) => (ErrorCode::NONE, granted),
            Err(error) => (error, false),
        };
        let body = responses::vote(&self.leader_and_epoch(), error, granted, self.trust.own());
        self.emit(Action::Reply { token, body });
        mutant!(VoteForgotten, self.actions.extend(self.held.pop_back_if(|_| granted).unzip().1));
    }

    fn check_candidate(
        &mut self,
        now: Instant,
        voter: BrokerId,
        request: &PartitionData,
    ) -> Result<bool, ErrorCode> {
        // A candidate's epoch is newer than that of any record. A pre-vote is sent in the current
        // epoch, which may have records.
        let newest =
            LeaderEpoch(request.replica_epoch.0.saturating_sub(i32::from(!request.pre_vote)));
        if request.replica_epoch == MAX_EPOCH
            || request.last_offset.0 < 0
            || request.last_offset_epoch.0 < 0
            || request.last_offset_epoch > newest
            || request.replica_id.0 < 0
        {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if request.replica_epoch < self.election.epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        if request.replica_epoch > self.election.epoch {
            // This also applies to a pre-vote: its epoch has begun, and a node in that epoch cannot
            // fetch from the leader of an older one.
            self.enter_epoch(now, request.replica_epoch, None, None);
        }
        if !self.is_me(voter, request.voter_directory_id) {
            probe!("a vote request has the wrong voter key");
            return Err(ErrorCode::INVALID_VOTER_KEY);
        }
        let up_to_date = (request.last_offset_epoch, request.last_offset)
            >= (self.tail.epoch, self.tail.end).max(self.floor);
        if request.pre_vote {
            let granted = up_to_date && !self.has_leader_contact();
            if granted {
                self.yield_to(now, request);
            }
            return Ok(granted);
        }
        Ok(self.grant_vote(now, (request.replica_id, request.replica_directory_id), up_to_date))
    }

    /// Lets a rival that was granted a pre-vote go first.
    ///
    /// All voters detect a leader's failure at the same time. Kafka leaves it to chance which
    /// becomes a candidate, which then causes repeated split votes. Here the prospective voter with
    /// the longest log proceeds, with ties going to the lowest id. Each other voter waits one turn
    /// per better rival, so they do not all become candidates together if the best one fails. A
    /// node yields to each rival only once, so a rival that cannot win does not block the others.
    fn yield_to(&mut self, now: Instant, rival: &PartitionData) {
        if self.voters().get(rival.replica_id).is_none() {
            return;
        }
        let turn = self.config.election_timeout / TURNS_PER_TIMEOUT;
        let rank = (rival.last_offset_epoch, rival.last_offset, Reverse(rival.replica_id));
        let is_better = rank > (self.tail.epoch, self.tail.end, Reverse(self.config.me));
        match &mut self.role {
            Role::Unattached(it) if self.yielded.insert(rival.replica_id) => {
                it.until = it.until.max(now.after(turn))
            }
            Role::Prospective(it) if is_better && self.yielded.insert(rival.replica_id) => {
                probe!("a prospective voter yields to a better candidate");
                let until = it.yields_until.map_or(now, |at| at.max(now)).after(turn);
                it.yields_until = Some(until);
                it.until = it.until.max(until);
            }
            Role::Unattached(_)
            | Role::Prospective(_)
            | Role::Candidate(_)
            | Role::Leader(_)
            | Role::Follower(_)
            | Role::Resigned(_) => {}
        }
    }

    /// KIP-996: a node that is in contact with a leader rejects pre-votes.
    fn has_leader_contact(&self) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.has_leader_contact,
            Role::Unattached(_) | Role::Prospective(_) | Role::Candidate(_) | Role::Resigned(_) => {
                false
            }
        }
    }

    fn grant_vote(&mut self, now: Instant, candidate: Replica, up_to_date: bool) -> bool {
        if !up_to_date && self.election.leader.is_none() {
            self.vacant_epoch = Some(self.election.epoch);
        }
        match self.election {
            ElectionState { voted: Some(voted), .. } => voted == candidate,
            ElectionState { leader: Some(_), .. } => false,
            ElectionState { leader: None, voted: None, .. } if !up_to_date => false,
            ElectionState { leader: None, voted: None, epoch, .. } => {
                self.save(ElectionState {
                    epoch,
                    leader: None,
                    voted: Some(candidate),
                    ..self.election
                });
                // The winner may need a full election timeout to announce itself.
                let until = now.after(self.election_timeout());
                self.transition_to(Role::Unattached(Unattached { until, lost_elections: 0 }))
            }
        }
    }

    /// Handles the response to a call, or its failure. Ignores calls that have expired.
    pub fn on_response(
        &mut self,
        now: Instant,
        call: CallId,
        outcome: Result<Response, Unreachable>,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        if let Some(in_flight) = self.calls.remove(&call) {
            let lacks_pre_vote = in_flight.kind == CallKind::Vote { pre: true }
                && matches!(&outcome, Ok(Response::Vote(body)) if body.error_code == ErrorCode::UNSUPPORTED_VERSION);
            if let Some(trust) = outcome.as_ref().ok().and_then(trust_of) {
                self.trust.set_peer(in_flight.to, trust);
            }
            match outcome.ok().as_ref().and_then(parse_response) {
                Some(response) => self.handle_response(now, call, in_flight, response),
                None if guard!(OldVoterRefuses, lacks_pre_vote) => {
                    self.on_pre_vote_unsupported(now, call, in_flight.to)
                }
                None => self.schedule_retry(now, call, in_flight.to),
            }
        }
        self.advance(now);
    }

    fn on_pre_vote_unsupported(&mut self, now: Instant, call: CallId, voter: BrokerId) {
        if let Role::Prospective(it) = &mut self.role
            && it.ballots.tries(voter, call).is_some()
        {
            it.ballots.set(voter, RequestState::LacksPreVote);
            // The network may have only just recovered, so allow a full timeout to find the leader.
            it.until = it.until.max(now.after(self.config.election_timeout));
        }
    }

    fn handle_response(
        &mut self,
        now: Instant,
        call: CallId,
        in_flight: InFlightCall,
        response: PeerResponse,
    ) {
        self.observe_epoch(now, response.epoch, response.leader, response.address);
        // The role may have changed by now, or begun a new round of requests.
        let is_current =
            self.role.round().is_some_and(|round| round.tries(in_flight.to, call).is_some());
        if !is_current || in_flight.epoch != self.election.epoch {
            return;
        }
        let is_same_epoch = response.epoch == in_flight.epoch;
        match (in_flight.kind, response.error) {
            (kind, ErrorCode::NONE) if is_same_epoch => {
                let accepted = response.granted || matches!(kind, CallKind::Begin | CallKind::End);
                self.record_response(now, in_flight.to, kind, accepted);
            }
            // A voter in a newer epoch needs no `EndQuorumEpoch`.
            (CallKind::End, ErrorCode::FENCED_LEADER_EPOCH) => {
                self.record_response(now, in_flight.to, CallKind::End, true)
            }
            _ => self.schedule_retry(now, call, in_flight.to),
        }
    }

    pub(super) fn leader_and_epoch(&self) -> LeaderAndEpoch {
        let me = || KnownLeader { id: self.config.me, address: self.config.address.clone() };
        let leader = if matches!(self.role, Role::Leader(_)) {
            Some(me())
        } else {
            self.role.leader().cloned()
        };
        LeaderAndEpoch { epoch: self.election.epoch, leader }
    }

    pub(super) fn is_my_cluster(&self, id: Option<&str>) -> bool {
        id.is_none_or(|id| id == self.config.cluster)
    }

    /// Whether a request is addressed to this node id and directory id (KIP-853). Older request
    /// versions have neither.
    pub(super) fn is_me(&self, voter: BrokerId, directory: Uuid) -> bool {
        let is_my_directory = directory == Uuid::ZERO || directory == self.config.directory;
        voter.0 < 0 || (voter == self.config.me && required!(WipedVotesTwice, is_my_directory))
    }
}

fn trust_of(response: &Response) -> Option<Trust> {
    let Response::Vote(body) = response else { return None };
    let partition = body.topics.first()?.partitions.first()?;
    Some(if partition.error_code == ErrorCode::INVALID_VOTER_KEY {
        Trust::Replaced
    } else {
        Trust::from_wire(partition.klamm_trust)
    })
}

/// Returns `None` for a response with a top-level error.
fn parse_response(response: &Response) -> Option<PeerResponse> {
    let id = |id: BrokerId| (id.0 >= 0).then_some(id);
    macro_rules! parse {
        ($body:ident, $granted:expr) => {{
            let partition = $body.topics.first()?.partitions.first()?;
            let leader = id(partition.leader_id);
            let endpoint =
                $body.node_endpoints.iter().find(|endpoint| Some(endpoint.node_id) == leader);
            let address = endpoint
                .map(|endpoint| Address { host: endpoint.host.clone(), port: endpoint.port });
            let granted: fn(&_) -> bool = $granted;
            Some(PeerResponse {
                error: partition.error_code,
                epoch: partition.leader_epoch,
                leader,
                address,
                granted: granted(partition),
            })
        }};
    }
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the quorum receives only these three responses"
    )]
    match response {
        Response::Vote(body) if body.error_code.is_none() => {
            parse!(body, |partition: &klamm_protocol::wire::api::vote::PartitionResult| partition
                .vote_granted)
        }
        Response::BeginQuorumEpoch(body) if body.error_code.is_none() => parse!(body, |_| false),
        Response::EndQuorumEpoch(body) if body.error_code.is_none() => parse!(body, |_| false),
        _ => None,
    }
}
