//! ConsumerGroupHeartbeat and ConsumerGroupDescribe.
//!
//! Only a description shows the target assignment. If a heartbeat can have changed it, the
//! response's epoch and assignment are checked together with the next description, which the
//! generator requests at once.

use super::classic::CONSUMER;
use super::consumer::{ConsumerGroup, JOIN, LEAVE, Member, Partitions, STATIC_LEAVE};
use super::{Unspecified, client_host, most_voted};
use crate::model::Model;
use crate::model::admin::{Operation, Resource};
use crate::model::differences::{Difference, KafkaDefect};
use crate::model::rule::{
    Call, Expected, Rule, Verdict, check, entry, message, one_of, order_like, require,
};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::consumer_group_describe::{
    self as describe, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup,
};
use klamm_protocol::wire::api::consumer_group_heartbeat::*;
use std::time::Duration;

/// The only regular expression that the model knows.
pub(crate) const INVALID_REGEX: &str = "(";

/// An accepted heartbeat, before its member is reconciled.
#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    call: Call,
    member: String,
    owned: Option<Partitions>,
    is_join: bool,
    is_full: bool,
    has_resubscribed: bool,
    /// The epoch and the assignment in the broker's response.
    actual: (i32, Option<Partitions>),
}

impl Rule for ConsumerGroupHeartbeatRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let result = validate(self, model, call).and_then(|()| {
            let mut group = find_group(self, model)?;
            let response = if self.member_epoch < JOIN {
                leave(self, model, &mut group)
            } else {
                heartbeat(self, model, &mut group, call, actual)
            }?;
            model.groups.classic.remove(&self.group_id);
            model.groups.consumer.insert(self.group_id.clone(), group);
            Ok(response)
        });
        let response = result.unwrap_or_else(|error_code| ConsumerGroupHeartbeatResponse {
            error_code,
            ..Default::default()
        });
        Ok(ConsumerGroupHeartbeatResponse {
            error_message: message(response.error_code, &actual.error_message),
            ..response
        })
    }
}

fn validate(
    request: &ConsumerGroupHeartbeatRequest,
    model: &Model,
    call: &Call,
) -> Result<(), ErrorCode> {
    check_enabled(model)?;
    model.authorize_group(Operation::Read, &request.group_id)?;
    check(
        request.subscribed_topic_names.iter().flatten().all(|it| model.may_describe(it)),
        ErrorCode::TOPIC_AUTHORIZATION_FAILED,
    )?;
    let needs_id = call.version > 0 || request.member_epoch > JOIN || request.member_epoch == LEAVE;
    let names = [
        needs_id.then_some(&request.member_id),
        Some(&request.group_id),
        request.instance_id.as_ref(),
        request.rack_id.as_ref(),
    ];
    let is_complete = match request.member_epoch {
        JOIN => is_full(request) && request.topic_partitions == Some(Vec::new()),
        STATIC_LEAVE => request.instance_id.is_some(),
        epoch => epoch >= LEAVE,
    };
    check(
        is_complete && names.iter().flatten().all(|it| !it.trim().is_empty()),
        ErrorCode::INVALID_REQUEST,
    )?;
    check(
        request.server_assignor.as_ref().is_none_or(|it| assignors(model).contains(it)),
        ErrorCode::UNSUPPORTED_ASSIGNOR,
    )?;
    model.check_group_coordinator(&request.group_id, call)
}

/// A copy of the group, or the new group that a join creates.
fn find_group(
    request: &ConsumerGroupHeartbeatRequest,
    model: &mut Model,
) -> Result<ConsumerGroup, ErrorCode> {
    if let Some(group) = model.groups.consumer.get(&request.group_id) {
        return Ok(group.clone());
    }
    let classic = model.groups.classic.get(&request.group_id);
    let is_active = model.groups.is_active(&request.group_id);
    let is_convertible = !is_active || classic.is_some_and(|it| it.protocol_type == CONSUMER);
    check(request.member_epoch == JOIN && is_convertible, ErrorCode::GROUP_ID_NOT_FOUND)?;
    let epoch = if model.differs(Difference::EpochContinues) {
        classic.map_or(0, |it| it.generation)
    } else {
        1
    };
    model.groups.exclude_if(is_active, Unspecified::MixedGroup);
    Ok(ConsumerGroup { epoch, assignment_epoch: epoch, ..ConsumerGroup::default() })
}

