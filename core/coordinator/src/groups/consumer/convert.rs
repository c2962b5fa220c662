//! Converts a group with live members between the two protocols (KIP-848, online migration).
//! Source: Kafka's `fromClassicGroup` and `fromConsumerGroup`. `migration.rs` decides whether a
//! group may be converted.

use super::assign::metadata_hash;
use super::heartbeat::removal;
use super::member::{
    Classic, Current, Member, MemberState, OwnedPartitions, PartitionSet, Subscription, parts,
};
use super::{Change, Epoch, Group};
use crate::Topics;
use crate::groups::group::{
    CONSUMER, Group as ClassicGroup, Member as ClassicMember, MemberId, Snapshot, SnapshotMember,
};
use bytes::{Buf as _, Bytes};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::records::consumer::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use std::collections::BTreeSet;

/// The records of the consumer group that is equivalent to this stable classic group. `None` if a
/// member's metadata cannot be parsed, or two members have the same partition.
#[must_use]
pub(crate) fn from_classic(group: &ClassicGroup, topics: &dyn Topics) -> Option<Vec<Change>> {
    let epoch = group.generation();
    let mut members: Vec<(MemberId, Subscription, PartitionSet, PartitionSet)> = Vec::new();
    for (id, member) in group.members().iter() {
        let sent = ConsumerProtocolSubscription::decode(member.metadata(group.protocol())).ok()?;
        let owned = by_id(&sent.owned_partitions, topics);
        members.push((id.clone(), subscription(member, sent), assigned(member, topics)?, owned));
    }
    // A cooperative member may still own partitions that it had when it joined and was not assigned
    // again, until it rejoins without them.
    let mut taken: SortedSet<(Uuid, PartitionIndex)> =
        members.iter().flat_map(|(_, _, assigned, _)| flat(assigned)).collect();
    // Kafka could not load such records, nor any other group of their partition.
    if taken.len() < members.iter().map(|(_, _, assigned, _)| flat(assigned).count()).sum() {
        return None;
    }
    let wanted: SortedSet<&str> = members
        .iter()
        .flat_map(|(_, subscription, ..)| subscription.topics.iter().map(String::as_str))
        .collect();
    let mut changes = vec![
        Change::Epoch(Some(Epoch { epoch, metadata_hash: metadata_hash(wanted, topics) })),
        Change::AssignmentEpoch(Some(epoch)),
    ];
    for (id, subscription, parts, owned) in members {
        let hold = |parts: Vec<(Uuid, PartitionIndex)>| {
            let mut holding = OwnedPartitions::new();
            for (topic, index) in parts {
                holding.entry(topic).or_default().insert(index, epoch);
            }
            holding
        };
        let revoking = hold(flat(&owned).filter(|part| taken.insert(*part)).collect());
        let state = if revoking.is_empty() { MemberState::Stable } else { MemberState::Unrevoked };
        let assigned = hold(flat(&parts).collect());
        changes.push(Change::Member(id.clone(), Some(subscription)));
        changes.push(Change::Target(id.clone(), Some(parts)));
        changes.push(Change::Current(
            id,
            Some(Current { epoch, previous: epoch, state, assigned, revoking }),
        ));
    }
    Some(changes)
}

fn flat(parts: &PartitionSet) -> impl Iterator<Item = (Uuid, PartitionIndex)> + '_ {
    parts.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index)))
}

fn subscription(member: &ClassicMember, sent: ConsumerProtocolSubscription) -> Subscription {
    let ms =
        |duration: std::time::Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
    Subscription {
        instance: member.instance.clone(),
        rack: sent.rack_id,
        client: member.client.clone(),
        topics: sent.topics.into_iter().collect(),
        regex: None,
        rebalance_ms: ms(member.rebalance),
        assignor: None,
        classic: Some(Classic {
            session_ms: ms(member.session),
            protocols: member.protocols.clone(),
        }),
    }
}

fn assigned(member: &ClassicMember, topics: &dyn Topics) -> Option<PartitionSet> {
    // A member that the leader assigned nothing may have an empty buffer, which cannot be decoded.
    if member.assignment.is_empty() {
        return Some(PartitionSet::new());
    }
    ConsumerProtocolAssignment::decode(member.assignment.clone())
        .ok()
        .map(|assignment| by_id(&assignment.assigned_partitions, topics))
}

/// Converts topic names to their current ids. Deleted topics are omitted.
#[must_use]
pub(crate) fn by_id(named: &[TopicPartition], topics: &dyn Topics) -> PartitionSet {
    let mut parts = PartitionSet::new();
    for topic in named.iter().filter(|topic| !topic.partitions.is_empty()) {
        if let Some((id, _)) = topics.by_name(&topic.topic) {
            parts.entry(id).or_default().extend(topic.partitions.iter().copied());
        }
    }
    parts
}

/// Encodes a classic member's assignment in the version of its own subscription.
#[must_use]
pub(crate) fn assignment(parts: &PartitionSet, classic: &Classic, topics: &dyn Topics) -> Bytes {
    let version = classic
        .protocols
        .first()
        .and_then(|protocol| protocol.metadata.clone().try_get_i16().ok())
        .unwrap_or(0);
    let named = |(id, indexes): (&_, &BTreeSet<PartitionIndex>)| {
        let (name, _) = topics.by_id(*id)?;
        Some(TopicPartition {
            topic: name.to_owned(),
            partitions: indexes.iter().copied().collect(),
        })
    };
    ConsumerProtocolAssignment {
        assigned_partitions: parts.iter().filter_map(named).collect(),
        user_data: None,
    }
    .encode(version.clamp(0, 3))
}

impl Group {
    /// The equivalent classic group. `None` if a member uses the consumer protocol, or the members
    /// have no protocol in common.
    #[must_use]
    pub(crate) fn to_classic(&self, now: Timestamp, topics: &dyn Topics) -> Option<Snapshot> {
        let classic_of = |member: &Member| member.subscription.classic.clone();
        let classics: Vec<Classic> =
            self.members.values().map(classic_of).collect::<Option<_>>()?;
        let supports = |classic: &Classic, name: &str| {
            classic.protocols.iter().any(|protocol| protocol.name == name)
        };
        let protocol =
            classics.first()?.protocols.iter().find(|protocol| {
                classics.iter().all(|classic| supports(classic, &protocol.name))
            })?;
        let member = |((id, member), classic): ((&MemberId, &Member), &Classic)| SnapshotMember {
            id: id.to_string(),
            instance: member.subscription.instance.clone(),
            client: member.subscription.client.clone(),
            rebalance_ms: member.subscription.rebalance_ms,
            session_ms: classic.session_ms,
            subscription: classic
                .protocols
                .iter()
                .find(|one| one.name == protocol.name)
                .map(|one| one.metadata.clone())
                .unwrap_or_default(),
            assignment: assignment(&parts(&member.current.assigned), classic, topics),
        };
        Some(Snapshot {
            protocol_type: CONSUMER.to_owned(),
            generation: self.epoch.epoch,
            protocol: Some(protocol.name.clone()),
            leader: self.members.keys().next().map(ToString::to_string),
            since: now,
            members: self.members.iter().zip(&classics).map(member).collect(),
        })
    }

    /// The tombstones that delete the group and all its members.
    #[must_use]
    pub(crate) fn end(&self) -> Vec<Change> {
        let mut changes: Vec<Change> = self.members.keys().flat_map(removal).collect();
        changes.extend(
            self.tombstones().into_iter().filter(|change| !matches!(change, Change::Target(..))),
        );
        changes
    }
}
