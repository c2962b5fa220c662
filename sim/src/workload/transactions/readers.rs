//! The `read_committed` consumers, which pass every record to the ledger.

use super::ledger::Reading;
use super::writers::GROUP;
use super::{Context, pause};
use crate::plan::PARTITIONS;
use crate::plan::transactions::{INPUT, KEYED, OUTPUT};
use crate::random::Random as _;
use crate::workload::mixed_client;
use crate::world::process::{Consumer, Process};
use klamm_client::consumer::{Command, Event, GroupConfig, Isolation};
use klamm_protocol::rng::Rng;
use klamm_protocol::topic::TopicPartition;
use std::time::Duration;

/// A reader starts again from the beginning after at most this long, so that it also reads what
/// recovery and compaction have left.
const ROUND: Duration = Duration::from_secs(12);
/// The final reader continues this long after it has read everything, in case there is more.
const LINGER: Duration = Duration::from_secs(3);

struct Reader {
    consumer: Consumer,
    reading: Reading,
    is_polling: bool,
}

impl Reader {
    fn new(it: &Process, context: &Context, rng: &mut Rng) -> Self {
        let mut consumer = it.consumer_with(|config| {
            config.isolation = Isolation::ReadCommitted;
            config.rack = context.rack.clone().unwrap_or_default();
            config.common.request_timeout = Duration::from_secs(3);
            config.common.metadata_max_age = Duration::from_secs(5);
            config.partition_max_bytes = if rng.random() { 1 << 20 } else { 600 };
        });
        let parts = [INPUT, OUTPUT, KEYED].into_iter().flat_map(|topic| {
            (0..PARTITIONS as i32).map(move |index| TopicPartition::new(topic, index))
        });
        consumer.send_command(Command::Assign { parts: parts.collect() });
        Self { consumer, reading: Reading::default(), is_polling: false }
    }

    /// Reads until the simulated time `until`. Returns the number of records, or `None` if a batch
    /// is corrupt.
    async fn read(&mut self, it: &Process, context: &Context, until: Duration) -> Option<usize> {
        let mut count = 0;
        loop {
            if !std::mem::replace(&mut self.is_polling, true) {
                self.consumer.send_command(Command::Poll { max_records: 500 });
            }
            let event = tokio::select! {
                biased;
                () = it.sleep(until.saturating_sub(it.elapsed())) => return Some(count),
                event = self.consumer.event() => event,
            };
            let Event::Records { records } = event else { return None };
            self.is_polling = false;
            for (part, records) in &records {
                let is_foreign = |key: &[u8]| key.starts_with(mixed_client::KEY_PREFIX.as_bytes());
                for record in
                    records.iter().filter(|it| !it.payload.key.as_deref().is_some_and(is_foreign))
                {
                    let text = String::from_utf8_lossy(
                        record.payload.value.as_deref().unwrap_or_default(),
                    );
                    let (part, offset) = ((&*part.topic, part.partition), record.offset.0);
                    context.check(|ledger| ledger.on_read(&mut self.reading, part, offset, &text));
                    count += 1;
                }
            }
        }
    }
}

pub(super) async fn read_continuously(it: Process, context: Context) {
    let rng = &mut context.rng(&it, "reader");
    while !context.is_draining() {
        let until = it.elapsed() + ROUND.mul_f64(rng.random());
        Reader::new(&it, &context, rng).read(&it, &context, until).await;
        pause(&it, rng, Duration::from_millis(200)).await;
    }
}

pub(super) async fn read_all(it: Process, context: Context) {
    let rng = &mut context.rng(&it, "last reader");
    let mut reader = Reader::new(&it, &context, rng);
    let mut complete_since = it.elapsed();
    while it.elapsed() < complete_since + LINGER {
        let count = reader.read(&it, &context, it.elapsed() + Duration::from_millis(500)).await;
        if count.is_none() {
            it.sleep(Duration::from_millis(200)).await;
            reader = Reader::new(&it, &context, rng);
        }
        let ledger = &mut context.shared.borrow_mut().transactions;
        ledger.read += count.unwrap_or(0);
        ledger.missing = ledger.missing(&reader.reading, context.is_trimmed);
        if ledger.missing.is_some() {
            complete_since = it.elapsed();
        }
    }
    context.shared.borrow_mut().finished += 1;
}

/// Repeatedly starts consumers at the processors' offsets, so that some of them fetch the offsets
/// while a transaction is committing them.
pub(super) async fn watch_offsets(it: Process, context: Context) {
    let rng = &mut context.rng(&it, "offset watcher");
    while !context.is_draining() {
        let mut consumer = it.consumer_with(|config| {
            config.isolation = Isolation::ReadCommitted;
            config.group = Some(GroupConfig { auto_commit: None, ..GroupConfig::new(GROUP) });
        });
        consumer.send_command(Command::Assign {
            parts: (0..PARTITIONS as i32).map(|index| TopicPartition::new(INPUT, index)).collect(),
        });
        consumer.send_command(Command::Poll { max_records: 1 });
        pause(&it, rng, Duration::from_secs(1)).await;
    }
}
