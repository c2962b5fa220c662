//! Operators of the metadata quorum (KIP-853). They describe the quorum, remove voters including
//! the leader, and add observers as voters. They also send invalid and concurrent requests. A voter
//! that has lost its disk is replaced by the same node with its new directory id.
//!
//! During the faults, a request may take effect long after it timed out, so the only check is that
//! Kafka could give the same response. Once the cluster is healed, a single operator continues, and
//! the voters must match its responses exactly.

use super::SharedState;
use crate::plan::Plan;
use crate::plan::{CLUSTER, QuorumKnobs, controller_endpoint};
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_explore::show;
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, TopicData,
};
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// This long after the faults end, no earlier request can take effect: requests time out after ten
/// seconds, and messages held by a partition have arrived.
const QUIET: Duration = Duration::from_secs(14);
/// The pause between steps after that.
const STEP: Duration = Duration::from_millis(300);

/// An operator that changes the voters.
pub struct Voters {
    knobs: QuorumKnobs,
    /// Whether it is the one that continues after the cluster is healed.
    is_first: bool,
    controllers: Vec<u32>,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    /// The voters and the leader in the last DescribeQuorum response.
    seen: Option<(BTreeSet<Voter>, BrokerId)>,
    /// The value of `seen` before the last change request.
    before: Option<(BTreeSet<Voter>, BrokerId)>,
    in_flight: Option<InFlight>,
    /// A request to repeat immediately.
    retry: Option<InFlight>,
    /// From this time on, no other operator makes changes.
    only_operator_from: Option<Instant>,
    /// The possible voter sets after that time.
    possible: Option<SortedSet<BTreeSet<Voter>>>,
    is_done: bool,
}

/// A request to the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
enum InFlight {
    Describe,
    Add(Voter, Defect),
    Remove(Voter, Defect),
}

impl fmt::Display for InFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (api, voter, defect) = match self {
            Self::Describe => return f.write_str("DescribeQuorum"),
            Self::Add(voter, defect) => ("AddRaftVoter", voter, defect),
            Self::Remove(voter, defect) => ("RemoveRaftVoter", voter, defect),
        };
        let defect = match defect {
            Defect::None => "",
            Defect::Directory => " with an unknown directory id",
            Defect::NoDirectory => " without a directory id",
            Defect::NoListener => " with an unknown listener name",
            Defect::Cluster => " with a wrong cluster id",
        };
        write!(f, "{api} for [{}]{defect}", show::voter(voter))
    }
}

/// A deliberate defect in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    /// The request is valid.
    None,
    /// An unknown directory id.
    Directory,
    /// No directory id.
    NoDirectory,
    /// An unknown listener name.
    NoListener,
    /// A wrong cluster id.
    Cluster,
}

const NO_DISK: Uuid = Uuid([0xee; 16]);

impl Voters {
    /// Operator 0 continues after the cluster is healed.
    #[must_use]
    pub(crate) fn of_plan(
        plan: &Plan,
        knobs: QuorumKnobs,
        number: u32,
        shared: SharedState,
    ) -> Self {
        Self {
            knobs,
            is_first: number == 0,
            controllers: plan.voters().collect(),
            shared,
            rng: rng::stream(plan.seed, &format!("operator of voters {number}")),
            next: Instant(knobs.every),
            seen: None,
            before: None,
            in_flight: None,
            retry: None,
            only_operator_from: None,
            possible: None,
            is_done: false,
        }
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }

    /// The node with its current directory id.
    fn current_identity(&self, id: BrokerId) -> Voter {
        (id, self.shared.borrow().disks.get(&id).copied().unwrap_or_default())
    }

    // Requests.

    /// Chooses the next request during the faults.
    fn choose(&mut self, now: Now) -> InFlight {
        self.before = self.seen.take();
        let Some((voters, leader)) = self.before.clone() else { return InFlight::Describe };
        if self.rng.random_ratio(1, 5) {
            return self.choose_invalid(&voters);
        }
        if let Some(stale_voter) = self.without_disk(&voters) {
            return InFlight::Remove(stale_voter, Defect::None);
        }
        let non_voters = self.non_voters(&voters);
        let may_remove = voters.len() > self.knobs.min_voters
            && now.at.0 > self.knobs.wipes_until
            && self.all_replaced(&voters);
        if !non_voters.is_empty() {
            let removes = may_remove && self.rng.random_bool(0.5);
            if !removes {
                return InFlight::Add(
                    non_voters[self.rng.random_range(0..non_voters.len())],
                    Defect::None,
                );
            }
        }
        if !may_remove {
            return InFlight::Describe;
        }
        let all: Vec<Voter> = voters.into_iter().collect();
        let leader = all
            .iter()
            .find(|voter| voter.0 == leader)
            .filter(|_| self.rng.random_ratio(1, 3))
            .copied();
        InFlight::Remove(
            leader.unwrap_or_else(|| all[self.rng.random_range(0..all.len())]),
            Defect::None,
        )
    }

