//! Describes the messages between group members and coordinators. Each request's description begins
//! with the group's name.

use super::recording::Recording;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupResponse};
use klamm_protocol::wire::api::offset_commit::OffsetCommitRequest;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::wire::records::consumer::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use klamm_protocol::{Request, Response};

impl Recording {
    /// Describes a group request. Empty for other requests.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only group APIs are described")]
    pub(super) fn describe_group_request(&self, body: &Request) -> String {
        match body {
            Request::JoinGroup(join) => describe_join(join),
            Request::SyncGroup(sync) => describe_sync(sync),
            Request::Heartbeat(heartbeat) => format!(
                "{}: heartbeat from {}, generation {}",
                heartbeat.group_id, heartbeat.member_id, heartbeat.generation_id
            ),
            Request::LeaveGroup(leave) => {
                let members = leave
                    .members
                    .iter()
                    .map(|member| member.group_instance_id.as_deref().unwrap_or(&member.member_id));
                let named =
                    Some(&*leave.member_id).filter(|id| !id.is_empty()).into_iter().chain(members);
                format!("{}: {} leaving", leave.group_id, named.collect::<Vec<_>>().join(" "))
            }
            Request::ConsumerGroupHeartbeat(heartbeat) => self.describe_heartbeat(heartbeat),
            Request::OffsetCommit(commit) => describe_commit(commit),
            _ => String::new(),
        }
    }

    /// Describes a group response. Empty for other responses.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only group APIs are described")]
    pub(super) fn describe_group_response(&self, body: &Response) -> String {
        match body {
            Response::JoinGroup(joined) => describe_join_response(joined),
            Response::SyncGroup(synced) => describe_sync_response(synced),
            Response::Heartbeat(heartbeat_response) => {
                heartbeat_response.error_code.name().to_owned()
            }
            Response::ConsumerGroupHeartbeat(heartbeat_response) => {
                self.heartbeat_response(heartbeat_response)
            }
            _ => String::new(),
        }
    }

    fn describe_heartbeat(&self, heartbeat: &ConsumerGroupHeartbeatRequest) -> String {
        let who = heartbeat.instance_id.as_deref().unwrap_or(&heartbeat.member_id);
        let action = match heartbeat.member_epoch {
            0 => "joins".to_owned(),
            ..0 => "leaves".to_owned(),
            epoch => format!("sends a heartbeat in epoch {epoch}"),
        };
        let has = heartbeat
            .topic_partitions
            .as_deref()
            .map(|parts| format!(", owns {}", self.named(parts)))
            .unwrap_or_default();
        format!("{}: {who} {action}{has}", heartbeat.group_id)
    }

    fn heartbeat_response(&self, heartbeat_response: &ConsumerGroupHeartbeatResponse) -> String {
        if !heartbeat_response.error_code.is_none() {
            return heartbeat_response.error_code.name().to_owned();
        }
        let reads = heartbeat_response
            .assignment
            .as_ref()
            .map(|assignment| format!(", assigned {}", self.named(&assignment.topic_partitions)));
        let who = heartbeat_response.member_id.as_deref().unwrap_or_default();
        format!(
            "{who} is in epoch {}{}",
            heartbeat_response.member_epoch,
            reads.unwrap_or_default()
        )
    }

    fn named(&self, topics: &[TopicPartitions]) -> String {
        let name = |topic: Uuid, index: PartitionIndex| match self.number_of(topic, "", index) {
            Some(number) => self.tracks[usize::from(number)].name.clone(),
            None => format!("{topic}-{index}"),
        };
        list(topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |index| name(topic.topic_id, *index))
        }))
    }
}

fn describe_join(join: &JoinGroupRequest) -> String {
    let who = join
        .group_instance_id
        .iter()
        .chain([&join.member_id])
        .find(|name| !name.is_empty())
        .map_or("a new member", |name| &**name);
    let subscription = join
        .protocols
        .iter()
        .find_map(|protocol| ConsumerProtocolSubscription::decode(protocol.metadata.clone()).ok());
    let has = subscription.filter(|subscription| !subscription.owned_partitions.is_empty());
    let has = has.map(|subscription| {
        format!(
            ", owns {} since generation {}",
            flat(&subscription.owned_partitions),
            subscription.generation_id
        )
    });
    format!("{}: {who} joins{}", join.group_id, has.unwrap_or_default())
}

fn describe_join_response(joined: &JoinGroupResponse) -> String {
    let id = &joined.member_id;
    if !joined.error_code.is_none() {
        return format!("{} {id}", joined.error_code.name());
    }
    let leads = if joined.leader == *id {
        format!(", leader of {} members", joined.members.len())
    } else {
        String::new()
    };
    format!(
        "{id} joined generation {} with protocol {}{leads}",
        joined.generation_id,
        joined.protocol_name.as_deref().unwrap_or_default()
    )
}

fn describe_sync(sync: &SyncGroupRequest) -> String {
    let share = |(member, assignment): (&String, &bytes::Bytes)| {
        let parts = ConsumerProtocolAssignment::decode(assignment.clone())
            .map(|read| flat(&read.assigned_partitions));
        format!("; assigns {member} {}", parts.unwrap_or_default())
    };
    let shares = sync
        .assignments
        .iter()
        .map(|one| share((&one.member_id, &one.assignment)))
        .collect::<String>();
    let who = sync.group_instance_id.as_deref().unwrap_or(&sync.member_id);
    format!(
        "{}: {who} requests its assignment for generation {}{shares}",
        sync.group_id, sync.generation_id
    )
}

fn describe_sync_response(synced: &SyncGroupResponse) -> String {
    match ConsumerProtocolAssignment::decode(synced.assignment.clone()) {
        _ if synced.error_code != ErrorCode::NONE => synced.error_code.name().to_owned(),
        Ok(assignment) => format!("assigned {}", flat(&assignment.assigned_partitions)),
        Err(_) => "assigned no partitions".to_owned(),
    }
}

fn describe_commit(commit: &OffsetCommitRequest) -> String {
    let offsets = commit.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |part| {
            format!("{}-{} at {}", topic.name, part.partition_index, part.committed_offset)
        })
    });
    let (who, epoch) = (&commit.member_id, commit.generation_id_or_member_epoch);
    format!("{}: {who} in generation or epoch {epoch} commits {}", commit.group_id, list(offsets))
}

fn flat(topics: &[TopicPartition]) -> String {
    list(topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |index| format!("{}-{index}", topic.topic))
    }))
}

fn list(names: impl Iterator<Item = String>) -> String {
    let names: Vec<String> = names.collect();
    if names.is_empty() { "nothing".to_owned() } else { names.join(" ") }
}
