//! OffsetCommit, TxnOffsetCommit, OffsetDelete and OffsetFetch.

use super::classic::{CONSUMER, State};
use super::{Unspecified, code};
use crate::model::admin::{Operation, Resource};
use crate::model::differences::Difference;
use crate::model::register::{IDLE, Register};
use crate::model::rule::{Call, Expected, Rule, check, entry, order_like};
use crate::model::{Model, TopicPartition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::api::offset_commit::*;
use klamm_protocol::wire::api::offset_delete::*;
use klamm_protocol::wire::api::offset_fetch::*;
use klamm_protocol::wire::api::txn_offset_commit::*;
use std::collections::{BTreeMap, BTreeSet};

/// A group's commits. Each partition has a committed or a pending one.
pub(super) type Offsets = BTreeMap<TopicPartition, Register<Commit>>;

#[derive(Clone, Debug)]
pub(super) struct Commit {
    partition: TopicPartition,
    offset: Offset,
    leader_epoch: LeaderEpoch,
    metadata: String,
}

impl Model {
    /// Applies a transaction marker to one partition of the offsets topic.
    pub(crate) fn complete_offsets(
        &mut self,
        partition: PartitionIndex,
        producer: ProducerId,
        is_commit: bool,
    ) {
        for (group, offsets) in &mut self.groups.offsets {
            if self.cluster.offsets_partition(group) == partition {
                offsets.values_mut().for_each(|it| _ = it.complete(IDLE, producer, is_commit));
                offsets.retain(|_, it| it.current().is_some() || !it.pending.is_empty());
            }
        }
    }

    /// Applies the deletion of a topic to the groups.
    pub(crate) fn delete_topic_offsets(&mut self, topic: &str) {
        for (group, offsets) in &mut self.groups.offsets {
            offsets.retain(|key, _| key.0 != topic);
            self.groups.uncommitted.insert(group.clone());
        }
    }

    pub(crate) fn offset_metadata_max(&self) -> usize {
        self.cluster.number("offset.metadata.max.bytes", 4096) as usize
    }
}

/// The name of a topic, which a request gives by its id from version 10.
fn resolve<'a>(
    model: &'a Model,
    version: i16,
    name: &'a String,
    id: Uuid,
) -> Result<&'a String, ErrorCode> {
    if version >= 10 { model.topic_name(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID) } else { Ok(name) }
}

impl Rule for OffsetCommitRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = commit(self, None, model, call);
        order_like(&mut topics, &actual.topics, |it| (it.name.clone(), it.topic_id));
        for (topic, actual) in topics.iter_mut().zip(&actual.topics) {
            order_like(&mut topic.partitions, &actual.partitions, |it| it.partition_index);
        }
        Ok(OffsetCommitResponse { topics, ..Default::default() })
    }
}

impl Rule for TxnOffsetCommitRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        let results = commit(&without_transaction(self.clone()), Some(self), model, call);
        for OffsetCommitResponseTopic { name, topic_id, partitions } in results {
            let actual = entry(&actual.topics, |it| it.name == name && it.topic_id == topic_id);
            let convert = |OffsetCommitResponsePartition { partition_index, error_code }| {
                let shown = entry(&actual.partitions, |it| it.partition_index == partition_index);
                let error_code = model.verification_error(error_code, shown.error_code);
                TxnOffsetCommitResponsePartition { partition_index, error_code }
            };
            let mut partitions: Vec<_> = partitions.into_iter().map(convert).collect();
            order_like(&mut partitions, &actual.partitions, |it| it.partition_index);
            topics.push(TxnOffsetCommitResponseTopic { name, topic_id, partitions });
        }
        order_like(&mut topics, &actual.topics, |it| (it.name.clone(), it.topic_id));
        Ok(TxnOffsetCommitResponse { topics, ..Default::default() })
    }
}

fn without_transaction(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let partition = |it: TxnOffsetCommitRequestPartition| OffsetCommitRequestPartition {
        partition_index: it.partition_index,
        committed_offset: it.committed_offset,
        committed_leader_epoch: it.committed_leader_epoch,
        committed_metadata: it.committed_metadata,
    };
    let topic =
        |TxnOffsetCommitRequestTopic { name, topic_id, partitions }| OffsetCommitRequestTopic {
            name,
            topic_id,
            partitions: partitions.into_iter().map(partition).collect(),
        };
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: request.topics.into_iter().map(topic).collect(),
        ..Default::default()
    }
}

