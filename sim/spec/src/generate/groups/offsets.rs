//! Actions on committed offsets.

use super::{Identity, identity, or_empty, several, submit};
use crate::client::{Client, Outcome};
use crate::generate::transactions::prepare_offset_commit;
use klamm_protocol::ApiKey;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::wire::api::offset_commit::*;
use klamm_protocol::wire::api::offset_delete::*;
use klamm_protocol::wire::api::offset_fetch::*;
use klamm_protocol::wire::api::txn_offset_commit::*;
use std::collections::BTreeMap;

pub(super) async fn commit(client: &mut Client<'_>) -> Outcome {
    let group = client.group();
    let Identity { member, instance, epoch } = identity(client, &group);
    let partition = |partition_index| {
        let (committed_offset, committed_leader_epoch, committed_metadata) = position(client);
        OffsetCommitRequestPartition {
            partition_index,
            committed_offset,
            committed_leader_epoch,
            committed_metadata,
        }
    };
    let topic = |(name, indexes): (String, Vec<_>)| OffsetCommitRequestTopic {
        topic_id: client.topic_id(&name),
        name,
        partitions: indexes.into_iter().map(partition).collect(),
    };
    let request = OffsetCommitRequest {
        group_id: group.clone(),
        generation_id_or_member_epoch: epoch,
        member_id: member,
        group_instance_id: instance,
        retention_time_ms: client.draw.mostly(-1, &[86_400_000]),
        topics: partitions(client).into_iter().map(topic).collect(),
    };
    let oldest = if client.model().groups.consumer.contains_key(&group) {
        client.draw.mostly(9, &[0])
    } else {
        0
    };
    submit(client, &[group], client.version(ApiKey::OffsetCommit).max(oldest), request).await
}

pub(super) async fn commit_in_transaction(client: &mut Client<'_>) -> Outcome {
    let group = client.group();
    let Some((version, request)) = prepare_offset_commit(client, &group).await? else {
        return Ok(());
    };
    let Identity { member, instance, epoch } = identity(client, &group);
    let partition = |partition_index| {
        let (committed_offset, committed_leader_epoch, committed_metadata) = position(client);
        TxnOffsetCommitRequestPartition {
            partition_index,
            committed_offset,
            committed_leader_epoch,
            committed_metadata,
        }
    };
    let topic = |(name, indexes): (String, Vec<_>)| TxnOffsetCommitRequestTopic {
        topic_id: client.topic_id(&name),
        name,
        partitions: indexes.into_iter().map(partition).collect(),
    };
    let topics = partitions(client).into_iter().map(topic).collect();
    let request = TxnOffsetCommitRequest {
        generation_id: epoch,
        member_id: member,
        group_instance_id: instance,
        topics,
        ..request
    };
    submit(client, &[group], version, request).await
}

pub(super) async fn fetch(client: &mut Client<'_>) -> Outcome {
    let ids = several(client);
    let version = client.version(ApiKey::OffsetFetch);
    let wanted = || (version < 2 || client.draw.chance(50)).then(|| partitions(client).into_iter());
    let topic = |(name, partition_indexes): (String, _)| OffsetFetchRequestTopics {
        topic_id: client.topic_id(&name),
        name,
        partition_indexes,
    };
    let group = |id: &String| {
        let member = client.draw.chance(40).then(|| identity(client, id));
        let (member_id, member_epoch) = member.map_or((None, -1), |it| (Some(it.member), it.epoch));
        OffsetFetchRequestGroup {
            group_id: id.clone(),
            member_id,
            member_epoch,
            topics: wanted().map(|it| it.map(topic).collect()),
        }
    };
    let request = OffsetFetchRequest {
        group_id: ids[0].clone(),
        topics: wanted().map(|it| {
            it.map(|(name, partition_indexes)| OffsetFetchRequestTopic { name, partition_indexes })
                .collect()
        }),
        groups: ids.iter().map(group).collect(),
        require_stable: client.draw.chance(50),
    };
    submit(client, &ids, version, request).await
}

pub(super) async fn delete(client: &mut Client<'_>) -> Outcome {
    let group = client.group();
    let partition = |partition_index| OffsetDeleteRequestPartition { partition_index };
    let topic = |(name, indexes): (_, Vec<_>)| OffsetDeleteRequestTopic {
        name,
        partitions: indexes.into_iter().map(partition).collect(),
    };
    let request = OffsetDeleteRequest {
        group_id: or_empty(client, &group),
        topics: partitions(client).into_iter().map(topic).collect(),
    };
    submit(client, &[group], client.version(ApiKey::OffsetDelete), request).await
}

/// A few distinct partitions, by topic.
fn partitions(client: &Client<'_>) -> BTreeMap<String, Vec<PartitionIndex>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..client.draw.mostly(client.draw.pick(&[1, 1, 2, 4]), &[0, 8]) {
        let (topic, index) = client.partition();
        let indexes = topics.entry(topic).or_default();
        if !indexes.contains(&index) {
            indexes.push(index);
        }
    }
    topics
}

fn position(client: &Client<'_>) -> (Offset, LeaderEpoch, Option<String>) {
    // Older versions cannot encode a string of more than 32,767 bytes.
    let draw = &client.draw;
    let limit = client.model().offset_metadata_max().min(16_000);
    let metadata = match draw.below(30) {
        0 | 1 => Some(draw.pick(&["m", "é"]).repeat(limit + draw.below(2))),
        2..=5 => None,
        length => Some("m".repeat(length % 4)),
    };
    (
        Offset(draw.mostly(draw.range(0..=9999), &[-1, -7, i64::MAX])),
        LeaderEpoch(draw.range(-2..=5) as i32),
        metadata,
    )
}
