//! `StreamsGroupHeartbeat`: validates the request, applies its plan, and builds the response. Also
//! the timers and the deletion of a group.

use super::heartbeat::Plan;
use super::layout::Layout;
use super::{StreamsChange, StreamsGroup, records, tasks};
use crate::Topics;
use crate::groups::capacity::Growth;
use crate::groups::consumer::{ApiError, Change, Context, Leave};
use crate::groups::entry::{AnyGroup, GroupEntry};
use crate::groups::group::MemberId;
use crate::groups::held::Body;
use crate::groups::records::Event;
use crate::groups::{Caller, Coordinator, GroupConfig};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::create_topics::CreatableTopic;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
};

const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const STATIC_LEAVE: i32 = -2;
/// Kafka's status code.
const SHUTDOWN_APPLICATION: i8 = 4;

type CreationCheck<'a> = &'a dyn Fn(&[CreatableTopic]) -> Option<String>;

impl Coordinator {
    /// Returns the internal topics that the broker should create. `check_creation` says what
    /// prevents that.
    pub fn streams_heartbeat(
        &mut self,
        now: Now,
        caller: Caller,
        body: Request,
        check_creation: CreationCheck<'_>,
        topics: &dyn Topics,
    ) -> Vec<CreatableTopic> {
        let token = caller.token;
        let group = body.group_id.clone();
        let located = validate(&body).and_then(|()| {
            self.active_partition(&group).map_err(|error| ApiError::new(error, error.message()))
        });
        let outcome = located.and_then(|at| match body.member_epoch {
            LEAVE | STATIC_LEAVE => {
                Ok((at, (self.leave_streams_group(now, at, body, topics)?, Vec::new())))
            }
            _ => Ok((
                at,
                self.on_streams_heartbeat(now, at, (caller, body), check_creation, topics)?,
            )),
        });
        match outcome {
            Ok((at, (response, missing))) => {
                self.respond(
                    now,
                    token,
                    Body::StreamsHeartbeat(response),
                    [(at, self.shard(at).last_append(&group))],
                );
                missing
            }
            Err(ApiError { error: error_code, message }) => {
                self.reply(
                    token,
                    Response { error_code, error_message: Some(message), ..Default::default() }
                        .into(),
                );
                Vec::new()
            }
        }
    }

    fn on_streams_heartbeat(
        &mut self,
        now: Now,
        at: PartitionIndex,
        (caller, body): (Caller, Request),
        check_creation: CreationCheck<'_>,
        topics: &dyn Topics,
    ) -> Result<(Response, Vec<CreatableTopic>), ApiError> {
        let id = body.group_id.clone();
        let new = StreamsGroup::default();
        let is_join = body.member_epoch == JOIN;
        let known_endpoints = body.endpoint_information_epoch;
        let requests_shutdown = body.shutdown_application;
        let replaces_classic = is_join
            && self
                .group_entry(at, &id)
                .is_some_and(|entry| entry.classic().is_some() && entry.group.is_empty());
        let group = if replaces_classic || (is_join && self.group_entry(at, &id).is_none()) {
            &new
        } else {
            self.streams_group(at, &id)?
        };
        let settings = self.streams.of(topics.group_config(&id));
        let plan =
            group.plan_heartbeat(body, caller, &settings, self.context_for(now, &id, topics))?;
        let Plan {
            changes,
            growth,
            outcome,
            mut statuses,
            missing_tags,
            offsets,
            topology,
            layout,
            delayed_until,
        } = plan;
        self.admit(now, at, &id, growth)?;
        if replaces_classic {
            probe!("a classic group without members becomes a streams group");
            self.write(now, at, &[Event::Group { group: id.clone(), value: None }]);
        }
        let has_new_assignment = is_join
            || changes
                .iter()
                .any(|change| matches!(change, StreamsChange::Membership(Change::Current(..))));
        self.write_streams(now, at, &id, changes);

        // Task offsets only improve assignments, so a member is not rejected for lack of space.
        let offsets = offsets.map(|it| {
            self.check_capacity(at, &id, Growth::Members(it.bytes())).is_ok().then_some(it)
        });
        let missing = layout.topics_to_create(&topology, topics);
        statuses.extend(layout_status(&layout, &missing, check_creation));
        let (endpoint_information_epoch, partitions_by_user_endpoint) =
            self.on_streams_group((now, topics), at, &id, |group, ctx| {
                group.members.on_heartbeat(&outcome, has_new_assignment, ctx);
                if let Some(offsets) = offsets {
                    group.set_offsets(&outcome.member, offsets);
                }
                group.transient.layout = Some((ctx.topics_version, layout));
                group.transient.delayed_until = delayed_until;
                group.request_shutdown(requests_shutdown, &outcome.member);
                statuses.extend(group.transient.shutdown_requester.as_ref().map(shutdown_status));
                group.endpoints(known_endpoints, &topology, topics)
            });
        statuses.extend(missing_tags);
        let tasks = outcome.assignment.map(|parts| tasks::to_assignment(&parts, &topology));
        let response = Response {
            member_id: outcome.member.to_string(),
            member_epoch: outcome.epoch,
            heartbeat_interval_ms: settings.heartbeat_ms,
            task_offset_interval_ms: settings.task_offset_interval_ms,
            acceptable_recovery_lag: settings.acceptable_recovery_lag,
            status: Some(statuses),
            warmup_tasks: tasks.as_ref().map(|_| Vec::new()),
            standby_tasks: tasks.as_ref().map(|tasks| tasks.standby_tasks.clone()),
            active_tasks: tasks.map(|tasks| tasks.active_tasks),
            endpoint_information_epoch,
            partitions_by_user_endpoint,
            ..Default::default()
        };
        Ok((response, missing))
    }

