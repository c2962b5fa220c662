//! The records of a share partition that are in flight: from the first whose delivery is not
//! complete to the last that was acquired.
//!
//! ```text
//!                  acquire                      accept
//!   Available ─────────────────► Acquired ─────────────────► Acknowledged
//!       │     ◄─────────────────    │
//!       │      release, timeout     │ reject; release or timeout at the delivery limit
//!       │                           ▼
//!       └────────► Archived ◄── Archiving, until its dead letter is written
//!    aborted, or removed by compaction
//! ```
//!
//! A change takes effect at once and is never rolled back. `changes` tells the caller what it has
//! to store before it confirms an acknowledgement.

use super::counts::Counts;
use super::state::{self, ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE};
use klamm_config::share::ShareSettings;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::share_fetch::{AcknowledgementBatch, AcquiredRecords};
use klamm_protocol::wire::api::write_share_group_state::StateBatch;
use klamm_protocol::wire::records::dead_letter::Cause;
use klamm_protocol::{guard, mutant, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// By how many records the window may exceed its limit, so that a batch is delivered whole.
const EXCESS_MAX: usize = 10_000;

/// Kafka's `AcknowledgeType`. A gap is an acquired offset that has no record for the application.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The share session that holds a lock.
pub type Holder = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Available,
    Acquired,
    Acknowledged,
    /// The cause is not stored.
    Archiving(Option<Cause>),
    Archived,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    status: Status,
    deliveries: u8,
    /// The number of records with which it was first delivered.
    neighbors: u16,
    /// These two apply while it is acquired.
    holder: Holder,
    locked_until: Instant,
}

impl Record {
    fn is_complete(&self) -> bool {
        matches!(self.status, Status::Acknowledged | Status::Archived)
    }

    fn is_held_by(&self, holder: Holder) -> bool {
        self.status == Status::Acquired && self.holder == holder
    }

    fn is_archiving(&self) -> bool {
        matches!(self.status, Status::Archiving(_))
    }

    fn release(&mut self, settings: &ShareSettings, counts: &mut Counts) {
        if self.deliveries < settings.deliveries_max {
            self.status = Status::Available;
            counts.released += 1;
        } else {
            self.give_up(Cause::DeliveryLimit, settings, counts);
        }
    }

    fn give_up(&mut self, cause: Cause, settings: &ShareSettings, counts: &mut Counts) {
        counts.rejected += i64::from(cause == Cause::Rejected);
        if settings.has_dead_letters {
            self.status = Status::Archiving(Some(cause));
        } else {
            self.status = Status::Archived;
            counts.archived += 1;
            counts.discarded += 1;
        }
    }
}

/// A record that needs a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedRecord {
    /// Its offset.
    pub offset: Offset,
    /// How often it was delivered.
    pub deliveries: u8,
    /// Why it was given up.
    pub cause: Cause,
}

/// Batches that are sent whole or not at all.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The first offset.
    pub first: Offset,
    /// The offset after the last.
    pub next: Offset,
    /// The size of the batches.
    pub bytes: u64,
    /// `false` for aborted records and empty batches.
    pub is_deliverable: bool,
}

/// What a fetch may still acquire.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The session that gets the locks.
    pub holder: Holder,
    /// The remaining number of records.
    pub records: usize,
    /// The remaining number of bytes.
    pub bytes: u64,
    /// Whether `records` also applies inside a batch (KIP-1206).
    pub is_strict: bool,
    /// The first batch of a response is sent however large it is.
    pub is_first: bool,
}

/// The in-flight records of a share partition, with their locks and delivery counts.
#[derive(Clone, Debug)]
pub struct Window {
    start: Offset,
    /// One for each offset from `start`. The first is not complete.
    records: VecDeque<Record>,
    /// The loaded state of the offsets that `records` has not reached yet.
    stored: VecDeque<StateBatch>,
    first_available: Option<Offset>,
    first_expiry: Option<Instant>,
    archiving: usize,
    changes: u64,
    counts: Counts,
}

impl Window {
    /// Restores a window from its stored start offset and batches.
    pub fn new(start: Offset, stored: &[StateBatch]) -> Self {
        let mut stored = state::merge(stored.iter(), start);
        mutant!(ShareLoadForgetsAcks, stored.retain(|it| it.delivery_state == AVAILABLE));
        mutant!(
            ShareLoadForgetsArchiving,
            for batch in &mut stored {
                batch.delivery_state += i8::from(batch.delivery_state == ARCHIVING);
            }
        );
        mutant!(ShareLoadSkipsGaps, _ = stored.first_mut().map(|it| it.first_offset = start));
        Self {
            start,
            records: VecDeque::new(),
            stored: stored.into(),
            first_available: None,
            first_expiry: None,
            archiving: 0,
            changes: 0,
            counts: Counts::default(),
        }
    }

