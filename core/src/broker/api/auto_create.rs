//! Creates topics on first use: those in `Metadata` requests (`auto.create.topics.enable`), the
//! coordinators' topics, and dead-letter topics.
//!
//! Clients are not notified when a topic has been created. They keep retrying, which also repeats a
//! failed attempt.

use crate::broker::context::{CallOutcome, Calls, Context};
use crate::broker::io::Lane;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_config::{BrokerKey, keys, topic_keys};
use klamm_metadata::controller::{Image, Plan};
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::CallId;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult, CreateTopicsRequest,
};
use std::time::Duration;

const COMPACT: (&str, &str) = (topic_keys::CLEANUP_POLICY.name, "compact");
/// Topics that one request creates. The client asks again for the rest, as it does for these.
const TOPICS_MAX: usize = 250;
/// Topics whose failure is logged. Clients choose the names, so there must be a limit.
const LOGGED_MAX: usize = 100;
/// A full list of logged failures is cleared after this time.
const LOGGED_EXPIRY: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default)]
pub(crate) struct AutoTopicCreation {
    logged: SortedMap<String, ErrorCode>,
    logged_since: Instant,
    calls: Calls<()>,
}

impl AutoTopicCreation {
    /// Creates those of the topics that neither exist nor are being created.
    pub(crate) fn create(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        names: &[String],
    ) {
        let missing = names.iter().filter(|name| {
            metadata.planned().topic(name).is_none() && name::validate(name).is_ok()
        });
        let topics: Vec<CreatableTopic> = missing
            .take(TOPICS_MAX)
            .map(|name| match name.as_str() {
                OFFSETS_TOPIC => offsets_topic(cx, metadata),
                TRANSACTIONS_TOPIC => transactions_topic(cx, metadata),
                SHARE_STATE_TOPIC => share_state_topic(cx, metadata),
                _ => client_topic(cx, name),
            })
            .collect();
        if !topics.is_empty() {
            self.submit(cx, metadata, replicas, topics);
        }
    }

    pub(crate) fn create_dead_letter_topic(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        name: &str,
    ) {
        // A dead letter is larger than the record that it copies.
        let bytes_max =
            cx.property(metadata.image(), keys::MESSAGE_MAX_BYTES).saturating_mul(2).to_string();
        let configs = [
            (topic_keys::CLEANUP_POLICY.name, "delete"),
            (topic_keys::MAX_MESSAGE_BYTES.name, &*bytes_max),
            (topic_keys::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE.name, "true"),
            (topic_keys::MESSAGE_TIMESTAMP_TYPE.name, "CreateTime"),
        ];
        let configs = configs.into_iter().map(topic_config).collect();
        let topic = CreatableTopic { configs, ..client_topic(cx, name) };
        self.submit(cx, metadata, replicas, vec![topic]);
    }

    fn submit(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        topics: Vec<CreatableTopic>,
    ) {
        let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        if metadata.is_active() {
            let brokers = metadata.cluster_size(cx);
            let Plan { records, response } =
                cx.planner(metadata.planned()).create_topics(&request, brokers);
            self.log_failures(cx, &response.topics);
            metadata.propose(cx, replicas, records);
        } else if self.calls.is_empty() {
            self.calls.send_to_controller(cx, Lane::Forward, request, ());
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, cx: &mut Context, call: CallId, outcome: CallOutcome) {
        self.calls.take(call);
        if let Ok(Response::CreateTopics(response)) = outcome {
            self.log_failures(cx, &response.topics);
        }
    }

    /// A topic that has been created after all can be logged again.
    pub(crate) fn on_metadata_changed(&mut self, image: &Image) {
        self.logged.retain(|name, _| image.topic(name).is_none());
    }

    /// Clients only learn that a topic does not exist, so the reason goes to the log.
    fn log_failures(&mut self, cx: &mut Context, results: &[CreatableTopicResult]) {
        // Another broker was quicker, or the controller has changed.
        let transient = [
            ErrorCode::NONE,
            ErrorCode::TOPIC_ALREADY_EXISTS,
            ErrorCode::NOT_CONTROLLER,
            ErrorCode::REQUEST_TIMED_OUT,
        ];
        for CreatableTopicResult { name, error_code: code, error_message, .. } in results {
            if transient.contains(code) || !self.should_log(cx.now(), name, *code) {
                continue;
            }
            let why =
                error_message.as_deref().unwrap_or("no reason was given").trim_end_matches('.');
            let key = match name.as_str() {
                OFFSETS_TOPIC => keys::OFFSETS_TOPIC_REPLICATION_FACTOR.name,
                TRANSACTIONS_TOPIC => keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR.name,
                SHARE_STATE_TOPIC => keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR.name,
                _ => keys::DEFAULT_REPLICATION_FACTOR.name,
            };
            let hint = if *code == ErrorCode::INVALID_REPLICATION_FACTOR && !why.contains(key) {
                format!(". Start more brokers, or lower {key}")
            } else {
                String::new()
            };
            cx.warn(format!(
                "auto topic creation failed for {name} with error {code}: {why}{hint}"
            ));
        }
    }

    fn should_log(&mut self, now: Instant, name: &str, code: ErrorCode) -> bool {
        if self.logged.len() >= LOGGED_MAX && now.since(self.logged_since) > LOGGED_EXPIRY {
            self.logged.clear();
        }
        if self.logged.is_empty() {
            self.logged_since = now;
        }
        let has_room = self.logged.len() < LOGGED_MAX || self.logged.contains_key(name);
        has_room && self.logged.insert(name.to_owned(), code) != Some(code)
    }
}

/// Uses the defaults that are set on this broker, and otherwise the controller's (KAFKA-19655).
fn client_topic(cx: &Context, name: &str) -> CreatableTopic {
    let config = cx.config();
    let num_partitions =
        if config.is_set(keys::NUM_PARTITIONS) { config.get(keys::NUM_PARTITIONS) } else { -1 };
    let replication_factor = if config.is_set(keys::DEFAULT_REPLICATION_FACTOR) {
        config.replication_factor
    } else {
        -1
    };
    CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor,
        ..Default::default()
    }
}

