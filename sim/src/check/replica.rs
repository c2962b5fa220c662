//! The oracle's model of one replica: every batch in its log, as it was given to the store, and the
//! log's watermarks.

use super::catch_up::CatchUp;
use super::compacted::Tombstones;
use crate::check::by_offset::ByOffset;
use klamm_log::log::Log;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::ControlRecord;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeBounds;

/// One batch of a log.
#[derive(Clone)]
pub(super) struct LogEntry {
    pub(super) next: Offset,
    pub(super) epoch: LeaderEpoch,
    pub(super) crc: u32,
    /// The batch itself, except in states that tests construct.
    pub(super) batch: Option<Batch>,
}

impl fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "batch ending at offset {}, epoch {}, checksum {}",
            self.next, self.epoch, self.crc
        )
    }
}

impl LogEntry {
    /// A batch as it was given to a store or found in it.
    pub(super) fn of(batch: &Batch) -> Self {
        let header = batch.header();
        Self {
            next: header.next_offset(),
            epoch: header.leader_epoch,
            crc: header.crc,
            batch: Some(batch.clone()),
        }
    }

    /// Whether two batches with the same base offset are equal.
    pub(super) fn is(&self, other: &Self) -> bool {
        (self.next, self.epoch, self.crc) == (other.next, other.epoch, other.crc)
    }
}

/// Batches, by their first offset.
pub(super) type Content = ByOffset<LogEntry>;

impl Content {
    /// The batches that begin in this range.
    pub(super) fn batches(&self, range: impl RangeBounds<Offset>) -> impl Iterator<Item = &Batch> {
        self.range(range).filter_map(|(_, entry)| entry.batch.as_ref())
    }
}

/// Voters of the metadata quorum.
pub(super) type Voters = BTreeSet<Voter>;

/// The voter set in a batch of the metadata log, if any.
fn voters_of(batch: &Batch) -> Option<Voters> {
    let records = batch.header().is_control().then(|| ControlRecord::all(batch).ok()).flatten()?;
    let voters_record = records.into_iter().find_map(|record| {
        if let ControlRecord::KRaftVoters(it) = record { Some(it) } else { None }
    })?;
    Some(
        voters_record
            .voters
            .iter()
            .map(|voter| (voter.voter_id, voter.voter_directory_id))
            .collect(),
    )
}

/// Which parts of a log's batches are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Their offsets and checksums.
    Plain,
    /// The keys of their records, too.
    Compacted,
    /// Their content, too.
    Metadata,
}

impl Kind {
    pub(super) fn of(partition: &Partition) -> Self {
        match partition.owner {
            Owner::Controller => Self::Metadata,
            Owner::Clients | Owner::Coordinator if partition.config.cleanup.compact => {
                Self::Compacted
            }
            Owner::Clients | Owner::Coordinator => Self::Plain,
        }
    }
}

/// One replica's log.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub(super) content: Content,
    /// The voter sets, by the offset of their batch. An entry whose batch is no longer in the log
    /// does not count.
    pub(super) voters: SortedMap<Offset, Voters>,
    pub(super) start: Offset,
    /// Batches below this offset were dropped when the log start offset advanced. After a crash the
    /// log may start earlier again, because a deletion becomes durable only after its response.
    pub(super) dropped_below: Offset,
    /// The start and end offsets of the dropped batches. One that has reappeared may be truncated
    /// in the middle.
    pub(super) dropped_batches: SortedMap<Offset, Offset>,
    /// It is being truncated within a cleaned range, so it ends with whichever batch the cleaner
    /// has left.
    pub(super) is_truncated_in_cleaned: bool,
    pub(super) end: Offset,
    pub(super) durable: Offset,
    /// Its high watermark in this incarnation.
    pub(super) high: Offset,
    /// The log that is being discarded, which may still exist after a crash.
    pub(super) former: Option<Box<Self>>,
    /// The offset up to which it was compared with the committed batches.
    pub(super) compared: Offset,
    /// Used only for a compacted log.
    pub(super) tombstones: Tombstones,
    pub(super) catch_up: CatchUp,
}

impl Replica {
    pub(super) fn append(&mut self, batches: &[Batch], kind: Kind) {
        for batch in batches {
            let header = batch.header();
            // Batches after the end were lost in a crash.
            self.content.truncate(header.base_offset);
            self.content.insert(header.base_offset, LogEntry::of(batch));
            if kind == Kind::Compacted {
                self.tombstones.append(batch);
            }
            if kind == Kind::Metadata {
                self.voters.split_off(&header.base_offset);
                self.voters.extend(voters_of(batch).map(|voters| (header.base_offset, voters)));
            }
        }
    }

