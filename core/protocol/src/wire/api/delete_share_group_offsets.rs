//! DeleteShareGroupOffsets: deletes the state that an empty share group has for some topics.

use crate::error::ErrorCode;
use crate::id::Uuid;
use crate::wire::macros::message;

message! {
    /// The topics whose state is deleted.
    DeleteShareGroupOffsetsRequest {
        group_id: String = ..,
        topics: Vec<DeleteShareGroupOffsetsRequestTopic> = ..,
    }

    DeleteShareGroupOffsetsRequestTopic {
        topic_name: String = ..,
    }
}

message! {
    /// One result per topic.
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        responses: Vec<DeleteShareGroupOffsetsResponseTopic> = ..,
    }

    DeleteShareGroupOffsetsResponseTopic {
        topic_name: String = ..,
        topic_id: Uuid = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
    }
}
