//! Operators of the metadata quorum (KIP-853). They describe the quorum, remove voters including
//! the leader, and add observers as voters. They also send invalid and concurrent requests. A voter
//! that has lost its disk is replaced by the same node with its new directory id.
//!
//! During the faults, a request may take effect long after it timed out, so the only check is that
//! Kafka could give the same response. Once the cluster is healed, a single operator continues, and
//! the voters must match its responses exactly.

use super::script::Client;
use super::{SharedState, pick};
use crate::plan::{CLUSTER, Plan, QuorumKnobs, controller_endpoint};
use crate::random::Random as _;
use klamm_explore::show;
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, PartitionData, ReplicaState, TopicData,
};
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// This long after the faults end, no earlier request can take effect: requests time out after ten
/// seconds, and messages held by a partition have arrived.
const QUIET: Duration = Duration::from_secs(14);
/// The pause between steps after that.
const STEP: Duration = Duration::from_millis(300);
const NO_DISK: Uuid = Uuid([0xee; 16]);

/// The voters and the leader.
type Quorum = (BTreeSet<Voter>, BrokerId);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Add(Voter, Defect),
    Remove(Voter, Defect),
}

/// A deliberate defect in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    None,
    UnknownDirectory,
    NoDirectory,
    UnknownListener,
    WrongCluster,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (api, voter, defect) = match self {
            Self::Add(voter, defect) => ("AddRaftVoter", voter, defect),
            Self::Remove(voter, defect) => ("RemoveRaftVoter", voter, defect),
        };
        let defect = match defect {
            Defect::None => "",
            Defect::UnknownDirectory => " with an unknown directory id",
            Defect::NoDirectory => " without a directory id",
            Defect::UnknownListener => " with an unknown listener name",
            Defect::WrongCluster => " with a wrong cluster id",
        };
        write!(f, "{api} for [{}]{defect}", show::voter(voter))
    }
}

impl Change {
    fn applied_to(self, mut voters: BTreeSet<Voter>) -> BTreeSet<Voter> {
        match self {
            Self::Add(voter, _) => voters.insert(voter),
            Self::Remove(voter, _) => voters.remove(&voter),
        };
        voters
    }

    /// The possible voter sets after this response, or without one.
    fn outcomes(self, before: BTreeSet<Voter>, code: Option<ErrorCode>) -> Vec<BTreeSet<Voter>> {
        let after = self.applied_to(before.clone());
        // After an error, it may still take effect, or did in an attempt whose response was lost.
        if code == Some(ErrorCode::NONE) { vec![after] } else { vec![before, after] }
    }

    /// Whether Kafka could return `code` in some state of the quorum.
    fn may_return(self, code: ErrorCode) -> bool {
        // Another change is in progress or still unchecked, or the leader has changed.
        let transient = [ErrorCode::REQUEST_TIMED_OUT, ErrorCode::NOT_LEADER_OR_FOLLOWER];
        let others: &[ErrorCode] = match self {
            Self::Add(_, Defect::None) => &[ErrorCode::NONE, ErrorCode::DUPLICATE_VOTER],
            Self::Add(_, Defect::UnknownDirectory) => &[ErrorCode::DUPLICATE_VOTER],
            Self::Remove(_, Defect::None) => &[ErrorCode::NONE, ErrorCode::VOTER_NOT_FOUND],
            Self::Remove(_, Defect::UnknownDirectory) => &[ErrorCode::VOTER_NOT_FOUND],
            Self::Add(_, Defect::NoDirectory | Defect::UnknownListener)
            | Self::Remove(_, Defect::NoDirectory | Defect::UnknownListener) => {
                &[ErrorCode::INVALID_REQUEST]
            }
            Self::Add(_, Defect::WrongCluster) | Self::Remove(_, Defect::WrongCluster) => {
                &[ErrorCode::INCONSISTENT_CLUSTER_ID]
            }
        };
        transient.contains(&code) || others.contains(&code)
    }
}

/// Operator 0 continues after the faults have ended.
pub(super) async fn run(mut client: Client, plan: Plan, knobs: QuorumKnobs, number: u32) {
    let mut operator = Operator {
        knobs,
        controllers: plan.voters().map(|node| BrokerId(node as i32)).collect(),
        shared: client.shared().clone(),
        rng: rng::stream(plan.seed, &format!("operator of voters {number}")),
    };
    operator.change_during_faults(&mut client).await;
    if number == 0 {
        let voters = operator.settle(&mut client).await;
        client.shared().borrow_mut().voters = Some(voters);
    }
}

struct Operator {
    knobs: QuorumKnobs,
    controllers: Vec<BrokerId>,
    shared: SharedState,
    rng: Rng,
}

