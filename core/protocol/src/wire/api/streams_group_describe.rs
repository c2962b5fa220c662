//! StreamsGroupDescribe: the topologies, members and tasks of streams groups.

pub use super::streams_group_heartbeat::{Endpoint, KeyValue, TaskIds, TaskOffset, TopicInfo};
use super::streams_group_topology_description_update::TopologyDescription;
use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// The groups to describe.
    StreamsGroupDescribeRequest {
        group_ids: Vec<String> = ..,
        include_authorized_operations: bool = ..,
        include_topology_description: bool = 1..,
    }
}

message! {
    /// One result per group.
    StreamsGroupDescribeResponse {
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
        topology: Option<Topology> = ..,
        members: Vec<Member> = ..,
        authorized_operations: i32 = ..; default i32::MIN,
        topology_description: Option<TopologyDescription> = 1..,
        topology_description_status: i8 = 1..,
        assignor_name: Option<String> = 1..,
    }

    Topology {
        epoch: i32 = ..,
        subtopologies: Option<Vec<Subtopology>> = ..,
    }

    Subtopology {
        subtopology_id: String = ..,
        source_topics: Vec<String> = ..,
        repartition_sink_topics: Vec<String> = ..,
        state_changelog_topics: Vec<TopicInfo> = ..,
        repartition_source_topics: Vec<TopicInfo> = ..,
    }

    Member {
        member_id: String = ..,
        member_epoch: i32 = ..,
        instance_id: Option<String> = ..,
        rack_id: Option<String> = ..,
        client_id: String = ..,
        client_host: String = ..,
        topology_epoch: i32 = ..,
        process_id: String = ..,
        user_endpoint: Option<Endpoint> = ..,
        client_tags: Vec<KeyValue> = ..,
        task_offsets: Vec<TaskOffset> = ..,
        task_end_offsets: Vec<TaskOffset> = ..,
        assignment: Assignment = ..,
        target_assignment: Assignment = ..,
        is_classic: bool = ..,
    }

    Assignment {
        active_tasks: Vec<TaskIds> = ..,
        standby_tasks: Vec<TaskIds> = ..,
        warmup_tasks: Vec<TaskIds> = ..,
    }
}
