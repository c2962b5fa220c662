//! Repeatedly creates, fills, reads and deletes a topic with the same name. No record of one
//! incarnation may appear in the next.

use super::SharedState;
use crate::random::Random as _;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use klamm_explore::show;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
use klamm_protocol::{Request, Response};
use std::ops::RangeInclusive;
use std::time::Duration;

const NAME: &str = "fleeting";
const PAUSE: Duration = Duration::from_millis(200);

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// Looks up the topic id.
    Name,
    Produce {
        left: u32,
    },
    Read {
        from: i64,
    },
    Delete,
}

/// Creates and deletes a topic.
pub struct TopicChurn {
    every: Duration,
    /// The range of replication factors.
    replicas: RangeInclusive<i16>,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    step: Step,
    incarnation: u64,
    id: Uuid,
    /// The ids of earlier incarnations, which a lagging node may still return.
    former: SortedSet<Uuid>,
    values: u64,
    /// The values acknowledged in this incarnation, by offset.
    acknowledged: SortedMap<i64, String>,
    /// The values read in this incarnation, by offset.
    seen: SortedMap<i64, String>,
    /// The configs of the incarnations that are not compacted.
    configs: Vec<CreatableTopicConfig>,
}

impl TopicChurn {
    /// One cycle takes about `every`.
    #[must_use]
    pub fn new(
        every: Duration,
        replicas: RangeInclusive<i16>,
        shared: SharedState,
        seed: u64,
    ) -> Self {
        Self {
            every,
            replicas,
            shared,
            rng: rng::stream(seed, "fleeting actor"),
            next: Instant::default(),
            step: Step::Create,
            incarnation: 0,
            id: Uuid::ZERO,
            former: SortedSet::new(),
            values: 0,
            acknowledged: SortedMap::new(),
            seen: SortedMap::new(),
            configs: Vec::new(),
        }
    }

    pub(crate) fn with_configs(self, configs: Vec<(&str, String)>) -> Self {
        let configs = configs.into_iter().map(|(name, value)| CreatableTopicConfig {
            name: name.to_owned(),
            value: Some(value),
        });
        Self { configs: configs.collect(), ..self }
    }

    fn value(&self) -> String {
        format!("{}:{}", self.incarnation, self.values)
    }

    fn batch(&mut self, now: Now) -> ProduceRequest {
        self.values += 1;
        let mut builder = BatchBuilder::new(Compression::None, None);
        // Every value is its own key, so that compaction keeps them all.
        let value = self.value();
        builder.push(
            now.wall,
            &Payload {
                key: Some(value.clone().into()),
                value: Some(value.into()),
                headers: Vec::new(),
            },
        );
        let records = Some(builder.finish(Identity::NONE).pieces().cloned().collect());
        let partition_data = vec![PartitionProduceData { index: PartitionIndex(0), records }];
        let topic_data =
            vec![TopicProduceData { topic_id: self.id, partition_data, ..Default::default() }];
        ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 3_000, topic_data }
    }

    fn fetch(&mut self, from: i64) -> FetchRequest {
        if self.rng.random_ratio(1, 8) {
            // A fetch in a session that does not exist.
            return FetchRequest {
                replica_id: BrokerId(-1),
                session_id: 77,
                session_epoch: 5,
                ..Default::default()
            };
        }
        let partition = FetchPartition {
            partition: PartitionIndex(0),
            fetch_offset: Offset(from),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics = vec![FetchTopic {
            topic_id: self.id,
            partitions: vec![partition],
            ..Default::default()
        }];
        FetchRequest {
            replica_id: BrokerId(-1),
            max_bytes: 1 << 20,
            session_epoch: -1,
            topics,
            ..Default::default()
        }
    }

    /// Checks that all acknowledged records are present, and none from an earlier incarnation.
    /// Returns the next offset to fetch, if there is more.
    fn read(&mut self, from: i64, response: &FetchResponse) -> Option<i64> {
        let result = response.responses.first().and_then(|topic| topic.partitions.first())?;
        if result.error_code != ErrorCode::NONE || result.high_watermark == Offset::UNKNOWN {
            return None;
        }
        if from == 0 {
            self.seen.clear();
        }
        let bytes = result.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
        let batches = match Batch::all(&bytes) {
            Ok(batches) => batches,
            Err(bad) => {
                self.violation(format!("a consumer received a corrupt batch [{bad}]"));
                return None;
            }
        };
        let records = batches
            .iter()
            .flat_map(|batch| Records::of(batch, 1 << 20).into_iter().flatten().flatten());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.seen.extend(records.map(|record| {
            (record.offset.0, text(record.payload.value.as_deref().unwrap_or_default()))
        }));
        // A deposed leader may report a stale high watermark.
        let high = result.high_watermark.0;
        if let Some(next) =
            batches.last().map(|last| last.header().next_offset().0).filter(|next| *next < high)
        {
            return Some(next);
        }
        if batches.is_empty()
            && from < high.min(self.shared.borrow().uploaded.end(NAME, PartitionIndex(0)).0)
        {
            return Some(from);
        }
        let seen = &self.seen;
        let own = format!("{}:", self.incarnation);
        if let Some((offset, value)) = seen.iter().find(|(_, value)| !value.starts_with(&own)) {
            self.violation(format!(
                "incarnation {} of a topic has the value {value} of another incarnation at offset \
                 {offset}",
                self.incarnation
            ));
        }
        let mut missing =
            self.acknowledged.iter().filter(|(offset, value)| seen.get(*offset) != Some(*value));
        if let Some((offset, value)) =
            missing.find(|(offset, _)| *self.replicas.end() == 1 || **offset < high)
        {
            self.violation(format!(
                "{value} was acknowledged at offset {offset}, but the topic holds [{}] there",
                show::or_none(seen.get(offset))
            ));
        }
        None
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }
}

