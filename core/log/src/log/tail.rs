//! A cache of the newest batches, which serves fetches at the end of a log without reading the
//! disk.
//!
//! One size limit covers all logs, and the oldest append is evicted first. A batch shares the
//! buffer that it was received in.

use bytes::Bytes;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, required};
use std::collections::{VecDeque, vec_deque};

/// This many batches at a log's end are checked before all are searched.
const LAST_FEW: usize = 8;

/// The newest batches of all logs.
#[derive(Clone, Debug)]
pub struct TailCache {
    limit: u64,
    bytes: u64,
    order: VecDeque<LogId>,
    logs: SortedMap<LogId, VecDeque<Batch>>,
    is_bypassed: bool,
}

/// Batches found in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InMemory {
    /// Their bytes in order.
    pub pieces: Vec<Bytes>,
    /// How many bytes.
    pub bytes: u64,
    /// The next batch was left out only for its size.
    pub is_full: bool,
}

impl TailCache {
    /// Holds at most `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { limit, bytes: 0, order: VecDeque::new(), logs: SortedMap::new(), is_bypassed: false }
    }

    /// Remembers a batch that was appended at the end of `log`.
    pub fn push(&mut self, log: LogId, batch: Batch) {
        self.bytes += u64::from(batch.header().bytes);
        guard!(TailsGrow, self.order.push_back(log));
        self.logs.entry(log).or_default().push_back(batch);
        while self.bytes > self.limit {
            let Some(oldest) = self.order.pop_front() else { break };
            let Some(batches) = self.logs.get_mut(&oldest) else { continue };
            let Some(batch) = batches.pop_front() else { continue };
            self.bytes -= u64::from(batch.header().bytes);
            if batches.is_empty() {
                self.logs.remove(&oldest);
            }
        }
    }

    /// Checks the invariants that must hold after every step.
    pub fn check(&self) {
        assert!(
            self.bytes <= self.limit,
            "{} bytes of batches are held in memory, and {} may be",
            self.bytes,
            self.limit
        );
    }

    /// The offset after the oldest cached batch of `log`.
    #[must_use]
    pub fn oldest_end(&self, log: LogId) -> Option<Offset> {
        Some(self.logs.get(&log)?.front()?.header().next_offset())
    }

    /// Evicts a log that was deleted or truncated.
    pub fn forget(&mut self, log: LogId) {
        let Some(batches) = self.logs.remove(&log) else { return };
        self.bytes -= batches.iter().map(|b| u64::from(b.header().bytes)).sum::<u64>();
        self.order.retain(|other| *other != log);
    }

    /// Evicts a log's batches below `offset`, where it was compacted. A reader that got removed
    /// records from the cache would later miss the tombstone that was removed with them.
    pub fn forget_below(&mut self, log: LogId, offset: Offset) {
        let Some(batches) = self.logs.get_mut(&log) else { return };
        let mut evicted = batches.partition_point(|batch| batch.header().next_offset() <= offset);
        self.bytes -=
            batches.drain(..evicted).map(|batch| u64::from(batch.header().bytes)).sum::<u64>();
        if batches.is_empty() {
            self.logs.remove(&log);
        }
        self.order.retain(|other| {
            let is_evicted = evicted > 0 && *other == log;
            evicted -= usize::from(is_evicted);
            !is_evicted
        });
    }

    /// While set, `share` finds nothing.
    pub fn bypass(&mut self, is_bypassed: bool) {
        self.is_bypassed = is_bypassed;
    }

    /// As `read`, for a response, which keeps the batches in memory until it has been sent.
    pub fn share(
        &self,
        log: LogId,
        from: Offset,
        until: Offset,
        max_bytes: u64,
    ) -> Option<InMemory> {
        if self.is_bypassed { None } else { self.read(log, from, until, max_bytes) }
    }

    /// Whole batches from the one that holds `from`, all below `until`, at most `max_bytes` but at
    /// least one. `None` if `from` is not in memory.
    #[must_use]
    pub fn read(
        &self,
        log: LogId,
        from: Offset,
        until: Offset,
        max_bytes: u64,
    ) -> Option<InMemory> {
        let mut found = InMemory { pieces: Vec::new(), bytes: 0, is_full: false };
        for batch in
            self.starting_at(log, from)?.take_while(|batch| batch.header().next_offset() <= until)
        {
            let size = u64::from(batch.header().bytes);
            found.is_full =
                required!(LargeBatchStuck, found.bytes > 0) && found.bytes + size > max_bytes;
            if found.is_full {
                break;
            }
            found.bytes += size;
            found.pieces.extend(batch.pieces().cloned());
        }
        Some(found)
    }

    /// For a response: the batches from the one that holds `from`, if that is in memory.
    pub fn batches(&self, log: LogId, from: Offset) -> Option<vec_deque::Iter<'_, Batch>> {
        if self.is_bypassed { None } else { self.starting_at(log, from) }
    }

    fn starting_at(&self, log: LogId, from: Offset) -> Option<vec_deque::Iter<'_, Batch>> {
        let batches = self.logs.get(&log)?;
        // Followers and most consumers want the last few, and a search among thousands would miss
        // the processor's cache at each step.
        let is_before = |batch: &Batch| batch.header().next_offset() <= from;
        let among_last = batches
            .iter()
            .rev()
            .take(LAST_FEW)
            .position(is_before)
            .map(|behind| batches.len() - behind);
        let at = among_last.unwrap_or_else(|| batches.partition_point(is_before));
        (batches.get(at)?.header().base_offset <= from).then(|| batches.range(at..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::LeaderEpoch;
    use klamm_protocol::testing::panics;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    fn batch(offset: i64) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            Timestamp(0),
            &Payload { key: None, value: Some(Bytes::from_static(b"v")), headers: Vec::new() },
        );
        builder.finish(Identity::NONE).stamp(Offset(offset), LeaderEpoch(0))
    }

    /// The first of the offsets 0 to 9 from which `log` is in memory.
    fn bytes(tails: &TailCache, log: u64) -> Option<i64> {
        (0..10).find(|from| {
            tails
                .read(LogId(log), Offset(*from), Offset(10), 1)
                .is_some_and(|found| found.bytes > 0)
        })
    }

    #[test]
    fn a_batch_is_found_at_any_distance_from_the_end() {
        let (mut tails, end) = (TailCache::new(u64::MAX), 3 * LAST_FEW as i64);
        (1..end).for_each(|offset| tails.push(LogId(1), batch(offset)));
        for from in 0..=end {
            let found =
                tails.read(LogId(1), Offset(from), Offset(end), 1).map(|found| found.pieces);
            assert_eq!(
                found,
                (1..end).contains(&from).then(|| batch(from).pieces().cloned().collect()),
                "from {from}"
            );
        }
    }

    #[test]
    fn evicting_compacted_batches_preserves_the_eviction_order() {
        let mut tails = TailCache::new(6 * u64::from(batch(0).header().bytes));
        for offset in 0..3 {
            tails.push(LogId(1), batch(offset));
            tails.push(LogId(2), batch(offset));
        }
        tails.forget_below(LogId(1), Offset(2));
        assert_eq!((bytes(&tails, 1), bytes(&tails, 2)), (Some(2), Some(0)));
        for offset in 3..6 {
            tails.push(LogId(2), batch(offset));
        }
        assert_eq!((bytes(&tails, 1), bytes(&tails, 2)), (Some(2), Some(1)));
        tails.forget_below(LogId(1), Offset(3));
        assert_eq!((bytes(&tails, 1), bytes(&tails, 2)), (None, Some(1)));
    }

    #[test]
    fn the_cache_stays_within_its_limit() {
        TailCache { bytes: 10, ..TailCache::new(10) }.check();
        panics("11 bytes of batches are held in memory, and 10 may be", || {
            TailCache { bytes: 11, ..TailCache::new(10) }.check()
        });
    }
}