/// Version 6 of TxnOffsetCommit has the topic ids and the errors of version 10 of OffsetCommit.
fn commit_version(transaction: Option<&TxnOffsetCommitRequest>, call: &Call) -> i16 {
    if transaction.is_some() && call.version >= 6 { 10 } else { call.version }
}

/// Returns the result of each partition. The broker's own checks precede the coordinator's, which
/// fail all remaining partitions.
fn commit(
    request: &OffsetCommitRequest,
    transaction: Option<&TxnOffsetCommitRequest>,
    model: &mut Model,
    call: &Call,
) -> Vec<OffsetCommitResponseTopic> {
    let may_write = transaction.is_none_or(|it| {
        model.allows(Operation::Write, Resource::TransactionalId, &it.transactional_id)
    });
    let authorized = check(may_write, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        .and(model.authorize_group(Operation::Read, &request.group_id));
    let (version, mut commits) = (commit_version(transaction, call), Vec::new());
    for topic in &request.topics {
        let name = authorized.and(resolve(model, version, &topic.name, topic.topic_id));
        commits.extend(topic.partitions.iter().map(|it| {
            model.access(Operation::Read, name?, it.partition_index)?;
            Ok(Commit {
                partition: (name?.clone(), it.partition_index),
                offset: it.committed_offset,
                leader_epoch: it.committed_leader_epoch,
                metadata: it.committed_metadata.clone().unwrap_or_default(),
            })
        }));
    }
    let limit = model.offset_metadata_max();
    let check_size = |it: &Commit| {
        check(it.metadata.encode_utf16().count() <= limit, ErrorCode::OFFSET_METADATA_TOO_LARGE)
    };
    let valid = commits.iter().flatten().filter(|it| check_size(it).is_ok()).cloned().collect();
    let written = if commits.iter().any(Result::is_ok) {
        write(request, transaction, valid, model, call)
    } else {
        Ok(())
    };
    let mut errors =
        commits.into_iter().map(|it| code(&it.and_then(|it| written.and(check_size(&it)))));
    let results = |OffsetCommitRequestTopic { name, topic_id, partitions }| {
        let result = |(partition_index, error_code)| OffsetCommitResponsePartition {
            partition_index,
            error_code,
        };
        let indexes = partitions.iter().map(|it| it.partition_index);
        let partitions = indexes.zip(&mut errors).map(result).collect();
        OffsetCommitResponseTopic { name, topic_id, partitions }
    };
    request.topics.iter().cloned().map(results).collect()
}

fn write(
    request: &OffsetCommitRequest,
    transaction: Option<&TxnOffsetCommitRequest>,
    commits: Vec<Commit>,
    model: &mut Model,
    call: &Call,
) -> Result<(), ErrorCode> {
    let id = &request.group_id;
    model.check_group_coordinator(id, call)?;
    if let Some(transaction) = transaction {
        model.verify_offset_commit(transaction, call.version)?;
    }
    check_committer(
        request,
        transaction.is_some(),
        &commits,
        model,
        commit_version(transaction, call),
    )?;
    if !model.groups.exists(id) {
        model.groups.exclude_if(commits.is_empty(), Unspecified::UnwrittenChange);
        model.groups.classic.entry(id.clone()).or_default();
    }
    let offsets = model.groups.offsets.entry(id.clone()).or_default();
    for commit in commits {
        let offset = offsets.entry(commit.partition.clone()).or_default();
        offset.write(IDLE, transaction.map(|it| it.producer_id), Some(commit));
    }
    Ok(())
}

fn check_committer(
    request: &OffsetCommitRequest,
    is_transactional: bool,
    commits: &[Commit],
    model: &Model,
    version: i16,
) -> Result<(), ErrorCode> {
    let id = &request.group_id;
    let epoch = request.generation_id_or_member_epoch;
    let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
    if (epoch < 0 && !model.groups.is_active(id))
        || (epoch == -1 && is_anonymous && is_transactional)
    {
        return Ok(());
    }
    if let Some(group) = model.groups.classic.get(id) {
        if epoch < 0 && is_anonymous {
            return check(is_transactional, ErrorCode::UNKNOWN_MEMBER_ID);
        }
        group.find_current(&request.member_id, &request.group_instance_id, epoch)?;
        return check(
            is_transactional || group.state != State::CompletingRebalance,
            ErrorCode::REBALANCE_IN_PROGRESS,
        );
    }
    // Older versions lack the errors of the consumer protocol.
    let newer = |error| if version >= 9 { error } else { ErrorCode::ILLEGAL_GENERATION };
    let group = model.groups.consumer.get(id).ok_or(newer(ErrorCode::GROUP_ID_NOT_FOUND))?;
    let member = group.members.get(&request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
    check(is_transactional || version >= 9, ErrorCode::UNSUPPORTED_VERSION)?;
    let holds_all = commits
        .iter()
        .all(|it| member.may_commit(epoch, (model.topics[&it.partition.0].id, it.partition.1)));
    check(epoch <= member.epoch && holds_all, newer(ErrorCode::STALE_MEMBER_EPOCH))
}

impl Rule for OffsetDeleteRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let id = &self.group_id;
        let classic = model.groups.classic.get(id);
        let consumer = model.groups.consumer.get(id);
        let admitted = model
            .admit_to_group(Operation::Delete, id, call)
            .and(check(model.groups.exists(id), ErrorCode::GROUP_ID_NOT_FOUND))
            .and(check(
                classic.is_none_or(|it| it.state == State::Empty || it.protocol_type == CONSUMER),
                ErrorCode::NON_EMPTY_GROUP,
            ));
        if let Err(error_code) = admitted {
            return Ok(OffsetDeleteResponse { error_code, ..Default::default() });
        }
        let mut topics = Vec::new();
        for OffsetDeleteRequestTopic { name, partitions: requested } in &self.topics {
            let is_subscribed = classic.is_some_and(|it| it.subscribes_to(name))
                || consumer.is_some_and(|it| it.subscribes_to(name));
            let mut partitions = Vec::new();
            for partition_index in requested.iter().map(|it| it.partition_index) {
                let result = model
                    .access(Operation::Read, name, partition_index)
                    .and(check(!is_subscribed, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC));
                if let (Ok(()), Some(offsets)) = (result, model.groups.offsets.get_mut(id)) {
                    offsets.remove(&(name.clone(), partition_index));
                }
                partitions.push(OffsetDeleteResponsePartition {
                    partition_index,
                    error_code: code(&result),
                });
            }
            order_like(
                &mut partitions,
                &entry(&actual.topics, |it| it.name == *name).partitions,
                |it| it.partition_index,
            );
            topics.push(OffsetDeleteResponseTopic { name: name.clone(), partitions });
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone());
        Ok(OffsetDeleteResponse { topics, ..Default::default() })
    }
}

