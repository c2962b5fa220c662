//! `DescribeQuorum`: each replica's progress, as seen by the leader.

use super::leader::{Leader, Progress};
use super::responses::TOPIC;
use super::role::Role;
use super::{Quorum, Replica, Tail, Voter};
use crate::quorum::io::Action;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, PartitionResult, ReplicaState,
    TopicResult,
};

impl Quorum {
    /// Handles `DescribeQuorum`.
    pub fn describe(&mut self, now: Now, token: Token, body: DescribeQuorumRequest, tail: Tail) {
        self.update_tail(now.at, tail);
        let body = Response::DescribeQuorum(self.describe_response(now, &body));
        self.emit(Action::Reply { token, body });
        self.advance(now.at);
    }

    /// Each voter's lag in records, as known to the leader. Empty on other nodes. A voter that has
    /// never fetched lags by the whole log.
    #[must_use]
    pub fn voter_lags(&self) -> Vec<(BrokerId, u64)> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let end = |voter: &Voter| {
            if voter.is(self.me()) {
                self.tail.end
            } else {
                leader.progress(voter).map_or(Offset::ZERO, |progress| progress.end)
            }
        };
        let lag = |voter: &Voter| u64::try_from(self.tail.end.since(end(voter))).unwrap_or(0);
        self.voters().iter().map(|voter| (voter.id, lag(voter))).collect()
    }

    /// Whether a voter has fetched within the fetch timeout. `None` except on the leader.
    pub fn is_fetching(&self, id: BrokerId, now: klamm_protocol::time::Instant) -> Option<bool> {
        let Role::Leader(leader) = &self.role else { return None };
        let progress = self.voters().get(id).and_then(|voter| leader.progress(voter));
        Some(
            progress.is_some_and(|progress| {
                now.since(progress.last_fetch.at) < self.config.fetch_timeout
            }),
        )
    }

    fn describe_response(&self, now: Now, body: &DescribeQuorumRequest) -> DescribeQuorumResponse {
        let partition = super::responses::single_partition(
            &body.topics,
            |topic| &topic.topic_name,
            |topic| &topic.partitions,
            |it| it.partition_index,
        );
        if partition.is_none() {
            return unknown_partitions(body);
        }
        let Role::Leader(leader) = &self.role else {
            return with_partition(failed(PartitionIndex(0), ErrorCode::NOT_LEADER_OR_FOLLOWER));
        };
        let mut response = with_partition(self.describe_partition(leader, now));
        response.nodes = self.voters().iter().map(|voter| self.node(voter)).collect();
        response
    }

    fn describe_partition(&self, leader: &Leader, now: Now) -> PartitionResult {
        let state = |(replica_id, replica_directory_id): Replica, progress: Option<&Progress>| {
            let (last_fetch_timestamp, last_caught_up_timestamp) = progress
                .map_or((Timestamp::NONE, Timestamp::NONE), |progress| progress.timestamps());
            let log_end_offset = progress.map_or(Offset::UNKNOWN, |progress| progress.end);
            ReplicaState {
                replica_id,
                replica_directory_id,
                log_end_offset,
                last_fetch_timestamp,
                last_caught_up_timestamp,
            }
        };
        let mine = ReplicaState {
            replica_id: self.config.me,
            replica_directory_id: self.config.directory,
            log_end_offset: self.tail.end,
            last_fetch_timestamp: now.wall,
            last_caught_up_timestamp: now.wall,
        };
        let voter = |voter: &Voter| {
            let state = if voter.is(self.me()) {
                mine.clone()
            } else {
                state(voter.replica(), leader.progress(voter))
            };
            // Zero for a static voter.
            ReplicaState { replica_directory_id: voter.directory, ..state }
        };
        let observers =
            leader.replicas.iter().filter(|(replica, _)| !self.voters().contains(**replica));
        let removed = (!self.is_voter()).then(|| mine.clone());
        PartitionResult {
            partition_index: PartitionIndex(0),
            error_code: ErrorCode::NONE,
            error_message: Some(String::new()),
            leader_id: self.config.me,
            leader_epoch: self.election.epoch,
            high_watermark: leader.high_watermark.unwrap_or(Offset::UNKNOWN),
            current_voters: self.voters().iter().map(voter).collect(),
            observers: observers
                .map(|(replica, progress)| state(*replica, Some(progress)))
                .chain(removed)
                .collect(),
        }
    }

    fn node(&self, voter: &Voter) -> Node {
        let endpoints = self.voters().endpoints(voter, &self.config.listener).into_iter();
        Node {
            node_id: voter.id,
            listeners: endpoints
                .map(|it| Listener { name: it.name, host: it.host, port: it.port })
                .collect(),
        }
    }
}

fn failed(partition_index: PartitionIndex, error_code: ErrorCode) -> PartitionResult {
    PartitionResult {
        partition_index,
        error_code,
        error_message: Some(error_code.message().into()),
        ..Default::default()
    }
}

fn with_partition(partition: PartitionResult) -> DescribeQuorumResponse {
    let topic = TopicResult { topic_name: TOPIC.into(), partitions: vec![partition] };
    DescribeQuorumResponse {
        error_code: ErrorCode::NONE,
        error_message: Some(String::new()),
        topics: vec![topic],
        nodes: Vec::new(),
    }
}

/// The response to a request that is not for exactly the metadata partition: every partition is
/// unknown.
fn unknown_partitions(body: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    let topics = body.topics.iter().map(|topic| TopicResult {
        topic_name: topic.topic_name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| failed(partition.partition_index, unknown))
            .collect(),
    });
    DescribeQuorumResponse {
        error_code: ErrorCode::NONE,
        error_message: Some(String::new()),
        topics: topics.collect(),
        nodes: Vec::new(),
    }
}