    fn leave_streams_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        body: Request,
        topics: &dyn Topics,
    ) -> Result<Response, ApiError> {
        let id = &body.group_id;
        let leave = Leave {
            member: MemberId::new(&body.member_id),
            instance: body.instance_id,
            is_temporary: body.member_epoch == STATIC_LEAVE,
        };
        let changes = self.streams_group(at, id)?.plan_leave(&leave);
        // As in Kafka, a member that has been fenced can still stop its application.
        self.on_streams_group((now, topics), at, id, |group, _| {
            group.request_shutdown(body.shutdown_application, &leave.member)
        });
        self.write_streams(now, at, id, changes?);
        self.schedule(at, id);
        Ok(Response {
            member_id: body.member_id,
            member_epoch: body.member_epoch,
            ..Default::default()
        })
    }

    /// Removes the members whose session or rebalance timeout has expired.
    pub(in crate::groups) fn expire_streams_members(
        &mut self,
        now: Now,
        at: PartitionIndex,
        id: &str,
        topics: &dyn Topics,
    ) {
        let changes = self.on_streams_group((now, topics), at, id, |group, _| {
            let expired = group.members.take_expired(now.at);
            group.plan_removal(&expired)
        });
        self.write_streams(now, at, id, changes);
        self.schedule(at, id);
    }

    /// If the group is a streams group, which must have no members, deletes it. Its offsets stay.
    pub(in crate::groups) fn delete_if_streams_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        id: &str,
    ) {
        let tombstones =
            self.group_entry(at, id).and_then(GroupEntry::streams).map(StreamsGroup::tombstones);
        self.write_streams(now, at, id, tombstones.unwrap_or_default());
    }

    pub(super) fn streams_group(
        &self,
        at: PartitionIndex,
        id: &str,
    ) -> Result<&StreamsGroup, ApiError> {
        let not_found =
            |why: &str| ApiError::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {id} {why}."));
        self.group_entry(at, id)
            .ok_or_else(|| not_found("not found"))?
            .streams()
            .ok_or_else(|| not_found("is not a streams group"))
    }

    /// Lets `call` change what a group does not store, and sets the group's timer.
    fn on_streams_group<T>(
        &mut self,
        (now, topics): (Now, &dyn Topics),
        at: PartitionIndex,
        id: &str,
        call: impl FnOnce(&mut StreamsGroup, Context<'_>) -> T,
    ) -> T {
        let shard = self.runtime.shard_mut(at);
        let Some(GroupEntry { group: AnyGroup::Streams(group), .. }) = shard.groups.get_mut(id)
        else {
            unreachable!("the caller found the group")
        };
        let session = self.streams.of(topics.group_config(id)).session;
        let topics_version = self.topics_version ^ topics.permissions_version();
        let ctx = Context { now, config: &self.config, session, topics, topics_version };
        group.members.apply_session_timeout(&ctx);
        let before = group.bytes(id);
        let result = call(group, ctx);
        let after = group.bytes(id);
        shard.resized(before, after);
        self.schedule(at, id);
        result
    }

    /// Replays changes, and appends their records.
    fn write_streams(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        id: &str,
        changes: Vec<StreamsChange>,
    ) {
        if changes.is_empty() {
            return;
        }
        let mark = self.runtime.last_append(partition).next();
        let shard = self.shard_mut(partition);
        shard.replay_streams(id, &changes, mark);
        let topology = shard
            .groups
            .get(id)
            .and_then(GroupEntry::streams)
            .and_then(|group| group.topology.clone())
            .unwrap_or_default();
        let payloads = changes.into_iter().map(|change| records::encode(id, change, &topology));
        self.runtime.append(now, partition, payloads);
    }
}

