//! Records a member's requests to its coordinator and their responses in the group's ledger, so
//! that the checks do not depend on the consumer state machine.

use super::ledger::{Claim, CommitId, CommitOutcome, Ledger, Member};
use super::ownership::{Heartbeat, Part};
use klamm_protocol::assign::Assignor;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, PartitionIndex};
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::wire::api::join_group::JoinGroupResponseMember;
use klamm_protocol::wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchResponse;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::wire::records::consumer::{
    self, ConsumerProtocolAssignment, ConsumerProtocolSubscription,
};
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;

/// A request whose response is checked.
#[derive(Clone, Debug)]
enum InFlight {
    Join,
    Sync { identity: Member, sent: u64 },
    Commit { commit_id: CommitId, node: String },
    Committed { sent: u64, node: String },
    Heartbeat(Heartbeat),
}

/// Observes one member's traffic with the coordinator.
#[derive(Clone, Debug, Default)]
pub struct Tap {
    process: u64,
    /// The requests in flight, each with the number of times that the group had been deleted.
    in_flight: SortedMap<CallId, (InFlight, u64)>,
}

fn part(topic: &str, partition: PartitionIndex) -> TopicPartition {
    TopicPartition { topic: Topic::from(topic), partition }
}

impl Tap {
    /// Creates the tap for `process`.
    #[must_use]
    pub fn of(process: u64) -> Self {
        Self { process, in_flight: SortedMap::new() }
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
        if let (Request::JoinGroup(request), Some(ownership)) = (request, &mut ledger.ownership) {
            let subscription = request.protocols.first().and_then(|protocol| {
                ConsumerProtocolSubscription::decode(protocol.metadata.clone()).ok()
            });
            let owned = subscription.iter().flat_map(|it| named(&it.owned_partitions));
            let owner =
                request.group_instance_id.clone().unwrap_or_else(|| request.member_id.clone());
            let owned = Some(ownership.resolve(owned));
            ownership.on_heartbeat(&Heartbeat {
                process: self.process,
                owner,
                epoch: 1,
                owned,
                is_classic: true,
                sent: now,
                ..Heartbeat::default()
            });
        }
        let in_flight = match (request, &mut ledger.ownership) {
            (Request::JoinGroup(_), _) => InFlight::Join,
            (Request::SyncGroup(request), _) => {
                InFlight::Sync { identity: member_of(request, self.process), sent: now }
            }
            (Request::OffsetCommit(request), _) => {
                let commit_id = commit(now, request, self.process, ledger);
                InFlight::Commit { commit_id, node: node.to_owned() }
            }
            (Request::OffsetFetch(_), _) => {
                InFlight::Committed { sent: now, node: node.to_owned() }
            }
            (Request::ConsumerGroupHeartbeat(request), Some(ownership)) => {
                let heartbeat = heartbeat(now, node, request, self.process);
                ownership.on_heartbeat(&heartbeat);
                InFlight::Heartbeat(heartbeat)
            }
            _ => return,
        };
        self.in_flight.insert(call, (in_flight, ledger.deletions));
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
        if let (Response::Metadata(response), Some(ownership)) = (response, &mut ledger.ownership) {
            for topic in response.topics.iter().filter(|topic| topic.error_code.is_none()) {
                topic.name.iter().for_each(|name| ownership.add_topic(name, topic.topic_id));
            }
        }
        let Some((in_flight, deletions)) = self.in_flight.remove(&call) else { return Ok(()) };
        match (in_flight, response) {
            // The response may be from the deleted group or from its successor.
            (InFlight::Heartbeat(_) | InFlight::Join | InFlight::Sync { .. }, _)
                if deletions != ledger.deletions =>
            {
                ledger.forget_assignments();
                Ok(())
            }
            (InFlight::Heartbeat(heartbeat), Response::ConsumerGroupHeartbeat(response)) => {
                on_heartbeat_response(now, &heartbeat, response, ledger)
            }
            (InFlight::Join, Response::JoinGroup(response)) => {
                let is_cooperative =
                    response.protocol_name.as_deref() == Some(Assignor::CooperativeSticky.name());
                // A static leader that rejoins a stable group receives the members but assigns
                // nothing (KIP-814).
                if is_cooperative && !response.members.is_empty() && !response.skip_assignment {
                    ledger.record_claims(
                        response.generation_id,
                        response.members.iter().filter_map(claim).collect(),
                    );
                }
                Ok(())
            }
            (InFlight::Sync { identity, sent }, Response::SyncGroup(response)) => {
                on_sync_response(now, sent, &identity, response, ledger)
            }
            (InFlight::Commit { commit_id, node }, Response::OffsetCommit(response)) => {
                on_offset_commit_response(now, commit_id, &node, response, ledger)
            }
            (InFlight::Committed { sent, node }, Response::OffsetFetch(response)) => {
                on_offset_fetch_response(now, sent, &node, response, ledger)
            }
            _ => Ok(()),
        }
    }
}

