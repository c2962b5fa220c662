//! Heartbeat: keeps the session of a classic group's member alive.

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// The member and its generation.
    HeartbeatRequest {
        group_id: String = ..,
        generation_id: i32 = ..,
        member_id: String = ..,
        group_instance_id: Option<String> = 3..,
    }
}

message! {
    /// Whether to rejoin.
    HeartbeatResponse {
        throttle_time_ms: i32 = 1..,
        error_code: ErrorCode = ..,
    }
}
