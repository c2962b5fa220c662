//! Handles incoming vote requests and the responses to this node's own.

use super::calls::{Called, Kind};
use super::replies::{self, News};
use super::role::{Known, Role, Unattached};
use super::round::Ask;
use super::trust::Trust;
use super::{Election, NO_EPOCH, Quorum, Replica, Tail};
use crate::quorum::io::Action;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::address::Unreachable;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::vote::{PartitionData, VoteRequest};
use klamm_protocol::{mutant, probe};
use std::cmp::Reverse;

/// So many rivals have their turn within an election time-out. One takes a round trip, a sync, and
/// perhaps a retry, until it asks for votes in earnest.
const TURNS: u32 = 5;

/// What an answer tells, whichever it is.
struct Told {
    error: ErrorCode,
    epoch: LeaderEpoch,
    leader: Option<BrokerId>,
    address: Option<Address>,
    granted: bool,
}

impl Quorum {
    /// A peer asks for a vote, or whether it would get one.
    pub fn vote(&mut self, now: Instant, token: Token, body: VoteRequest, tail: Tail) {
        self.see(now, tail);
        let (body, granted) = self.judge_vote(now, &body);
        let reply = Action::Reply { token, body };
        if granted && mutant!(VoteForgotten) {
            self.actions.push_back(reply)
        } else {
            self.emit(reply)
        }
        self.advance(now);
    }

    fn judge_vote(&mut self, now: Instant, body: &VoteRequest) -> (Response, bool) {
        if !self.is_my_cluster(body.cluster_id.as_deref()) {
            return (replies::vote_refused(ErrorCode::INCONSISTENT_CLUSTER_ID), false);
        }
        let only = replies::only(
            &body.topics,
            |topic| &topic.topic_name,
            |topic| &topic.partitions,
            |partition| partition.partition_index,
        );
        let Some(ask) = only else {
            return (replies::vote_refused(ErrorCode::INVALID_REQUEST), false);
        };
        let verdict = self.judge_candidate(now, body.voter_id, ask);
        let news = self.news();
        match verdict {
            Ok(granted) => {
                (replies::vote(&news, ErrorCode::NONE, granted, self.trusts.own()), granted)
            }
            Err(error) => (replies::vote(&news, error, false, self.trusts.own()), false),
        }
    }

