//! An idempotent producer that sends raw batches one at a time, including duplicates of
//! acknowledged batches, batches with an old epoch and batches after a sequence gap. Every response
//! is predictable, whatever faults the node has had.

use super::script::Client;
use crate::random::Random as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The topic that only this producer writes to.
pub const TOPIC: &str = "sequences";
/// The number of batches per producer that a broker retains for deduplication (KAFKA-5494).
const REMEMBERED: usize = 5;
const THINK_MAX: Duration = Duration::from_millis(400);

/// A batch's position in its producer's sequence.
#[derive(Clone, Copy)]
struct Sent {
    epoch: i16,
    sequence: i32,
    records: i32,
}

impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}, sequence {}, {} records", self.epoch, self.sequence, self.records)
    }
}

pub(super) async fn run(mut client: Client, seed: u64) {
    client.await_topics().await;
    let Some(id) = client.init_producer_id(THINK_MAX / 2).await else { return };
    let rng = rng::stream(seed, "sequence actor");
    let mut producer = Producer { client, rng, id, acknowledged: VecDeque::new() };
    while producer.turn().await {
        producer.send_any().await;
    }
}

struct Producer {
    client: Client,
    rng: Rng,
    id: ProducerId,
    /// The newest batches of the current epoch, with their offsets.
    acknowledged: VecDeque<(Sent, i64)>,
}

impl Producer {
    async fn turn(&mut self) -> bool {
        self.client.turn(THINK_MAX.mul_f64(self.rng.random_range(0.1..1.0))).await
    }

    async fn send_any(&mut self) {
        let records = self.rng.random_range(1..4);
        // An invalid batch can be rejected only after the broker has seen a valid one.
        let Some(&(newest, _)) = self.acknowledged.back() else {
            return self.write(Sent { epoch: 0, sequence: 0, records }).await;
        };
        let (epoch, sequence) = (newest.epoch, newest.sequence + newest.records);
        match self.rng.random_range(0..20) {
            0..6 => self.send_duplicate().await,
            6 if epoch > 0 => {
                let zombie = Sent { epoch: epoch - 1, ..newest };
                self.send_invalid(zombie, &format!("the producer epoch is {epoch}")).await;
            }
            7 => {
                let after_gap = Sent { epoch, sequence: sequence + 7, records };
                self.send_invalid(after_gap, &format!("the next sequence is {sequence}")).await;
            }
            8 => {
                self.acknowledged.clear();
                self.write(Sent { epoch: epoch + 1, sequence: 0, records }).await;
            }
            _ => self.write(Sent { epoch, sequence, records }).await,
        }
    }

    /// Retries the next batch until it is acknowledged, or the run is draining.
    async fn write(&mut self, sent: Sent) {
        let base = loop {
            match self.send(sent).await {
                Some((ErrorCode::NONE, base)) => break base,
                Some((code, _)) => {
                    self.violation(format!("the next batch [{sent}] was rejected with {code}"))
                }
                None => {}
            }
            if !self.turn().await {
                return;
            }
        };
        let end = self.acknowledged.back().map(|(before, at)| at + i64::from(before.records));
        if let Some(end) = end.filter(|end| base < *end) {
            self.violation(format!(
                "the batch [{sent}] was written at offset {base}, but earlier batches end at {end}"
            ));
        }
        self.acknowledged.push_back((sent, base));
        if self.acknowledged.len() > REMEMBERED {
            self.acknowledged.pop_front();
        }
    }

    async fn send_duplicate(&mut self) {
        let (sent, offset) = self.acknowledged[self.rng.random_range(0..self.acknowledged.len())];
        if let Some((code, base)) = self.send(sent).await
            && (code, base) != (ErrorCode::NONE, offset)
        {
            self.violation(format!(
                "a retry of the batch [{sent}] acknowledged at offset {offset} returned {code} and \
                 offset {base}"
            ));
        }
    }

    async fn send_invalid(&mut self, sent: Sent, why: &str) {
        if let Some((ErrorCode::NONE, _)) = self.send(sent).await {
            self.violation(format!("the batch [{sent}] was accepted although {why}"));
        }
    }

    /// Returns the error code and the base offset. It ignores errors that are unrelated to
    /// sequences, or that may come from a deposed leader.
    async fn send(&mut self, sent: Sent) -> Option<(ErrorCode, i64)> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        for at in 0..sent.records {
            let value = Some(format!("{}:{}", sent.epoch, sent.sequence + at).into());
            builder.push(self.client.wall(), &Payload { key: None, value, headers: Vec::new() });
        }
        let (epoch, sequence) = (ProducerEpoch(sent.epoch), Sequence(sent.sequence));
        let batch = builder.finish(Identity { id: self.id, epoch, sequence });
        let result = self.client.produce((TOPIC, 0), &batch).await.ok()?;
        let is_relevant = match result.error_code {
            ErrorCode::NONE => true,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::INVALID_PRODUCER_EPOCH => {
                !self.client.may_be_at_stale_leader()
            }
            _ => false,
        };
        is_relevant.then_some((result.error_code, result.base_offset.0))
    }

    fn violation(&self, what: String) {
        self.client.violation(format!("idempotent producer: {what}"));
    }
}
