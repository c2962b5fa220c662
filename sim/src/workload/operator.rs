//! An operator that changes topic configs, verifies the changes and adds partitions while clients
//! are running.

use super::script::Client;
use super::script::requests::{self, BROKER, TOPIC};
use super::{PARTITIONS, pick};
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_explore::show;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng;
use std::time::Duration;

/// A cluster default that no client notices. Every replica must apply it, and it is often the only
/// one.
const DEFAULT: &str = "log.index.interval.bytes";
/// The maximum partition count.
const PARTITIONS_MAX: i32 = PARTITIONS as i32 + 3;
/// Settings that may change at any time, with some of their values.
const SETTINGS: &[(&str, &[&str])] = &[
    ("compression.type", &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("segment.ms", &["1000", "4000", "604800000"]),
];

/// Makes a change at intervals of about `every`.
pub(super) async fn run(mut client: Client, plan: Plan, every: Duration) {
    let mut topics: Vec<_> =
        (0..plan.keys.div_ceil(PARTITIONS)).map(|at| format!("t{at}")).collect();
    topics.extend(plan.shared_topic().map(str::to_owned));
    let mut rng = rng::stream(plan.seed, "operator actor");
    // A lower bound on the first topic's partition count.
    let mut count = PARTITIONS as i32;

    client.delay_turn(every);
    client.await_topics().await;
    while client.turn(every.mul_f64(rng.random_range(0.5..1.5))).await {
        if rng.random_ratio(1, 5) && count < PARTITIONS_MAX {
            count += i32::from(grow(&mut client, &topics[0], count + 1).await);
        } else if rng.random_ratio(1, 3) {
            let value = rng.random_bool(0.5).then_some("2048");
            alter_unchecked(&mut client, (BROKER, ""), DEFAULT, value).await;
        } else {
            let topic = pick(&mut rng, &topics);
            let (name, values) = pick(&mut rng, SETTINGS);
            match values.get(rng.random_range(0..=values.len())) {
                Some(value) => set_and_verify(&mut client, &topic, name, value).await,
                None => alter_unchecked(&mut client, (TOPIC, &topic), name, None).await,
            }
        }
    }
}

/// Returns whether the topic is known to have `count` partitions.
async fn grow(client: &mut Client, topic: &str, count: i32) -> bool {
    let request = requests::create_partitions(topic, count, 5_000);
    let Ok(response) = client.call(request).await else { return false };
    // A request whose response was lost may have created them.
    let mut codes = response.results.iter().map(|result| result.error_code);
    codes.all(|code| matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PARTITIONS))
}

async fn alter_unchecked(
    client: &mut Client,
    resource: (i8, &str),
    name: &str,
    value: Option<&str>,
) {
    let changes = requests::config_changes(resource, &[(name, value)]);
    drop(client.call(requests::alter_configs(vec![changes])).await);
}

/// Only a single node must show the new value immediately, because in a cluster the broker may lag.
async fn set_and_verify(client: &mut Client, topic: &str, name: &str, value: &str) {
    let changes = requests::config_changes((TOPIC, topic), &[(name, Some(value))]);
    let is_set = client.set_configs(&format!("{name}={value} on {topic}"), vec![changes]).await;
    if !is_set || client.has_several_nodes() {
        return;
    }
    let request = requests::describe_configs((TOPIC, topic), Some(name));
    let Ok(response) = client.call(request).await else { return };
    let results = response.results.iter().filter(|result| result.error_code.is_none());
    for config in results.flat_map(|result| &result.configs) {
        if config.name == name && config.value.as_deref() != Some(value) {
            let shown = show::or_none(config.value.as_ref());
            client.violation(format!(
                "{name} was set to {value}, but DescribeConfigs returned {shown}"
            ));
        }
    }
}
