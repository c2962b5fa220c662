//! The request in which a broker reports the health of its log directories, and its response
//! (docs/internals/adr/0020).
//!
//! It is a pre-vote for a topic name that cannot exist. Apache Kafka and older releases reject that
//! with INVALID_REQUEST, and keep the connection.

use klamm_metadata::controller::{DirCondition, DirReport, HealthReport, Image};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::wire::api::vote::{
    PartitionData, PartitionResult, TopicData, TopicResult, VoteRequest, VoteResponse,
};
use std::time::Duration;

/// Also the topic in a `DescribeLogDirs` request that asks for the condition of each directory. The
/// response has it as the index of a partition.
#[doc(hidden)]
pub const HEALTH_TOPIC: &str = "klamm:log-dir-health";

/// The index of an entry whose last offset is the id of an unreachable broker.
const UNREACHABLE: i32 = -1;

/// The current leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentLeader {
    pub(crate) leader: Option<BrokerId>,
    pub(crate) epoch: LeaderEpoch,
}

/// The first entry describes the broker, and each further one a directory or an unreachable broker.
pub(super) fn encode(cluster: &str, report: &HealthReport) -> VoteRequest {
    let entry = |index: i32, replica_directory_id, last_offset| PartitionData {
        partition_index: PartitionIndex(index),
        replica_id: report.broker,
        replica_directory_id,
        last_offset,
        pre_vote: true,
        ..Default::default()
    };
    let dirs = report.dirs.iter().map(|(id, dir)| {
        entry(
            dir.condition as i32,
            *id,
            Offset(dir.wait.as_millis().try_into().unwrap_or(i64::MAX)),
        )
    });
    let unreachable = report
        .unreachable
        .iter()
        .map(|id| entry(UNREACHABLE, Uuid::default(), Offset(id.0.into())));
    let partitions = [entry(report.wants_leaders.into(), report.incarnation, Offset::ZERO)]
        .into_iter()
        .chain(dirs)
        .chain(unreachable)
        .collect();
    VoteRequest {
        cluster_id: Some(cluster.to_owned()),
        topics: vec![TopicData { topic_name: HEALTH_TOPIC.to_owned(), partitions }],
        ..Default::default()
    }
}

/// `None` for any other Vote.
pub(super) fn decode(request: &VoteRequest) -> Option<HealthReport> {
    let (first, dirs) = request
        .topics
        .first()
        .filter(|topic| topic.topic_name == HEALTH_TOPIC)?
        .partitions
        .split_first()?;
    let dir = |entry: &PartitionData| {
        let condition = *DirCondition::ALL.get(usize::try_from(entry.partition_index.0).ok()?)?;
        Some((
            entry.replica_directory_id,
            DirReport {
                condition,
                wait: Duration::from_millis(entry.last_offset.0.try_into().ok()?),
            },
        ))
    };
    let broker = first.replica_id;
    let incarnation = first.replica_directory_id;
    let wants_leaders = first.partition_index.0 == 1;
    let ids = dirs
        .iter()
        .filter(|entry| entry.partition_index.0 == UNREACHABLE)
        .filter_map(|entry| entry.last_offset.0.try_into().ok());
    let unreachable = ids.map(BrokerId).filter(|id| *id != broker).collect();
    Some(HealthReport {
        broker,
        incarnation,
        dirs: dirs.iter().filter_map(dir).collect(),
        unreachable,
        wants_leaders,
    })
}

/// Lists the leaders of all partitions that are assigned to `broker`. Topics are named by their
/// ids.
pub(super) fn encode_leaders(image: &Image, broker: BrokerId) -> VoteResponse {
    let partition = |id: &PartitionId| {
        let (state, partition_index) = (image.partition(*id)?, id.index);
        Some(PartitionResult {
            partition_index,
            leader_id: state.leader.unwrap_or(BrokerId(-1)),
            leader_epoch: state.leader_epoch,
            ..Default::default()
        })
    };
    let topic = |ids: &[PartitionId]| TopicResult {
        topic_name: ids[0].topic.to_string(),
        partitions: ids.iter().filter_map(partition).collect(),
    };
    let assigned: Vec<PartitionId> = image.assigned(broker).collect();
    VoteResponse {
        topics: assigned.chunk_by(|one, next| one.topic == next.topic).map(topic).collect(),
        ..Default::default()
    }
}

pub(super) fn decode_leaders(
    response: &VoteResponse,
) -> impl Iterator<Item = (PartitionId, CurrentLeader)> {
    response
        .topics
        .iter()
        .filter_map(|topic| Some((Uuid::parse(&topic.topic_name)?, &topic.partitions)))
        .flat_map(|(topic, partitions)| {
            partitions.iter().map(move |it| {
                (
                    PartitionId { topic, index: it.partition_index },
                    CurrentLeader {
                        leader: (it.leader_id.0 >= 0).then_some(it.leader_id),
                        epoch: it.leader_epoch,
                    },
                )
            })
        })
}
