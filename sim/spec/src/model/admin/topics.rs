//! Creating, growing and deleting topics.

use super::configs::{DEFAULT_SOURCE, TOPIC_SOURCE};
use super::placement::{Change, check_replicas};
use super::topic_config::{Overrides, add_default_min_isr, validate};
use super::{Checked, Operation, Resource, check_topic_name, code, distinct};
use crate::model::rule::{
    Call, Expected, Rule, Verdict, check, entry, message, order_like, require,
};
use crate::model::{Model, Partition, Topic};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::api::create_partitions::*;
use klamm_protocol::wire::api::create_topics::*;
use klamm_protocol::wire::api::delete_topics::*;

impl Rule for CreateTopicsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        for (topic, is_unique) in distinct(&self.topics, |it| &it.name) {
            let shown = entry(&actual.topics, |it| it.name == topic.name);
            let planned =
                check(is_unique, ErrorCode::INVALID_REQUEST).and_then(|()| plan(model, topic));
            let (name, error_code) = (topic.name.clone(), code(&planned));
            let error_message = message(error_code, &shown.error_message);
            let mut result =
                CreatableTopicResult { name, error_code, error_message, ..Default::default() };
            if let Ok((configs, partitions)) = planned {
                if call.version >= 7 && shown.name == topic.name && shown.error_code.is_none() {
                    result.topic_id = new_id(model, shown.topic_id)?;
                }
                if model.allows(Operation::DescribeConfigs, Resource::Topic, &topic.name) {
                    (result.num_partitions, result.replication_factor) =
                        (partitions.len() as i32, partitions[0].factor() as i16);
                    result.configs = Some(created_configs(
                        model,
                        topic,
                        &configs,
                        &shown.configs.unwrap_or_default(),
                    ));
                } else {
                    result.topic_config_error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
                }
                if !self.validate_only {
                    model.topics.insert(
                        topic.name.clone(),
                        Topic { id: result.topic_id, configs, ..Topic::default() },
                    );
                    add_partitions(model, &topic.name, partitions);
                }
            }
            topics.push(result);
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone());
        Ok(CreateTopicsResponse { topics, ..Default::default() })
    }
}

/// Creates a topic with the broker's defaults, as Metadata does.
pub(super) fn auto_create(model: &mut Model, name: &str) {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        ..Default::default()
    };
    if let Ok((configs, partitions)) = plan(model, &topic) {
        add_partitions(model, name, partitions);
        model.topics.get_mut(name).expect("it has partitions").configs = configs;
    }
}

/// Accepts the id that the controller has chosen for a topic.
pub(super) fn new_id(model: &Model, id: Uuid) -> Verdict<Uuid> {
    let is_new =
        id != Uuid::ZERO && model.topic_name(id).is_none() && !model.admin.deleted.contains(&id);
    require!(is_new, "the id {id} of a new topic is zero or was used before");
    Ok(id)
}

/// The configs and the partitions of a new topic.
fn plan(model: &Model, topic: &CreatableTopic) -> Checked<(Overrides, Vec<Change>)> {
    let (mut configs, partitions) = plan_as_requested(model, topic)?;
    add_default_min_isr(model, &mut configs, partitions[0].factor());
    Ok((configs, partitions))
}

fn default_factor(model: &Model) -> i64 {
    const KEY: &str = "default.replication.factor";
    let is_unset =
        model.cluster.broker_configs.get(KEY).is_some_and(|it| it.config_source == DEFAULT_SOURCE);
    if is_unset && model.is_klamm() {
        model.cluster.brokers.len().min(3) as i64
    } else {
        model.cluster.number(KEY, 1)
    }
}

