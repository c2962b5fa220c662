//! klamm's own requests between nodes (docs/internals/adr/0038). `ApiVersions` does not list them:
//! a node announces them in its registration.

use crate::error::ErrorCode;
use crate::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::wire::frame::Records;
use crate::wire::macros::message;

message! {
    /// A broker reports its impaired log directories and unreachable leaders to the active
    /// controller (docs/internals/adr/0020).
    ReportHealthRequest {
        broker_id: BrokerId = ..,
        incarnation_id: Uuid = ..,
        dirs: Vec<DirHealth> = ..,
        unreachable_brokers: Vec<BrokerId> = ..,
        wants_leaders: bool = ..,
    }

    /// `condition` is 0 for healthy, 1 on probation, 2 full, 3 slow and 4 stalled.
    DirHealth {
        directory_id: Uuid = ..,
        condition: i8 = ..,
        wait_ms: i64 = ..,
    }

    /// With `wants_leaders`, it lists all partitions that are assigned to the broker.
    ReportHealthResponse {
        error_code: ErrorCode = ..,
        leaders: Vec<PartitionLeader> = ..,
    }

    /// `leader_id` is -1 if there is no leader.
    PartitionLeader {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        leader_id: BrokerId = ..,
        leader_epoch: LeaderEpoch = ..,
    }
}

message! {
    /// A broker reports to the active controller where its logs end, for partitions without a
    /// leader (docs/internals/adr/0019) or in conflict with it (docs/internals/adr/0027).
    ReportLogEndsRequest {
        broker_id: BrokerId = ..,
        incarnation_id: Uuid = ..,
        logs: Vec<ReportedLog> = ..,
    }

    /// `end_offset` is -1 if the log is offline. `min_end_offset` is set for a repaired log: one
    /// that ends before it is not preferred.
    ReportedLog {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        leader_epoch: LeaderEpoch = ..,
        last_epoch: LeaderEpoch = ..,
        end_offset: Offset = ..,
        defect: i8 = ..,
        min_end_offset: Offset = ..; default Offset::UNKNOWN,
        conflict: i8 = ..,
    }

    /// The outcome of an election arrives in the metadata.
    ReportLogEndsResponse {
        error_code: ErrorCode = ..,
    }
}

impl ReportedLog {
    /// No `defect`, or no `conflict`.
    pub const NONE: i8 = 0;
    /// A `defect`: some records are corrupt.
    pub const CORRUPT: i8 = 1;
    /// A `defect`: `klamm repair` has dropped some records.
    pub const REPAIRED: i8 = 2;
    /// A `conflict`: the leader's log ends before committed records.
    pub const LEADER_IS_BEHIND: i8 = 1;
    /// A `conflict`: the leader has other records in place of committed ones.
    pub const FORKED: i8 = 2;
}

message! {
    /// A replica asks any other how far it has compacted a partition (docs/internals/adr/0007).
    DescribeCompactionRequest {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
    }

    /// The offset up to which the log is compacted.
    DescribeCompactionResponse {
        error_code: ErrorCode = ..,
        cleaned_offset: Offset = ..; default Offset::UNKNOWN,
    }
}

message! {
    /// A follower with empty logs asks their leader for the producers of the deleted records.
    /// `max_bytes` applies to each partition.
    FetchProducerStateRequest {
        max_bytes: i32 = ..; default i32::MAX,
        partitions: Vec<ProducerStateQuery> = ..,
    }

    /// `log_start_offset` is the follower's.
    ProducerStateQuery {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        current_leader_epoch: LeaderEpoch = ..,
        log_start_offset: Offset = ..,
    }

    /// The partitions are in the order of the request. The leader may omit the last ones.
    FetchProducerStateResponse {
        error_code: ErrorCode = ..,
        partitions: Vec<ProducerState> = ..,
    }

    /// `snapshot` has the format of a `.snapshot` file.
    ProducerState {
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
        error_code: ErrorCode = ..,
        log_start_offset: Offset = ..,
        snapshot: Records = ..,
    }
}

message! {
    /// A share coordinator asks a broker to load share partitions that have records without dead
    /// letters (docs/internals/adr/0022).
    ResumeDeadLettersRequest {
        partitions: Vec<ArchivingPartition> = ..,
    }

    /// The broker ignores it unless it is the leader.
    ArchivingPartition {
        group_id: String = ..,
        topic_id: Uuid = ..,
        partition_index: PartitionIndex = ..,
    }

    /// It does not wait for the loads.
    ResumeDeadLettersResponse {
        error_code: ErrorCode = ..,
    }
}
