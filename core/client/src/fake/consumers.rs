//! The real coordinator for the consumer group protocol, on a log that commits immediately.

use klamm_protocol::collections::SortedMap;
use std::collections::BTreeMap;
use std::time::Duration;

use super::broker::Log;
use klamm_coordinator::Topics;
use klamm_coordinator::groups::{Caller, Client, Coordinator, GroupConfig};
use klamm_coordinator::runtime::{Decision, Lifecycle};
use klamm_protocol::id::{ConnId, Offset, PartitionIndex, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::{Request, Response};

/// The only partition of `__consumer_offsets`.
const OFFSETS_PARTITION: PartitionIndex = PartitionIndex(0);

/// The id of a topic in the fake cluster.
pub(super) fn id_of(name: &str) -> Uuid {
    Uuid([u8::try_from(name.len()).expect("names are short"); 16])
}

/// The topics of the fake cluster.
struct Catalog(BTreeMap<String, i32>);

impl Catalog {
    fn of(logs: &SortedMap<TopicPartition, Log>) -> Self {
        let mut counts = BTreeMap::new();
        logs.keys().for_each(|part| *counts.entry(part.topic.to_string()).or_insert(0) += 1);
        Self(counts)
    }
}

impl Topics for Catalog {
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.0.get(name).map(|count| (id_of(name), *count))
    }

    fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        self.0
            .iter()
            .find(|(name, _)| id_of(name) == id)
            .map(|(name, count)| (name.as_str(), *count))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.0.keys().map(String::as_str))
    }
}

pub(crate) struct Consumers {
    coordinator: Coordinator,
    end: Offset,
    asked: u64,
}

fn at(now: u64) -> Now {
    Now { at: Instant(now), wall: Timestamp(1_000_000) }
}

impl Consumers {
    pub(crate) fn new(session: Duration) -> Self {
        let config = GroupConfig {
            partitions: 1,
            consumer_session: session,
            consumer_heartbeat_ms: 1000,
            ..GroupConfig::default()
        };
        let mut coordinator = Coordinator::new(config, 7);
        coordinator.load(at(0), OFFSETS_PARTITION, 1, Offset::ZERO..Offset::ZERO, Offset::ZERO);
        Self { coordinator, end: Offset::ZERO, asked: 0 }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.coordinator.deadline().map(|at| at.0)
    }

    pub(super) fn tick(&mut self, now: u64, logs: &SortedMap<TopicPartition, Log>) {
        self.coordinator.tick(at(now), &Catalog::of(logs));
        assert_eq!(self.perform(), None, "no request is pending");
    }

    pub(super) fn serve(
        &mut self,
        now: u64,
        version: i16,
        request: Request,
        logs: &SortedMap<TopicPartition, Log>,
    ) -> Response {
        self.asked += 1;
        let token = Token { conn: ConnId(0), seq: self.asked };
        let caller = Caller { token, version, client: Client::default() };
        let (now, topics) = (at(now), Catalog::of(logs));
        match request {
            Request::ConsumerGroupHeartbeat(body) => {
                self.coordinator.consumer_heartbeat(now, caller, body, &topics)
            }
            Request::OffsetCommit(body) => self.coordinator.commit(now, &caller, &body, &topics),
            Request::OffsetFetch(body) => self.coordinator.fetch(now, &caller, body, &topics),
            other => panic!("{} is not expected here", other.api().name()),
        }
        self.perform().expect("a response")
    }

    /// Notifies the coordinator that topics have changed.
    pub(crate) fn look(&mut self) {
        self.coordinator.topics_changed();
    }

    fn perform(&mut self) -> Option<Response> {
        let mut answer = None;
        while let Some(decision) = self.coordinator.poll_decision() {
            match decision {
                Decision::Reply { body, .. } => answer = Some(body),
                Decision::Append { partition, mark, batch } => {
                    self.end = Offset(self.end.0 + i64::from(batch.header().records));
                    self.coordinator.on_appended(partition, mark, self.end);
                    self.coordinator.on_committed(partition, self.end);
                }
                Decision::Load { .. } | Decision::Warn(_) => panic!("an empty log is not loaded"),
            }
        }
        answer
    }
}
