//! Voter set changes, one at a time (KIP-853).

use super::role::Role;
use super::voters::{Listeners, listeners};
use super::{Quorum, Tail, Voter, Voters};
use crate::quorum::io::Action;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use klamm_protocol::wire::api::remove_raft_voter::{
    RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use klamm_protocol::wire::api::update_raft_voter::{
    CurrentLeader, UpdateRaftVoterRequest, UpdateRaftVoterResponse,
};
use klamm_protocol::{probe, required};
use std::time::Duration;

/// A replica may become a voter if it was caught up within this time, as in Kafka.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(3600);

/// The leader's voter change in progress.
#[derive(Clone, Debug)]
pub(super) enum VoterChange {
    None,
    /// Requested from the broker with `Action::AppendVoters`.
    Appending(Option<Waiter>),
    /// In the log, with a request waiting for the commit.
    Appended {
        at: Offset,
        waiter: Waiter,
    },
}

/// The request to respond to when the change completes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    token: Token,
    operation: Operation,
    until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Add { until_committed: bool },
    Remove,
}

impl Quorum {
    /// Handles `AddRaftVoter`.
    pub fn add_voter(&mut self, now: Instant, token: Token, body: AddRaftVoterRequest, tail: Tail) {
        self.update_tail(now, tail);
        let operation = Operation::Add { until_committed: body.ack_when_committed };
        match self.validate_add(now, &body) {
            Ok(voters) => {
                let timeout = Duration::from_millis(u64::try_from(body.timeout_ms).unwrap_or(0));
                self.start_voter_change(
                    voters,
                    Some(Waiter { token, operation, until: now.after(timeout) }),
                );
            }
            Err(error) => {
                self.emit(Action::Reply { token, body: change_response(operation, error) })
            }
        }
        self.advance(now);
    }

