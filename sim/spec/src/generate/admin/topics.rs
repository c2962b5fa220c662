//! Actions that create, grow and delete topics.

use super::replicas::assignment;
use super::{TIMEOUT_MS, configs, entries, learn_placement, or_invalid, succeeded};
use crate::client::{Client, Outcome, To};
use crate::generate::TOPICS;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::api::create_partitions::*;
use klamm_protocol::wire::api::create_topics::*;
use klamm_protocol::wire::api::delete_topics::*;
use klamm_protocol::wire::api::metadata::MetadataRequest;

const PARTITIONS_MAX: i32 = 5;

fn creatable(
    client: &Client<'_>,
    name: String,
    configs: Vec<(String, Option<String>)>,
) -> CreatableTopic {
    CreatableTopic {
        name,
        num_partitions: client.draw.pick(&[1, 2, 3]),
        replication_factor: client.brokers().len().min(client.draw.pick(&[2, 3])) as i16,
        assignments: Vec::new(),
        configs: configs
            .into_iter()
            .map(|(name, value)| CreatableTopicConfig { name, value })
            .collect(),
    }
}

async fn create_named(client: &mut Client<'_>, names: &[String]) -> Outcome {
    let topics =
        names.iter().map(|name| creatable(client, name.clone(), configs::usable(client))).collect();
    client.send(To::Any, CreateTopicsRequest { topics, ..Default::default() }).await?;
    learn_placement(client).await
}

pub(super) async fn create_first(client: &mut Client<'_>) -> Outcome {
    create_named(client, &[client.name(TOPICS[0]), client.name(TOPICS[1])]).await
}

pub(super) async fn create(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    // This topic is never created, so that validation is reached when all topics exist.
    let spare = client.name("spare");
    let missing = TOPICS
        .map(|it| client.name(it))
        .into_iter()
        .filter(|it| !client.model().topics.contains_key(it));
    let topics = entries(client, || {
        let name = if draw.chance(25) {
            client.topic()
        } else {
            draw.any(missing.clone()).unwrap_or(spare.clone())
        };
        let mut topic = creatable(client, or_invalid(client, name), configs::any(client));
        if draw.chance(30) {
            let assign = |index| CreatableReplicaAssignment {
                partition_index: PartitionIndex(draw.mostly(index, &[0, -1, index + 1])),
                broker_ids: assignment(client, topic.replication_factor as usize),
            };
            topic.assignments = (0..topic.num_partitions).rev().map(assign).collect();
            (topic.num_partitions, topic.replication_factor) = (-1, -1);
        }
        topic.num_partitions = draw.mostly(topic.num_partitions, &[-2, -1, 0, 1]);
        topic.replication_factor =
            draw.mostly(topic.replication_factor, &[-2, -1, 0, client.brokers().len() as i16 + 1]);
        topic
    });
    let validate_only = draw.chance(10) || topics.iter().any(|it| it.name == spare);
    let mut request = CreateTopicsRequest { topics, validate_only, ..Default::default() };
    request.validate_only |= !configs::is_safe(client, &request);
    client.send(To::Any, request).await?;
    learn_placement(client).await
}

/// Creates and deletes a topic with the longest name, or two whose names collide.
pub(super) async fn unusual_names(client: &mut Client<'_>) -> Outcome {
    let names = client.draw.pick(&[
        vec![format!("{:x<249}", client.name(""))],
        vec![client.name("a.b_c"), client.name("a_b.c")],
    ]);
    for name in names.chunks(1) {
        create_named(client, name).await?;
    }
    let request =
        DeleteTopicsRequest { topic_names: names, timeout_ms: TIMEOUT_MS, ..Default::default() };
    client.call(To::Any, 5, request).await?;
    client.settle().await
}

pub(super) async fn grow(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let topics = entries(client, || {
        let name = or_invalid(client, client.topic());
        let added = draw.pick(&[-1, 0, 1, 1, 1, 2]);
        let count =
            client.model().topics.get(&name).map_or(1, |it| it.partitions.len() as i32) + added;
        let assign = |_| CreatePartitionsAssignment {
            broker_ids: assignment(client, client.model().replication_factor(&name)),
        };
        let assignments =
            draw.chance(40).then(|| (0..draw.mostly(added, &[0, added + 1])).map(assign).collect());
        CreatePartitionsTopic { name, count, assignments }
    });
    let validate_only = draw.chance(15) || topics.iter().any(|it| it.count > PARTITIONS_MAX);
    client
        .send(To::Any, CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only })
        .await?;
    learn_placement(client).await
}

/// Usually the id of a topic, and sometimes that of a deleted one.
pub(super) fn current_or_old_id(client: &Client<'_>, name: &str) -> Uuid {
    client
        .draw
        .any(&client.model().admin.deleted)
        .filter(|_| client.draw.chance(25))
        .copied()
        .unwrap_or(client.topic_id(name))
}

/// Deletes topics, and often creates them again under the same names.
pub(super) async fn delete(client: &mut Client<'_>) -> Outcome {
    let topic_names = entries(client, || or_invalid(client, client.topic()));
    let state = |name: &String| {
        let (has_name, has_id) = client.draw.mostly(
            client.draw.pick(&[(true, false), (false, true)]),
            &[(true, true), (false, false)],
        );
        let topic_id = if has_id { current_or_old_id(client, name) } else { Uuid::ZERO };
        DeleteTopicState { name: has_name.then(|| name.clone()), topic_id }
    };
    let topics = topic_names.iter().map(state).collect();
    let mut deleted: Vec<_> = client.model().topics.keys().cloned().collect();
    client
        .send(To::Any, DeleteTopicsRequest { topics, topic_names, timeout_ms: TIMEOUT_MS })
        .await?;
    client.settle().await?;
    deleted.retain(|name| !client.model().topics.contains_key(name));
    if !deleted.is_empty() && (client.draw.chance(50) || client.model().topics.is_empty()) {
        create_named(client, &deleted).await?;
    }
    Ok(())
}

/// Deletes the topics under the prefix, including those that the model does not know.
pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let listed = client
        .unchecked(To::Any, 9, MetadataRequest { topics: None, ..Default::default() })
        .await?
        .topics;
    let topic_names = listed
        .into_iter()
        .filter_map(|it| it.name)
        .filter(|name| client.model().owns(name))
        .collect();
    let request = DeleteTopicsRequest { topic_names, timeout_ms: TIMEOUT_MS, ..Default::default() };
    let deleted = client.unchecked(To::Any, 4, request).await?;
    let mut errors = deleted
        .responses
        .iter()
        .map(|it| it.error_code)
        .filter(|it| *it != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    errors.try_for_each(|error| succeeded(error, "delete a topic"))
}
