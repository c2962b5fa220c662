//! Metadata and DescribeTopicPartitions.

use super::acls::CLUSTER_OPERATIONS;
use super::placement::{observe, subset};
use super::{Checked, Resource, brokers, check_topic_name, code, topics};
use crate::model::Model;
use crate::model::rule::{Call, Expected, Rule, Verdict, entry, order_like, require};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::wire::api::describe_topic_partitions::*;
use klamm_protocol::wire::api::metadata::*;
use std::collections::BTreeSet;

fn partition_count(model: &Model, name: &str) -> Checked<i32> {
    check_topic_name(name)?;
    Ok(model.topics.get(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.partitions.len() as i32)
}

/// The id of an existing topic, which is `shown` if it was not known before.
fn observe_id(model: &mut Model, name: &str, shown: Uuid) -> Verdict<Uuid> {
    if model.topics[name].id == Uuid::ZERO {
        model.topics.get_mut(name).expect("the topic exists").id = topics::new_id(model, shown)?;
    }
    Ok(model.topics[name].id)
}

fn refused(error_code: ErrorCode, name: Option<String>, topic_id: Uuid) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code, name, topic_id, ..Default::default() }
}

impl Rule for MetadataRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let requested = self.topics.as_deref().unwrap_or_default();
        let ids: BTreeSet<_> =
            requested.iter().map(|it| it.topic_id).filter(|id| *id != Uuid::ZERO).collect();
        if call.version < 12 && (!ids.is_empty() || requested.iter().any(|it| it.name.is_none())) {
            let refuse = |it: MetadataRequestTopic| {
                refused(ErrorCode::INVALID_REQUEST, Some(it.name.unwrap_or_default()), it.topic_id)
            };
            return Ok(MetadataResponse {
                topics: requested.iter().cloned().map(refuse).collect(),
                ..Default::default()
            });
        }
        let (mut names, mut topics) = (BTreeSet::new(), Vec::new());
        if self.topics.is_none() || (call.version == 0 && requested.is_empty()) {
            names.extend(model.topics.keys().filter(|name| model.may_describe(name)).cloned());
            topics.extend(
                actual
                    .topics
                    .iter()
                    .filter(|it| it.name.as_ref().is_some_and(|name| !model.owns(name)))
                    .cloned(),
            );
        } else if ids.is_empty() {
            // A request with any id has all its names ignored.
            names.extend(requested.iter().filter_map(|it| it.name.clone()));
        }
        for id in ids {
            match model.topic_name(id) {
                Some(name) if model.may_describe(name) => _ = names.insert(name.clone()),
                Some(_) => topics.push(refused(ErrorCode::TOPIC_AUTHORIZATION_FAILED, None, id)),
                None => topics.push(refused(ErrorCode::UNKNOWN_TOPIC_ID, None, id)),
            }
        }
        for name in &names {
            topics.push(describe(
                self,
                model,
                call,
                name,
                &entry(&actual.topics, |it| it.name.as_ref() == Some(name)),
            )?);
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone().ok_or(it.topic_id));
        let brokers = brokers::listed(
            model,
            call,
            &actual.brokers.iter().map(|it| it.node_id).collect::<Vec<_>>(),
        );
        Ok(MetadataResponse {
            cluster_id: model.cluster.id.clone(),
            controller_id: brokers::controller(call, &brokers, actual.controller_id),
            brokers,
            topics,
            cluster_authorized_operations: if self.include_cluster_authorized_operations {
                CLUSTER_OPERATIONS
            } else {
                i32::MIN
            },
            ..Default::default()
        })
    }

    fn assume(&self, model: &mut Model, _: &Call) {
        let requested =
            self.topics.as_deref().filter(|all| all.iter().all(|it| it.topic_id == Uuid::ZERO));
        for name in requested.unwrap_or_default().iter().flat_map(|it| &it.name) {
            create_if_missing(self, model, name);
        }
    }
}

fn create_if_missing(request: &MetadataRequest, model: &mut Model, name: &str) {
    let is_enabled = model.cluster.setting("auto.create.topics.enable") == Some("true");
    if is_enabled && request.allow_auto_topic_creation && model.may_describe(name) {
        topics::auto_create(model, name);
    }
}