impl Rule for OffsetFetchRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if call.version < 8 {
            return Ok(fetch_single_group(self, model, call, actual));
        }
        let mut groups: Vec<_> =
            self.groups.iter().map(|it| fetch(it, self.require_stable, model, call)).collect();
        order_like(&mut groups, &actual.groups, |it| it.group_id.clone());
        for (group, actual) in groups.iter_mut().zip(&actual.groups) {
            order_like(&mut group.topics, &actual.topics, |it| (it.name.clone(), it.topic_id));
            for (topic, actual) in group.topics.iter_mut().zip(&actual.topics) {
                order_like(&mut topic.partitions, &actual.partitions, |it| it.partition_index);
            }
        }
        Ok(OffsetFetchResponse { groups, ..Default::default() })
    }
}

fn fetch_single_group(
    request: &OffsetFetchRequest,
    model: &mut Model,
    call: &Call,
    actual: &OffsetFetchResponse,
) -> OffsetFetchResponse {
    let topic = |OffsetFetchRequestTopic { name, partition_indexes }| OffsetFetchRequestTopics {
        name,
        topic_id: Uuid::ZERO,
        partition_indexes,
    };
    let topics = request.topics.clone().map(|it| it.into_iter().map(topic).collect());
    let group = OffsetFetchRequestGroup {
        group_id: request.group_id.clone(),
        topics,
        ..Default::default()
    };
    let fetched = fetch(&group, request.require_stable, model, call);
    let partition = |it: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: it.partition_index,
        committed_offset: it.committed_offset,
        committed_leader_epoch: it.committed_leader_epoch,
        metadata: it.metadata,
        error_code: it.error_code,
    };
    let mut topics = Vec::new();
    for OffsetFetchResponseTopics { name, partitions, .. } in fetched.topics {
        let mut partitions: Vec<_> = partitions.into_iter().map(partition).collect();
        order_like(
            &mut partitions,
            &entry(&actual.topics, |it| it.name == name).partitions,
            |it| it.partition_index,
        );
        topics.push(OffsetFetchResponseTopic { name, partitions });
    }
    order_like(&mut topics, &actual.topics, |it| it.name.clone());
    OffsetFetchResponse { topics, error_code: fetched.error_code, ..Default::default() }
}

