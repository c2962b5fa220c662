//! The request in which a broker reports the log ends of partitions without a leader (docs/adr/0019).
//!
//! It is a pre-vote for those partitions. Apache Kafka and older releases reject that with INVALID_REQUEST, and keep the connection.

use crate::controller::{Image, LogEnd};
use crate::partition::{METADATA_TOPIC, PartitionId};
use crate::wire::api::vote::{PartitionData, TopicData, VoteRequest};

/// The partitions in one request, which keeps it within the limits of a Vote.
const REPORTS_MAX: usize = 400;

/// Repaired logs have requests of their own, in which `VoterId` is set.
pub(super) fn encode(cluster: &str, image: &Image, reports: impl Iterator<Item = LogEnd>) -> Vec<VoteRequest> {
    let (repaired, others): (Vec<_>, Vec<_>) = reports.partition(|end| end.is_repaired);
    let repaired = repaired.chunks(REPORTS_MAX).map(|ends| VoteRequest { voter_id: ends[0].broker, ..request(cluster, image, ends) });
    others.chunks(REPORTS_MAX).map(|ends| request(cluster, image, ends)).chain(repaired).collect()
}

fn request(cluster: &str, image: &Image, reports: &[LogEnd]) -> VoteRequest {
    let partition = |end: &LogEnd| PartitionData {
        partition_index: end.partition.index,
        replica_epoch: end.leader_epoch,
        replica_id: end.broker,
        replica_directory_id: end.incarnation,
        voter_directory_id: end.partition.topic,
        last_offset_epoch: end.last_epoch,
        last_offset: end.offset,
        pre_vote: true,
    };
    let topic = |ends: &[LogEnd]| {
        let topic_name = image.topic_by_id(ends[0].partition.topic)?.name.to_string();
        Some(TopicData { topic_name, partitions: ends.iter().map(partition).collect() })
    };
    let topics = reports.chunk_by(|one, next| one.partition.topic == next.partition.topic).filter_map(topic).collect();
    VoteRequest { cluster_id: Some(cluster.to_owned()), topics, ..Default::default() }
}

/// Whether this Vote is a report. Any other goes to the metadata quorum.
pub(super) fn is_report(image: &Image, request: &VoteRequest) -> bool {
    let is_of = |topic: &TopicData, partition: &PartitionData| {
        partition.pre_vote && image.topic_by_id(partition.voter_directory_id).is_some_and(|known| *known.name == topic.topic_name)
    };
    request.topics.iter().all(|topic| topic.topic_name != METADATA_TOPIC)
        && request.topics.iter().any(|topic| topic.partitions.iter().any(|partition| is_of(topic, partition)))
}

pub(super) fn decode(request: &VoteRequest) -> Vec<LogEnd> {
    let report = |it: &PartitionData| LogEnd {
        partition: PartitionId { topic: it.voter_directory_id, index: it.partition_index },
        broker: it.replica_id,
        incarnation: it.replica_directory_id,
        leader_epoch: it.replica_epoch,
        last_epoch: it.last_offset_epoch,
        offset: it.last_offset,
        is_repaired: request.voter_id == it.replica_id,
    };
    request.topics.iter().flat_map(|topic| &topic.partitions).map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{Fixture, ME, T0};
    use crate::id::{BrokerId, LeaderEpoch, Offset, Uuid};

    #[test]
    fn only_the_repaired_logs_are_decoded_as_repaired() {
        let f = Fixture::hosting(&[ME], &[ME]);
        let report = |index| LogEnd {
            partition: PartitionId { index, ..T0 },
            broker: BrokerId(0),
            incarnation: Uuid::ZERO,
            leader_epoch: LeaderEpoch(1),
            last_epoch: LeaderEpoch(0),
            offset: Offset(5),
            is_repaired: index == 1,
        };
        let requests = encode("cluster", &f.image, (0..3).map(report));
        assert!(requests.iter().all(|request| is_report(&f.image, request)));
        let decoded: Vec<_> = requests.iter().flat_map(decode).map(|end| (end.partition.index, end.is_repaired)).collect();
        assert_eq!(decoded, [(0, false), (2, false), (1, true)]);
    }
}