fn offsets_topic(cx: &Context, metadata: &MetadataManager) -> CreatableTopic {
    let config = cx.config();
    coordinator_topic(
        OFFSETS_TOPIC,
        config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS),
        replication_factor(cx, metadata, keys::OFFSETS_TOPIC_REPLICATION_FACTOR),
        config.get(keys::OFFSETS_TOPIC_SEGMENT_BYTES),
        &[COMPACT, (topic_keys::COMPRESSION_TYPE.name, "producer")],
    )
}

fn transactions_topic(cx: &Context, metadata: &MetadataManager) -> CreatableTopic {
    let config = cx.config();
    let factor = replication_factor(cx, metadata, keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR);
    let min_isr = config.get(keys::TRANSACTION_STATE_LOG_MIN_ISR).min(factor.into()).to_string();
    let partitions = config.get(keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS);
    let segment_bytes = config.get(keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES);
    let configs = [
        COMPACT,
        (topic_keys::COMPRESSION_TYPE.name, "uncompressed"),
        (topic_keys::MIN_INSYNC_REPLICAS.name, &min_isr),
        (topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE.name, "false"),
    ];
    coordinator_topic(TRANSACTIONS_TOPIC, partitions, factor, segment_bytes, &configs)
}

/// Only its coordinator deletes records.
fn share_state_topic(cx: &Context, metadata: &MetadataManager) -> CreatableTopic {
    let config = cx.config();
    let factor =
        replication_factor(cx, metadata, keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR);
    let min_isr = config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR).min(factor).to_string();
    let partitions = config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS);
    let segment_bytes = config.get(keys::SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES);
    let configs = [
        (topic_keys::CLEANUP_POLICY.name, "delete"),
        (topic_keys::COMPRESSION_TYPE.name, "producer"),
        (topic_keys::MIN_INSYNC_REPLICAS.name, &min_isr),
        (topic_keys::RETENTION_BYTES.name, "-1"),
        (topic_keys::RETENTION_MS.name, "-1"),
    ];
    coordinator_topic(SHARE_STATE_TOPIC, partitions, factor, segment_bytes, &configs)
}

fn coordinator_topic(
    name: &str,
    num_partitions: i32,
    replication_factor: i16,
    segment_bytes: i32,
    more: &[(&str, &str)],
) -> CreatableTopic {
    // Below the minimum of `segment.bytes`, Kafka's key for tests is needed.
    let segment_key = if segment_bytes < 1 << 20 {
        topic_keys::INTERNAL_SEGMENT_BYTES.name
    } else {
        topic_keys::SEGMENT_BYTES.name
    };
    let segment_bytes = segment_bytes.to_string();
    let configs = [more, &[(segment_key, &segment_bytes)]].concat();
    CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor,
        configs: configs.into_iter().map(topic_config).collect(),
        ..Default::default()
    }
}

fn topic_config((name, value): (&str, &str)) -> CreatableTopicConfig {
    CreatableTopicConfig { name: name.to_owned(), value: Some(value.to_owned()) }
}

/// With Kafka's default of three, groups and transactions would never work on one or two nodes. So
/// an unset factor is limited to the number of brokers, but only once every voter has registered as
/// a broker. Otherwise a cluster that is still starting would keep one replica for good.
fn replication_factor(cx: &Context, metadata: &MetadataManager, key: BrokerKey<i16>) -> i16 {
    let (config, brokers) = (cx.config(), metadata.planned().brokers());
    let configured = config.get(key);
    if config.is_set(key) || !metadata.are_voters_registered() {
        return configured;
    }
    configured.min(i16::try_from(brokers.len()).unwrap_or(i16::MAX))
}

#[cfg(test)]
mod tests;
