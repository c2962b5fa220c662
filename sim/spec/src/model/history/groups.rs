//! Groups under faults: an offset for each partition and an assignment for each member, according
//! to the committed records of `__consumer_offsets`.

use super::{Check, Moment, Reference, Responder, Verdict};
use crate::model::TopicPartition;
use crate::model::groups::consumer::Partitions;
use crate::model::groups::consumer_rules::partition_set;
use crate::model::register::{Register, since};
use crate::model::rule::require;
use crate::reads::{records_of, with_topics};
use bytes::Bytes;
use klamm_protocol::id::{Offset, PartitionId, PartitionIndex};
use klamm_protocol::wire::api::consumer_group_heartbeat::*;
use klamm_protocol::wire::api::offset_commit::*;
use klamm_protocol::wire::api::offset_fetch::*;
use klamm_protocol::wire::api::sync_group::*;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::CoordinatorRecord as Record;
use klamm_protocol::wire::records::marker::Marker;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Group {
    /// The partition that holds its records.
    home: Option<PartitionId>,
    offsets: BTreeMap<TopicPartition, Register<Offset>>,
    /// Classic protocol: the generation, and the leader's assignment for each member.
    generation: Register<(i32, BTreeMap<String, Bytes>)>,
    /// KIP-848: each member's epoch and assigned partitions.
    members: BTreeMap<String, Register<(i32, Partitions)>>,
}

impl Reference {
    /// The group, the topic, the partition and the offset of each commit that counts now.
    pub fn committed_offsets(&self) -> impl Iterator<Item = (&str, &str, PartitionIndex, Offset)> {
        self.groups.iter().flat_map(|(name, group)| {
            group.offsets.iter().filter_map(|((topic, index), offset)| {
                Some((name.as_str(), topic.as_str(), *index, *offset.current()?))
            })
        })
    }

    /// Like [`Self::commit`], for a partition of `__consumer_offsets`.
    ///
    /// # Errors
    /// Also if the batch is invalid there, or contradicts an earlier response.
    #[inline]
    pub fn commit_to_groups(&mut self, home: PartitionId, batch: &Batch) -> Verdict {
        self.commit(home, batch)?;
        let Some(Marker { producer, is_commit, .. }) = Marker::of(batch) else {
            return records_of(batch)
                .into_iter()
                .try_for_each(|it| self.apply(home, batch, it.payload));
        };
        let groups = self.groups.values_mut().filter(|it| it.home == Some(home));
        for offset in groups.flat_map(|it| it.offsets.values_mut()) {
            let was_ignored = offset.complete(self.now, producer, is_commit);
            require!(
                !was_ignored,
                "OffsetFetch with require_stable ignored an offset that producer {} then committed",
                producer.0
            );
        }
        Ok(())
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other records appear in no checked response"
    )]
    #[inline]
    fn apply(&mut self, home: PartitionId, batch: &Batch, payload: Payload) -> Verdict {
        let (now, key) = (self.now, payload.key.unwrap_or_default());
        // The types of the records of share and streams groups, which the simulator's
        // `workload::share` and `workload::streams` check.
        if matches!(key[..], [0, 10..=15 | 17 | 19..=23, ..]) {
            return Ok(());
        }
        let record = Record::decode(key, payload.value).ok().flatten();
        let transaction = batch.header().is_transactional().then_some(batch.header().producer_id);
        match record.ok_or("cannot decode a group coordinator record")? {
            Record::OffsetCommit(key, value) => {
                let offset = self.group(home, key.group).offsets.entry((key.topic, key.partition));
                offset.or_default().write(now, transaction, value.map(|it| it.offset));
            }
            _ if transaction.is_some() => return Err("a transaction has a group record".into()),
            Record::GroupMetadata(key, value) => {
                let assignments = value.map(|value| {
                    let members = value.members.into_iter().map(|it| (it.member_id, it.assignment));
                    (value.generation, members.collect())
                });
                self.group(home, key.group).generation.write(now, None, assignments);
            }
            Record::ConsumerGroupCurrentMemberAssignment(key, value) => {
                let assigned = value.map(|value| {
                    let all = with_topics(&value.assigned_partitions, |it| &it.partitions);
                    (value.member_epoch, all.map(|(it, index)| (it.topic_id, *index)).collect())
                });
                let member = self.group(home, key.group_id).members.entry(key.member_id);
                member.or_default().write(now, None, assigned);
            }
            _ => {}
        }
        Ok(())
    }

    fn group(&mut self, home: PartitionId, name: String) -> &mut Group {
        self.groups.entry(name).or_insert_with(|| Group { home: Some(home), ..Group::default() })
    }
}