    fn validate_add(&self, now: Instant, body: &AddRaftVoterRequest) -> Result<Voters, ErrorCode> {
        self.check_leader(body.cluster_id.as_deref(), self.election.epoch)?;
        let split = self.split_listeners(listeners(
            body.listeners.iter().map(|it| (&it.name, &it.host, it.port)),
        ));
        if body.voter_id.0 < 0 || body.voter_directory_id == Uuid::ZERO {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let (address, others) = split?;
        let voter = Voter { id: body.voter_id, directory: body.voter_directory_id, address };
        self.check_no_pending_change()?;
        if self.voters().get(voter.id).is_some() {
            return Err(ErrorCode::DUPLICATE_VOTER);
        }
        // A lagging voter would hold back the high watermark, or leave no tolerance for a failure.
        let Role::Leader(leader) = &self.role else {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        let caught_up = leader.progress(&voter).and_then(|progress| progress.caught_up);
        if caught_up.is_none_or(|then| now.since(then.at) >= CAUGHT_UP_WITHIN) {
            probe!("a lagging replica is rejected as a new voter");
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        Ok(self.voters().with_listeners(voter, others))
    }

    /// Handles `RemoveRaftVoter`.
    pub fn remove_voter(
        &mut self,
        now: Instant,
        token: Token,
        body: RemoveRaftVoterRequest,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        match self.validate_remove(&body) {
            Ok(voters) if !self.is_majority_fetching(now, &voters) => {
                probe!("a removal would leave no running majority of the voters");
                let error_message = Some(
                    "A majority of the remaining voters must be running, each with its own disk."
                        .to_owned(),
                );
                let response = RemoveRaftVoterResponse {
                    throttle_time_ms: 0,
                    error_code: ErrorCode::REQUEST_TIMED_OUT,
                    error_message,
                };
                self.emit(Action::Reply { token, body: Response::RemoveRaftVoter(response) });
            }
            Ok(voters) => {
                let until = now.after(self.config.request_timeout);
                self.start_voter_change(
                    voters,
                    Some(Waiter { token, operation: Operation::Remove, until }),
                );
            }
            Err(error) => {
                self.emit(Action::Reply { token, body: change_response(Operation::Remove, error) })
            }
        }
        self.advance(now);
    }

    fn validate_remove(&self, body: &RemoveRaftVoterRequest) -> Result<Voters, ErrorCode> {
        self.check_leader(body.cluster_id.as_deref(), self.election.epoch)?;
        if body.voter_id.0 < 0 || body.voter_directory_id == Uuid::ZERO {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        self.check_no_pending_change()?;
        // Without the last voter nothing could be committed, not even its removal.
        if !self.voters().contains((body.voter_id, body.voter_directory_id))
            || self.voters().len() == 1
        {
            return Err(ErrorCode::VOTER_NOT_FOUND);
        }
        Ok(self.voters().without(body.voter_id))
    }

    /// A voter set applies as soon as it is appended. If a majority of it has lost its disks, no
    /// leader can be elected to revert the change.
    fn is_majority_fetching(&self, now: Instant, voters: &Voters) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let has_fetched = |voter: &Voter| {
            leader
                .progress(voter)
                .is_some_and(|it| now.since(it.last_fetch.at) < self.config.fetch_timeout)
        };
        voters.iter().filter(|voter| voter.id == self.config.me || has_fetched(voter)).count()
            >= voters.majority()
    }

    /// Handles `UpdateRaftVoter`, with which a voter reports its endpoints. Responds immediately,
    /// as Kafka does.
    pub fn update_voter(
        &mut self,
        now: Instant,
        token: Token,
        body: UpdateRaftVoterRequest,
        tail: Tail,
    ) {
        self.update_tail(now, tail);
        let error = match self.validate_update(&body) {
            Ok(voters) => {
                self.start_voter_change(voters, None);
                ErrorCode::NONE
            }
            Err(error) => error,
        };
        let body = self.update_voter_response(error);
        self.emit(Action::Reply { token, body });
        self.advance(now);
    }

    fn validate_update(&self, body: &UpdateRaftVoterRequest) -> Result<Voters, ErrorCode> {
        self.check_leader(body.cluster_id.as_deref(), body.current_leader_epoch)?;
        let (address, others) = self.split_listeners(listeners(
            body.listeners.iter().map(|it| (&it.name, &it.host, it.port)),
        ))?;
        let range = &body.k_raft_version_feature;
        // A quorum whose voters can change is always at kraft.version 1.
        if body.voter_id.0 < 0
            || body.voter_directory_id == Uuid::ZERO
            || !(0..=1).contains(&range.min_supported_version)
        {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if range.max_supported_version < 1 {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        self.check_no_pending_change()?;
        if !self.voters().contains((body.voter_id, body.voter_directory_id)) {
            return Err(ErrorCode::VOTER_NOT_FOUND);
        }
        Ok(self.voters().with_listeners(
            Voter { id: body.voter_id, directory: body.voter_directory_id, address },
            others,
        ))
    }

    /// Upgrades to `kraft.version` 1: writes the static voters to the log, with the directory ids
    /// of their latest fetches.
    pub fn upgrade_kraft_version(
        &mut self,
        now: Instant,
        validate_only: bool,
    ) -> Result<(), String> {
        if !self.voters().is_static() {
            return Ok(());
        }
        let leader = match &self.role {
            Role::Leader(leader)
                if leader.high_watermark.is_some()
                    && matches!(leader.change, VoterChange::None) =>
            {
                leader
            }
            Role::Leader(_)
            | Role::Unattached(_)
            | Role::Prospective(_)
            | Role::Candidate(_)
            | Role::Follower(_)
            | Role::Resigned(_) => {
                return Err("The leader of the quorum is changing. Try again.".to_owned());
            }
        };
        let with_directory = |voter: &Voter| {
            let fetched = leader
                .replicas
                .iter()
                .filter(|((id, directory), _)| *id == voter.id && *directory != Uuid::ZERO);
            let latest = fetched.max_by_key(|(_, progress)| progress.last_fetch.at);
            let recent = latest.filter(|(_, progress)| {
                now.since(progress.last_fetch.at) < self.config.fetch_timeout
            });
            let directory = if voter.id == self.config.me {
                Some(self.config.directory)
            } else {
                recent.map(|((_, id), _)| *id)
            };
            let directory = directory.ok_or_else(|| {
                format!("Voter {} is not running. Start all voters first.", voter.id)
            })?;
            Ok(Voter { directory, ..voter.clone() })
        };
        let voters =
            self.voters().iter().map(with_directory).collect::<Result<Voters, String>>()?;
        if !validate_only {
            self.start_voter_change(voters, None);
        }
        Ok(())
    }

    fn update_voter_response(&self, error_code: ErrorCode) -> Response {
        let current = self.leader_and_epoch();
        let current_leader =
            current.leader.map_or_else(CurrentLeader::default, |known| CurrentLeader {
                leader_id: known.id,
                leader_epoch: current.epoch,
                host: known.address.host,
                port: i32::from(known.address.port),
            });
        Response::UpdateRaftVoter(UpdateRaftVoterResponse {
            throttle_time_ms: 0,
            error_code,
            current_leader,
        })
    }

    fn check_leader(&self, cluster: Option<&str>, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        if !self.is_my_cluster(cluster) {
            return Err(ErrorCode::INCONSISTENT_CLUSTER_ID);
        }
        if epoch < self.election.epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        if epoch > self.election.epoch {
            return Err(ErrorCode::UNKNOWN_LEADER_EPOCH);
        }
        if self.is_leader() { Ok(()) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    /// Splits `listeners` into the address that this node connects to and the rest.
    fn split_listeners(&self, mut listeners: Listeners) -> Result<(Address, Listeners), ErrorCode> {
        let address = listeners.remove(&self.config.listener).ok_or(ErrorCode::INVALID_REQUEST)?;
        Ok((address, listeners))
    }

    /// Checks that a voter change may start now.
    fn check_no_pending_change(&self) -> Result<(), ErrorCode> {
        let Role::Leader(leader) = &self.role else {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        // Two concurrent changes could produce two disjoint majorities. So could a change that an
        // earlier leader left uncommitted, which is why a record of this epoch must be committed
        // first.
        let busy = !matches!(leader.change, VoterChange::None);
        let may_change =
            !busy && leader.high_watermark.is_some_and(|high| self.voters_offset() < high);
        if !required!(TwoChangesAtOnce, may_change) {
            probe!("a voter change is rejected while another is pending");
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        if self.voters().is_static() {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        Ok(())
    }

    fn start_voter_change(&mut self, voters: Voters, waiter: Option<Waiter>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.change = VoterChange::Appending(waiter);
        let epoch = self.election.epoch;
        self.emit(Action::AppendVoters { epoch, voters });
    }

    /// Called when a voters record has been appended.
    pub(super) fn change_appended(&mut self, now: Instant, at: Offset) {
        let Role::Leader(leader) = &mut self.role else { return };
        let VoterChange::Appending(waiter) = leader.change else { return };
        match waiter {
            Some(waiter) if waiter.operation == (Operation::Add { until_committed: false }) => {
                leader.change = VoterChange::None;
                self.respond_to_waiter(waiter, ErrorCode::NONE);
            }
            Some(waiter) => leader.change = VoterChange::Appended { at, waiter },
            None => leader.change = VoterChange::None,
        }
        self.poll_voter_change(now);
    }

    /// Responds to the waiting request if its change is committed or has timed out.
    pub(super) fn poll_voter_change(&mut self, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        match leader.change {
            VoterChange::Appended { at, waiter } if leader.high_watermark > Some(at) => {
                leader.change = VoterChange::None;
                self.respond_to_waiter(waiter, ErrorCode::NONE);
            }
            VoterChange::Appended { waiter, .. } if waiter.until <= now => {
                // The change may still be committed later, without a response. No other change
                // starts before that.
                probe!("a voter change timed out before its commit");
                leader.change = VoterChange::None;
                self.respond_to_waiter(waiter, ErrorCode::REQUEST_TIMED_OUT);
            }
            VoterChange::None | VoterChange::Appending(_) | VoterChange::Appended { .. } => {}
        }
    }

    /// Fails the waiting request when this node loses the leadership. The next leader determines
    /// the outcome of the change.
    pub(super) fn abort_voter_change(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let waiter = match std::mem::replace(&mut leader.change, VoterChange::None) {
            VoterChange::None => None,
            VoterChange::Appending(waiter) => waiter,
            VoterChange::Appended { waiter, .. } => Some(waiter),
        };
        if let Some(waiter) = waiter {
            probe!("a leader steps down during a voter change");
            self.respond_to_waiter(waiter, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }

    pub(super) fn change_deadline(&self) -> Option<Instant> {
        let Role::Leader(leader) = &self.role else { return None };
        match &leader.change {
            VoterChange::Appended { waiter, .. } => Some(waiter.until),
            VoterChange::None | VoterChange::Appending(_) => None,
        }
    }

    fn respond_to_waiter(&mut self, waiter: Waiter, error: ErrorCode) {
        self.emit(Action::Reply {
            token: waiter.token,
            body: change_response(waiter.operation, error),
        });
    }
}

fn change_response(operation: Operation, error_code: ErrorCode) -> Response {
    let error_message = (!error_code.is_none()).then(|| error_code.message().to_string());
    match operation {
        Operation::Add { .. } => Response::AddRaftVoter(AddRaftVoterResponse {
            throttle_time_ms: 0,
            error_code,
            error_message,
        }),
        Operation::Remove => Response::RemoveRaftVoter(RemoveRaftVoterResponse {
            throttle_time_ms: 0,
            error_code,
            error_message,
        }),
    }
}
