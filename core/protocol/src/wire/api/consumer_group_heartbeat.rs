//! ConsumerGroupHeartbeat: joins a consumer group, keeps the session alive, and leaves the group
//! (KIP-848).

use crate::error::ErrorCode;
use crate::id::{PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The changes since the last heartbeat. Member epoch 0 joins, −1 leaves, and −2 leaves
    /// temporarily as a static member.
    ConsumerGroupHeartbeatRequest {
        group_id: String = ..,
        member_id: String = ..,
        member_epoch: i32 = ..,
        instance_id: Option<String> = ..,
        rack_id: Option<String> = ..,
        rebalance_timeout_ms: i32 = ..; default -1,
        subscribed_topic_names: Option<Vec<String>> = ..,
        subscribed_topic_regex: Option<String> = 1..,
        server_assignor: Option<String> = ..,
        topic_partitions: Option<Vec<TopicPartitions>> = ..,
    }

    TopicPartitions {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

message! {
    /// The assignment, if it changed.
    ConsumerGroupHeartbeatResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        member_id: Option<String> = ..,
        member_epoch: i32 = ..,
        heartbeat_interval_ms: i32 = ..,
        assignment: Option<Assignment> = ..,
    }

    Assignment {
        topic_partitions: Vec<TopicPartitions> = ..,
    }
}