fn describe(
    request: &MetadataRequest,
    model: &mut Model,
    call: &Call,
    name: &str,
    shown: &MetadataResponseTopic,
) -> Verdict<MetadataResponseTopic> {
    if !model.may_describe(name) {
        return Ok(refused(ErrorCode::TOPIC_AUTHORIZATION_FAILED, Some(name.into()), Uuid::ZERO));
    }
    let count = partition_count(model, name);
    let mut topic = MetadataResponseTopic {
        error_code: code(&count),
        name: Some(name.into()),
        ..Default::default()
    };
    if request.include_topic_authorized_operations {
        topic.topic_authorized_operations = model.authorized_operations(Resource::Topic, name);
    }
    let Ok(count) = count else {
        create_if_missing(request, model, name);
        return Ok(topic);
    };
    require!(
        shown.error_code.is_none(),
        "Metadata reports {} for the existing topic {name}",
        shown.error_code
    );
    if call.version >= 10 {
        topic.topic_id = observe_id(model, name, shown.topic_id)?;
    }
    for index in (0..count).map(PartitionIndex) {
        topic.partitions.push(observe(
            model,
            call,
            &(name.into(), index),
            &entry(&shown.partitions, |it| it.partition_index == index),
        )?);
    }
    order_like(&mut topic.partitions, &shown.partitions, |it| it.partition_index);
    Ok(topic)
}

/// The request must name its topics: the pages of a full listing depend on topics that the model
/// does not know.
impl Rule for DescribeTopicPartitionsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let empty = |error_code, name: &String| DescribeTopicPartitionsResponseTopic {
            error_code,
            name: Some(name.clone()),
            ..Default::default()
        };
        let mut expected = DescribeTopicPartitionsResponse::default();
        let cursor = self.cursor.clone().unwrap_or_default();
        let names: BTreeSet<_> = self
            .topics
            .iter()
            .map(|it| it.name.clone())
            .filter(|name| *name >= cursor.topic_name)
            .collect();
        if self.cursor.is_some()
            && (!names.contains(&cursor.topic_name) || cursor.partition_index.0 < 0)
        {
            expected
                .topics
                .extend(self.topics.iter().map(|it| empty(ErrorCode::INVALID_REQUEST, &it.name)));
            return Ok(expected);
        }
        let (allowed, denied): (Vec<_>, Vec<_>) =
            names.iter().partition(|name| model.may_describe(name));
        let mut room = self
            .response_partition_limit
            .min(model.cluster.number("max.request.partition.size.limit", 2000) as i32)
            .max(1);
        for name in allowed {
            let resume_at =
                |index| Cursor { topic_name: name.clone(), partition_index: PartitionIndex(index) };
            if room == 0 {
                expected.next_cursor.get_or_insert(resume_at(0));
                break;
            }
            let count = partition_count(model, name);
            let shown = entry(&actual.topics, |it| it.name.as_ref() == Some(name));
            let mut topic = empty(code(&count), name);
            topic.topic_authorized_operations = model.authorized_operations(Resource::Topic, name);
            if let Ok(count) = count {
                topic.topic_id = observe_id(model, name, shown.topic_id)?;
                let start = if *name == cursor.topic_name { cursor.partition_index.0 } else { 0 };
                let end = count.min(start.saturating_add(room));
                for index in (start..end).map(PartitionIndex) {
                    let shown = entry(&shown.partitions, |it| it.partition_index == index);
                    topic.partitions.push(describe_partition(model, call, name, index, shown)?);
                    room -= 1;
                }
                expected.next_cursor = (end < count).then(|| resume_at(end));
            }
            expected.topics.push(topic);
        }
        let mut denied: Vec<_> = denied
            .into_iter()
            .map(|name| empty(ErrorCode::TOPIC_AUTHORIZATION_FAILED, name))
            .collect();
        order_like(&mut denied, &actual.topics, |it| it.name.clone());
        expected.topics.append(&mut denied);
        Ok(expected)
    }

    fn assume(&self, _: &mut Model, _: &Call) {}
}

type Described = DescribeTopicPartitionsResponsePartition;

fn describe_partition(
    model: &mut Model,
    call: &Call,
    topic: &str,
    index: PartitionIndex,
    shown: Described,
) -> Verdict<Described> {
    let Described { leader_id, leader_epoch, replica_nodes, isr_nodes, offline_replicas, .. } =
        shown;
    let common = MetadataResponsePartition {
        leader_id,
        leader_epoch,
        replica_nodes,
        isr_nodes,
        offline_replicas,
        ..Default::default()
    };
    let it = observe(model, call, &(topic.into(), index), &common)?;
    let out_of_sync: Vec<_> =
        it.replica_nodes.iter().copied().filter(|id| !it.isr_nodes.contains(id)).collect();
    let eligible =
        |shown: Option<Vec<BrokerId>>| Some(subset(&out_of_sync, &shown.unwrap_or_default()));
    Ok(Described {
        error_code: ErrorCode::NONE,
        partition_index: index,
        leader_id: it.leader_id,
        leader_epoch: it.leader_epoch,
        replica_nodes: it.replica_nodes,
        isr_nodes: it.isr_nodes,
        eligible_leader_replicas: eligible(shown.eligible_leader_replicas),
        last_known_elr: eligible(shown.last_known_elr),
        offline_replicas: it.offline_replicas,
    })
}
