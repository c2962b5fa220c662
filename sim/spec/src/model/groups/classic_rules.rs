//! JoinGroup, SyncGroup, Heartbeat, LeaveGroup and DescribeGroups.

use super::classic::{ClassicGroup, Member, Reply, State};
use super::{Unspecified, client_host, code};
use crate::model::Model;
use crate::model::admin::Operation;
use crate::model::differences::{Difference, KafkaDefect};
use crate::model::rule::{
    Call, Expected, Rejection, Rule, Verdict, check, entry, message, one_of, order_like,
};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::describe_groups::*;
use klamm_protocol::wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use klamm_protocol::wire::api::join_group::*;
use klamm_protocol::wire::api::leave_group::*;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use std::ops::RangeInclusive;

impl Model {
    /// The session timeouts that a classic member may request, in milliseconds.
    pub(crate) fn session_timeouts(&self) -> RangeInclusive<i32> {
        let setting = |key, default| self.cluster.number(key, default) as i32;
        setting("group.min.session.timeout.ms", 6000)
            ..=setting("group.max.session.timeout.ms", 1_800_000)
    }
}

impl Rule for JoinGroupRequest {
    fn begin(&self, model: &mut Model, call: &Call) {
        let reply = match model.authorize_group(Operation::Read, &self.group_id) {
            Err(error) => Some(Reply::Refused(error, String::new())),
            Ok(()) => join(self, model, call)
                .unwrap_or_else(|error| Some(Reply::Refused(error, self.member_id.clone()))),
        };
        model.groups.replies.extend(reply.map(|it| (call.id, it)));
    }

    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let protocol_name = (call.version < 7).then(String::new);
        let refusal = |error_code, member_id| {
            Ok(JoinGroupResponse { error_code, member_id, protocol_name, ..Default::default() })
        };
        match (model.groups.replies.remove(&call.id), model.groups.classic.get_mut(&self.group_id))
        {
            // Kafka echoes the member id only if the join was waiting when the coordinator moved.
            (Some(Reply::Refused(error @ ErrorCode::NOT_COORDINATOR, id)), _) => {
                refusal(error, one_of(&actual.member_id, &[id, String::new()]))
            }
            (Some(Reply::Refused(error, member_id)), _) => refusal(error, member_id),
            (Some(Reply::MemberIdRequired), Some(group)) => {
                let id = new_member_id(group, &model.cluster.client_id, &None, &actual.member_id);
                group.pending.push(id.clone());
                refusal(ErrorCode::MEMBER_ID_REQUIRED, id)
            }
            (Some(Reply::Joined), Some(group)) => {
                joined(group, &model.cluster.client_id, call, actual)
            }
            (Some(Reply::Returned { former_leader }), Some(group)) => {
                joined(group, &model.cluster.client_id, call, actual)
                    .inspect(|_| group.store())
                    .map(|it| match call.version {
                        9.. => {
                            JoinGroupResponse { skip_assignment: it.leader == it.member_id, ..it }
                        }
                        // An older client would compute an assignment if it saw itself as the
                        // leader.
                        _ => JoinGroupResponse { leader: former_leader, members: Vec::new(), ..it },
                    })
            }
            _ => Err(Rejection::Wrong("JoinGroup: answered before all members had joined".into())),
        }
    }
}