/// Whether a response says that another node is the leader, or that this one does not know the
/// topic yet.
fn is_redirected(response: &Response) -> bool {
    if let Response::Produce(response) = response {
        return response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .any(|result| should_try_next_node(result.error_code));
    }
    let Response::Fetch(response) = response else { return false };
    should_try_next_node(response.error_code)
        || response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
            .any(|result| should_try_next_node(result.error_code))
}

fn compacted() -> CreatableTopicConfig {
    CreatableTopicConfig { name: "cleanup.policy".to_owned(), value: Some("compact".to_owned()) }
}

impl Task for TopicChurn {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(PAUSE);
        let (version, request) = match self.step {
            Step::Create => {
                let configs = if self.rng.random_ratio(1, 4) {
                    vec![compacted()]
                } else {
                    self.configs.clone()
                };
                let replication_factor = if *self.replicas.end() > 1 {
                    self.rng.random_range(self.replicas.clone())
                } else {
                    1
                };
                let topic = CreatableTopic {
                    name: NAME.to_owned(),
                    num_partitions: 1,
                    replication_factor,
                    configs,
                    ..Default::default()
                };
                (
                    7,
                    Request::CreateTopics(CreateTopicsRequest {
                        topics: vec![topic],
                        timeout_ms: 5_000,
                        ..Default::default()
                    }),
                )
            }
            Step::Name => {
                let topic =
                    MetadataRequestTopic { name: Some(NAME.to_owned()), ..Default::default() };
                let request = MetadataRequest {
                    topics: Some(vec![topic]),
                    allow_auto_topic_creation: false,
                    ..Default::default()
                };
                (12, Request::Metadata(request))
            }
            // By topic id, so that a node that has missed the deletion accepts no records of the
            // next incarnation.
            Step::Produce { .. } => (13, Request::Produce(self.batch(now))),
            Step::Read { from } => (13, Request::Fetch(self.fetch(from))),
            Step::Delete => {
                // By topic id, so that a delayed request does not delete the next incarnation.
                let topic = DeleteTopicState { name: None, topic_id: self.id };
                (
                    6,
                    Request::DeleteTopics(DeleteTopicsRequest {
                        topics: vec![topic],
                        timeout_ms: 5_000,
                        ..Default::default()
                    }),
                )
            }
        };
        connection.send_request(now, version, request);
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        if connection.nodes() > 1 && is_redirected(response) {
            return connection.try_next_node(now);
        }
        self.step = match (self.step, response) {
            (Step::Create, Response::CreateTopics(response)) => {
                match response.topics.first().map(|topic| topic.error_code) {
                    Some(ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS) => Step::Name,
                    Some(_) | None => Step::Create,
                }
            }
            (Step::Name, Response::Metadata(response)) => match response.topics.first() {
                Some(topic)
                    if topic.topic_id != Uuid::ZERO && !self.former.contains(&topic.topic_id) =>
                {
                    self.id = topic.topic_id;
                    Step::Produce { left: self.rng.random_range(1..6) }
                }
                Some(_) | None => Step::Create,
            },
            (Step::Produce { left }, Response::Produce(response)) => {
                let results =
                    response.responses.iter().flat_map(|topic| &topic.partition_responses);
                let value = self.value();
                let taken = results.filter(|result| result.error_code == ErrorCode::NONE);
                self.acknowledged.extend(taken.map(|result| (result.base_offset.0, value.clone())));
                if left > 1 { Step::Produce { left: left - 1 } } else { Step::Read { from: 0 } }
            }
            (Step::Read { from }, Response::Fetch(response)) => match self.read(from, response) {
                Some(next) => {
                    self.next = now.at;
                    Step::Read { from: next }
                }
                None => {
                    self.next = now.at.after(self.every);
                    Step::Delete
                }
            },
            (Step::Delete, Response::DeleteTopics(response)) => {
                match response.responses.first().map(|topic| topic.error_code) {
                    // A request whose response was lost may have deleted it.
                    Some(ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_ID) => {
                        self.former.insert(self.id);
                        self.incarnation += 1;
                        self.acknowledged.clear();
                        self.next = now.at;
                        Step::Create
                    }
                    Some(_) | None => Step::Delete,
                }
            }
            (step, _) => step,
        };
    }
}
