//! Converts between the records of share groups and their changes.

use super::{ByTopic, Partitions, ShareChange};
use crate::groups::Client;
use crate::groups::consumer::share::holding;
use crate::groups::consumer::{Change, Current, Epoch, PartitionSet, Subscription};
use crate::groups::group::MemberId;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::api::share_group_heartbeat::TopicPartitions;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupTargetAssignmentMemberValue as TargetValue,
    ConsumerGroupTargetAssignmentMetadataValue as AssignmentEpochValue, TopicPartition,
};
use klamm_protocol::wire::records::share::{
    ShareGroupCurrentMemberAssignmentValue as CurrentValue,
    ShareGroupMemberMetadataValue as MemberValue, ShareGroupMetadataValue as EpochValue,
    ShareGroupRecord as Record, ShareGroupStatePartitionMetadataValue as PartitionsValue,
    TopicInfo, TopicPartitionsInfo,
};

pub(in crate::groups) fn encode(group: &str, change: ShareChange) -> Payload {
    let key = GroupKey { group_id: group.to_owned() };
    let of = |id: MemberId| MemberKey { group_id: group.to_owned(), member_id: id.to_string() };
    let change = match change {
        ShareChange::Partitions(partitions) => {
            return Record::Partitions(key, partitions.map(partitions_value)).encode();
        }
        ShareChange::Membership(change) => change,
    };
    let record = match change {
        Change::Epoch(it) => Record::Epoch(
            key,
            it.map(|Epoch { epoch, metadata_hash }| EpochValue { epoch, metadata_hash }),
        ),
        Change::AssignmentEpoch(it) => Record::AssignmentEpoch(
            key,
            it.map(|assignment_epoch| AssignmentEpochValue {
                assignment_epoch,
                ..Default::default()
            }),
        ),
        Change::Member(id, it) => Record::Member(of(id), it.map(member_value)),
        Change::Target(id, it) => Record::Target(of(id), it.map(target_value)),
        Change::Current(id, it) => Record::Current(of(id), it.as_ref().map(current_value)),
        Change::Topics(_) => unreachable!("only consumer groups have this record"),
    };
    record.encode()
}

/// The group and its change. `None` for a record of another kind of group.
pub(in crate::groups) fn decode(
    payload: &Payload,
) -> Result<Option<(String, ShareChange)>, Malformed> {
    let Some(record) = Record::decode(payload)? else { return Ok(None) };
    let (group, change) = match record {
        Record::Partitions(key, it) => {
            return Ok(Some((key.group_id, ShareChange::Partitions(it.map(read_partitions)))));
        }
        Record::Epoch(key, it) => (
            key.group_id,
            Change::Epoch(it.map(|it| Epoch { epoch: it.epoch, metadata_hash: it.metadata_hash })),
        ),
        Record::AssignmentEpoch(key, it) => {
            (key.group_id, Change::AssignmentEpoch(it.map(|it| it.assignment_epoch)))
        }
        Record::Member(key, it) => {
            (key.group_id, Change::Member(MemberId::new(&key.member_id), it.map(read_member)))
        }
        Record::Target(key, it) => {
            (key.group_id, Change::Target(MemberId::new(&key.member_id), it.map(read_target)))
        }
        Record::Current(key, it) => {
            (key.group_id, Change::Current(MemberId::new(&key.member_id), it.map(read_current)))
        }
    };
    Ok(Some((group, ShareChange::Membership(change))))
}

fn member_value(Subscription { rack, client, topics, .. }: Subscription) -> MemberValue {
    MemberValue {
        rack_id: rack,
        client_id: client.id,
        client_host: client.host,
        subscribed_topic_names: topics.into_iter().collect(),
    }
}

fn read_member(value: MemberValue) -> Subscription {
    let client = Client { id: value.client_id, host: value.client_host };
    let topics = value.subscribed_topic_names.into_iter().collect();
    Subscription { rack: value.rack_id, client, topics, ..Subscription::default() }
}

fn target_value(parts: PartitionSet) -> TargetValue {
    let topics = parts.into_iter().map(|(topic_id, indexes)| TopicPartition {
        topic_id,
        partitions: indexes.into_iter().collect(),
    });
    TargetValue { topic_partitions: topics.collect() }
}

fn read_target(value: TargetValue) -> PartitionSet {
    value
        .topic_partitions
        .into_iter()
        .map(|topic| (topic.topic_id, topic.partitions.into_iter().collect()))
        .collect()
}

pub(super) fn assigned(current: &Current) -> Vec<TopicPartitions> {
    current
        .assigned
        .iter()
        .map(|(topic, it)| TopicPartitions {
            topic_id: *topic,
            partitions: it.keys().copied().collect(),
        })
        .collect()
}

fn current_value(current: &Current) -> CurrentValue {
    CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous,
        state: 0,
        assigned_partitions: assigned(current),
    }
}

fn read_current(value: CurrentValue) -> Current {
    let assigned = holding(
        value
            .assigned_partitions
            .into_iter()
            .map(|topic| (topic.topic_id, topic.partitions.into_iter())),
    );
    Current {
        epoch: value.member_epoch,
        previous: value.previous_member_epoch,
        assigned,
        ..Current::default()
    }
}

fn partitions_value(
    Partitions { initializing, initialized, deleting }: Partitions,
) -> PartitionsValue {
    let list = |topics: ByTopic| {
        let topics = topics.into_iter();
        topics
            .map(|(topic_id, (topic_name, it))| TopicPartitionsInfo {
                topic_id,
                topic_name,
                partitions: it.into_iter().collect(),
            })
            .collect()
    };
    let deleting_topics = deleting
        .into_iter()
        .map(|(topic_id, topic_name)| TopicInfo { topic_id, topic_name })
        .collect();
    PartitionsValue {
        initializing_topics: list(initializing),
        initialized_topics: list(initialized),
        deleting_topics,
    }
}

fn read_partitions(value: PartitionsValue) -> Partitions {
    let map = |topics: Vec<TopicPartitionsInfo>| {
        topics
            .into_iter()
            .map(|it| (it.topic_id, (it.topic_name, it.partitions.into_iter().collect())))
            .collect()
    };
    let deleting =
        value.deleting_topics.into_iter().map(|it| (it.topic_id, it.topic_name)).collect();
    Partitions {
        initializing: map(value.initializing_topics),
        initialized: map(value.initialized_topics),
        deleting,
    }
}
