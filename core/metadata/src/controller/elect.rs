//! Plans ElectLeaders, for preferred and unclean elections. Source: Kafka's
//! `ReplicationControlManager.electLeaders`.

use super::change::{Election, Target};
use super::draft::Draft;
use super::log_ends::LogEnds;
use super::plan::{ApiError, Plan, Planner, outcome};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};

impl Planner<'_> {
    /// Plans the elections that are possible. The response to a request for all partitions omits
    /// those that need no election. An unclean election chooses the longest of the reported logs.
    pub fn elect_leaders(
        &mut self,
        request: &ElectLeadersRequest,
        ends: &LogEnds,
    ) -> Plan<ElectLeadersResponse> {
        let election = match request.election_type {
            0 => Election::Preferred,
            1 => Election::Unclean,
            other => {
                return Plan { records: Vec::new(), response: unknown_election(other, request) };
            }
        };
        let mut draft = Draft::new(self);
        let mut results = Vec::new();
        match &request.topic_partitions {
            Some(requested) => {
                for topic in requested {
                    let mut outcomes = Vec::new();
                    for index in &topic.partitions {
                        outcomes.push((
                            *index,
                            elect(&mut draft, ends, &topic.topic, *index, election),
                        ));
                    }
                    results.push(result(&topic.topic, outcomes));
                }
            }
            None => {
                for topic in self.image.topics() {
                    let mut outcomes = Vec::new();
                    for index in topic.partitions.keys() {
                        match elect(&mut draft, ends, &topic.name, *index, election) {
                            Err(error) if error.code == ErrorCode::ELECTION_NOT_NEEDED => {}
                            outcome => outcomes.push((*index, outcome)),
                        }
                    }
                    results.push(result(&topic.name, outcomes));
                }
            }
        }
        let response =
            ElectLeadersResponse { replica_election_results: results, ..Default::default() };
        Plan { records: draft.finish(), response }
    }
}

fn elect(
    draft: &mut Draft<'_>,
    ends: &LogEnds,
    topic: &str,
    index: PartitionIndex,
    election: Election,
) -> Result<(), ApiError> {
    let unknown =
        |message: String| Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
    let Some(found) = draft.image().topic(topic) else {
        return unknown(format!("No such topic as {topic}"));
    };
    let id = PartitionId { topic: found.id, index };
    let Some(partition) = draft.partition(id) else {
        return unknown(format!("No such partition as {topic}-{index}"));
    };
    let preferred = partition.replicas.first().copied();
    let leader = partition.leader;
    let (is_needed, error) = match election {
        Election::Preferred => (
            leader != preferred,
            ApiError::without_message(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE),
        ),
        Election::Online | Election::Another | Election::Unclean => {
            (leader.is_none(), ApiError::without_message(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE))
        }
    };
    if let Some(leader) = leader
        && election == Election::Unclean
        && ends.has_fork(draft.image(), id)
    {
        draft.force_leader(id, leader);
        return Ok(());
    }
    if !is_needed {
        return Err(ApiError::new(
            ErrorCode::ELECTION_NOT_NEEDED,
            "Leader election not needed for topic partition.",
        ));
    }
    let target = Target { election, ..Target::of(partition) };
    if election != Election::Unclean || ends.force_longest(draft, id).is_none() {
        draft.change(id, target);
    }
    let elected = draft.partition(id).and_then(|partition| partition.leader);
    let is_done = match election {
        Election::Preferred => elected == preferred,
        Election::Online | Election::Another | Election::Unclean => elected.is_some(),
    };
    if is_done { Ok(()) } else { Err(error) }
}

fn unknown_election(kind: i8, request: &ElectLeadersRequest) -> ElectLeadersResponse {
    let invalid =
        || Err(ApiError::new(ErrorCode::INVALID_REQUEST, format!("Unknown election type {kind}")));
    let topics = request.topic_partitions.iter().flatten();
    let results = topics
        .map(|t| result(&t.topic, t.partitions.iter().map(|index| (*index, invalid())).collect()));
    ElectLeadersResponse {
        error_code: ErrorCode::INVALID_REQUEST,
        replica_election_results: results.collect(),
        ..Default::default()
    }
}

fn result(
    topic: &str,
    outcomes: Vec<(PartitionIndex, Result<(), ApiError>)>,
) -> ReplicaElectionResult {
    let partition = |(partition_id, elected)| {
        let (error_code, error_message) = outcome(elected);
        PartitionResult { partition_id, error_code, error_message }
    };
    ReplicaElectionResult {
        topic: topic.to_owned(),
        partition_result: outcomes.into_iter().map(partition).collect(),
    }
}
