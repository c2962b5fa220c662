//! Bounds the producer ids and aborted transactions of the local replicas.
//!
//! A leader rejects new producers at the limits. Markers and replicated batches cannot be rejected,
//! so beyond the limits they evict the producers that have only a marker. A producer with batches
//! is never evicted, because its retries would be appended twice. The reasons are in ADR 0017.

use super::ReplicaManager;
use crate::broker::context::Context;
use klamm_config::Layers;
use klamm_config::limits::{Limit, Limits};
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionId, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::time::{Instant, Throttle, Timestamp};
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::{guard, mutant};
use std::time::Duration;

/// A partition accepts this many producers even at the broker's limit, so that a flood on some
/// partitions does not lock out the others.
const PRODUCERS_RESERVED: usize = 32;
/// Partitions with fewer producers than this share another eighth of the broker's limit.
const FEW_PRODUCERS: usize = 1000;
/// A partition accepts this many aborted transactions even at the broker's limit.
const ABORTS_RESERVED: usize = 1000;
/// How long a count of all producers is used. Counting reads every partition.
const RECOUNT: Duration = Duration::from_secs(1);
/// Expiry reads every producer. Rejections cause it at most as often as it takes to read this many
/// per second.
const EXPIRY_RATE: usize = 100_000;
/// How long the batches behind a rejected one wait for its retry.
const RETRY_WAIT: Duration = Duration::from_secs(5);
/// The rejected batches that are remembered.
const REJECTED_MAX: usize = 10_000;

#[derive(Clone, Debug)]
pub(super) struct ProducerLimits {
    limits: Limits,
    /// Producers of all local replicas at the last count, plus those added since.
    producers: usize,
    /// Aborted transactions of all local replicas at the last count.
    aborts: usize,
    recount_at: Instant,
    /// When a rejection may next cause an expiry.
    expire_at: Instant,
    /// Producers added beyond the broker's limit since the last eviction.
    excess: usize,
    /// How many producers each log has forgotten that recovery may replay.
    forgotten: SortedMap<PartitionId, usize>,
    /// The first rejected batch of new producers, and until when its retry is awaited.
    rejected: SortedMap<(PartitionId, ProducerId, ProducerEpoch), (Sequence, Instant)>,
    warnings: Throttle,
}

impl ProducerLimits {
    pub(super) fn new(layers: Layers<'_>) -> Self {
        Self {
            limits: Limits::new(layers),
            producers: 0,
            aborts: 0,
            recount_at: Instant::default(),
            expire_at: Instant::default(),
            excess: 0,
            forgotten: SortedMap::new(),
            rejected: SortedMap::new(),
            warnings: Throttle::default(),
        }
    }

    /// The limit that a batch would exceed.
    fn exceeded(&self, log: &Log, header: &BatchHeader) -> Option<Limit> {
        let here = log.producers().len();
        let per_broker = self.limits.get(Limit::BrokerProducers);
        let aborts_max = self.limits.get(Limit::AbortedTransactions);
        let headroom = if here < FEW_PRODUCERS.min(per_broker / 8) { per_broker / 8 } else { 0 };
        if opens_transaction(log, header)
            && aborts(log) >= ABORTS_RESERVED.min(aborts_max)
            && self.aborts >= aborts_max
        {
            Some(Limit::AbortedTransactions)
        } else if log.producers().get(header.producer_id).is_some() {
            None
        } else if here >= self.limits.get(Limit::PartitionProducers) {
            Some(Limit::PartitionProducers)
        } else {
            (here >= PRODUCERS_RESERVED && self.producers >= per_broker + headroom)
                .then_some(Limit::BrokerProducers)
        }
    }

    /// Logs a rejection, and returns its message for the client.
    fn report(&mut self, cx: &mut Context, log: &Log, limit: Limit) -> String {
        let (what, advice) = if limit == Limit::AbortedTransactions {
            ("transactions", "delete old records")
        } else {
            ("producer ids", "reuse producers, lower producer.id.expiration.ms")
        };
        let message =
            format!("rejecting new {what}: {} ({}) reached", limit.key(), self.limits.get(limit));
        if self.warnings.allows(cx.now()) {
            cx.warn(format!("{}: {message}; {advice} or raise the limit", log.name()));
        }
        message
    }
}

impl ReplicaManager {
    pub(crate) fn limits(&self) -> Limits {
        self.producer_limits.limits
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.producer_limits.limits = limits;
    }