/// A member's owned partitions, as reported to the group leader.
fn claim(member: &JoinGroupResponseMember) -> Option<(String, Claim)> {
    let subscription = ConsumerProtocolSubscription::decode(member.metadata.clone()).ok()?;
    let parts = named(&subscription.owned_partitions).map(|(topic, at)| part(topic, at)).collect();
    let name = member.group_instance_id.clone().unwrap_or_else(|| member.member_id.clone());
    Some((name, Claim { generation: subscription.generation_id, parts }))
}

fn named(topics: &[consumer::TopicPartition]) -> impl Iterator<Item = (&str, PartitionIndex)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (&*topic.topic, *index)))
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
    let Some(ownership) = &mut ledger.ownership else { return Ok(()) };
    match response.error_code {
        ErrorCode::NONE => {
            if may_be_recreated && response.member_epoch == 1 {
                ownership.reset();
            }
            let assigned =
                response.assignment.as_ref().map(|assignment| parts(&assignment.topic_partitions));
            ownership.on_assignment(now, heartbeat, response.member_epoch, assigned.as_ref())
        }
        // A coordinator that remains active sends this error with a custom message, to request a
        // full heartbeat.
        error @ ErrorCode::NOT_COORDINATOR
            if response
                .error_message
                .as_deref()
                .is_none_or(|message| message == error.message()) =>
        {
            ownership.on_resigned(&heartbeat.node);
            Ok(())
        }
        // The coordinator may have moved, or may recover.
        error if error.is_retriable() => Ok(()),
        _ => {
            ownership.remove_process(heartbeat.process);
            Ok(())
        }
    }
}

fn member_of(request: &SyncGroupRequest, process: u64) -> Member {
    Member {
        member: request.member_id.clone(),
        instance: request.group_instance_id.clone(),
        generation: request.generation_id,
        process,
    }
}

fn on_sync_response(
    now: u64,
    sent: u64,
    identity: &Member,
    response: &SyncGroupResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    if response.error_code != ErrorCode::NONE || response.assignment.is_empty() {
        return Ok(());
    }
    let assignment = ConsumerProtocolAssignment::decode(response.assignment.clone())
        .map_err(|bad| format!("cannot decode the assignment sent to [{identity}]: {bad}"))?;
    let named = named(&assignment.assigned_partitions);
    if let Some(ownership) = &mut ledger.ownership {
        let assigned = ownership.resolve(named);
        let owner = identity.instance.clone().unwrap_or_else(|| identity.member.clone());
        let heartbeat = Heartbeat {
            process: identity.process,
            owner,
            epoch: identity.generation,
            is_classic: true,
            sent,
            ..Heartbeat::default()
        };
        return ownership.on_assignment(now, &heartbeat, identity.generation, Some(&assigned));
    }
    ledger.on_assignment(now, sent, identity, named.map(|(topic, index)| part(topic, index)))
}

fn commit(now: u64, request: &OffsetCommitRequest, process: u64, ledger: &mut Ledger) -> CommitId {
    let identity = Member {
        member: request.member_id.clone(),
        instance: request.group_instance_id.clone(),
        generation: request.generation_id_or_member_epoch,
        process,
    };
    let offsets = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|it| (part(&topic.name, it.partition_index), it.committed_offset.0))
    });
    ledger.commit(now, identity, offsets)
}

fn on_offset_commit_response(
    now: u64,
    commit_id: CommitId,
    node: &str,
    response: &OffsetCommitResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    for topic in &response.topics {
        for result in &topic.partitions {
            let outcome = outcome(result.error_code);
            if outcome == CommitOutcome::Accepted {
                ledger.record_coordinator(now, commit_id, node);
            }
            let part = part(&topic.name, result.partition_index);
            ledger.on_commit_response(now, commit_id, &part, outcome)?;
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

fn on_offset_fetch_response(
    now: u64,
    sent: u64,
    node: &str,
    response: &OffsetFetchResponse,
    ledger: &mut Ledger,
) -> Result<(), String> {
    if response.error_code != ErrorCode::NONE {
        return Ok(());
    }
    let is_up_to_date = ledger.is_up_to_date(node, sent);
    for topic in &response.topics {
        for result in topic.partitions.iter().filter(|result| result.error_code.is_none()) {
            let part = part(&topic.name, result.partition_index);
            ledger.check_fetched(now, sent, is_up_to_date, &part, result.committed_offset.0)?;
        }
    }
    Ok(())
}
