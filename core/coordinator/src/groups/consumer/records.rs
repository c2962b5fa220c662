//! Converts between the records of consumer groups in `__consumer_offsets` and their changes.

use super::{
    Change, Classic, Current, Epoch, MemberState, OwnedPartitions, PartitionSet, Subscription,
};
use crate::groups::Client;
use crate::groups::group::{MemberId, Protocol};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::mutant;
use klamm_protocol::wire::records::coordinator as wire;
use wire::CoordinatorRecord as Record;

/// Kafka's `MemberState`.
const STABLE: i8 = 0;
const UNREVOKED: i8 = 1;
const UNRELEASED: i8 = 2;
const UNKNOWN: i8 = 127;

/// The record for a change.
#[must_use]
pub(crate) fn encode(group_id: String, change: Change) -> Record {
    match change {
        Change::Epoch(epoch) => Record::ConsumerGroupMetadata(
            wire::ConsumerGroupMetadataKey { group_id },
            epoch.map(epoch_value),
        ),
        Change::Topics(topics) => {
            let value = topics.map(|()| wire::ConsumerGroupPartitionMetadataValue::default());
            Record::ConsumerGroupPartitionMetadata(
                wire::ConsumerGroupPartitionMetadataKey { group_id },
                value,
            )
        }
        Change::Member(id, subscription) => {
            let key = wire::ConsumerGroupMemberMetadataKey { group_id, member_id: id.to_string() };
            Record::ConsumerGroupMemberMetadata(key, subscription.map(member_value))
        }
        Change::AssignmentEpoch(epoch) => {
            mutant!(TargetsUndated, let epoch = epoch.and(Some(0)));
            let value = |assignment_epoch| wire::ConsumerGroupTargetAssignmentMetadataValue {
                assignment_epoch,
                ..Default::default()
            };
            Record::ConsumerGroupTargetAssignmentMetadata(
                wire::ConsumerGroupTargetAssignmentMetadataKey { group_id },
                epoch.map(value),
            )
        }
        Change::Target(id, parts) => {
            let key = wire::ConsumerGroupTargetAssignmentMemberKey {
                group_id,
                member_id: id.to_string(),
            };
            Record::ConsumerGroupTargetAssignmentMember(key, parts.map(target_value))
        }
        Change::Current(id, current) => {
            let key = wire::ConsumerGroupCurrentMemberAssignmentKey {
                group_id,
                member_id: id.to_string(),
            };
            Record::ConsumerGroupCurrentMemberAssignment(key, current.map(current_value))
        }
    }
}

/// The group id and change of a record. `None` if it is not a consumer group record, or is not used
/// here.
#[must_use]
pub(crate) fn decode(record: Record) -> Option<(String, Change)> {
    Some(match record {
        Record::ConsumerGroupMetadata(key, value) => {
            (key.group_id, Change::Epoch(value.map(read_epoch)))
        }
        Record::ConsumerGroupPartitionMetadata(key, value) => {
            (key.group_id, Change::Topics(value.map(drop)))
        }
        Record::ConsumerGroupMemberMetadata(key, value) => {
            (key.group_id, Change::Member(MemberId::new(&key.member_id), value.map(read_member)))
        }
        Record::ConsumerGroupTargetAssignmentMetadata(key, value) => {
            (key.group_id, Change::AssignmentEpoch(value.map(|value| value.assignment_epoch)))
        }
        Record::ConsumerGroupTargetAssignmentMember(key, value) => {
            (key.group_id, Change::Target(MemberId::new(&key.member_id), value.map(read_target)))
        }
        Record::ConsumerGroupCurrentMemberAssignment(key, value) => {
            (key.group_id, Change::Current(MemberId::new(&key.member_id), value.map(read_current)))
        }
        Record::OffsetCommit(..)
        | Record::GroupMetadata(..)
        | Record::ConsumerGroupRegularExpression(..) => return None,
    })
}

fn epoch_value(Epoch { epoch, metadata_hash }: Epoch) -> wire::ConsumerGroupMetadataValue {
    wire::ConsumerGroupMetadataValue { epoch, metadata_hash }
}

fn read_epoch(value: wire::ConsumerGroupMetadataValue) -> Epoch {
    Epoch { epoch: value.epoch, metadata_hash: value.metadata_hash }
}

fn member_value(subscription: Subscription) -> wire::ConsumerGroupMemberMetadataValue {
    wire::ConsumerGroupMemberMetadataValue {
        instance_id: subscription.instance,
        rack_id: subscription.rack,
        client_id: subscription.client.id,
        client_host: subscription.client.host,
        subscribed_topic_names: subscription.topics.into_iter().collect(),
        subscribed_topic_regex: subscription.regex,
        rebalance_timeout_ms: subscription.rebalance_ms,
        server_assignor: subscription.assignor,
        classic_member_metadata: subscription.classic.map(classic_value),
    }
}

