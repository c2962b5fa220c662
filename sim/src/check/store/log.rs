//! The model of one log: the segments that its operations must have produced.
//!
//! A promise ends when an operation is issued, and begins when one completes. So a late result
//! never causes a false alarm.

use super::segment::{COMPACTION_FILE, Evidence, Segment};
use crate::check::derived;
use crate::world::disk::Inode;
use crate::world::disk::watch::{Change, Image};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::Recovered;
use klamm_log::store::Located;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

const UNBOUNDED: Offset = Offset(i64::MAX);

/// Times are those of the store's clock, which counts operations.
#[derive(Debug, Default)]
pub(super) struct Log {
    segments: SortedMap<Offset, Segment>,
    /// Segments that end at or below this offset may be deleted.
    start: Offset,
    /// When the last `Create`, `Truncate`, `Restart` or `Reopen` was issued. The results of earlier
    /// operations are obsolete.
    reset_at: u64,
    /// Until that operation succeeds: the offset above which it may remove batches.
    resetting: Option<Offset>,
    /// The end of the appends that were issued since then.
    accepted: Option<Offset>,
    /// The segments that the `Restart` in progress must keep.
    replaced: Vec<Offset>,
    history: History,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    pub(super) synced: Offset,
    pub(super) first_append: Option<u64>,
    /// When the last compaction ended; `u64::MAX` during one.
    pub(super) compacted_until: u64,
}

/// The state in which an operation was issued.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before {
    at: u64,
    accepted: Option<Offset>,
    /// `None` during a reset.
    written: Option<Offset>,
    corruptions: u64,
}

impl Log {
    /// A log of which nothing is promised.
    pub(super) fn closed(at: u64) -> Self {
        Self { reset_at: at, resetting: Some(Offset::UNKNOWN), ..Self::default() }
    }