fn plan_as_requested(model: &Model, topic: &CreatableTopic) -> Checked<(Overrides, Vec<Change>)> {
    check(!model.topics.contains_key(&topic.name), ErrorCode::TOPIC_ALREADY_EXISTS)?;
    check_topic_name(&topic.name)?;
    let collides =
        model.topics.keys().any(|it| it.replace('.', "_") == topic.name.replace('.', "_"));
    check(!collides, ErrorCode::INVALID_TOPIC_EXCEPTION)?;
    let configs: Option<Overrides> =
        topic.configs.iter().map(|it| Some((it.name.clone(), it.value.clone()?))).collect();
    let configs = validate(model, configs.ok_or(ErrorCode::INVALID_CONFIG)?)?;

    if topic.assignments.is_empty() {
        let factor = if topic.replication_factor == -1 {
            default_factor(model)
        } else {
            topic.replication_factor.into()
        };
        let count = if topic.num_partitions == -1 {
            model.cluster.number("num.partitions", 1)
        } else {
            topic.num_partitions.into()
        };
        check(factor > 0, ErrorCode::INVALID_REPLICATION_FACTOR)?;
        check(count > 0, ErrorCode::INVALID_PARTITIONS)?;
        check(
            factor as usize <= model.cluster.brokers.len(),
            ErrorCode::INVALID_REPLICATION_FACTOR,
        )?;
        return Ok((configs, vec![Change::Placed { factor: factor as usize }; count as usize]));
    }
    check(
        topic.num_partitions == -1 && topic.replication_factor == -1,
        ErrorCode::INVALID_REQUEST,
    )?;
    let assign = |index| {
        let replicas =
            entry(&topic.assignments, |it| it.partition_index.0 == index as i32).broker_ids;
        check_replicas(model, &replicas, topic.assignments[0].broker_ids.len())
            .map(|()| Change::Assigned(replicas))
    };
    Ok((configs, (0..topic.assignments.len()).map(assign).collect::<Checked<_>>()?))
}

/// The controller echoes the request's values, and takes the others from its own configuration.
fn created_configs(
    model: &Model,
    topic: &CreatableTopic,
    planned: &Overrides,
    actual: &[CreatableTopicConfigs],
) -> Vec<CreatableTopicConfigs> {
    let knows_controller =
        model.cluster.setting("process.roles").is_some_and(|it| it.contains("controller"));
    let mut configs = Vec::new();
    for (name, default) in &model.cluster.topic_defaults {
        let shown = entry(actual, |it| it.name == *name);
        let (value, config_source) = match topic.configs.iter().rfind(|it| it.name == *name) {
            Some(own) => (own.value.clone(), TOPIC_SOURCE),
            None if planned.contains_key(name) => (planned.get(name).cloned(), TOPIC_SOURCE),
            None if knows_controller => {
                (default.value.clone(), default.config_source.min(fallback_source(model, name)))
            }
            None => (shown.value, shown.config_source.clamp(2, 5)),
        };
        configs.push(CreatableTopicConfigs {
            name: name.clone(),
            value,
            config_source,
            read_only: false,
            is_sensitive: false,
        });
    }
    configs
}

/// The source of the broker configs that a topic config falls back to. CreateTopics counts them,
/// but Kafka's DescribeConfigs does not.
fn fallback_source(model: &Model, key: &str) -> i8 {
    let fallbacks: &[&str] = match key {
        "retention.ms" => &["log.retention.minutes", "log.retention.hours"],
        "segment.ms" => &["log.roll.hours"],
        "segment.jitter.ms" => &["log.roll.jitter.hours"],
        "flush.ms" => &["log.flush.scheduler.interval.ms"],
        _ => &[],
    };
    fallbacks
        .iter()
        .filter_map(|it| model.cluster.broker_configs.get(*it))
        .map(|it| it.config_source)
        .min()
        .unwrap_or(DEFAULT_SOURCE)
}

fn add_partitions(model: &mut Model, name: &str, added: Vec<Change>) {
    let partitions = &mut model.topics.entry(name.into()).or_default().partitions;
    for change in added {
        model.admin.pending.insert((name.into(), PartitionIndex(partitions.len() as i32)), change);
        partitions.push(Partition::default());
    }
}

