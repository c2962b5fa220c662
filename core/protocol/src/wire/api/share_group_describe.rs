//! ShareGroupDescribe: the members and assignments of share groups.

pub use super::consumer_group_describe::{Assignment, TopicPartitions};
use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// The groups to describe.
    ShareGroupDescribeRequest {
        group_ids: Vec<String> = ..,
        include_authorized_operations: bool = ..,
    }
}

message! {
    /// One result per group.
    ShareGroupDescribeResponse {
        throttle_time_ms: i32 = ..,
        groups: Vec<DescribedGroup> = ..,
    }

    DescribedGroup {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        group_id: String = ..,
        group_state: String = ..,
        group_epoch: i32 = ..,
        assignment_epoch: i32 = ..,
        assignor_name: String = ..,
        members: Vec<Member> = ..,
        authorized_operations: i32 = ..; default i32::MIN,
    }

    Member {
        member_id: String = ..,
        rack_id: Option<String> = ..,
        member_epoch: i32 = ..,
        client_id: String = ..,
        client_host: String = ..,
        subscribed_topic_names: Vec<String> = ..,
        assignment: Assignment = ..,
    }
}
