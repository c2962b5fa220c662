//! Reads all partitions of a topic in a fetch session, and looks only at the batch headers.

use super::Client;
use super::connection::{Broker, Connection};
use anyhow::{Result, ensure};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::batch::BatchHeader;
use std::collections::BTreeMap;

/// Java's `fetch.max.bytes`.
const MAX_BYTES: i32 = 50 << 20;

#[derive(clap::Args)]
pub(super) struct Options {
    topic: String,
    #[arg(long)]
    connections: usize,
    /// `max.partition.fetch.bytes`.
    #[arg(long)]
    partition_bytes: i32,
    /// Stay at the end of a partition, and do not start again.
    #[arg(long)]
    once: bool,
}

impl Options {
    /// The connections divide the partitions among them, like the members of a group.
    pub(super) async fn clients(&self, broker: &Broker) -> Result<Vec<Fetcher>> {
        let topic = broker.topic(&self.topic).await?;
        let mut clients = Vec::new();
        for share in topic.partitions.chunks(topic.partitions.len().div_ceil(self.connections)) {
            let topics = vec![FetchTopic { topic_id: topic.id, ..Default::default() }];
            clients.push(Fetcher {
                connection: broker.connect().await?,
                request: FetchRequest {
                    max_wait_ms: 500,
                    min_bytes: 1,
                    max_bytes: MAX_BYTES,
                    session_epoch: 0,
                    topics,
                    ..Default::default()
                },
                partition_bytes: self.partition_bytes,
                repeats: !self.once,
                moved: share.iter().map(|&partition| (partition, Offset::ZERO)).collect(),
            });
        }
        Ok(clients)
    }
}

pub(super) struct Fetcher {
    connection: Connection,
    request: FetchRequest,
    partition_bytes: i32,
    repeats: bool,
    /// The fetch offsets that the session does not have yet.
    moved: BTreeMap<PartitionIndex, Offset>,
}

impl Client for Fetcher {
    async fn step(&mut self) -> Result<u64> {
        let mut request = self.request.clone();
        for (partition, fetch_offset) in std::mem::take(&mut self.moved) {
            request.topics[0].partitions.push(FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes: self.partition_bytes,
                ..Default::default()
            });
        }
        let response = self.connection.call(request).await?;
        ensure!(response.session_id != 0, "the broker created no fetch session");
        self.request.session_id = response.session_id;
        self.request.session_epoch += 1;

        let mut records = 0;
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let bytes = partition.records.as_ref().and_then(|it| it.bytes()).unwrap_or_default();
            let mut rest = &bytes[..];
            // The last batch can be incomplete.
            while let Ok(header) = BatchHeader::read(rest)
                && let Some(after) = rest.get(header.bytes as usize..)
            {
                let is_last = header.next_offset() == partition.high_watermark;
                let next =
                    if is_last && self.repeats { Offset::ZERO } else { header.next_offset() };
                self.moved.insert(partition.partition_index, next);
                records += u64::try_from(header.records)?;
                rest = after;
            }
        }
        Ok(records)
    }
}
