//! `ShareGroupHeartbeat` and `ShareGroupDescribe`.

use super::operations::Request;
use super::{ShareChange, ShareGroup, records};
use crate::Topics;
use crate::groups::admin::{ALL_OPERATIONS, limit_repeats};
use crate::groups::consumer::share::ShareHeartbeat;
use crate::groups::consumer::{ApiError, Leave, Member};
use crate::groups::consumers::described;
use crate::groups::group::MemberId;
use crate::groups::held::Body;
use crate::groups::{Caller, Coordinator};
use klamm_config::share::MEMBER_ID_MAX;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::share_group_describe::{
    self as describe, DescribedGroup, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use klamm_protocol::wire::api::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};

const JOIN: i32 = 0;
const LEAVE: i32 = -1;

impl Coordinator {
    /// `ShareGroupHeartbeat`
    pub fn share_heartbeat(
        &mut self,
        now: Now,
        caller: Caller,
        body: ShareGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) {
        let token = caller.token;
        let group = body.group_id.clone();
        let outcome = validate(&body).and_then(|()| self.locate_share_group(&group)).and_then(
            |at| match body.member_epoch {
                LEAVE => Ok((at, self.leave_share_group(now, at, body, topics)?)),
                _ => Ok((at, self.on_share_heartbeat(now, at, caller, body, topics)?)),
            },
        );
        match outcome {
            Ok((at, response)) => self.respond(
                now,
                token,
                Body::ShareHeartbeat(response),
                [(at, self.shard(at).last_append(&group))],
            ),
            Err(ApiError { error: error_code, message }) => {
                self.reply(
                    token,
                    ShareGroupHeartbeatResponse {
                        error_code,
                        error_message: Some(message),
                        ..Default::default()
                    }
                    .into(),
                );
            }
        }
    }

    fn on_share_heartbeat(
        &mut self,
        now: Now,
        at: PartitionIndex,
        caller: Caller,
        body: ShareGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) -> Result<ShareGroupHeartbeatResponse, ApiError> {
        let ShareGroupHeartbeatRequest {
            group_id: group,
            member_id,
            member_epoch: epoch,
            rack_id: rack,
            subscribed_topic_names,
        } = body;
        let id = MemberId::new(&member_id);
        let new = ShareGroup::default();
        let is_full = subscribed_topic_names.is_some();
        let share = if epoch == JOIN {
            self.share_group(at, &group).unwrap_or(&new)
        } else {
            self.existing_share_group(at, &group)?
        };
        self.share_operations.check_no_admin_request(&group)?;
        let subscribed = subscribed_topic_names.map(|names| names.into_iter().collect());
        let heartbeat = ShareHeartbeat {
            member: id.clone(),
            epoch,
            rack,
            topics: subscribed,
            client: caller.client,
        };
        let assignable = |topic| share.initialized(topic).into_iter().flatten().copied().collect();
        let ctx = self.context_for(now, &group, topics);
        let changes = share.members.plan_share_heartbeat(
            heartbeat,
            self.share.members_max,
            &assignable,
            ctx,
        )?;
        let topics_version = ctx.topics_version;
        let growth = share.members.growth(&group, &changes);
        self.admit(now, at, &group, growth)?;
        self.write_share(now, at, &group, changes.into_iter().map(ShareChange::Membership));

        let settings = self.share.of(topics.group_config(&group));
        let members = self.share_members_mut(at, &group);
        members.on_share_heartbeat(&id, now.at, settings.session, topics_version);
        let current = &members.members()[&id].current;
        let response = ShareGroupHeartbeatResponse {
            member_id: Some(member_id),
            member_epoch: current.epoch,
            heartbeat_interval_ms: settings.heartbeat_ms,
            assignment: (is_full || epoch != current.epoch)
                .then(|| Assignment { topic_partitions: records::assigned(current) }),
            ..Default::default()
        };
        self.schedule(at, &group);
        self.initialize_subscribed(now, at, (&group, &id), topics)?;
        Ok(response)
    }

    /// Starts to initialize the partitions of a member's topics that have no state yet. If that
    /// fails, a later heartbeat tries again.
    fn initialize_subscribed(
        &mut self,
        now: Now,
        at: PartitionIndex,
        (group, id): (&str, &MemberId),
        topics: &dyn Topics,
    ) -> Result<(), ApiError> {
        let share = self.existing_share_group(at, group)?;
        let mut missing = Vec::new();
        for (topic, count) in share.members.members()[id]
            .subscription
            .topics
            .iter()
            .filter_map(|name| topics.by_name(name))
        {
            let known = share.initialized(topic);
            if known.map_or(0, |known| known.len()) < count as usize {
                let indexes = (0..count)
                    .map(PartitionIndex)
                    .filter(|index| known.is_none_or(|known| !known.contains(index)));
                // `share.auto.offset.reset` decides only where a group begins with a topic. From
                // then on, it skips no record.
                let start = if guard!(ShareSkipsNewPartition, known.is_some()) {
                    Offset::ZERO
                } else {
                    Offset::UNKNOWN
                };
                missing.extend(indexes.map(|index| (PartitionId { topic, index }, start)));
            }
        }
        if missing.is_empty() || self.share_operations.is_running(group) {
            return Ok(());
        }
        let partitions = self.plan_initializing(now, at, group, &missing, topics)?;
        self.write_share(now, at, group, [partitions]);
        self.start_initializing(now, at, group, missing, Request::None);
        Ok(())
    }

