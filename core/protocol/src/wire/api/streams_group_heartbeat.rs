//! StreamsGroupHeartbeat: joins a streams group, keeps its session alive, and leaves it (KIP-1071).

use crate::error::ErrorCode;
use crate::id::{Offset, PartitionIndex};
use crate::wire::macros::message;

message! {
    /// Member epoch 0 joins, -1 leaves, and -2 is a static member's temporary leave. Null fields
    /// are unchanged.
    StreamsGroupHeartbeatRequest {
        group_id: String = ..,
        member_id: String = ..,
        member_epoch: i32 = ..,
        endpoint_information_epoch: i32 = ..,
        instance_id: Option<String> = ..,
        rack_id: Option<String> = ..,
        rebalance_timeout_ms: i32 = ..; default -1,
        topology: Option<Topology> = ..,
        active_tasks: Option<Vec<TaskIds>> = ..,
        standby_tasks: Option<Vec<TaskIds>> = ..,
        warmup_tasks: Option<Vec<TaskIds>> = ..,
        process_id: Option<String> = ..,
        user_endpoint: Option<Endpoint> = ..,
        client_tags: Option<Vec<KeyValue>> = ..,
        task_offsets: Option<Vec<TaskOffset>> = ..,
        task_end_offsets: Option<Vec<TaskOffset>> = ..,
        shutdown_application: bool = ..,
    }

    Topology {
        epoch: i32 = ..,
        subtopologies: Vec<Subtopology> = ..,
    }

    Subtopology {
        subtopology_id: String = ..,
        source_topics: Vec<String> = ..,
        source_topic_regex: Vec<String> = ..,
        state_changelog_topics: Vec<TopicInfo> = ..,
        repartition_sink_topics: Vec<String> = ..,
        repartition_source_topics: Vec<TopicInfo> = ..,
        copartition_groups: Vec<CopartitionGroup> = ..,
    }

    CopartitionGroup {
        source_topics: Vec<i16> = ..,
        source_topic_regex: Vec<i16> = ..,
        repartition_source_topics: Vec<i16> = ..,
    }

    TopicInfo {
        name: String = ..,
        partitions: i32 = ..,
        replication_factor: i16 = ..,
        topic_configs: Vec<KeyValue> = ..,
    }

    KeyValue {
        key: String = ..,
        value: String = ..,
    }

    Endpoint {
        host: String = ..,
        port: u16 = ..,
    }

    TaskOffset {
        subtopology_id: String = ..,
        partition: PartitionIndex = ..,
        offset: Offset = ..,
    }

    TaskIds {
        subtopology_id: String = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

message! {
    /// The tasks and the endpoints are null if they are unchanged.
    StreamsGroupHeartbeatResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..,
        member_id: String = ..,
        member_epoch: i32 = ..,
        heartbeat_interval_ms: i32 = ..,
        acceptable_recovery_lag_legacy: i32 = 0..=0,
        task_offset_interval_ms: i32 = ..,
        acceptable_recovery_lag: i64 = 1..; default -1,
        status: Option<Vec<Status>> = ..; default Some(Vec::new()),
        active_tasks: Option<Vec<TaskIds>> = ..,
        standby_tasks: Option<Vec<TaskIds>> = ..,
        warmup_tasks: Option<Vec<TaskIds>> = ..,
        topology_description_required: bool = 1..,
        endpoint_information_epoch: i32 = ..,
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>> = ..,
    }

    Status {
        status_code: i8 = ..,
        status_detail: String = ..,
    }

    EndpointToPartitions {
        user_endpoint: Endpoint = ..,
        active_partitions: Vec<TopicPartition> = ..,
        standby_partitions: Vec<TopicPartition> = ..,
    }

    TopicPartition {
        topic: String = ..,
        partitions: Vec<PartitionIndex> = ..,
    }
}

impl Subtopology {
    /// The topics that its tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &str> + Clone {
        self.source_topics
            .iter()
            .chain(self.repartition_source_topics.iter().map(|topic| &topic.name))
            .map(String::as_str)
    }

    /// The topics that the coordinator creates for it.
    pub fn internal_topics(&self) -> impl Iterator<Item = &TopicInfo> + Clone {
        self.repartition_source_topics.iter().chain(&self.state_changelog_topics)
    }

    /// Every topic that it names.
    pub fn topics(&self) -> impl Iterator<Item = &str> + Clone {
        let internal = self.internal_topics().map(|topic| &topic.name);
        self.source_topics
            .iter()
            .chain(&self.repartition_sink_topics)
            .chain(internal)
            .map(String::as_str)
    }
}
