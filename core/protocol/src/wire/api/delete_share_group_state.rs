//! DeleteShareGroupState: a group coordinator deletes the state of share partitions.

use crate::error::ErrorCode;
use crate::id::{PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The partitions to delete.
    DeleteShareGroupStateRequest {
        group_id: String = ..,
        topics: Vec<DeleteStateData> = ..,
    }

    DeleteStateData {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition: PartitionIndex = ..,
    }
}

message! {
    /// One result per partition.
    DeleteShareGroupStateResponse {
        results: Vec<DeleteStateResult> = ..,
    }

    DeleteStateResult {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionResult> = ..,
    }

    PartitionResult {
        partition: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
