//! Finds the records of a share partition, and acquires them.
//!
//! Recent batches come from memory, and older ones are sent from their file. The store loads them
//! only if the broker has to know each batch: its producer if it may be aborted, its last offset if
//! compaction may have left a gap after it, and its type if it is delivered again.
//!
//! A transaction marker is never acquired from a batch that the broker knows. A client should
//! acknowledge a marker as a gap, but librdkafka does not always, and the window would stop there.

use crate::broker::replica::CachedBlock;
use klamm_config::share::ShareSettings;
use klamm_coordinator::share::{Demand, Span, Window};
use klamm_log::log::aborted::AbortedTxn;
use klamm_log::partition::leader::Leader;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::guard;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::share_fetch::AcquiredRecords;
use klamm_protocol::wire::batch::Batch;

/// Bytes of one partition that are loaded for a response.
const LOADED_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) from: Offset,
    /// The store stops at the last batch boundary up to here.
    wanted_until: Offset,
    /// The high watermark or the last stable offset.
    until: Offset,
    /// Taken before the read: compaction removes the records first, and then these.
    aborted: Vec<AbortedTxn>,
    is_compacted: bool,
    /// Whether `from` was acquired before, perhaps as a marker that was sent from its file.
    is_redelivery: bool,
    /// Whether the first batch ends after `wanted_until`, and is read alone.
    is_single: bool,
}

impl Read {
    /// `None` if there is nothing to acquire.
    pub(super) fn plan(
        leader: &Leader,
        is_compacted: bool,
        window: &Window,
        settings: &ShareSettings,
        demand: &Demand,
    ) -> Option<Self> {
        let end = if settings.is_read_committed {
            leader.last_stable_offset()
        } else {
            leader.high_watermark()
        };
        let (from, wanted_until) =
            window.next_range(settings, demand.records).filter(|(from, _)| *from < end)?;
        let is_filtered = guard!(ShareDeliversAborted, settings.is_read_committed);
        let is_listed_here = is_filtered && from >= leader.log.start();
        let (aborted, until) = if is_listed_here {
            leader.log.producers().transactions().aborted().within(from, end)
        } else {
            (Vec::new(), end)
        };
        // The config covers a compaction in progress, and the log one under an earlier config.
        let is_compacted = is_compacted || leader.log.has_gaps();
        Some(Self {
            from,
            wanted_until: wanted_until.min(until),
            until,
            aborted,
            is_compacted,
            is_redelivery: from.since(window.start()) < window.record_count() as i64,
            is_single: false,
        })
    }

    pub(super) fn operation(&self, leader: &Leader, demand: &Demand) -> StoreOp {
        let log = leader.log.id();
        let from = self.from;
        let loads = self.is_compacted || self.is_redelivery || !self.aborted.is_empty();
        let limit = demand.bytes.min(if loads { LOADED_BYTES_MAX } else { u64::MAX });
        let (until, max_bytes) = if self.is_single {
            (self.until, 1)
        } else {
            (self.wanted_until, limit.try_into().unwrap_or(u32::MAX))
        };
        if loads {
            StoreOp::Load { log, from, until, max_bytes }
        } else {
            StoreOp::Locate { log, from, until, max_bytes }
        }
    }

    /// The read to try if this one has found no whole batch.
    pub(super) fn after_miss(&self, stored: &Stored) -> Option<Self> {
        let is_miss = matches!(stored, Stored::Located(None))
            || matches!(stored, Stored::Loaded(batches) if batches.is_empty());
        (is_miss && !self.is_single && self.wanted_until < self.until)
            .then(|| Self { is_single: true, ..self.clone() })
    }

    /// Acquires from what the store has returned.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a read has no other results")]
    pub(super) fn acquire_stored(
        &self,
        stored: &Stored,
        it: Acquirer<'_>,
    ) -> (Records, Vec<AcquiredRecords>) {
        let (records, span) = match stored {
            Stored::Loaded(batches) if !batches.is_empty() => {
                return self.acquire_batches(batches.iter(), it);
            }
            Stored::Located(Some(found)) => {
                let span = Span {
                    first: found.first,
                    next: found.next.min(self.until),
                    bytes: found.region.len.into(),
                    is_deliverable: true,
                };
                (found.region.into(), span)
            }
            // Compaction has removed all of it.
            _ => return self.skip_to(self.until, it),
        };
        (
            records,
            it.window.acquire(
                it.now,
                it.settings,
                it.demand,
                self.from,
                &mut std::iter::once(span),
            ),
        )
    }

