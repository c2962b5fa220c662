//! WriteShareGroupState: a partition leader stores the state of share partitions.

use crate::error::ErrorCode;
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The batches are merged into the stored ones.
    WriteShareGroupStateRequest {
        group_id: String = ..,
        topics: Vec<WriteStateData> = ..,
    }

    WriteStateData {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition: PartitionIndex = ..,
        state_epoch: i32 = ..,
        leader_epoch: LeaderEpoch = ..,
        start_offset: Offset = ..,
        delivery_complete_count: i32 = 1..; default -1,
        state_batches: Vec<StateBatch> = ..,
    }

    StateBatch {
        first_offset: Offset = ..,
        last_offset: Offset = ..,
        delivery_state: i8 = ..,
        delivery_count: i16 = ..,
    }
}

message! {
    /// One result per partition.
    WriteShareGroupStateResponse {
        results: Vec<WriteStateResult> = ..,
    }

    WriteStateResult {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionResult> = ..,
    }

    PartitionResult {
        partition: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
