//! Actions on logs.

use super::{Action, actions, by_topic, fetch, produce};
use crate::client::{Client, Outcome, To};
use crate::model::TopicPartition;
use crate::model::log::Log;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::delete_records::*;
use klamm_protocol::wire::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::wire::api::list_offsets::*;
use klamm_protocol::wire::api::offset_for_leader_epoch::*;

pub(super) const ACTIONS: &[Action] = actions![
    8 Produce produce::plain,
    4 Produce produce::idempotent,
    1 Produce produce::invalid,
    6 Fetch fetch::without_session,
    6 Fetch fetch::in_session,
    1 Fetch fetch::long_poll,
    6 ListOffsets list_offsets,
    1 OffsetForLeaderEpoch epoch_ends,
    2 DeleteRecords delete_records,
    2 DescribeProducers describe_producers,
];

impl Client<'_> {
    /// Draws a few different partitions, and a broker that usually leads the first.
    pub(super) fn partitions(&self) -> (To, Vec<TopicPartition>) {
        let mut partitions = Vec::new();
        for _ in 0..self.draw.pick(&[1, 2, 5]) {
            partitions.extend(Some(self.partition()).filter(|it| !partitions.contains(it)));
        }
        (self.usually(produce::leader(&partitions[0])), partitions)
    }

    /// A partition's log, which is empty if the partition does not exist.
    pub(super) fn log(&self, (topic, index): &TopicPartition) -> Log {
        self.model().partition(topic, *index).map(|it| it.log.clone()).unwrap_or_default()
    }

    /// Draws an offset that is usually within the log.
    pub(super) fn log_offset(&self, log: &Log) -> Offset {
        let within =
            self.draw.pick(&[log.start(), Offset(self.draw.range(log.start().0..=log.end().0))]);
        self.draw.mostly(
            within,
            &[log.start().plus(-1), log.end().plus(1), log.end(), log.last_stable(), Offset(-2)],
        )
    }

    /// Draws any leader epoch up to the next one, or none.
    pub(super) fn any_leader_epoch(&self, (topic, index): &TopicPartition) -> LeaderEpoch {
        LeaderEpoch(self.draw.range(
            -1..=self.model().partition(topic, *index).map_or(0, |it| it.leader_epoch.0 + 1).into(),
        ) as i32)
    }

    /// Draws the leader epoch that the client believes to be current.
    pub(super) fn current_leader_epoch(&self, partition: &TopicPartition) -> LeaderEpoch {
        let current = self
            .model()
            .partition(&partition.0, partition.1)
            .map(|it| it.leader_epoch)
            .unwrap_or_default();
        self.draw.mostly(
            self.draw.pick(&[current, LeaderEpoch(-1)]),
            &[self.any_leader_epoch(partition)],
        )
    }
}

async fn list_offsets(client: &mut Client<'_>) -> Outcome {
    let ((to, mut partitions), draw) = (client.partitions(), &client.draw);
    partitions.extend(draw.chance(3).then(|| partitions[0].clone()));
    let wanted = |it: TopicPartition| {
        let log = client.log(&it);
        let recorded = draw
            .any(log.entries_from(Offset::ZERO).iter().flat_map(|it| it.records()))
            .map_or(0, |it| it.timestamp.0);
        let timestamp = Timestamp(draw.mostly(
            draw.pick(&[recorded, recorded, recorded + 1, 0, -1, -2, -3]),
            &[-4, -5, -6, -7, i64::MAX],
        ));
        (
            it.0.clone(),
            ListOffsetsPartition {
                partition_index: it.1,
                current_leader_epoch: client.current_leader_epoch(&it),
                timestamp,
            },
        )
    };
    let topics = by_topic(partitions.into_iter().map(wanted), |name, partitions| {
        ListOffsetsTopic { name, partitions }
    });
    let request = ListOffsetsRequest {
        replica_id: BrokerId(-1),
        isolation_level: draw.pick(&[0, 1]),
        topics,
        timeout_ms: 15_000,
    };
    client.send(to, request).await.map(drop)
}

async fn epoch_ends(client: &mut Client<'_>) -> Outcome {
    let (to, partitions) = client.partitions();
    let wanted = |it: TopicPartition| {
        let current_leader_epoch = client.current_leader_epoch(&it);
        let leader_epoch = client.any_leader_epoch(&it);
        (it.0, OffsetForLeaderPartition { partition: it.1, current_leader_epoch, leader_epoch })
    };
    let topics = by_topic(partitions.into_iter().map(wanted), |topic, partitions| {
        OffsetForLeaderTopic { topic, partitions }
    });
    client
        .send(to, OffsetForLeaderEpochRequest { replica_id: BrokerId(-1), topics })
        .await
        .map(drop)
}

async fn delete_records(client: &mut Client<'_>) -> Outcome {
    let (to, partitions) = client.partitions();
    let wanted = |it: TopicPartition| {
        let log = client.log(&it);
        let mut offset = client.log_offset(&log).max(client.log_offset(&log));
        offset = client.draw.mostly(offset, &[Offset(-1), Offset(-2), Offset::ZERO]);
        // A copy of a log that starts within a transaction knows less about it than the original,
        // so no start offset splits one.
        for span in log.transactions().iter().rev() {
            let start = if offset == Offset(-1) { log.end() } else { offset };
            if span.first < start && start <= span.end.map_or(log.end(), |(marker, _)| marker) {
                offset = span.first;
            }
        }
        (it.0, DeleteRecordsPartition { partition_index: it.1, offset })
    };
    let topics = by_topic(partitions.into_iter().map(wanted), |name, partitions| {
        DeleteRecordsTopic { name, partitions }
    });
    client.send(to, DeleteRecordsRequest { topics, timeout_ms: 15_000 }).await.map(drop)
}

async fn describe_producers(client: &mut Client<'_>) -> Outcome {
    let (to, partitions) = client.partitions();
    let topics =
        by_topic(partitions, |name, partition_indexes| TopicRequest { name, partition_indexes });
    client.send(to, DescribeProducersRequest { topics }).await.map(drop)
}
