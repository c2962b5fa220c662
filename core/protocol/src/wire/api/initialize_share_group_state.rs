//! InitializeShareGroupState: a group coordinator creates or resets the state of share partitions.

use crate::error::ErrorCode;
use crate::id::{Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// A start offset of -1 leaves the choice to the partition leader.
    InitializeShareGroupStateRequest {
        group_id: String = ..,
        topics: Vec<InitializeStateData> = ..,
    }

    InitializeStateData {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition: PartitionIndex = ..,
        state_epoch: i32 = ..,
        start_offset: Offset = ..,
    }
}

message! {
    /// One result per partition.
    InitializeShareGroupStateResponse {
        results: Vec<InitializeStateResult> = ..,
    }

    InitializeStateResult {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionResult> = ..,
    }

    PartitionResult {
        partition: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
