//! Records a member's requests to its coordinator and their responses in the group's ledger, so
//! that the checks do not depend on the consumer state machine.

use super::ledger::{Claim, CommitNo, CommitOutcome, Ledger, Member};
use super::ownership::{Heartbeat, Part};
use klamm_protocol::assign::Assignor;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, PartitionIndex, Uuid};
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::wire::api::join_group::JoinGroupResponseMember;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchResponse;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::wire::records::consumer::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription,
};
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;

/// A request whose response is checked.
#[derive(Clone, Debug)]
enum Asked {
    Join,
    Sync { who: Member, sent: u64 },
    Commit { no: CommitNo, node: String },
    Committed { sent: u64, node: String },
    Heartbeat(Heartbeat),
}

/// Observes one member's traffic with the coordinator.
#[derive(Clone, Debug, Default)]
pub struct Tap {
    process: u64,
    /// The requests in flight, each with the number of times that the group had been deleted.
    asked: SortedMap<CallId, (Asked, u64)>,
}

fn part(topic: &str, partition: PartitionIndex) -> TopicPartition {
    TopicPartition { topic: Topic::from(topic), partition }
}

impl Tap {
    /// Creates the tap for `process`.
    #[must_use]
    pub fn of(process: u64) -> Self {
        Self { process, asked: SortedMap::new() }
    }

    /// The id of the process.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.process
    }

    /// Records a request to `node`.
    pub(crate) fn on_request(
        &mut self,
        now: u64,
        call: CallId,
        node: &str,
        request: &Request,
        ledger: &mut Ledger,
    ) {
        if let (Request::JoinGroup(request), Some(holdings)) = (request, &mut ledger.holdings) {
            let said = request.protocols.first().and_then(|protocol| {
                ConsumerProtocolSubscription::decode(protocol.metadata.clone()).ok()
            });
            let owned = said
                .iter()
                .flat_map(|said| &said.owned_partitions)
                .flat_map(|topic| topic.partitions.iter().map(|index| (&*topic.topic, *index)));
            let owner =
                request.group_instance_id.clone().unwrap_or_else(|| request.member_id.clone());
            let owned = Some(holdings.known(owned));
            holdings.sent(&Heartbeat {
                process: self.process,
                owner,
                epoch: 1,
                owned,
                is_classic: true,
                sent: now,
                ..Heartbeat::default()
            });
        }
        if let Request::JoinGroup(_) = request {
            self.asked.insert(call, (Asked::Join, ledger.deletions));
        } else if let Request::SyncGroup(request) = request {
            self.asked.insert(
                call,
                (Asked::Sync { who: syncing(request, self.process), sent: now }, ledger.deletions),
            );
        } else if let Request::OffsetCommit(request) = request {
            self.asked.insert(
                call,
                (
                    Asked::Commit {
                        no: commit(now, request, self.process, ledger),
                        node: node.to_owned(),
                    },
                    ledger.deletions,
                ),
            );
        } else if let Request::OffsetFetch(_) = request {
            self.asked.insert(
                call,
                (Asked::Committed { sent: now, node: node.to_owned() }, ledger.deletions),
            );
        } else if let (Request::ConsumerGroupHeartbeat(request), Some(holdings)) =
            (request, &mut ledger.holdings)
        {
            let heartbeat = heartbeat(now, node, request, self.process);
            holdings.sent(&heartbeat);
            self.asked.insert(call, (Asked::Heartbeat(heartbeat), ledger.deletions));
        }
    }

    /// Records a response.
    ///
    /// # Errors
    /// The response violates an invariant of the group.
    pub(crate) fn on_response(
        &mut self,
        now: u64,
        call: CallId,
        response: &Response,
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        if let (Response::Metadata(response), Some(holdings)) = (response, &mut ledger.holdings) {
            for (topic, id) in learned(response) {
                holdings.learn(topic, id);
            }
        }
        let Some((asked, deletions)) = self.asked.remove(&call) else { return Ok(()) };
        match (asked, response) {
            // The response may be from the deleted group or from its successor.
            (Asked::Heartbeat(_) | Asked::Join | Asked::Sync { .. }, _)
                if deletions != ledger.deletions =>
            {
                ledger.forget_assignments();
                Ok(())
            }
            (Asked::Heartbeat(heartbeat), Response::ConsumerGroupHeartbeat(response)) => {
                on_heartbeat_response(now, &heartbeat, response, ledger)
            }
            (Asked::Join, Response::JoinGroup(response)) => {
                let is_cooperative =
                    response.protocol_name.as_deref() == Some(Assignor::CooperativeSticky.name());
                // A static leader that rejoins a stable group receives the members but assigns
                // nothing (KIP-814).
                if is_cooperative && !response.members.is_empty() && !response.skip_assignment {
                    ledger.led(
                        response.generation_id,
                        response.members.iter().filter_map(claim).collect(),
                    );
                }
                Ok(())
            }
            (Asked::Sync { who, sent }, Response::SyncGroup(response)) => {
                synced(now, sent, &who, response, ledger)
            }
            (Asked::Commit { no, node }, Response::OffsetCommit(response)) => {
                committed(now, no, &node, response, ledger)
            }
            (Asked::Committed { sent, node }, Response::OffsetFetch(response)) => {
                fetched(now, sent, &node, response, ledger)
            }
            _ => Ok(()),
        }
    }
}