fn leave(
    request: &ConsumerGroupHeartbeatRequest,
    model: &Model,
    group: &mut ConsumerGroup,
) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
    let member = group.find(&request.member_id, &request.instance_id)?;
    if request.member_epoch == STATIC_LEAVE {
        member.epoch = STATIC_LEAVE;
        member.revoking.clear();
        if !model.differs(Difference::StricterCommitFencing) {
            member.assigned_in.values_mut().for_each(|epoch| *epoch = 0);
        }
    } else {
        group.remove(std::slice::from_ref(&request.member_id), model.topic_metadata());
    }
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(request.member_id.clone()),
        member_epoch: request.member_epoch,
        ..Default::default()
    })
}

/// The request's member id, or the one that the coordinator generated if it has none.
fn member_id(
    request: &ConsumerGroupHeartbeatRequest,
    group: &ConsumerGroup,
    actual: &ConsumerGroupHeartbeatResponse,
) -> String {
    if !request.member_id.is_empty() {
        return request.member_id.clone();
    }
    let is_new = |id: &String| Uuid::parse(id).is_some() && !group.members.contains_key(id);
    actual.member_id.clone().filter(is_new).unwrap_or_else(|| "<new UUID>".into())
}

fn heartbeat(
    request: &ConsumerGroupHeartbeatRequest,
    model: &mut Model,
    group: &mut ConsumerGroup,
    call: &Call,
    actual: &ConsumerGroupHeartbeatResponse,
) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
    let id = member_id(request, group, actual);
    let size = group.members.len();
    let assignors = preferred_assignors(model, group);
    let is_known = group.members.contains_key(&id);
    let is_join = request.member_epoch == JOIN;
    model.groups.exclude_if(
        !is_known && size as i64 >= model.cluster.number("group.consumer.max.size", i64::MAX),
        Unspecified::FullGroup,
    );
    if is_join {
        join(request, &id, model, group)?;
    }
    let member = group.find(&id, &request.instance_id)?;
    let mut owned = request.topic_partitions.as_deref().map(partition_set);
    // The previous epoch is accepted from a member that may have missed the last response.
    let is_retry = request.member_epoch == member.previous_epoch
        && owned.as_ref().is_some_and(|it| it.is_subset(&member.assigned));
    let is_current =
        request.member_epoch == member.epoch || (is_retry && request.member_epoch < member.epoch);
    check(is_join || is_current, ErrorCode::FENCED_MEMBER_EPOCH)?;
    let is_rejoin = is_join && member.epoch > JOIN;
    let has_resubscribed = subscribe(request, model, member, is_rejoin)?;
    member.last_heartbeat = call.sent.at;
    if is_rejoin && model.differs(Difference::RepeatedJoin) {
        owned = None;
    }
    let is_new = group.members.len() > size;
    let has_changed =
        has_resubscribed || (is_new && model.differs(Difference::EveryJoinBeginsEpoch));
    let preferred = preferred_assignors(model, group);
    let has_new_assignor = preferred != assignors;
    let is_tied = preferred.len().max(assignors.len()) > 1;
    let may_switch = has_new_assignor || model.tolerates(KafkaDefect::TiedAssignorsBeginEpochs);
    model.groups.exclude_if(!has_changed && is_tied && may_switch, Unspecified::TiedAssignors);
    let has_changed = has_changed || has_new_assignor;
    model.groups.exclude_if(
        is_new && !has_changed && group.assignment_epoch < group.epoch,
        Unspecified::EmptySubscription,
    );
    group.update_epoch(has_changed, model.topic_metadata());

    let shown = actual.assignment.as_ref().map(|it| &it.topic_partitions[..]);
    let actual = (actual.member_epoch, shown.map(partition_set));
    let heartbeat = Heartbeat {
        call: *call,
        member: id.clone(),
        owned,
        is_join,
        is_full: is_full(request),
        has_resubscribed,
        actual,
    };
    let (member_epoch, assigned) = if group.assignment_epoch == group.epoch {
        reconcile(&heartbeat, model, group)
    } else {
        defer_check(&request.group_id, &heartbeat, model);
        heartbeat.actual
    };
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(id),
        member_epoch,
        heartbeat_interval_ms: model.cluster.number("group.consumer.heartbeat.interval.ms", 5000)
            as i32,
        assignment: assigned.map(|it| Assignment {
            topic_partitions: partition_list(&it, shown.unwrap_or_default()),
        }),
        ..Default::default()
    })
}

