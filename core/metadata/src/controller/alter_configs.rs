//! Plans IncrementalAlterConfigs and AlterConfigs. Each resource is changed atomically.
//!
//! Source: Kafka's `ConfigAdminManager` and `ConfigurationControlManager`; messages confirmed on
//! 4.3.1.

use super::features::{METADATA_FEATURE, MIN_ISR, SECURITY_CONFIGS};
use super::image::{Resource, ResourceKind};
use super::plan::{ApiError, Plan, Planner};
use super::record::Record;
use super::{clear_elr, is_kafka};
use klamm_config::client_metrics::{SUBSCRIPTIONS_MAX, Subscription};
use klamm_config::share::{ShareConfig, dead_letter_topic};
use klamm_config::streams::StreamsConfig;
use klamm_config::{
    Durability, Key, Kind, Layers, Properties, changed, connections, dynamic, group, keys, known,
    remote, security, topic, topic_keys,
};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::{alter_configs as whole, incremental_alter_configs as incremental};
use klamm_protocol::wire::primitive::STRING_MAX;
use klamm_protocol::wire::records::metadata::{ClearElrRecord, ConfigRecord};

/// An operation on one config.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Op {
    Set(String),
    Delete,
    Append(String),
    Subtract(String),
}

type Ops = SortedMap<String, Op>;

/// The latest `metadata.version` of Kafka 3.9.
const KAFKA_3_9: i16 = 21;
/// The retention of topics that do not set their own.
const RETENTION: &str = keys::LOG_RETENTION_MS.name;