/// A member's owned partitions, as reported to the group leader.
fn claim(member: &JoinGroupResponseMember) -> Option<(String, Claim)> {
    let said = ConsumerProtocolSubscription::decode(member.metadata.clone()).ok()?;
    let topics = said.owned_partitions.iter();
    let parts = topics
        .flat_map(|topic| topic.partitions.iter().map(|index| part(&topic.topic, *index)))
        .collect();
    let name = member.group_instance_id.clone().unwrap_or_else(|| member.member_id.clone());
    Some((name, Claim { generation: said.generation_id, parts }))
}

fn learned(response: &MetadataResponse) -> impl Iterator<Item = (&str, Uuid)> {
    response
        .topics
        .iter()
        .filter(|topic| topic.error_code == ErrorCode::NONE)
        .filter_map(|topic| Some((topic.name.as_deref()?, topic.topic_id)))
}

fn heartbeat(
    now: u64,
    node: &str,
    request: &ConsumerGroupHeartbeatRequest,
    process: u64,
) -> Heartbeat {
    Heartbeat {
        process,
        owner: request.instance_id.clone().unwrap_or_else(|| request.member_id.clone()),
        epoch: request.member_epoch,
        owned: request.topic_partitions.as_deref().map(parts),
        // A node's clock may be a little fast.
        rebalance: u64::try_from(request.rebalance_timeout_ms).ok().map(|ms| ms * 900_000),
        is_classic: false,
        node: node.to_owned(),
        sent: now,
    }
}

fn parts(topics: &[TopicPartitions]) -> BTreeSet<Part> {
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)))
        .collect()
}

fn on_heartbeat_response(
    now: u64,
    heartbeat: &Heartbeat,
    response: &ConsumerGroupHeartbeatResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    let may_be_recreated =
        ledger.may_be_recreated && heartbeat.epoch == 0 && ledger.accepted() == 0;
    let Some(holdings) = &mut ledger.holdings else { return Ok(()) };
    match response.error_code {
        ErrorCode::NONE => {
            if may_be_recreated && response.member_epoch == 1 {
                holdings.reset();
            }
            let assigned =
                response.assignment.as_ref().map(|assignment| parts(&assignment.topic_partitions));
            holdings.on_assignment(now, heartbeat, response.member_epoch, assigned.as_ref())
        }
        // A coordinator that remains active sends this error with a custom message, to request a
        // full heartbeat.
        error @ ErrorCode::NOT_COORDINATOR
            if response.error_message.as_deref().is_none_or(|words| words == error.message()) =>
        {
            holdings.resigned(&heartbeat.node);
            Ok(())
        }
        // The coordinator may have moved, or may recover.
        error if error.is_retriable() => Ok(()),
        _ => {
            holdings.gone(heartbeat.process);
            Ok(())
        }
    }
}

