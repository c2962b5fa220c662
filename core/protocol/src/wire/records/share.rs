//! Records of share groups in `__consumer_offsets`, and those of `__share_group_state`. Some have
//! the form of a consumer group's record.

use super::coordinator::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue,
};
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::time::Timestamp;
use crate::wire::Malformed;
use crate::wire::api::share_group_heartbeat::TopicPartitions;
use crate::wire::api::write_share_group_state::StateBatch;
use crate::wire::macros::message;
use crate::wire::message::{decode_versioned, encode_versioned};
use crate::wire::record::Payload;

macro_rules! records {
    ($(#[$doc:meta])* $records:ident { $($kind:literal $name:ident: $key:ident, $value:ident;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $records {
            $(
                /// A key, and its value unless the record is a tombstone.
                $name($key, Option<$value>),
            )*
        }

        impl $records {
            /// `None` for a record of another type.
            pub fn decode(payload: &Payload) -> Result<Option<Self>, Malformed> {
                let Some(key) = &payload.key else { return Ok(None) };
                match key.first_chunk().map(|kind| i16::from_be_bytes(*kind)) {
                    $(Some($kind) => {
                        let (_, key) = decode_versioned(key.clone(), $kind, i16::MAX)?;
                        let value = payload.value.clone().map(|value| decode_versioned(value, 0, 0)).transpose()?;
                        Ok(Some(Self::$name(key, value.map(|(_, value)| value))))
                    })*
                    _ => Ok(None),
                }
            }

            /// Writes the record's key and value.
            pub fn encode(&self) -> Payload {
                let (key, value) = match self {
                    $(Self::$name(key, value) => (encode_versioned(key, $kind, i16::MAX), value.as_ref().map(|it| encode_versioned(it, 0, 0))),)*
                };
                Payload { key: Some(key), value, headers: Vec::new() }
            }
        }
    };
}
pub(super) use records;

records! {
    /// A record of `__consumer_offsets`. Without a value it is a tombstone.
    ShareGroupRecord {
        10 Member: MemberKey, ShareGroupMemberMetadataValue;
        11 Epoch: GroupKey, ShareGroupMetadataValue;
        12 AssignmentEpoch: GroupKey, ConsumerGroupTargetAssignmentMetadataValue;
        13 Target: MemberKey, ConsumerGroupTargetAssignmentMemberValue;
        14 Current: MemberKey, ShareGroupCurrentMemberAssignmentValue;
        15 Partitions: GroupKey, ShareGroupStatePartitionMetadataValue;
    }
}

records! {
    /// A record of `__share_group_state`. A snapshot without a value deletes the share partition.
    ShareStateRecord {
        0 Snapshot: ShareSnapshotKey, ShareSnapshotValue;
        1 Update: ShareSnapshotKey, ShareUpdateValue;
    }
}

message! {
    /// A member's subscription.
    ShareGroupMemberMetadataValue {
        rack_id: Option<String> = ..; default Some(String::new()),
        client_id: String = ..,
        client_host: String = ..,
        subscribed_topic_names: Vec<String> = ..,
    }
}

message! {
    /// A group's epoch.
    ShareGroupMetadataValue {
        epoch: i32 = ..,
        metadata_hash: i64 = ..,
    }
}

message! {
    /// A member's epoch and assignment.
    ShareGroupCurrentMemberAssignmentValue {
        member_epoch: i32 = ..,
        previous_member_epoch: i32 = ..,
        state: i8 = ..,
        assigned_partitions: Vec<TopicPartitions> = ..,
    }
}

message! {
    /// The partitions for which a group has state in the share coordinators.
    ShareGroupStatePartitionMetadataValue {
        initializing_topics: Vec<TopicPartitionsInfo> = ..,
        initialized_topics: Vec<TopicPartitionsInfo> = ..,
        deleting_topics: Vec<TopicInfo> = ..,
    }

    TopicPartitionsInfo {
        topic_id: Uuid = ..,
        topic_name: String = ..,
        partitions: Vec<PartitionIndex> = ..,
    }

    TopicInfo {
        topic_id: Uuid = ..,
        topic_name: String = ..,
    }
}

message! {
    /// A share partition. Updates have the same key, apart from its type.
    ShareSnapshotKey {
        group_id: String = ..,
        topic_id: Uuid = ..,
        partition: PartitionIndex = ..,
    }
}

message! {
    /// The whole state of a share partition.
    ShareSnapshotValue {
        snapshot_epoch: i32 = ..,
        state_epoch: i32 = ..,
        leader_epoch: LeaderEpoch = ..,
        start_offset: Offset = ..,
        delivery_complete_count: i32 = ..; tag 0; default -1,
        create_timestamp: Timestamp = ..,
        write_timestamp: Timestamp = ..,
        state_batches: Vec<StateBatch> = ..,
    }
}

message! {
    /// A change of that state.
    ShareUpdateValue {
        snapshot_epoch: i32 = ..,
        leader_epoch: LeaderEpoch = ..,
        start_offset: Offset = ..,
        delivery_complete_count: i32 = ..; tag 0; default -1,
        state_batches: Vec<StateBatch> = ..,
    }
}