    fn choose_invalid(&mut self, voters: &BTreeSet<Voter>) -> InFlight {
        let id =
            BrokerId(self.controllers[self.rng.random_range(0..self.controllers.len())] as i32);
        let voter = voters
            .iter()
            .find(|voter| voter.0 == id)
            .copied()
            .unwrap_or_else(|| self.current_identity(id));
        match self.rng.random_range(0..8) {
            0 => InFlight::Add((id, NO_DISK), Defect::Directory),
            1 => InFlight::Add((id, Uuid::ZERO), Defect::NoDirectory),
            2 => InFlight::Add(self.current_identity(id), Defect::NoListener),
            3 => InFlight::Add(self.current_identity(id), Defect::Cluster),
            // It may be a voter already.
            4 => InFlight::Add(self.current_identity(id), Defect::None),
            5 => InFlight::Remove((id, NO_DISK), Defect::Directory),
            6 => InFlight::Remove((id, Uuid::ZERO), Defect::NoDirectory),
            _ => InFlight::Remove(voter, Defect::Cluster),
        }
    }

    /// A voter that has lost its disk.
    fn without_disk(&self, voters: &BTreeSet<Voter>) -> Option<Voter> {
        voters.iter().find(|voter| self.current_identity(voter.0) != **voter).copied()
    }

    /// Whether every node that lost a disk is a voter with its new one. Then the removal of the old
    /// one is committed, and no voter lacks its disk. A removal requested before that could take
    /// effect much later, and leave too few voters.
    fn all_replaced(&self, voters: &BTreeSet<Voter>) -> bool {
        self.shared.borrow().replaced.iter().all(|id| voters.contains(&self.current_identity(*id)))
    }

    /// The controllers that are not voters.
    fn non_voters(&self, voters: &BTreeSet<Voter>) -> Vec<Voter> {
        let ids = self.controllers.iter().map(|node| BrokerId(*node as i32));
        ids.filter(|id| voters.iter().all(|voter| voter.0 != *id))
            .map(|id| self.current_identity(id))
            .collect()
    }

    /// Chooses the next request after the cluster is healed, or `None` when finished.
    fn choose_after_faults(&mut self) -> Option<InFlight> {
        let Some((voters, _)) = self.seen.take() else { return Some(InFlight::Describe) };
        if let Some(stale_voter) = self.without_disk(&voters) {
            return Some(InFlight::Remove(stale_voter, Defect::None));
        }
        if let Some(&next) = self.non_voters(&voters).first()
            && self.knobs.restores
        {
            return Some(InFlight::Add(next, Defect::None));
        }
        self.is_done = true;
        self.shared.borrow_mut().voters = Some(voters);
        None
    }

    fn send(&mut self, now: Now, connection: &mut Connection, in_flight: InFlight) {
        let cluster = |defect: Defect| {
            Some(if defect == Defect::Cluster { "another" } else { CLUSTER }.to_owned())
        };
        match &in_flight {
            InFlight::Describe => {
                let partitions = vec![PartitionData { partition_index: PartitionIndex(0) }];
                let topics =
                    vec![TopicData { topic_name: "__cluster_metadata".to_owned(), partitions }];
                connection.send_request(
                    now,
                    2,
                    Request::DescribeQuorum(DescribeQuorumRequest { topics }),
                );
            }
            InFlight::Add((voter_id, voter_directory_id), defect) => {
                let endpoint = controller_endpoint(voter_id.0 as u32);
                let name =
                    if *defect == Defect::NoListener { "OTHER".to_owned() } else { endpoint.name };
                let listeners = vec![Listener { name, host: endpoint.host, port: endpoint.port }];
                let ack_when_committed = self.rng.random_ratio(2, 3);
                let request = AddRaftVoterRequest {
                    cluster_id: cluster(*defect),
                    timeout_ms: 5_000,
                    voter_id: *voter_id,
                    voter_directory_id: *voter_directory_id,
                    listeners,
                    ack_when_committed,
                };
                connection.send_request(now, 1, Request::AddRaftVoter(request));
            }
            InFlight::Remove((voter_id, voter_directory_id), defect) => {
                let request = RemoveRaftVoterRequest {
                    cluster_id: cluster(*defect),
                    voter_id: *voter_id,
                    voter_directory_id: *voter_directory_id,
                };
                connection.send_request(now, 0, Request::RemoveRaftVoter(request));
            }
        }
        self.in_flight = Some(in_flight);
    }