fn fetch(
    request: &OffsetFetchRequestGroup,
    is_stable: bool,
    model: &mut Model,
    call: &Call,
) -> OffsetFetchResponseGroup {
    let group_id = request.group_id.clone();
    let admitted = model
        .admit_to_group(Operation::Describe, &group_id, call)
        .and(check_fetcher(request, model));
    match admitted {
        // Version 1 has no field for a group's error, and repeats it for each partition.
        Err(error_code) if call.version > 1 => {
            return OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code };
        }
        Ok(()) if is_stable => drop(model.groups.uncommitted.remove(&group_id)),
        _ => {}
    }
    let none = Offsets::new();
    let offsets = model.groups.offsets.get(&group_id).unwrap_or(&none);
    let mut topics = Vec::new();
    for topic in request.topics.clone().unwrap_or_else(|| committed_topics(offsets, model, call)) {
        let look_up = |index| {
            let name = admitted.and(resolve(model, call.version, &topic.name, topic.topic_id))?;
            model.check_topic_acl(Operation::Describe, name)?;
            let Some(offset) = offsets.get(&(name.clone(), index)) else { return Ok(None) };
            let may_skip = model.differs(Difference::SupersededOffsetIsStable);
            let is_settled = offset.pending.iter().all(|it| it.is_superseded && may_skip);
            check(!is_stable || is_settled, ErrorCode::UNSTABLE_OFFSET_COMMIT)?;
            Ok(offset.current())
        };
        let partitions =
            topic.partition_indexes.iter().map(|index| fetched(*index, look_up(*index))).collect();
        topics.push(OffsetFetchResponseTopics {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions,
        });
    }
    OffsetFetchResponseGroup { group_id, topics, error_code: ErrorCode::NONE }
}

/// Only a consumer group validates the member that fetches.
fn check_fetcher(request: &OffsetFetchRequestGroup, model: &Model) -> Result<(), ErrorCode> {
    let (Some(group), Some(id)) =
        (model.groups.consumer.get(&request.group_id), &request.member_id)
    else {
        return Ok(());
    };
    check(
        group.members.get(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.epoch == request.member_epoch,
        ErrorCode::STALE_MEMBER_EPOCH,
    )
}

/// What a request for all offsets stands for.
fn committed_topics(
    offsets: &Offsets,
    model: &Model,
    call: &Call,
) -> Vec<OffsetFetchRequestTopics> {
    let mut topics = BTreeMap::<&String, BTreeSet<PartitionIndex>>::new();
    for ((name, index), _) in offsets.iter().filter(|(_, it)| it.current().is_some()) {
        if model.may_describe(name) {
            topics.entry(name).or_default().insert(*index);
        }
    }
    let topic = |(name, indexes): (&String, _)| {
        let (name, topic_id) = if call.version >= 10 {
            (String::new(), model.topics[name].id)
        } else {
            (name.clone(), Uuid::ZERO)
        };
        OffsetFetchRequestTopics { name, topic_id, partition_indexes: Vec::from_iter(indexes) }
    };
    topics.into_iter().map(topic).collect()
}

fn fetched(
    partition_index: PartitionIndex,
    result: Result<Option<&Commit>, ErrorCode>,
) -> OffsetFetchResponsePartitions {
    let commit = result.ok().flatten();
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: commit.map_or(Offset::UNKNOWN, |it| it.offset),
        committed_leader_epoch: commit.map_or(LeaderEpoch(-1), |it| it.leader_epoch),
        metadata: Some(commit.map(|it| it.metadata.clone()).unwrap_or_default()),
        error_code: code(&result),
    }
}
