//! Limits on the number of producer ids per partition and per broker, and on the number of aborted transactions.

use super::table::ReplicaTable;
use crate::broker::context::Context;
use crate::config::Properties;
use crate::config::limits::Limits;
use crate::error::ErrorCode;
use crate::log::Log;
use crate::mutant;
use crate::partition::{Partition, PartitionId};
use crate::time::{Instant, Throttle};
use crate::wire::batch::BatchHeader;
use std::time::Duration;

/// A partition accepts this many producers even at the broker's limit, so that a flood on some partitions does not lock out the others.
const PRODUCERS_RESERVED: usize = 32;
/// The same for aborted transactions.
const ABORTS_RESERVED: usize = 1000;
/// How long a count of all producers is used. Counting reads every partition.
const RECOUNT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct ProducerLimits {
    limits: Limits,
    /// Producers of all local replicas at the last count, plus those admitted since.
    producers: usize,
    /// Aborted transactions of all local replicas at the last count.
    aborts: usize,
    recount_at: Instant,
    warnings: Throttle,
}

impl ProducerLimits {
    pub(super) fn new(fixed: &Properties) -> Self {
        Self { limits: Limits::of(fixed), producers: 0, aborts: 0, recount_at: Instant::default(), warnings: Throttle::default() }
    }

    /// Whether a leader has room for the producer of this batch. Known producers are never evicted: their retries would be appended twice.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED`, as in KIP-936: the client retries, and succeeds when idle producers have expired.
    pub(super) fn admit(&mut self, cx: &mut Context, table: &ReplicaTable, id: PartitionId, header: &BatchHeader) -> Result<(), ErrorCode> {
        if !header.is_idempotent() {
            return Ok(());
        }
        let Some(log) = table.get(&id).and_then(Partition::leader).map(|leader| &leader.log) else { return Ok(()) };
        if header.is_transactional() && log.producers().transactions().first_offset(header.producer_id).is_none() {
            self.admit_transaction(cx, table, log)?;
        }
        if log.producers().get(header.producer_id).is_some() {
            return Ok(());
        }
        let here = log.producers().len();
        if here >= PRODUCERS_RESERVED {
            self.recount(cx, table);
        }
        let (key, limit) = if here >= self.limits.partition_producers {
            ("producer.id.max.per.partition", self.limits.partition_producers)
        } else if here >= PRODUCERS_RESERVED && self.producers >= self.limits.broker_producers {
            ("producer.id.max.per.broker", self.limits.broker_producers)
        } else {
            self.producers += 1;
            return Ok(());
        };
        if self.warnings.allows(cx.now()) {
            let advice = "reuse producers, lower producer.id.expiration.ms or raise the limit";
            cx.warn(format!("{}: rejecting new producer ids: {key} ({limit}) reached; {advice}", log.name()));
        }
        Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)
    }

    /// Whether a leader has room for a marker of a producer that it does not know. Markers get twice the limits, so that a flood of ordinary
    /// producers does not keep transactions from ending.
    pub(super) fn admits_marker(&mut self, cx: &Context, table: &ReplicaTable, log: &Log) -> bool {
        let here = log.producers().len();
        if here >= PRODUCERS_RESERVED {
            self.recount(cx, table);
        }
        let has_room = here / 2 < self.limits.partition_producers
            && (here / 2 < PRODUCERS_RESERVED || self.producers / 2 < self.limits.broker_producers);
        self.producers += usize::from(has_room);
        has_room
    }

    /// An aborted transaction takes memory until retention or compaction removes its records.
    fn admit_transaction(&mut self, cx: &mut Context, table: &ReplicaTable, log: &Log) -> Result<(), ErrorCode> {
        let limit = self.limits.broker_aborts;
        if aborts(log) < ABORTS_RESERVED.min(limit) {
            return Ok(());
        }
        self.recount(cx, table);
        if self.aborts < limit {
            return Ok(());
        }
        if self.warnings.allows(cx.now()) {
            let advice = "delete old records or raise the limit";
            cx.warn(format!("{}: rejecting new transactions: transaction.aborted.max.per.broker ({limit}) reached; {advice}", log.name()));
        }
        Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED)
    }

    fn recount(&mut self, cx: &Context, table: &ReplicaTable) {
        if self.recount_at <= cx.now() {
            let logs = || table.values().filter_map(Partition::open_log);
            (self.producers, self.aborts) = (logs().map(|log| log.producers().len()).sum(), logs().map(aborts).sum());
            self.recount_at = if mutant!(ProducersCountedOnce) { Instant(u64::MAX) } else { cx.now().after(RECOUNT) };
        }
    }
}

fn aborts(log: &Log) -> usize {
    log.producers().transactions().aborted().iter().len()
}