impl Operator {
    async fn change_during_faults(&mut self, client: &mut Client) {
        let every = Duration::from_nanos(self.knobs.every);
        let mut seen: Option<Quorum> = None;
        client.delay_turn(every);
        loop {
            client.turn(every.mul_f64(self.rng.random_range(0.2..1.8))).await;
            if client.have_faults_ended() {
                return;
            }
            let change = seen.as_ref().and_then(|quorum| self.choose(quorum, client.now()));
            let (Some((voters, leader)), Some(change)) = (seen.take(), change) else {
                seen = self.describe(client).await;
                continue;
            };
            let mut code = self.send(client, change).await;
            if code == Some(ErrorCode::NONE) && self.rng.random_ratio(2, 3) {
                // Request the next change immediately. The last one may not be committed yet, if
                // the operator did not wait for that.
                seen = Some((change.applied_to(voters), leader));
                client.delay_turn(Duration::ZERO);
                continue;
            }
            while code.is_some() && self.rng.random_ratio(1, 6) && !client.have_faults_ended() {
                code = self.send(client, change).await;
            }
        }
    }

    /// Makes the last changes as the only operator, and returns the final voters.
    async fn settle(&mut self, client: &mut Client) -> BTreeSet<Voter> {
        client.wait_until(client.now().after(QUIET)).await;
        let mut possible = Vec::new();
        loop {
            client.turn(STEP).await;
            let Some((voters, _)) = self.describe(client).await else { continue };
            if !possible.is_empty() && !possible.contains(&voters) {
                client.violation(format!(
                    "the voters are {}, but the requested changes only allow {}",
                    show::voters(&voters),
                    show::list(possible.iter().map(show::voters))
                ));
                continue;
            }
            client.turn(STEP).await;
            let Some(change) = self.choose_after_faults(&voters) else { return voters };
            possible = change.outcomes(voters, self.send(client, change).await);
        }
    }

    // The choice of changes.

    fn choose(&mut self, (voters, leader): &Quorum, now: Instant) -> Option<Change> {
        if self.rng.random_ratio(1, 5) {
            return Some(self.choose_invalid(voters));
        }
        if let Some(stale_voter) = self.without_disk(voters) {
            return Some(Change::Remove(stale_voter, Defect::None));
        }
        let non_voters = self.non_voters(voters);
        let may_remove = voters.len() > self.knobs.min_voters
            && now.0 > self.knobs.wipes_until
            && self.all_replaced(voters);
        let removes = may_remove && (non_voters.is_empty() || self.rng.random_bool(0.5));
        if removes {
            let all: Vec<Voter> = voters.iter().copied().collect();
            let leader =
                all.iter().find(|it| it.0 == *leader).filter(|_| self.rng.random_ratio(1, 3));
            let voter = leader.copied().unwrap_or_else(|| pick(&mut self.rng, &all));
            Some(Change::Remove(voter, Defect::None))
        } else if non_voters.is_empty() {
            None
        } else {
            Some(Change::Add(pick(&mut self.rng, &non_voters), Defect::None))
        }
    }

    fn choose_invalid(&mut self, voters: &BTreeSet<Voter>) -> Change {
        let id = pick(&mut self.rng, &self.controllers);
        let current = self.current_identity(id);
        let voter = voters.iter().find(|voter| voter.0 == id).copied().unwrap_or(current);
        match self.rng.random_range(0..8) {
            0 => Change::Add((id, NO_DISK), Defect::UnknownDirectory),
            1 => Change::Add((id, Uuid::ZERO), Defect::NoDirectory),
            2 => Change::Add(current, Defect::UnknownListener),
            3 => Change::Add(current, Defect::WrongCluster),
            // It may be a voter already.
            4 => Change::Add(current, Defect::None),
            5 => Change::Remove((id, NO_DISK), Defect::UnknownDirectory),
            6 => Change::Remove((id, Uuid::ZERO), Defect::NoDirectory),
            _ => Change::Remove(voter, Defect::WrongCluster),
        }
    }

    fn choose_after_faults(&self, voters: &BTreeSet<Voter>) -> Option<Change> {
        if let Some(stale_voter) = self.without_disk(voters) {
            return Some(Change::Remove(stale_voter, Defect::None));
        }
        let next = *self.non_voters(voters).first()?;
        self.knobs.restores.then_some(Change::Add(next, Defect::None))
    }

    /// The node with its current directory id.
    fn current_identity(&self, id: BrokerId) -> Voter {
        (id, self.shared.borrow().disks.get(&id).copied().unwrap_or_default())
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
        let ids = self.controllers.iter().filter(|id| voters.iter().all(|voter| voter.0 != **id));
        ids.map(|id| self.current_identity(*id)).collect()
    }

    // Requests.

