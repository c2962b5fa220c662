//! Actions on groups and offsets.

mod classic;
mod consumer;
mod offsets;

use super::{Action, GROUPS, actions};
use crate::checker::request_in;
use crate::client::{Client, Outcome, To};
use crate::model::Model;

use crate::model::apis::rule;
use crate::model::rule::{Call, Rule};
use klamm_protocol::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::offset_fetch::OffsetFetchRequest;
use klamm_protocol::{ApiKey, Request};
use std::time::Duration;

pub(super) const ACTIONS: &[Action] = actions![
    16 JoinGroup classic::join,
    8 SyncGroup classic::rebalance,
    4 SyncGroup classic::sync,
    4 Heartbeat classic::heartbeat,
    5 LeaveGroup classic::leave,
    1 JoinGroup classic::expire,
    18 ConsumerGroupHeartbeat consumer::heartbeats,
    12 OffsetCommit offsets::commit,
    7 TxnOffsetCommit offsets::commit_in_transaction,
    10 OffsetFetch offsets::fetch,
    5 OffsetDelete offsets::delete,
    4 DescribeGroups describe,
    2 ConsumerGroupDescribe describe_consumers,
    3 ListGroups list,
    3 DeleteGroups delete,
    2 FindCoordinator find_coordinator,
];

const INSTANCES: [&str; 2] = ["i0", "i1"];
/// Long enough not to end during a sequence.
const REBALANCE_TIMEOUT_MS: i32 = 1_800_000;
/// A session that ends within this time may end before the next request is handled.
const REQUEST_TIME: Duration = Duration::from_secs(10);

/// Who a request claims to be from.
#[derive(Clone, Default)]
struct Identity {
    member: String,
    instance: Option<String>,
    /// The generation or the member epoch.
    epoch: i32,
}

fn members(model: &Model, id: &str) -> Vec<Identity> {
    let identity = |member: &String, instance: &Option<String>, epoch| Identity {
        member: member.clone(),
        instance: instance.clone(),
        epoch,
    };
    if let Some(group) = model.groups.classic.get(id) {
        let pending = group.pending.iter().map(|it| identity(it, &None, group.generation));
        return group
            .members
            .iter()
            .map(|it| identity(&it.id, &it.instance, group.generation))
            .chain(pending)
            .collect();
    }
    model
        .groups
        .consumer
        .get(id)
        .iter()
        .flat_map(|it| &it.members)
        .map(|(id, it)| identity(id, &it.instance, it.epoch))
        .collect()
}

/// Draws a member of the group if it has one, sometimes with a wrong field.
fn identity(client: &Client<'_>, group: &str) -> Identity {
    let anonymous = Identity { epoch: -1, ..Identity::default() };
    let it = client.draw.any(members(client.model(), group)).unwrap_or(anonymous.clone());
    let issued =
        client.model().groups.classic.get(group).and_then(|it| client.draw.any(&it.issued));
    match client.draw.below(24) {
        0 => anonymous,
        1 => Identity { member: "unknown".into(), ..it },
        2 => Identity { member: issued.cloned().unwrap_or_default(), ..it },
        3 => Identity { instance: instance(client, 70), ..it },
        4..=6 => Identity { epoch: it.epoch + client.draw.pick(&[-1, -1, -2, 1]), ..it },
        _ => it,
    }
}

fn instance(client: &Client<'_>, percent: usize) -> Option<String> {
    client.draw.chance(percent).then(|| client.draw.pick(&INSTANCES).into())
}

fn leaving(it: Identity) -> MemberIdentity {
    MemberIdentity { member_id: it.member, group_instance_id: it.instance, reason: None }
}

fn describe_request(id: &str) -> DescribeGroupsRequest {
    DescribeGroupsRequest { groups: vec![id.into()], ..Default::default() }
}

fn leave_request(id: &str, members: Vec<String>) -> LeaveGroupRequest {
    let identity = |member_id| MemberIdentity { member_id, ..Default::default() };
    let members = members.into_iter().map(identity).collect();
    LeaveGroupRequest { group_id: id.into(), members, ..Default::default() }
}

/// Rarely replaces a group's id with the empty one, for the APIs that refuse it.
fn or_empty(client: &Client<'_>, group: &str) -> String {
    if client.draw.chance(2) { String::new() } else { group.into() }
}

/// One to three groups, which can repeat.
fn several(client: &Client<'_>) -> Vec<String> {
    (0..client.draw.pick(&[1, 1, 2, 3])).map(|_| client.group()).collect()
}

/// Waits for the coordinator's background writes, and lets the model allow what its timers may have
/// done.
async fn catch_up(client: &mut Client<'_>, groups: &[String]) -> Outcome {
    for id in groups {
        if client.model().groups.uncommitted.contains(id) || client.had_fault() {
            fetch_all(client, id, true).await?;
        }
        if client.model().groups.uncertain.contains(id) {
            classic::reset(client, id).await?;
        }
        let by = client.now().at.after(REQUEST_TIME);
        for _ in members(client.model(), id) {
            client.fork(&|model| model.with_session_expired(id, by));
        }
        client.fork(&|model| model.with_empty_rebalance_ended(id));
        client.fork(&|model| model.with_group_expired(id));
    }
    Ok(())
}