impl StreamsGroup {
    pub(in crate::groups) fn on_loaded(&mut self, now: Instant, config: &GroupConfig) {
        self.members.on_loaded(now, config, |key| tasks::Role::of(key) == tasks::Role::Active);
    }

    fn request_shutdown(&mut self, is_requested: bool, member: &MemberId) {
        if is_requested && !self.is_empty() {
            self.transient.shutdown_requester.get_or_insert_with(|| {
                MemberId::new(&member.0[..member.0.floor_char_boundary(256)])
            });
        }
    }
}

/// The status for a layout that is not ready, including what prevents the creation of the
/// `missing` topics.
fn layout_status(
    layout: &Layout,
    missing: &[CreatableTopic],
    check_creation: CreationCheck<'_>,
) -> Option<Status> {
    let why = if missing.is_empty() { None } else { check_creation(missing) };
    let mut status = layout.problem.clone()?;
    if let Some(why) = why {
        status.status_detail += &format!("; {why}.");
    }
    Some(status)
}

fn shutdown_status(member: &MemberId) -> Status {
    let status_detail = format!(
        "Streams group member {member} had a fatal error, and requested a shutdown of the \
         application."
    );
    Status { status_code: SHUTDOWN_APPLICATION, status_detail }
}

/// The rules of Kafka 4.4, including the parts of KIP-1071 that it does not support.
fn validate(body: &Request) -> Result<(), ApiError> {
    let is_join = body.member_epoch == JOIN;
    let tasks = [&body.active_tasks, &body.standby_tasks, &body.warmup_tasks];
    let has_regex = body
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies)
        .any(|it| !it.source_topic_regex.is_empty());
    let rules = [
        (has_regex, "Regular expressions for source topics are not supported yet."),
        (body.member_id.trim().is_empty(), "MemberId can't be empty."),
        (body.group_id.trim().is_empty(), "GroupId can't be empty."),
        (
            body.instance_id.as_ref().is_some_and(|instance| instance.trim().is_empty()),
            "InstanceId can't be empty.",
        ),
        (
            body.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()),
            "RackId can't be empty.",
        ),
        (
            is_join && body.rebalance_timeout_ms == -1,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (
            is_join && !tasks.iter().all(|list| list.as_ref().is_some_and(Vec::is_empty)),
            "All tasks must be empty when (re-)joining.",
        ),
        (is_join && body.topology.is_none(), "Topology must be non-null when (re-)joining."),
        (
            body.member_epoch == STATIC_LEAVE && body.instance_id.is_none(),
            "InstanceId can't be null.",
        ),
        (body.member_epoch < STATIC_LEAVE, "MemberEpoch is invalid."),
        (
            tasks.iter().any(|list| list.is_some() != tasks[0].is_some()),
            "If one task-type is non-null, all must be non-null.",
        ),
        (!is_join && body.topology.is_some(), "Topology can only be provided when (re-)joining."),
    ];
    rules
        .into_iter()
        .find(|(is_broken, _)| *is_broken)
        .map_or(Ok(()), |(_, why)| Err(ApiError::new(ErrorCode::INVALID_REQUEST, why)))
}