/// Stores a heartbeat that can be checked only once the group's new target assignment is known.
fn defer_check(group: &str, heartbeat: &Heartbeat, model: &mut Model) {
    let is_visible = model.allows(Operation::Describe, Resource::Group, group)
        && model.topics.keys().all(|it| model.may_describe(it));
    model.groups.exclude_if(!is_visible, Unspecified::Unobservable);
    model.groups.unverified.insert(group.to_owned(), heartbeat.clone());
}

/// Adds a member unless it exists. A static member takes over from its predecessor, which must have
/// left.
fn join(
    request: &ConsumerGroupHeartbeatRequest,
    id: &str,
    model: &mut Model,
    group: &mut ConsumerGroup,
) -> Result<(), ErrorCode> {
    model.groups.exclude_if(
        group.members.get(id).is_some_and(|it| it.instance != request.instance_id),
        Unspecified::ChangedInstanceId,
    );
    let Some(holder) = group.static_member(&request.instance_id) else {
        group.members.entry(id.into()).or_insert_with(|| Member {
            instance: request.instance_id.clone(),
            ..Member::default()
        });
        return Ok(());
    };
    if group.members[&holder].epoch != STATIC_LEAVE {
        return check(
            holder == id && model.differs(Difference::RepeatedJoin),
            ErrorCode::UNRELEASED_INSTANCE_ID,
        );
    }
    let former = group.members.remove(&holder).unwrap_or_default();
    let is_unacknowledged = former.is_unacknowledged && holder == id;
    group.members.insert(
        id.into(),
        Member { epoch: JOIN, is_unacknowledged, is_unconfirmed: false, ..former },
    );
    Ok(())
}

/// Applies the fields that the request has, and returns whether the subscribed topics have changed.
fn subscribe(
    request: &ConsumerGroupHeartbeatRequest,
    model: &mut Model,
    member: &mut Member,
    is_rejoin: bool,
) -> Result<bool, ErrorCode> {
    let regex = request.subscribed_topic_regex.as_deref();
    check(regex != Some(INVALID_REGEX), ErrorCode::INVALID_REGULAR_EXPRESSION)?;
    model.groups.exclude_if(regex.is_some_and(|it| !it.is_empty()), Unspecified::RegexSubscription);
    let topics = request
        .subscribed_topic_names
        .as_ref()
        .map_or_else(|| member.topics.clone(), |it| it.iter().cloned().collect());
    let has_changed = topics != member.topics;
    if model.differs(Difference::RepeatedJoin) {
        check(!member.is_unconfirmed || has_subscription(request), ErrorCode::NOT_COORDINATOR)?;
        member.is_unconfirmed = is_rejoin && (has_changed || member.is_unconfirmed);
    }
    member.topics = topics;
    member.rack = request.rack_id.clone().or(member.rack.take());
    member.assignor = request.server_assignor.clone().or(member.assignor.take());
    Ok(has_changed)
}