    /// Returns the error code of the response, if there is one.
    async fn send(&mut self, client: &mut Client, change: Change) -> Option<ErrorCode> {
        let (Change::Add(voter, defect) | Change::Remove(voter, defect)) = change;
        let (voter_id, voter_directory_id) = voter;
        let cluster = if defect == Defect::WrongCluster { "another" } else { CLUSTER };
        let cluster_id = Some(cluster.to_owned());
        let code = if let Change::Add(..) = change {
            let endpoint = controller_endpoint(voter_id.0 as u32);
            let name =
                if defect == Defect::UnknownListener { "OTHER".into() } else { endpoint.name };
            let request = AddRaftVoterRequest {
                cluster_id,
                timeout_ms: 5_000,
                voter_id,
                voter_directory_id,
                listeners: vec![Listener { name, host: endpoint.host, port: endpoint.port }],
                ack_when_committed: self.rng.random_ratio(2, 3),
            };
            client.call(request).await.ok()?.error_code
        } else {
            let request = RemoveRaftVoterRequest { cluster_id, voter_id, voter_directory_id };
            client.call(request).await.ok()?.error_code
        };
        if !change.may_return(code) {
            client.violation(format!("{change} returned the unexpected error {code}"));
        }
        Some(code)
    }

    async fn describe(&self, client: &mut Client) -> Option<Quorum> {
        let partitions = vec![PartitionData { partition_index: PartitionIndex(0) }];
        let topics = vec![TopicData { topic_name: "__cluster_metadata".to_owned(), partitions }];
        let response = client.call_with_version(2, DescribeQuorumRequest { topics }).await.ok()?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(partition) = partition.filter(|_| response.error_code.is_none()) else {
            client.violation(format!("DescribeQuorum returned no quorum: {}", response.error_code));
            return None;
        };
        let code = partition.error_code;
        if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            return None;
        }
        let identity = |it: &ReplicaState| (it.replica_id, it.replica_directory_id);
        let voters: Vec<Voter> = partition.current_voters.iter().map(identity).collect();
        let observers: Vec<Voter> = partition.observers.iter().map(identity).collect();
        if !code.is_none() || !self.is_valid(&voters, &observers) {
            let (voters, observers) = (show::voters(&voters), show::voters(&observers));
            client.violation(format!(
                "DescribeQuorum returned an invalid quorum: {code}, voters {voters}, observers \
                 {observers}"
            ));
            return None;
        }
        Some((voters.into_iter().collect(), partition.leader_id))
    }

    fn is_valid(&self, voters: &[Voter], observers: &[Voter]) -> bool {
        let ids: BTreeSet<BrokerId> = voters.iter().map(|voter| voter.0).collect();
        !voters.is_empty()
            && ids.len() == voters.len()
            && ids.iter().all(|id| self.controllers.contains(id))
            && voters.iter().all(|voter| voter.1 != Uuid::ZERO && voter.1 != NO_DISK)
            && observers.iter().all(|observer| !voters.contains(observer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: i32, disk: u8) -> Voter {
        (BrokerId(id), Uuid([disk; 16]))
    }

    #[test]
    fn a_voter_that_lost_its_disk_is_replaced_after_the_faults() {
        let knobs = QuorumKnobs {
            first: 3,
            min_voters: 2,
            every: 1,
            rival: false,
            wipes_until: 0,
            restores: true,
        };
        let shared = SharedState::default();
        shared.borrow_mut().disks = [voter(1, 1), voter(2, 2), voter(3, 3)].into();
        let controllers = (1..=3).map(BrokerId).collect();
        let operator = Operator { knobs, controllers, shared, rng: rng::stream(1, "test") };
        let mut voters: BTreeSet<Voter> = [voter(1, 1), voter(2, 9), voter(3, 3)].into();
        for step in
            [Change::Remove(voter(2, 9), Defect::None), Change::Add(voter(2, 2), Defect::None)]
        {
            assert_eq!(operator.choose_after_faults(&voters), Some(step));
            voters = step.applied_to(voters);
        }
        assert_eq!(operator.choose_after_faults(&voters), None);
    }

    #[test]
    fn a_change_without_a_response_may_have_taken_effect() {
        let before: BTreeSet<Voter> = [voter(1, 1), voter(2, 2)].into();
        let after: BTreeSet<Voter> = [voter(1, 1)].into();
        let remove = Change::Remove(voter(2, 2), Defect::None);
        assert_eq!(remove.outcomes(before.clone(), None), [before.clone(), after.clone()]);
        assert_eq!(remove.outcomes(before, Some(ErrorCode::NONE)), [after]);
    }

    #[test]
    fn an_error_that_kafka_would_not_return_is_unexpected() {
        assert!(Change::Add(voter(1, 1), Defect::None).may_return(ErrorCode::DUPLICATE_VOTER));
        let invalid = Change::Add((BrokerId(1), NO_DISK), Defect::UnknownDirectory);
        assert!(!invalid.may_return(ErrorCode::NONE));
    }
}