    fn leave_share_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        body: ShareGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) -> Result<ShareGroupHeartbeatResponse, ApiError> {
        let group = &body.group_id;
        let leave =
            Leave { member: MemberId::new(&body.member_id), instance: None, is_temporary: false };
        let changes = self
            .existing_share_group(at, group)?
            .members
            .plan_leave(&leave, self.context_for(now, group, topics))?;
        self.write_share(now, at, group, changes.into_iter().map(ShareChange::Membership));
        self.schedule(at, group);
        Ok(ShareGroupHeartbeatResponse {
            member_id: Some(body.member_id),
            member_epoch: LEAVE,
            ..Default::default()
        })
    }

    /// Removes the members whose sessions have expired.
    pub(in crate::groups) fn expire_share_members(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        topics: &dyn Topics,
    ) {
        let expired = self.share_members_mut(at, group).take_expired(now.at);
        let changes = self.share_group(at, group).map(|share| {
            share.members.plan_removal(&expired, self.context_for(now, group, topics))
        });
        self.write_share(
            now,
            at,
            group,
            changes.into_iter().flatten().map(ShareChange::Membership),
        );
        self.schedule(at, group);
    }

    /// `ShareGroupDescribe`
    pub fn describe_share_groups(
        &mut self,
        now: Now,
        caller: &Caller,
        body: ShareGroupDescribeRequest,
        topics: &dyn Topics,
    ) {
        let mut needs = Vec::new();
        let mut groups = Vec::new();
        let mut budget = self.budget(body.group_ids.iter());
        let authorized_operations =
            if body.include_authorized_operations { ALL_OPERATIONS } else { i32::MIN };
        for group_id in limit_repeats(body.group_ids) {
            needs.extend(
                self.active_partition(&group_id)
                    .ok()
                    .map(|at| (at, self.shard(at).last_append(&group_id))),
            );
            let found = self.locate_share_group(&group_id).and_then(|at| {
                self.charge_description(at, &group_id, &mut budget)
                    .map_err(|error| ApiError::new(error, error.message()))?;
                self.existing_share_group(at, &group_id)
            });
            groups.push(match found {
                Ok(share) => DescribedGroup {
                    group_id,
                    authorized_operations,
                    ..describe_group(share, topics)
                },
                Err(ApiError { error, message }) => DescribedGroup {
                    group_id,
                    error_code: error,
                    error_message: Some(message),
                    ..Default::default()
                },
            });
        }
        self.respond(
            now,
            caller.token,
            Body::DescribeShareGroups(ShareGroupDescribeResponse { groups, ..Default::default() }),
            needs,
        );
    }
}

fn validate(body: &ShareGroupHeartbeatRequest) -> Result<(), ApiError> {
    let message = if body.member_id.trim().is_empty() || body.member_id.len() > MEMBER_ID_MAX {
        "Invalid member id in the request."
    } else if body.group_id.trim().is_empty() {
        "GroupId can't be empty."
    } else if body.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        "RackId can't be empty."
    } else if body.member_epoch == JOIN
        && body.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty)
    {
        "SubscribedTopicNames must be set in first request."
    } else if body.member_epoch < LEAVE {
        "MemberEpoch is invalid."
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::INVALID_REQUEST, message))
}

fn describe_group(share: &ShareGroup, topics: &dyn Topics) -> DescribedGroup {
    let member = |(id, Member { subscription, current }): (&MemberId, &Member)| describe::Member {
        member_id: id.to_string(),
        rack_id: subscription.rack.clone(),
        member_epoch: current.epoch,
        client_id: subscription.client.id.clone(),
        client_host: subscription.client.host.clone(),
        subscribed_topic_names: subscription.topics.iter().cloned().collect(),
        assignment: described(&current.owned_partitions(), topics),
    };
    DescribedGroup {
        group_state: share.state_name().to_owned(),
        group_epoch: share.members.epoch(),
        assignment_epoch: share.members.assignment_epoch(),
        assignor_name: "simple".to_owned(),
        members: share.members.members().iter().map(member).collect(),
        ..Default::default()
    }
}