    /// A window whose start offset is not stored yet.
    pub fn starting_at(start: Offset) -> Self {
        Self { changes: 1, ..Self::new(start, &[]) }
    }

    /// Extends the window over the stored records that are archiving, so that their dead letters
    /// need no fetch.
    pub fn reach_archiving(&mut self, settings: &ShareSettings) {
        let last = self.stored.iter().rfind(|batch| batch.delivery_state == ARCHIVING);
        let Some(last) = last.map(|batch| batch.last_offset) else { return };
        while self.end() <= last && self.extend(settings.locks_max + EXCESS_MAX) {}
        self.refresh();
    }

    /// The share partition's start offset. Delivery of all records below it is complete.
    pub fn start(&self) -> Offset {
        self.start
    }

    fn end(&self) -> Offset {
        self.offset(self.records.len())
    }

    fn offset(&self, index: usize) -> Offset {
        Offset(self.start.0.saturating_add(index as i64))
    }

    /// The position of an offset, limited to the window.
    fn index(&self, offset: Offset) -> usize {
        offset.clamp(self.start, self.end()).since(self.start) as usize
    }

    /// The number of offsets in the window.
    pub fn record_count(&self) -> usize {
        self.records.len()
    }

    /// Grows with each change that has to be stored.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// What has become of records since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// The number of records that wait for their dead letters.
    pub fn archiving(&self) -> usize {
        self.archiving
    }

    /// When the first lock expires. `None` if no record is acquired.
    pub fn first_expiry(&self) -> Option<Instant> {
        self.first_expiry
    }

    /// The offsets that a fetch of `records` should read next. `None` while the window is full.
    pub fn next_range(&self, settings: &ShareSettings, records: usize) -> Option<(Offset, Offset)> {
        let from = self
            .first_available
            .or((self.record_count() < settings.locks_max).then_some(self.end()))?;
        Some((
            from,
            self.offset(
                self.index(from)
                    .saturating_add(records)
                    .min(self.record_count().max(settings.locks_max)),
            ),
        ))
    }

    /// Acquires available records of `spans`, which are all that the log has from `from` up to
    /// their end. Reduces `demand` accordingly.
    pub fn acquire(
        &mut self,
        now: Instant,
        settings: &ShareSettings,
        demand: &mut Demand,
        from: Offset,
        spans: &mut dyn Iterator<Item = Span>,
    ) -> Vec<AcquiredRecords> {
        let mut acquisition = Acquisition {
            acquired: Vec::new(),
            count: 0,
            cap: None,
            locked_until: lock_expiry(now, settings),
        };
        let mut at = from;
        for span in spans {
            if acquisition.count >= demand.records
                || !self.skip(
                    at,
                    if span.is_deliverable { span.first } else { span.next },
                    settings,
                )
            {
                break;
            }
            at = at.max(span.first).max(self.start);
            if span.is_deliverable && at < span.next {
                let is_full = at >= self.end() && self.record_count() >= settings.locks_max;
                if is_full || (span.bytes > demand.bytes && !demand.is_first) {
                    break;
                }
                let before = acquisition.count;
                let may_continue =
                    self.acquire_span(&mut acquisition, settings, demand, at, span.next);
                if acquisition.count > before {
                    demand.bytes = demand.bytes.saturating_sub(span.bytes);
                    demand.is_first = false;
                }
                if !may_continue {
                    break;
                }
            }
            at = at.max(span.next);
        }
        let new = u16::try_from(acquisition.count).unwrap_or(u16::MAX);
        for range in acquisition.acquired.iter().filter(|range| range.delivery_count == 1) {
            let indexes = self.index(range.first_offset)..=self.index(range.last_offset);
            for record in self.records.range_mut(indexes) {
                record.neighbors = new;
            }
        }
        demand.records = demand.records.saturating_sub(acquisition.count);
        self.refresh();
        acquisition.acquired
    }