fn join(
    request: &JoinGroupRequest,
    model: &mut Model,
    call: &Call,
) -> Result<Option<Reply>, ErrorCode> {
    let (id, member_id) = (&request.group_id, &request.member_id);
    check(!id.is_empty(), ErrorCode::INVALID_GROUP_ID)?;
    check(
        model.session_timeouts().contains(&request.session_timeout_ms),
        ErrorCode::INVALID_SESSION_TIMEOUT,
    )?;
    model.check_group_coordinator(id, call)?;
    let may_create = !(model.differs(Difference::RefusedJoinCreatesNothing)
        && (request.protocol_type.is_empty() || request.protocols.is_empty()));
    let continues = model.differs(Difference::EpochContinues);
    let is_hidden = model.authorize_group(Operation::Describe, id).is_err();
    let groups = &mut model.groups;
    groups.exclude_if(is_hidden, Unspecified::Unobservable);
    groups.exclude_if(groups.uncertain.contains(id), Unspecified::UncertainGroup);
    let mut group = match groups.classic.remove(id) {
        Some(group) => group,
        None => {
            groups.exclude_if(groups.is_active(id), Unspecified::MixedGroup);
            groups.exclude_if(
                groups.exists(id) && !member_id.is_empty(),
                Unspecified::UnwrittenChange,
            );
            check(member_id.is_empty(), ErrorCode::UNKNOWN_MEMBER_ID)?;
            check(may_create, ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?;
            groups.uncommitted.insert(id.clone());
            ClassicGroup::starting_at(
                groups.consumer.remove(id).filter(|_| continues).map_or(0, |it| it.epoch),
            )
        }
    };
    let is_full = (group.members.len() + group.pending.len()) as i64
        >= model.cluster.number("group.max.size", i64::MAX);
    let is_known =
        group.pending.contains(member_id) || group.members.iter().any(|it| it.id == *member_id);
    groups.exclude_if(is_full && (member_id.is_empty() || !is_known), Unspecified::FullGroup);
    groups.exclude_if(
        group.members.iter().any(|it| it.id == *member_id && it.waiting.is_some()),
        Unspecified::SupersededJoin,
    );
    groups.exclude_if(
        group.pending.contains(member_id) && request.group_instance_id.is_some(),
        Unspecified::ChangedInstanceId,
    );
    let before = group.preferred_protocols();
    let reply = group.join(request, call.version, call.id, &mut groups.replies);
    let after = group.preferred_protocols();
    groups.exclude_if(
        group.state == State::Stable && after.len() > 1 && after != before,
        Unspecified::TiedVote,
    );
    if matches!(reply, Ok(Some(Reply::Returned { .. })))
        && model.differs(Difference::ReturnUpdatesSubscription)
    {
        group.read_subscriptions();
    }
    model.groups.classic.insert(id.clone(), group);
    reply
}

fn joined(
    group: &mut ClassicGroup,
    client_id: &str,
    call: &Call,
    actual: &JoinGroupResponse,
) -> Verdict<JoinGroupResponse> {
    let Some(index) = group.members.iter().position(|it| it.last_join == call.id) else {
        return Err(Rejection::Wrong("JoinGroup: the member is no longer in the group".into()));
    };
    learn_member_id(group, client_id, &actual.member_id);
    group.learn_generation(&actual.leader, &actual.protocol_name.clone().unwrap_or_default());
    let listed = |it: &Member| JoinGroupResponseMember {
        member_id: it.id.clone(),
        group_instance_id: it.instance.clone(),
        metadata: it.metadata(&group.protocol).unwrap_or_default(),
    };
    let mut members = if group.members[index].is_leader {
        group.members.iter().map(listed).collect()
    } else {
        Vec::new()
    };
    order_like(&mut members, &actual.members, |it| it.member_id.clone());
    Ok(JoinGroupResponse {
        generation_id: group.generation,
        protocol_type: Some(group.protocol_type.clone()),
        protocol_name: Some(group.protocol.clone()),
        leader: group.leader(),
        member_id: group.members[index].id.clone(),
        members,
        ..Default::default()
    })
}

/// Names the member whose id no response has shown yet. The generator keeps it to one at a time.
fn learn_member_id(group: &mut ClassicGroup, client_id: &str, actual: &str) {
    if let Some(index) = group.members.iter().position(|it| it.id.is_empty()) {
        group.members[index].id =
            new_member_id(group, client_id, &group.members[index].instance.clone(), actual);
    }
}

/// A member id is the instance id or the client id, followed by a new UUID.
fn new_member_id(
    group: &mut ClassicGroup,
    client_id: &str,
    instance: &Option<String>,
    actual: &str,
) -> String {
    let prefix = format!("{}-", instance.as_deref().unwrap_or(client_id));
    let is_valid = actual.strip_prefix(&prefix).is_some_and(|uuid| uuid.len() == 36)
        && !group.issued.iter().any(|it| it == actual);
    let id = if is_valid { actual.to_owned() } else { format!("{prefix}<new UUID>") };
    group.issued.push(id.clone());
    id
}

impl Rule for SyncGroupRequest {
    fn begin(&self, model: &mut Model, call: &Call) {
        let names_protocol =
            call.version < 5 || (self.protocol_type.is_some() && self.protocol_name.is_some());
        let result = check(names_protocol, ErrorCode::INCONSISTENT_GROUP_PROTOCOL).and_then(|()| {
            admit_member(model, &self.group_id, call)?;
            model.groups.classic.get_mut(&self.group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.sync(
                self,
                call.id,
                &mut model.groups.replies,
            )
        });
        if let Err(error) = result {
            model.groups.replies.insert(call.id, Reply::Refused(error, String::new()));
        }
    }

    fn expect(&self, model: &mut Model, call: &Call, _: &Self::Response) -> Expected<Self> {
        let protocol_type = self.protocol_type.clone();
        let protocol_name = self.protocol_name.clone();
        match model.groups.replies.remove(&call.id) {
            Some(Reply::Refused(error_code, _)) => {
                Ok(SyncGroupResponse { error_code, ..Default::default() })
            }
            Some(Reply::Assigned(assignment)) => Ok(SyncGroupResponse {
                protocol_type,
                protocol_name,
                assignment,
                ..Default::default()
            }),
            _ => Err(Rejection::Wrong(
                "SyncGroup: answered before the leader had sent the assignments".into(),
            )),
        }
    }
}

impl Rule for HeartbeatRequest {
    fn expect(&self, model: &mut Model, call: &Call, _: &Self::Response) -> Expected<Self> {
        let result = admit_member(model, &self.group_id, call).and_then(|()| {
            let group =
                model.groups.classic.get(&self.group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            group.find_current(&self.member_id, &self.group_instance_id, self.generation_id)?;
            check(group.state != State::PreparingRebalance, ErrorCode::REBALANCE_IN_PROGRESS)
        });
        Ok(HeartbeatResponse { error_code: code(&result), ..Default::default() })
    }
}

fn admit_member(model: &mut Model, id: &str, call: &Call) -> Result<(), ErrorCode> {
    model.admit_to_group(Operation::Read, id, call)?;
    model.groups.exclude_if(
        model.groups.consumer.contains_key(id) && model.groups.is_active(id),
        Unspecified::MixedGroup,
    );
    Ok(())
}

impl Rule for LeaveGroupRequest {
    fn expect(&self, model: &mut Model, call: &Call, _: &Self::Response) -> Expected<Self> {
        if let Err(error_code) = model.admit_to_group(Operation::Read, &self.group_id, call) {
            return Ok(LeaveGroupResponse { error_code, ..Default::default() });
        }
        let single = [MemberIdentity { member_id: self.member_id.clone(), ..Default::default() }];
        let leaving = if call.version < 3 { &single } else { &self.members[..] };
        let metadata = model.topic_metadata();
        let errors = match (
            model.groups.classic.get_mut(&self.group_id),
            model.groups.consumer.get_mut(&self.group_id),
        ) {
            (Some(group), _) => group.leave(leaving, &mut model.groups.replies),
            (_, Some(group)) => group.leave(leaving, metadata),
            (None, None) => vec![ErrorCode::UNKNOWN_MEMBER_ID; leaving.len()],
        };
        if call.version < 3 {
            return Ok(LeaveGroupResponse { error_code: errors[0], ..Default::default() });
        }
        let result = |(it, error_code): (MemberIdentity, _)| MemberResponse {
            member_id: it.member_id,
            group_instance_id: it.group_instance_id,
            error_code,
        };
        Ok(LeaveGroupResponse {
            members: leaving.iter().cloned().zip(errors).map(result).collect(),
            ..Default::default()
        })
    }
}

impl Model {
    /// A response lacks this group. It is requested again if the group's first record may be
    /// uncommitted.
    pub(super) fn await_new_group(&self, id: &str) -> Verdict {
        // A group that only holds offsets was committed with them.
        let is_joining = |group: &ClassicGroup| {
            group.state != State::Stable && !(group.members.is_empty() && group.pending.is_empty())
        };
        let may_be_new = self.groups.classic.get(id).is_some_and(is_joining);
        if may_be_new && self.tolerates(KafkaDefect::NewGroupInvisible) {
            return Err(Rejection::Transient("a new group's record is not committed"));
        }
        Ok(())
    }
}

impl Rule for DescribeGroupsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut groups = Vec::new();
        for id in &self.groups {
            let actual = entry(&actual.groups, |it| it.group_id == *id);
            if actual.group_state == "Dead" {
                model.await_new_group(id)?;
            }
            let described = match (
                model.admit_to_group(Operation::Describe, id, call),
                model.groups.classic.get_mut(id),
            ) {
                (Err(error_code), _) => DescribedGroup { error_code, ..Default::default() },
                (Ok(()), Some(group)) => describe(group, &model.cluster.client_id, &actual),
                (Ok(()), None) => {
                    let error_code = code(&check(call.version < 6, ErrorCode::GROUP_ID_NOT_FOUND));
                    DescribedGroup { error_code, group_state: "Dead".into(), ..Default::default() }
                }
            };
            groups.push(DescribedGroup {
                group_id: id.clone(),
                error_message: message(described.error_code, &actual.error_message),
                authorized_operations: model.group_operations(
                    id,
                    self.include_authorized_operations && described.error_code.is_none(),
                ),
                ..described
            });
        }
        order_like(&mut groups, &actual.groups, |it| it.group_id.clone());
        Ok(DescribeGroupsResponse { groups, ..Default::default() })
    }
}

fn describe(group: &mut ClassicGroup, client_id: &str, actual: &DescribedGroup) -> DescribedGroup {
    learn_member_id(
        group,
        client_id,
        &entry(&actual.members, |it| !group.issued.contains(&it.member_id)).member_id,
    );
    let protocol_data =
        if group.state == State::Stable { group.protocol.clone() } else { String::new() };
    let described = |member: &Member| DescribedGroupMember {
        member_id: member.id.clone(),
        group_instance_id: member.instance.clone(),
        client_id: client_id.into(),
        client_host: client_host(
            &entry(&actual.members, |it| it.member_id == member.id).client_host,
        ),
        member_metadata: member.metadata(&protocol_data).unwrap_or_default(),
        member_assignment: member.assignment.clone(),
    };
    let mut members: Vec<_> = group.members.iter().map(described).collect();
    order_like(&mut members, &actual.members, |it| it.member_id.clone());
    let group_state = format!("{:?}", group.state);
    let protocol_type = group.protocol_type.clone();
    DescribedGroup { group_state, protocol_type, protocol_data, members, ..Default::default() }
}
