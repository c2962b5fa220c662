//! Single requests that several scripts need. Each names one partition, and fails on an error code
//! unless it returns it.

use super::requests::{self, GROUP, NO_EPOCH, TOPIC, first};
use super::{Outcome, Script};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::metadata::MetadataResponseTopic;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Record};
use std::fmt::Debug;
use std::ops::Range;

/// A topic's name and a partition index.
type Partition<'a> = (&'a str, i32);

pub(crate) fn require<T: PartialEq + Debug>(what: &str, actual: T, expected: T) -> Outcome {
    if actual == expected {
        Ok(())
    } else {
        Err(format!("{what}: got {actual:?}, expected {expected:?}"))
    }
}

pub(crate) fn require_ok(what: &str, code: ErrorCode) -> Outcome {
    if code.is_none() { Ok(()) } else { Err(format!("{what} failed with {code}")) }
}

/// One record with the key `k` and a value of `bytes`.
pub(crate) fn batch(time: Timestamp, bytes: usize) -> BatchBuilder {
    batch_of(time, Some("k".into()), vec![b'v'; bytes].into())
}

/// One uncompressed record.
pub(crate) fn batch_of(time: Timestamp, key: Option<Bytes>, value: Bytes) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(time, &Payload { key, value: Some(value), headers: Vec::new() });
    builder
}

pub(crate) fn produce_request(
    (topic, index): Partition<'_>,
    acks: i16,
    batch: &Batch,
) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData {
        index: PartitionIndex(index),
        records: Some(batch.pieces().cloned().collect()),
    }];
    let topic_data =
        vec![TopicProduceData { name: topic.to_owned(), partition_data, ..Default::default() }];
    ProduceRequest { transactional_id: None, acks, timeout_ms: 4_000, topic_data }
}

impl Script {
    /// A [`batch`] of the current time, without a producer id.
    pub(crate) fn record(&self, bytes: usize) -> Batch {
        batch(self.wall(), bytes).finish(Identity::NONE)
    }

    pub(crate) async fn describe_topic(
        &self,
        node: u32,
        topic: &str,
    ) -> Outcome<MetadataResponseTopic> {
        first("Metadata", self.call(node, requests::metadata(topic)).await?.topics)
    }

    /// The leader that `node` knows.
    pub(crate) async fn leader(
        &self,
        node: u32,
        (topic, index): Partition<'_>,
    ) -> Outcome<(u32, LeaderEpoch)> {
        let described = self.describe_topic(node, topic).await?;
        require_ok("Metadata", described.error_code)?;
        let partition = first(
            "Metadata",
            described.partitions.into_iter().filter(|it| it.partition_index.0 == index),
        )?;
        require_ok("Metadata", partition.error_code)?;
        Ok((partition.leader_id.0.cast_unsigned(), partition.leader_epoch))
    }

    /// `key_type` is 0 for a group and 1 for a transactional id.
    pub(crate) async fn coordinator(&self, node: u32, key_type: i8, key: &str) -> Outcome<u32> {
        let request =
            FindCoordinatorRequest { key: key.to_owned(), key_type, ..Default::default() };
        Ok(self.call_ok(node, request).await?.node_id.0.cast_unsigned())
    }

    pub(crate) async fn try_produce(
        &self,
        node: u32,
        request: ProduceRequest,
    ) -> Outcome<PartitionProduceResponse> {
        requests::first_produced(self.call(node, request).await?)
    }

    pub(crate) async fn produce(
        &self,
        node: u32,
        partition: Partition<'_>,
        acks: i16,
        batch: &Batch,
    ) -> Outcome<Offset> {
        let response = self.try_produce(node, produce_request(partition, acks, batch)).await?;
        require_ok("Produce", response.error_code).map(|()| response.base_offset)
    }