    // Responses.

    fn on_described(&mut self, response: &DescribeQuorumResponse) {
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(partition) = partition.filter(|_| response.error_code.is_none()) else {
            return self
                .violation(format!("DescribeQuorum returned no quorum: {}", response.error_code));
        };
        if partition.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            return;
        }
        let all: Vec<Voter> = partition
            .current_voters
            .iter()
            .map(|it| (it.replica_id, it.replica_directory_id))
            .collect();
        let ids: BTreeSet<BrokerId> = all.iter().map(|voter| voter.0).collect();
        let are_controllers = ids.iter().all(|id| self.controllers.contains(&(id.0 as u32)));
        let are_named = all.iter().all(|voter| voter.1 != Uuid::ZERO && voter.1 != NO_DISK);
        let is_both = partition
            .observers
            .iter()
            .any(|it| all.contains(&(it.replica_id, it.replica_directory_id)));
        if !partition.error_code.is_none()
            || all.is_empty()
            || ids.len() < all.len()
            || !are_controllers
            || !are_named
            || is_both
        {
            let observers: Vec<Voter> = partition
                .observers
                .iter()
                .map(|it| (it.replica_id, it.replica_directory_id))
                .collect();
            let (voters, observers) = (show::voters(&all), show::voters(&observers));
            return self.violation(format!(
                "DescribeQuorum returned an invalid quorum: {}, voters {voters}, observers \
                 {observers}",
                partition.error_code
            ));
        }
        let voters: BTreeSet<Voter> = all.into_iter().collect();
        if let Some(possible) =
            self.possible.as_ref().filter(|possible| !possible.contains(&voters))
        {
            return self.violation(format!(
                "the voters are {}, but the requested changes only allow {}",
                show::voters(&voters),
                show::list(possible.iter().map(show::voters))
            ));
        }
        if self.is_only_operator() {
            self.possible = Some([voters.clone()].into());
        }
        self.seen = Some((voters, partition.leader_id));
    }

    fn is_only_operator(&self) -> bool {
        self.only_operator_from.is_some()
    }

    /// Checks that Kafka could return `code` in some state of the quorum.
    fn check_response(&self, request: &InFlight, code: ErrorCode) {
        // Another change is in progress or still unchecked, or the leader has changed.
        let transient = [ErrorCode::REQUEST_TIMED_OUT, ErrorCode::NOT_LEADER_OR_FOLLOWER];
        let others: &[ErrorCode] = match request {
            InFlight::Describe => return,
            InFlight::Add(_, Defect::None) => &[ErrorCode::NONE, ErrorCode::DUPLICATE_VOTER],
            InFlight::Add(_, Defect::Directory) => &[ErrorCode::DUPLICATE_VOTER],
            InFlight::Remove(_, Defect::None) => &[ErrorCode::NONE, ErrorCode::VOTER_NOT_FOUND],
            InFlight::Remove(_, Defect::Directory) => &[ErrorCode::VOTER_NOT_FOUND],
            InFlight::Add(_, Defect::NoDirectory | Defect::NoListener)
            | InFlight::Remove(_, Defect::NoDirectory | Defect::NoListener) => {
                &[ErrorCode::INVALID_REQUEST]
            }
            InFlight::Add(_, Defect::Cluster) | InFlight::Remove(_, Defect::Cluster) => {
                &[ErrorCode::INCONSISTENT_CLUSTER_ID]
            }
        };
        if !transient.contains(&code) && !others.contains(&code) {
            self.violation(format!("{request} returned the unexpected error {code}"));
        }
    }

    /// Updates the possible voter sets, once no other operator changes them.
    fn update_possible(&mut self, in_flight: &InFlight, code: Option<ErrorCode>) {
        let Some(possible) = &mut self.possible else { return };
        let after: SortedSet<BTreeSet<Voter>> =
            possible.iter().map(|voters| applied(voters, in_flight)).collect();
        match code {
            Some(ErrorCode::NONE) => *possible = after,
            // It may still take effect, or did in an attempt whose response was lost.
            _ => possible.extend(after),
        }
    }
}

/// The voters after a change.
fn applied(voters: &BTreeSet<Voter>, in_flight: &InFlight) -> BTreeSet<Voter> {
    let mut voters = voters.clone();
    match in_flight {
        InFlight::Add(voter, _) => drop(voters.insert(*voter)),
        InFlight::Remove(voter, _) => drop(voters.remove(voter)),
        InFlight::Describe => {}
    }
    voters
}

