//! ReadShareGroupStateSummary: the start offsets of share partitions.

use crate::error::ErrorCode;
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The partitions to read.
    ReadShareGroupStateSummaryRequest {
        group_id: String = ..,
        topics: Vec<ReadStateSummaryData> = ..,
    }

    ReadStateSummaryData {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition: PartitionIndex = ..,
        leader_epoch: LeaderEpoch = ..,
    }
}

message! {
    /// One result per partition.
    ReadShareGroupStateSummaryResponse {
        results: Vec<ReadStateSummaryResult> = ..,
    }

    ReadStateSummaryResult {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionResult> = ..,
    }

    PartitionResult {
        partition: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        state_epoch: i32 = ..,
        leader_epoch: LeaderEpoch = ..,
        start_offset: Offset = ..,
        delivery_complete_count: i32 = 1..; default -1,
    }
}