/// Returns the epoch and the assignment that the response must have.
fn reconcile(
    heartbeat: &Heartbeat,
    model: &Model,
    group: &mut ConsumerGroup,
) -> (i32, Option<Partitions>) {
    let before = group.members.get(&heartbeat.member).map(|it| it.assigned.clone());
    group.reconcile(&heartbeat.member, heartbeat.owned.as_ref(), heartbeat.has_resubscribed, model);
    let Some(member) = group.members.get_mut(&heartbeat.member) else {
        return heartbeat.actual.clone();
    };
    let has_changed = before.as_ref() != Some(&member.assigned);
    let acknowledges = !heartbeat.is_join && heartbeat.owned.as_ref() == Some(&member.assigned);
    member.is_unacknowledged = has_changed || (member.is_unacknowledged && !acknowledges);
    // A coordinator that has loaded the group does not know what was acknowledged.
    let may_repeat = if heartbeat.call.after_reload {
        heartbeat.actual.1.is_some()
    } else {
        member.is_unacknowledged
    };
    let is_sent = heartbeat.is_full
        || has_changed
        || (may_repeat && model.differs(Difference::AssignmentRepeated));
    let is_hidden = |topic| {
        model.differs(Difference::HiddenTopicsOmitted)
            && model.topic_name(topic).is_some_and(|it| !model.may_describe(it))
    };
    (
        member.epoch,
        is_sent.then(|| {
            member.assigned.iter().copied().filter(|(topic, _)| !is_hidden(*topic)).collect()
        }),
    )
}

impl Rule for ConsumerGroupDescribeRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut groups = Vec::new();
        for id in &self.group_ids {
            let actual = entry(&actual.groups, |it| it.group_id == *id);
            let admitted =
                check_enabled(model).and(model.admit_to_group(Operation::Describe, id, call));
            if admitted.is_ok() {
                verify_heartbeat(model, id, &actual)?;
            }
            let result = admitted.and_then(|()| describe_group(model, id, &actual));
            let described = result
                .unwrap_or_else(|error_code| DescribedGroup { error_code, ..Default::default() });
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
        Ok(ConsumerGroupDescribeResponse { groups, ..Default::default() })
    }
}

/// Learns the target assignment that the last heartbeat computed, and checks that heartbeat's
/// response against it.
fn verify_heartbeat(model: &mut Model, id: &str, actual: &DescribedGroup) -> Verdict {
    let Some(heartbeat) = model.groups.unverified.remove(id) else { return Ok(()) };
    let Some(mut group) = model.groups.consumer.remove(id) else { return Ok(()) };
    let interval = model.cluster.number("group.consumer.assignment.interval.ms", 0) as u64;
    // The factor allows for the broker's clock.
    let is_recent = group
        .assigned_at
        .is_some_and(|at| heartbeat.call.sent.at < at.after(Duration::from_millis(interval * 2)));
    if actual.assignment_epoch == group.epoch
        || !is_recent
        || model.differs(Difference::ImmediateAssignment)
    {
        (group.assignment_epoch, group.assigned_at) =
            (group.epoch, Some(heartbeat.call.received.at));
        for (id, member) in &mut group.members {
            member.target = partition_set(&without_names(
                &entry(&actual.members, |it| it.member_id == *id).target_assignment,
            ));
        }
        group.check_target(&preferred_assignors(model, &group))?;
    }
    let expected = reconcile(&heartbeat, model, &mut group);
    let found = &heartbeat.actual;
    require!(
        expected == *found,
        "the preceding ConsumerGroupHeartbeat: expected the epoch and assignment `{expected:?}`, \
         got `{found:?}`"
    );
    model.groups.consumer.insert(id.into(), group);
    Ok(())
}

