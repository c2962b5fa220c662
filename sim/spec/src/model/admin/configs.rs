//! Describing, altering and listing configs. Only the configs of topics are altered.

use super::topic_config::{Kind, Overrides, add_default_min_isr, canonical, is_list, validate};
use super::{Checked, Operation, check_topic_name, code, distinct, nth};
use crate::model::Model;
use crate::model::cluster::MIN_ISR;
use crate::model::differences::Difference;
use crate::model::rule::{Call, Expected, Rule, check, entry, message, order_like};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_configs::{
    self as legacy, AlterConfigsRequest, AlterConfigsResponse,
};
use klamm_protocol::wire::api::describe_configs::*;
use klamm_protocol::wire::api::incremental_alter_configs::*;
use klamm_protocol::wire::api::list_config_resources::*;

pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP: i8 = 32;
pub(crate) const RESOURCE_TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
pub(crate) const APPEND: i8 = 2;
pub(crate) const SUBTRACT: i8 = 3;

/// The `config_source` of a config that is set on the topic.
pub(crate) const TOPIC_SOURCE: i8 = 1;
/// The `config_source` of a config that is set nowhere.
pub(crate) const DEFAULT_SOURCE: i8 = 5;

impl Rule for DescribeConfigsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        // One unknown type fails the whole request.
        let types = check(
            self.resources.iter().all(|it| RESOURCE_TYPES.contains(&it.resource_type)),
            ErrorCode::INVALID_REQUEST,
        );
        let key = |it: &DescribeConfigsResult| (it.resource_type, it.resource_name.clone());
        let mut results = Vec::new();
        for DescribeConfigsResource { resource_type, resource_name, configuration_keys } in
            self.resources.clone()
        {
            let is_same = |it: &&DescribeConfigsResult| {
                it.resource_type == resource_type && it.resource_name == resource_name
            };
            let earlier = results.iter().filter(is_same).count();
            let shown =
                actual.results.iter().filter(is_same).nth(earlier).cloned().unwrap_or_default();
            let access = if resource_type == TOPIC {
                model.check_topic_acl(Operation::DescribeConfigs, &resource_name)
            } else {
                Ok(())
            };
            let once = check(
                earlier == 0 || !model.differs(Difference::ConfigsDescribedOnce),
                ErrorCode::INVALID_REQUEST,
            );
            let described = types
                .and(access)
                .and(once)
                .and_then(|()| describe(model, call, resource_type, &resource_name));
            let error_code = code(&described);
            let mut configs = described.unwrap_or_default();
            configs.retain(|it| {
                configuration_keys
                    .as_ref()
                    .is_none_or(|keys| keys.is_empty() || keys.contains(&it.name))
            });
            order_like(&mut configs, &shown.configs, |it| it.name.clone());
            for (position, config) in configs.iter_mut().enumerate() {
                config.synonyms.retain(|_| self.include_synonyms);
                config.documentation = nth(&shown.configs, position)
                    .documentation
                    .filter(|_| self.include_documentation);
            }
            let error_message = message(error_code, &shown.error_message);
            results.push(DescribeConfigsResult {
                error_code,
                error_message,
                resource_type,
                resource_name,
                configs,
            });
        }
        order_like(&mut results, &actual.results, key);
        Ok(DescribeConfigsResponse { results, ..Default::default() })
    }
}

fn describe(
    model: &Model,
    call: &Call,
    resource_type: i8,
    name: &str,
) -> Checked<Vec<DescribeConfigsResourceResult>> {
    if resource_type == BROKER {
        check(name == call.broker.to_string(), ErrorCode::INVALID_REQUEST)?;
        return Ok(model.cluster.broker_configs.values().cloned().collect());
    }
    check_topic_name(name)?;
    let topic = model.topics.get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let mut configs: Vec<_> = model.cluster.topic_defaults.values().cloned().collect();
    for config in &mut configs {
        if let Some(kind) = Kind::of(&config.name) {
            (config.config_type, config.read_only, config.is_sensitive) =
                (kind.wire_type(), false, false);
        }
        if let Some(value) = topic.configs.get(&config.name) {
            (config.value, config.config_source) = (canonical(&config.name, value), TOPIC_SOURCE);
            let own = DescribeConfigsSynonym {
                name: config.name.clone(),
                value: config.value.clone(),
                source: TOPIC_SOURCE,
            };
            config.synonyms.insert(0, own);
        }
    }
    Ok(configs)
}

/// What the changes of a request are applied to.
#[derive(Clone, Copy, PartialEq)]
enum Base {
    Current,
    Empty,
}

/// The configs that one resource of a request results in.
fn altered(model: &Model, resource: &AlterConfigsResource, base: Base) -> Checked<Overrides> {
    let (name, changes) = (&resource.resource_name, &resource.configs);
    let is_well_formed = distinct(changes, |it| &it.name).len() == changes.len()
        && changes.iter().all(|it| it.value.is_some() || it.config_operation == DELETE);
    check(is_well_formed && resource.resource_type == TOPIC, ErrorCode::INVALID_REQUEST)?;
    model.check_topic_acl(Operation::AlterConfigs, name)?;
    let mut configs = model
        .topics
        .get(name)
        .filter(|_| base == Base::Current)
        .map(|it| it.configs.clone())
        .unwrap_or_default();
    for AlterableConfig { name: key, config_operation, value } in changes.clone() {
        let (old, value) = (configs.remove(&key), value.unwrap_or_default());
        let new = match config_operation {
            DELETE => continue,
            SET => value,
            _ => edit_list(&key, old.as_deref(), config_operation, &value)?,
        };
        configs.insert(key, new);
    }
    check_topic_name(name)?;
    let mut configs = validate(model, configs)?;
    let topic = model.topics.get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if base == Base::Empty && topic.configs.contains_key(MIN_ISR) {
        add_default_min_isr(model, &mut configs, model.replication_factor(name));
    }
    Ok(configs)
}