impl<R: Responder> Check<'_, R> {
    /// A group, and the earliest moment whose state a response may reflect.
    fn group(&self, name: &str) -> (Option<&Group>, Moment) {
        let group = self.model.groups.get(name);
        (group, group.and_then(|it| self.responder.leads(it.home?)).map_or(0, |_| self.sent_at))
    }

    /// An acknowledged commit must have taken effect after its request was sent.
    pub(super) fn offset_commit(
        &self,
        request: &OffsetCommitRequest,
        response: &OffsetCommitResponse,
    ) -> Verdict {
        let (group, _) = self.group(&request.group_id);
        for (topic, sent) in with_topics(&request.topics, |it| &it.partitions) {
            let (index, offset) = (sent.partition_index, sent.committed_offset);
            // Denied topics come last in a response.
            let is_accepted = with_topics(&response.topics, |it| &it.partitions)
                .filter(|(_, it)| it.partition_index == index && it.error_code.is_none())
                .any(|(it, _)| {
                    if topic.name.is_empty() {
                        it.topic_id == topic.topic_id
                    } else {
                        it.name == topic.name
                    }
                });
            let name = self.responder.name(&topic.name, topic.topic_id);
            let stored = group.and_then(|it| it.offsets.get(&(name.to_owned(), index)));
            require!(
                !is_accepted || since(self.sent_at, stored).skip(1).any(|it| it == Some(&offset)),
                "group {}: the commit of offset {offset} for {name}-{index} was acknowledged but \
                 not stored",
                request.group_id
            );
        }
        Ok(())
    }

    /// A returned offset must have been the group's committed offset.
    pub(super) fn offset_fetch(
        &mut self,
        request: &OffsetFetchRequest,
        response: &OffsetFetchResponse,
    ) -> Verdict {
        let responder = self.responder;
        let mut check = |group: &str, topic: &str, index: PartitionIndex, returned: Offset| {
            let (_, oldest) = self.group(group);
            let offsets = self.model.groups.get_mut(group).map(|it| &mut it.offsets);
            let mut stored = offsets.and_then(|it| it.get_mut(&(topic.to_owned(), index)));
            for write in stored.iter_mut().flat_map(|it| &mut it.pending) {
                write.is_ignored |= request.require_stable && write.since < oldest;
            }
            let mut held = since(oldest, stored.as_deref()).rev();
            require!(
                held.any(|it| *it.unwrap_or(&Offset::UNKNOWN) == returned),
                "group {group}: OffsetFetch returned {returned} for {topic}-{index}, which was not \
                 its committed offset"
            );
            Verdict::Ok(())
        };
        for (topic, it) in with_topics(&response.topics, |it| &it.partitions) {
            if response.error_code.is_none() && it.error_code.is_none() {
                check(&request.group_id, &topic.name, it.partition_index, it.committed_offset)?;
            }
        }
        for group in response.groups.iter().filter(|group| group.error_code.is_none()) {
            let returned = with_topics(&group.topics, |it| &it.partitions);
            for (topic, it) in returned.filter(|(_, it)| it.error_code.is_none()) {
                let name = responder.name(&topic.name, topic.topic_id);
                check(&group.group_id, name, it.partition_index, it.committed_offset)?;
            }
        }
        Ok(())
    }

    /// A classic member must get its assignment for its generation. In a KIP-848 group, the
    /// generation is its member epoch.
    pub(super) fn sync(&self, request: &SyncGroupRequest, response: &SyncGroupResponse) -> Verdict {
        let SyncGroupRequest { group_id, member_id, generation_id, .. } = request;
        let (group, oldest) = self.group(group_id);
        let is_classic = since(oldest, group.map(|it| &it.generation))
            .flatten()
            .filter(|(generation, _)| generation == generation_id)
            .any(|(_, assignments)| assignments.get(member_id) == Some(&response.assignment));
        let mut epochs = since(oldest, group.and_then(|it| it.members.get(member_id))).flatten();
        require!(
            !response.error_code.is_none() || is_classic || epochs.any(|it| it.0 == *generation_id),
            "group {group_id}: SyncGroup returned an assignment that is not committed for \
             generation {generation_id}, member {member_id}"
        );
        Ok(())
    }

    /// A KIP-848 member must get its epoch, and its assignment in that epoch.
    pub(super) fn heartbeat(
        &self,
        request: &ConsumerGroupHeartbeatRequest,
        response: &ConsumerGroupHeartbeatResponse,
    ) -> Verdict {
        let (group_id, epoch) = (&request.group_id, response.member_epoch);
        let (group, oldest) = self.group(group_id);
        let member = response.member_id.as_ref().unwrap_or(&request.member_id);
        let returned = response.assignment.as_ref().map(|it| partition_set(&it.topic_partitions));
        // The ACLs of a generated sequence can hide topics from a member. The rules of the idle
        // cluster check which.
        let may_hide = group_id.starts_with(crate::model::NAMESPACE);
        let is_visible = |held: &Partitions| {
            returned.as_ref().is_none_or(|it| it == held || (may_hide && it.is_subset(held)))
        };
        let is_committed = since(oldest, group.and_then(|it| it.members.get(member)))
            .rev()
            .any(|assigned| assigned.map_or(epoch < 0, |it| it.0 == epoch && is_visible(&it.1)));
        require!(
            !response.error_code.is_none() || is_committed,
            "group {group_id}: ConsumerGroupHeartbeat returned an epoch or assignment that was \
             never committed: member {member}, epoch {epoch}"
        );
        Ok(())
    }
}
