//! ListOffsets, OffsetForLeaderEpoch and DeleteRecords.

use super::states::{Found, NOT_FOUND};
use super::{NO_EPOCH, States};
use crate::model::Model;
use crate::model::admin::Operation;
use crate::model::differences::KafkaDefect;
use crate::model::rule::{Call, Expected, Rule, check, entry, one_of, order_like};
use crate::reads::{EARLIEST, LATEST, MAX_TIMESTAMP};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::delete_records::*;
use klamm_protocol::wire::api::list_offsets::*;
use klamm_protocol::wire::api::offset_for_leader_epoch::*;

const EARLIEST_LOCAL: i64 = -4;
/// Each special timestamp with the first version that has it. The last two concern tiered storage.
const SPECIAL: [(i64, i16); 6] =
    [(LATEST, 0), (EARLIEST, 0), (MAX_TIMESTAMP, 7), (EARLIEST_LOCAL, 8), (-5, 9), (-6, 11)];

fn list_offset(
    model: &Model,
    call: &Call,
    isolation_level: i8,
    topic: &ListOffsetsTopic,
    wanted: &ListOffsetsPartition,
    shown: &ListOffsetsPartitionResponse,
) -> Result<(Found, LeaderEpoch), ErrorCode> {
    let actual = (shown.offset, shown.timestamp);
    let (index, target) = (wanted.partition_index, wanted.timestamp.0);
    model.check_topic_acl(Operation::Describe, &topic.name)?;
    check(
        topic.partitions.iter().filter(|it| it.partition_index == index).count() == 1,
        ErrorCode::INVALID_REQUEST,
    )?;
    let is_supported = target >= 0
        || SPECIAL.iter().any(|(special, since)| *special == target && call.version >= *since);
    let found = model.access(Operation::Describe, &topic.name, index);
    let epoch = found.and_then(|it| it.on_replica(call, wanted.current_leader_epoch)).map(drop);
    model.first_error(
        &[
            check(is_supported, ErrorCode::UNSUPPORTED_VERSION),
            epoch,
            found.and_then(|it| it.on_leader(call)),
        ],
        shown.error_code,
    )?;
    let partition = found?;
    let log = &partition.log;
    let time = Timestamp(if target == EARLIEST_LOCAL { EARLIEST } else { target });
    let look_up = |start| {
        let states = States { starts: start..=start, ..log.idle(isolation_level) };
        states.look_up(time, actual).unwrap_or(NOT_FOUND)
    };
    let deleted = log.entries.iter().filter(|it| {
        it.header.base_offset < log.start && model.tolerates(KafkaDefect::LookupSeesDeletedRecords)
    });
    let mut allowed = vec![look_up(log.start)];
    for entry in deleted {
        if target == MAX_TIMESTAMP {
            allowed.push(look_up(entry.header.base_offset));
        } else if (0..=entry.time(entry.header.max_timestamp, wanted.timestamp).0).contains(&target)
            && log.entries.iter().any(|it| it.may_roll)
        {
            allowed.push(NOT_FOUND);
        }
    }
    let found = one_of(&actual, &allowed);
    let epoch = log.at(found.0).map_or(partition.leader_epoch, |it| it.header.leader_epoch);
    let epoch = match time.0 {
        LATEST => partition.leader_epoch,
        EARLIEST => model.epoch_of_emptied(log, epoch, shown.leader_epoch),
        _ if found == NOT_FOUND => NO_EPOCH,
        _ => epoch,
    };
    Ok((found, epoch))
}

