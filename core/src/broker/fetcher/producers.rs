//! Copies the leader's producer state to an empty log that starts above offset 0
//! (docs/reference/differences.md). Without it, the replica would as leader append the retry of a
//! batch that was written and deleted.
//!
//! Nothing on disk says whether an empty log without producers lacks any. So the follower asks
//! whenever it starts to follow with such a log.

use super::{Fetcher, ReplicaFetchers};
use crate::broker::context::{CallOutcome, Context};
use crate::broker::legacy;
use crate::broker::replica::ReplicaManager;
use klamm_log::log::producers::{COPIED_BYTES_MAX, Producers};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::PRODUCER_SNAPSHOTS;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionId};
use klamm_protocol::probe;
use klamm_protocol::wire::api::klamm::{
    FetchProducerStateRequest, FetchProducerStateResponse, ProducerState, ProducerStateQuery,
};

/// The partitions in one request, which keeps it within `wire::limits`.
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
        image: &Image,
        replicas: &ReplicaManager,
        leader: BrokerId,
    ) -> Option<FetchProducerStateRequest> {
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
        let query = |id: &PartitionId| {
            let follower = replicas.follower(*id)?;
            Some(ProducerStateQuery {
                topic_id: id.topic,
                partition_index: id.index,
                current_leader_epoch: follower.epoch,
                log_start_offset: follower.log.end(),
            })
        };
        let partitions: Vec<_> = requested.iter().filter_map(query).collect();
        (!partitions.is_empty())
            .then(|| FetchProducerStateRequest { partitions, ..Default::default() })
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
        let outcome = outcome.map(|response| legacy::upgrade_response(image, response));
        let response = if let Ok(Response::FetchProducerState(response)) = outcome {
            response
        } else {
            FetchProducerStateResponse::default()
        };
        for state in &response.partitions {
            let id = PartitionId { topic: state.topic_id, index: state.partition_index };
            if !unanswered.remove(&id) {
                continue;
            }
            match decode(state) {
                Ok(producers) => replicas.adopt_producers(cx, id, &producers),
                Err(ErrorCode::MESSAGE_TOO_LARGE) => cx.warn(format!(
                    "{}-{}: replicating without the producer state of deleted records: that of \
                     leader broker {leader} is too large to copy. If this replica becomes leader, \
                     a retry of a deleted batch can be written again",
                    replicas.get(id).map_or("", |partition| &partition.topic),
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

fn decode(state: &ProducerState) -> Result<Producers, ErrorCode> {
    if state.error_code != ErrorCode::NONE {
        return Err(state.error_code);
    }
    if state.snapshot.len() > COPIED_BYTES_MAX {
        return Err(ErrorCode::MESSAGE_TOO_LARGE);
    }
    state.snapshot.bytes().and_then(|bytes| Producers::decode(bytes).ok()).ok_or_else(|| {
        probe!("a fetched producer snapshot is corrupt");
        ErrorCode::CORRUPT_MESSAGE
    })
}
