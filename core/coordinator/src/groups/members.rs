//! Requests of the classic group protocol: join, sync, heartbeat and leave. This module converts
//! the messages, finds the group and holds responses until their records are committed. The rules
//! are in `group`.

use super::capacity::Growth;
use super::consumer::MemberIdentity;
use super::consumers::consumer_events;
use super::entry::GroupEntry;
use super::group::{Group, Join, JoinError, Protocol, Snapshot, Sync};
use super::held::{Body, join_error_response};
use super::records::Event;
use super::{Caller, Coordinator};
use crate::Topics;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::wire::api::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberResponse,
};
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use std::time::Duration;

/// The maximum number of protocols per member. It bounds the cost of comparing the members' lists.
const PROTOCOLS_MAX: usize = 32;

impl Coordinator {
    /// `JoinGroup`
    pub fn join(&mut self, now: Now, caller: Caller, body: JoinGroupRequest, topics: &dyn Topics) {
        let token = caller.token;
        let member = body.member_id.clone();
        match self.validate_join(&body) {
            Ok(at)
                if self
                    .group_entry(at, &body.group_id)
                    .and_then(GroupEntry::consumer)
                    .is_some_and(|group| !group.members().is_empty()) =>
            {
                self.classic_join_in_consumer_group(now, at, caller, body, topics);
            }
            Ok(at) => self.join_at(now, at, caller, body),
            Err(error) => {
                self.reply(token, join_error_response(JoinError { error, member }).into())
            }
        }
    }