impl Rule for ListOffsetsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        for topic in &self.topics {
            let shown = entry(&actual.topics, |it| it.name == topic.name).partitions;
            let mut partitions = Vec::new();
            for wanted @ &ListOffsetsPartition { partition_index, .. } in &topic.partitions {
                let shown = entry(&shown, |it| it.partition_index == partition_index);
                let found = list_offset(model, call, self.isolation_level, topic, wanted, &shown);
                let ((offset, timestamp), leader_epoch) = found.unwrap_or((NOT_FOUND, NO_EPOCH));
                let error_code = found.err().unwrap_or_default();
                let result = ListOffsetsPartitionResponse {
                    partition_index,
                    error_code,
                    timestamp,
                    offset,
                    leader_epoch,
                };
                if error_code != ErrorCode::INVALID_REQUEST || !partitions.contains(&result) {
                    partitions.push(result);
                }
            }
            order_like(&mut partitions, &shown, |it| it.partition_index);
            topics.push(ListOffsetsTopicResponse { name: topic.name.clone(), partitions });
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone());
        Ok(ListOffsetsResponse { topics, ..Default::default() })
    }
}

impl Rule for OffsetForLeaderEpochRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        for topic in &self.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                let found = if model.cluster.allows_cluster_action {
                    model
                        .partition(&topic.topic, wanted.partition)
                        .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                } else {
                    model.access(Operation::Describe, &topic.topic, wanted.partition)
                };
                let shown =
                    entry(&entry(&actual.topics, |it| it.topic == topic.topic).partitions, |it| {
                        it.partition == wanted.partition
                    });
                let epoch =
                    found.and_then(|it| it.on_replica(call, wanted.current_leader_epoch)).map(drop);
                let found = model
                    .first_error(
                        &[epoch, found.and_then(|it| it.on_leader(call))],
                        shown.error_code,
                    )
                    .and(found);
                let (leader_epoch, end_offset) = found
                    .ok()
                    .and_then(|it| it.epoch_end(wanted.leader_epoch))
                    .unwrap_or((NO_EPOCH, Offset::UNKNOWN));
                let leader_epoch = found.map_or(leader_epoch, |it| {
                    model.epoch_of_emptied(&it.log, leader_epoch, shown.leader_epoch)
                });
                partitions.push(EpochEndOffset {
                    error_code: found.err().unwrap_or_default(),
                    partition: wanted.partition,
                    leader_epoch,
                    end_offset,
                });
            }
            topics.push(OffsetForLeaderTopicResult { topic: topic.topic.clone(), partitions });
        }
        order_like(&mut topics, &actual.topics, |it| it.topic.clone());
        Ok(OffsetForLeaderEpochResponse { topics, ..Default::default() })
    }
}

fn delete_records(
    model: &mut Model,
    call: &Call,
    topic: &str,
    wanted: &DeleteRecordsPartition,
) -> Result<Offset, ErrorCode> {
    model.access(Operation::Delete, topic, wanted.partition_index)?.on_leader(call)?;
    let policy = model.topic_config(topic, "cleanup.policy");
    check(policy.contains("delete") || !policy.contains("compact"), ErrorCode::POLICY_VIOLATION)?;
    let log = &mut model.partition_mut(topic, wanted.partition_index).expect("it was found").log;
    let offset = if wanted.offset.0 == LATEST { log.end() } else { wanted.offset };
    check((Offset::ZERO..=log.end()).contains(&offset), ErrorCode::OFFSET_OUT_OF_RANGE)?;
    log.start = log.start.max(offset);
    Ok(log.start)
}

impl Rule for DeleteRecordsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        for topic in &self.topics {
            let mut partitions = Vec::new();
            for wanted in &topic.partitions {
                let start = delete_records(model, call, &topic.name, wanted);
                let low_watermark = start.unwrap_or(Offset::UNKNOWN);
                let error_code = start.err().unwrap_or_default();
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index: wanted.partition_index,
                    low_watermark,
                    error_code,
                });
            }
            order_like(
                &mut partitions,
                &entry(&actual.topics, |it| it.name == topic.name).partitions,
                |it| it.partition_index,
            );
            topics.push(DeleteRecordsTopicResult { name: topic.name.clone(), partitions });
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone());
        Ok(DeleteRecordsResponse { topics, ..Default::default() })
    }
}
