//! The request in which a broker reports the log ends of partitions without a leader
//! (docs/internals/adr/0019), or in conflict with it (docs/internals/adr/0027).
//!
//! It is a pre-vote for those partitions. Apache Kafka and older releases reject that with
//! INVALID_REQUEST, and keep the connection. A log with a defect has a second entry without
//! `PreVote`. Its offset is `min_end` of a repaired log, and -1 for a corrupt one.

use klamm_log::partition::METADATA_TOPIC;
use klamm_metadata::controller::{Conflict, Image, LogDefect, LogEnd};
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::vote::{PartitionData, TopicData, VoteRequest};

/// The partitions in one request, which keeps it within the limits of a Vote.
pub(super) const REPORTS_MAX: usize = 200;

pub(super) fn encode(cluster: &str, image: &Image, reports: &[LogEnd]) -> VoteRequest {
    let partition = |end: &LogEnd| PartitionData {
        partition_index: end.partition.index,
        replica_epoch: end.leader_epoch,
        replica_id: end.broker,
        replica_directory_id: end.incarnation,
        voter_directory_id: end.partition.topic,
        last_offset_epoch: end.last_epoch,
        last_offset: end.offset,
        pre_vote: true,
        klamm_conflict: end.conflict.map_or(0, |conflict| conflict as i8),
    };
    let entries = |end: &LogEnd| {
        let offset = end.defect.map(|defect| match defect {
            LogDefect::Corrupt => Offset::UNKNOWN,
            LogDefect::Repaired { min_end } => min_end,
        });
        [partition(end)].into_iter().chain(offset.map(|last_offset| PartitionData {
            last_offset,
            pre_vote: false,
            ..partition(end)
        }))
    };
    let topic = |ends: &[LogEnd]| {
        let topic_name = image.topic_by_id(ends[0].partition.topic)?.name.to_string();
        Some(TopicData { topic_name, partitions: ends.iter().flat_map(entries).collect() })
    };
    let topics = reports
        .chunk_by(|one, next| one.partition.topic == next.partition.topic)
        .filter_map(topic)
        .collect();
    VoteRequest { cluster_id: Some(cluster.to_owned()), topics, ..Default::default() }
}

/// Whether this Vote is a report. Any other goes to the metadata quorum.
pub(super) fn is_report(image: &Image, request: &VoteRequest) -> bool {
    let is_of = |topic: &TopicData, partition: &PartitionData| {
        partition.pre_vote
            && image
                .topic_by_id(partition.voter_directory_id)
                .is_some_and(|known| *known.name == topic.topic_name)
    };
    request.topics.iter().all(|topic| topic.topic_name != METADATA_TOPIC)
        && request
            .topics
            .iter()
            .any(|topic| topic.partitions.iter().any(|partition| is_of(topic, partition)))
}

pub(super) fn decode(request: &VoteRequest) -> Vec<LogEnd> {
    let defect = |it: &PartitionData| match it.last_offset {
        Offset::UNKNOWN => LogDefect::Corrupt,
        min_end => LogDefect::Repaired { min_end },
    };
    let report = |it: &PartitionData, second: Option<&PartitionData>| LogEnd {
        partition: PartitionId { topic: it.voter_directory_id, index: it.partition_index },
        broker: it.replica_id,
        incarnation: it.replica_directory_id,
        leader_epoch: it.replica_epoch,
        last_epoch: it.last_offset_epoch,
        offset: it.last_offset,
        defect: second.map(defect),
        conflict: [Conflict::LeaderIsBehind, Conflict::Forked]
            .into_iter()
            .find(|conflict| *conflict as i8 == it.klamm_conflict),
    };
    let logs =
        request.topics.iter().flat_map(|topic| topic.partitions.chunk_by(|_, next| !next.pre_vote));
    logs.map(|entries| report(&entries[0], entries.get(1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{Fixture, ME, T0};
    use klamm_protocol::id::{LeaderEpoch, PartitionIndex, Uuid};

    #[test]
    fn each_log_keeps_its_end_and_its_defect() {
        let f = Fixture::hosting(&[ME], &[ME]);
        let report = |(index, defect)| LogEnd {
            partition: PartitionId { index: PartitionIndex(index), ..T0 },
            broker: ME,
            incarnation: Uuid::ZERO,
            leader_epoch: LeaderEpoch(1),
            last_epoch: LeaderEpoch(0),
            offset: Offset(5),
            defect,
            conflict: None,
        };
        let defects =
            [Some(LogDefect::Repaired { min_end: Offset(3) }), None, Some(LogDefect::Corrupt)];
        let request =
            encode("cluster", &f.image, &(0..).zip(defects).map(report).collect::<Vec<_>>());
        assert!(is_report(&f.image, &request));
        assert_eq!(
            decode(&request).iter().map(|end| (end.offset, end.defect)).collect::<Vec<_>>(),
            defects.map(|it| (Offset(5), it))
        );
    }
}
