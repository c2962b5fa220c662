//! Requests of the consumer group protocol (KIP-848): heartbeat and describe. This module converts
//! the messages, finds the group and holds responses until their records are committed. The rules
//! are in `consumer`.

use super::admin::{ALL_OPERATIONS, limit_repeats};
use super::capacity::Growth;
use super::consumer::{
    self, ApiError, Change, Heartbeat, HeartbeatResult, Leave, Member, PartitionSet,
};
use super::entry::{AnyGroup, GroupEntry};
use super::group::{Group as ClassicGroup, MemberId};
use super::held::Body;
use super::records::Event;
use super::{Caller, Coordinator, GroupConfig};
use crate::Topics;
use crate::runtime::Mark;
use klamm_config::consumer_groups::Timeouts;
use klamm_config::group;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::consumer_group_describe as describe;
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use rand::RngExt as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// Member epochs with a special meaning.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const STATIC_LEAVE: i32 = -2;
/// From this version, clients generate their own member ids.
const CLIENT_MEMBER_ID_VERSION: i16 = 1;
/// The `MemberType` values for the classic protocol and the consumer protocol.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

impl Coordinator {
    /// `ConsumerGroupHeartbeat`
    pub fn consumer_heartbeat(
        &mut self,
        now: Now,
        caller: Caller,
        body: ConsumerGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) {
        let token = caller.token;
        let outcome = self.validate_consumer_heartbeat(caller.version, &body).and_then(|at| {
            match body.member_epoch {
                LEAVE | STATIC_LEAVE => {
                    self.leave_consumer_group(now, at, body, topics).map(|response| (at, response))
                }
                _ => self
                    .on_consumer_heartbeat(now, at, caller, body, topics)
                    .map(|response| (at, response)),
            }
        });
        match outcome {
            // The response may reflect records planned by another request, so it waits for the
            // group's latest append.
            Ok((at, (group, response))) => {
                let last_append = self.shard(at).last_append(&group);
                self.respond(now, token, Body::Heartbeat(response), [(at, last_append)]);
            }
            Err(ApiError { error: error_code, message }) => {
                let response = ConsumerGroupHeartbeatResponse {
                    error_code,
                    error_message: Some(message),
                    ..Default::default()
                };
                self.reply(token, response.into());
            }
        }
    }

