//! The model of a group: an offset for each partition and an assignment for each member, according
//! to the committed records of `__consumer_offsets`.

use super::{Moment, Responder, records_of};
use crate::model::with_topics;
use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use klamm_protocol::wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::CoordinatorRecord as Record;
use klamm_protocol::wire::records::marker::Marker;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// A map that keeps the history of each key.
#[derive(Debug)]
struct Registers<K, V>(SortedMap<K, Vec<(Moment, Option<V>)>>);

impl<K: Ord, V> Registers<K, V> {
    fn set(&mut self, now: Moment, key: K, value: Option<V>) {
        self.0.entry(key).or_default().push((now, value));
    }

    /// A key's value at that moment, followed by all of its later values.
    fn since(
        &self,
        moment: Moment,
        key: &K,
    ) -> impl DoubleEndedIterator<Item = Option<&V>> + use<'_, K, V> {
        let all = self.0.get(key).map_or(&[][..], Vec::as_slice);
        let (before, after) = all.split_at(all.partition_point(|(at, _)| *at < moment));
        std::iter::once(before.last()).chain(after.iter().map(Some)).map(|entry| entry?.1.as_ref())
    }
}

type Parts = SortedSet<(Uuid, PartitionIndex)>;

fn parts<'a>(topics: impl Iterator<Item = (Uuid, &'a Vec<PartitionIndex>)>) -> Parts {
    topics
        .flat_map(|(topic, partitions)| partitions.iter().map(move |index| (topic, *index)))
        .collect()
}

#[derive(Debug)]
struct Group {
    /// The partition that holds its records. `None` before the first record.
    home: Option<PartitionId>,
    offsets: Registers<(String, PartitionIndex), Offset>,
    /// Classic protocol: the generation, and the leader's assignment for each member.
    generation: Registers<(), (i32, BTreeMap<String, Bytes>)>,
    /// KIP-848: each member's epoch and assigned partitions.
    members: Registers<String, (i32, Parts)>,
}

impl Group {
    const fn new(home: Option<PartitionId>) -> Self {
        Self {
            home,
            offsets: Registers(SortedMap::new()),
            generation: Registers(SortedMap::new()),
            members: Registers(SortedMap::new()),
        }
    }
}

/// A record of an open transaction.
#[derive(Debug)]
struct Pending {
    home: PartitionId,
    producer: ProducerId,
    since: Moment,
    payload: Payload,
    /// An `OffsetFetch` with `require_stable` has ignored it. That is right only if the transaction
    /// is already aborting.
    is_ignored: AtomicBool,
}

impl Pending {
    fn is_offset_of(&self, group: &str, topic: &str, index: PartitionIndex) -> bool {
        let record = Record::decode(self.payload.key.clone().unwrap_or_default(), None);
        let Ok(Some(Record::OffsetCommit(key, _))) = record else { return false };
        key.group == group && key.topic == topic && key.partition == index
    }
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    groups: SortedMap<String, Group>,
    /// In the order of their logs.
    pending: Vec<Pending>,
}

impl Groups {
    pub(super) fn offsets(&self) -> impl Iterator<Item = (&str, &str, PartitionIndex, Offset)> {
        let all = self
            .groups
            .iter()
            .flat_map(|(name, group)| group.offsets.0.iter().map(move |it| (name, it)));
        all.filter_map(|(name, ((topic, index), values))| {
            Some((name.as_str(), topic.as_str(), *index, values.last()?.1?))
        })
    }

