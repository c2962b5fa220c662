//! Creates the run's topics, and retries until they exist.

use super::SharedState;
use super::script::{Client, requests};
use crate::world::actor::BoxedActor;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(300);

/// A topic to create.
#[derive(Clone, Debug)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: u32,
    pub(crate) replication: i16,
    pub(crate) configs: Vec<(&'static str, String)>,
}

/// A client that creates `topics` and then stops.
pub(crate) fn client(at: &[Address], topics: Vec<NewTopic>, shared: &SharedState) -> BoxedActor {
    Client::actor(at, shared, |client| run(client, topics))
}

async fn run(mut client: Client, mut pending: Vec<NewTopic>) {
    let creatable = |it: &NewTopic| {
        requests::new_topic(&it.name, it.partitions as i32, it.replication, &it.configs)
    };
    loop {
        client.turn(RETRY).await;
        let request = requests::create_topics(pending.iter().map(creatable).collect());
        let Ok(response) = client.call(request).await else { continue };
        for topic in response.topics {
            let message = topic.error_message.unwrap_or_default();
            match topic.error_code {
                ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS => {
                    pending.retain(|it| it.name != topic.name)
                }
                ErrorCode::REQUEST_TIMED_OUT
                | ErrorCode::NOT_CONTROLLER
                | ErrorCode::KAFKA_STORAGE_ERROR => {}
                // The other brokers have not registered yet.
                ErrorCode::INVALID_REPLICATION_FACTOR if client.has_several_nodes() => {}
                // No broker has registered its bucket yet.
                ErrorCode::INVALID_CONFIG if message.starts_with("Tiered Storage") => {}
                code => {
                    client.violation(format!("creating topic {} failed with {code}", topic.name))
                }
            }
        }
        if pending.is_empty() {
            client.shared().borrow_mut().topics_created = true;
            return;
        }
        client.disconnect();
    }
}
