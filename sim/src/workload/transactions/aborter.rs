//! A producer that aborts each transaction without waiting for its batch, by `EndTxn` or by bumping
//! its own epoch (KIP-360).
//!
//! It has no rival, so little can fence it. The oracle checks its responses, and no
//! `read_committed` reader may see its records.

use super::Context;
use crate::plan::PARTITIONS;
use crate::plan::transactions::{INPUT, KEYED};
use crate::plan::{Fault, Plan};
use crate::random::Random as _;
use crate::workload::script::{Outcome, Script, ScriptActor, Transactor, both, require_ok};
use crate::world::actor::Actor;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, ProducerId};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use std::time::Duration;

const ID: &str = "aborter";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);
/// A transaction begins this long before a `delay-message` fault, and sends its batch at the
/// fault's time.
const LEAD: Duration = Duration::from_millis(400);
const NEW_INSTANCE: (ProducerId, ProducerEpoch) = (ProducerId::NONE, ProducerEpoch(-1));

pub(super) fn client(context: Context, plan: &Plan) -> Box<dyn Actor> {
    let delays = plan
        .faults
        .iter()
        .filter(|(_, fault)| matches!(fault, Fault::DelayMessage { .. }))
        .map(|(at, _)| Instant(*at));
    let delays = delays.collect();
    let brokers = plan.brokers().collect();
    let shared = context.shared.clone();
    let rng = rng::stream(context.seed, "transactional aborter");
    let main = move |script| {
        Aborter { script, context, rng, delays, producer: NEW_INSTANCE, is_epoch_unused: false }
            .run(brokers)
    };
    Box::new(ScriptActor::new(&shared, REQUEST_TIMEOUT, main))
}

struct Aborter {
    script: Script,
    context: Context,
    rng: Rng,
    delays: Vec<Instant>,
    producer: (ProducerId, ProducerEpoch),
    /// Each epoch has one batch, whose sequence is 0.
    is_epoch_unused: bool,
}

impl Aborter {
    async fn run(mut self, brokers: Vec<u32>) {
        let batches = self.script.fork();
        let mut source = 0;
        while !self.context.is_draining() {
            let has_topics = self.context.shared.borrow().topics_created;
            let rest = self.context.shared.borrow().extra_pause;
            if has_topics && self.transact(&batches, brokers[source % brokers.len()]).await.is_err()
            {
                source += 1;
            }
            let pause = (PAUSE + rest).mul_f64(self.rng.random());
            self.script
                .sleep(pause.min(self.until_next_delay().saturating_sub(LEAD)).max(PAUSE / 50))
                .await;
        }
    }

    fn until_next_delay(&self) -> Duration {
        let now = self.script.now();
        self.delays.iter().find(|at| **at > now).map_or(Duration::MAX, |at| at.since(now))
    }

    async fn transact(&mut self, batches: &Script, source: u32) -> Outcome {
        let coordinator = self.script.coordinator(source, 1, ID).await?;
        if !self.is_epoch_unused {
            self.bump(coordinator).await?;
        }
        let (partition, leader) = self.choose_partition(source, coordinator).await?;
        let producer = Transactor::new(ID, self.producer);
        let since = self.script.now();
        self.is_epoch_unused = false;
        self.script.call(coordinator, producer.add_request([partition])).await?;
        let mut head_start = self.script.now().since(since).mul_f64(self.rng.random());
        let is_delayed = self.until_next_delay() <= LEAD;
        if is_delayed {
            self.script.sleep(self.until_next_delay()).await;
            // A delayed message is overtaken only if the abort has let it be sent.
            head_start = 4 * head_start + LEAD / 8;
        }
        let request = producer.produce_request(self.script.wall(), partition);
        let abort = async {
            self.script.sleep(head_start).await;
            // A bump alone would fence a late batch.
            if self.rng.random_ratio(1, if is_delayed { 4 } else { 2 }) {
                return self.bump(coordinator).await;
            }
            self.script.call_ok(coordinator, producer.end_request(false)).await.map(drop)
        };
        // A failure of one request must not cancel the other.
        both(async { Ok(batches.call(leader, request).await) }, async { Ok(abort.await) }).await?.1
    }

    /// Prefers a partition on another node than the coordinator, because only messages between
    /// nodes can overtake each other.
    async fn choose_partition(
        &mut self,
        source: u32,
        coordinator: u32,
    ) -> Outcome<((&'static str, i32), u32)> {
        let mut attempts = 3;
        loop {
            let partition = (
                if self.rng.random() { INPUT } else { KEYED },
                self.rng.random_range(0..PARTITIONS).cast_signed(),
            );
            let (leader, _) = self.script.leader(source, partition).await?;
            attempts -= 1;
            if leader != coordinator || attempts == 0 {
                return Ok((partition, leader));
            }
        }
    }

    /// If this fails, the next transaction begins by repeating it.
    async fn bump(&mut self, coordinator: u32) -> Outcome {
        let request = InitProducerIdRequest {
            transactional_id: Some(ID.to_owned()),
            transaction_timeout_ms: i32::try_from(self.context.knobs.timeout.as_millis())
                .expect("a few seconds"),
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            ..Default::default()
        };
        let response = self.script.call(coordinator, request).await?;
        match response.error_code {
            ErrorCode::NONE if self.rng.random_ratio(1, 10) => {
                return Err("the response is treated as lost".to_owned());
            }
            ErrorCode::NONE => {
                (self.producer, self.is_epoch_unused) =
                    ((response.producer_id, response.producer_epoch), true)
            }
            ErrorCode::PRODUCER_FENCED => self.producer = NEW_INSTANCE,
            _ => {}
        }
        require_ok("InitProducerId", response.error_code)
    }
}
