//! Actions of classic members.
//!
//! Requests that wait for other members travel on separate connections, so their order of arrival
//! is unknown. Either a description shows that such a request has arrived, or it is followed only
//! by requests for which the order does not matter. None outlives its step.

use super::{
    Identity, REBALANCE_TIMEOUT_MS, catch_up, describe_request, identity, instance, leave_request,
    leaving, members, offsets, or_empty, predict, submit,
};
use crate::client::{Client, Failure, Outcome, To};
use crate::model::Model;
use crate::model::admin::{Operation, Resource};
use crate::model::groups::classic::{CONSUMER, ClassicGroup, State};
use bytes::Bytes;
use klamm_protocol::ApiKey;
use klamm_protocol::wire::api::heartbeat::HeartbeatRequest;
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::wire::api::leave_group::LeaveGroupRequest;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::wire::records::consumer::ConsumerProtocolSubscription;
use std::time::Duration;

const MEMBERS_MAX: usize = 4;
/// The timeout of a member that is meant to expire.
const SHORT_TIMEOUT_MS: i32 = 100;

/// Sends a JoinGroup. If it waits, sends a few other requests and then lets the remaining members
/// join.
pub(super) async fn join(client: &mut Client<'_>) -> Outcome {
    let id = &classic_group(client);
    join_one(client, id).await?;
    while has_waiting(client.model(), id) {
        match client.draw.below(10) {
            0 | 1 => join_one(client, id).await?,
            2 => leave_group(client, id).await?,
            3 => heartbeat(client).await?,
            4 => Box::pin(offsets::commit(client)).await?,
            5 => Box::pin(offsets::delete(client)).await?,
            _ => join_rest(client, id).await?,
        }
    }
    if client.draw.chance(50) { sync_all(client, id).await } else { Ok(()) }
}

/// Completes a rebalance as real clients would.
pub(super) async fn rebalance(client: &mut Client<'_>) -> Outcome {
    let id = &classic_group(client);
    catch_up(client, std::slice::from_ref(id)).await?;
    join_rest(client, id).await?;
    sync_all(client, id).await
}

pub(super) async fn sync(client: &mut Client<'_>) -> Outcome {
    let id = classic_group(client);
    let version = client.version(ApiKey::SyncGroup);
    let mut request = SyncGroupRequest {
        group_id: or_empty(client, &id),
        ..sync_request(client, &id, identity(client, &id))
    };
    request.protocol_type =
        client.draw.mostly(request.protocol_type, &[None, Some("other".into())]);
    request.protocol_name =
        client.draw.mostly(request.protocol_name, &[None, Some("other".into())]);
    if predict(client, &id, version, request.clone().into()).is_some_and(|it| has_waiting(&it, &id))
    {
        return sync_all(client, &id).await;
    }
    submit(client, &[id], version, request).await
}

pub(super) async fn heartbeat(client: &mut Client<'_>) -> Outcome {
    let id = classic_group(client);
    let Identity { member, instance, epoch } = identity(client, &id);
    let request = HeartbeatRequest {
        group_id: or_empty(client, &id),
        generation_id: epoch,
        member_id: member,
        group_instance_id: instance,
    };
    submit(client, &[id], client.version(ApiKey::Heartbeat), request).await
}

pub(super) async fn leave(client: &mut Client<'_>) -> Outcome {
    leave_group(client, &client.group()).await
}

/// Adds a member that sends nothing after its join. It must be removed when its session ends or, if
/// it is alone, when the time for its SyncGroup ends.
pub(super) async fn expire(client: &mut Client<'_>) -> Outcome {
    let id = &classic_group(client);
    catch_up(client, std::slice::from_ref(id)).await?;
    let before = group(client.model(), id);
    let mut request = join_request(client, id, Identity::default());
    if before.state == State::Empty && client.draw.chance(50) {
        request.rebalance_timeout_ms = SHORT_TIMEOUT_MS;
    } else {
        request.session_timeout_ms = SHORT_TIMEOUT_MS;
    }
    let is_added = |after: Model| group(&after, id).members.len() > before.members.len();
    if !before.pending.is_empty()
        || !predict(client, id, 3, request.clone().into()).is_some_and(is_added)
    {
        return Ok(());
    }
    let began = client.now().at;
    send_join(client, To::Group(id.clone()), id, 3, request).await?;
    join_rest(client, id).await?;
    let expired = Vec::from_iter(members(client.model(), id).pop().map(leaving));
    client.update(|model| {
        if let Some(group) = model.groups.classic.get_mut(id) {
            group.leave(&expired, &mut model.groups.replies);
        }
    });
    client.fork(&|model| model.with_group_expired(id));
    await_description(client, id, "a silent member has not expired").await?;
    let waited = client.now().at.since(began);
    if waited < Duration::from_millis(SHORT_TIMEOUT_MS as u64 * 9 / 10) {
        return Err(Failure::Violation(format!(
            "a member with a timeout of {SHORT_TIMEOUT_MS} ms expired within {waited:?}"
        )));
    }
    Ok(())
}

