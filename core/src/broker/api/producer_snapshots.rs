//! `FetchProducerState`: a leader's producer state as of the offset at which a follower's log
//! starts (docs/reference/differences.md).

use crate::broker::replica::{ReplicaManager, check_leader_epoch};
use klamm_log::log::producers::{COPIED_BYTES_MAX, Producers};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::klamm::{
    FetchProducerStateRequest, FetchProducerStateResponse, ProducerState, ProducerStateQuery,
};

/// Once a request has read this many producers, its remaining partitions are left out of the
/// response.
const PRODUCERS_READ_MAX: usize = 10_000;

pub(crate) fn fetch(
    image: &Image,
    replicas: &ReplicaManager,
    body: &FetchProducerStateRequest,
) -> FetchProducerStateResponse {
    let max_bytes = usize::try_from(body.max_bytes).unwrap_or(0).min(COPIED_BYTES_MAX);
    let (mut partitions, mut read) = (Vec::new(), 0);
    for query in &body.partitions {
        let snapshot = producers(image, replicas, query).and_then(|producers| {
            read += producers.len();
            let bytes = producers.for_restart_at(query.log_start_offset).encode();
            if bytes.len() <= max_bytes { Ok(bytes) } else { Err(ErrorCode::MESSAGE_TOO_LARGE) }
        });
        let mut state = ProducerState {
            topic_id: query.topic_id,
            partition_index: query.partition_index,
            log_start_offset: query.log_start_offset,
            ..Default::default()
        };
        match snapshot {
            Ok(bytes) => state.snapshot = bytes.into(),
            Err(code) => state.error_code = code,
        }
        partitions.push(state);
        if read >= PRODUCERS_READ_MAX {
            break;
        }
    }
    FetchProducerStateResponse { partitions, ..Default::default() }
}

fn producers<'a>(
    image: &Image,
    replicas: &'a ReplicaManager,
    query: &ProducerStateQuery,
) -> Result<&'a Producers, ErrorCode> {
    let id = PartitionId { topic: query.topic_id, index: query.partition_index };
    let (_, leader) = replicas.hosted_leader(image, Some(id))?;
    check_leader_epoch(query.current_leader_epoch, leader.epoch)?;
    Ok(leader.log.producers())
}
