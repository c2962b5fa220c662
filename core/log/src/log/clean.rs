//! Log compaction policy: which records are removed, and which log is compacted next. The store
//! does the file I/O.
//!
//! A record is kept until a newer one has the same key. A tombstone is kept until its batch's
//! delete horizon, which is set by the first compaction that sees it (KIP-534) after the other
//! replicas have. An empty batch is kept while producer state depends on it, or if it is the last
//! compacted batch. The records of an aborted transaction are removed. A marker is treated like a
//! tombstone once nothing is left of its transaction. Batches that cannot be decoded are left
//! unchanged.
//!
//! Source: Kafka's `LogCleaner`, `Cleaner` and `LogCleanerManager`.

mod key;
mod offset_map;
mod outcomes;

pub use outcomes::Outcomes;

use super::producers::Producers;
use super::segments::Segments;
use key::{Digest, Key};
use klamm_config::TopicConfig;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::reduce::retain;
use klamm_protocol::wire::scan::{Body, Head, Origin, ScanError, finished, scan};
use klamm_protocol::wire::work::{OverBudget, Work};
use klamm_protocol::{guard, mutant, probe, required};
use offset_map::OffsetMap;
use std::collections::BTreeSet;

/// Markers that one compaction may remove. Each takes memory until then.
const EMPTY_MARKERS_MAX: usize = 1 << 20;
/// Records whose keys are looked up together. Each lookup misses the CPU's caches, and the misses
/// overlap only if little else is done between them.
const LOOKUP_RECORDS: usize = 256;

/// The inputs to compaction besides the records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CleanOptions {
    /// The current wall clock time.
    pub wall: Timestamp,
    /// How long the tombstones that this compaction finds are retained.
    pub delete_retention_ms: i64,
    /// Keep expired tombstones, because a replica has yet to fetch them and would otherwise keep
    /// the records that they delete.
    pub keeps_tombstones: bool,
    /// The producers that the log has state for.
    pub producers: BTreeSet<ProducerId>,
    /// Segments are merged up to this size.
    pub segment_bytes: u32,
    /// The memory for keys. Whatever does not fit is left for the next compaction.
    pub key_bytes: u64,
}

/// What a compaction has read: the newest offset of each key in the dirty section, and the producer
/// state at its end.
#[derive(Clone, Debug)]
pub struct CleanerState {
    offsets: OffsetMap,
    salt: u64,
    /// This is not the state at the log's end: later batches may be lost or truncated, and the
    /// earlier ones must then still be known.
    producers: Producers,
    /// The offset after the last batch that was read.
    end: Offset,
    outcomes: Outcomes,
    /// The end of the part that was compacted before, which has no aborted records.
    clean_end: Offset,
    /// The markers in that part of whose transactions no batch is left, in order.
    empty_markers: Vec<Offset>,
    /// Each producer's last marker, which holds its epochs.
    last_markers: SortedMap<ProducerId, Offset>,
    /// Only batches below this offset get a delete horizon.
    peers_cleaned: Offset,
}

impl CleanerState {
    /// An empty state, with `bytes_left` bytes of memory for keys.
    #[must_use]
    pub fn new(bytes_left: u64) -> Self {
        Self::with_salt(bytes_left, 0)
    }

    /// As [`new`](Self::new). Keys are compared by their digests, and `salt` must be unpredictable
    /// for the clients that choose them.
    #[must_use]
    pub fn with_salt(bytes_left: u64, salt: u64) -> Self {
        Self {
            offsets: OffsetMap::new(bytes_left),
            salt,
            producers: Producers::default(),
            end: Offset::ZERO,
            outcomes: Outcomes::default(),
            clean_end: Offset::ZERO,
            empty_markers: Vec::new(),
            last_markers: SortedMap::new(),
            peers_cleaned: Offset(i64::MAX),
        }
    }

    /// From `offset` on, another replica may still serve the records that a tombstone or marker
    /// removes, so its retention must not begin.
    pub fn set_peers_cleaned(&mut self, offset: Offset) {
        self.peers_cleaned = offset;
    }

    /// Supplies the outcomes of the transactions in the dirty section. Without them, transactional
    /// batches are left unchanged.
    pub fn set_outcomes(&mut self, outcomes: Outcomes) {
        self.outcomes = outcomes;
    }

    /// Whether this batch of the dirty section can be compacted: it is in no transaction, or the
    /// outcome of that is known.
    #[must_use]
    pub fn is_decided(&self, header: &BatchHeader) -> bool {
        self.is_aborted(header).is_some()
    }

    fn is_aborted(&self, header: &BatchHeader) -> Option<bool> {
        let may_be_aborted = header.is_transactional()
            && !header.is_control()
            && header.base_offset >= self.clean_end;
        if guard!(CleanPastLso, may_be_aborted) {
            self.outcomes.is_aborted(header)
        } else {
            Some(false)
        }
    }