async fn fetch_all(client: &mut Client<'_>, id: &str, require_stable: bool) -> Outcome {
    let request = OffsetFetchRequest {
        group_id: id.into(),
        topics: None,
        require_stable,
        ..Default::default()
    };
    client.call(To::Group(id.into()), 7, request).await.map(drop)
}

/// The model after a request to the group's coordinator, unless the rules do not cover that
/// request.
fn predict(client: &Client<'_>, group: &str, version: i16, request: Request) -> Option<Model> {
    let model = client.model();
    let request = request_in(version, request);
    let call = Call { broker: model.cluster.group_coordinator(group), version, ..Call::default() };
    let model = rule(&request).outcomes(model, &call).pop()?;
    model.groups.unspecified.is_none().then_some(model)
}

/// Sends a request about the given groups, if the rules cover it. It must not wait for other
/// requests.
async fn submit<R: Rule + Clone>(
    client: &mut Client<'_>,
    groups: &[String],
    version: i16,
    request: R,
) -> Outcome {
    catch_up(client, groups).await?;
    if predict(client, &groups[0], version, request.clone().into()).is_some() {
        client.call(client.usually(To::Group(groups[0].clone())), version, request).await?;
    }
    Ok(())
}

async fn describe(client: &mut Client<'_>) -> Outcome {
    let request = DescribeGroupsRequest {
        groups: several(client),
        include_authorized_operations: client.draw.chance(50),
    };
    submit(client, &request.groups.clone(), client.version(ApiKey::DescribeGroups), request).await
}

async fn describe_consumers(client: &mut Client<'_>) -> Outcome {
    let groups = several(client);
    let group_ids = groups.iter().map(|it| or_empty(client, it)).collect();
    let request = ConsumerGroupDescribeRequest {
        group_ids,
        include_authorized_operations: client.draw.chance(50),
    };
    submit(client, &groups, client.version(ApiKey::ConsumerGroupDescribe), request).await
}

async fn list(client: &mut Client<'_>) -> Outcome {
    let filter = |names: &[&str]| {
        (0..client.draw.pick(&[0, 0, 1, 3])).map(|_| client.draw.pick(names).to_owned()).collect()
    };
    let states = [
        "Empty",
        " stable ",
        "Stable",
        "PreparingRebalance",
        "COMPLETINGREBALANCE",
        "Assigning",
        "Reconciling",
        "Dead",
        "other",
    ];
    let request = ListGroupsRequest {
        states_filter: filter(&states),
        types_filter: filter(&["classic", "Consumer", "other"]),
    };
    catch_up(client, &GROUPS.map(|it| client.name(it))).await?;
    client.send(To::Any, request).await.map(drop)
}

async fn delete(client: &mut Client<'_>) -> Outcome {
    let groups = several(client);
    let request = DeleteGroupsRequest { groups_names: groups.clone() };
    submit(client, &groups, client.version(ApiKey::DeleteGroups), request).await
}

async fn find_coordinator(client: &mut Client<'_>) -> Outcome {
    let key_type = client.draw.mostly(client.draw.pick(&[0, 1]), &[-1, 3]);
    let key = || if key_type == 1 { client.transactional_id() } else { client.group() };
    let coordinator_keys = (0..client.draw.below(4)).map(|_| key()).collect();
    client
        .send(To::Any, FindCoordinatorRequest { key: key(), key_type, coordinator_keys })
        .await
        .map(drop)
}

/// Reads all offsets, so that no commit or deletion remains unchecked.
pub(super) async fn conclude(client: &mut Client<'_>) -> Outcome {
    for id in GROUPS.map(|it| client.name(it)) {
        fetch_all(client, &id, true).await?;
        fetch_all(client, &id, false).await?;
    }
    Ok(())
}

pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    for id in GROUPS.map(|it| client.name(it)) {
        let (to, groups) = (To::Group(id.clone()), vec![id.clone()]);
        let mut ids =
            client.model().groups.classic.get(&id).map(|it| it.pending.clone()).unwrap_or_default();
        let classic = client.unchecked(to.clone(), 0, describe_request(&id)).await?;
        ids.extend(classic.groups.into_iter().flat_map(|it| it.members).map(|it| it.member_id));
        if client.model().cluster.versions(ApiKey::ConsumerGroupDescribe).is_some() {
            let request =
                ConsumerGroupDescribeRequest { group_ids: groups.clone(), ..Default::default() };
            let consumer = client.unchecked(to.clone(), 0, request).await?;
            ids.extend(
                consumer.groups.into_iter().flat_map(|it| it.members).map(|it| it.member_id),
            );
        }
        client.unchecked(to.clone(), 3, leave_request(&id, ids)).await?;
        client.unchecked(to, 0, DeleteGroupsRequest { groups_names: groups }).await?;
    }
    Ok(())
}