impl Planner<'_> {
    /// Plans `IncrementalAlterConfigs`, which changes individual configs.
    pub fn incremental_alter_configs(
        &mut self,
        request: &incremental::IncrementalAlterConfigsRequest,
    ) -> Plan<incremental::IncrementalAlterConfigsResponse> {
        let named: Vec<(i8, &str)> =
            request.resources.iter().map(|r| (r.resource_type, r.resource_name.as_str())).collect();
        let mut records = Vec::new();
        let mut responses = Vec::new();
        for (requested, is_duplicate) in request.resources.iter().zip(repeated(&named)) {
            let planned = self
                .check_resource(requested.resource_type, &requested.resource_name, is_duplicate)
                .and_then(|resource| {
                    self.config_change_records(
                        &resource,
                        &altered(&resource, self.image.properties(&resource), &requested.configs)?,
                        &records,
                    )
                });
            let (error_code, error_message) = collect_result(planned, &mut records);
            let resource_type = requested.resource_type;
            let resource_name = requested.resource_name.clone();
            responses.push(incremental::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
        }
        if request.validate_only {
            records.clear();
        }
        let records = clear_elr::unambiguous(self.image, records);
        Plan {
            records,
            response: incremental::IncrementalAlterConfigsResponse {
                responses,
                ..Default::default()
            },
        }
    }

    /// Plans `AlterConfigs`, which replaces all configs of each resource.
    pub fn alter_configs(
        &mut self,
        request: &whole::AlterConfigsRequest,
    ) -> Plan<whole::AlterConfigsResponse> {
        let named: Vec<(i8, &str)> =
            request.resources.iter().map(|r| (r.resource_type, r.resource_name.as_str())).collect();
        let mut records = Vec::new();
        let mut responses = Vec::new();
        for (requested, is_duplicate) in request.resources.iter().zip(repeated(&named)) {
            let planned = self
                .check_resource(requested.resource_type, &requested.resource_name, is_duplicate)
                .and_then(|resource| {
                    let mut after = replaced(&requested.configs)?;
                    self.restore_default_min_isr(&resource, &mut after);
                    self.config_change_records(&resource, &after, &records)
                });
            let (error_code, error_message) = collect_result(planned, &mut records);
            let resource_type = requested.resource_type;
            let resource_name = requested.resource_name.clone();
            responses.push(whole::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
        }
        if request.validate_only {
            records.clear();
        }
        let records = clear_elr::unambiguous(self.image, records);
        Plan { records, response: whole::AlterConfigsResponse { responses, ..Default::default() } }
    }

    fn check_resource(
        &self,
        kind: i8,
        name: &str,
        is_duplicate: bool,
    ) -> Result<Resource, ApiError> {
        if is_duplicate {
            return Err(invalid("Each resource must appear at most once."));
        }
        let Some(kind) = ResourceKind::of(kind) else {
            return Err(invalid(format!("Unknown resource type {kind}")));
        };
        match kind {
            ResourceKind::Topic => {}
            ResourceKind::Broker if name.is_empty() => {}
            ResourceKind::Broker => self.check_broker_id(name)?,
            ResourceKind::BrokerLogger => {
                return Err(invalid(
                    "A log level must be set with IncrementalAlterConfigs, in a request without \
                     other resources.",
                ));
            }
            ResourceKind::ClientMetrics if name.is_empty() => {
                return Err(invalid("A client metrics subscription needs a name."));
            }
            ResourceKind::ClientMetrics => {}
            ResourceKind::Group if name.is_empty() => {
                return Err(invalid("Default group resources are not allowed."));
            }
            // Kafka 3.9 would write them into its snapshots with an unknown type.
            ResourceKind::Group
                if self.image.features().get(METADATA_FEATURE) <= Some(&KAFKA_3_9)
                    && self.image.has_kafka_node() =>
            {
                return Err(invalid(
                    "Group configs need a metadata.version of 4.0 or later while a node runs \
                     Apache Kafka.",
                ));
            }
            ResourceKind::Group => {}
        }
        Ok(Resource { kind, name: name.to_owned() })
    }

    fn check_broker_id(&self, name: &str) -> Result<(), ApiError> {
        match name.parse::<i32>() {
            Err(_) => Err(invalid(format!("Node id must be an integer, but it is: {name}"))),
            // In a cluster, each broker validates its own configs before forwarding them. So any
            // registered broker's id is accepted here.
            Ok(id)
                if id != self.config.id.0 && !self.image.brokers().contains_key(&BrokerId(id)) =>
            {
                Err(invalid(format!(
                    "Unexpected broker id, expected {}, but received {name}",
                    self.config.id
                )))
            }
            Ok(_) => Ok(()),
        }
    }

    /// Validates `after` as the new configs of `resource`, and returns the records that apply them.
    /// `earlier` are the records of the request's previous resources.
    fn config_change_records(
        &mut self,
        resource: &Resource,
        after: &Properties,
        earlier: &[Record],
    ) -> Result<Vec<Record>, ApiError> {
        let current = self.image.properties(resource);
        if *resource == Resource::all_brokers()
            && after.get(remote::GENERATIONS).is_some_and(|value| value == remote::TAKE_OVER)
        {
            return self.take_over_bucket();
        }
        if let Some((name, _)) = after
            .iter()
            .find(|(name, value)| remote::is_hidden(name) && current.get(*name) != Some(value))
        {
            return Err(ApiError::new(
                ErrorCode::INVALID_CONFIG,
                format!("Only the controller sets {name}."),
            ));
        }
        let before = &without_hidden(current);
        let after = &without_hidden(after);
        if after.values().any(|value| value.len() > STRING_MAX) {
            let message = format!(
                "The configuration value cannot be added because it exceeds the maximum value \
                 size of {STRING_MAX} bytes."
            );
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        self.check_min_isr(resource, before, after)?;
        self.validate_configs(resource, before, after)?;
        if let Some(new) =
            dead_letter_topic(after).filter(|new| dead_letter_topic(before) != Some(new))
        {
            let invalid = |why: String| ApiError::new(ErrorCode::INVALID_CONFIG, why);
            name::validate(new).map_err(invalid)?;
            if !self.image.has_dead_letters() {
                let message = "Dead-letter topics need share.version 2. Upgrade all nodes, and \
                               then that feature.";
                return Err(invalid(message.to_owned()));
            }
        }
        if resource.kind == ResourceKind::ClientMetrics && before.is_empty() && !after.is_empty() {
            self.check_subscription_count(earlier)?;
        }
        let mut records = difference(resource, before, after);
        records.extend(guard!(ElrOutlivesMinimum, self.clear_elr_record(resource, after)));
        if resource.kind == ResourceKind::Topic {
            records.extend(self.tiering_records(
                &resource.name,
                after,
                self.image.altered_origin(),
                earlier,
            ));
            records.extend(self.fence_followers(&resource.name, after));
        }
        Ok(records)
    }

    fn check_subscription_count(&self, earlier: &[Record]) -> Result<(), ApiError> {
        let configs = earlier.iter().filter_map(|record| {
            if let Record::Config(config) = record { Some(config) } else { None }
        });
        let added = configs
            .filter(|config| config.resource_type == ResourceKind::ClientMetrics.wire())
            .map(|config| &config.resource_name);
        let names: SortedSet<&String> =
            self.image.subscriptions().map(|(name, _)| name).chain(added).collect();
        if names.len() < SUBSCRIPTIONS_MAX {
            return Ok(());
        }
        let why = format!(
            "A cluster can have at most {SUBSCRIPTIONS_MAX} client metrics subscriptions. Delete \
             one first."
        );
        Err(ApiError::new(ErrorCode::POLICY_VIOLATION, why))
    }

    /// With ELR, all brokers must use the same minimum. See `features.rs`.
    fn check_min_isr(
        &self,
        resource: &Resource,
        before: &Properties,
        after: &Properties,
    ) -> Result<(), ApiError> {
        if !self.image.has_elr()
            || resource.kind != ResourceKind::Broker
            || before.get(MIN_ISR) == after.get(MIN_ISR)
        {
            return Ok(());
        }
        let message = if !resource.name.is_empty() {
            "Broker-level min.insync.replicas cannot be altered while ELR is enabled."
        } else if !after.contains_key(MIN_ISR) {
            "Cluster-level min.insync.replicas cannot be removed while ELR is enabled."
        } else {
            return Ok(());
        };
        Err(ApiError::new(ErrorCode::INVALID_CONFIG, message))
    }

    /// KIP-966: with a lower minimum, the high watermark advances again without the ELR members, so
    /// they stop being eligible. A higher minimum does not affect them, and leaderless partitions
    /// still need them to elect a leader. Which case applies is decided at replay, because another
    /// part of the same request may also change the minimum.
    fn clear_elr_record(&self, resource: &Resource, after: &Properties) -> Option<Record> {
        if !self.image.has_elr()
            || self.image.properties(resource).get(MIN_ISR) == after.get(MIN_ISR)
        {
            return None;
        }
        let topic_name = match resource.kind {
            ResourceKind::Topic => resource.name.clone(),
            ResourceKind::Broker if resource.name.is_empty() => String::new(),
            ResourceKind::Broker
            | ResourceKind::BrokerLogger
            | ResourceKind::ClientMetrics
            | ResourceKind::Group => return None,
        };
        Some(Record::ClearElr(ClearElrRecord { topic_name }))
    }

    /// An invalid stored config never blocks an unrelated change.
    fn validate_configs(
        &self,
        resource: &Resource,
        before: &Properties,
        after: &Properties,
    ) -> Result<(), ApiError> {
        match resource.kind {
            ResourceKind::Topic => self.validate_topic_configs(&resource.name, before, after),
            ResourceKind::Broker => self.validate_broker_configs(resource, after),
            ResourceKind::Group => {
                let affected = group::affected(before, after);
                group::validate(&affected, &self.config.consumer_groups)
                    .and_then(|()| ShareConfig::new(&self.config.fixed).validate(&affected))
                    .and_then(|()| StreamsConfig::new(&self.config.fixed).validate(&affected))
                    .map_err(|why| ApiError::new(ErrorCode::INVALID_CONFIG, why))
            }
            ResourceKind::ClientMetrics => {
                let affected = if Subscription::parse(before).is_ok() {
                    after
                } else {
                    &changed(before, after)
                };
                Subscription::parse(affected)
                    .map(drop)
                    .map_err(|(code, why)| ApiError::new(code, why))
            }
            ResourceKind::BrokerLogger => Ok(()),
        }
    }

    fn validate_topic_configs(
        &self,
        topic: &str,
        before: &Properties,
        after: &Properties,
    ) -> Result<(), ApiError> {
        if topic.is_empty() {
            return Err(invalid("Default topic resources are not allowed."));
        }
        name::validate(topic)
            .map_err(|why| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why))?;
        let layers = self.image.layers(self.config);
        let invalid_config = |why| ApiError::new(ErrorCode::INVALID_CONFIG, why);
        topic::validate_keys(&changed(before, after)).map_err(invalid_config)?;
        if topic::lags(before, layers) != topic::lags(after, layers) {
            topic::validate_lags(after, layers).map_err(invalid_config)?;
        }
        self.check_tiering(topic, self.image.remote_id(topic).map(|_| before), after)?;
        self.check_flush_interval(before, after).map_err(invalid_config)?;
        if self.image.topic(topic).is_none() {
            let message = format!("The topic '{topic}' does not exist.");
            return Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
        }
        self.check_internal_configs(topic, after)
    }

    /// Rejects a flush interval that the brokers would ignore because they never sync.
    pub(super) fn check_flush_interval(
        &self,
        before: &Properties,
        after: &Properties,
    ) -> Result<(), String> {
        // A time-based interval is allowed: it promises nothing about acknowledged records, and
        // tools set it.
        const FLUSHES: [&str; 2] =
            [topic_keys::FLUSH_MESSAGES.name, keys::LOG_FLUSH_INTERVAL_MESSAGES.name];
        let is_newly_set = |name: &&str| {
            after.get(*name).is_some_and(|value| {
                value.trim() != i64::MAX.to_string() && before.get(*name) != Some(value)
            })
        };
        match FLUSHES.iter().find(|name| is_newly_set(name)) {
            Some(name) if self.config.durability == Durability::PageCache => Err(format!(
                "{name} has no effect with log.durability=page-cache, which never syncs; brokers \
                 with log.durability=fsync sync every append"
            )),
            _ => Ok(()),
        }
    }

    fn validate_broker_configs(
        &self,
        resource: &Resource,
        after: &Properties,
    ) -> Result<(), ApiError> {
        let before = self.image.properties(resource);
        dynamic::validate_change(before, after, !resource.name.is_empty()).map_err(invalid)?;
        if after
            .iter()
            .any(|(name, value)| security::affects_access(name) && before.get(name) != Some(value))
        {
            self.check_security_support()?;
        }
        self.check_flush_interval(before, after).map_err(invalid)?;
        if before.get(RETENTION) != after.get(RETENTION) {
            topic::validate_retention(after.get(RETENTION).map(String::as_str)).map_err(invalid)?;
        }
        // The broker-wide defaults must also be consistent with each other.
        let current = self.image.layers(self.config);
        let with = |configs| {
            if resource.name.is_empty() {
                Layers { cluster: configs, ..current }
            } else {
                Layers { broker: configs, ..current }
            }
        };
        let layers = with(after);
        if [connections::MAX_PER_IP, connections::OVERRIDES, connections::CREATION_RATE]
            .iter()
            .any(|name| before.get(*name) != after.get(*name))
        {
            connections::validate(layers).map_err(invalid)?;
        }
        self.check_tiered_defaults(layers).map_err(invalid)?;
        let none = Properties::new();
        remote::validate_copy_lags(Some((&none, with(before))), &none, layers).map_err(invalid)?;
        if topic::lags(&none, with(before)) != topic::lags(&none, layers) {
            topic::validate_lags(&none, layers).map_err(invalid)?;
        }
        Ok(())
    }

    /// A node of an earlier release would forward a security config without validating it, and then
    /// ignore it.
    fn check_security_support(&self) -> Result<(), ApiError> {
        let brokers = self.image.brokers().iter().map(|(id, broker)| (id, &broker.features));
        let mut nodes = brokers.chain(
            self.image.controllers().iter().map(|(id, controller)| (id, &controller.features)),
        );
        match nodes
            .find(|(_, features)| !features.contains_key(SECURITY_CONFIGS.0) && !is_kafka(features))
        {
            Some((id, _)) => Err(invalid(format!(
                "Node {id} runs a version of klamm without dynamic security configs. Upgrade it \
                 first."
            ))),
            None => Ok(()),
        }
    }
}

/// The configs of a resource after the changes of an `IncrementalAlterConfigs` request.
pub fn altered(
    resource: &Resource,
    before: &Properties,
    changes: &[incremental::AlterableConfig],
) -> Result<Properties, ApiError> {
    let mut after = before.clone();
    for (name, op) in read_ops(changes)? {
        let value = match op {
            Op::Set(value) => Some(value),
            Op::Delete => None,
            Op::Append(items) => {
                Some(append(&current_list(resource, &name, before, "APPEND")?, &items))
            }
            Op::Subtract(items) => {
                Some(subtract(&current_list(resource, &name, before, "SUBTRACT")?, &items))
            }
        };
        match value {
            Some(value) => after.insert(name, value),
            None => after.remove(&name),
        };
    }
    Ok(after)
}

/// The configs of a resource after an `AlterConfigs` request.
pub fn replaced(configs: &[whole::AlterableConfig]) -> Result<Properties, ApiError> {
    check_unique_names(configs.iter().map(|c| c.name.as_str()))?;
    check_no_null_values(configs.iter().filter(|c| c.value.is_none()).map(|c| c.name.as_str()))?;
    Ok(configs.iter().filter_map(|c| Some((c.name.clone(), c.value.clone()?))).collect())
}

fn without_hidden(configs: &Properties) -> Properties {
    configs
        .iter()
        .filter(|(name, _)| !remote::is_hidden(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn collect_result(
    planned: Result<Vec<Record>, ApiError>,
    records: &mut Vec<Record>,
) -> (ErrorCode, Option<String>) {
    match planned {
        Ok(more) => {
            records.extend(more);
            (ErrorCode::NONE, None)
        }
        Err(error) => (error.code, error.message),
    }
}

/// For each resource, whether it occurs more than once.
fn repeated(named: &[(i8, &str)]) -> Vec<bool> {
    let mut counts: SortedMap<(i8, &str), usize> = SortedMap::new();
    for one in named {
        *counts.entry(*one).or_default() += 1;
    }
    named.iter().map(|one| counts[one] > 1).collect()
}

fn read_ops(configs: &[incremental::AlterableConfig]) -> Result<Ops, ApiError> {
    check_unique_names(configs.iter().map(|c| c.name.as_str()))?;
    check_no_null_values(
        configs
            .iter()
            .filter(|c| c.config_operation != 1 && c.value.is_none())
            .map(|c| c.name.as_str()),
    )?;
    let mut ops = Ops::new();
    for config in configs {
        let value = config.value.clone().unwrap_or_default();
        let op = match config.config_operation {
            0 => Op::Set(value),
            1 => Op::Delete,
            2 => Op::Append(value),
            3 => Op::Subtract(value),
            other => return Err(invalid(format!("Unknown operations type {other}"))),
        };
        ops.insert(config.name.clone(), op);
    }
    Ok(ops)
}

fn check_unique_names<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), ApiError> {
    let mut seen = SortedSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(invalid("Error due to duplicate config keys"));
        }
    }
    Ok(())
}

fn check_no_null_values<'a>(null: impl Iterator<Item = &'a str>) -> Result<(), ApiError> {
    let null: Vec<&str> = null.collect();
    if null.is_empty() {
        Ok(())
    } else {
        Err(invalid(format!("Null value not supported for : {}", null.join(", "))))
    }
}