    fn validate_join(&self, body: &JoinGroupRequest) -> Result<PartitionIndex, ErrorCode> {
        if body.group_id.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        if !(self.config.session_min_ms..=self.config.session_max_ms)
            .contains(&body.session_timeout_ms)
        {
            return Err(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        if body.protocols.len() > PROTOCOLS_MAX {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let at = self.active_partition(&body.group_id)?;
        let entry = self.group_entry(at, &body.group_id);
        if entry.is_some_and(|entry| {
            entry.share().is_some() || entry.streams().is_some_and(|group| !group.is_empty())
        }) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if entry.is_none_or(|entry| entry.classic().is_none() && entry.group.is_empty()) {
            if !body.member_id.is_empty() {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID);
            }
            // Do not create a group for a member that it would reject.
            if body.protocol_type.is_empty() || body.protocols.is_empty() {
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
        }
        Ok(at)
    }

    fn join_at(&mut self, now: Now, at: PartitionIndex, caller: Caller, body: JoinGroupRequest) {
        let group = body.group_id.clone();
        let join = to_join(caller, body);
        let more = match self.group_entry(at, &group).and_then(GroupEntry::classic) {
            Some(classic) => classic.growth_by_join(&join),
            None => Group::new(now.wall).growth_by_join(&join) + 2 * group.len(),
        };
        if self.admit(now, at, &group, Growth::Members(more)).is_err() {
            return self.reply(
                join.token,
                join_error_response(JoinError {
                    error: ErrorCode::GROUP_MAX_SIZE_REACHED,
                    member: join.member,
                })
                .into(),
            );
        }
        let former = self
            .group_entry(at, &group)
            .and_then(GroupEntry::consumer)
            .map(|group| (group.epoch(), group.tombstones()));
        if self.group_entry(at, &group).and_then(GroupEntry::classic).is_none() {
            self.delete_if_streams_group(now, at, &group);
            // An empty group can change its type. The generation continues from the old epoch, so a
            // former member cannot be mistaken for a new one.
            let (generation, tombstones) = former.unwrap_or_default();
            let snapshot = Snapshot { since: now.wall, generation, ..Snapshot::default() };
            let mut events = consumer_events(&group, tombstones);
            events.push(Event::Group { group: group.clone(), value: Some(snapshot.clone()) });
            self.write(now, at, &events);
            self.shard_mut(at).restore(&group, &snapshot);
        }
        self.on_group(now, at, &group, |group, ctx| group.join(join, ctx));
    }

    /// `SyncGroup`
    pub fn sync(&mut self, now: Now, caller: Caller, body: SyncGroupRequest, topics: &dyn Topics) {
        let group = body.group_id.clone();
        let lacks_protocol = body.protocol_type.is_none() || body.protocol_name.is_none();
        let found = if caller.version >= 5 && lacks_protocol {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
        } else {
            self.find(&group, ErrorCode::UNKNOWN_MEMBER_ID)
        };
        match found {
            Ok(at) if self.group_entry(at, &group).and_then(GroupEntry::consumer).is_some() => {
                self.classic_sync_in_consumer_group(now, at, &caller, &body, topics)
            }
            Ok(at) => {
                let sync = to_sync(&caller, body);
                let more = self
                    .group_entry(at, &group)
                    .and_then(GroupEntry::classic)
                    .map_or(0, |classic| classic.growth_by_sync(&sync));
                if self.admit(now, at, &group, Growth::Assignments(more)).is_err() {
                    // Kafka's code for an assignment that is too large to be stored.
                    let error_code = ErrorCode::UNKNOWN_SERVER_ERROR;
                    return self.reply(
                        caller.token,
                        SyncGroupResponse { error_code, ..SyncGroupResponse::default() }.into(),
                    );
                }
                self.on_group(now, at, &group, |group, ctx| group.sync(sync, ctx));
            }
            Err(error_code) => self.reply(
                caller.token,
                SyncGroupResponse { error_code, ..SyncGroupResponse::default() }.into(),
            ),
        }
    }

    /// `Heartbeat`
    pub fn heartbeat(
        &mut self,
        now: Now,
        caller: &Caller,
        body: &HeartbeatRequest,
        topics: &dyn Topics,
    ) {
        let outcome = self.find(&body.group_id, ErrorCode::UNKNOWN_MEMBER_ID).and_then(|at| {
            let instance = body.group_instance_id.as_deref();
            if self.group_entry(at, &body.group_id).and_then(GroupEntry::consumer).is_some() {
                let identity = MemberIdentity {
                    member: &body.member_id,
                    instance,
                    generation: body.generation_id,
                };
                return self.classic_heartbeat_in_consumer_group(
                    now,
                    at,
                    &body.group_id,
                    identity,
                    topics,
                );
            }
            self.on_group(now, at, &body.group_id, |group, ctx| {
                group.heartbeat(&body.member_id, instance, body.generation_id, ctx)
            })
        });
        let error_code = match outcome {
            // The member's session restarts when the shard is loaded.
            Ok(()) | Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => ErrorCode::NONE,
            Err(error) => error,
        };
        self.reply(
            caller.token,
            HeartbeatResponse { error_code, ..HeartbeatResponse::default() }.into(),
        );
    }

    /// `LeaveGroup`
    pub fn leave(
        &mut self,
        now: Now,
        caller: &Caller,
        body: LeaveGroupRequest,
        topics: &dyn Topics,
    ) {
        let leaving: Vec<_> = if caller.version < 3 {
            vec![(body.member_id, None)]
        } else {
            body.members
                .into_iter()
                .map(|member| (member.member_id, member.group_instance_id))
                .collect()
        };
        let found = self.find(&body.group_id, ErrorCode::UNKNOWN_MEMBER_ID);
        let outcomes = match found {
            Ok(at)
                if self
                    .group_entry(at, &body.group_id)
                    .and_then(GroupEntry::consumer)
                    .is_some() =>
            {
                self.classic_leave_in_consumer_group(now, at, &body.group_id, &leaving, topics)
            }
            Ok(at) => {
                self.on_group(now, at, &body.group_id, |group, ctx| group.leave(&leaving, ctx))
            }
            Err(ErrorCode::UNKNOWN_MEMBER_ID) => {
                vec![Err(ErrorCode::UNKNOWN_MEMBER_ID); leaving.len()]
            }
            Err(error_code) => {
                return self.reply(
                    caller.token,
                    LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() }.into(),
                );
            }
        };
        let member = |((member_id, group_instance_id), outcome): (_, Result<(), ErrorCode>)| {
            MemberResponse {
                member_id,
                group_instance_id,
                error_code: outcome.err().unwrap_or(ErrorCode::NONE),
            }
        };
        let members: Vec<_> = leaving.into_iter().zip(outcomes).map(member).collect();
        let error_code = if caller.version < 3 { members[0].error_code } else { ErrorCode::NONE };
        let response = Body::Leave(LeaveGroupResponse {
            error_code,
            members,
            ..LeaveGroupResponse::default()
        });
        let needs = found.ok().map(|at| (at, self.shard(at).last_append(&body.group_id)));
        self.respond(now, caller.token, response, needs);
    }

    /// The partition of a classic group or consumer group; `missing` if there is none.
    pub(super) fn find(
        &self,
        group: &str,
        missing: ErrorCode,
    ) -> Result<PartitionIndex, ErrorCode> {
        if group.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let at = self.active_partition(group)?;
        self.group_entry(at, group)
            .filter(|entry| entry.classic().is_some() || entry.consumer().is_some())
            .map(|_| at)
            .ok_or(missing)
    }
}

fn to_join(caller: Caller, body: JoinGroupRequest) -> Join {
    let ms = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
    let rebalance_ms =
        if caller.version == 0 { body.session_timeout_ms } else { body.rebalance_timeout_ms };
    let protocol =
        |JoinGroupRequestProtocol { name, metadata }| Protocol::detached(name, &metadata);
    Join {
        token: caller.token,
        version: caller.version,
        client: caller.client,
        member: body.member_id,
        instance: body.group_instance_id,
        session: ms(body.session_timeout_ms),
        rebalance: ms(rebalance_ms),
        protocol_type: body.protocol_type,
        protocols: body.protocols.into_iter().map(protocol).collect(),
    }
}

fn to_sync(caller: &Caller, body: SyncGroupRequest) -> Sync {
    Sync {
        token: caller.token,
        member: body.member_id,
        instance: body.group_instance_id,
        generation: body.generation_id,
        protocol_type: body.protocol_type,
        protocol: body.protocol_name,
        assignments: body
            .assignments
            .into_iter()
            .map(|one| (one.member_id, one.assignment))
            .collect(),
    }
}