    /// Whether another batch may be read. The last one may exceed the memory limit, so that a log
    /// with larger batches is still compacted.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.offsets.has_room()
    }

    /// Reads the next batch, which was compacted before, so only its producer matters.
    pub fn skip_header(&mut self, header: &BatchHeader) {
        self.producers.replay(header);
        self.end = header.next_offset();
    }

    /// As [`skip_header`](Self::skip_header), for a log that may have transactions.
    pub fn skip_batch(&mut self, batch: &Batch) {
        let header = batch.header();
        let first_offset = self.producers.transactions().first_offset(header.producer_id);
        let is_empty = required!(MarkerRemovedEarly, first_offset.is_none());
        if header.is_control() && is_empty && self.empty_markers.len() < EMPTY_MARKERS_MAX {
            self.empty_markers.push(header.base_offset);
        }
        self.advance(batch);
        self.clean_end = self.end;
    }

    fn advance(&mut self, batch: &Batch) {
        let header = batch.header();
        if header.is_control() {
            self.last_markers.insert(header.producer_id, header.base_offset);
        }
        self.producers.replay_batch(batch);
        self.end = header.next_offset();
    }

    /// Reads the next batch and its keys.
    pub fn add_batch(&mut self, batch: &Batch) {
        self.add_batch_within(batch, &mut Work::unlimited()).expect("the budget is unlimited");
    }

    /// As [`add_batch`](Self::add_batch), under a CPU budget.
    ///
    /// # Errors
    /// The budget ran out. The batch was not added.
    pub fn add_batch_within(&mut self, batch: &Batch, work: &mut Work) -> Result<(), OverBudget> {
        let header = batch.header();
        // A batch that cannot be decoded to its end supersedes no record, so it is checked first.
        if !header.is_control()
            && self.is_aborted(header) == Some(false)
            && finished(check_records(batch, work))?.is_ok()
        {
            let read = read_records(batch, self.salt, &mut Work::unlimited(), |records| {
                for record in records.iter().filter(|record| record.body.has_key) {
                    self.offsets.insert(record.key, record.head.offset(header));
                }
            });
            read.expect("the batch was just decoded");
        }
        self.advance(batch);
        Ok(())
    }

    /// Whether a producer's state depends on this batch.
    fn needs(&self, header: &BatchHeader, options: &CleanOptions) -> bool {
        mutant!(CleanForgetsProducers, return false);
        if !options.producers.contains(&header.producer_id) {
            return false;
        }
        self.producers.get(header.producer_id).is_some_and(|producer| {
            producer.batches.iter().any(|batch| batch.last_offset == header.last_offset())
        })
    }

    /// Whether a marker no longer says anything about a batch or a producer.
    fn is_obsolete(&self, marker: &BatchHeader, options: &CleanOptions) -> bool {
        let is_last = self.last_markers.get(&marker.producer_id) == Some(&marker.base_offset);
        marker.is_transactional()
            && self.empty_markers.binary_search(&marker.base_offset).is_ok()
            && !(is_last && options.producers.contains(&marker.producer_id))
    }

    fn has_newer(&self, key: Digest, offset: Offset) -> bool {
        self.offsets.get(key).is_some_and(|newest| newest > offset)
    }
}

/// What compaction leaves of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Retained {
    /// All of it.
    Whole,
    /// Nothing.
    Nothing,
    /// A rewritten batch.
    Some(Batch),
}

/// What compaction retains of a batch, given the `state` that it has read.
#[must_use]
pub fn filter_batch(batch: &Batch, state: &CleanerState, options: &CleanOptions) -> Retained {
    filter_batch_within(batch, state, options, &mut Work::unlimited())
        .expect("the budget is unlimited")
}

/// As [`filter_batch`], under a CPU budget.
///
/// # Errors
/// The budget ran out.
pub fn filter_batch_within(
    batch: &Batch,
    state: &CleanerState,
    options: &CleanOptions,
    work: &mut Work,
) -> Result<Retained, OverBudget> {
    let header = batch.header();
    // Beyond the keys that were read, no older record has been removed, so no tombstone may be
    // removed either.
    if header.base_offset >= state.end {
        return Ok(Retained::Whole);
    }
    let Some(is_aborted) = state.is_aborted(header) else { return Ok(Retained::Whole) };
    if header.is_control() && !state.is_obsolete(header, options) {
        return Ok(Retained::Whole);
    }
    let horizon = header.delete_horizon();
    let is_past_horizon = horizon.is_some_and(|horizon| options.wall >= horizon);
    let is_retention_over = required!(TombstoneEarly, is_past_horizon && !options.keeps_tombstones);
    let mut kept = Vec::new();
    let mut latest = None;
    let mut has_tombstone = false;
    let read = read_records(batch, state.salt, work, |records| {
        let first = kept.len();
        kept.extend(records.iter().map(|record| {
            header.is_control() || !state.has_newer(record.key, record.head.offset(header))
        }));
        for (Record { head, body, .. }, is_kept) in records.iter().zip(&mut kept[first..]) {
            let is_tombstone = !body.has_value || header.is_control();
            let is_expired = is_tombstone && is_retention_over;
            // Compacted topics reject records without a key, but this topic was not always
            // compacted.
            *is_kept &= body.has_key && !is_aborted && !is_expired;
            if *is_kept {
                latest = latest.max(Some(head.timestamp(header)));
                has_tombstone |= is_tombstone;
            }
        }
    });
    if finished(read)?.is_err() {
        return Ok(Retained::Whole);
    }
    let has_producer_state = state.needs(header, options);
    let needs_horizon =
        has_tombstone && horizon.is_none() && header.next_offset() <= state.peers_cleaned;
    let new_horizon = needs_horizon
        .then(|| Timestamp(options.wall.0.saturating_add(options.delete_retention_ms)));
    // This keeps a committed batch after each gap. Every in-sync replica has that batch's epoch,
    // and so is never asked to truncate within the gap.
    let is_last = header.next_offset() == state.end;
    if !kept.contains(&true) && !has_producer_state && !is_last {
        if header.is_control() {
            probe!("compaction removes a transaction marker");
        }
        return Ok(Retained::Nothing);
    }
    if header.is_control() && !kept.contains(&true) {
        return Ok(Retained::Whole);
    }
    if !kept.contains(&false) && new_horizon.is_none() {
        return Ok(Retained::Whole);
    }
    let reduced =
        finished(retain(batch, &kept, latest.filter(|_| !has_producer_state), new_horizon, work))?;
    Ok(Retained::Some(reduced.expect("the batch was just decoded")))
}