    /// Returns whether the fetch may continue with the next span.
    fn acquire_span(
        &mut self,
        acquisition: &mut Acquisition,
        settings: &ShareSettings,
        demand: &Demand,
        from: Offset,
        until: Offset,
    ) -> bool {
        let len_max = settings.locks_max + if demand.is_strict { 0 } else { EXCESS_MAX };
        for offset in (from.0..until.0).map(Offset) {
            if (demand.is_strict && acquisition.count >= demand.records)
                || (offset == self.end() && !self.extend(len_max))
            {
                return false;
            }
            let index = self.index(offset);
            let record = &mut self.records[index];
            if record.is_complete()
                || record.is_archiving()
                || guard!(ShareLockIgnored, record.status == Status::Acquired)
            {
                continue;
            }
            if !acquisition.admits(record, settings) {
                return false;
            }
            let deliveries = record.deliveries.saturating_add(1);
            *record = Record {
                status: Status::Acquired,
                deliveries,
                holder: demand.holder,
                locked_until: acquisition.locked_until,
                ..*record
            };
            acquisition.add(offset, deliveries.into());
        }
        true
    }

    /// Archives the available offsets of a range that has nothing to deliver. Returns `false` if
    /// the window cannot reach its end yet.
    fn skip(&mut self, from: Offset, until: Offset, settings: &ShareSettings) -> bool {
        if until <= from.max(self.start) {
            return true;
        }
        self.changes += 1;
        let known = self.index(from)..self.index(until);
        let archive = |record: &mut Record| {
            if record.status == Status::Available {
                record.status = Status::Archived;
            }
        };
        self.records.range_mut(known).for_each(archive);
        self.drop_complete();
        self.jump_if_empty(until);
        while self.end() < until && self.extend(settings.locks_max) {
            if let Some(record) = self.records.back_mut() {
                archive(record);
            }
        }
        self.end() >= until
    }

    /// Moves an empty window to `to`, or to the first stored record before it that is archiving.
    fn jump_if_empty(&mut self, to: Offset) {
        if !self.records.is_empty() {
            return;
        }
        let archiving = self
            .stored
            .iter()
            .find(|batch| batch.delivery_state == ARCHIVING && batch.last_offset >= self.start);
        self.start = archiving.map_or(to, |batch| batch.first_offset.min(to)).max(self.start);
    }

    /// Adds the next offset, unless the window has `len_max` already.
    fn extend(&mut self, len_max: usize) -> bool {
        if self.record_count() >= len_max {
            return false;
        }
        let offset = self.end();
        while self.stored.pop_front_if(|batch| batch.last_offset < offset).is_some() {}
        let mut record = Record {
            status: Status::Available,
            deliveries: 0,
            neighbors: 1,
            holder: 0,
            locked_until: Instant::default(),
        };
        if let Some(batch) = self.stored.front().filter(|batch| batch.first_offset <= offset) {
            record.status = match batch.delivery_state {
                ACKNOWLEDGED => Status::Acknowledged,
                ARCHIVING => Status::Archiving(None),
                ARCHIVED => Status::Archived,
                _ => Status::Available,
            };
            // Dead letters are written after a write of the state.
            self.changes += u64::from(record.is_archiving());
            record.deliveries = batch.delivery_count.clamp(0, u8::MAX.into()) as u8;
            record.neighbors =
                u16::try_from(batch.last_offset.since(batch.first_offset) + 1).unwrap_or(u16::MAX);
        }
        self.records.push_back(record);
        true
    }

    /// Applies all of a member's acknowledgements or none. Offsets below the start are ignored.
    pub fn acknowledge(
        &mut self,
        now: Instant,
        settings: &ShareSettings,
        holder: Holder,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), ErrorCode> {
        let is_allowed = |(index, kind): (usize, i8)| {
            let record = &self.records[index];
            (record.is_held_by(holder) && (kind != RENEW || settings.may_renew))
                || (kind == GAP && record.status == Status::Archived)
        };
        if batches.iter().any(|batch| batch.last_offset >= self.end()) {
            return Err(if self.records.is_empty() {
                ErrorCode::INVALID_RECORD_STATE
            } else {
                ErrorCode::INVALID_REQUEST
            });
        }
        let acks: Vec<(usize, i8)> = batches.iter().flat_map(|batch| self.acks_of(batch)).collect();
        if !acks.iter().copied().all(is_allowed) {
            probe!("a share consumer acknowledges a record that it does not hold");
            return Err(ErrorCode::INVALID_RECORD_STATE);
        }
        self.changes += u64::from(acks.iter().any(|(_, kind)| *kind != RENEW));
        for (index, kind) in acks {
            let record = &mut self.records[index];
            match kind {
                ACCEPT => {
                    record.status = Status::Acknowledged;
                    self.counts.accepted += 1;
                }
                RELEASE => record.release(settings, &mut self.counts),
                REJECT => record.give_up(Cause::Rejected, settings, &mut self.counts),
                RENEW => {
                    mutant!(ShareRenewIgnored, continue);
                    record.locked_until = lock_expiry(now, settings);
                }
                _ => record.status = Status::Archived,
            }
        }
        self.refresh();
        Ok(())
    }

