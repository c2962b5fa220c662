//! Offset requests: commit, fetch and delete. Membership checks are delegated to the group.

use super::capacity::{Growth, LimitExceeded, OFFSET_BYTES, ResponseBudget, TOPIC_BYTES};
use super::entry::{AnyGroup, GroupEntry};
use super::held::{Body, set_fetch_error};
use super::offsets::{Committed, Offsets};
use super::records::Event;
use super::{Caller, Coordinator};
use crate::Topics;
use crate::runtime::Mark;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use klamm_protocol::wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use klamm_protocol::wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use klamm_protocol::{guard, mutant, probe};

/// How much the offsets accepted so far in one request grow their group.
#[derive(Default)]
struct CommitGrowth {
    bytes: usize,
    /// The limit for which an offset was rejected.
    full: Option<LimitExceeded>,
}

impl Coordinator {
    /// `OffsetCommit`
    pub fn commit(
        &mut self,
        now: Now,
        caller: &Caller,
        body: &OffsetCommitRequest,
        topics: &dyn Topics,
    ) {
        let validated = self.validate_commit(caller.version, body);
        let (response, events) = self.plan_commits(now, caller.version, body, validated, topics);
        let mut needs = None;
        if let Ok(at) = validated
            && !events.is_empty()
        {
            self.write(now, at, &events);
            if self.group_entry(at, &body.group_id).and_then(GroupEntry::classic).is_some() {
                self.on_group(now, at, &body.group_id, |group, ctx| {
                    group.committed(&body.member_id, ctx)
                });
            }
            needs = Some((at, self.shard(at).last_append(&body.group_id)));
        }
        self.respond(now, caller.token, Body::Commit(response), needs);
    }