    /// Kafka's `throwIfConsumerGroupHeartbeatRequestIsInvalid`. Also checks that the group's shard
    /// is loaded.
    fn validate_consumer_heartbeat(
        &self,
        version: i16,
        body: &ConsumerGroupHeartbeatRequest,
    ) -> Result<PartitionIndex, ApiError> {
        validate(version, body)?;
        if let Some(name) = body.server_assignor.as_deref()
            && !self.config.assignors.iter().any(|assignor| assignor.name() == name)
        {
            let names: Vec<&str> =
                self.config.assignors.iter().map(|assignor| assignor.name()).collect();
            let message = format!(
                "ServerAssignor {name} is not supported. Supported assignors: {}.",
                names.join(", ")
            );
            return Err(ApiError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message));
        }
        self.active_partition(&body.group_id).map_err(|error| ApiError::new(error, error.message()))
    }

    fn on_consumer_heartbeat(
        &mut self,
        now: Now,
        at: PartitionIndex,
        caller: Caller,
        body: ConsumerGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) -> Result<(String, ConsumerGroupHeartbeatResponse), ApiError> {
        let group_id = body.group_id.clone();
        let heartbeat = self.read_heartbeat(caller, body);
        let ctx = self.context_for(now, &group_id, topics);
        let interval = group::consumer_assignment_interval(topics.group_config(&group_id));
        let mut events = Vec::new();
        let mut upgraded = None;
        let (changes, result) = match self.group_entry(at, &group_id) {
            Some(GroupEntry { group: AnyGroup::Consumer(group), .. }) => {
                group.plan_heartbeat(&heartbeat, interval, ctx)?
            }
            Some(entry)
                if heartbeat.epoch == JOIN
                    && entry.group.is_empty()
                    && entry.classic().is_some() =>
            {
                probe!("a group without members became a consumer group");
                events.push(Event::Group { group: group_id.clone(), value: None });
                let generation = entry.classic().map_or(0, ClassicGroup::generation);
                consumer::Group::after(generation).plan_heartbeat(&heartbeat, interval, ctx)?
            }
            None if heartbeat.epoch == JOIN => {
                consumer::Group::default().plan_heartbeat(&heartbeat, interval, ctx)?
            }
            Some(GroupEntry { group: AnyGroup::Classic(classic), .. })
                if heartbeat.epoch == JOIN =>
            {
                let (consumers, converted) = self.plan_upgrade(&group_id, classic, topics)?;
                events.extend(converted);
                // Each member gets records of its own, and its subscription and assignment are
                // parsed.
                let more = consumers.bytes(&group_id).saturating_sub(classic.bytes());
                self.check_capacity(at, &group_id, Growth::Members(more))?;
                upgraded.insert(consumers).plan_heartbeat(&heartbeat, interval, ctx)?
            }
            Some(_) => return Err(not_a_consumer_group(&group_id)),
            None => return Err(group_not_found(&group_id)),
        };
        let growth =
            match (&upgraded, self.group_entry(at, &group_id).and_then(GroupEntry::consumer)) {
                (Some(group), _) | (None, Some(group)) => group.growth(&group_id, &changes),
                (None, None) => consumer::Group::default().growth(&group_id, &changes),
            };
        self.admit(now, at, &group_id, growth)?;
        if let Some(GroupEntry { group: AnyGroup::Consumer(_), .. }) =
            self.group_entry(at, &group_id)
        {
            self.on_consumer_group((now, topics), at, &group_id, |group, _| {
                group.confirm_subscription(&heartbeat)
            })?;
        }
        let has_new_assignment = heartbeat.epoch == JOIN
            || changes.iter().any(|change| matches!(change, Change::Current(..)));
        events.extend(consumer_events(&group_id, changes));
        self.write(now, at, &events);
        self.on_consumer_group((now, topics), at, &group_id, |group, ctx| {
            if upgraded.is_some() {
                group.resume(ctx.now.at, ctx.config);
            }
            group.on_heartbeat(&result, has_new_assignment, ctx);
        });
        let heartbeat_ms = timeouts_of(&self.config, &group_id, topics).heartbeat_ms;
        Ok((group_id, to_response(result, heartbeat_ms)))
    }

    fn leave_consumer_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        body: ConsumerGroupHeartbeatRequest,
        topics: &dyn Topics,
    ) -> Result<(String, ConsumerGroupHeartbeatResponse), ApiError> {
        let ConsumerGroupHeartbeatRequest {
            group_id, member_id, member_epoch, instance_id, ..
        } = body;
        let ctx = self.context_for(now, &group_id, topics);
        let leave = Leave {
            member: MemberId::new(&member_id),
            instance: instance_id,
            is_temporary: member_epoch == STATIC_LEAVE,
        };
        let changes = match self.group_entry(at, &group_id) {
            Some(GroupEntry { group: AnyGroup::Consumer(group), .. }) => {
                group.plan_leave(&leave, ctx)?
            }
            Some(_) => return Err(not_a_consumer_group(&group_id)),
            None => return Err(group_not_found(&group_id)),
        };
        self.write(now, at, &consumer_events(&group_id, changes));
        self.on_consumer_group((now, topics), at, &group_id, |_, _| ());
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(member_id),
            member_epoch,
            ..Default::default()
        };
        Ok((group_id, response))
    }

    /// Removes the members whose session has expired or that did not revoke their partitions in
    /// time.
    pub(super) fn expire_consumer_members(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        topics: &dyn Topics,
    ) {
        let changes = self.on_consumer_group((now, topics), at, group, |group, ctx| {
            let expired = group.take_expired(now.at);
            group.plan_removal(&expired, ctx)
        });
        self.write(now, at, &consumer_events(group, changes));
        self.on_consumer_group((now, topics), at, group, |_, _| ());
    }

    /// Runs `call` on an existing consumer group, then updates the group's timer.
    pub(super) fn on_consumer_group<T>(
        &mut self,
        (now, topics): (Now, &dyn Topics),
        at: PartitionIndex,
        id: &str,
        call: impl FnOnce(&mut consumer::Group, consumer::Context<'_>) -> T,
    ) -> T {
        let shard = self.runtime.shard_mut(at);
        let entry = shard.groups.get_mut(id).expect("the caller found it");
        let AnyGroup::Consumer(group) = &mut entry.group else {
            unreachable!("the caller found a consumer group")
        };
        let session = session(timeouts_of(&self.config, id, topics));
        let ctx = consumer::Context {
            now,
            config: &self.config,
            session,
            topics,
            topics_version: self.topics_version ^ topics.permissions_version(),
        };
        group.apply_session_timeout(&ctx);
        let result = call(group, ctx);
        group.check();
        self.schedule(at, id);
        result
    }

    /// Notes that topics were created, deleted or expanded. Each group checks its subscribed topics
    /// at its next heartbeat.
    pub fn topics_changed(&mut self) {
        self.topics_version += 1;
    }

    fn read_heartbeat(&mut self, caller: Caller, body: ConsumerGroupHeartbeatRequest) -> Heartbeat {
        // Like Kafka, give a member without an id a random UUID in Kafka's text format.
        let id = if body.member_id.is_empty() {
            Uuid(self.rng.random()).to_string()
        } else {
            body.member_id
        };
        Heartbeat {
            member: MemberId::new(&id),
            epoch: body.member_epoch,
            instance: body.instance_id,
            rack: body.rack_id,
            rebalance_ms: Some(body.rebalance_timeout_ms).filter(|ms| *ms != -1),
            topics: body.subscribed_topic_names.map(|names| names.into_iter().collect()),
            regex: body.subscribed_topic_regex,
            assignor: body.server_assignor,
            owned: body.topic_partitions.map(read_partitions),
            client: caller.client,
            classic: None,
        }
    }

    pub(super) fn context_for<'a>(
        &'a self,
        now: Now,
        group: &str,
        topics: &'a dyn Topics,
    ) -> consumer::Context<'a> {
        let session = session(timeouts_of(&self.config, group, topics));
        consumer::Context {
            now,
            config: &self.config,
            session,
            topics,
            topics_version: self.topics_version ^ topics.permissions_version(),
        }
    }

    /// `ConsumerGroupDescribe`
    pub fn describe_consumers(
        &mut self,
        now: Now,
        caller: &Caller,
        body: describe::ConsumerGroupDescribeRequest,
        topics: &dyn Topics,
    ) {
        let mut needs: Vec<(PartitionIndex, Mark)> = Vec::new();
        let mut groups = Vec::new();
        let mut budget = self.budget(body.group_ids.iter());
        for group_id in limit_repeats(body.group_ids) {
            let found = if group_id.is_empty() {
                Err(ErrorCode::INVALID_GROUP_ID)
            } else {
                self.active_partition(&group_id)
            };
            let found = found.and_then(|at| self.charge_description(at, &group_id, &mut budget));
            needs.extend(found.ok().map(|at| (at, self.shard(at).last_append(&group_id))));
            let described = match found.map(|at| self.group_entry(at, &group_id)) {
                Ok(Some(GroupEntry { group: AnyGroup::Consumer(group), .. })) => {
                    Ok(self.describe_one(group, topics))
                }
                Ok(Some(_)) => Err(not_a_consumer_group(&group_id)),
                Ok(None) => Err(group_not_found(&group_id)),
                Err(error) => Err(ApiError::new(error, error.message())),
            };
            groups.push(match described {
                Ok(group) if body.include_authorized_operations => describe::DescribedGroup {
                    group_id,
                    authorized_operations: ALL_OPERATIONS,
                    ..group
                },
                Ok(group) => describe::DescribedGroup { group_id, ..group },
                Err(ApiError { error: error_code, message }) => describe::DescribedGroup {
                    group_id,
                    error_code,
                    error_message: Some(message),
                    ..Default::default()
                },
            });
        }
        let response = describe::ConsumerGroupDescribeResponse { groups, ..Default::default() };
        self.respond(now, caller.token, Body::DescribeConsumers(response), needs);
    }

    fn describe_one(
        &self,
        group: &consumer::Group,
        topics: &dyn Topics,
    ) -> describe::DescribedGroup {
        let member = |(id, member): (&MemberId, &Member)| {
            let subscription = &member.subscription;
            describe::Member {
                member_id: id.to_string(),
                instance_id: subscription.instance.clone(),
                rack_id: subscription.rack.clone(),
                member_epoch: member.current.epoch,
                client_id: subscription.client.id.clone(),
                client_host: subscription.client.host.clone(),
                subscribed_topic_names: subscription.topics.iter().cloned().collect(),
                subscribed_topic_regex: Some(subscription.regex.clone().unwrap_or_default()),
                assignment: described(&member.current.owned_partitions(), topics),
                target_assignment: group
                    .target(&id.0)
                    .map_or_else(Default::default, |target| described(target, topics)),
                member_type: if subscription.classic.is_some() {
                    CLASSIC_MEMBER
                } else {
                    CONSUMER_MEMBER
                },
            }
        };
        describe::DescribedGroup {
            group_state: group.state().name().to_owned(),
            group_epoch: group.epoch(),
            assignment_epoch: group.assignment_epoch(),
            assignor_name: group.assignor(&self.config).name().to_owned(),
            members: group.members().iter().map(member).collect(),
            ..Default::default()
        }
    }
}

