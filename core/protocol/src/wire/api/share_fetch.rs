//! ShareFetch: acknowledges records, and acquires more.

use crate::error::ErrorCode;
use crate::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::Records;
use crate::wire::macros::message;

message! {
    /// Session epoch 0 opens a share session, and -1 closes it.
    ShareFetchRequest {
        group_id: Option<String> = ..,
        member_id: Option<String> = ..; default Some(String::new()),
        share_session_epoch: i32 = ..,
        max_wait_ms: i32 = ..,
        min_bytes: i32 = ..,
        max_bytes: i32 = ..; default i32::MAX,
        max_records: i32 = ..,
        batch_size: i32 = ..,
        share_acquire_mode: i8 = 2..,
        is_renew_ack: bool = 2..,
        topics: Vec<FetchTopic> = ..,
        forgotten_topics_data: Vec<ForgottenTopic> = ..,
    }

    FetchTopic {
        topic_id: Uuid = ..,
        partitions: Vec<FetchPartition> = ..,
    }

    FetchPartition {
        partition_index: PartitionIndex = ..,
        acknowledgement_batches: Vec<AcknowledgementBatch> = ..,
    }

    AcknowledgementBatch {
        first_offset: Offset = ..,
        last_offset: Offset = ..,
        acknowledge_types: Vec<i8> = ..,
    }

    ForgottenTopic {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

message! {
    /// Only the acquired records of the returned batches are for the member.
    ShareFetchResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        acquisition_lock_timeout_ms: i32 = ..,
        responses: Vec<ShareFetchableTopicResponse> = ..,
        node_endpoints: Vec<NodeEndpoint> = ..,
    }

    ShareFetchableTopicResponse {
        topic_id: Uuid = ..,
        partitions: Vec<PartitionData> = ..,
    }

    PartitionData {
        partition_index: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        acknowledge_error_code: ErrorCode = ..,
        acknowledge_error_message: Option<String> = ..,
        current_leader: LeaderIdAndEpoch = ..,
        records: Option<Records> = ..; default Some(Records::default()),
        acquired_records: Vec<AcquiredRecords> = ..,
    }

    LeaderIdAndEpoch {
        leader_id: BrokerId = ..,
        leader_epoch: LeaderEpoch = ..,
    }

    AcquiredRecords {
        first_offset: Offset = ..,
        last_offset: Offset = ..,
        delivery_count: i16 = ..,
    }

    NodeEndpoint {
        node_id: BrokerId = ..,
        host: String = ..,
        port: i32 = ..,
        rack: Option<String> = ..,
    }
}
