//! `DescribeCompaction`: how far a leader or follower has compacted its log
//! (docs/internals/adr/0007).

use crate::broker::replica::ReplicaManager;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::klamm::{DescribeCompactionRequest, DescribeCompactionResponse};

pub(crate) fn describe(
    replicas: &ReplicaManager,
    body: &DescribeCompactionRequest,
) -> DescribeCompactionResponse {
    let mut response = DescribeCompactionResponse::default();
    match replicas.log(PartitionId { topic: body.topic_id, index: body.partition_index }) {
        Some(log) => response.cleaned_offset = log.cleaned(),
        None => response.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
    response
}