impl Task for Voters {
    fn next(&self) -> Option<Instant> {
        let is_over =
            self.is_done || (!self.is_first && self.shared.borrow().healed_since.is_some());
        (!is_over).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        if self.shared.borrow().healed_since.is_some() {
            let only_operator_from = *self.only_operator_from.get_or_insert_with(|| {
                // Another operator may have changed the voters since they were described.
                self.seen = None;
                self.retry = None;
                now.at.after(QUIET)
            });
            self.next = only_operator_from.max(now.at.after(STEP));
            if now.at >= only_operator_from
                && let Some(in_flight) = self.choose_after_faults()
            {
                self.send(now, connection, in_flight);
            }
            return;
        }
        self.next = now
            .at
            .after(Duration::from_nanos(self.knobs.every).mul_f64(self.rng.random_range(0.2..1.8)));
        let in_flight = self.retry.take().unwrap_or_else(|| self.choose(now));
        self.send(now, connection, in_flight);
    }

    fn on_response(&mut self, now: Now, _: &mut Connection, response: &Response) {
        let Some(in_flight) = self.in_flight.take() else { return };
        let code = if let Response::DescribeQuorum(response) = response {
            return self.on_described(response);
        } else if let Response::AddRaftVoter(response) = response {
            response.error_code
        } else if let Response::RemoveRaftVoter(response) = response {
            response.error_code
        } else {
            return;
        };
        self.check_response(&in_flight, code);
        self.update_possible(&in_flight, Some(code));
        if self.is_only_operator() {
            return;
        }
        // Request the next change immediately. The last one may not be committed yet, if the
        // operator did not wait for that.
        if let Some((voters, leader)) = self.before.take()
            && code.is_none()
            && self.rng.random_ratio(2, 3)
        {
            self.seen = Some((applied(&voters, &in_flight), leader));
            self.next = now.at;
        } else if self.rng.random_ratio(1, 6) {
            self.retry = Some(in_flight);
            self.next = now.at;
        }
    }

    fn on_request_lost(&mut self) {
        if let Some(in_flight) = self.in_flight.take() {
            self.update_possible(&in_flight, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::WorkloadState;
    use std::cell::RefCell;
    use std::rc::Rc;

    fn operator() -> Voters {
        let plan = Plan::general(1).on(3);
        let knobs = QuorumKnobs {
            first: 3,
            min_voters: 2,
            every: 1,
            rival: false,
            wipes_until: 0,
            restores: true,
        };
        let shared: SharedState = Rc::new(RefCell::new(WorkloadState::default()));
        for id in 1..=3 {
            shared.borrow_mut().disks.insert(BrokerId(id), Uuid([id as u8; 16]));
        }
        Voters { controllers: vec![1, 2, 3], ..Voters::of_plan(&plan, knobs, 0, shared) }
    }

    fn voter(id: i32, disk: u8) -> Voter {
        (BrokerId(id), Uuid([disk; 16]))
    }

    #[test]
    fn a_voter_that_lost_its_disk_is_replaced_after_the_faults() {
        let mut operator = operator();
        let mut voters: BTreeSet<Voter> = [voter(1, 1), voter(2, 9), voter(3, 3)].into();
        for step in
            [InFlight::Remove(voter(2, 9), Defect::None), InFlight::Add(voter(2, 2), Defect::None)]
        {
            operator.seen = Some((voters.clone(), BrokerId(1)));
            assert_eq!(operator.choose_after_faults(), Some(step.clone()));
            voters = applied(&voters, &step);
        }
        operator.seen = Some((voters.clone(), BrokerId(1)));
        assert_eq!(
            (operator.choose_after_faults(), &operator.shared.borrow().voters),
            (None, &Some(voters))
        );
    }

    #[test]
    fn a_change_without_a_response_may_have_taken_effect() {
        let mut operator = operator();
        let before: BTreeSet<Voter> = [voter(1, 1), voter(2, 2)].into();
        let after: BTreeSet<Voter> = [voter(1, 1)].into();
        let remove = InFlight::Remove(voter(2, 2), Defect::None);
        operator.possible = Some([before.clone()].into());
        operator.update_possible(&remove, None);
        assert_eq!(operator.possible, Some([before, after.clone()].into()));
        operator.update_possible(&remove, Some(ErrorCode::NONE));
        assert_eq!(operator.possible, Some([after].into()));
    }

    #[test]
    fn an_error_that_kafka_would_not_return_is_a_violation() {
        let operator = operator();
        operator
            .check_response(&InFlight::Add(voter(1, 1), Defect::None), ErrorCode::DUPLICATE_VOTER);
        assert!(operator.shared.borrow().violations.is_empty());
        operator.check_response(
            &InFlight::Add((BrokerId(1), NO_DISK), Defect::Directory),
            ErrorCode::NONE,
        );
        assert_eq!(operator.shared.borrow().violations.len(), 1);
    }
}
