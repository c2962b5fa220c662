//! Actions on configs. A change that would make a log unpredictable, for example by retention, is
//! only validated.

use super::{entries, or_invalid};
use crate::client::{Client, Outcome, To};
use crate::model::Model;
use crate::model::admin::configs::*;
use crate::model::rule::{Call, Rule};
use klamm_protocol::wire::api::alter_configs::{self as legacy, AlterConfigsRequest};
use klamm_protocol::wire::api::describe_configs::*;
use klamm_protocol::wire::api::incremental_alter_configs::*;
use klamm_protocol::wire::api::list_config_resources::*;
use std::collections::BTreeMap;

const DAY_MS: i64 = 86_400_000;
const WEEK: &str = "604800000";
const LONG_MAX: &str = "9223372036854775807";
const UNKNOWN_TYPE: i8 = 3;

/// A key, the values that a topic may really have, and values around the limits.
type Values = (&'static str, &'static [&'static str], &'static [&'static str]);

/// The configs that affect the responses of other APIs, or the layout of a log.
const FREQUENT: &[Values] = &[
    (
        "cleanup.policy",
        &["delete", "compact", "compact,delete", "delete,compact", ""],
        &["Delete", "delete,delete", "compact, delete"],
    ),
    (
        "compression.type",
        &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"],
        &["none", "GZIP", " lz4 "],
    ),
    ("max.message.bytes", &["300", "1000", "100000"], &["-1", "0", "2147483647", "2147483648"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"], &["createtime"]),
    ("message.timestamp.before.max.ms", &["3600000", LONG_MAX], &["-1", "0"]),
    ("message.timestamp.after.max.ms", &["3600000", LONG_MAX], &["-1", "0"]),
    ("min.insync.replicas", &["1", "2", "5"], &["0", "+1", "02"]),
    ("segment.ms", &["1", "5000", WEEK], &["0"]),
    ("segment.index.bytes", &["36", "1024"], &["3", "4"]),
    ("index.interval.bytes", &["0", "100", "4096"], &["-1"]),
];
const RARE: &[Values] = &[
    ("compression.gzip.level", &["-1", "1", "9"], &["-2", "0", "10"]),
    ("compression.lz4.level", &["1", "9"], &["0", "17", "18"]),
    ("compression.zstd.level", &["-5", "1"], &["-131073", "-131072", "22", "23"]),
    ("delete.retention.ms", &["0", WEEK], &["-1"]),
    ("file.delete.delay.ms", &["1000"], &["-1", "0"]),
    ("flush.messages", &["1", LONG_MAX], &["0"]),
    ("flush.ms", &["0", LONG_MAX], &["-1"]),
    (
        "follower.replication.throttled.replicas",
        &["", "9:1", "9:2", "9:1,9:2", "9:2,9:1"],
        &["*", "9", "9:-1", "*,9:1"],
    ),
    ("leader.replication.throttled.replicas", &["", "9:1"], &["*", "9:1, 9:2", "9:1,,9:2", "a:b"]),
    ("local.retention.bytes", &["-2"], &["-3", "-1"]),
    ("local.retention.ms", &["-2"], &["-3", "-1"]),
    ("max.compaction.lag.ms", &[WEEK, LONG_MAX], &["0", "1", "604799999"]),
    ("max.decompressed.message.bytes", &["100000000", "2147483639"], &["0", "1", "2147483640"]),
    ("min.cleanable.dirty.ratio", &["0.0", "0.25", "1.0"], &["-0.1", "1", ".25", "1.01"]),
    ("min.compaction.lag.ms", &[WEEK], &["-1", "0", "604800001"]),
    ("preallocate", &["false"], &["true", "FALSE", "0"]),
    ("remote.copy.lag.bytes", &["-1", "0", "1000"], &["-2"]),
    ("remote.copy.lag.ms", &["-1", "0", "1000"], &["-2"]),
    ("retention.bytes", &["-1", "10000000000"], &["-2", "0"]),
    ("retention.ms", &["-1", WEEK], &["-2", "0", " -1 "]),
    ("segment.bytes", &["1048576", "2147483647"], &["1048575", "2147483648"]),
    ("segment.jitter.ms", &["0"], &["-1", "1"]),
    ("unclean.leader.election.enable", &["false"], &["true", "False", "no"]),
];

/// The configs that keep a topic's records, as far as it lacks them. For an unknown topic, the
/// broker's defaults count.
pub(super) fn missing_safeguards(model: &Model, topic: &str) -> Vec<(&'static str, &'static str)> {
    let is_below = |key, least| {
        model.topic_config(topic, key).parse().is_ok_and(|it: i64| (0..least).contains(&it))
    };
    let compacts = model.topic_config(topic, "cleanup.policy").contains("compact")
        && is_below("min.compaction.lag.ms", DAY_MS);
    let all = [
        (is_below("retention.ms", DAY_MS), ("retention.ms", "-1")),
        (is_below("retention.bytes", 1 << 24), ("retention.bytes", "-1")),
        (compacts, ("min.compaction.lag.ms", WEEK)),
        (compacts, ("max.compaction.lag.ms", LONG_MAX)),
    ];
    all.into_iter().filter_map(|(is_missing, config)| is_missing.then_some(config)).collect()
}

/// Whether the logs stay predictable if the request takes effect.
pub(super) fn is_safe(client: &Client<'_>, request: &impl Rule) -> bool {
    let mut model = client.model().clone();
    request.assume(&mut model, &Call::default());
    let is_usable = |(key, value): (&String, &String)| {
        FREQUENT.iter().chain(RARE).any(|it| it.0 == key && it.1.contains(&&**value))
    };
    model.topics.iter().all(|(name, topic)| {
        topic.configs.iter().all(is_usable) && missing_safeguards(&model, name).is_empty()
    })
}

fn values(client: &Client<'_>) -> Values {
    client.draw.pick(client.draw.pick(&[
        &FREQUENT[..1],
        FREQUENT,
        FREQUENT,
        FREQUENT,
        FREQUENT,
        RARE,
        RARE,
        RARE,
    ]))
}

/// Draws valid configs that keep a topic's records.
pub(super) fn usable(client: &Client<'_>) -> Vec<(String, Option<String>)> {
    let drawn = (0..client.draw.below(4)).map(|_| values(client));
    let mut configs: BTreeMap<_, _> =
        drawn.map(|(key, usable, _)| (key, client.draw.pick(usable))).collect();
    if configs.contains_key("cleanup.policy") || configs.contains_key("min.compaction.lag.ms") {
        configs.extend([("min.compaction.lag.ms", WEEK), ("max.compaction.lag.ms", LONG_MAX)]);
    }
    configs.extend(missing_safeguards(client.model(), ""));
    configs.into_iter().map(|(key, value)| (key.into(), Some(value.into()))).collect()
}

/// Draws configs of which one may be unusual, invalid or repeated.
pub(super) fn any(client: &Client<'_>) -> Vec<(String, Option<String>)> {
    let (mut configs, draw) = (usable(client), &client.draw);
    if draw.chance(40) {
        let (key, _, unusual) = values(client);
        let value = draw.mostly(
            Some(draw.pick(unusual)),
            &[None, Some(""), Some("1.5"), Some("9223372036854775808")],
        );
        configs.push((
            draw.mostly(key, &["no.such.config", "log.retention.ms"]).into(),
            value.map(Into::into),
        ));
    }
    configs
}

fn resource(client: &Client<'_>) -> (i8, String) {
    (if client.draw.chance(3) { UNKNOWN_TYPE } else { TOPIC }, or_invalid(client, client.topic()))
}

pub(super) async fn alter(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let change = |(name, value): (String, _)| {
        let is_list = name == "cleanup.policy" || name.contains("throttled");
        let config_operation = if is_list {
            draw.pick(&[SET, DELETE, APPEND, SUBTRACT])
        } else {
            draw.mostly(SET, &[DELETE, DELETE, APPEND])
        };
        AlterableConfig { name, config_operation, value }
    };
    let resources = entries(client, || {
        let (resource_type, resource_name) = resource(client);
        let mut configs: Vec<_> = any(client).into_iter().map(change).collect();
        let set = client
            .model()
            .topics
            .get(&resource_name)
            .and_then(|it| draw.any(it.configs.keys()))
            .filter(|_| draw.chance(25));
        configs.extend(set.map(|name| AlterableConfig {
            name: name.clone(),
            config_operation: DELETE,
            value: None,
        }));
        AlterConfigsResource { resource_type, resource_name, configs }
    });
    let mut request = IncrementalAlterConfigsRequest { resources, validate_only: draw.chance(10) };
    request.validate_only |= !is_safe(client, &request);
    client.send(To::Any, request).await?;
    read_back(client).await
}

pub(super) async fn replace(client: &mut Client<'_>) -> Outcome {
    let mut resources = entries(client, || {
        let (resource_type, resource_name) = resource(client);
        let configs = any(client)
            .into_iter()
            .map(|(name, value)| legacy::AlterableConfig { name, value })
            .collect();
        legacy::AlterConfigsResource { resource_type, resource_name, configs }
    });
    // Kafka 4.3.1 never responds if a resource is repeated.
    resources.sort_by(|a, b| b.resource_name.cmp(&a.resource_name));
    resources.dedup_by(|a, b| a.resource_name == b.resource_name);
    let mut request = AlterConfigsRequest { resources, validate_only: client.draw.chance(10) };
    request.validate_only |= !is_safe(client, &request);
    client.send(To::Any, request).await?;
    read_back(client).await
}

pub(super) async fn read_back(client: &mut Client<'_>) -> Outcome {
    client.propagate().await?;
    let all = |name: &String| DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.clone(),
        configuration_keys: None,
    };
    let resources = client.model().topics.keys().map(all).collect();
    client.send(To::Any, DescribeConfigsRequest { resources, ..Default::default() }).await.map(drop)
}

pub(super) async fn describe(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let mut resources = entries(client, || {
        let (resource_type, resource_name) = resource(client);
        let keys =
            entries(client, || draw.mostly(values(client).0, &["no.such.config"]).to_owned());
        DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys: draw.pick(&[None, Some(Vec::new()), Some(keys)]),
        }
    });
    if draw.chance(20) {
        let resource_name = draw.mostly(
            client.brokers()[0].to_string(),
            &[i32::MAX.to_string(), client.name("broker")],
        );
        let configuration_keys =
            draw.any(client.model().cluster.broker_configs.keys()).map(|key| vec![key.clone()]);
        resources.push(DescribeConfigsResource {
            resource_type: BROKER,
            resource_name,
            configuration_keys,
        });
    }
    let request = DescribeConfigsRequest {
        resources,
        include_synonyms: draw.chance(50),
        include_documentation: draw.chance(10),
    };
    client.send(To::Any, request).await.map(drop)
}

pub(super) async fn list(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let resource_types = (0..draw.below(3))
        .map(|_| draw.mostly(draw.pick(&RESOURCE_TYPES), &[UNKNOWN_TYPE]))
        .collect();
    client.send(To::Any, ListConfigResourcesRequest { resource_types }).await.map(drop)
}
