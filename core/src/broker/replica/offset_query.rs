//! The `ListOffsets` requests that a replica sends to another one.

use super::ReplicaManager;
use crate::broker::context::{CallOutcome, Context};
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

/// Which end of the leader's log is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogBound {
    Start,
    End,
}

impl ReplicaManager {
    /// Asks for one bound of each partition, valid only in the given leader epoch.
    pub(crate) fn list_offsets_request(
        &self,
        cx: &Context,
        partitions: &[(PartitionId, LeaderEpoch)],
        bound: LogBound,
    ) -> ListOffsetsRequest {
        let timestamp = match bound {
            LogBound::Start => Timestamp(-2),
            LogBound::End => Timestamp(-1),
        };
        let mut topics: SortedMap<String, Vec<ListOffsetsPartition>> = SortedMap::new();
        for (id, epoch) in partitions {
            let Some(partition) = self.get(*id) else { continue };
            let query = ListOffsetsPartition {
                partition_index: id.index,
                current_leader_epoch: *epoch,
                timestamp,
            };
            topics.entry(partition.topic.to_string()).or_default().push(query);
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
            .collect();
        ListOffsetsRequest { replica_id: cx.me(), topics, ..Default::default() }
    }

    /// The offsets in the response. Partitions with an error are left out.
    pub(crate) fn listed_offsets(&self, outcome: &CallOutcome) -> SortedMap<PartitionId, Offset> {
        let Ok(Response::ListOffsets(response)) = outcome else { return SortedMap::new() };
        let topics = response
            .topics
            .iter()
            .filter_map(|topic| Some((self.table.topic_id(&topic.name)?, &topic.partitions)));
        let partitions = topics.flat_map(|(topic, partitions)| {
            partitions.iter().map(move |partition| (topic, partition))
        });
        let listed =
            partitions.filter(|(_, p)| p.error_code == ErrorCode::NONE && p.offset >= Offset::ZERO);
        listed
            .map(|(topic, p)| (PartitionId { topic, index: p.partition_index }, p.offset))
            .collect()
    }
}