fn edit_list(key: &str, old: Option<&str>, operation: i8, operand: &str) -> Checked<String> {
    check(is_list(key), ErrorCode::INVALID_CONFIG)?;
    // An unset list starts from the built-in default, whatever the broker's config is.
    let old = old.unwrap_or(if key == "cleanup.policy" { "delete" } else { "" });
    let mut items: Vec<_> = old.split(',').filter(|it| !it.is_empty()).collect();
    for item in operand.split(',') {
        match (operation, items.iter().position(|it| *it == item)) {
            (APPEND, None) => items.push(item),
            (SUBTRACT, Some(position)) => _ = items.remove(position),
            _ => {}
        }
    }
    Ok(items.join(","))
}

/// Applies a request, and returns the error code of each resource.
fn alter(
    model: &mut Model,
    request: &IncrementalAlterConfigsRequest,
    base: Base,
) -> Vec<ErrorCode> {
    let apply = |resource: &AlterConfigsResource| {
        let same = request.resources.iter().filter(|it| {
            it.resource_type == resource.resource_type && it.resource_name == resource.resource_name
        });
        check(same.count() == 1, ErrorCode::INVALID_REQUEST)?;
        let configs = altered(model, resource, base)?;
        if !request.validate_only {
            model
                .topics
                .get_mut(&resource.resource_name)
                .expect("an unknown topic is refused")
                .configs = configs;
        }
        Ok(())
    };
    request.resources.iter().map(apply).map(|it| code(&it)).collect()
}

impl Rule for IncrementalAlterConfigsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut responses = Vec::new();
        for (it, error_code) in self.resources.iter().zip(alter(model, self, Base::Current)) {
            let resource_type = it.resource_type;
            let resource_name = it.resource_name.clone();
            let shown = entry(&actual.responses, |it| {
                it.resource_type == resource_type && it.resource_name == resource_name
            });
            let error_message = message(error_code, &shown.error_message);
            responses.push(AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
        }
        order_like(&mut responses, &actual.responses, |it| {
            (it.resource_type, it.resource_name.clone())
        });
        Ok(IncrementalAlterConfigsResponse { responses, ..Default::default() })
    }
}

impl Rule for AlterConfigsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let set = |legacy::AlterableConfig { name, value }| AlterableConfig {
            name,
            config_operation: SET,
            value,
        };
        let convert = |legacy::AlterConfigsResource { resource_type, resource_name, configs }| {
            AlterConfigsResource {
                resource_type,
                resource_name,
                configs: configs.into_iter().map(set).collect(),
            }
        };
        let resources = self.resources.iter().cloned().map(convert).collect();
        let errors = alter(
            model,
            &IncrementalAlterConfigsRequest { resources, validate_only: self.validate_only },
            Base::Empty,
        );
        let mut responses = Vec::new();
        for (it, error_code) in self.resources.iter().zip(errors) {
            let resource_type = it.resource_type;
            let resource_name = it.resource_name.clone();
            let shown = entry(&actual.responses, |it| {
                it.resource_type == resource_type && it.resource_name == resource_name
            });
            let error_message = message(error_code, &shown.error_message);
            responses.push(legacy::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
        }
        order_like(&mut responses, &actual.responses, |it| {
            (it.resource_type, it.resource_name.clone())
        });
        Ok(AlterConfigsResponse { responses, ..Default::default() })
    }
}

impl Rule for ListConfigResourcesRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if !self.resource_types.iter().all(|it| RESOURCE_TYPES.contains(it)) {
            return Ok(ListConfigResourcesResponse {
                error_code: ErrorCode::UNSUPPORTED_VERSION,
                ..Default::default()
            });
        }
        let is_foreign = |it: &&ConfigResource| match it.resource_type {
            TOPIC => !model.owns(&it.resource_name),
            other => other == GROUP || other == CLIENT_METRICS,
        };
        let mut resources: Vec<_> =
            actual.config_resources.iter().filter(is_foreign).cloned().collect();
        resources.extend(
            model
                .topics
                .keys()
                .map(|name| ConfigResource { resource_name: name.clone(), resource_type: TOPIC }),
        );
        for id in model.cluster.brokers.keys() {
            resources.extend([BROKER, BROKER_LOGGER].map(|resource_type| ConfigResource {
                resource_name: id.to_string(),
                resource_type,
            }));
        }
        let wanted = if call.version == 0 { &[CLIENT_METRICS][..] } else { &self.resource_types };
        resources.retain(|it| wanted.is_empty() || wanted.contains(&it.resource_type));
        order_like(&mut resources, &actual.config_resources, Clone::clone);
        Ok(ListConfigResourcesResponse { config_resources: resources, ..Default::default() })
    }
}
