//! Records of streams groups in `__consumer_offsets`. Some have the form of a consumer group's
//! record, or of a part of a message.

use super::coordinator::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupTargetAssignmentMetadataValue,
};
use super::share::records;
use crate::id::PartitionIndex;
use crate::wire::Malformed;
use crate::wire::api::streams_group_describe::Assignment;
use crate::wire::api::streams_group_heartbeat::{Endpoint, KeyValue, Topology};
use crate::wire::macros::message;
use crate::wire::message::{decode_versioned, encode_versioned};
use crate::wire::record::Payload;

records! {
    /// Without a value it is a tombstone.
    StreamsGroupRecord {
        17 Metadata: GroupKey, StreamsGroupMetadataValue;
        19 Member: MemberKey, StreamsGroupMemberMetadataValue;
        20 AssignmentEpoch: GroupKey, ConsumerGroupTargetAssignmentMetadataValue;
        21 Target: MemberKey, Assignment;
        22 Current: MemberKey, StreamsGroupCurrentMemberAssignmentValue;
        23 Topology: GroupKey, Topology;
    }
}

message! {
    /// A group's epoch, and what its assignment depends on.
    StreamsGroupMetadataValue {
        epoch: i32 = ..,
        metadata_hash: i64 = ..,
        validated_topology_epoch: i32 = ..; tag 0; default -1,
        last_assignment_configs: Option<Vec<KeyValue>> = ..; tag 1,
        stored_description_topology_epoch: i32 = ..; tag 2; default -1,
        failed_description_topology_epoch: i32 = ..; tag 3; default -1,
    }
}

message! {
    /// What a member has sent about itself.
    StreamsGroupMemberMetadataValue {
        instance_id: Option<String> = ..,
        rack_id: Option<String> = ..,
        client_id: String = ..,
        client_host: String = ..,
        rebalance_timeout_ms: i32 = ..; default -1,
        topology_epoch: i32 = ..,
        process_id: String = ..,
        user_endpoint: Option<Endpoint> = ..,
        client_tags: Vec<KeyValue> = ..,
    }
}

message! {
    /// A member's epoch and tasks.
    StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: i32 = ..,
        previous_member_epoch: i32 = ..,
        state: i8 = ..,
        active_tasks: Vec<HeldTasks> = ..,
        standby_tasks: Vec<HeldTasks> = ..,
        warmup_tasks: Vec<HeldTasks> = ..,
        active_tasks_pending_revocation: Vec<HeldTasks> = ..,
        standby_tasks_pending_revocation: Vec<HeldTasks> = ..,
        warmup_tasks_pending_revocation: Vec<HeldTasks> = ..,
    }

    HeldTasks {
        subtopology_id: String = ..,
        partitions: Vec<PartitionIndex> = ..,
        assignment_epochs: Option<Vec<i32>> = ..; tag 0,
    }
}