    /// The position and type of each acknowledgement within the window. A single type applies to
    /// the whole batch.
    fn acks_of(&self, batch: &AcknowledgementBatch) -> impl Iterator<Item = (usize, i8)> {
        let indexes = self.index(batch.first_offset)
            ..self.index(Offset(batch.last_offset.0.saturating_add(1)));
        let types = &batch.acknowledge_types;
        indexes.map(move |index| {
            (
                index,
                types[(self.offset(index).since(batch.first_offset) as usize).min(types.len() - 1)],
            )
        })
    }

    /// Whether a request's batches are ascending, and have a valid type for each offset.
    pub fn are_well_formed(batches: &[AcknowledgementBatch], may_renew: bool) -> bool {
        let is_valid = |AcknowledgementBatch {
                            first_offset: first,
                            last_offset: last,
                            acknowledge_types: types,
                        }: &AcknowledgementBatch| {
            (Offset::ZERO..=*last).contains(first)
                && (types.len() == 1 || last.since(*first) == types.len() as i64 - 1)
                && types
                    .iter()
                    .all(|kind| (GAP..RENEW).contains(kind) || (*kind == RENEW && may_renew))
        };
        batches.iter().all(is_valid)
            && batches.is_sorted_by(|one, next| one.last_offset < next.first_offset)
    }

    /// Releases the records of a session that has ended. That counts as a delivery, so a record
    /// that crashes its consumer reaches its limit.
    pub fn release_all(&mut self, settings: &ShareSettings, holder: Holder) {
        for record in self.records.iter_mut().filter(|record| record.status == Status::Acquired) {
            if record.holder != holder {
                mutant!(ShareReleaseStopsEarly, break);
                continue;
            }
            mutant!(ShareCloseUncounted, record.deliveries -= 1);
            record.release(settings, &mut self.counts);
            self.changes += 1;
        }
        self.refresh();
    }

    /// Releases the records whose locks have expired.
    pub fn expire(&mut self, now: Instant, settings: &ShareSettings) {
        for record in self
            .records
            .iter_mut()
            .filter(|record| record.status == Status::Acquired && record.locked_until <= now)
        {
            probe!("the lock of a shared record expires");
            record.release(settings, &mut self.counts);
            self.changes += 1;
        }
        self.refresh();
    }

    /// Forgets the records below the log start offset, except those that have or may get a dead
    /// letter to write.
    pub fn advance_to(&mut self, start: Offset, settings: &ShareSettings) {
        if start <= self.start {
            return;
        }
        let before = self.start;
        for record in self.records.range_mut(..self.index(start)) {
            let may_fail = settings.has_dead_letters && record.status == Status::Acquired;
            if !(record.is_complete() || record.is_archiving() || may_fail) {
                record.status = Status::Archived;
            }
        }
        self.drop_complete();
        self.jump_if_empty(start);
        if self.records.is_empty() {
            while self.end() < start && self.extend(settings.locks_max) {}
        }
        self.changes += u64::from(self.start > before);
        self.refresh();
    }

    /// The first `count` records that are archiving.
    pub fn failed_records(&self, settings: &ShareSettings, count: usize) -> Vec<FailedRecord> {
        let failed = self.records.iter().enumerate().filter_map(|(index, record)| {
            let Status::Archiving(cause) = record.status else { return None };
            let likely = if record.deliveries < settings.deliveries_max {
                Cause::Rejected
            } else {
                Cause::DeliveryLimit
            };
            let (offset, cause) = (self.offset(index), cause.unwrap_or(likely));
            Some(FailedRecord { offset, deliveries: record.deliveries, cause })
        });
        failed.take(count.min(self.archiving)).collect()
    }

    /// Whether the record at `offset` waits for its dead letter.
    pub fn is_archiving(&self, offset: Offset) -> bool {
        offset >= self.start
            && self.records.get(self.index(offset)).is_some_and(Record::is_archiving)
    }

