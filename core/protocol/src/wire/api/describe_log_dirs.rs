//! DescribeLogDirs: what the log folders hold.

use crate::error::ErrorCode;
use crate::id::{Offset, PartitionIndex};
use crate::wire::macros::message;

message! {
    /// Which partitions; null means all (KIP-113). `klamm_wants_health` asks for `klamm_alerts`
    /// and each directory's `klamm_condition`, which has the values of `DirHealth::condition`.
    DescribeLogDirsRequest {
        topics: Option<Vec<DescribableLogDirTopic>> = ..; default Some(Vec::new()),
        klamm_wants_health: bool = 2..; tag 10000,
    }

    DescribableLogDirTopic {
        topic: String = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

message! {
    /// Sizes by directory. Version 4 also reports the disk's size (KIP-827).
    DescribeLogDirsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = 3..,
        results: Vec<DescribeLogDirsResult> = ..,
        klamm_alerts: Vec<KlammAlert> = 2..; tag 10000,
        klamm_tiers: Vec<KlammTiers> = 2..; tag 10001,
    }

    /// An online replica of a tiered partition. Only a leader that has its manifest knows the last
    /// two fields; others send -1.
    KlammTiers {
        topic: String = ..,
        partition_index: PartitionIndex = ..,
        local_start: Offset = ..,
        uploaded_to: Offset = ..,
        remote_bytes: i64 = ..,
    }

    /// An alert of the broker, for `klamm cluster health`.
    KlammAlert {
        is_error: bool = ..,
        message: String = ..,
    }

    DescribeLogDirsResult {
        error_code: ErrorCode = ..,
        log_dir: String = ..,
        topics: Vec<DescribeLogDirsTopic> = ..,
        total_bytes: i64 = 4..; default -1,
        usable_bytes: i64 = 4..; default -1,
        is_cordoned: bool = 5..,
        klamm_condition: i8 = 2..; tag 10000,
    }

    DescribeLogDirsTopic {
        name: String = ..,
        partitions: Vec<DescribeLogDirsPartition> = ..,
    }

    DescribeLogDirsPartition {
        partition_index: PartitionIndex = ..,
        partition_size: i64 = ..,
        offset_lag: i64 = ..,
        is_future_key: bool = ..,
    }
}
