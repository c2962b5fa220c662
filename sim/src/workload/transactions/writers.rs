//! The processes that run transactions: writers, and processors that copy their records exactly
//! once.

use super::ledger::{RecordId, Status};
use super::{Context, pause};
use crate::plan::transactions::{INPUT, KEYED, OUTPUT};
use crate::random::Random as _;
use crate::world::process::{Consumer, Process, TransactionalProducer};
use klamm_client::GroupOffsets;
use klamm_client::consumer::{GroupConfig, Isolation, Protocol};
use klamm_client::producer::transactional::TransactionError;
use klamm_protocol::rng::Rng;
use std::time::Duration;

pub(super) const GROUP: &str = "txn-processors";
const KEYS: u32 = 8;
/// The longest time before a process starts another producer.
const RESTART: Duration = Duration::from_millis(500);
/// The same for a rival.
const RIVAL_RESTART: Duration = Duration::from_secs(12);

/// A producer that is ready.
struct Instance {
    producer: TransactionalProducer,
    id: String,
    ready: u64,
}

impl Instance {
    async fn start(it: &Process, context: &Context, rng: &mut Rng, role: &str) -> Option<Self> {
        let id = format!("{role}-{}", context.number % 2);
        let started = context.shared.borrow_mut().transactions.tick();
        let mut producer = it.transactional_producer_with(&id, |config| {
            config.transaction_timeout = context.knobs.timeout;
            config.allows_v2 = rng.random();
            config.producer.common.request_timeout =
                Duration::from_millis(if rng.random() { 1_000 } else { 3_000 });
            config.producer.delivery_timeout = Duration::from_secs(10);
            config.producer.linger = Duration::from_millis(rng.random_range(0..3));
        });
        producer.ready().await.ok()?;
        let ready = context.shared.borrow_mut().transactions.on_ready(&id, started);
        Some(Self { producer, id, ready })
    }

    /// Commits a transaction that has records.
    async fn commit(
        &mut self,
        context: &Context,
        offsets: Option<GroupOffsets>,
    ) -> Result<(), TransactionError> {
        let is_fenced = context.shared.borrow().transactions.is_fenced(&self.id, self.ready);
        let outcome = self.producer.commit(offsets).await;
        if is_fenced && outcome.is_ok() {
            context.check(|_| {
                Err(format!("a producer of {} committed after its successor was ready", self.id))
            });
        }
        outcome
    }
}

/// Waits before a producer starts. Returns `false` if the process should end instead.
async fn await_start(it: &Process, context: &Context, rng: &mut Rng, outlives_load: bool) -> bool {
    let is_rival = context.number >= 2;
    pause(it, rng, if is_rival { RIVAL_RESTART } else { RESTART }).await;
    !context.is_draining() || (outlives_load && !is_rival)
}

pub(super) async fn write(it: Process, context: Context) {
    let rng = &mut context.rng(&it, "writer");
    context.shared.borrow_mut().transactions.writers.remove(&context.number);
    while await_start(&it, &context, rng, false).await {
        let Some(mut instance) = Instance::start(&it, &context, rng, "writer").await else {
            continue;
        };
        context.shared.borrow_mut().transactions.writers.insert(context.number);
        while !context.is_draining() && transact(&it, &context, rng, &mut instance).await {
            let rest = context.shared.borrow().extra_pause;
            pause(&it, rng, context.knobs.think + rest).await;
        }
        context.shared.borrow_mut().transactions.writers.remove(&context.number);
    }
}

/// Runs one transaction. Returns whether the producer can run another.
async fn transact(it: &Process, context: &Context, rng: &mut Rng, instance: &mut Instance) -> bool {
    let records: Vec<Option<u32>> = (0..rng.random_range(1..6))
        .map(|_| rng.random_bool(0.4).then(|| rng.random_range(0..KEYS)))
        .collect();
    let txn = context.shared.borrow_mut().transactions.begin(records.clone());
    for (at, key) in records.into_iter().enumerate() {
        let value = RecordId { txn, at }.to_string();
        let (topic, key) = key.map_or((INPUT, value.clone()), |key| (KEYED, key.to_string()));
        instance.producer.send(topic, Some(&key), &value);
        // Some transactions span many of the others, and some time out.
        let most = if rng.random_ratio(1, 40) {
            context.knobs.timeout * 3 / 2
        } else {
            Duration::from_millis(20)
        };
        pause(it, rng, most).await;
    }
    let status = |status| context.check(|ledger| ledger.set_status(txn, status));
    match rng.random_range(0..100) {
        0..2 => false,
        2..30 => {
            status(Status::Aborted);
            instance.producer.abort().await.is_ok()
        }
        _ => {
            status(Status::Committing);
            let outcome = instance.commit(context, None).await;
            match outcome {
                Ok(()) => status(Status::Committed),
                Err(TransactionError::Aborted(_)) => status(Status::Aborted),
                Err(TransactionError::Fatal(_)) => return false,
            }
            true
        }
    }
}

pub(super) async fn process(it: Process, context: Context) {
    let rng = &mut context.rng(&it, "processor");
    context.shared.borrow_mut().transactions.is_processed |= context.number < 2;
    while await_start(&it, &context, rng, true).await {
        let Some(mut instance) = Instance::start(&it, &context, rng, "processor").await else {
            continue;
        };
        let mut consumer = it.consumer_with(|config| {
            let protocol = if context.has_consumer_protocol {
                Protocol::Consumer { assignor: None }
            } else {
                Protocol::Classic
            };
            let session_timeout = Duration::from_secs(2);
            let heartbeat_interval = Duration::from_millis(400);
            let max_poll_interval = Duration::from_secs(3);
            config.group = Some(GroupConfig {
                protocol,
                session_timeout,
                heartbeat_interval,
                max_poll_interval,
                auto_commit: None,
                ..GroupConfig::new(GROUP)
            });
            config.isolation = Isolation::ReadCommitted;
            config.common.request_timeout = Duration::from_secs(3);
        });
        consumer.subscribe(&[INPUT]);
        while copy(&it, &context, rng, &mut instance, &mut consumer).await {}
        consumer.close().await;
    }
}

/// Copies one poll's records in a transaction. Returns `false` if the consumer has to go back to
/// the group's offsets.
async fn copy(
    it: &Process,
    context: &Context,
    rng: &mut Rng,
    instance: &mut Instance,
    consumer: &mut Consumer,
) -> bool {
    let Ok(records) = consumer.poll().await else { return false };
    let Some(offsets) = consumer.offsets() else { return false };
    for text in records.iter().map(crate::world::process::Received::text) {
        instance.producer.send(OUTPUT, Some(&text), &text);
    }
    if !context.is_draining() {
        // A pause may outlast its membership, and make it a zombie.
        let most = if rng.random_ratio(1, 30) {
            Duration::from_secs(5)
        } else {
            Duration::from_millis(20)
        };
        pause(it, rng, most).await;
    }
    instance.commit(context, Some(offsets)).await.is_ok()
}
