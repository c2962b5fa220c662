//! A client that uses the partitions of all other workloads, with every version of its requests. It
//! checks nothing: the oracle does.
//!
//! It looks up offsets and fetches from them. It also writes plain records between the transactions
//! of the plan's shared topic, and deletes its records.

use super::pick;
use super::script::requests::{self, EARLIEST, LATEST, NO_EPOCH};
use super::script::{Client, Outcome};
use crate::plan::{PARTITIONS, Plan};
use crate::random::Random as _;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::time::Duration;

/// The keys of its records start with this, so that the topic's own readers can skip them.
pub(super) const KEY_PREFIX: &str = "visitor-";
const THINK_MAX: Duration = Duration::from_millis(400);
/// The first versions of Produce and Fetch with topic ids.
const WITH_TOPIC_IDS: i16 = 13;
const CODECS: [Compression; 4] =
    [Compression::None, Compression::None, Compression::Snappy, Compression::Lz4];

/// Sends a few requests to each broker in turn.
pub(super) async fn run(client: Client, plan: Plan) {
    let deletes = plan.trim.is_some_and(|trim| trim.every.is_some());
    let rng = rng::stream(plan.seed, "visitor");
    let mut it = MixedClient { client, rng, topics: SortedMap::new(), offsets: SortedMap::new() };
    while it.turn().await {
        if it.update_topics().await.is_err() || it.topics.is_empty() {
            continue;
        }
        let shared = plan.shared_topic().and_then(|topic| Some((topic, *it.topics.get(topic)?)));
        for _ in 0..it.rng.random_range(5..30) {
            if !it.turn().await {
                return;
            }
            drop(match (it.rng.random_range(0..20), shared) {
                (0, Some((topic, _))) if deletes => it.delete_records(topic).await,
                (0..6, Some((topic, id))) => it.produce(topic, id).await,
                (number, _) if number % 2 == 0 || it.offsets.is_empty() => it.list_offsets().await,
                _ => it.fetch().await,
            });
        }
        it.client.try_next_node();
    }
}

struct MixedClient {
    client: Client,
    rng: Rng,
    topics: SortedMap<String, Uuid>,
    /// The result of the last lookup in each partition.
    offsets: SortedMap<(String, PartitionIndex), Offset>,
}

impl MixedClient {
    async fn turn(&mut self) -> bool {
        self.client.turn(THINK_MAX.mul_f64(self.rng.random())).await
    }

    async fn update_topics(&mut self) -> Outcome {
        let topics = self.client.call(requests::all_metadata()).await?.topics.into_iter();
        let known = topics.filter(|topic| !topic.is_internal && topic.topic_id != Uuid::ZERO);
        self.topics = known.filter_map(|topic| Some((topic.name?, topic.topic_id))).collect();
        Ok(())
    }

    async fn list_offsets(&mut self) -> Outcome {
        let (rng, now) = (&mut self.rng, self.client.wall().0);
        let version = rng.random_range(1..=10);
        let all = self.topics.keys().flat_map(|name| indexes().map(|it| (name.clone(), it.0)));
        let mut request = requests::list_offsets(all, LATEST, NO_EPOCH);
        for partition in request.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let recent = now - rng.random_range(0..1_000);
            let old = now - rng.random_range(0..30_000);
            let max_timestamp = if version >= 7 { -3 } else { 0 };
            partition.timestamp.0 = pick(rng, &[EARLIEST, LATEST, max_timestamp, recent, old]);
        }
        request.isolation_level = (version >= 2 && rng.random()).into();
        for topic in self.client.call_with_version(version, request).await?.topics {
            for result in topic.partitions.iter().filter(|result| result.offset.0 >= 0) {
                self.offsets.insert((topic.name.clone(), result.partition_index), result.offset);
            }
        }
        Ok(())
    }

    async fn fetch(&mut self) -> Outcome {
        let version = self.rng.random_range(4..=18);
        let partition_max_bytes = pick(&mut self.rng, &[1, 500, 3_000]);
        let max_bytes = pick(&mut self.rng, &[1, 2_000, 20_000]);
        let mut topics = Vec::new();
        for (name, id) in &self.topics {
            let wanted = |(partition, fetch_offset)| FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes,
                ..Default::default()
            };
            let partitions = self.offsets_of(name).map(wanted).collect();
            let (topic, topic_id) = named(version, name, *id);
            topics.push(FetchTopic { topic, topic_id, partitions });
        }
        topics.retain(|topic| !topic.partitions.is_empty());
        let first = self.rng.random_range(0..=topics.len());
        topics.rotate_left(first);
        let request = FetchRequest {
            max_wait_ms: 50,
            min_bytes: 1,
            max_bytes,
            isolation_level: self.rng.random::<bool>().into(),
            topics,
            ..Default::default()
        };
        self.client.call_with_version(version, request).await.map(drop)
    }

    async fn produce(&mut self, topic: &str, id: Uuid) -> Outcome {
        let rng = &mut self.rng;
        let version = rng.random_range(3..=13);
        let mut batch = BatchBuilder::new(pick(rng, &CODECS), None);
        for _ in 0..rng.random_range(1..4) {
            let key = Some(format!("{KEY_PREFIX}{}", rng.random_range(0..4)).into());
            let value = rng.random_ratio(3, 4).then(|| vec![b'.'; rng.random_range(0..100)].into());
            batch.push(self.client.wall(), &Payload { key, value, headers: Vec::new() });
        }
        let batch = batch.finish(Identity::NONE);
        let records = || Some(batch.pieces().cloned().collect());
        let partition_data =
            indexes().map(|index| PartitionProduceData { index, records: records() }).collect();
        let (name, topic_id) = named(version, topic, id);
        let topic_data = vec![TopicProduceData { name, topic_id, partition_data }];
        let acks = pick(rng, &[1, -1]);
        let request =
            ProduceRequest { transactional_id: None, acks, timeout_ms: 2_000, topic_data };
        self.client.call_with_version(version, request).await.map(drop)
    }

    /// The offset is that of the last lookup, and may be inside a batch or a transaction.
    async fn delete_records(&mut self, topic: &str) -> Outcome {
        let mut partitions = Vec::new();
        for (partition_index, offset) in self.offsets_of(topic) {
            let shared = &mut *self.client.shared().borrow_mut();
            shared.transactions.on_delete_records(partition_index, offset.0);
            partitions.push(DeleteRecordsPartition { partition_index, offset });
        }
        let topics = vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 1_000 };
        self.client.call_with_version(self.rng.random_range(0..=2), request).await.map(drop)
    }

    fn offsets_of(&self, topic: &str) -> impl Iterator<Item = (PartitionIndex, Offset)> {
        indexes().filter_map(|index| Some((index, *self.offsets.get(&(topic.to_owned(), index))?)))
    }
}

fn indexes() -> impl Iterator<Item = PartitionIndex> {
    (0..PARTITIONS.cast_signed()).map(PartitionIndex)
}

/// A topic's name or its id, depending on the version.
fn named(version: i16, name: &str, id: Uuid) -> (String, Uuid) {
    if version >= WITH_TOPIC_IDS { (String::new(), id) } else { (name.to_owned(), Uuid::ZERO) }
}
