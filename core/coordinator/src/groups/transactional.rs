//! `TxnOffsetCommit`, and the markers that end the transactions of its offsets. The caller has
//! verified that the transaction is open.

use super::held::Body;
use super::records::{self, Event};
use super::{Caller, Coordinator};
use crate::Topics;
use crate::runtime::Mark;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Sequence};
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use klamm_protocol::wire::record::Identity;
use klamm_protocol::wire::records::marker::Marker;

/// The version of `OffsetCommit` whose rules apply. Members of both protocols may commit, and from
/// version 6 topics have ids.
fn commit_version(version: i16) -> i16 {
    if version >= 6 { 10 } else { 9 }
}

impl Coordinator {
    /// `TxnOffsetCommit`. `verified` is the outcome of the check with the transaction coordinator.
    pub fn commit_in_transaction(
        &mut self,
        now: Now,
        caller: &Caller,
        body: TxnOffsetCommitRequest,
        verified: Result<(), ErrorCode>,
        topics: &dyn Topics,
    ) {
        let identity =
            Identity { id: body.producer_id, epoch: body.producer_epoch, sequence: Sequence(0) };
        let (version, body) = (commit_version(caller.version), as_offset_commit(body));
        self.clean_up_group(now, &body.group_id);
        let validated = self.active_partition(&body.group_id).and_then(|at| {
            verified.and_then(|()| self.validate_transactional_commit(at, version, &body))
        });
        let (mut response, events) = self.plan_commits(now, version, &body, validated, topics);
        let mut needs = None;
        if let Ok(at) = validated
            && !events.is_empty()
        {
            if let Err(full) = self.check_pending_capacity(&events) {
                self.warn_limit_reached(now, &body.group_id, full);
                let accepted = response
                    .topics
                    .iter_mut()
                    .flat_map(|topic| &mut topic.partitions)
                    .filter(|p| p.error_code == ErrorCode::NONE);
                for partition in accepted {
                    partition.error_code = ErrorCode::INVALID_COMMIT_OFFSET_SIZE;
                }
            } else {
                needs = Some((at, self.write_pending(now, at, identity, events)));
            }
        }
        let topics = response.topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: (topic.partitions.iter())
                .map(|p| TxnOffsetCommitResponsePartition {
                    partition_index: p.partition_index,
                    error_code: error_for_version(caller.version, p.error_code),
                })
                .collect(),
        });
        self.respond(
            now,
            caller.token,
            Body::TxnCommit(TxnOffsetCommitResponse {
                topics: topics.collect(),
                throttle_time_ms: 0,
            }),
            needs,
        );
    }

    /// A producer that does not name a member is not fenced by the group. One that does may commit
    /// while the group is completing a rebalance.
    fn validate_transactional_commit(
        &self,
        at: PartitionIndex,
        version: i16,
        body: &OffsetCommitRequest,
    ) -> Result<PartitionIndex, ErrorCode> {
        let is_anonymous = body.generation_id_or_member_epoch < 0
            && body.member_id.is_empty()
            && body.group_instance_id.is_none();
        match self.validate_commit(version, body) {
            Err(ErrorCode::UNKNOWN_MEMBER_ID) if is_anonymous => Ok(at),
            Err(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(at),
            outcome => outcome,
        }
    }

    fn write_pending(
        &mut self,
        now: Now,
        at: PartitionIndex,
        identity: Identity,
        events: Vec<Event>,
    ) -> Mark {
        let payloads = events.iter().map(records::encode);
        let mark = self.runtime.append_transactional(now, at, identity, payloads);
        let shard = self.shard_mut(at);
        for event in events {
            shard.add_pending(identity.id, event, mark);
        }
        mark
    }

    /// A marker has been appended to a loaded partition, and ends at `end`.
    pub fn on_marker(&mut self, partition: PartitionIndex, marker: Marker, end: Offset) {
        if self.runtime.active(partition).is_ok() {
            let mark = self.runtime.note_append(partition, end);
            self.shard_mut(partition).end_transaction(marker.producer, marker.is_commit, mark);
        }
    }
}

fn as_offset_commit(body: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let partition = |partition: TxnOffsetCommitRequestPartition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    };
    let topic = |topic: TxnOffsetCommitRequestTopic| OffsetCommitRequestTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        topic_id: topic.topic_id,
    };
    OffsetCommitRequest {
        group_id: body.group_id,
        generation_id_or_member_epoch: body.generation_id,
        member_id: body.member_id,
        group_instance_id: body.group_instance_id,
        topics: body.topics.into_iter().map(topic).collect(),
        ..Default::default()
    }
}

/// Maps an error to one that clients of this `TxnOffsetCommit` version understand.
fn error_for_version(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::STALE_MEMBER_EPOCH if version < 6 => {
            ErrorCode::ILLEGAL_GENERATION
        }
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS if version < 2 => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        ErrorCode::TRANSACTION_ABORTABLE if version < 4 => ErrorCode::INVALID_TXN_STATE,
        other => other,
    }
}
