//! Prepares batches, and the produce requests that carry them to all partitions of a topic.

use super::connection::{Broker, Prepared};
use super::replay::Replay;
use anyhow::Result;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_sys::clock::Clock;
use rand::RngExt as _;

/// Java's `max.in.flight.requests.per.connection`.
const IN_FLIGHT: usize = 5;
const DISTINCT_BATCHES: usize = 16;

#[derive(clap::Args)]
pub(super) struct Options {
    topic: String,
    #[arg(long)]
    connections: usize,
    #[arg(long, value_enum)]
    values: Values,
    #[arg(long)]
    value_bytes: usize,
    #[arg(long)]
    batch_records: u64,
    /// The maximum number of partitions in a request.
    #[arg(long)]
    request_batches: std::num::NonZeroUsize,
    #[arg(long, value_parser = codec)]
    codec: Compression,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Values {
    Json,
    Random,
}

fn codec(name: &str) -> Result<Compression, &'static str> {
    let mut codecs = (0..).map_while(Compression::of);
    codecs.find(|codec| format!("{codec:?}").eq_ignore_ascii_case(name)).ok_or("unknown codec")
}

impl Options {
    pub(super) async fn clients(&self, broker: &Broker) -> Result<Vec<Replay>> {
        let topic = broker.topic(&self.topic).await?;
        let mut rng = rng::stream(0, "values");
        let batches: Vec<_> = (0..DISTINCT_BATCHES).map(|_| self.batch(&mut rng)).collect();
        let mut batches = batches.iter().cycle();
        let mut requests = Vec::new();
        for _ in 0..DISTINCT_BATCHES.div_ceil(topic.partitions.len()) {
            for partitions in topic.partitions.chunks(self.request_batches.get()) {
                let request = request(topic.id, partitions.iter().zip(&mut batches));
                let records = partitions.len() as u64 * self.batch_records;
                requests.push((Prepared::new(request), records));
            }
        }
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            requests.rotate_left(1);
            clients.push(Replay::new(broker, requests.clone(), IN_FLIGHT).await?);
        }
        Ok(clients)
    }

    fn batch(&self, rng: &mut Rng) -> Batch {
        let (mut builder, now) = (BatchBuilder::new(self.codec, None), Clock::new().now().wall);
        for _ in 0..self.batch_records {
            builder.push(now, &self.values.payload(self.value_bytes, rng));
        }
        builder.finish(Identity::NONE)
    }
}

impl Values {
    pub(super) fn payload(self, bytes: usize, rng: &mut Rng) -> Payload {
        let mut value = Vec::new();
        while value.len() < bytes {
            match self {
                Self::Json => value.extend(event(rng).bytes()),
                Self::Random => value.extend(rng.random::<u128>().to_le_bytes()),
            }
        }
        value.truncate(bytes);
        Payload { value: Some(value.into()), ..Default::default() }
    }
}

fn event(rng: &mut Rng) -> String {
    let event = serde_json::json!({
        "action": (["view", "click", "search", "buy"][rng.random_range(0..4)]),
        "agent": format!("Browser/{}.0 (Linux x86_64)", rng.random_range(90..130)),
        "customer": format!("{:016x}", rng.random::<u64>()),
        "path": format!("/shop/items/{}", rng.random_range(0..50_000)),
        "price": f64::from(rng.random_range(0..10_000)) / 100.0,
        "time": 1_800_000_000_000_i64 + rng.random_range(0..100_000),
    });
    event.to_string()
}

/// A request with acks=all.
pub(super) fn request<'a>(
    topic_id: Uuid,
    batches: impl Iterator<Item = (&'a PartitionIndex, &'a Batch)>,
) -> ProduceRequest {
    let partition_data = batches
        .map(|(&index, batch)| PartitionProduceData {
            index,
            records: Some(batch.pieces().cloned().collect()),
        })
        .collect();
    let topic_data = vec![TopicProduceData { topic_id, partition_data, ..Default::default() }];
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 30_000, topic_data }
}
