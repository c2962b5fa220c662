//! Builds the quorum's responses, which always cover a single topic and partition.

use super::role::KnownLeader;
use super::trust::Trust;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::wire::api::{begin_quorum_epoch as begin, end_quorum_epoch as end, vote};

/// The metadata log's topic.
pub(super) const TOPIC: &str = "__cluster_metadata";

/// The current epoch and leader, which every response includes.
#[derive(Clone, Debug)]
pub(super) struct LeaderAndEpoch {
    pub(super) epoch: LeaderEpoch,
    pub(super) leader: Option<KnownLeader>,
}

impl LeaderAndEpoch {
    fn id(&self) -> BrokerId {
        self.leader.as_ref().map_or(BrokerId(-1), |leader| leader.id)
    }
}

/// The single partition of a request for the metadata log. `None` if the request names anything
/// else.
pub(super) fn single_partition<'a, T, P>(
    topics: &'a [T],
    name: impl Fn(&T) -> &str,
    partitions: impl Fn(&'a T) -> &'a [P],
    index: impl Fn(&P) -> PartitionIndex,
) -> Option<&'a P> {
    let [topic] = topics else { return None };
    let [partition] = partitions(topic) else { return None };
    (name(topic) == TOPIC && index(partition) == PartitionIndex(0)).then_some(partition)
}

pub(super) fn vote(
    current: &LeaderAndEpoch,
    error: ErrorCode,
    granted: bool,
    trust: Trust,
) -> Response {
    let partition = vote::PartitionResult {
        partition_index: PartitionIndex(0),
        error_code: error,
        leader_id: current.id(),
        leader_epoch: current.epoch,
        vote_granted: granted,
        klamm_trust: trust as i8,
    };
    let endpoint = |known: &KnownLeader| vote::NodeEndpoint {
        node_id: known.id,
        host: known.address.host.clone(),
        port: known.address.port,
    };
    Response::Vote(vote::VoteResponse {
        error_code: ErrorCode::NONE,
        topics: vec![vote::TopicResult { topic_name: TOPIC.into(), partitions: vec![partition] }],
        node_endpoints: current.leader.iter().map(endpoint).collect(),
    })
}

pub(super) fn vote_error(error: ErrorCode) -> Response {
    Response::Vote(vote::VoteResponse { error_code: error, ..Default::default() })
}

pub(super) fn begin(current: &LeaderAndEpoch, error: ErrorCode) -> Response {
    let partition = begin::PartitionResult {
        partition_index: PartitionIndex(0),
        error_code: error,
        leader_id: current.id(),
        leader_epoch: current.epoch,
    };
    let endpoint = |known: &KnownLeader| begin::NodeEndpoint {
        node_id: known.id,
        host: known.address.host.clone(),
        port: known.address.port,
    };
    Response::BeginQuorumEpoch(begin::BeginQuorumEpochResponse {
        error_code: ErrorCode::NONE,
        topics: vec![begin::TopicResult { topic_name: TOPIC.into(), partitions: vec![partition] }],
        node_endpoints: current.leader.iter().map(endpoint).collect(),
    })
}

pub(super) fn begin_error(error: ErrorCode) -> Response {
    Response::BeginQuorumEpoch(begin::BeginQuorumEpochResponse {
        error_code: error,
        ..Default::default()
    })
}

pub(super) fn end(current: &LeaderAndEpoch, error: ErrorCode) -> Response {
    let partition = end::PartitionResult {
        partition_index: PartitionIndex(0),
        error_code: error,
        leader_id: current.id(),
        leader_epoch: current.epoch,
    };
    let endpoint = |known: &KnownLeader| end::NodeEndpoint {
        node_id: known.id,
        host: known.address.host.clone(),
        port: known.address.port,
    };
    Response::EndQuorumEpoch(end::EndQuorumEpochResponse {
        error_code: ErrorCode::NONE,
        topics: vec![end::TopicResult { topic_name: TOPIC.into(), partitions: vec![partition] }],
        node_endpoints: current.leader.iter().map(endpoint).collect(),
    })
}

pub(super) fn end_error(error: ErrorCode) -> Response {
    Response::EndQuorumEpoch(end::EndQuorumEpochResponse {
        error_code: error,
        ..Default::default()
    })
}