    pub(super) fn history(&self) -> Option<History> {
        self.resetting.is_none().then_some(self.history)
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other operations count when they complete"
    )]
    pub(super) fn on_issued(&mut self, image: Image<'_>, op: &StoreOp, at: u64) -> Before {
        match op {
            StoreOp::Append { batches, .. } => {
                self.accepted =
                    self.accepted.max(batches.last().map(|batch| batch.header().next_offset()));
                self.history.first_append.get_or_insert(at);
            }
            StoreOp::Truncate { to, .. } => self.reset(at, *to),
            StoreOp::Restart { at: offset, .. } => {
                let above = self
                    .segments
                    .iter()
                    .filter(|(_, segment)| segment.is_promised_above(self.start.max(*offset)));
                self.replaced = above
                    .map(|(base, _)| *base)
                    .filter(|base| base >= offset && self.history.compacted_until < at)
                    .collect();
                self.reset(at, Offset::UNKNOWN);
            }
            StoreOp::Reopen { .. } => self.reset(at, UNBOUNDED),
            StoreOp::Discard { start, .. } => self.release_below(*start),
            StoreOp::Clean { .. } => self.history.compacted_until = u64::MAX,
            _ => {}
        }
        let written = self
            .segments
            .last_key_value()
            .filter(|_| self.resetting.is_none())
            .map(|(_, active)| active.end());
        Before { at, accepted: self.accepted, written, corruptions: image.corruptions() }
    }

    fn reset(&mut self, at: u64, end: Offset) {
        let end = self.resetting.map_or(end, |earlier| earlier.min(end));
        self.segments.retain(|_, segment| segment.end() > self.start);
        for segment in self.segments.values_mut() {
            segment.truncate(end);
        }
        self.start = self.start.min(end);
        self.reset_at = at;
        self.resetting = Some(end);
        self.accepted = None;
    }

    pub(super) fn release_below(&mut self, start: Offset) {
        self.start = self.start.max(start);
        while self.segments.keys().nth(1).is_some_and(|second| *second <= start) {
            self.segments.pop_first();
        }
    }

    pub(super) fn on_completed(
        &mut self,
        evidence: &mut Evidence<'_>,
        op: StoreOp,
        before: Before,
        outcome: &Outcome,
        now: u64,
    ) -> Verdict {
        match (op, outcome) {
            (StoreOp::Clean { .. }, _) => self.history.compacted_until = now,
            _ if before.at < self.reset_at => {}
            (StoreOp::Create { .. }, Ok(_)) => return self.open(evidence, &Recovered::empty()),
            (StoreOp::Restart { .. }, Ok(Stored::Reopened(recovered))) => {
                return self.check_replaced(evidence).and_then(|()| self.open(evidence, recovered));
            }
            (_, Ok(Stored::Reopened(recovered))) => return self.open(evidence, recovered),
            _ if self.resetting.is_some() => {}
            (StoreOp::Append { batches, .. }, Ok(_)) => {
                self.segments
                    .values_mut()
                    .next_back()
                    .expect("an open log has a segment")
                    .append(batches);
            }
            (StoreOp::Roll { at, .. }, Ok(_)) => {
                _ = self.segments.entry(at).or_insert_with(|| Segment::empty(evidence.folder, at))
            }
            (_, Ok(Stored::Synced { end })) => {
                if let Some(accepted) = before.accepted.filter(|accepted| accepted > end) {
                    return Err(format!(
                        "a sync ends at offset {end}, but the appends before it end at {accepted}"
                    ));
                }
                return self.promise(evidence, *end);
            }
            (
                StoreOp::Load { from, until, .. } | StoreOp::Locate { from, until, .. },
                Ok(result),
            ) if !self.is_right_read(evidence.image, from..until, before, result) => {
                return Err(format!(
                    "a read from offset {from} did not return the batches that were written there"
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_replaced(&mut self, evidence: &Evidence<'_>) -> Verdict {
        let Evidence { image, folder, .. } = *evidence;
        let is_kept = |base: &Offset| {
            let stem = format!("{folder}/{:020}.", base.0);
            image
                .durable_paths(folder)
                .any(|path| path.starts_with(&stem) && path.ends_with(".replaced.deleted"))
        };
        let lost = std::mem::take(&mut self.replaced)
            .into_iter()
            .find(|base| folder != METADATA_FOLDER && !is_kept(base));
        lost.map_or(Ok(()), |base| {
            Err(format!(
                "segment {base} was deleted before the log has replicated its offsets again"
            ))
        })
    }

    /// The store reports the log as it is on disk. All of it must be durable, and nothing after its
    /// end may come back.
    pub(super) fn open(&mut self, evidence: &mut Evidence<'_>, recovered: &Recovered) -> Verdict {
        let Evidence { image, folder, .. } = *evidence;
        self.segments = recovered
            .segments
            .iter()
            .map(|it| (it.base, Segment::read(evidence, it.base, None, it.bytes as usize)))
            .collect();
        let (base, active) = self.segments.last_key_value().ok_or("the log has no segment")?;
        let is_later_segment = |path: &str| path.ends_with(".log") && path > active.path();
        let file = image
            .durable_file(active.path())
            .ok_or("a power loss would lose the active segment")?;
        if self.accepted.is_none()
            && (file.synced_bytes().len() > active.bytes()
                || image.durable_paths(folder).any(is_later_segment)
                || evidence.journal.extends(image, folder, (*base, active.bytes())))
        {
            return Err(format!(
                "a power loss would bring back data after the end of the log, offset {}",
                recovered.end
            ));
        }
        if !self
            .segments
            .values()
            .any(|segment| segment.file(image).is_some_and(Inode::is_corrupted))
        {
            let batches: Vec<&Batch> = self
                .segments
                .values()
                .flat_map(|it| it.batches_from(Offset::ZERO))
                .map(|(_, it)| it)
                .collect();
            derived::check_recovered(recovered, &batches)?;
        }
        self.start = self.start.max(recovered.start);
        self.resetting = None;
        self.history.synced = Offset::ZERO;
        self.promise(evidence, recovered.end)
    }

    fn promise(&mut self, evidence: &mut Evidence<'_>, end: Offset) -> Verdict {
        let from = std::mem::replace(&mut self.history.synced, end).max(self.start);
        self.segments
            .values_mut()
            .rev()
            .take_while(|segment| segment.end() > from)
            .try_for_each(|segment| segment.promise(evidence, end))
    }

    /// A corrupt header must fail a `Load`. A `Locate` may have read another sector, so its region
    /// is checked only on a disk without corruption.
    #[expect(clippy::wildcard_enum_match_arm, reason = "reads have no other results")]
    fn is_right_read(
        &self,
        image: Image<'_>,
        offsets: Range<Offset>,
        before: Before,
        result: &Stored,
    ) -> bool {
        let is_stable = offsets.start >= self.start
            && self.history.compacted_until < before.at
            && image.corruptions() == before.corruptions;
        let Some(written) = before.written.filter(|_| is_stable) else { return true };
        let first = self
            .segments
            .range(..=offsets.start)
            .next_back()
            .map_or(offsets.start, |(base, _)| *base);
        let mut rests = self
            .segments
            .range(first..)
            .map(|(base, segment)| (*base, segment, segment.batches_from(offsets.start)));
        let Some((base, segment, batches)) = rests.find(|(.., rest)| !rest.is_empty()) else {
            return matches!(result, Stored::Located(None))
                || *result == Stored::Loaded(Vec::new());
        };
        let due = batches
            .iter()
            .map(|(_, batch)| batch.header())
            .take_while(|header| header.next_offset() <= offsets.end);
        let (position, header) = (batches[0].0 as u64, batches[0].1.header());
        let may_be_empty =
            header.next_offset() > offsets.end.min(written) || before.corruptions > 0;
        match result {
            Stored::Loaded(loaded) if loaded.is_empty() => may_be_empty,
            Stored::Loaded(loaded) => {
                loaded.iter().map(Batch::header).eq(due.take(loaded.len()))
                    || segment.file(image).is_some_and(Inode::is_misdirected)
            }
            Stored::Located(None) => may_be_empty,
            Stored::Located(Some(Located { region, first, next })) => {
                let len = due
                    .take_while(|header| header.base_offset < *next)
                    .map(|header| header.bytes)
                    .sum();
                (region.segment, region.position, region.len, *first)
                    == (base, position, len, header.base_offset)
                    || before.corruptions > 0
            }
            _ => false,
        }
    }

    /// A file in the log's folder has changed, or the folder itself if `name` is empty.
    pub(super) fn on_change(
        &mut self,
        evidence: &mut Evidence<'_>,
        name: &str,
        change: Change,
    ) -> Verdict {
        if name.is_empty() {
            return self.retained().try_for_each(|segment| segment.on_changed(evidence, 0));
        }
        if name == COMPACTION_FILE {
            return self.check_journaled(evidence);
        }
        let Some((Ok(base), kind)) =
            name.split_once('.').map(|(stem, kind)| (stem.parse().map(Offset), kind))
        else {
            return Ok(());
        };
        let swap_end = kind.strip_suffix(".swap").and_then(|end| end.parse().ok());
        if let Some(end) = swap_end
            && change == Change::Replaced
        {
            return self.on_swap(evidence, name, base..Offset(end));
        }
        let from = if let Change::Overwritten(from) = change { from } else { 0 };
        let segment = self
            .segments
            .get_mut(&base)
            .filter(|segment| (kind == "log" || swap_end.is_some()) && segment.end() > self.start);
        // A power loss can take the unsynced batches above the log start offset. Recovery then
        // deletes the rest.
        let segment = segment
            .filter(|segment| change != Change::Removed || segment.is_promised_above(self.start));
        segment.map_or(Ok(()), |segment| segment.on_changed(evidence, from))
    }

    /// A compacted segment takes over the promises of those that it replaces. `check::compacted`
    /// judges which records it has.
    fn on_swap(
        &mut self,
        evidence: &mut Evidence<'_>,
        name: &str,
        offsets: Range<Offset>,
    ) -> Verdict {
        if evidence.compacted_below().is_some_and(|below| below < offsets.end) {
            return Err(format!(
                "recovery would take its gaps for corruption, because {COMPACTION_FILE} does not \
                 cover it"
            ));
        }
        let mut segment = Segment::read(
            evidence,
            offsets.start,
            Some([evidence.folder, name].join("/")),
            usize::MAX,
        );
        segment.truncate(self.resetting.unwrap_or(UNBOUNDED));
        self.segments.retain(|base, _| !offsets.contains(base));
        self.segments.entry(offsets.start).or_insert(segment).promise(evidence, UNBOUNDED)
    }

    /// Checks the batches that have depended on the journal.
    pub(super) fn check_journaled(&mut self, evidence: &mut Evidence<'_>) -> Verdict {
        self.retained().try_for_each(|segment| segment.check_journaled(evidence))
    }

    fn retained(&mut self) -> impl Iterator<Item = &mut Segment> {
        self.segments.values_mut().filter(|segment| segment.end() > self.start)
    }
}