fn describe_group(
    model: &Model,
    id: &str,
    actual: &DescribedGroup,
) -> Result<DescribedGroup, ErrorCode> {
    let group = model.groups.consumer.get(id).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
    let mut members = Vec::new();
    for (id, member) in &group.members {
        let actual = entry(&actual.members, |it| it.member_id == *id);
        let mut subscribed_topic_names: Vec<_> = member.topics.iter().cloned().collect();
        order_like(&mut subscribed_topic_names, &actual.subscribed_topic_names, String::clone);
        members.push(describe::Member {
            member_id: id.clone(),
            instance_id: member.instance.clone(),
            rack_id: member.rack.clone(),
            member_epoch: member.epoch,
            client_id: model.cluster.client_id.clone(),
            client_host: client_host(&actual.client_host),
            subscribed_topic_names,
            subscribed_topic_regex: Some(String::new()),
            assignment: describe_assignment(model, &member.held(), &actual.assignment)?,
            target_assignment: describe_assignment(
                model,
                &member.target,
                &actual.target_assignment,
            )?,
            member_type: 1,
        });
    }
    order_like(&mut members, &actual.members, |it| it.member_id.clone());
    Ok(DescribedGroup {
        group_state: group.state().into(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: one_of(&actual.assignor_name, &preferred_assignors(model, group)),
        members,
        ..Default::default()
    })
}

/// Deleted topics are omitted.
fn describe_assignment(
    model: &Model,
    partitions: &Partitions,
    actual: &describe::Assignment,
) -> Result<describe::Assignment, ErrorCode> {
    let mut topic_partitions = Vec::new();
    for TopicPartitions { topic_id, partitions } in
        partition_list(partitions, &without_names(actual))
    {
        let Some(topic_name) = model.topic_name(topic_id).cloned() else { continue };
        check(model.may_describe(&topic_name), ErrorCode::TOPIC_AUTHORIZATION_FAILED)?;
        topic_partitions.push(describe::TopicPartitions { topic_id, topic_name, partitions });
    }
    Ok(describe::Assignment { topic_partitions })
}

fn check_enabled(model: &Model) -> Result<(), ErrorCode> {
    let is_configured = model
        .cluster
        .setting("group.coordinator.rebalance.protocols")
        .is_none_or(|it| it.contains(CONSUMER));
    check(
        is_configured && model.cluster.feature("group.version") > 0,
        ErrorCode::UNSUPPORTED_VERSION,
    )
}

fn has_subscription(request: &ConsumerGroupHeartbeatRequest) -> bool {
    request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some()
}

fn is_full(request: &ConsumerGroupHeartbeatRequest) -> bool {
    request.rebalance_timeout_ms != -1
        && has_subscription(request)
        && request.topic_partitions.is_some()
}

/// The names of the broker's assignors, which the setting can also give as class names. The first
/// is the default.
fn assignors(model: &Model) -> Vec<String> {
    let name = |it: &str| {
        it.rsplit('.').next().unwrap_or(it).trim().trim_end_matches("Assignor").to_lowercase()
    };
    model
        .cluster
        .setting("group.consumer.assignors")
        .unwrap_or("uniform,range")
        .split(',')
        .map(name)
        .collect()
}

fn preferred_assignors(model: &Model, group: &ConsumerGroup) -> Vec<String> {
    let votes: Vec<_> = group.members.values().filter_map(|it| it.assignor.as_ref()).collect();
    if votes.is_empty() { assignors(model)[..1].to_vec() } else { most_voted(&votes) }
}

fn without_names(assignment: &describe::Assignment) -> Vec<TopicPartitions> {
    assignment
        .topic_partitions
        .iter()
        .map(|it| TopicPartitions { topic_id: it.topic_id, partitions: it.partitions.clone() })
        .collect()
}

pub(crate) fn partition_set(topics: &[TopicPartitions]) -> Partitions {
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)))
        .collect()
}

/// Groups partitions by topic, in the order of `actual`.
pub(crate) fn partition_list(
    partitions: &Partitions,
    actual: &[TopicPartitions],
) -> Vec<TopicPartitions> {
    let mut topics = Vec::new();
    for run in Vec::from_iter(partitions).chunk_by(|one, other| one.0 == other.0) {
        let topic_id = run[0].0;
        let mut partitions = Vec::from_iter(run.iter().map(|it| it.1));
        order_like(
            &mut partitions,
            &entry(actual, |it| it.topic_id == topic_id).partitions,
            |it| *it,
        );
        topics.push(TopicPartitions { topic_id, partitions });
    }
    order_like(&mut topics, actual, |it| it.topic_id);
    topics
}