    /// The response to a commit, and the events of the offsets that it accepts. `validated` is the
    /// group's partition, if the sender may commit at all.
    pub(super) fn plan_commits(
        &mut self,
        now: Now,
        version: i16,
        body: &OffsetCommitRequest,
        validated: Result<PartitionIndex, ErrorCode>,
        topics: &dyn Topics,
    ) -> (OffsetCommitResponse, Vec<Event>) {
        let validated =
            validated.and_then(|at| self.check_ownership(at, version, body, topics).map(|()| at));
        let fits_batch = written_bytes(version, body, topics) <= COMMIT_BYTES_MAX;
        let mut events = Vec::new();
        let mut response = OffsetCommitResponse::default();
        let mut growth = CommitGrowth::default();
        for topic in &body.topics {
            let known = resolve(version, topic, topics);
            let decide = |partition: &OffsetCommitRequestPartition| {
                let outcome = known.and_then(|(name, id, partitions)| {
                    if !(0..partitions).contains(&partition.partition_index.0) {
                        return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                    }
                    let at = validated?;
                    let event = self.plan_commit(now, body, (name, id), partition)?;
                    if !fits_batch {
                        return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
                    }
                    self.check_offset_capacity(at, &event, events.last(), &mut growth)?;
                    events.push(event);
                    Ok(())
                });
                OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: outcome.err().unwrap_or(ErrorCode::NONE),
                }
            };
            let partitions = topic.partitions.iter().map(decide).collect();
            response.topics.push(OffsetCommitResponseTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partitions,
            });
        }
        if let Some(full) = growth.full {
            self.warn_limit_reached(now, &body.group_id, full);
        }
        (response, events)
    }

    /// Whether there is room for the offset of `event`, which follows `previous` in its request.
    /// One that replaces another always fits.
    fn check_offset_capacity(
        &self,
        at: PartitionIndex,
        event: &Event,
        previous: Option<&Event>,
        growth: &mut CommitGrowth,
    ) -> Result<(), ErrorCode> {
        let Event::Offset { group, topic, partition, value: Some(value) } = event else {
            return Ok(());
        };
        let none = Offsets::default();
        let offsets = self.group_entry(at, group).map_or(&none, |entry| &entry.offsets);
        let mut more = offsets.growth(group, topic, *partition, &value.metadata);
        if more == 0 {
            return Ok(());
        }
        if !offsets.has_topic(topic)
            && !matches!(previous, Some(Event::Offset { topic: before, .. }) if before == topic)
        {
            more += TOPIC_BYTES;
        }
        if let Err(full) = self.check_capacity(at, group, Growth::Offsets(growth.bytes + more)) {
            growth.full = Some(full);
            return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
        }
        growth.bytes += more;
        Ok(())
    }

    pub(super) fn validate_commit(
        &self,
        version: i16,
        body: &OffsetCommitRequest,
    ) -> Result<PartitionIndex, ErrorCode> {
        // For compatibility with old clients, the empty group id may have offsets, but no members.
        let at = self.active_partition(&body.group_id)?;
        let generation = body.generation_id_or_member_epoch;
        let Some(entry) = self.group_entry(at, &body.group_id) else {
            return match version {
                // A consumer without group management stores its offsets in an empty group.
                _ if generation < 0 => Ok(at),
                9.. => Err(ErrorCode::GROUP_ID_NOT_FOUND),
                _ => Err(ErrorCode::ILLEGAL_GENERATION),
            };
        };
        match &entry.group {
            AnyGroup::Classic(group) => group.validate_commit(
                &body.member_id,
                body.group_instance_id.as_deref(),
                generation,
            )?,
            AnyGroup::Consumer(group) => {
                group.validate_commit(&body.member_id, generation, version)?
            }
            AnyGroup::Streams(group) => {
                group.members.validate_commit(&body.member_id, generation, version)?
            }
            AnyGroup::Share(_) => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
        }
        Ok(at)
    }

    /// A member of a consumer or streams group with an older epoch must hold every partition that
    /// its commit would write.
    fn check_ownership(
        &self,
        at: PartitionIndex,
        version: i16,
        body: &OffsetCommitRequest,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        let Some((entry, group)) =
            self.group_entry(at, &body.group_id).and_then(|entry| Some((entry, entry.members()?)))
        else {
            return Ok(());
        };
        for topic in &body.topics {
            let Ok((name, id, partitions)) = resolve(version, topic, topics) else { continue };
            let id = entry.streams().and_then(|streams| streams.key_of(name)).unwrap_or(id);
            for partition in topic.partitions.iter().filter(|it| {
                (0..partitions).contains(&it.partition_index.0) && self.metadata_fits(it)
            }) {
                group.validate_partition_commit(
                    &body.member_id,
                    body.generation_id_or_member_epoch,
                    id,
                    partition.partition_index,
                )?;
            }
        }
        Ok(())
    }

    fn metadata_fits(&self, partition: &OffsetCommitRequestPartition) -> bool {
        partition
            .committed_metadata
            .as_ref()
            .is_none_or(|metadata| metadata.encode_utf16().count() <= self.config.metadata_max)
    }

    fn plan_commit(
        &self,
        now: Now,
        body: &OffsetCommitRequest,
        (name, id): (&str, Uuid),
        partition: &OffsetCommitRequestPartition,
    ) -> Result<Event, ErrorCode> {
        if !self.metadata_fits(partition) {
            return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
        }
        let metadata = partition.committed_metadata.clone().unwrap_or_default();
        let expires = if body.retention_time_ms < 0 {
            Timestamp::NONE
        } else {
            Timestamp(now.wall.0.saturating_add(body.retention_time_ms))
        };
        let value = Committed {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata,
            at: now.wall,
            expires,
            topic: id,
        };
        let group = body.group_id.clone();
        let topic = name.to_owned();
        Ok(Event::Offset { group, topic, partition: partition.partition_index, value: Some(value) })
    }

    /// `OffsetFetch`
    pub fn fetch(
        &mut self,
        now: Now,
        caller: &Caller,
        body: OffsetFetchRequest,
        topics: &dyn Topics,
    ) {
        let version = caller.version;
        let require_stable = guard!(PendingOffsetRead, body.require_stable);
        let requested = if version >= 8 {
            body.groups
        } else {
            vec![to_batched_request(body.group_id, body.topics)]
        };
        let mut needs: Vec<(PartitionIndex, Mark)> = Vec::new();
        let mut groups = Vec::new();
        let mut budget = self.budget(requested.iter().map(|group| &group.group_id));
        for group in requested {
            self.clean_up_group(now, &group.group_id);
            let found = self.active_partition(&group.group_id);
            needs.extend(found.ok().map(|at| (at, self.shard(at).last_append(&group.group_id))));
            groups.push(match found {
                Ok(at) if require_stable => self.withhold_unstable(
                    at,
                    self.fetch_group(at, version, group, topics, &mut budget),
                    topics,
                ),
                Ok(at) => self.fetch_group(at, version, group, topics, &mut budget),
                Err(code) => failed_group(group, code),
            });
        }
        let response = if version >= 8 {
            batched_response(groups)
        } else {
            single_group_response(version, groups.remove(0))
        };
        self.respond(now, caller.token, Body::Fetch(response, version), needs);
    }

    /// KIP-447: a consumer must not start from an offset that an open transaction may be about to
    /// replace.
    fn withhold_unstable(
        &self,
        at: PartitionIndex,
        mut group: OffsetFetchResponseGroup,
        topics: &dyn Topics,
    ) -> OffsetFetchResponseGroup {
        let pending: SortedSet<(&str, PartitionIndex)> =
            self.shard(at).pending.of_group(&group.group_id).collect();
        for topic in &mut group.topics {
            let name = topics.by_id(topic.topic_id).map_or(topic.name.as_str(), |(name, _)| name);
            for partition in topic
                .partitions
                .iter_mut()
                .filter(|partition| pending.contains(&(name, partition.partition_index)))
            {
                probe!("an offset is withheld because a transaction is about to commit another");
                *partition = OffsetFetchResponsePartitions {
                    error_code: ErrorCode::UNSTABLE_OFFSET_COMMIT,
                    ..no_offset(partition.partition_index)
                };
            }
        }
        group
    }

    fn fetch_group(
        &self,
        at: PartitionIndex,
        version: i16,
        requested: OffsetFetchRequestGroup,
        topics: &dyn Topics,
        budget: &mut ResponseBudget,
    ) -> OffsetFetchResponseGroup {
        let OffsetFetchRequestGroup { group_id, topics: requested_topics, member_id, member_epoch } =
            requested;
        if let Some(group) = self.group_entry(at, &group_id).and_then(GroupEntry::members)
            && let Err(error_code) = group.validate_fetch(member_id.as_deref(), member_epoch)
        {
            return OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code };
        }
        let topics = match requested_topics {
            Some(requested_topics) => requested_topics
                .into_iter()
                .map(|topic| self.fetch_topic(at, version, &group_id, topic, topics, budget))
                .collect(),
            None => match budget.take(
                self.group_entry(at, &group_id).map_or(0, |entry| entry.offsets.bytes(&group_id)),
            ) {
                Ok(()) => self.fetch_all(at, version, &group_id, topics),
                Err(error_code) => {
                    return OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code };
                }
            },
        };
        OffsetFetchResponseGroup { group_id, topics, error_code: ErrorCode::NONE }
    }

    fn fetch_topic(
        &self,
        at: PartitionIndex,
        version: i16,
        group: &str,
        requested: OffsetFetchRequestTopics,
        topics: &dyn Topics,
        budget: &mut ResponseBudget,
    ) -> OffsetFetchResponseTopics {
        let OffsetFetchRequestTopics { name, topic_id, partition_indexes } = requested;
        let known = if version >= 10 {
            topics
                .by_id(topic_id)
                .map(|(name, _)| (name.to_owned(), topic_id))
                .ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
        } else {
            Ok((name.clone(), topics.by_name(&name).map_or(Uuid::ZERO, |(id, _)| id)))
        };
        let fetch_partition = |index: PartitionIndex| {
            let (name, id) = match &known {
                Ok(known) => known,
                Err(error) => {
                    return OffsetFetchResponsePartitions {
                        error_code: *error,
                        ..no_offset(index)
                    };
                }
            };
            let committed =
                self.group_entry(at, group).and_then(|entry| entry.offsets.get(name, index));
            let Some(committed) = committed.filter(|committed| committed.is_of(*id)) else {
                return no_offset(index);
            };
            match budget.take(OFFSET_BYTES + committed.metadata.len()) {
                Ok(()) => fetched_offset(index, committed),
                Err(error_code) => OffsetFetchResponsePartitions { error_code, ..no_offset(index) },
            }
        };
        let partitions = partition_indexes.into_iter().map(fetch_partition).collect();
        OffsetFetchResponseTopics { name, topic_id, partitions }
    }

    fn fetch_all(
        &self,
        at: PartitionIndex,
        version: i16,
        group: &str,
        topics: &dyn Topics,
    ) -> Vec<OffsetFetchResponseTopics> {
        let Some(entry) = self.group_entry(at, group) else { return Vec::new() };
        let mut all = Vec::new();
        for (name, partitions) in entry.offsets.iter() {
            let topic_id = topics.by_name(name).map_or(Uuid::ZERO, |(id, _)| id);
            let current = partitions.iter().filter(|(_, committed)| committed.is_of(topic_id));
            let partitions: Vec<_> =
                current.map(|(index, committed)| fetched_offset(*index, committed)).collect();
            // A deleted topic has no id for the response.
            if partitions.is_empty() || (version >= 10 && topic_id == Uuid::ZERO) {
                continue;
            }
            all.push(OffsetFetchResponseTopics { name: name.to_owned(), topic_id, partitions });
        }
        all
    }

    /// `OffsetDelete`
    pub fn delete_offsets(
        &mut self,
        now: Now,
        caller: &Caller,
        body: &OffsetDeleteRequest,
        topics: &dyn Topics,
    ) {
        let found = if body.group_id.is_empty() {
            Err(ErrorCode::INVALID_GROUP_ID)
        } else {
            self.active_partition(&body.group_id)
        };
        let found = found.and_then(|at| {
            let group = &self
                .group_entry(at, &body.group_id)
                .filter(|entry| entry.share().is_none())
                .ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?
                .group;
            // Subscriptions are known only for groups of consumers.
            if group.is_empty() || group.has_consumer_protocol() {
                Ok(at)
            } else {
                Err(ErrorCode::NON_EMPTY_GROUP)
            }
        });
        let at = match found {
            Ok(at) => at,
            Err(error_code) => {
                return self.reply(
                    caller.token,
                    OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() }.into(),
                );
            }
        };
        let mut events = Vec::new();
        let named = body
            .topics
            .iter()
            .map(|topic| topic.name.as_str())
            .filter(|name| topics.by_name(name).is_some())
            .collect();
        let subscribed = self
            .group_entry(at, &body.group_id)
            .expect("found above")
            .group
            .filter_subscribed(named);
        let delete = |topic: &OffsetDeleteRequestTopic| {
            self.plan_delete(at, &body.group_id, topic, &subscribed, topics, &mut events)
        };
        let response = OffsetDeleteResponse {
            topics: body.topics.iter().map(delete).collect(),
            ..OffsetDeleteResponse::default()
        };
        self.write(now, at, &events);
        let last_append = self.shard(at).last_append(&body.group_id);
        self.respond(now, caller.token, Body::DeleteOffsets(response), [(at, last_append)]);
    }

    fn plan_delete(
        &self,
        at: PartitionIndex,
        group: &str,
        requested: &OffsetDeleteRequestTopic,
        subscribed: &SortedSet<&str>,
        topics: &dyn Topics,
        events: &mut Vec<Event>,
    ) -> OffsetDeleteResponseTopic {
        let entry = self.group_entry(at, group).expect("the caller found it");
        let known = topics.by_name(&requested.name).map_or(0, |(_, partitions)| partitions);
        let mut response =
            OffsetDeleteResponseTopic { name: requested.name.clone(), partitions: Vec::new() };
        for partition in requested.partitions.iter().map(|partition| partition.partition_index) {
            let error_code = if !(0..known).contains(&partition.0) {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            } else if subscribed.contains(requested.name.as_str()) {
                ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
            } else {
                ErrorCode::NONE
            };
            let exists = entry.offsets.get(&requested.name, partition).is_some()
                || self.shard(at).pending.contains(group, &requested.name, partition);
            if error_code == ErrorCode::NONE && exists {
                events.push(Event::Offset {
                    group: group.to_owned(),
                    topic: requested.name.clone(),
                    partition,
                    value: None,
                });
            }
            response
                .partitions
                .push(OffsetDeleteResponsePartition { partition_index: partition, error_code });
        }
        response
    }
}

