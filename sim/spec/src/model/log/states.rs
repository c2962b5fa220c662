//! What Fetch and ListOffsets may return from a replica that is in any of a range of states. On the
//! idle cluster, the range is a single state.

use super::{Entry, Log};
use crate::model::rule::require;
use crate::reads::{EARLIEST, LATEST, MAX_TIMESTAMP, records_of};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::AbortedTransaction;
use klamm_protocol::wire::batch::{BadBatch, Batch};
use std::ops::{Range, RangeInclusive};

/// The offset and the timestamp that ListOffsets returns.
pub(crate) type Found = (Offset, Timestamp);
pub(super) const NOT_FOUND: Found = (Offset::UNKNOWN, Timestamp::NONE);

/// The states that a replica may have been in between a request and its response.
pub(crate) struct States<'a> {
    pub log: &'a Log,
    /// Its log start offsets.
    pub starts: RangeInclusive<Offset>,
    /// The ends of its readable records.
    pub ends: RangeInclusive<Offset>,
    /// Whether any record may have been removed.
    pub is_compacted: bool,
    /// Whether the replica is known to have exactly the batches of `log`.
    pub is_idle: bool,
}

/// One partition of a fetch, and what it has returned.
pub(crate) struct Read<'a> {
    /// From the fetch offset to the end of the readable records.
    pub offsets: Range<Offset>,
    pub max_bytes: usize,
    /// The first batch of a response is returned even if it is too large, so that the consumer
    /// makes progress.
    pub may_be_first: bool,
    /// The valid batches, and what follows them.
    pub returned: &'a (Vec<Batch>, BadBatch),
    /// `None` unless the isolation level is `read_committed`.
    pub aborted: Option<&'a [AbortedTransaction]>,
}

impl Log {
    /// The single state of a replica on the idle cluster.
    pub(super) fn idle(&self, isolation_level: i8) -> States<'_> {
        let (start, end) = (self.start, self.readable_end(isolation_level));
        let (starts, ends) = (start..=start, end..=end);
        States { log: self, starts, ends, is_compacted: false, is_idle: true }
    }
}

impl States<'_> {
    /// Checks the records and the aborted transactions of a fetch. Returns the offset after the
    /// last batch.
    #[inline]
    pub(crate) fn check_read(&self, read: &Read<'_>) -> Result<Offset, String> {
        let Read { offsets: Range { start: mut from, end }, returned: (batches, rest), .. } = *read;
        let (start, max_bytes) = (*self.starts.start(), read.max_bytes);
        require!(
            from >= start || batches.is_empty(),
            "a fetch from offset {from} succeeded, but the log starts at {start}"
        );
        let bytes: usize = batches.iter().map(|it| it.header().bytes as usize).sum();
        require!(
            bytes <= max_bytes || (read.may_be_first && batches.len() == 1),
            "a fetch returned {bytes} bytes, with a limit of {max_bytes}"
        );
        // These are the first batches of the range or, if it is compacted, parts of some.
        for batch in batches {
            let (base, next) = (batch.header().base_offset, batch.header().next_offset());
            require!(
                next > from && (base <= from || self.is_compacted),
                "a fetch from offset {from} returned the batch {base}..{next}"
            );
            let is_match = |whole: &Entry| {
                whole.header == *batch.header() || (self.is_compacted && is_part(batch, whole))
            };
            require!(
                next <= end && self.log.at(base).is_some_and(is_match),
                "a fetch returned the batch {base}..{next}, which is not in the committed log \
                 below {end}"
            );
            if let Some(aborted) = read.aborted {
                self.check_transaction(batch, aborted)?;
            }
            from = next;
        }
        require!(*rest == BadBatch::Short, "a corrupt batch was sent [{rest}]");
        Ok(from)
    }

    /// The transaction of a returned batch is listed exactly if it was aborted. Under faults, the
    /// transactional clients check that it is not open.
    #[inline]
    fn check_transaction(&self, batch: &Batch, all: &[AbortedTransaction]) -> Result<(), String> {
        let header = batch.header();
        if !header.is_transactional() || header.is_control() || header.records <= 0 {
            return Ok(());
        }
        let (producer, offset) = (header.producer_id, header.base_offset);
        // A recovered log acts on markers above its high watermark, whose outcome the coordinator
        // has committed.
        let Some(end) = self.log.marker_after(producer, offset) else { return Ok(()) };
        let is_listed = all
            .iter()
            .filter(|it| it.producer_id == producer && it.first_offset <= offset)
            .any(|it| self.log.marker_after(producer, it.first_offset) == Some(end));
        let (marker, is_commit) = end;
        require!(
            is_listed != is_commit,
            "the aborted transactions of a fetch contradict the marker at offset {marker} [the \
             batch at {offset}]"
        );
        Ok(())
    }

    /// The result of ListOffsets in the state that best explains `shown`. `None` for the targets
    /// that concern tiered storage.
    #[inline]
    pub(crate) fn look_up(&self, target: Timestamp, shown: Found) -> Option<Found> {
        let ((first, kept), (known, end)) =
            (self.starts.clone().into_inner(), self.ends.clone().into_inner());
        let (found, is_found) = (shown.0, shown.0 != Offset::UNKNOWN);
        // The records of `kept..known` were readable throughout, unless compaction removed them.
        let kept = if self.is_compacted { Offset(i64::MAX) } else { kept };
        let largest = |least, offsets| self.times(least, offsets, shown).map(|it| it.1).max();
        let (least, offsets) = match target.0 {
            LATEST => return Some((found.clamp(known, end), Timestamp::NONE)),
            EARLIEST => return Some((found.clamp(first, *self.starts.end()), Timestamp::NONE)),
            0.. if is_found => (target, found.clamp(first, kept)..end),
            0.. => (target, kept..known),
            MAX_TIMESTAMP if self.is_idle => {
                (largest(Timestamp(i64::MIN), kept..self.log.end()).unwrap_or(target), kept..end)
            }
            // Any of the records that share the largest timestamp is accepted.
            MAX_TIMESTAMP if is_found => {
                let least = shown.1.max(target);
                (largest(least, kept..known.max(found)).unwrap_or(least), found.max(first)..end)
            }
            // There is no largest timestamp while its record is uncommitted.
            MAX_TIMESTAMP => return Some(NOT_FOUND),
            _ => return None,
        };
        Some(self.times(least, offsets, shown).next().unwrap_or(NOT_FOUND))
    }

    /// The records of the range that are at least as recent as `least`. A time that no response has
    /// shown yet is taken to be the one that best explains `shown`.
    #[inline]
    fn times(
        &self,
        least: Timestamp,
        range: Range<Offset>,
        shown: Found,
    ) -> impl Iterator<Item = Found> {
        let Range { start, end } = range;
        let guess = move |offset| match shown.0 {
            found if found == offset => shown.1,
            Offset::UNKNOWN if offset >= *self.ends.end() => Timestamp(i64::MAX),
            _ => Timestamp(i64::MIN),
        };
        let entries = self.log.entries_from(start).iter();
        entries
            .take_while(move |it| it.header.base_offset < end)
            .filter(move |it| it.time(it.header.max_timestamp, least) >= least)
            .flat_map(move |entry| {
                let records = entry.records().into_iter();
                records.map(move |it| (it.offset, entry.time(it.timestamp, guess(it.offset))))
            })
            .filter(move |(offset, time)| *time >= least && range.contains(offset))
    }
}

fn is_part(part: &Batch, whole: &Entry) -> bool {
    let mut whole = whole.records().into_iter();
    records_of(part).into_iter().all(|record| whole.any(|other| other == record))
}