/// A group's session timeout and heartbeat interval: its own configs, or else the broker's.
fn timeouts_of(config: &GroupConfig, group: &str, topics: &dyn Topics) -> Timeouts {
    let session_ms = i32::try_from(config.consumer_session.as_millis()).unwrap_or(i32::MAX);
    let defaults = Timeouts { session_ms, heartbeat_ms: config.consumer_heartbeat_ms };
    group::timeouts(topics.group_config(group), defaults, config.consumer_min, config.consumer_max)
}

fn session(pace: Timeouts) -> Duration {
    Duration::from_millis(u64::try_from(pace.session_ms).unwrap_or(0))
}

fn to_response(
    result: HeartbeatResult,
    heartbeat_interval_ms: i32,
) -> ConsumerGroupHeartbeatResponse {
    let topic = |(topic_id, partitions): (Uuid, BTreeSet<PartitionIndex>)| TopicPartitions {
        topic_id,
        partitions: partitions.into_iter().collect(),
    };
    let assignment = |parts: PartitionSet| Assignment {
        topic_partitions: parts.into_iter().map(topic).collect(),
    };
    ConsumerGroupHeartbeatResponse {
        member_id: Some(result.member.to_string()),
        member_epoch: result.epoch,
        heartbeat_interval_ms,
        assignment: result.assignment.map(assignment),
        ..Default::default()
    }
}