    /// Acquires from a block of the bucket, which has its own list of aborted transactions.
    pub(super) fn acquire_remote(
        self,
        block: CachedBlock<'_>,
        it: Acquirer<'_>,
    ) -> (Records, Vec<AcquiredRecords>) {
        let mut all = block.batches(self.from, self.until);
        // The first one may follow a gap that is wider than the demand.
        let batches: Vec<Batch> = all
            .next()
            .into_iter()
            .chain(all.take_while(|it| it.header().base_offset < self.wanted_until))
            .collect();
        let aborted =
            if it.settings.is_read_committed { block.aborted.to_vec() } else { Vec::new() };
        Self { aborted, ..self }.acquire_batches(batches.iter(), it)
    }

    /// There are no records before `next`.
    fn skip_to(&self, next: Offset, it: Acquirer<'_>) -> (Records, Vec<AcquiredRecords>) {
        let span = Span { first: self.from, next, bytes: 0, is_deliverable: false };
        (
            Records::default(),
            it.window.acquire(
                it.now,
                it.settings,
                it.demand,
                self.from,
                &mut std::iter::once(span),
            ),
        )
    }

    /// `batches` begin with the first that ends after `from`.
    pub(super) fn acquire_batches<'a>(
        &self,
        batches: impl Iterator<Item = &'a Batch> + Clone,
        it: Acquirer<'_>,
    ) -> (Records, Vec<AcquiredRecords>) {
        let mut spans = batches
            .clone()
            .map(|batch| self.span(batch))
            .take_while(|span| span.next <= self.until);
        let acquired = it.window.acquire(it.now, it.settings, it.demand, self.from, &mut spans);
        let (mut ranges, mut pieces) = (acquired.iter().peekable(), Vec::new());
        for batch in batches {
            while ranges.next_if(|range| range.last_offset < batch.header().base_offset).is_some() {
            }
            let Some(range) = ranges.peek() else { break };
            if range.first_offset < batch.header().next_offset() {
                pieces.extend(batch.pieces().cloned());
            }
        }
        (pieces.into_iter().collect(), acquired)
    }

    fn span(&self, batch: &Batch) -> Span {
        let header = batch.header();
        // The list is in the order of the markers.
        let later =
            &self.aborted[self.aborted.partition_point(|txn| txn.last < header.base_offset)..];
        let own = || later.iter().find(|txn| txn.producer == header.producer_id);
        let is_aborted =
            header.is_transactional() && own().is_some_and(|txn| txn.first <= header.base_offset);
        let is_deliverable = !header.is_control() && !is_aborted && header.records > 0;
        Span {
            first: header.base_offset,
            next: header.next_offset(),
            bytes: header.bytes.into(),
            is_deliverable,
        }
    }
}

/// Who acquires records, and where.
pub(super) struct Acquirer<'a> {
    pub(super) now: Instant,
    pub(super) window: &'a mut Window,
    pub(super) settings: &'a ShareSettings,
    pub(super) demand: &'a mut Demand,
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_config::Properties;
    use klamm_config::share::ShareConfig;
    use klamm_protocol::id::{LeaderEpoch, ProducerEpoch, ProducerId};
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::records::marker::Marker;

    #[test]
    fn the_window_passes_markers_without_an_acknowledgement() {
        let marker = |offset: i64, is_commit: bool| {
            let (producer, epoch) = (ProducerId(1), ProducerEpoch(0));
            Marker { producer, epoch, is_commit, coordinator_epoch: 0 }
                .batch(Timestamp(0))
                .stamp(Offset(offset), LeaderEpoch(0))
        };
        let read = Read {
            from: Offset(4),
            wanted_until: Offset(6),
            until: Offset(6),
            aborted: Vec::new(),
            is_compacted: false,
            is_redelivery: false,
            is_single: false,
        };
        let mut window = Window::starting_at(read.from);
        let acquirer = Acquirer {
            now: Instant::default(),
            window: &mut window,
            settings: &ShareConfig::new(&Properties::new()).of(&Properties::new()),
            demand: &mut Demand {
                holder: 1,
                records: 10,
                bytes: 1_000,
                is_strict: false,
                is_first: true,
            },
        };
        let markers = [marker(4, true), marker(5, false)];
        let (_, acquired) = read.acquire_batches(markers.iter(), acquirer);
        assert_eq!(acquired, []);
        assert_eq!(window.start(), Offset(6));
    }
}