    fn judge_candidate(
        &mut self,
        now: Instant,
        voter: BrokerId,
        ask: &PartitionData,
    ) -> Result<bool, ErrorCode> {
        // Who stands does so in a newer epoch than any record's; who only sounds out does so in an
        // epoch that may have records.
        let newest = LeaderEpoch(ask.replica_epoch.0.saturating_sub(i32::from(!ask.pre_vote)));
        if ask.replica_epoch == NO_EPOCH
            || ask.last_offset.0 < 0
            || ask.last_offset_epoch.0 < 0
            || ask.last_offset_epoch > newest
            || ask.replica_id.0 < 0
        {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if ask.replica_epoch < self.election.epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        if ask.replica_epoch > self.election.epoch {
            // Even for a pre-vote: its epoch has begun, and whoever is in it can fetch from no
            // leader of an older one.
            self.take_up(now, ask.replica_epoch, None, None);
        }
        if !self.is_me(voter, ask.voter_directory_id) {
            probe!("a vote was asked of another voter than this one");
            return Err(ErrorCode::INVALID_VOTER_KEY);
        }
        let up_to_date = (ask.last_offset_epoch, ask.last_offset)
            >= (self.tail.epoch, self.tail.end).max(self.floor);
        if ask.pre_vote {
            let granted = up_to_date && !self.hears_a_leader();
            if granted {
                self.yield_to(now, ask);
            }
            return Ok(granted);
        }
        Ok(self.give_vote(now, (ask.replica_id, ask.replica_directory_id), up_to_date))
    }

    /// Lets a rival that was granted a pre-vote go first. A leader's death is known to all voters
    /// at once, and Kafka's way, to leave it to chance who stands, then splits their votes again
    /// and again. Of those that sound out, the one with the longest log goes on, or else the one
    /// with the lowest id; each other one waits a turn for each better one, so that they do not all
    /// stand together if that one dies. Nobody is waited for twice: a rival that cannot win must
    /// not keep others from it.
    fn yield_to(&mut self, now: Instant, rival: &PartitionData) {
        if self.voters().get(rival.replica_id).is_none() {
            return;
        }
        let turn = self.config.election_timeout / TURNS;
        let rank = (rival.last_offset_epoch, rival.last_offset, Reverse(rival.replica_id));
        let is_better = rank > (self.tail.epoch, self.tail.end, Reverse(self.config.me));
        match &mut self.role {
            Role::Unattached(it) if self.yielded.insert(rival.replica_id) => {
                it.until = it.until.max(now.after(turn))
            }
            Role::Prospective(it) if is_better && self.yielded.insert(rival.replica_id) => {
                probe!("a voter that sounded out the others let a better one go first");
                let until = it.yields_until.map_or(now, |at| at.max(now)).after(turn);
                (it.yields_until, it.until) = (Some(until), it.until.max(until));
            }
            Role::Unattached(_)
            | Role::Prospective(_)
            | Role::Candidate(_)
            | Role::Leader(_)
            | Role::Follower(_)
            | Role::Resigned(_) => {}
        }
    }

    /// KIP-996: who hears its leader helps nobody to disturb it.
    fn hears_a_leader(&self) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.hears,
            Role::Unattached(_) | Role::Prospective(_) | Role::Candidate(_) | Role::Resigned(_) => {
                false
            }
        }
    }

    fn give_vote(&mut self, now: Instant, candidate: Replica, up_to_date: bool) -> bool {
        if !up_to_date && self.election.leader.is_none() {
            self.vacant_epoch = Some(self.election.epoch);
        }
        match self.election {
            Election { voted: Some(voted), .. } => voted == candidate,
            Election { leader: Some(_), .. } => false,
            Election { leader: None, voted: None, .. } if !up_to_date => false,
            Election { leader: None, voted: None, epoch, .. } => {
                self.save(Election {
                    epoch,
                    leader: None,
                    voted: Some(candidate),
                    ..self.election
                });
                // It may take as long as an election takes until the winner tells.
                let until = now.after(self.election_timeout());
                self.turn_into(Role::Unattached(Unattached { until, lost: 0 }))
            }
        }
    }

    /// A call came back, or did not. Calls that nobody waits for any more are passed over.
    pub fn on_response(
        &mut self,
        now: Instant,
        call: CallId,
        outcome: Result<Response, Unreachable>,
        tail: Tail,
    ) {
        self.see(now, tail);
        if let Some(called) = self.calls.remove(&call) {
            let lacks_pre_vote = called.kind == Kind::Vote { pre: true }
                && matches!(&outcome, Ok(Response::Vote(body)) if body.error_code == ErrorCode::UNSUPPORTED_VERSION);
            if let Some(trust) = outcome.as_ref().ok().and_then(trust_of) {
                self.trusts.set_peer(called.to, trust);
            }
            match outcome.ok().as_ref().and_then(told) {
                Some(told) => self.take_answer(now, call, called, told),
                None if lacks_pre_vote && !mutant!(OldVoterRefuses) => {
                    self.on_pre_vote_unsupported(now, call, called.to)
                }
                None => self.ask_again(now, call, called.to),
            }
        }
        self.advance(now);
    }

    fn on_pre_vote_unsupported(&mut self, now: Instant, call: CallId, voter: BrokerId) {
        if let Role::Prospective(it) = &mut self.role
            && it.ballots.tries(voter, call).is_some()
        {
            it.ballots.set(voter, Ask::LacksPreVote);
            // The network may have recovered just now, and the leader needs as long to be found.
            it.until = it.until.max(now.after(self.config.election_timeout));
        }
    }

    fn take_answer(&mut self, now: Instant, call: CallId, called: Called, told: Told) {
        self.learn(now, told.epoch, told.leader, told.address);
        // The role may be another by now, even another round of the same.
        let asked = self.role.round().is_some_and(|round| round.tries(called.to, call).is_some());
        if !asked || called.epoch != self.election.epoch {
            return;
        }
        let fits = told.epoch == called.epoch;
        match (called.kind, told.error) {
            (kind, ErrorCode::NONE) if fits => {
                let yes = told.granted || matches!(kind, Kind::Begin | Kind::End);
                self.noted(now, called.to, kind, yes);
            }
            // Whoever is in a newer epoch needs no farewell.
            (Kind::End, ErrorCode::FENCED_LEADER_EPOCH) => {
                self.noted(now, called.to, Kind::End, true)
            }
            _ => self.ask_again(now, call, called.to),
        }
    }

    pub(super) fn news(&self) -> News {
        let me = || Known { id: self.config.me, address: self.config.address.clone() };
        let leader = if matches!(self.role, Role::Leader(_)) {
            Some(me())
        } else {
            self.role.leader().cloned()
        };
        News { epoch: self.election.epoch, leader }
    }

    pub(super) fn is_my_cluster(&self, id: Option<&str>) -> bool {
        id.is_none_or(|id| id == self.config.cluster)
    }

    /// Whether a request's voter is this node on this disk (KIP-853); older versions name neither.
    pub(super) fn is_me(&self, voter: BrokerId, directory: klamm_protocol::id::Uuid) -> bool {
        let wildcard = directory == klamm_protocol::id::Uuid::ZERO || mutant!(WipedVotesTwice);
        voter.0 < 0 || (voter == self.config.me && (wildcard || directory == self.config.directory))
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

/// What an answer tells; `None` for a refusal as a whole.
fn told(response: &Response) -> Option<Told> {
    let id = |id: BrokerId| (id.0 >= 0).then_some(id);
    macro_rules! told {
        ($body:ident, $granted:expr) => {{
            let partition = $body.topics.first()?.partitions.first()?;
            let leader = id(partition.leader_id);
            let endpoint =
                $body.node_endpoints.iter().find(|endpoint| Some(endpoint.node_id) == leader);
            let address = endpoint
                .map(|endpoint| Address { host: endpoint.host.clone(), port: endpoint.port });
            let granted: fn(&_) -> bool = $granted;
            Some(Told {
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
        reason = "of all answers these three are the quorum's"
    )]
    match response {
        Response::Vote(body) if body.error_code.is_none() => {
            told!(body, |partition: &klamm_protocol::wire::api::vote::PartitionResult| partition
                .vote_granted)
        }
        Response::BeginQuorumEpoch(body) if body.error_code.is_none() => told!(body, |_| false),
        Response::EndQuorumEpoch(body) if body.error_code.is_none() => told!(body, |_| false),
        _ => None,
    }
}
