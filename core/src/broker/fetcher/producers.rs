//! Copies the leader's producer state to an empty log that starts above offset 0
//! (docs/reference/differences.md). Without it, the replica would as leader append the retry of a
//! batch that was written and deleted.
//!
//! Nothing on disk says whether an empty log without producers lacks any. So the follower asks
//! whenever it starts to follow with such a log.

use super::{Fetcher, ReplicaFetchers};
use crate::broker::context::{CallOutcome, Context};
use crate::broker::replica::ReplicaManager;
use klamm_log::log::producers::{COPIED_BYTES_MAX, Producers};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::PRODUCER_SNAPSHOTS;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::probe;
use klamm_protocol::wire::api::fetch_snapshot::{
    FetchSnapshotRequest, FetchSnapshotResponse, PartitionSnapshot, PartitionSnapshotResult,
    SnapshotId, TopicSnapshot,
};

/// The partitions in one request. With the longest topic names, it stays within the limits of
/// `wire::limits`.
const PARTITIONS_MAX: usize = 400;

/// The partitions of one leader that wait for its producer state. They are not fetched meanwhile,
/// so they cannot join the ISR.
#[derive(Clone, Debug, Default)]
pub(super) struct MissingProducers {
    all: SortedSet<PartitionId>,
    /// Those in the request in flight.
    requested: SortedSet<PartitionId>,
}

impl MissingProducers {
    pub(super) fn insert(&mut self, id: PartitionId) {
        self.all.insert(id);
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.all.contains(&id)
    }

    pub(super) fn is_requested(&self) -> bool {
        !self.requested.is_empty()
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.all.remove(&id);
        self.requested.remove(&id);
    }
}

impl Fetcher {
    /// The next request, if a partition needs one. If the leader would not understand it, all
    /// partitions are fetched without their producers.
    pub(super) fn producers_request(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &ReplicaManager,
        leader: BrokerId,
    ) -> Option<FetchSnapshotRequest> {
        let MissingProducers { all, requested } = &mut self.missing_producers;
        if !all.is_empty()
            && !image.brokers().get(&leader)?.features.contains_key(PRODUCER_SNAPSHOTS.0)
        {
            all.clear();
        }
        *requested = all
            .iter()
            .filter(|id| !self.delayed.contains(*id))
            .take(PARTITIONS_MAX)
            .copied()
            .collect();
        let topic = |id: &PartitionId| {
            let (name, follower) = (replicas.get(*id)?.topic.to_string(), replicas.follower(*id)?);
            let snapshot_id = SnapshotId { end_offset: follower.log.end(), epoch: LeaderEpoch(-1) };
            let partition = PartitionSnapshot {
                partition: id.index,
                current_leader_epoch: follower.epoch,
                snapshot_id,
                ..Default::default()
            };
            Some(TopicSnapshot { name, partitions: vec![partition] })
        };
        let topics: Vec<_> = requested.iter().filter_map(topic).collect();
        (!topics.is_empty()).then(|| FetchSnapshotRequest {
            replica_id: cx.me(),
            topics,
            ..Default::default()
        })
    }
}

impl ReplicaFetchers {
    pub(super) fn on_producers(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        leader: BrokerId,
        outcome: CallOutcome,
    ) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else { return };
        let mut unanswered = std::mem::take(&mut fetcher.missing_producers.requested);
        let response = if let Ok(Response::FetchSnapshot(response)) = outcome {
            response
        } else {
            FetchSnapshotResponse::default()
        };
        for (name, result) in response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|result| (&topic.name, result)))
        {
            let Some(id) =
                replicas.resolve(image, name, result.index).filter(|id| unanswered.remove(id))
            else {
                continue;
            };
            match decode(result) {
                Ok(producers) => replicas.adopt_producers(cx, id, &producers),
                Err(ErrorCode::MESSAGE_TOO_LARGE) => cx.warn(format!(
                    "{name}-{}: replicating without the producer state of deleted records: that \
                     of leader broker {leader} is too large to copy. If this replica becomes \
                     leader, a retry of a deleted batch can be written again",
                    id.index
                )),
                Err(code) => {
                    self.on_partition_error(cx, replicas, leader, id, code);
                    continue;
                }
            }
            self.fetchers
                .get_mut(&leader)
                .expect("only events remove a fetcher")
                .missing_producers
                .remove(id);
        }
        for id in unanswered {
            match response.error_code {
                ErrorCode::NONE => self.delay_partition(cx, leader, id),
                code => self.on_partition_error(cx, replicas, leader, id, code),
            }
        }
        self.ready.insert(leader);
    }
}

fn decode(result: &PartitionSnapshotResult) -> Result<Producers, ErrorCode> {
    if result.error_code != ErrorCode::NONE {
        return Err(result.error_code);
    }
    if result.unaligned_records.len() > COPIED_BYTES_MAX {
        return Err(ErrorCode::MESSAGE_TOO_LARGE);
    }
    result.unaligned_records.bytes().and_then(|bytes| Producers::decode(bytes).ok()).ok_or_else(
        || {
            probe!("a fetched producer snapshot is corrupt");
            ErrorCode::CORRUPT_MESSAGE
        },
    )
}