fn syncing(request: &SyncGroupRequest, process: u64) -> Member {
    Member {
        member: request.member_id.clone(),
        instance: request.group_instance_id.clone(),
        generation: request.generation_id,
        process,
    }
}

fn synced(
    now: u64,
    sent: u64,
    who: &Member,
    response: &SyncGroupResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    if response.error_code != ErrorCode::NONE || response.assignment.is_empty() {
        return Ok(());
    }
    let assignment = ConsumerProtocolAssignment::decode(response.assignment.clone())
        .map_err(|bad| format!("cannot decode the assignment sent to [{who}]: {bad}"))?;
    if let Some(holdings) = &mut ledger.holdings {
        let named = assignment
            .assigned_partitions
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| (&*topic.topic, *index)));
        let assigned = holdings.known(named);
        let owner = who.instance.clone().unwrap_or_else(|| who.member.clone());
        let heartbeat = Heartbeat {
            process: who.process,
            owner,
            epoch: who.generation,
            is_classic: true,
            sent,
            ..Heartbeat::default()
        };
        return holdings.on_assignment(now, &heartbeat, who.generation, Some(&assigned));
    }
    let topics = assignment.assigned_partitions.iter();
    let parts = topics
        .flat_map(|topic| topic.partitions.iter().map(|partition| part(&topic.topic, *partition)));
    ledger.assigned(now, sent, who, parts)
}

fn commit(now: u64, request: &OffsetCommitRequest, process: u64, ledger: &mut Ledger) -> CommitNo {
    let who = Member {
        member: request.member_id.clone(),
        instance: request.group_instance_id.clone(),
        generation: request.generation_id_or_member_epoch,
        process,
    };
    let offsets = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|asked| (part(&topic.name, asked.partition_index), asked.committed_offset.0))
    });
    ledger.commit(now, who, offsets)
}

fn committed(
    now: u64,
    no: CommitNo,
    node: &str,
    response: &OffsetCommitResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    for topic in &response.topics {
        for answer in &topic.partitions {
            let outcome = outcome(answer.error_code);
            if outcome == CommitOutcome::Accepted {
                ledger.coordinated(now, no, node);
            }
            ledger.answered(now, no, &part(&topic.name, answer.partition_index), outcome)?;
        }
    }
    Ok(())
}

/// The coordinator's validation errors mean that nothing was written. After any other error the
/// outcome is unknown.
fn outcome(error: ErrorCode) -> CommitOutcome {
    match error {
        ErrorCode::NONE => CommitOutcome::Accepted,
        ErrorCode::ILLEGAL_GENERATION
        | ErrorCode::UNKNOWN_MEMBER_ID
        | ErrorCode::FENCED_INSTANCE_ID
        | ErrorCode::STALE_MEMBER_EPOCH
        | ErrorCode::GROUP_ID_NOT_FOUND
        | ErrorCode::REBALANCE_IN_PROGRESS
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => CommitOutcome::Rejected,
        _ => CommitOutcome::Unknown,
    }
}

fn fetched(
    now: u64,
    sent: u64,
    node: &str,
    response: &OffsetFetchResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    if response.error_code != ErrorCode::NONE {
        return Ok(());
    }
    let knows_all = ledger.knows_all(node, sent);
    for topic in &response.topics {
        for answer in topic.partitions.iter().filter(|answer| answer.error_code == ErrorCode::NONE)
        {
            ledger.fetched(
                now,
                sent,
                knows_all,
                &part(&topic.name, answer.partition_index),
                answer.committed_offset.0,
            )?;
        }
    }
    Ok(())
}