    /// Archives the records whose dead letters are written. It counts as a change even if there are
    /// none, so that a write of the state starts the next attempt.
    pub fn archive(&mut self, written: &[FailedRecord]) {
        for record in written {
            if self.is_archiving(record.offset) {
                let index = self.index(record.offset);
                self.records[index].status = Status::Archived;
                self.counts.archived += 1;
            }
        }
        self.changes += 1;
        self.refresh();
    }

    /// The number of complete records above the start, and the batches to store. An acquired record
    /// is stored as it was before, so the loss of a leader does not count as a delivery.
    pub fn to_store(&self) -> (i32, Vec<StateBatch>) {
        let mut batches = Vec::new();
        for (index, record) in self.records.iter().enumerate() {
            let (delivery_state, deliveries) = match record.status {
                Status::Available => (AVAILABLE, record.deliveries),
                Status::Acquired => (AVAILABLE, record.deliveries - 1),
                Status::Acknowledged => (ACKNOWLEDGED, record.deliveries),
                Status::Archiving(_) => (ARCHIVING, record.deliveries),
                Status::Archived => (ARCHIVED, record.deliveries),
            };
            if (delivery_state, deliveries) != (AVAILABLE, 0) {
                let offset = self.offset(index);
                let delivery_count = deliveries.into();
                state::push(
                    &mut batches,
                    StateBatch {
                        first_offset: offset,
                        last_offset: offset,
                        delivery_state,
                        delivery_count,
                    },
                );
            }
        }
        let above = state::merge(self.stored.iter(), self.end());
        let complete = batches
            .iter()
            .chain(&above)
            .filter(|batch| [ACKNOWLEDGED, ARCHIVED].contains(&batch.delivery_state));
        (
            complete
                .map(|batch| batch.last_offset.since(batch.first_offset) + 1)
                .sum::<i64>()
                .try_into()
                .unwrap_or(i32::MAX),
            batches,
        )
    }

    fn drop_complete(&mut self) {
        while self.records.pop_front_if(|record| record.is_complete()).is_some() {
            self.start = self.start.plus(1);
            self.changes += 1;
        }
    }

    fn refresh(&mut self) {
        self.drop_complete();
        if self.records.capacity() > 4 * self.records.len() {
            self.records.shrink_to(2 * self.records.len());
        }
        self.first_available = self
            .records
            .iter()
            .position(|record| record.status == Status::Available)
            .map(|index| self.offset(index));
        self.archiving = self.records.iter().filter(|record| record.is_archiving()).count();
        self.first_expiry = self
            .records
            .iter()
            .filter(|record| record.status == Status::Acquired)
            .map(|record| record.locked_until)
            .min();
    }
}

fn lock_expiry(now: Instant, settings: &ShareSettings) -> Instant {
    now.after(Duration::from_millis(settings.lock_ms.unsigned_abs().into()))
}

/// What one fetch has acquired of one partition.
struct Acquisition {
    acquired: Vec<AcquiredRecords>,
    count: usize,
    /// Set if the first record has failed repeatedly.
    cap: Option<usize>,
    locked_until: Instant,
}

impl Acquisition {
    /// After half of its deliveries, a record comes with half as many others each time, and the
    /// last time alone. So a record that crashes its consumer does not use up the deliveries of its
    /// batch (KAFKA-17541).
    fn admits(&mut self, record: &Record, settings: &ShareSettings) -> bool {
        let threshold = settings.deliveries_max.div_ceil(2).max(2);
        let is_suspect = guard!(ShareBatchPoisoned, record.deliveries >= threshold);
        let is_last = is_suspect && record.deliveries.saturating_add(1) >= settings.deliveries_max;
        if self.count == 0 && is_suspect {
            let halved = record
                .neighbors
                .checked_shr(u32::from(record.deliveries - threshold) + 1)
                .unwrap_or(0);
            self.cap = Some(if is_last { 1 } else { halved.into() });
            return true;
        }
        self.cap.map_or(!is_suspect, |cap| self.count < cap && record.deliveries > 0 && !is_last)
    }

    fn add(&mut self, offset: Offset, delivery_count: i16) {
        self.count += 1;
        match self.acquired.last_mut() {
            Some(last)
                if last.last_offset.plus(1) == offset && last.delivery_count == delivery_count =>
            {
                last.last_offset = offset
            }
            Some(_) | None => self.acquired.push(AcquiredRecords {
                first_offset: offset,
                last_offset: offset,
                delivery_count,
            }),
        }
    }
}