impl Rule for CreatePartitionsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut results = Vec::new();
        for (topic, is_unique) in distinct(&self.topics, |it| &it.name) {
            let planned = check(is_unique, ErrorCode::INVALID_REQUEST)
                .and_then(|()| plan_growth(model, topic));
            let error_code = code(&planned);
            if let (Ok(partitions), false) = (planned, self.validate_only) {
                add_partitions(model, &topic.name, partitions);
            }
            let error_message = message(
                error_code,
                &entry(&actual.results, |it| it.name == topic.name).error_message,
            );
            results.push(CreatePartitionsTopicResult {
                name: topic.name.clone(),
                error_code,
                error_message,
            });
        }
        order_like(&mut results, &actual.results, |it| it.name.clone());
        Ok(CreatePartitionsResponse { results, ..Default::default() })
    }
}

fn plan_growth(model: &Model, topic: &CreatePartitionsTopic) -> Checked<Vec<Change>> {
    model.check_topic_acl(Operation::Alter, &topic.name)?;
    let count = model
        .topics
        .get(&topic.name)
        .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?
        .partitions
        .len();
    check(topic.count > count as i32, ErrorCode::INVALID_PARTITIONS)?;
    let added = topic.count as usize - count;
    let factor = model.replication_factor(&topic.name);
    let Some(assignments) = &topic.assignments else {
        return Ok(vec![Change::Placed { factor }; added]);
    };
    check(assignments.len() == added, ErrorCode::INVALID_REPLICA_ASSIGNMENT)?;
    assignments
        .iter()
        .map(|it| {
            check_replicas(model, &it.broker_ids, factor)
                .map(|()| Change::Assigned(it.broker_ids.clone()))
        })
        .collect()
}

impl Rule for DeleteTopicsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let by_name =
            |name: &String| DeleteTopicState { name: Some(name.clone()), topic_id: Uuid::ZERO };
        let by_id = |topic_id| DeleteTopicState { name: None, topic_id };
        let result = |name, topic_id, error_code| DeletableTopicResult {
            name,
            topic_id,
            error_code,
            error_message: None,
        };
        let entries = self.topic_names.iter().map(by_name).chain(self.topics.clone());
        let (valid, invalid): (Vec<_>, Vec<_>) =
            entries.partition(|it| it.name.is_some() == (it.topic_id == Uuid::ZERO));
        let mut responses: Vec<_> = invalid
            .into_iter()
            .map(|it| result(it.name, it.topic_id, ErrorCode::INVALID_REQUEST))
            .collect();
        let entries = distinct(&valid, |it| it);
        for &(entry, is_unique) in &entries {
            let refuse = |error| result(entry.name.clone(), entry.topic_id, error);
            let found = entry
                .name
                .as_ref()
                .or(model.topic_name(entry.topic_id))
                .and_then(|name| model.topics.get_key_value(name));
            responses.push(match (found, &entry.name) {
                _ if !is_unique => refuse(ErrorCode::INVALID_REQUEST),
                (None, Some(_)) => refuse(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                (None, None) => refuse(ErrorCode::UNKNOWN_TOPIC_ID),
                // A topic that is listed by both its name and its id gets one error.
                (Some((name, _)), None) if entries.contains(&(&by_name(name), true)) => continue,
                (Some((_, topic)), Some(_)) if valid.contains(&by_id(topic.id)) => {
                    result(entry.name.clone(), topic.id, ErrorCode::INVALID_REQUEST)
                }
                (Some((name, topic)), _) => result(Some(name.clone()), topic.id, ErrorCode::NONE),
            });
        }
        let has_ids = !self.topics.is_empty();
        order_like(&mut responses, &actual.responses, |it| {
            (it.name.clone(), has_ids.then_some(it.topic_id), it.error_code)
        });
        for (position, response) in responses.iter_mut().enumerate() {
            response.error_message = message(
                response.error_code,
                &super::nth(&actual.responses, position).error_message,
            );
            if let (Some(name), ErrorCode::NONE) = (&response.name, response.error_code) {
                model.topics.remove(name);
                model.admin.deleted.insert(response.topic_id);
                model.admin.pending.retain(|(topic, _), _| topic != name);
                model.admin.replica_dirs.retain(|(topic, _), _| topic != name);
                model.delete_topic_offsets(name);
            }
        }
        Ok(DeleteTopicsResponse { responses, ..Default::default() })
    }
}