/// The name, id and partition count of a topic in a commit.
fn resolve<'a>(
    version: i16,
    topic: &'a OffsetCommitRequestTopic,
    topics: &'a dyn Topics,
) -> Result<(&'a str, Uuid, i32), ErrorCode> {
    if version >= 10 {
        topics
            .by_id(topic.topic_id)
            .map(|(name, partitions)| (name, topic.topic_id, partitions))
            .ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
    } else {
        topics
            .by_name(&topic.name)
            .map(|(id, partitions)| (&*topic.name, id, partitions))
            .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }
}

fn no_offset(partition_index: PartitionIndex) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: Offset::UNKNOWN,
        committed_leader_epoch: LeaderEpoch(-1),
        metadata: Some(String::new()),
        error_code: ErrorCode::NONE,
    }
}

fn fetched_offset(
    partition_index: PartitionIndex,
    committed: &Committed,
) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.offset,
        committed_leader_epoch: committed.leader_epoch,
        metadata: Some(committed.metadata.clone()),
        error_code: ErrorCode::NONE,
    }
}

/// Converts a single-group request (before version 8) to the batched form. Version 1 has no null
/// topic list, so an empty list means no topics.
fn to_batched_request(
    group_id: String,
    topics: Option<Vec<klamm_protocol::wire::api::offset_fetch::OffsetFetchRequestTopic>>,
) -> OffsetFetchRequestGroup {
    let topic = |topic: klamm_protocol::wire::api::offset_fetch::OffsetFetchRequestTopic| {
        OffsetFetchRequestTopics {
            name: topic.name,
            topic_id: Uuid::ZERO,
            partition_indexes: topic.partition_indexes,
        }
    };
    let topics = topics.map(|topics| topics.into_iter().map(topic).collect());
    OffsetFetchRequestGroup { group_id, topics, ..OffsetFetchRequestGroup::default() }
}