    /// A transaction's record takes effect with its marker, unless a later record with the same key
    /// already has.
    pub(super) fn commit(&mut self, now: Moment, home: PartitionId, batch: &Batch) -> Verdict {
        let header = batch.header();
        let mut payloads = records_of(batch).into_iter().map(|record| record.payload);
        if let Some(marker) = Marker::of(batch) {
            while let Some(at) = self
                .pending
                .iter()
                .position(|pending| (pending.home, pending.producer) == (home, marker.producer))
            {
                let Pending { payload, is_ignored, .. } = self.pending.remove(at);
                if marker.is_commit && is_ignored.into_inner() {
                    return Err(format!(
                        "OffsetFetch with require_stable ignored an offset that producer {} then \
                         committed",
                        marker.producer.0
                    ));
                } else if marker.is_commit {
                    self.pending
                        .extract_if(..at, |earlier| earlier.payload.key == payload.key)
                        .for_each(drop);
                    self.apply(now, home, payload)?;
                }
            }
        } else if header.is_transactional() {
            let pending = |payload| Pending {
                home,
                producer: header.producer_id,
                since: now,
                payload,
                is_ignored: AtomicBool::new(false),
            };
            self.pending.extend(payloads.map(pending));
        } else {
            payloads.try_for_each(|payload| {
                self.pending.retain(|earlier| earlier.payload.key != payload.key);
                self.apply(now, home, payload)
            })?;
        }
        Ok(())
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other records appear in no checked response"
    )]
    fn apply(
        &mut self,
        now: Moment,
        home: PartitionId,
        Payload { key, value, .. }: Payload,
    ) -> Verdict {
        let key = key.unwrap_or_default();
        // The types of the records of share and streams groups, which `workload::share` and
        // `workload::streams` check.
        if matches!(key[..], [0, 10..=15 | 17 | 19..=23, ..]) {
            return Ok(());
        }
        let record = Record::decode(key, value)
            .ok()
            .flatten()
            .ok_or("cannot decode a group coordinator record")?;
        match record {
            Record::OffsetCommit(key, value) => {
                let offset = value.map(|value| value.offset);
                self.at(home, key.group).offsets.set(now, (key.topic, key.partition), offset);
            }
            Record::GroupMetadata(key, value) => {
                let assignments = value.map(|value| {
                    let members = value.members.into_iter().map(|it| (it.member_id, it.assignment));
                    (value.generation, members.collect())
                });
                self.at(home, key.group).generation.set(now, (), assignments);
            }
            Record::ConsumerGroupCurrentMemberAssignment(key, value) => {
                let assigned = value.map(|value| {
                    let topics = value.assigned_partitions.iter();
                    (value.member_epoch, parts(topics.map(|it| (it.topic_id, &it.partitions))))
                });
                self.at(home, key.group_id).members.set(now, key.member_id, assigned);
            }
            _ => {}
        }
        Ok(())
    }

    fn at(&mut self, home: PartitionId, name: String) -> &mut Group {
        self.groups.entry(name).or_insert(Group::new(Some(home)))
    }

    /// A group, and the earliest moment whose state a response may reflect.
    fn of(&self, name: &str, sent_at: Moment, responder: &impl Responder) -> (&Group, Moment) {
        static NONE: Group = Group::new(None);
        let group = self.groups.get(name).unwrap_or(&NONE);
        (group, group.home.and_then(|home| responder.leads(home)).map_or(0, |_| sent_at))
    }

    /// An acknowledged commit must have taken effect after its request was sent.
    pub(super) fn check_offset_commit(
        &self,
        sent_at: Moment,
        request: &OffsetCommitRequest,
        response: &OffsetCommitResponse,
        responder: &impl Responder,
    ) -> Verdict {
        let (group, _) = self.of(&request.group_id, sent_at, responder);
        for topic in &request.topics {
            // Denied topics come last in a response.
            let same = response.topics.iter().filter(|it| {
                if topic.name.is_empty() {
                    it.topic_id == topic.topic_id
                } else {
                    it.name == topic.name
                }
            });
            let accepted = same.flat_map(|it| &it.partitions).filter(|it| it.error_code.is_none());
            for sent in topic.partitions.iter().filter(|sent| {
                accepted.clone().any(|it| it.partition_index == sent.partition_index)
            }) {
                let key =
                    (responder.name(&topic.name, topic.topic_id).to_owned(), sent.partition_index);
                let offset = sent.committed_offset;
                if !group.offsets.since(sent_at, &key).skip(1).any(|set| set == Some(&offset)) {
                    return Err(format!(
                        "group {}: the commit of offset {offset} for {}-{} was acknowledged but \
                         not stored",
                        request.group_id, key.0, key.1
                    ));
                }
            }
        }
        Ok(())
    }

    /// A returned offset must have been the group's committed offset.
    pub(super) fn check_offset_fetch(
        &self,
        sent_at: Moment,
        request: &OffsetFetchRequest,
        response: &OffsetFetchResponse,
        responder: &impl Responder,
    ) -> Verdict {
        let check_offset = |name: &str, topic: &str, index: PartitionIndex, returned: Offset| {
            let known = self.pending.iter().filter(|pending| {
                request.require_stable
                    && pending.since < sent_at
                    && responder.leads(pending.home).is_some()
            });
            for pending in known.filter(|pending| pending.is_offset_of(name, topic, index)) {
                pending.is_ignored.store(true, Ordering::Relaxed);
            }
            let (group, oldest) = self.of(name, sent_at, responder);
            let was_committed = group
                .offsets
                .since(oldest, &(topic.to_owned(), index))
                .rev()
                .any(|held| *held.unwrap_or(&Offset::UNKNOWN) == returned);
            if was_committed {
                Ok(())
            } else {
                Err(format!(
                    "group {name}: OffsetFetch returned {returned} for {topic}-{index}, which was \
                     not its committed offset"
                ))
            }
        };
        for (topic, it) in with_topics(&response.topics, |it| &it.partitions) {
            if response.error_code.is_none() && it.error_code.is_none() {
                check_offset(
                    &request.group_id,
                    &topic.name,
                    it.partition_index,
                    it.committed_offset,
                )?;
            }
        }
        for group in response.groups.iter().filter(|group| group.error_code.is_none()) {
            let returned = with_topics(&group.topics, |it| &it.partitions);
            for (topic, it) in returned.filter(|(_, it)| it.error_code.is_none()) {
                let name = responder.name(&topic.name, topic.topic_id);
                check_offset(&group.group_id, name, it.partition_index, it.committed_offset)?;
            }
        }
        Ok(())
    }

    /// A classic member must get its assignment for its generation. In a KIP-848 group, the
    /// generation is its member epoch.
    pub(super) fn check_sync_group(
        &self,
        sent_at: Moment,
        request: &SyncGroupRequest,
        response: &SyncGroupResponse,
        responder: &impl Responder,
    ) -> Verdict {
        let SyncGroupRequest { group_id, member_id, generation_id, .. } = request;
        let (group, oldest) = self.of(group_id, sent_at, responder);
        let mut generations = group
            .generation
            .since(oldest, &())
            .flatten()
            .filter(|(generation, _)| generation == generation_id);
        let is_classic = generations
            .any(|(_, assignments)| assignments.get(member_id) == Some(&response.assignment));
        if !response.error_code.is_none()
            || is_classic
            || group
                .members
                .since(oldest, member_id)
                .flatten()
                .any(|(epoch, _)| epoch == generation_id)
        {
            return Ok(());
        }
        Err(format!(
            "group {group_id}: SyncGroup returned an assignment that is not committed for \
             generation {generation_id}, member {member_id}"
        ))
    }

    /// A KIP-848 member must get its epoch, and its assignment in that epoch.
    pub(super) fn check_heartbeat(
        &self,
        sent_at: Moment,
        request: &ConsumerGroupHeartbeatRequest,
        response: &ConsumerGroupHeartbeatResponse,
        responder: &impl Responder,
    ) -> Verdict {
        let (group, oldest) = self.of(&request.group_id, sent_at, responder);
        let member = response.member_id.as_ref().unwrap_or(&request.member_id);
        let returned = response.assignment.as_ref().map(|returned| {
            parts(returned.topic_partitions.iter().map(|it| (it.topic_id, &it.partitions)))
        });
        // The ACLs of a generated sequence can hide topics from a member. The specification checks
        // which.
        let may_hide = request.group_id.starts_with("klamm-spec-");
        let is_visible = |returned: &Parts, held: &Parts| {
            returned == held || (may_hide && returned.iter().all(|it| held.contains(it)))
        };
        let is_match = |assigned: Option<&(i32, Parts)>| match assigned {
            Some((epoch, held)) => {
                *epoch == response.member_epoch
                    && returned.as_ref().is_none_or(|returned| is_visible(returned, held))
            }
            None => response.member_epoch < 0,
        };
        if !response.error_code.is_none() || group.members.since(oldest, member).rev().any(is_match)
        {
            return Ok(());
        }
        Err(format!(
            "group {}: ConsumerGroupHeartbeat returned an epoch or assignment that was never \
             committed: member {member}, epoch {}",
            request.group_id, response.member_epoch
        ))
    }
}
