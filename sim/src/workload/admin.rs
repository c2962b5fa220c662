//! Creates the run's topics, and retries until they exist.

use super::SharedState;
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::{Request, Response};
use std::collections::VecDeque;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(10);

/// A topic to create.
#[derive(Clone, Debug)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor.
    pub replication: i16,
    /// The topic configs.
    pub configs: Vec<(&'static str, String)>,
}

/// A client that creates topics and then stops.
pub struct AdminActor {
    at: Vec<Address>,
    topics: Vec<NewTopic>,
    shared: SharedState,
    conn: ConnId,
    calls: u64,
    /// When to retry on a new connection.
    retry_at: Option<Instant>,
    out: VecDeque<FromClient>,
}

impl AdminActor {
    /// Creates a client that will create `topics`.
    #[must_use]
    pub fn new(at: Vec<Address>, topics: Vec<NewTopic>, shared: SharedState) -> Self {
        Self {
            at,
            topics,
            shared,
            conn: ConnId(0),
            calls: 0,
            retry_at: Some(Instant::default()),
            out: VecDeque::new(),
        }
    }

    fn send_request(&mut self) {
        self.calls += 1;
        let config = |(name, value): &(&str, String)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some(value.clone()),
        };
        let topic = |topic: &NewTopic| CreatableTopic {
            name: topic.name.clone(),
            num_partitions: topic.partitions as i32,
            replication_factor: topic.replication,
            configs: topic.configs.iter().map(config).collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest {
            topics: self.topics.iter().map(topic).collect(),
            timeout_ms: 5_000,
            ..Default::default()
        };
        let request = Box::new(Request::CreateTopics(request));
        self.out.push_back(FromClient::Send {
            conn: self.conn,
            call: CallId(self.calls),
            version: 7,
            request,
            answered: true,
        });
    }

    fn on_response(&mut self, now: Now, response: &Response) {
        let Response::CreateTopics(response) = response else { return };
        for topic in &response.topics {
            match topic.error_code {
                ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS => {
                    self.topics.retain(|pending| pending.name != topic.name)
                }
                ErrorCode::REQUEST_TIMED_OUT
                | ErrorCode::NOT_CONTROLLER
                | ErrorCode::KAFKA_STORAGE_ERROR => {}
                // The other brokers have not registered yet.
                ErrorCode::INVALID_REPLICATION_FACTOR if self.at.len() > 1 => {}
                // No broker has registered its bucket yet.
                ErrorCode::INVALID_CONFIG
                    if topic
                        .error_message
                        .as_ref()
                        .is_some_and(|it| it.starts_with("Tiered Storage")) => {}
                other => self
                    .shared
                    .borrow_mut()
                    .violations
                    .push(format!("creating topic {} failed with {other}", topic.name)),
            }
        }
        self.retry_at = if self.topics.is_empty() { None } else { Some(now.at.after(RETRY)) };
        if self.topics.is_empty() {
            self.out.push_back(FromClient::Close { conn: self.conn });
            self.shared.borrow_mut().topics_created = true;
        }
    }
}

impl Actor for AdminActor {
    fn handle(&mut self, now: Now, input: ToClient) {
        match input {
            ToClient::Tick if self.retry_at.is_some_and(|at| at <= now.at) => {
                self.out.push_back(FromClient::Close { conn: self.conn });
                self.conn = ConnId(self.conn.0 + 1);
                self.retry_at = Some(now.at.after(TIMEOUT));
                self.out.push_back(FromClient::Connect {
                    conn: self.conn,
                    to: self.at[self.conn.0 as usize % self.at.len()].clone(),
                });
            }
            ToClient::Tick => {}
            ToClient::Connected { .. } => self.send_request(),
            ToClient::Closed { conn } if conn == self.conn && !self.topics.is_empty() => {
                self.retry_at = Some(now.at.after(RETRY))
            }
            ToClient::Closed { .. } => {}
            ToClient::Answer { response, .. } => self.on_response(now, &response),
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }
}
