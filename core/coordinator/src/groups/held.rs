//! Responses that are held until the state they report is committed, and their conversion to errors
//! if it is not. The responses themselves are computed elsewhere.

use super::Coordinator;
use super::group::{GroupResponse, JoinError, JoinResult};
use crate::runtime::{Failure, Lifecycle, Mark};
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::alter_share_group_offsets::AlterShareGroupOffsetsResponse;
use klamm_protocol::wire::api::consumer_group_describe::{
    ConsumerGroupDescribeResponse, DescribedGroup as DescribedConsumers,
};
use klamm_protocol::wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatResponse;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsResponse;
use klamm_protocol::wire::api::delete_share_group_offsets::DeleteShareGroupOffsetsResponse;
use klamm_protocol::wire::api::describe_groups::{DescribeGroupsResponse, DescribedGroup};
use klamm_protocol::wire::api::join_group::{JoinGroupResponse, JoinGroupResponseMember};
use klamm_protocol::wire::api::leave_group::LeaveGroupResponse;
use klamm_protocol::wire::api::offset_commit::OffsetCommitResponse;
use klamm_protocol::wire::api::offset_delete::OffsetDeleteResponse;
use klamm_protocol::wire::api::offset_fetch::OffsetFetchResponse;
use klamm_protocol::wire::api::share_group_describe::{
    DescribedGroup as DescribedShareGroup, ShareGroupDescribeResponse,
};
use klamm_protocol::wire::api::share_group_heartbeat::ShareGroupHeartbeatResponse;
use klamm_protocol::wire::api::streams_group_describe::{
    DescribedGroup as DescribedStreamsGroup, StreamsGroupDescribeResponse,
};
use klamm_protocol::wire::api::streams_group_heartbeat::StreamsGroupHeartbeatResponse;
use klamm_protocol::wire::api::sync_group::SyncGroupResponse;
use klamm_protocol::wire::api::txn_offset_commit::TxnOffsetCommitResponse;
use std::sync::Arc;

/// A response that may have to be held.
#[derive(Clone, Debug)]
pub enum Body {
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Leave(LeaveGroupResponse),
    Commit(OffsetCommitResponse),
    TxnCommit(TxnOffsetCommitResponse),
    /// Includes the request version, which determines where errors go.
    Fetch(OffsetFetchResponse, i16),
    DeleteOffsets(OffsetDeleteResponse),
    Describe(DescribeGroupsResponse),
    DeleteGroups(DeleteGroupsResponse),
    Heartbeat(ConsumerGroupHeartbeatResponse),
    DescribeConsumers(ConsumerGroupDescribeResponse),
    ShareHeartbeat(ShareGroupHeartbeatResponse),
    DescribeShareGroups(ShareGroupDescribeResponse),
    AlterShareOffsets(AlterShareGroupOffsetsResponse),
    DeleteShareOffsets(DeleteShareGroupOffsetsResponse),
    StreamsHeartbeat(StreamsGroupHeartbeatResponse),
    DescribeStreamsGroups(StreamsGroupDescribeResponse),
}

/// What waits for a group's records to be committed.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all waiters are responses")]
pub enum Waiter {
    Response(Token, Body),
    /// The operation of a share group, whose intent is in these records.
    ShareOperation(Arc<str>),
}

impl Coordinator {
    /// Responds once all appends in `needs` are committed.
    pub(super) fn respond(
        &mut self,
        now: Now,
        token: Token,
        body: Body,
        needs: impl IntoIterator<Item = (PartitionIndex, Mark)>,
    ) {
        let deadline = now.at.after(self.config.commit_timeout);
        self.hold(Waiter::Response(token, body), needs, Some(deadline));
    }

    /// Sends a retriable error instead of a held response.
    pub(super) fn fail_response(&mut self, token: Token, mut body: Body, failure: Failure) {
        if failure == Failure::TimedOut {
            probe!("a held response timed out before its records were committed");
        }
        // Old consumers treat no other `OffsetFetch` error as retriable (KAFKA-17267).
        let is_fetch = matches!(body, Body::Fetch(..));
        body.fail(if is_fetch { ErrorCode::NOT_COORDINATOR } else { failure.code() });
        self.reply(token, body.into());
    }

    /// Sends a `JoinGroup` or `SyncGroup` response. An error reports no state, so it is not held.
    pub(super) fn respond_to_member(
        &mut self,
        now: Now,
        token: Token,
        response: GroupResponse,
        needs: (PartitionIndex, Mark),
    ) {
        let is_success =
            matches!(response, GroupResponse::Join(Ok(_)) | GroupResponse::Sync(Ok(_)));
        let body = Body::member(response);
        if is_success {
            self.respond(now, token, body, [needs])
        } else {
            self.reply(token, body.into())
        }
    }
}

/// Replaces each group of a describe response with an entry that has only its id and the error.
macro_rules! fail_groups {
    ($body:ident, $group:ident, $error:ident) => {
        for group in &mut $body.groups {
            let group_id = std::mem::take(&mut group.group_id);
            *group = $group { group_id, error_code: $error, ..Default::default() };
        }
    };
}

