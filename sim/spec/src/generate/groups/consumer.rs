//! Actions of members that use the consumer protocol.

use super::{Identity, REBALANCE_TIMEOUT_MS, catch_up, identity, instance, or_empty, predict};
use crate::client::{Client, Outcome, To};
use crate::model::groups::consumer::{ConsumerGroup, JOIN, LEAVE, Partitions, STATIC_LEAVE};
use crate::model::groups::consumer_rules::{INVALID_REGEX, partition_list};
use klamm_protocol::ApiKey;
use klamm_protocol::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;

/// Sends a few heartbeats to one group, and describes it after each.
pub(super) async fn heartbeats(client: &mut Client<'_>) -> Outcome {
    let active = client
        .model()
        .groups
        .consumer
        .iter()
        .filter(|(_, it)| !it.members.is_empty())
        .map(|(id, _)| id.clone());
    let id = client
        .draw
        .any(active)
        .filter(|_| client.draw.chance(95))
        .unwrap_or_else(|| client.group());
    for _ in 0..client.draw.range(1..=5) {
        let group = client.model().groups.consumer.get(&id).cloned().unwrap_or_default();
        let joins = client.draw.chance([90, 40, 20, 10][group.members.len().min(3)]);
        let mut request = if joins {
            join(client, &group)
        } else {
            heartbeat(client, &group, identity(client, &id))
        };
        request.group_id = or_empty(client, &id);
        vary(client, &mut request);
        catch_up(client, std::slice::from_ref(&id)).await?;
        let version = client.version(ApiKey::ConsumerGroupHeartbeat);
        if predict(client, &id, version, request.clone().into()).is_none() {
            continue;
        }
        // It is not retried, because a retry could replace a target assignment that the model has
        // not seen.
        let call = client.start(client.usually(To::Group(id.clone())), version, request);
        client.finish(call).await?;
        client.fork(&|model| model.with_group_expired(&id));
        let request =
            ConsumerGroupDescribeRequest { group_ids: vec![id.clone()], ..Default::default() };
        client.send(To::Group(id.clone()), request).await?;
    }
    Ok(())
}

fn join(client: &Client<'_>, group: &ConsumerGroup) -> ConsumerGroupHeartbeatRequest {
    let member_id = client.draw.mostly(client.draw.pick(&["m0", "m1", "m2", "m3", "m4"]), &[""]);
    let shared = client.draw.any(group.members.values()).filter(|_| client.draw.chance(70));
    ConsumerGroupHeartbeatRequest {
        member_id: member_id.into(),
        member_epoch: JOIN,
        instance_id: group
            .members
            .get(member_id)
            .map_or_else(|| instance(client, 45), |it| it.instance.clone()),
        rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
        subscribed_topic_names: Some(
            shared.map_or_else(|| topics(client), |it| it.topics.iter().cloned().collect()),
        ),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

fn heartbeat(
    client: &Client<'_>,
    group: &ConsumerGroup,
    identity: Identity,
) -> ConsumerGroupHeartbeatRequest {
    let member = group.members.get(&identity.member).cloned().unwrap_or_default();
    if member.epoch == STATIC_LEAVE && client.draw.chance(70) {
        return ConsumerGroupHeartbeatRequest {
            instance_id: member.instance,
            ..join(client, group)
        };
    }
    let owned = client.draw.mostly(
        if client.draw.chance(70) { member.assigned.clone() } else { member.held() },
        &[Partitions::new()],
    );
    let mut request = ConsumerGroupHeartbeatRequest {
        member_id: identity.member,
        member_epoch: identity.epoch,
        instance_id: identity.instance,
        topic_partitions: client.draw.chance(75).then(|| partition_list(&owned, &[])),
        ..Default::default()
    };
    match client.draw.below(20) {
        0 | 1 => request.member_epoch = LEAVE,
        2..=4 if member.instance.is_some() => request.member_epoch = STATIC_LEAVE,
        5 | 6 => request.member_epoch = member.previous_epoch,
        7..=9 => request.subscribed_topic_names = Some(topics(client)),
        10 | 11 => {
            (request.subscribed_topic_names, request.rebalance_timeout_ms) =
                (Some(Vec::from_iter(member.topics)), REBALANCE_TIMEOUT_MS)
        }
        _ => {}
    }
    request
}

/// Sometimes sets an optional field, or makes a field invalid.
fn vary(client: &Client<'_>, request: &mut ConsumerGroupHeartbeatRequest) {
    let pick = |values: &[&str]| Some(client.draw.pick(values).to_owned());
    match client.draw.below(70) {
        0..=7 => request.server_assignor = pick(&["range", "range", "uniform", "other"]),
        8..=11 => request.rack_id = pick(&["r1", "r2", "r2", ""]),
        12 | 13 => request.subscribed_topic_regex = pick(&["", INVALID_REGEX]),
        14 => request.instance_id = pick(&["", " "]),
        15 => request.member_epoch = client.draw.pick(&[STATIC_LEAVE, -3, 1, i32::MAX]),
        16 => request.rebalance_timeout_ms = -1,
        17 => request.subscribed_topic_names = None,
        18 => request.topic_partitions = None,
        _ => {}
    }
}

fn topics(client: &Client<'_>) -> Vec<String> {
    (0..client.draw.pick(&[0, 1, 1, 2, 2, 3, 4])).map(|_| client.topic()).collect()
}