/// Wraps a group's changes in events.
pub(super) fn consumer_events(group: &str, changes: Vec<Change>) -> Vec<Event> {
    changes.into_iter().map(|change| Event::Consumer { group: group.to_owned(), change }).collect()
}

/// The tombstones that delete a group without members.
pub(super) fn tombstones(group: &str, entry: &GroupEntry) -> Vec<Event> {
    match &entry.group {
        AnyGroup::Classic(_) => vec![Event::Group { group: group.to_owned(), value: None }],
        AnyGroup::Consumer(consumers) => consumer_events(group, consumers.tombstones()),
        // Their records are not events.
        AnyGroup::Share(_) | AnyGroup::Streams(_) => Vec::new(),
    }
}

fn validate(version: i16, body: &ConsumerGroupHeartbeatRequest) -> Result<(), ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    let is_empty =
        |text: &Option<String>| text.as_deref().is_some_and(|text| text.trim().is_empty());
    let epoch = body.member_epoch;
    if body.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if is_empty(&body.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_empty(&body.rack_id) {
        return invalid("RackId can't be empty.");
    }
    if (version >= CLIENT_MEMBER_ID_VERSION || epoch > JOIN || epoch == LEAVE)
        && body.member_id.trim().is_empty()
    {
        return invalid("MemberId can't be empty.");
    }
    if epoch < STATIC_LEAVE {
        return invalid("MemberEpoch is invalid.");
    }
    if epoch == STATIC_LEAVE && body.instance_id.is_none() {
        return invalid("InstanceId can't be null.");
    }
    if epoch != JOIN {
        return Ok(());
    }
    if body.rebalance_timeout_ms == -1 {
        return invalid("RebalanceTimeoutMs must be provided in first request.");
    }
    if body.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
        return invalid("TopicPartitions must be empty when (re-)joining.");
    }
    if body.subscribed_topic_names.is_none() && body.subscribed_topic_regex.is_none() {
        return invalid(
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
             (re-)joining.",
        );
    }
    Ok(())
}

pub(super) fn not_a_consumer_group(group: &str) -> ApiError {
    ApiError::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} is not a consumer group."))
}

fn group_not_found(group: &str) -> ApiError {
    ApiError::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} not found."))
}

fn read_partitions(topics: Vec<TopicPartitions>) -> PartitionSet {
    let mut parts = PartitionSet::new();
    for topic in topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        parts.entry(topic.topic_id).or_default().extend(topic.partitions);
    }
    parts
}

/// Adds topic names to partitions. Deleted topics are omitted, as in Kafka.
pub(super) fn described(parts: &PartitionSet, topics: &dyn Topics) -> describe::Assignment {
    let topic = |(id, indexes): (&Uuid, &BTreeSet<PartitionIndex>)| {
        let (name, _) = topics.by_id(*id)?;
        let partitions = indexes.iter().copied().collect();
        Some(describe::TopicPartitions { topic_id: *id, topic_name: name.to_owned(), partitions })
    };
    describe::Assignment { topic_partitions: parts.iter().filter_map(topic).collect() }
}
