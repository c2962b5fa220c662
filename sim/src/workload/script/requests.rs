//! Builds the requests that several clients send, and reads their responses.

use super::Outcome;
use bytes::Bytes;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchResponse, FetchTopic, PartitionData};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceResponse, ProduceResponse};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::wire::records::marker::Marker;

/// The resource types in requests about configs. A broker without a name stands for all brokers.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
pub(crate) const GROUP: i8 = 32;
/// The ListOffsets timestamps for the end offset and the log start offset.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// Groups consecutive items of the same topic.
pub(crate) fn by_topic<T>(
    items: impl IntoIterator<Item = (String, T)>,
) -> impl Iterator<Item = (String, Vec<T>)> {
    let mut topics: Vec<(String, Vec<T>)> = Vec::new();
    for (name, item) in items {
        match topics.last_mut() {
            Some((last, items)) if *last == name => items.push(item),
            _ => topics.push((name, vec![item])),
        }
    }
    topics.into_iter()
}

/// It does not create the topic.
pub(crate) fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() };
    MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: false,
        ..all_metadata()
    }
}

pub(crate) fn all_metadata() -> MetadataRequest {
    MetadataRequest { topics: None, ..Default::default() }
}

pub(crate) fn list_offsets(
    partitions: impl IntoIterator<Item = (String, i32)>,
    time: i64,
    current_leader_epoch: LeaderEpoch,
) -> ListOffsetsRequest {
    let wanted = |index| ListOffsetsPartition {
        partition_index: PartitionIndex(index),
        current_leader_epoch,
        timestamp: Timestamp(time),
    };
    let topics = by_topic(partitions.into_iter().map(|(name, index)| (name, wanted(index))))
        .map(|(name, partitions)| ListOffsetsTopic { name, partitions });
    ListOffsetsRequest { replica_id: BrokerId(-1), topics: topics.collect(), ..Default::default() }
}

pub(crate) fn fetch_topics(partitions: Vec<(String, FetchPartition)>) -> Vec<FetchTopic> {
    by_topic(partitions)
        .map(|(topic, partitions)| FetchTopic { topic, partitions, ..Default::default() })
        .collect()
}

pub(crate) fn new_topic(
    name: &str,
    num_partitions: i32,
    replication_factor: i16,
    configs: &[(&str, impl AsRef<str>)],
) -> CreatableTopic {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some(value.as_ref().to_owned()),
    });
    CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor,
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}

/// A topic without configs.
pub(crate) fn plain_topic(name: &str, partitions: i32, replicas: i16) -> CreatableTopic {
    new_topic(name, partitions, replicas, &[("", ""); 0])
}

pub(crate) fn create_topics(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest { topics, timeout_ms: 5_000, validate_only: false }
}

pub(crate) fn create_partitions(
    topic: &str,
    count: i32,
    timeout_ms: i32,
) -> CreatePartitionsRequest {
    let topics = vec![CreatePartitionsTopic { name: topic.to_owned(), count, assignments: None }];
    CreatePartitionsRequest { topics, timeout_ms, validate_only: false }
}

pub(crate) fn delete_records(
    (topic, index): (&str, i32),
    offset: i64,
    timeout_ms: i32,
) -> DeleteRecordsRequest {
    let (partition_index, offset) = (PartitionIndex(index), Offset(offset));
    let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
    let topics = vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }];
    DeleteRecordsRequest { topics, timeout_ms }
}

/// Without `replicas`, it cancels the partition's reassignment.
pub(crate) fn reassign(
    (topic, index): (&str, i32),
    replicas: Option<Vec<BrokerId>>,
    timeout_ms: i32,
) -> AlterPartitionReassignmentsRequest {
    let partition = ReassignablePartition { partition_index: PartitionIndex(index), replicas };
    let topics = vec![ReassignableTopic { name: topic.to_owned(), partitions: vec![partition] }];
    AlterPartitionReassignmentsRequest { timeout_ms, topics, ..Default::default() }
}

/// Without a `partition`, it applies to all.
pub(crate) fn elect_preferred(
    partition: Option<(&str, i32)>,
    timeout_ms: i32,
) -> ElectLeadersRequest {
    let topic_partitions = partition.map(|(topic, index)| {
        vec![TopicPartitions { topic: topic.to_owned(), partitions: vec![PartitionIndex(index)] }]
    });
    ElectLeadersRequest { election_type: 0, topic_partitions, timeout_ms }
}

/// Without a `key`, it requests all configs of the resource.
pub(crate) fn describe_configs(
    (resource_type, name): (i8, &str),
    key: Option<&str>,
) -> DescribeConfigsRequest {
    let resources = vec![DescribeConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        configuration_keys: key.map(|key| vec![key.to_owned()]),
    }];
    DescribeConfigsRequest { resources, ..Default::default() }
}

/// Sets configs of a resource, and deletes those without a value.
pub(crate) fn config_changes(
    (resource_type, name): (i8, &str),
    configs: &[(&str, Option<&str>)],
) -> AlterConfigsResource {
    let config = |&(name, value): &(&str, Option<&str>)| AlterableConfig {
        name: name.to_owned(),
        config_operation: value.is_none().into(),
        value: value.map(str::to_owned),
    };
    let configs = configs.iter().map(config).collect();
    AlterConfigsResource { resource_type, resource_name: name.to_owned(), configs }
}

pub(crate) fn alter_configs(
    resources: Vec<AlterConfigsResource>,
) -> IncrementalAlterConfigsRequest {
    IncrementalAlterConfigsRequest { resources, validate_only: false }
}

pub(crate) fn first<T>(api: &str, items: impl IntoIterator<Item = T>) -> Outcome<T> {
    items.into_iter().next().ok_or_else(|| format!("the {api} response is empty"))
}

pub(crate) fn first_listed(response: ListOffsetsResponse) -> Outcome<ListOffsetsPartitionResponse> {
    first("ListOffsets", response.topics.into_iter().flat_map(|topic| topic.partitions))
}

pub(crate) fn first_produced(response: ProduceResponse) -> Outcome<PartitionProduceResponse> {
    first("Produce", response.responses.into_iter().flat_map(|topic| topic.partition_responses))
}

pub(crate) fn first_fetched(response: FetchResponse) -> Outcome<PartitionData> {
    first("Fetch", response.responses.into_iter().flat_map(|topic| topic.partitions))
}

pub(crate) fn records_of(batch: &Batch) -> Outcome<Vec<Record>> {
    let records = Records::of(batch, 16 << 20).and_then(Iterator::collect);
    records.map_err(|bad| format!("cannot decode a record [{bad}]"))
}

pub(crate) fn fetched_bytes(data: &PartitionData) -> Bytes {
    data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default()
}

/// For the batches of a response in order, whether Kafka's `read_committed` consumer returns their
/// records.
pub(crate) fn visibility(data: &PartitionData) -> impl FnMut(&Batch) -> bool + use<> {
    let mut listed = data.aborted_transactions.clone().unwrap_or_default();
    let mut aborted = SortedSet::new();
    move |batch| {
        let header = batch.header();
        let begun = listed.extract_if(.., |it| it.first_offset <= header.last_offset());
        aborted.extend(begun.map(|it| it.producer_id));
        if Marker::of(batch).is_some_and(|marker| !marker.is_commit) {
            aborted.remove(&header.producer_id);
        }
        !(header.is_control()
            || (header.is_transactional() && aborted.contains(&header.producer_id)))
    }
}
