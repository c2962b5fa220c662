//! ShareAcknowledge: acknowledges records without acquiring more.

pub use super::share_fetch::{AcknowledgementBatch, LeaderIdAndEpoch, NodeEndpoint};
use crate::error::ErrorCode;
use crate::id::{PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// Session epoch -1 closes the share session.
    ShareAcknowledgeRequest {
        group_id: Option<String> = ..,
        member_id: Option<String> = ..; default Some(String::new()),
        share_session_epoch: i32 = ..,
        is_renew_ack: bool = 2..,
        topics: Vec<AcknowledgeTopic> = ..,
    }

    AcknowledgeTopic {
        topic_id: Uuid = ..,
        partitions: Vec<AcknowledgePartition> = ..,
    }

    AcknowledgePartition {
        partition_index: PartitionIndex = ..,
        acknowledgement_batches: Vec<AcknowledgementBatch> = ..,
    }
}

message! {
    /// One result per partition.
    ShareAcknowledgeResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        acquisition_lock_timeout_ms: i32 = 2..,
        responses: Vec<ShareAcknowledgeTopicResponse> = ..,
        node_endpoints: Vec<NodeEndpoint> = ..,
    }

    ShareAcknowledgeTopicResponse {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition_index: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        current_leader: LeaderIdAndEpoch = ..,
    }
}