/// The error response for a group. It lists the requested partitions without offsets, because
/// version 1 reports errors per partition.
fn failed_group(group: OffsetFetchRequestGroup, code: ErrorCode) -> OffsetFetchResponseGroup {
    mutant!(LoadNotFinished, let code = if code.0 == 14 { ErrorCode::NONE } else { code });
    let topic = |topic: OffsetFetchRequestTopics| OffsetFetchResponseTopics {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic.partition_indexes.into_iter().map(no_offset).collect(),
    };
    let topics = group.topics.unwrap_or_default().into_iter().map(topic).collect();
    OffsetFetchResponseGroup { group_id: group.group_id, error_code: code, topics }
}

fn batched_response(mut groups: Vec<OffsetFetchResponseGroup>) -> OffsetFetchResponse {
    for group in groups.iter_mut().filter(|group| group.error_code != ErrorCode::NONE) {
        group.topics.clear();
    }
    OffsetFetchResponse { groups, ..OffsetFetchResponse::default() }
}

fn single_group_response(version: i16, group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
    let partition = |partition: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    let topics = group.topics.into_iter().map(topic).collect();
    let mut response = OffsetFetchResponse { topics, ..OffsetFetchResponse::default() };
    if group.error_code != ErrorCode::NONE {
        set_fetch_error(&mut response, version, group.error_code);
    }
    response
}

/// The maximum size of a commit in the log, where each record repeats the group and topic. Kafka's
/// coordinator also writes no batch larger than its topic accepts.
const COMMIT_BYTES_MAX: usize = 1 << 20;

fn written_bytes(version: i16, body: &OffsetCommitRequest, topics: &dyn Topics) -> usize {
    /// The size of a record without its strings.
    const RECORD: usize = 62;
    let of_topic = |topic: &OffsetCommitRequestTopic| -> usize {
        let name = if version >= 10 {
            topics.by_id(topic.topic_id).map_or(0, |(name, _)| name.len())
        } else {
            topic.name.len()
        };
        let each = RECORD + body.group_id.len() + name;
        topic
            .partitions
            .iter()
            .map(|partition| each + partition.committed_metadata.as_ref().map_or(0, String::len))
            .sum()
    };
    body.topics.iter().map(of_topic).sum()
}
