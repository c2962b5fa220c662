//! ShareGroupHeartbeat: joins a share group, keeps its session alive, and leaves it (KIP-932).

pub use super::consumer_group_heartbeat::{Assignment, TopicPartitions};
use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// Member epoch 0 joins, and -1 leaves. Null fields are unchanged.
    ShareGroupHeartbeatRequest {
        group_id: String = ..,
        member_id: String = ..,
        member_epoch: i32 = ..,
        rack_id: Option<String> = ..,
        subscribed_topic_names: Option<Vec<String>> = ..,
    }
}

message! {
    /// The assignment is null if it is unchanged.
    ShareGroupHeartbeatResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        member_id: Option<String> = ..,
        member_epoch: i32 = ..,
        heartbeat_interval_ms: i32 = ..,
        assignment: Option<Assignment> = ..,
    }
}