/// The current items of a list config: its value if set, or else its default.
fn current_list(
    resource: &Resource,
    name: &str,
    before: &Properties,
    op: &str,
) -> Result<Vec<String>, ApiError> {
    let (key, message): (Option<&Key>, String) = match resource.kind {
        ResourceKind::Broker => {
            let known = known::key(name)
                .or((name == keys::METRIC_REPORTERS.name).then_some(keys::METRIC_REPORTERS.key));
            let message = match known {
                Some(_) => format!(
                    "Config value {} is not allowed for config key: {name}",
                    op.to_lowercase()
                ),
                None => format!("Unknown config name: {name}"),
            };
            (known, message)
        }
        ResourceKind::Topic
        | ResourceKind::BrokerLogger
        | ResourceKind::ClientMetrics
        | ResourceKind::Group => {
            let key = if resource.kind == ResourceKind::Group { group::key } else { topic::key };
            (key(name), format!("Can't {op} to key {name} because its type is not LIST."))
        }
    };
    let Some(key) = key.filter(|key| key.kind == Kind::List) else {
        return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    };
    let text = before.get(name).map_or(key.default.unwrap_or_default(), String::as_str);
    Ok(text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

fn append(current: &[String], items: &str) -> String {
    let mut seen: SortedSet<&str> = current.iter().map(String::as_str).collect();
    let added = items.split(',').filter(|item| seen.insert(item));
    current.iter().map(String::as_str).chain(added).collect::<Vec<_>>().join(",")
}

fn subtract(current: &[String], items: &str) -> String {
    let removed: SortedSet<&str> = items.split(',').collect();
    current
        .iter()
        .filter(|item| !removed.contains(item.as_str()))
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(",")
}

fn difference(resource: &Resource, before: &Properties, after: &Properties) -> Vec<Record> {
    let names: SortedSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
    let record = |name: &String| {
        Record::Config(ConfigRecord {
            resource_type: resource.kind.wire(),
            resource_name: resource.name.clone(),
            name: name.clone(),
            value: after.get(name).cloned(),
        })
    };
    changed.map(record).collect()
}