impl Body {
    pub(super) fn member(response: GroupResponse) -> Self {
        match response {
            GroupResponse::Join(Ok(joined)) => Self::Join(join_response(joined)),
            GroupResponse::Join(Err(rejection)) => Self::Join(join_error_response(rejection)),
            GroupResponse::Sync(Ok(synced)) => Self::Sync(SyncGroupResponse {
                protocol_type: synced.protocol_type,
                protocol_name: synced.protocol,
                assignment: synced.assignment,
                ..SyncGroupResponse::default()
            }),
            GroupResponse::Sync(Err(error_code)) => {
                Self::Sync(SyncGroupResponse { error_code, ..SyncGroupResponse::default() })
            }
        }
    }

    /// Replaces successful results with `error`. Per-entry errors of commits and group deletions
    /// are preserved.
    fn fail(&mut self, error: ErrorCode) {
        match self {
            Self::Join(body) => {
                *body = join_error_response(JoinError {
                    error,
                    member: std::mem::take(&mut body.member_id),
                })
            }
            Self::Sync(body) => {
                *body = SyncGroupResponse { error_code: error, ..SyncGroupResponse::default() }
            }
            Self::Leave(body) => {
                *body = LeaveGroupResponse { error_code: error, ..LeaveGroupResponse::default() }
            }
            Self::Commit(body) => {
                let partitions = body.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                for partition in partitions {
                    fail_if_ok(&mut partition.error_code, error);
                }
            }
            Self::TxnCommit(body) => {
                let partitions = body.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                for partition in partitions {
                    fail_if_ok(&mut partition.error_code, error);
                }
            }
            Self::Fetch(body, version) => set_fetch_error(body, *version, error),
            Self::DeleteOffsets(body) => {
                *body =
                    OffsetDeleteResponse { error_code: error, ..OffsetDeleteResponse::default() }
            }
            Self::Describe(body) => fail_groups!(body, DescribedGroup, error),
            Self::Heartbeat(body) => {
                *body = ConsumerGroupHeartbeatResponse { error_code: error, ..Default::default() }
            }
            Self::DescribeConsumers(body) => fail_groups!(body, DescribedConsumers, error),
            Self::ShareHeartbeat(body) => {
                *body = ShareGroupHeartbeatResponse { error_code: error, ..Default::default() }
            }
            Self::DescribeShareGroups(body) => fail_groups!(body, DescribedShareGroup, error),
            Self::AlterShareOffsets(body) => {
                *body = AlterShareGroupOffsetsResponse { error_code: error, ..Default::default() }
            }
            Self::DeleteShareOffsets(body) => {
                *body = DeleteShareGroupOffsetsResponse { error_code: error, ..Default::default() }
            }
            Self::StreamsHeartbeat(body) => {
                *body = StreamsGroupHeartbeatResponse { error_code: error, ..Default::default() }
            }
            Self::DescribeStreamsGroups(body) => fail_groups!(body, DescribedStreamsGroup, error),
            Self::DeleteGroups(body) => {
                for result in &mut body.results {
                    fail_if_ok(&mut result.error_code, error);
                }
            }
        }
    }
}

fn fail_if_ok(code: &mut ErrorCode, error: ErrorCode) {
    if *code == ErrorCode::NONE {
        *code = error;
    }
}

/// A group-level error goes in the group's entry from version 8, at the top level from version 2,
/// and in every partition before that.
pub(super) fn set_fetch_error(body: &mut OffsetFetchResponse, version: i16, error: ErrorCode) {
    if version >= 2 {
        body.error_code = error;
        body.topics.clear();
    }
    for group in &mut body.groups {
        group.error_code = error;
        group.topics.clear();
    }
    for partition in body.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = error;
        partition.committed_offset = Offset::UNKNOWN;
        partition.committed_leader_epoch = LeaderEpoch(-1);
        partition.metadata = Some(String::new());
    }
}

fn join_response(joined: JoinResult) -> JoinGroupResponse {
    let member = |member: super::group::JoinedMember| JoinGroupResponseMember {
        member_id: member.id.to_string(),
        group_instance_id: member.instance,
        metadata: member.metadata,
    };
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: joined.protocol_type,
        protocol_name: joined.protocol,
        leader: joined.leader.to_string(),
        skip_assignment: joined.skip_assignment,
        member_id: joined.member.to_string(),
        members: joined.members.into_iter().map(member).collect(),
        ..JoinGroupResponse::default()
    }
}

pub(super) fn join_error_response(rejection: JoinError) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: rejection.error,
        member_id: rejection.member,
        protocol_name: None,
        ..JoinGroupResponse::default()
    }
}

impl From<Body> for Response {
    fn from(body: Body) -> Self {
        match body {
            Body::Join(body) => body.into(),
            Body::Sync(body) => body.into(),
            Body::Leave(body) => body.into(),
            Body::Commit(body) => body.into(),
            Body::TxnCommit(body) => body.into(),
            Body::Fetch(body, _) => body.into(),
            Body::DeleteOffsets(body) => body.into(),
            Body::Describe(body) => body.into(),
            Body::DeleteGroups(body) => body.into(),
            Body::Heartbeat(body) => body.into(),
            Body::DescribeConsumers(body) => body.into(),
            Body::ShareHeartbeat(body) => body.into(),
            Body::DescribeShareGroups(body) => body.into(),
            Body::AlterShareOffsets(body) => body.into(),
            Body::DeleteShareOffsets(body) => body.into(),
            Body::StreamsHeartbeat(body) => body.into(),
            Body::DescribeStreamsGroups(body) => body.into(),
        }
    }
}
