//! One partition of one share group (KIP-932): ShareFetch, ShareAcknowledge and
//! DescribeShareGroupOffsets.
//!
//! A broker chooses which of the available records a fetch acquires. The action checks that all are
//! delivered in the end.

use super::differences::KafkaDefect;
use super::log::Log;
use super::rule::{Call, Expected, Rejection, Rule, Verdict, check, message, require};
use super::{Model, TopicPartition};
use crate::reads::bytes_of;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::api::describe_share_group_offsets::*;
use klamm_protocol::wire::api::share_acknowledge::{
    self, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};
use klamm_protocol::wire::api::share_fetch::*;
use std::collections::BTreeMap;

/// Session epochs.
pub(crate) const OPEN: i32 = 0;
pub(crate) const CLOSE: i32 = -1;
/// Kafka's `AcknowledgeType`. The other two, gap and reject, complete a delivery as accept does.
pub(crate) const ACCEPT: i8 = 1;
pub(crate) const RELEASE: i8 = 2;
pub(crate) const RENEW: i8 = 4;
/// Kafka's `ShareAcquireMode`.
const RECORD_LIMIT: i8 = 1;

#[derive(Clone, Debug, Default)]
pub(crate) struct SharePartition {
    pub group: String,
    pub partition: TopicPartition,
    /// The offset that the group was reset to.
    pub start: Offset,
    pub isolation_level: i8,
    pub delivery_limit: i16,
    pub lock_ms: i32,
    /// The next epoch of each member's session.
    pub sessions: BTreeMap<String, i32>,
    /// The offsets that have been acquired at least once.
    pub deliveries: BTreeMap<Offset, Delivery>,
    /// Whether a defect of Kafka has made it drop the share partition.
    pub has_failed: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Delivery {
    count: i16,
    pub holder: Option<String>,
    pub is_complete: bool,
}

impl Delivery {
    fn end(&mut self, kind: i8, limit: i16) {
        if kind != RENEW {
            (self.holder, self.is_complete) = (None, kind != RELEASE || self.count >= limit);
        }
    }
}

impl SharePartition {
    /// The offsets that the group has not completed.
    fn incomplete(&self, log: &Log) -> impl Iterator<Item = Offset> + Clone {
        (self.start.0..log.end().0)
            .map(Offset)
            .filter(|offset| !self.deliveries.get(offset).is_some_and(|it| it.is_complete))
    }

    /// The records that the group has not completed, and must not skip.
    pub(crate) fn pending(&self, log: &Log) -> Vec<Offset> {
        self.incomplete(log)
            .filter(|offset| !log.is_marker(*offset) && !self.hides(log, *offset))
            .collect()
    }

    fn hides(&self, log: &Log, offset: Offset) -> bool {
        self.isolation_level == 1 && log.is_aborted(offset)
    }

    fn advance_session(&mut self, member: &str, epoch: i32) -> Result<(), ErrorCode> {
        if epoch != OPEN {
            let next = self.sessions.get(member).ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
            check(epoch == CLOSE || epoch == *next, ErrorCode::INVALID_SHARE_SESSION_EPOCH)?;
        }
        self.sessions.insert(member.to_owned(), epoch + 1);
        Ok(())
    }

    /// The acknowledgements of a partition apply together or not at all.
    fn acknowledge(&mut self, member: &str, batches: &[AcknowledgementBatch]) -> ErrorCode {
        let of_batch = |it: &AcknowledgementBatch| {
            (it.first_offset.0..=it.last_offset.0)
                .zip(it.acknowledge_types.clone().into_iter().cycle())
        };
        let mut after = self.deliveries.clone();
        for (offset, kind) in batches.iter().flat_map(of_batch) {
            match after.get_mut(&Offset(offset)).filter(|it| it.holder.as_deref() == Some(member)) {
                Some(delivery) => delivery.end(kind, self.delivery_limit),
                None => return ErrorCode::INVALID_RECORD_STATE,
            }
        }
        self.deliveries = after;
        ErrorCode::NONE
    }

    fn acquire(&mut self, member: &str, log: &mut Log, shown: &PartitionData) -> Verdict<usize> {
        let sent = log.check_batches(&bytes_of(&shown.records))?;
        let readable = self.start..log.readable_end(self.isolation_level);
        let mut acquired = 0;
        for range in &shown.acquired_records {
            let (first, last) = (range.first_offset, range.last_offset);
            require!(
                first <= last && readable.contains(&first) && readable.contains(&last),
                "ShareFetch: {range:?} is outside {readable:?}"
            );
            for offset in (first.0..=last.0).map(Offset) {
                require!(
                    sent.iter().any(|batch| batch.contains(&offset)),
                    "ShareFetch: offset {offset} is acquired, but not sent"
                );
                require!(!self.hides(log, offset), "ShareFetch: offset {offset} is aborted");
                let it = self.deliveries.entry(offset).or_default();
                require!(
                    it.holder.is_none() && !it.is_complete,
                    "ShareFetch: offset {offset} is not available: {it:?}"
                );
                require!(
                    range.delivery_count == it.count + 1,
                    "ShareFetch: {range:?} is delivery {} of offset {offset}",
                    it.count + 1
                );
                (it.count, it.holder, acquired) =
                    (it.count + 1, Some(member.to_owned()), acquired + 1);
            }
        }
        Ok(acquired)
    }
}

impl Model {
    /// Whether locks and sessions may have been lost.
    fn ignores_share(&self, call: &Call) -> bool {
        call.after_fault || self.share.as_ref().is_some_and(|share| share.has_failed)
    }