/// After a fault, checks the members of a group and then removes them, so that its possible states
/// differ only in the generation.
pub(super) async fn reset(client: &mut Client<'_>, id: &str) -> Outcome {
    if has_waiting(client.model(), id) {
        return Err(interrupted());
    }
    client.fork(&|model| model.with_group_expired(id));
    client.send(To::Group(id.into()), describe_request(id)).await?;
    if client.model().allows(Operation::Read, Resource::Group, id) {
        remove_members(client, id, group(client.model(), id).issued).await?;
        client.update(|model| model.groups.uncertain.retain(|it| it != id));
    }
    Ok(())
}

async fn remove_members(client: &mut Client<'_>, id: &str, ids: Vec<String>) -> Outcome {
    client.call(To::Group(id.into()), 3, leave_request(id, ids)).await.map(drop)
}

async fn join_one(client: &mut Client<'_>, id: &String) -> Outcome {
    catch_up(client, std::slice::from_ref(id)).await?;
    let before = group(client.model(), id);
    let version = client.version(ApiKey::JoinGroup);
    let is_new = client.draw.chance(if before.members.len() + before.pending.len() < MEMBERS_MAX {
        60
    } else {
        5
    });
    let member = if is_new {
        Identity { instance: instance(client, 60), ..Identity::default() }
    } else {
        identity(client, id)
    };
    let mut request =
        JoinGroupRequest { group_id: or_empty(client, id), ..join_request(client, id, member) };
    let (shortest, longest) = client.model().session_timeouts().into_inner();
    match client.draw.below(40) {
        0 => {
            request.session_timeout_ms =
                client.draw.pick(&[shortest - 1, longest.saturating_add(1)])
        }
        1 => request.protocol_type = client.draw.pick(&["", "other"]).into(),
        2 => request.protocols.clear(),
        3..=14 => request.protocols = protocols(client),
        _ => {}
    }
    send_join(client, client.usually(To::Group(id.clone())), id, version, request.clone()).await?;
    let issued = group(client.model(), id).pending.pop().filter(|it| !before.pending.contains(it));
    if let Some(member_id) = issued.filter(|_| client.draw.chance(80)) {
        catch_up(client, std::slice::from_ref(id)).await?;
        let request = JoinGroupRequest { member_id, group_instance_id: None, ..request };
        send_join(client, To::Group(id.clone()), id, version, request).await?;
    }
    Ok(())
}

async fn send_join(
    client: &mut Client<'_>,
    to: To,
    id: &str,
    version: i16,
    request: JoinGroupRequest,
) -> Outcome {
    if predict(client, id, version, request.clone().into()).is_none() {
        return Ok(());
    }
    let before = group(client.model(), id);
    let is_invisible = before.state == State::PreparingRebalance
        && before.members.iter().any(|it| it.id == request.member_id);
    let call = client.start(to, version, request);
    if !client.model().groups.replies.contains_key(&call) {
        if is_invisible {
            return join_rest(client, id).await;
        }
        await_description(client, id, "a JoinGroup has not arrived").await?;
    }
    finish_due(client).await?;
    // The empty group may have been deleted with its pending ids. Whether later joins wait must not
    // depend on that.
    let after = group(client.model(), id);
    if before.state == State::Empty && after.state != State::Empty && !after.pending.is_empty() {
        remove_members(client, id, after.pending).await?;
    }
    Ok(())
}

/// Ends the join phase: the pending members leave, and the others rejoin unchanged.
async fn join_rest(client: &mut Client<'_>, id: &str) -> Outcome {
    let group = group(client.model(), id);
    if group.state != State::PreparingRebalance || !can_rebalance(client, id) {
        return Ok(());
    }
    if !group.pending.is_empty() {
        remove_members(client, id, group.pending).await?;
        if !can_rebalance(client, id) {
            return Err(interrupted());
        }
    }
    for member in group.members.into_iter().filter(|it| it.waiting.is_none()) {
        let request = join_request(
            client,
            id,
            Identity { member: member.id, instance: member.instance, epoch: group.generation },
        );
        client.start(To::Group(id.into()), client.version(ApiKey::JoinGroup), request);
    }
    finish_due(client).await
}

/// Lets followers wait for their assignments. The leader then sends them, or leaves.
async fn sync_all(client: &mut Client<'_>, id: &str) -> Outcome {
    let (group, to) = (group(client.model(), id), To::Group(id.into()));
    if group.state != State::CompletingRebalance || !can_rebalance(client, id) {
        return Ok(());
    }
    let mut leader = Identity::default();
    for (member, identity) in group.members.iter().zip(members(client.model(), id)) {
        if member.is_leader {
            leader = identity;
        } else if client.draw.chance(70) {
            client.start(
                to.clone(),
                client.version(ApiKey::SyncGroup),
                sync_request(client, id, identity),
            );
        }
    }
    // This gives the followers' requests time to arrive first.
    client.send(to.clone(), describe_request(id)).await?;
    if !can_rebalance(client, id) {
        return Err(interrupted());
    }
    if client.draw.chance(10) {
        let request = LeaveGroupRequest {
            group_id: id.into(),
            member_id: leader.member.clone(),
            members: vec![leaving(leader)],
        };
        client.send(to, request).await?;
    } else {
        client.send(to, sync_request(client, id, leader)).await?;
    }
    finish_due(client).await
}

