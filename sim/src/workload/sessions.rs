//! Fetch sessions over many partitions, with random versions, isolation levels, size limits and
//! seeks. The reference model checks the responses.

use super::SharedState;
use super::connection::Connection;
use super::task::Task;
use crate::random::Random as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
use std::time::Duration;

const LIMITS: [i32; 4] = [1, 300, 1_500, 8_000];
const THINK_MAX: Duration = Duration::from_millis(400);

struct Position {
    /// Only one of the two is set, depending on the version.
    topic: (String, Uuid),
    index: PartitionIndex,
    offset: Offset,
    /// The last known log start offset and high watermark.
    bounds: (Offset, Offset),
    /// The offset that the broker has cached.
    sent: Option<Offset>,
}

/// The client's side of one session.
#[derive(Default)]
pub(super) struct Session {
    version: i16,
    /// The next request, without its partitions.
    next: FetchRequest,
    positions: Vec<Position>,
}

impl Session {
    /// It uses topic ids only if all are known.
    pub(super) fn new(partitions: Vec<(String, Uuid, PartitionIndex)>, rng: &mut Rng) -> Self {
        let version = rng
            .random_range(7..=if partitions.iter().any(|it| it.1 == Uuid::ZERO) { 12 } else { 17 });
        let position = |(name, id, index)| {
            let topic = if version >= 13 { (String::new(), id) } else { (name, Uuid::ZERO) };
            Position { topic, index, offset: Offset::ZERO, bounds: Default::default(), sent: None }
        };
        let max_bytes = LIMITS[rng.random_range(0..LIMITS.len())];
        let isolation_level = rng.random::<bool>().into();
        let next = FetchRequest {
            session_epoch: 0,
            max_wait_ms: 100,
            min_bytes: 1,
            max_bytes,
            isolation_level,
            ..Default::default()
        };
        Self { version, next, positions: partitions.into_iter().map(position).collect() }
    }

    pub(super) fn request(&mut self, rng: &mut Rng) -> (i16, Request) {
        let mut request = self.next.clone();
        for it in &mut self.positions {
            let (topic, topic_id) = it.topic.clone();
            match rng.random_range(0..60) {
                0 if request.session_epoch > 0 => {
                    request.forgotten_topics_data.push(ForgottenTopic {
                        topic,
                        topic_id,
                        partitions: vec![it.index],
                    });
                    it.sent = None;
                    continue;
                }
                1..=3 => {
                    it.offset =
                        Offset(rng.random_range(it.bounds.0.0.min(it.bounds.1.0)..=it.bounds.1.0))
                }
                4 => it.offset = it.bounds.1,
                _ => {}
            }
            if it.sent.replace(it.offset) != Some(it.offset) || request.session_epoch == 0 {
                let partition_max_bytes = LIMITS[rng.random_range(0..LIMITS.len())];
                let wanted = FetchPartition {
                    partition: it.index,
                    fetch_offset: it.offset,
                    partition_max_bytes,
                    ..Default::default()
                };
                request.topics.push(FetchTopic { topic, topic_id, partitions: vec![wanted] });
            }
        }
        (self.version, request.into())
    }

    pub(super) fn on_response(&mut self, response: &FetchResponse) {
        self.next.session_id = response.session_id;
        self.next.session_epoch =
            if response.session_id == 0 { 0 } else { self.next.session_epoch + 1 };
        for (topic, data) in response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |data| (topic, data)))
        {
            let is_match = |it: &&mut Position| {
                (&it.topic.0, it.topic.1, it.index)
                    == (&topic.topic, topic.topic_id, data.partition_index)
            };
            let Some(it) = self.positions.iter_mut().find(is_match) else { continue };
            if data.error_code.is_none() {
                let (batches, _) = Batch::readable(
                    &data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default(),
                );
                it.bounds = (data.log_start_offset, data.high_watermark);
                it.offset = batches.last().map_or(it.offset, |batch| batch.header().next_offset());
            } else if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                // The error has no offsets, so it searches for the remaining records.
                it.offset = it.bounds.1.max(Offset((it.offset.0 * 3 / 2 + 10) % 10_000));
            }
        }
    }
}

/// Reads the topics of all other clients, from each broker in turn.
pub(crate) struct SessionReader {
    shared: SharedState,
    rng: Rng,
    next: Instant,
    session: Session,
    /// The fetches until it moves to the next broker.
    remaining: u32,
}

impl SessionReader {
    /// Three in four of the plans with an operator have one.
    pub(crate) fn of_seed(seed: u64, shared: SharedState) -> Option<Self> {
        let mut rng = rng::stream(seed, "session reader");
        rng.random_ratio(3, 4).then(|| Self {
            shared,
            rng,
            next: Instant::default(),
            session: Session::default(),
            remaining: 0,
        })
    }
}

impl Task for SessionReader {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(THINK_MAX.mul_f64(self.rng.random()));
        if self.remaining == 0 {
            return connection.send_request(
                now,
                12,
                MetadataRequest { topics: None, ..Default::default() }.into(),
            );
        }
        let (version, request) = self.session.request(&mut self.rng);
        connection.send_request(now, version, request);
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        if let Response::Metadata(metadata) = response {
            let mut partitions = Vec::new();
            for topic in metadata.topics.iter().filter(|topic| !topic.is_internal) {
                let chosen =
                    topic.partitions.iter().take(3).filter(|_| self.rng.random_ratio(2, 3));
                partitions.extend(chosen.map(|it| {
                    (topic.name.clone().unwrap_or_default(), topic.topic_id, it.partition_index)
                }));
            }
            self.remaining = if partitions.is_empty() { 0 } else { self.rng.random_range(10..60) };
            self.session = Session::new(partitions, &mut self.rng);
        } else if let Response::Fetch(fetch) = response {
            self.session.on_response(fetch);
            self.remaining -= 1;
            if self.remaining == 0 {
                connection.try_next_node(now);
            }
        }
    }
}
