//! Topics, configs, ACLs and quotas.

use super::rule::{Call, Rule, Verdict, require};
use super::{Model, Partition, Topic};
use klamm_core::wire::api::create_topics::{CreateTopicsRequest, CreateTopicsResponse};
use klamm_core::wire::api::metadata::{MetadataRequest, MetadataResponse};

#[derive(Clone, Debug, Default)]
pub(crate) struct Admin {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Topic = 2,
    Group = 3,
    TransactionalId = 5,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read = 3,
    Write = 4,
    Delete = 6,
    Describe = 8,
}

impl Model {
    /// Whether the ACLs allow this client the operation.
    pub(crate) fn allows(&self, _operation: Operation, _resource: Resource, _name: &str) -> bool {
        true
    }

    /// The bit field of the operations that this client may perform on a resource.
    pub(crate) fn authorized_operations(&self, _resource: Resource, _name: &str) -> i32 {
        0b1101_0100_1000
    }
}

impl Rule for CreateTopicsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &CreateTopicsResponse) -> Verdict<CreateTopicsResponse> {
        require!(actual.topics.iter().all(|it| it.error_code.is_none()), "a topic was not created");
        for topic in &self.topics {
            let configs = topic.configs.iter().filter_map(|it| Some((it.name.clone(), it.value.clone()?))).collect();
            let partitions = vec![Partition::default(); topic.num_partitions as usize];
            model.topics.insert(topic.name.clone(), Topic { configs, partitions, ..Topic::default() });
        }
        Ok(actual.clone())
    }
}

impl Rule for MetadataRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &MetadataResponse) -> Verdict<MetadataResponse> {
        for shown in &actual.topics {
            let Some(topic) = shown.name.as_ref().and_then(|name| model.topics.get_mut(name)) else { continue };
            topic.id = shown.topic_id;
            for it in &shown.partitions {
                let Some(partition) = topic.partitions.get_mut(it.partition_index.0 as usize) else { continue };
                (partition.leader, partition.leader_epoch) = (it.leader_id, it.leader_epoch);
                (partition.replicas, partition.isr) = (it.replica_nodes.clone(), it.isr_nodes.clone());
            }
        }
        Ok(actual.clone())
    }
}