struct Record {
    head: Head,
    body: Body,
    key: Digest,
}

fn check_records(batch: &Batch, work: &mut Work) -> Result<(), ScanError> {
    scan(batch, Origin::Log, work, |scanner| {
        while scanner.next_checked_record()?.is_some() {}
        Ok(())
    })
}

/// Passes all records to `visit`, up to `LOOKUP_RECORDS` at a time.
fn read_records(
    batch: &Batch,
    salt: u64,
    work: &mut Work,
    mut visit: impl FnMut(&[Record]),
) -> Result<(), ScanError> {
    let mut key = Key::new(salt);
    let mut records = Vec::new();
    scan(batch, Origin::Log, work, |scanner| {
        while let Some((head, body)) = scanner.next_keyed_record(|piece| key.push(piece))? {
            records.push(Record { head, body, key: key.digest() });
            key.clear();
            if records.len() == LOOKUP_RECORDS {
                visit(&records);
                records.clear();
            }
        }
        visit(&records);
        Ok(())
    })
}

/// The part of a log that may be compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirtySection {
    /// The first offset that was never compacted.
    pub from: Offset,
    /// Exclusive: the base offset of the first segment that may not be cleaned.
    pub until: Offset,
    /// Bytes that were cleaned before.
    pub clean_bytes: u64,
    /// Bytes that were not cleaned before, and may be now.
    pub dirty_bytes: u64,
    /// Some of it has waited for `max.compaction.lag.ms`.
    pub is_overdue: bool,
}

impl DirtySection {
    /// Examines a log that starts at `start`, was cleaned up to `cleaned`, and is committed below
    /// `limit`. `None` if nothing may be cleaned.
    #[must_use]
    pub fn of(
        segments: &Segments,
        start: Offset,
        cleaned: Offset,
        limit: Offset,
        config: &TopicConfig,
        wall: Timestamp,
    ) -> Option<Self> {
        let from = cleaned.max(start);
        let mut section =
            Self { from, until: from, clean_bytes: 0, dirty_bytes: 0, is_overdue: false };
        // The last batch is kept, because the active segment after it may be empty. Otherwise a
        // follower that fetches everything could end below its leader.
        let last = segments.all().iter().rposition(|segment| segment.bytes > 0).unwrap_or(0);
        for pair in segments.all()[..=last].windows(2) {
            let (segment, end) = (&pair[0], pair[1].base);
            if end <= from {
                section.clean_bytes += segment.bytes;
                continue;
            }
            let age = |time: Timestamp| {
                if time == Timestamp::NONE { 0 } else { wall.0.saturating_sub(time.0) }
            };
            let is_young = config.min_compaction_lag_ms > 0
                && age(segment.max_timestamp) < config.min_compaction_lag_ms;
            if end > limit || (segment.bytes > 0 && is_young) {
                break;
            }
            section.is_overdue |= age(segment.first_timestamp) > config.max_compaction_lag_ms;
            section.dirty_bytes += segment.bytes;
            section.until = end;
        }
        (section.dirty_bytes > 0).then_some(section)
    }

    /// The dirty ratio, in parts per million.
    #[must_use]
    pub fn dirty_ppm(&self) -> u32 {
        let dirty_ppm = u128::from(self.dirty_bytes) * 1_000_000
            / u128::from(self.dirty_bytes + self.clean_bytes).max(1);
        u32::try_from(dirty_ppm).expect("at most a million")
    }

    /// Whether it is time to clean it.
    #[must_use]
    pub fn is_due(&self, config: &TopicConfig) -> bool {
        self.is_overdue || self.dirty_ppm() > config.min_cleanable_dirty_ppm
    }
}

#[cfg(test)]
mod tests;
