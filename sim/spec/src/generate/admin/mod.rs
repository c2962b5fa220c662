//! Actions on topics, configs, ACLs and quotas.

use super::{Action, TOPICS, actions};
use crate::client::{Client, Outcome, To};
use klamm_core::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_core::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_core::wire::api::metadata::MetadataRequest;

pub(super) const ACTIONS: &[Action] = actions![1 Metadata metadata];

/// Creates the first topics.
pub(super) async fn set_up(client: &mut Client<'_>) -> Outcome {
    let topic = |name: &&str| CreatableTopic {
        name: client.name(name),
        num_partitions: client.draw.pick(&[1, 2, 3]),
        replication_factor: client.brokers().len().min(3) as i16,
        ..Default::default()
    };
    let topics = TOPICS[..2].iter().map(topic).collect();
    client.send(To::Any, CreateTopicsRequest { topics, ..Default::default() }).await?;
    client.settle().await
}

async fn metadata(client: &mut Client<'_>) -> Outcome {
    client.call(To::Any, 12, MetadataRequest::default()).await.map(drop)
}

pub(super) async fn remove_acls(_client: &mut Client<'_>) -> Outcome {
    Ok(())
}

pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let topic_names = TOPICS.map(|name| client.name(name)).into();
    client.unchecked(To::Any, 4, DeleteTopicsRequest { topic_names, timeout_ms: 30_000, ..Default::default() }).await.map(drop)
}
