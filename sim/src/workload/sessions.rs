//! Fetch sessions over many partitions, with random versions, isolation levels, size limits and
//! seeks. The reference model checks the responses.

use super::script::{Client, requests};
use crate::random::Random as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use klamm_protocol::wire::batch::Batch;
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

    pub(super) fn request(&mut self, rng: &mut Rng) -> (i16, FetchRequest) {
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
        (self.version, request)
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
                let (batches, _) = Batch::readable(&requests::fetched_bytes(data));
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
pub(super) async fn run(mut client: Client, mut rng: Rng) {
    while client.turn(THINK_MAX.mul_f64(rng.random())).await {
        let Ok(metadata) = client.call(requests::all_metadata()).await else { continue };
        let mut partitions = Vec::new();
        for topic in metadata.topics.into_iter().filter(|topic| !topic.is_internal) {
            let name = topic.name.unwrap_or_default();
            let chosen = topic.partitions.iter().take(3).filter(|_| rng.random_ratio(2, 3));
            partitions.extend(chosen.map(|it| (name.clone(), topic.topic_id, it.partition_index)));
        }
        if partitions.is_empty() {
            continue;
        }
        let mut session = Session::new(partitions, &mut rng);
        for _ in 0..rng.random_range(10..60) {
            if !client.turn(THINK_MAX.mul_f64(rng.random())).await {
                return;
            }
            let (version, request) = session.request(&mut rng);
            if let Ok(response) = client.call_with_version(version, request).await {
                session.on_response(&response);
            }
        }
        client.try_next_node();
    }
}