    /// Whether a leader has room for the producer and the transaction of a batch. The error is a
    /// message for the client, which should retry.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        header: &BatchHeader,
    ) -> Result<(), String> {
        let Some(log) = self.log(id).filter(|_| header.is_idempotent()) else { return Ok(()) };
        let is_new = log.producers().get(header.producer_id).is_none();
        if !is_new && !opens_transaction(log, header) {
            return Ok(());
        }
        // A new producer may start at any sequence, so a batch behind a rejected one would be
        // appended out of order.
        let key = (id, header.producer_id, header.producer_epoch);
        let awaited = self
            .producer_limits
            .rejected
            .get(&key)
            .filter(|(_, until)| is_new && cx.now() < *until);
        let overtakes = awaited.is_some_and(|(first, _)| first.0 < header.base_sequence.0);
        if guard!(RejectedBatchOvertaken, overtakes) {
            return Err("an earlier batch of this producer was rejected at a limit".to_owned());
        }
        self.recount(cx, id);
        // Recovery and replication replay producers that have expired.
        let is_at_limit =
            self.log(id).is_some_and(|log| self.producer_limits.exceeded(log, header).is_some());
        if is_new && is_at_limit && self.producer_limits.expire_at <= cx.now() {
            self.expire_producers_early(cx);
        }
        let (state, Some(log)) =
            (&mut self.producer_limits, self.table.get(&id).and_then(Partition::open_log))
        else {
            return Ok(());
        };
        let Some(limit) = state.exceeded(log, header) else { return Ok(()) };
        if state.rejected.len() >= REJECTED_MAX {
            state.rejected.clear();
        }
        state.rejected.insert(key, (header.base_sequence, cx.now().after(RETRY_WAIT)));
        Err(state.report(cx, log, limit))
    }

    /// Whether there is room for a marker. A transaction also needs one where it has written
    /// nothing, and no limit on producers holds that back.
    pub(crate) fn admits_marker(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        producer: ProducerId,
    ) -> bool {
        self.recount(cx, id);
        let Some((dir, producers)) = self
            .get(id)
            .and_then(|partition| Some((partition.dir, partition.open_log()?.producers())))
        else {
            return false;
        };
        if producers.transactions().first_offset(producer).is_some() {
            return true;
        }
        if producers.get(producer).is_some()
            || guard!(MarkersLimited, producer < image.next_producer_id())
        {
            return self.storage.has_room_for_markers(dir);
        }
        // The controller has not assigned this id, or this broker will learn of it before the
        // coordinator retries.
        let ProducerLimits { limits, producers: total, .. } = &self.producer_limits;
        !self.storage.is_full(dir)
            && producers.len() < limits.get(Limit::PartitionProducers) / 2
            && *total < limits.get(Limit::BrokerProducers) / 2
    }

    /// An append has added a producer to a log.
    pub(super) fn on_producer_added(&mut self, cx: &mut Context, id: PartitionId) {
        self.producer_limits.producers += 1;
        self.recount(cx, id);
        let state = &mut self.producer_limits;
        let limit = state.limits.get(Limit::BrokerProducers);
        state.excess += usize::from(state.producers > limit);
        // Eviction reads every producer, so it waits for a number of additions in proportion to
        // them.
        if guard!(MarkersNeverEvicted, state.excess > state.producers / 5) {
            state.excess = 0;
            self.expire_producers_early(cx);
            if self.producer_limits.producers > limit {
                self.forget_producers(cx, Log::evict_marker_only_producers);
            }
        }
    }

    /// Removes the producers whose last append was before `before`, from all logs.
    pub(crate) fn expire_producers(&mut self, cx: &mut Context, before: Timestamp) {
        self.forget_producers(cx, |log| log.expire_producers(before));
    }

    /// Expires producers ahead of the periodic check.
    fn expire_producers_early(&mut self, cx: &mut Context) {
        self.expire_producers(
            cx,
            Timestamp(
                cx.time().earliest().0.saturating_sub(self.limits().producer_expiration_ms()),
            ),
        );
        let state = &mut self.producer_limits;
        state.expire_at =
            cx.now().after(Duration::from_secs((1 + state.producers / EXPIRY_RATE) as u64));
    }

    /// Recovery replays the active segments, with the producers that were forgotten since they
    /// began. They are rolled before those are too many.
    fn forget_producers(&mut self, cx: &mut Context, forget: impl Fn(&mut Log)) {
        let (state, mut remaining) = (&mut self.producer_limits, 0);
        for (id, log) in self
            .table
            .values_mut()
            .filter_map(|partition| Some((partition.id, partition.open_log_mut()?)))
        {
            let before = log.producers().len();
            forget(log);
            remaining += log.producers().len();
            if log.producers().len() < before {
                *state.forgotten.entry(id).or_default() += before - log.producers().len();
            }
        }
        guard!(ProducersCountedOnce, state.producers = remaining);
        state.forgotten.retain(|id, _| self.table.contains_key(id));
        if state.forgotten.values().sum::<usize>() <= state.limits.get(Limit::BrokerProducers) / 4 {
            return;
        }
        let due = state.forgotten.extract_if(.., |id, count| {
            *count > PRODUCERS_RESERVED && !self.storage.is_full(self.table[id].dir)
        });
        for id in due.map(|(id, _)| id).collect::<Vec<_>>() {
            if self.log(id).is_some_and(|log| log.segments().active().bytes > 0) {
                self.update_log(cx, id, Log::roll_segment);
            }
        }
    }

    /// Updates the broker's totals, if they are old and can matter to this partition.
    fn recount(&mut self, cx: &Context, id: PartitionId) {
        let aborts_reserved = ABORTS_RESERVED.min(self.limits().get(Limit::AbortedTransactions));
        let matters = self.log(id).is_some_and(|log| {
            log.producers().len() >= PRODUCERS_RESERVED || aborts(log) >= aborts_reserved
        });
        let state = &mut self.producer_limits;
        if matters && state.recount_at <= cx.now() {
            let logs = || self.table.values().filter_map(Partition::open_log);
            (state.producers, state.aborts) =
                (logs().map(|log| log.producers().len()).sum(), logs().map(aborts).sum());
            state.recount_at = cx.now().after(RECOUNT);
            mutant!(ProducersCountedOnce, state.recount_at = Instant(u64::MAX));
        }
    }
}

fn opens_transaction(log: &Log, header: &BatchHeader) -> bool {
    header.is_transactional()
        && log.producers().transactions().first_offset(header.producer_id).is_none()
}

/// An aborted transaction takes memory until retention or compaction removes its records.
fn aborts(log: &Log) -> usize {
    log.producers().transactions().aborted().iter().len()
}
