//! ReadShareGroupState: a partition leader loads the state of share partitions.

pub use super::write_share_group_state::StateBatch;
use crate::error::ErrorCode;
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The leader epoch fences earlier leaders.
    ReadShareGroupStateRequest {
        group_id: String = ..,
        topics: Vec<ReadStateData> = ..,
    }

    ReadStateData {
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
    ReadShareGroupStateResponse {
        results: Vec<ReadStateResult> = ..,
    }

    ReadStateResult {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionResult> = ..,
    }

    PartitionResult {
        partition: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        state_epoch: i32 = ..,
        start_offset: Offset = ..,
        state_batches: Vec<StateBatch> = ..,
    }
}
