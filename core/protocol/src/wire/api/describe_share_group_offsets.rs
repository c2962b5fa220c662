//! DescribeShareGroupOffsets: the start offsets and lag of share groups.

use crate::error::ErrorCode;
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// Null topics mean all that a group has. `klamm_wants_counts` asks any broker for
    /// `klamm_counts`.
    DescribeShareGroupOffsetsRequest {
        groups: Vec<DescribeShareGroupOffsetsRequestGroup> = ..,
        klamm_wants_counts: bool = ..; tag 10000,
    }

    DescribeShareGroupOffsetsRequestGroup {
        group_id: String = ..,
        topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>> = ..; default Some(Vec::new()),
    }

    DescribeShareGroupOffsetsRequestTopic {
        topic_name: String = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

message! {
    /// One result per group.
    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32 = ..,
        groups: Vec<DescribeShareGroupOffsetsResponseGroup> = ..,
    }

    DescribeShareGroupOffsetsResponseGroup {
        group_id: String = ..,
        topics: Vec<DescribeShareGroupOffsetsResponseTopic> = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        klamm_counts: Vec<KlammCount> = ..; tag 10000,
    }

    /// A number of the group's records on this broker, as in `klamm_share_records_total`.
    KlammCount {
        outcome: String = ..,
        records: i64 = ..,
    }

    DescribeShareGroupOffsetsResponseTopic {
        topic_name: String = ..,
        topic_id: Uuid = ..,
        partitions: Vec<DescribeShareGroupOffsetsResponsePartition> = ..,
    }

    DescribeShareGroupOffsetsResponsePartition {
        partition_index: PartitionIndex = ..,
        start_offset: Offset = ..,
        leader_epoch: LeaderEpoch = ..,
        lag: i64 = 1..; default -1,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