async fn leave_group(client: &mut Client<'_>, id: &str) -> Outcome {
    let some = (0..client.draw.pick(&[0, 1, 1, 1, 2])).map(|_| identity(client, id)).collect();
    let mut members: Vec<_> =
        if client.draw.chance(40) { members(client.model(), id) } else { some }
            .into_iter()
            .map(leaving)
            .collect();
    for member in &mut members {
        if member.group_instance_id.is_some() && client.draw.chance(40) {
            member.member_id.clear();
        }
    }
    let request = LeaveGroupRequest {
        group_id: or_empty(client, id),
        member_id: identity(client, id).member,
        members,
    };
    submit(client, &[id.into()], client.version(ApiKey::LeaveGroup), request).await?;
    finish_due(client).await
}

/// Checks the responses that are due. The newest comes first, because it can show a member id that
/// the others contain.
async fn finish_due(client: &mut Client<'_>) -> Outcome {
    for call in Vec::from_iter(client.model().groups.replies.keys().rev().copied()) {
        client.finish(call).await?;
    }
    Ok(())
}

async fn await_description(client: &mut Client<'_>, id: &str, cause: &'static str) -> Outcome {
    let request = describe_request(id);
    client
        .eventually(cause, To::Group(id.into()), client.version(ApiKey::DescribeGroups), request)
        .await?;
    if can_rebalance(client, id) { Ok(()) } else { Err(interrupted()) }
}

fn interrupted() -> Failure {
    Failure::Undecided("a fault interrupted a rebalance".into())
}

/// A valid join. A known member keeps its protocols, and a new one copies another's.
fn join_request(
    client: &Client<'_>,
    id: &str,
    Identity { member, instance, .. }: Identity,
) -> JoinGroupRequest {
    let group = group(client.model(), id);
    let known = group
        .members
        .iter()
        .find(|it| it.id == member || (instance.is_some() && it.instance == instance));
    JoinGroupRequest {
        group_id: id.into(),
        session_timeout_ms: *client.model().session_timeouts().end(),
        rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
        protocols: known
            .or(group.members.first())
            .map_or_else(|| protocols(client), |it| it.protocols.clone()),
        protocol_type: if group.state == State::Empty {
            client.draw.mostly(CONSUMER, &["connect"]).into()
        } else {
            group.protocol_type
        },
        member_id: member,
        group_instance_id: instance,
        reason: client.draw.chance(20).then(|| "a reason".into()),
    }
}

fn protocols(client: &Client<'_>) -> Vec<JoinGroupRequestProtocol> {
    let protocol = |name: &&str| {
        let topics = (0..client.draw.below(3)).map(|_| client.topic()).collect();
        let subscription = ConsumerProtocolSubscription { topics, ..Default::default() }
            .encode(client.draw.pick(&[0, 1, 2, 3]));
        JoinGroupRequestProtocol {
            name: (*name).into(),
            metadata: if client.draw.chance(4) { Bytes::new() } else { subscription },
        }
    };
    client
        .draw
        .pick(&[&["a", "b"][..], &["a", "b"], &["b", "a"], &["c", "b", "a"], &["a"], &["b"]])
        .iter()
        .map(protocol)
        .collect()
}

fn sync_request(
    client: &Client<'_>,
    id: &str,
    Identity { member, instance, epoch }: Identity,
) -> SyncGroupRequest {
    let group = group(client.model(), id);
    let assignment = |member_id| SyncGroupRequestAssignment {
        member_id,
        assignment: client.draw.below(1000).to_string().into(),
    };
    SyncGroupRequest {
        group_id: id.into(),
        generation_id: epoch,
        member_id: member,
        group_instance_id: instance,
        protocol_type: Some(group.protocol_type),
        protocol_name: Some(group.protocol),
        assignments: group
            .issued
            .into_iter()
            .filter(|_| client.draw.chance(85))
            .map(assignment)
            .collect(),
    }
}

/// Draws a group, preferably one that has classic members.
fn classic_group(client: &Client<'_>) -> String {
    let active = client
        .model()
        .groups
        .classic
        .iter()
        .filter(|(_, it)| it.state != State::Empty)
        .map(|(id, _)| id.clone());
    client.draw.any(active).filter(|_| client.draw.chance(90)).unwrap_or_else(|| client.group())
}

fn group(model: &Model, id: &str) -> ClassicGroup {
    model.groups.classic.get(id).cloned().unwrap_or_default()
}

fn has_waiting(model: &Model, id: &str) -> bool {
    group(model, id).members.iter().any(|it| it.waiting.is_some())
}

fn can_rebalance(client: &Client<'_>, id: &str) -> bool {
    !client.model().groups.uncertain.contains(id)
        && [Operation::Read, Operation::Describe]
            .into_iter()
            .all(|it| client.model().allows(it, Resource::Group, id))
}
