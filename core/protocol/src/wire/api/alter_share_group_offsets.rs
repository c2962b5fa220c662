//! AlterShareGroupOffsets: sets the start offsets of an empty share group.

use crate::error::ErrorCode;
use crate::id::{Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The new start offsets.
    AlterShareGroupOffsetsRequest {
        group_id: String = ..,
        topics: Vec<AlterShareGroupOffsetsRequestTopic> = ..,
    }

    AlterShareGroupOffsetsRequestTopic {
        topic_name: String = ..,
        partitions: Vec<AlterShareGroupOffsetsRequestPartition> = ..,
    }

    AlterShareGroupOffsetsRequestPartition {
        partition_index: PartitionIndex = ..,
        start_offset: Offset = ..,
    }
}

message! {
    /// One result per partition.
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        responses: Vec<AlterShareGroupOffsetsResponseTopic> = ..,
    }

    AlterShareGroupOffsetsResponseTopic {
        topic_name: String = ..,
        topic_id: Uuid = ..,
        partitions: Vec<AlterShareGroupOffsetsResponsePartition> = ..,
    }

    AlterShareGroupOffsetsResponsePartition {
        partition_index: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