    /// A fetch without a session that returns at once.
    pub(crate) fn fetch_request(
        (topic, index): Partition<'_>,
        fetch_offset: Offset,
    ) -> FetchRequest {
        let partition = FetchPartition {
            partition: PartitionIndex(index),
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics = vec![FetchTopic {
            topic: topic.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }];
        FetchRequest { min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() }
    }

    /// The first partition of the response, and its batches.
    pub(crate) async fn fetch(
        &self,
        node: u32,
        request: FetchRequest,
    ) -> Outcome<(PartitionData, Vec<Batch>)> {
        let response = self.call(node, request).await?;
        require_ok("Fetch", response.error_code)?;
        let data = requests::first_fetched(response)?;
        let (batches, _) = Batch::readable(&requests::fetched_bytes(&data));
        Ok((data, batches))
    }

    /// The records from the start of `offsets` on, at least up to its end.
    pub(crate) async fn read(
        &self,
        node: u32,
        partition: Partition<'_>,
        offsets: Range<Offset>,
    ) -> Outcome<Vec<Record>> {
        let (mut next, mut records) = (offsets.start, Vec::new());
        while next < offsets.end {
            let (data, batches) = self.fetch(node, Self::fetch_request(partition, next)).await?;
            require_ok("Fetch", data.error_code)?;
            for batch in &batches {
                records.extend(
                    requests::records_of(batch)?.into_iter().filter(|it| it.offset >= next),
                );
            }
            next = batches.last().ok_or("the log ends early")?.header().next_offset();
        }
        Ok(records)
    }

    /// With the time -1, the high watermark; with -2, the log start offset.
    pub(crate) async fn list_offset(
        &self,
        node: u32,
        (topic, index): Partition<'_>,
        time: i64,
    ) -> Outcome<Offset> {
        let request = requests::list_offsets([(topic.to_owned(), index)], time, NO_EPOCH);
        let listed = requests::first_listed(self.call(node, request).await?)?;
        require_ok("ListOffsets", listed.error_code).map(|()| listed.offset)
    }

    /// Commits an offset of partition 0. The empty member id with generation -1 is a client outside
    /// the group.
    pub(crate) async fn commit(
        &self,
        node: u32,
        group: &str,
        member: (&str, i32),
        topic: &str,
        offset: i64,
    ) -> Outcome<ErrorCode> {
        self.call_for_error(node, commit_request(group, member, topic, offset)).await
    }

    /// The stable committed offset of partition 0, or the error.
    pub(crate) async fn committed(
        &self,
        node: u32,
        group: &str,
        topic: &str,
    ) -> Outcome<Result<i64, ErrorCode>> {
        let topics = Some(vec![OffsetFetchRequestTopic {
            name: topic.to_owned(),
            partition_indexes: vec![PartitionIndex(0)],
        }]);
        let request = OffsetFetchRequest {
            group_id: group.to_owned(),
            topics,
            require_stable: true,
            ..Default::default()
        };
        let response = self.call(node, request).await?;
        require_ok("OffsetFetch", response.error_code)?;
        let found =
            first("OffsetFetch", response.topics.into_iter().flat_map(|topic| topic.partitions))?;
        Ok(if found.error_code.is_none() {
            Ok(found.committed_offset.0)
        } else {
            Err(found.error_code)
        })
    }

    /// Fails until `node` has these configs of a group, and sets them if it does not.
    pub(crate) async fn require_group_configs(
        &self,
        node: u32,
        group: &str,
        configs: &[(&str, &str)],
    ) -> Outcome {
        let request = requests::describe_configs((GROUP, group), None);
        let results = self.call(node, request).await?.results;
        let known = || results.iter().flat_map(|it| &it.configs);
        let is_set = configs.iter().all(|&(name, value)| {
            known().any(|it| it.name == name && it.value.as_deref() == Some(value))
        });
        if !is_set {
            let configs: Vec<_> = configs.iter().map(|&(key, value)| (key, Some(value))).collect();
            self.configure(node, (GROUP, group), &configs).await?;
        }
        require("the group's configs are set", is_set, true)
    }

    pub(crate) async fn configure_topic(
        &self,
        node: u32,
        topic: &str,
        key: &str,
        value: &str,
    ) -> Outcome {
        self.configure(node, (TOPIC, topic), &[(key, Some(value))]).await
    }

    /// Sets configs of a resource, and deletes those without a value.
    pub(crate) async fn configure(
        &self,
        node: u32,
        resource: (i8, &str),
        configs: &[(&str, Option<&str>)],
    ) -> Outcome {
        let request = requests::alter_configs(vec![requests::config_changes(resource, configs)]);
        self.call_ok(node, request).await.map(drop)
    }
}

/// A commit of partition 0, by a member with its generation or epoch.
pub(crate) fn commit_request(
    group: &str,
    member: (&str, i32),
    topic: &str,
    offset: i64,
) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition {
        committed_offset: Offset(offset),
        ..Default::default()
    }];
    OffsetCommitRequest {
        group_id: group.to_owned(),
        member_id: member.0.to_owned(),
        generation_id_or_member_epoch: member.1,
        topics: vec![OffsetCommitRequestTopic {
            name: topic.to_owned(),
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    }
}
