//! An operator that changes topic configs, verifies the changes and adds partitions while clients
//! are running.

use super::{PARTITIONS, SharedState};
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_explore::show;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The resource type of a topic in config requests.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// A cluster default that no client notices.
const DEFAULT: &str = "log.index.interval.bytes";
/// The maximum partition count.
const PARTITIONS_MAX: i32 = PARTITIONS as i32 + 3;
/// Settings that may change at any time, with some of their values.
const SETTINGS: &[(&str, &[&str])] = &[
    ("compression.type", &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("segment.ms", &["1000", "4000", "604800000"]),
];

#[derive(Clone, Debug)]
enum InFlight {
    Change { topic: String, name: &'static str, value: &'static str },
    Describe { name: &'static str, value: &'static str },
    Grow { count: i32 },
}

/// Changes configs and adds partitions.
pub struct Operator {
    topics: Vec<String>,
    every: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    in_flight: Option<InFlight>,
    /// A lower bound on the first topic's partition count.
    count: i32,
}

impl Operator {
    /// Makes a change at intervals of about `every`.
    #[must_use]
    pub fn new(topics: Vec<String>, every: Duration, shared: SharedState, seed: u64) -> Self {
        let rng = rng::stream(seed, "operator actor");
        let next = Instant::default().after(every);
        Self { topics, every, shared, rng, next, in_flight: None, count: PARTITIONS as i32 }
    }

    fn grow(&mut self, now: Now, connection: &mut Connection) {
        let count = self.count + 1;
        let topics =
            vec![CreatePartitionsTopic { name: self.topics[0].clone(), count, assignments: None }];
        self.in_flight = Some(InFlight::Grow { count });
        connection.send_request(
            now,
            3,
            Request::CreatePartitions(CreatePartitionsRequest {
                topics,
                timeout_ms: 5_000,
                ..Default::default()
            }),
        );
    }

    /// Sets or removes a cluster default, which every replica must apply. It is often the only one.
    fn change_default(&mut self, now: Now, connection: &mut Connection, value: Option<&str>) {
        self.in_flight = None;
        connection.send_request(now, 1, alter((BROKER, ""), DEFAULT, value));
    }

    /// Reads back a config that was just set. Only a single node must show it immediately, because
    /// in a cluster the broker may lag.
    fn describe_config(
        &mut self,
        now: Now,
        connection: &mut Connection,
        topic: String,
        name: &'static str,
        value: &'static str,
    ) {
        let configuration_keys = Some(vec![name.to_owned()]);
        let resources = vec![DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: topic,
            configuration_keys,
        }];
        self.in_flight = Some(InFlight::Describe { name, value });
        connection.send_request(
            now,
            4,
            Request::DescribeConfigs(DescribeConfigsRequest { resources, ..Default::default() }),
        );
    }

    fn check_config(&self, name: &str, value: &str, response: &DescribeConfigsResponse) {
        let shown = response
            .results
            .iter()
            .filter(|result| result.error_code == ErrorCode::NONE)
            .flat_map(|result| &result.configs);
        if let Some(other) = shown
            .filter(|config| config.name == name)
            .find(|config| config.value.as_deref() != Some(value))
        {
            self.violation(format!(
                "{name} was set to {value}, but DescribeConfigs returned {}",
                show::or_none(other.value.as_ref())
            ));
        }
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }
}

/// Sets a config of a resource, or removes it.
fn alter((resource_type, resource): (i8, &str), name: &str, value: Option<&str>) -> Request {
    let configs = vec![AlterableConfig {
        name: name.to_owned(),
        config_operation: value.is_none().into(),
        value: value.map(str::to_owned),
    }];
    let resources =
        vec![AlterConfigsResource { resource_type, resource_name: resource.to_owned(), configs }];
    IncrementalAlterConfigsRequest { resources, ..Default::default() }.into()
}

impl Task for Operator {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.every.mul_f64(self.rng.random_range(0.5..1.5)));
        if !self.shared.borrow().topics_created {
            return;
        }
        if self.rng.random_ratio(1, 5) && self.count < PARTITIONS_MAX {
            return self.grow(now, connection);
        }
        if self.rng.random_ratio(1, 3) {
            let value = self.rng.random_bool(0.5).then_some("2048");
            return self.change_default(now, connection, value);
        }
        let topic = self.topics[self.rng.random_range(0..self.topics.len())].clone();
        let (name, values) = SETTINGS[self.rng.random_range(0..SETTINGS.len())];
        let value = values.get(self.rng.random_range(0..=values.len())).copied();
        connection.send_request(now, 1, alter((TOPIC, &topic), name, value));
        self.in_flight = value.map(|value| InFlight::Change { topic, name, value });
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        match (self.in_flight.take(), response) {
            (
                Some(InFlight::Change { topic, name, value }),
                Response::IncrementalAlterConfigs(response),
            ) => {
                let code =
                    response.responses.first().map_or(ErrorCode::NONE, |result| result.error_code);
                match code {
                    ErrorCode::NONE if connection.nodes() == 1 => {
                        self.describe_config(now, connection, topic, name, value)
                    }
                    ErrorCode::INVALID_CONFIG
                    | ErrorCode::INVALID_REQUEST
                    | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                        self.violation(format!(
                            "setting {name}={value} on {topic} failed with {code}"
                        ));
                    }
                    _ => {}
                }
            }
            (Some(InFlight::Describe { name, value }), Response::DescribeConfigs(response)) => {
                self.check_config(name, value, response)
            }
            (Some(InFlight::Grow { count }), Response::CreatePartitions(response)) => {
                let code =
                    response.results.first().map_or(ErrorCode::NONE, |result| result.error_code);
                // A request whose response was lost may have created them.
                if matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PARTITIONS) {
                    self.count = count;
                }
            }
            (Some(_) | None, _) => {}
        }
    }

    fn on_request_lost(&mut self) {
        self.in_flight = None;
    }
}
