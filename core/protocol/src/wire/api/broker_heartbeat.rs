//! BrokerHeartbeat: keeps a broker's session alive (KIP-631).

use crate::error::ErrorCode;
use crate::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::macros::message;

message! {
    /// The broker's metadata offset, and the state that it requests.
    BrokerHeartbeatRequest {
        broker_id: BrokerId = ..,
        broker_epoch: i64 = ..; default -1,
        current_metadata_offset: Offset = ..,
        want_fence: bool = ..,
        want_shut_down: bool = ..,
        offline_log_dirs: Vec<Uuid> = 1..; tag 0,
        cordoned_log_dirs: Option<Vec<Uuid>> = 2..; tag 1,
        klamm_handovers: Vec<KlammHandover> = ..; tag 10030,
        klamm_generation_token: i64 = ..; tag 10031,
        klamm_tiered_starts: Vec<KlammStartRequest> = ..; tag 10032,
    }

    /// A leader asks the controller to record a log start offset.
    KlammStartRequest {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        start: KlammTieredStart = ..,
    }

    /// The log start offset of a tiered partition. It holds for the topic's folder with this
    /// number, and for records up to this leader epoch.
    KlammTieredStart {
        folder: i64 = ..,
        offset: Offset = ..,
        leader_epoch: LeaderEpoch = ..,
        has_manifest: bool = ..,
    }

    /// A leadership that the controller is about to move. In a heartbeat: its possible successors
    /// have all acknowledged records.
    KlammHandover {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        leader_epoch: LeaderEpoch = ..,
    }
}

message! {
    /// Whether it is fenced, caught up, or may stop.
    BrokerHeartbeatResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        is_caught_up: bool = ..,
        is_fenced: bool = ..; default true,
        should_shut_down: bool = ..,
    }
}
