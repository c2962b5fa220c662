//! A client that uses the partitions of all other workloads, with every version of its requests. It
//! checks nothing: the oracle does.
//!
//! It looks up offsets and fetches from them. It also writes plain records between the transactions
//! of the plan's shared topic, and deletes its records.

use super::SharedState;
use super::connection::Connection;
use super::task::Task;
use crate::plan::PARTITIONS;
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, Response};
use rand::seq::IndexedRandom as _;
use std::time::Duration;

/// The keys of its records start with this, so that the topic's own readers can skip them.
pub(super) const KEY_PREFIX: &str = "visitor-";
const THINK_MAX: Duration = Duration::from_millis(400);
/// The first versions of Produce and Fetch with topic ids.
const WITH_TOPIC_IDS: i16 = 13;

pub(super) struct MixedClient {
    shared: SharedState,
    rng: Rng,
    next: Instant,
    shared_topic: Option<&'static str>,
    deletes: bool,
    topics: SortedMap<String, Uuid>,
    /// The result of the last lookup in each partition.
    offsets: SortedMap<(String, PartitionIndex), Offset>,
    /// The requests until it moves to the next broker.
    remaining: u32,
}

impl MixedClient {
    pub(super) fn new(plan: &Plan, shared: SharedState) -> Self {
        let shared_topic = plan.shared_topic();
        let deletes = plan.trim.is_some_and(|trim| trim.every.is_some());
        let rng = rng::stream(plan.seed, "visitor");
        let topics = SortedMap::new();
        let offsets = SortedMap::new();
        Self {
            shared,
            rng,
            next: Instant::default(),
            shared_topic,
            deletes,
            topics,
            offsets,
            remaining: 0,
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("there are choices")
    }

    fn list_offsets(&mut self, now: Now) -> (i16, Request) {
        let version = self.rng.random_range(1..=10);
        let mut topics = Vec::new();
        for name in self.topics.keys().cloned().collect::<Vec<_>>() {
            let partitions = indexes().map(|partition_index| {
                let recent = now.wall.0 - self.rng.random_range(0..1_000);
                let old = now.wall.0 - self.rng.random_range(0..30_000);
                let timestamp =
                    self.pick(&[-2, -1, if version >= 7 { -3 } else { 0 }, recent, old]);
                ListOffsetsPartition {
                    partition_index,
                    timestamp: Timestamp(timestamp),
                    ..Default::default()
                }
            });
            topics.push(ListOffsetsTopic { name, partitions: partitions.collect() });
        }
        let isolation_level = (version >= 2 && self.rng.random()).into();
        (
            version,
            ListOffsetsRequest {
                replica_id: BrokerId(-1),
                isolation_level,
                topics,
                ..Default::default()
            }
            .into(),
        )
    }

    fn fetch(&mut self) -> (i16, Request) {
        let version = self.rng.random_range(4..=18);
        let mut topics = Vec::<FetchTopic>::new();
        let partition_max_bytes = self.pick(&[1, 500, 3_000]);
        let max_bytes = self.pick(&[1, 2_000, 20_000]);
        for (name, id) in &self.topics {
            let wanted = |partition| {
                let fetch_offset = *self.offsets.get(&(name.clone(), partition))?;
                Some(FetchPartition {
                    partition,
                    fetch_offset,
                    partition_max_bytes,
                    ..Default::default()
                })
            };
            let (topic, topic_id) = named(version, name, *id);
            topics.push(FetchTopic {
                topic,
                topic_id,
                partitions: indexes().filter_map(wanted).collect(),
            });
        }
        topics.retain(|topic| !topic.partitions.is_empty());
        let first = self.rng.random_range(0..=topics.len());
        topics.rotate_left(first);
        let isolation_level = self.rng.random::<bool>().into();
        (
            version,
            FetchRequest {
                max_wait_ms: 50,
                min_bytes: 1,
                max_bytes,
                isolation_level,
                topics,
                ..Default::default()
            }
            .into(),
        )
    }

    fn produce(&mut self, now: Now, topic: &str, id: Uuid) -> (i16, Request) {
        let version = self.rng.random_range(3..=13);
        let codec = self.pick(&[
            Compression::None,
            Compression::None,
            Compression::Snappy,
            Compression::Lz4,
        ]);
        let mut batch = BatchBuilder::new(codec, None);
        for _ in 0..self.rng.random_range(1..4) {
            let key = format!("{KEY_PREFIX}{}", self.rng.random_range(0..4));
            let value = self
                .rng
                .random_ratio(3, 4)
                .then(|| vec![b'.'; self.rng.random_range(0..100)].into());
            batch.push(now.wall, &Payload { key: Some(key.into()), value, headers: Vec::new() });
        }
        let batch = batch.finish(Identity::NONE);
        let partition_data = indexes().map(|index| PartitionProduceData {
            index,
            records: Some(batch.pieces().cloned().collect()),
        });
        let (name, topic_id) = named(version, topic, id);
        let topic_data =
            vec![TopicProduceData { name, topic_id, partition_data: partition_data.collect() }];
        (
            version,
            ProduceRequest {
                transactional_id: None,
                acks: self.pick(&[1, -1]),
                timeout_ms: 2_000,
                topic_data,
            }
            .into(),
        )
    }

    /// The offset is that of the last lookup, and may be inside a batch or a transaction.
    fn delete_records(&mut self, topic: &str) -> (i16, Request) {
        let wanted = |partition_index| {
            let offset = *self.offsets.get(&(topic.to_owned(), partition_index))?;
            self.shared.borrow_mut().transactions.on_delete_records(partition_index, offset.0);
            Some(DeleteRecordsPartition { partition_index, offset })
        };
        let topics = vec![DeleteRecordsTopic {
            name: topic.to_owned(),
            partitions: indexes().filter_map(wanted).collect(),
        }];
        (self.rng.random_range(0..=2), DeleteRecordsRequest { topics, timeout_ms: 1_000 }.into())
    }
}

fn indexes() -> impl Iterator<Item = PartitionIndex> {
    (0..PARTITIONS.cast_signed()).map(PartitionIndex)
}

/// A topic's name or its id, depending on the version.
fn named(version: i16, name: &str, id: Uuid) -> (String, Uuid) {
    if version >= WITH_TOPIC_IDS { (String::new(), id) } else { (name.to_owned(), Uuid::ZERO) }
}

impl Task for MixedClient {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(THINK_MAX.mul_f64(self.rng.random()));
        let shared = self.shared_topic.and_then(|topic| Some((topic, *self.topics.get(topic)?)));
        let (version, request) = match (self.rng.random_range(0..20), shared) {
            _ if self.remaining == 0 => {
                (12, MetadataRequest { topics: None, ..Default::default() }.into())
            }
            (0, Some((topic, _))) if self.deletes => self.delete_records(topic),
            (0..6, Some((topic, id))) => self.produce(now, topic, id),
            (number, _) if number % 2 == 0 || self.offsets.is_empty() => self.list_offsets(now),
            _ => self.fetch(),
        };
        connection.send_request(now, version, request);
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        if let Response::Metadata(metadata) = response {
            let known = metadata
                .topics
                .iter()
                .filter(|topic| !topic.is_internal && topic.topic_id != Uuid::ZERO);
            self.topics =
                known.filter_map(|topic| Some((topic.name.clone()?, topic.topic_id))).collect();
            self.remaining = if self.topics.is_empty() { 0 } else { self.rng.random_range(5..30) };
            return;
        }
        if let Response::ListOffsets(response) = response {
            for (topic, result) in response
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
            {
                if result.offset.0 >= 0 {
                    self.offsets
                        .insert((topic.name.clone(), result.partition_index), result.offset);
                }
            }
        }
        self.remaining -= 1;
        if self.remaining == 0 {
            connection.try_next_node(now);
        }
    }
}