fn read_member(value: wire::ConsumerGroupMemberMetadataValue) -> Subscription {
    Subscription {
        instance: value.instance_id,
        rack: value.rack_id,
        client: Client { id: value.client_id, host: value.client_host },
        topics: value.subscribed_topic_names.into_iter().collect(),
        regex: value.subscribed_topic_regex.filter(|regex| !regex.is_empty()),
        rebalance_ms: value.rebalance_timeout_ms,
        assignor: value.server_assignor,
        classic: value
            .classic_member_metadata
            .filter(|classic| !classic.supported_protocols.is_empty())
            .map(read_classic),
    }
}

fn classic_value(Classic { session_ms, protocols }: Classic) -> wire::ClassicMemberMetadata {
    let protocol = |Protocol { name, metadata }| wire::ClassicProtocol { name, metadata };
    wire::ClassicMemberMetadata {
        session_timeout_ms: session_ms,
        supported_protocols: protocols.into_iter().map(protocol).collect(),
    }
}

fn read_classic(value: wire::ClassicMemberMetadata) -> Classic {
    let protocol = |wire::ClassicProtocol { name, metadata }| Protocol::detached(name, &metadata);
    Classic {
        session_ms: value.session_timeout_ms,
        protocols: value.supported_protocols.into_iter().map(protocol).collect(),
    }
}

fn target_value(parts: PartitionSet) -> wire::ConsumerGroupTargetAssignmentMemberValue {
    let topic = |(topic_id, partitions): (_, std::collections::BTreeSet<PartitionIndex>)| {
        wire::TopicPartition { topic_id, partitions: partitions.into_iter().collect() }
    };
    wire::ConsumerGroupTargetAssignmentMemberValue {
        topic_partitions: parts.into_iter().map(topic).collect(),
    }
}

fn read_target(value: wire::ConsumerGroupTargetAssignmentMemberValue) -> PartitionSet {
    let mut parts = PartitionSet::new();
    for topic in value.topic_partitions.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        parts.entry(topic.topic_id).or_default().extend(topic.partitions);
    }
    parts
}

fn current_value(current: Current) -> wire::ConsumerGroupCurrentMemberAssignmentValue {
    let state = match current.state {
        MemberState::Stable => STABLE,
        MemberState::Unrevoked => UNREVOKED,
        MemberState::Unreleased => UNRELEASED,
        MemberState::Unknown => UNKNOWN,
    };
    wire::ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous,
        state,
        assigned_partitions: holding_value(current.assigned),
        partitions_pending_revocation: holding_value(current.revoking),
    }
}

fn holding_value(holding: OwnedPartitions) -> Vec<wire::TopicPartitions> {
    mutant!(HoldingUnwritten, let holding = OwnedPartitions::new());
    let topic = |(topic_id, partitions): (_, std::collections::BTreeMap<PartitionIndex, i32>)| {
        wire::TopicPartitions {
            topic_id,
            partitions: partitions.keys().copied().collect(),
            assignment_epochs: Some(partitions.into_values().collect()),
        }
    };
    holding.into_iter().map(topic).collect()
}

fn read_current(value: wire::ConsumerGroupCurrentMemberAssignmentValue) -> Current {
    let state = match value.state {
        STABLE => MemberState::Stable,
        UNREVOKED => MemberState::Unrevoked,
        UNRELEASED => MemberState::Unreleased,
        _ => MemberState::Unknown,
    };
    Current {
        epoch: value.member_epoch,
        previous: value.previous_member_epoch,
        state,
        assigned: read_holding(value.assigned_partitions, value.member_epoch),
        revoking: read_holding(value.partitions_pending_revocation, value.member_epoch),
    }
}

/// Before KIP-1251, Kafka did not record the epoch in which a partition was assigned. The member
/// epoch is used then, so older commits are rejected as they were there.
fn read_holding(topics: Vec<wire::TopicPartitions>, member_epoch: i32) -> OwnedPartitions {
    let mut holding = OwnedPartitions::new();
    for topic in topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let epochs =
            topic.assignment_epochs.filter(|epochs| epochs.len() == topic.partitions.len());
        let epochs = epochs.unwrap_or_else(|| vec![member_epoch; topic.partitions.len()]);
        holding.entry(topic.topic_id).or_default().extend(topic.partitions.into_iter().zip(epochs));
    }
    holding
}
