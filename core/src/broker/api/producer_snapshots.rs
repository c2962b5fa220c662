//! `FetchSnapshot` on a broker listener: a leader's producer state as of the offset at which a
//! follower's log starts (docs/reference/differences.md).

use crate::broker::replica::{ReplicaManager, check_leader_epoch};
use klamm_log::log::producers::{COPIED_BYTES_MAX, Producers};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::fetch_snapshot::{
    FetchSnapshotRequest, FetchSnapshotResponse, PartitionSnapshot, PartitionSnapshotResult,
    TopicSnapshotResult,
};

/// Once a request has read this many producers, its remaining partitions are left out of the
/// response.
const PRODUCERS_READ_MAX: usize = 10_000;

pub(crate) fn fetch(
    image: &Image,
    replicas: &ReplicaManager,
    body: &FetchSnapshotRequest,
) -> FetchSnapshotResponse {
    let max_bytes = usize::try_from(body.max_bytes).unwrap_or(0).min(COPIED_BYTES_MAX);
    let (mut topics, mut read) = (Vec::new(), 0);
    for (name, request) in body
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|request| (&topic.name, request)))
    {
        let snapshot = producers(image, replicas, name, request).and_then(|producers| {
            read += producers.len();
            let bytes = producers.for_restart_at(request.snapshot_id.end_offset).encode();
            if bytes.len() <= max_bytes { Ok(bytes) } else { Err(ErrorCode::MESSAGE_TOO_LARGE) }
        });
        let mut result = PartitionSnapshotResult {
            index: request.partition,
            snapshot_id: request.snapshot_id.clone(),
            ..Default::default()
        };
        match snapshot {
            Ok(bytes) => {
                (result.size, result.unaligned_records) =
                    (i64::try_from(bytes.len()).expect("within the limit"), bytes.into())
            }
            Err(code) => result.error_code = code,
        }
        topics.push(TopicSnapshotResult { name: name.clone(), partitions: vec![result] });
        if read >= PRODUCERS_READ_MAX {
            break;
        }
    }
    FetchSnapshotResponse { topics, ..Default::default() }
}

fn producers<'a>(
    image: &Image,
    replicas: &'a ReplicaManager,
    topic: &str,
    request: &PartitionSnapshot,
) -> Result<&'a Producers, ErrorCode> {
    let (_, leader) =
        replicas.hosted_leader(image, replicas.resolve(image, topic, request.partition))?;
    check_leader_epoch(request.current_leader_epoch, leader.epoch)?;
    if request.position == 0 {
        Ok(leader.log.producers())
    } else {
        Err(ErrorCode::POSITION_OUT_OF_RANGE)
    }
}
