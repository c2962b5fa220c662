//! Producers of transaction version 2. Each transaction writes to every partition of a topic, and
//! commits an offset.

use super::Client;
use super::connection::{Broker, Connection, Topic};
use super::produce::{self, Values};
use anyhow::Result;
use klamm_protocol::Call;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Sequence;
use klamm_protocol::rng;
use klamm_protocol::wire::api::end_txn::EndTxnRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity};
use klamm_sys::clock::Clock;
use std::time::Duration;

const BATCH_RECORDS: usize = 10;
const VALUE_BYTES: usize = 100;
/// The error while the markers of the previous transaction are being written.
const BUSY: ErrorCode = ErrorCode::CONCURRENT_TRANSACTIONS;
const BACKOFF: Duration = Duration::from_millis(20);

#[derive(clap::Args)]
pub(super) struct Options {
    topic: String,
    #[arg(long)]
    connections: usize,
}

impl Options {
    pub(super) async fn clients(&self, broker: &Broker) -> Result<Vec<Producer>> {
        let (mut rng, now) = (rng::stream(0, "values"), Clock::new().now().wall);
        let mut batch = BatchBuilder::new(Compression::None, None);
        for _ in 0..BATCH_RECORDS {
            batch.push(now, &Values::Json.payload(VALUE_BYTES, &mut rng));
        }
        let mut clients = Vec::new();
        for index in 0..self.connections {
            let (name, mut connection) =
                (format!("{}-{index}", self.topic), broker.connect().await?);
            let request = InitProducerIdRequest {
                transactional_id: Some(name.clone()),
                transaction_timeout_ms: 60_000,
                ..Default::default()
            };
            let response = connection.call(request).await?;
            let (id, epoch) = (response.producer_id, response.producer_epoch);
            // Each transaction has its own epoch, so its sequences start at 0.
            let identity = Identity { id, epoch, sequence: Sequence(0) };
            let topic = broker.topic(&self.topic).await?;
            clients.push(Producer { connection, name, identity, topic, batch: batch.clone() });
        }
        Ok(clients)
    }
}

pub(super) struct Producer {
    connection: Connection,
    /// The transactional id, and the group.
    name: String,
    identity: Identity,
    topic: Topic,
    batch: BatchBuilder,
}

impl Producer {
    async fn retry<C: Call + Clone>(
        &mut self,
        request: C,
        is_busy: fn(&C::Response) -> bool,
    ) -> Result<()> {
        while is_busy(&self.connection.call_allowing(request.clone(), BUSY).await?) {
            tokio::time::sleep(BACKOFF).await;
        }
        Ok(())
    }
}

impl Client for Producer {
    async fn step(&mut self) -> Result<u64> {
        let (producer_id, producer_epoch) = (self.identity.id, self.identity.epoch);
        let batch = self.batch.clone().finish_transactional(self.identity);
        let batches = self.topic.partitions.iter().map(|partition| (partition, &batch));
        let write = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            ..produce::request(self.topic.id, batches)
        };
        self.retry(write, |response| {
            let topics = response.responses.iter();
            topics.flat_map(|it| &it.partition_responses).any(|it| it.error_code == BUSY)
        })
        .await?;

        let offsets = TxnOffsetCommitRequest {
            transactional_id: self.name.clone(),
            group_id: self.name.clone(),
            producer_id,
            producer_epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                topic_id: self.topic.id,
                partitions: vec![TxnOffsetCommitRequestPartition::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.retry(offsets, |response| {
            response.topics.iter().flat_map(|it| &it.partitions).any(|it| it.error_code == BUSY)
        })
        .await?;

        let transactional_id = self.name.clone();
        let end = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: true };
        let response = self.connection.call(end).await?;
        (self.identity.id, self.identity.epoch) = (response.producer_id, response.producer_epoch);
        Ok(1)
    }
}