    /// A truncation is issued. From now on, the records above `to` are not guaranteed.
    pub(super) fn truncate(&mut self, to: Offset) {
        // A batch that contains the truncation offset is removed completely.
        let last = self.content.range(..to).next_back().map(|(base, last)| (base, &last.next));
        let last = last.or_else(|| self.dropped_batches.range(..to).next_back());
        let to = last.filter(|(_, next)| **next > to).map_or(to, |(base, _)| *base);
        self.truncate_dropped(to);
        // That range is committed, so only a replica that is not electable is truncated there.
        self.is_truncated_in_cleaned |= to < self.tombstones.cleaned;
        let to = if to < self.tombstones.cleaned { self.start } else { to };
        self.durable = self.durable.min(to);
        self.compared = self.compared.min(to);
    }

    /// Dropped batches from `end` on will not reappear.
    fn truncate_dropped(&mut self, end: Offset) {
        if end < self.dropped_below {
            self.dropped_below = end;
            self.dropped_batches.split_off(&end);
        }
    }

    /// The log is about to restart empty, so its records are no longer guaranteed. If an earlier
    /// restart failed, the content from before that one still exists.
    pub(super) fn restart(&mut self, at: Offset) {
        let existing = self.former.take().map_or_else(|| std::mem::take(self), |former| *former);
        let former = Self {
            durable: Offset::ZERO,
            high: Offset::ZERO,
            compared: Offset::ZERO,
            former: None,
            ..existing
        };
        *self = Self {
            start: at,
            end: at,
            durable: at,
            former: Some(Box::new(former)),
            ..Self::default()
        };
    }

    /// Checks the log as its broker reports it. With `may_lose`, durable records may be missing.
    ///
    /// # Errors
    /// The log differs from what was appended to it, or has lost durable records.
    pub(super) fn check_log(&mut self, log: &Log, may_lose: bool) -> Result<(), String> {
        let (start, end) = (log.start(), log.end());
        if let Some(former) = self.former.take()
            && (start, end) != (self.start, self.end)
        {
            *self = *former;
            // The crash came after it was emptied, and before its new start was saved.
            if start == end {
                self.truncate_dropped(end);
            }
        }
        let is_truncated_in_cleaned = std::mem::take(&mut self.is_truncated_in_cleaned);
        if may_lose
            || (is_truncated_in_cleaned
                && (end == start || self.dropped_batches.values().any(|next| *next == end)))
        {
            self.truncate_dropped(end);
        }
        while let Some((base, last)) =
            self.content.last_key_value().filter(|(_, last)| last.next > end)
        {
            let base = *base;
            // The log start offset is stored separately from the log. It survives when the log
            // loses everything, even if it is in the middle of a batch.
            if base < end && start < end {
                return Err(format!(
                    "{} ends at offset {end}, inside the batch {base}..{}",
                    log.name(),
                    last.next
                ));
            }
            self.content.truncate(base);
        }
        while let Some((base, entry)) = self.content.pop_first_if(|first| first.next <= start) {
            self.dropped_batches.insert(base, entry.next);
            self.dropped_below = self.dropped_below.max(entry.next);
        }
        let appended_end = self
            .content
            .last_key_value()
            .map_or(self.dropped_below.max(start), |(_, last)| last.next);
        if appended_end != end {
            return Err(format!(
                "{} ends at offset {end}, but the appended batches end at {appended_end}",
                log.name()
            ));
        }
        if log.durable() < self.durable && !may_lose {
            return Err(format!(
                "the durable offset of {} went back to {} from {}",
                log.name(),
                log.durable(),
                self.durable
            ));
        }
        self.start = start;
        self.end = end;
        self.durable = log.durable();
        self.compared = self.compared.min(end);
        Ok(())
    }

    /// Its broker considers everything below `high` committed. A follower's log may end below that,
    /// because records that were not durable can still be rolled back.
    ///
    /// # Errors
    /// The high watermark was higher before, in the same incarnation and the same log.
    pub(super) fn advance_high_watermark(&mut self, high: Offset) -> Result<(), String> {
        if high < self.high.min(self.end) {
            return Err(format!("the high watermark went back from {} to {high}", self.high));
        }
        self.high = high;
        Ok(())
    }

    /// The voter sets in its batches within `range`, oldest first.
    pub(super) fn voters(
        &self,
        range: impl RangeBounds<Offset>,
    ) -> impl DoubleEndedIterator<Item = (Offset, &Voters)> {
        self.voters
            .range(range)
            .map(|(at, voters)| (*at, voters))
            .filter(|(at, _)| self.content.contains_key(at))
    }

    /// The offset from which the oracle knows its content.
    pub(super) fn known_from(&self) -> Offset {
        self.start.max(self.dropped_below)
    }

    /// Whether it holds this batch.
    pub(super) fn holds(&self, base: Offset, other: &LogEntry) -> bool {
        base < self.known_from() || self.content.get(&base).is_some_and(|entry| entry.is(other))
    }
}