    fn share_partition(&mut self) -> Verdict<(&mut SharePartition, &mut Log)> {
        let found = self.share.as_mut().and_then(|share| {
            let partition = self
                .topics
                .get_mut(&share.partition.0)?
                .partitions
                .get_mut(share.partition.1.0 as usize)?;
            Some((share, &mut partition.log))
        });
        found.ok_or_else(|| Rejection::Wrong("the model has no share partition".into()))
    }
}

/// The only partition of a response, or a default one if it is missing.
fn first<'a, T: Clone + Default + 'a>(mut partitions: impl Iterator<Item = &'a T>) -> T {
    partitions.next().cloned().unwrap_or_default()
}

impl Rule for ShareFetchRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let shown = first(actual.responses.iter().flat_map(|topic| &topic.partitions));
        if shown.error_code == ErrorCode::UNKNOWN_SERVER_ERROR
            && model.tolerates(KafkaDefect::AbortedFilterFails)
        {
            let share = model.share_partition()?.0;
            share.has_failed |= share.isolation_level == 1;
        }
        if model.ignores_share(call) {
            return Ok(actual.clone());
        }
        let ((share, log), member) =
            (model.share_partition()?, self.member_id.as_deref().unwrap_or_default());
        if let Err(error_code) = share.advance_session(member, self.share_session_epoch) {
            return Ok(ShareFetchResponse {
                error_code,
                error_message: message(error_code, &actual.error_message),
                ..Default::default()
            });
        }
        let topic_id = self.topics[0].topic_id;
        let wanted = &self.topics[0].partitions[0];
        let acknowledge_error_code = share.acknowledge(member, &wanted.acknowledgement_batches);
        let acquired = share.acquire(member, log, &shown)?;
        let is_limited = self.share_acquire_mode == RECORD_LIMIT;
        require!(
            !is_limited || acquired <= self.max_records as usize,
            "ShareFetch: {acquired} records exceed the limit"
        );
        let data = PartitionData {
            partition_index: wanted.partition_index,
            error_message: message(ErrorCode::NONE, &shown.error_message),
            acknowledge_error_code,
            acknowledge_error_message: message(
                acknowledge_error_code,
                &shown.acknowledge_error_message,
            ),
            records: shown.records,
            acquired_records: shown.acquired_records,
            ..Default::default()
        };
        // A partition without news may be omitted.
        let is_listed = !actual.responses.is_empty() || !wanted.acknowledgement_batches.is_empty();
        let responses = Vec::from_iter(
            is_listed.then(|| ShareFetchableTopicResponse { topic_id, partitions: vec![data] }),
        );
        let error_message = message(ErrorCode::NONE, &actual.error_message);
        Ok(ShareFetchResponse {
            error_message,
            acquisition_lock_timeout_ms: share.lock_ms,
            responses,
            ..Default::default()
        })
    }
}

impl Rule for ShareAcknowledgeRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if model.ignores_share(call) {
            return Ok(actual.clone());
        }
        let ((share, _), member) =
            (model.share_partition()?, self.member_id.as_deref().unwrap_or_default());
        if let Err(error_code) = share.advance_session(member, self.share_session_epoch) {
            let error_message = message(error_code, &actual.error_message);
            return Ok(ShareAcknowledgeResponse {
                error_code,
                error_message,
                ..Default::default()
            });
        }
        let shown = actual.responses.iter().flat_map(|topic| &topic.partitions).next();
        let mut responses = Vec::new();
        for (topic_id, wanted) in
            self.topics.iter().map(|topic| (topic.topic_id, &topic.partitions[0]))
        {
            let partition_index = wanted.partition_index;
            let error_code = share.acknowledge(member, &wanted.acknowledgement_batches);
            let error_message = shown.and_then(|it| message(error_code, &it.error_message));
            let data = share_acknowledge::PartitionData {
                partition_index,
                error_code,
                error_message,
                ..Default::default()
            };
            responses.push(ShareAcknowledgeTopicResponse { topic_id, partitions: vec![data] });
        }
        if self.share_session_epoch == CLOSE {
            share.sessions.remove(member);
            let held =
                share.deliveries.values_mut().filter(|it| it.holder.as_deref() == Some(member));
            held.for_each(|it| it.end(RELEASE, share.delivery_limit));
        }
        let error_message = message(ErrorCode::NONE, &actual.error_message);
        Ok(ShareAcknowledgeResponse {
            error_message,
            acquisition_lock_timeout_ms: share.lock_ms,
            responses,
            ..Default::default()
        })
    }
}

/// The stored start offset may trail the leader's. The lag may include markers and aborted records.
impl Rule for DescribeShareGroupOffsetsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if model.ignores_share(call) {
            return Ok(actual.clone());
        }
        let (topic_name, partition_index) = model.share_partition()?.0.partition.clone();
        let topic_id = model.topics[&topic_name].id;
        let epoch = model.partition(&topic_name, partition_index).map_or(0, |it| it.leader_epoch.0);
        let (share, log) = model.share_partition()?;
        let shown =
            first(actual.groups.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions));
        let pending = share.pending(log);
        let partition = DescribeShareGroupOffsetsResponsePartition {
            partition_index,
            start_offset: shown
                .start_offset
                .clamp(share.start, pending.first().copied().unwrap_or(log.end())),
            leader_epoch: LeaderEpoch(shown.leader_epoch.0.clamp(0, epoch)),
            lag: shown.lag.clamp(pending.len() as i64, share.incomplete(log).count() as i64),
            error_message: message(ErrorCode::NONE, &shown.error_message),
            ..Default::default()
        };
        let topics = vec![DescribeShareGroupOffsetsResponseTopic {
            topic_name,
            topic_id,
            partitions: vec![partition],
        }];
        let groups = vec![DescribeShareGroupOffsetsResponseGroup {
            group_id: share.group.clone(),
            topics,
            ..Default::default()
        }];
        Ok(DescribeShareGroupOffsetsResponse { groups, ..Default::default() })
    }
}
