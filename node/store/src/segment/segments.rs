//! The segments of one open log, and which of their files are not yet durable.

use super::cursor::Span;
use super::index::Tail;
use super::layout::Entries;
use crate::format::bound::CleanedSize;
use crate::format::names::Kind;
use crate::format::swap::Compacted;
use klamm_log::log::Recovered;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::segments::Segment;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::BatchHeader;
use std::mem::{replace, take};
use std::sync::Arc;

pub(crate) struct Segments {
    /// All but the active one.
    sealed: SortedMap<Offset, Segment>,
    active: Segment,
    /// The active segment's indexes.
    tail: Tail,
    /// The written end.
    end: Offset,
    /// The leader epoch of the last batch; -1 if there is none.
    epoch: LeaderEpoch,
    /// The leader epochs of its batches, to verify those that are read back.
    epochs: Arc<Epochs>,
    /// The end that the last sync, or recovery, has reported as durable.
    synced: Offset,
    /// The offsets that may have a producer snapshot.
    snapshots: SortedSet<Offset>,
    /// Files with bytes that no sync has covered yet.
    dirty: SortedSet<(Offset, Kind)>,
    /// Whether names in the folder changed since its last sync.
    names_dirty: bool,
    /// `None` if the log has no gaps.
    compacted: Option<Compacted>,
}

/// What one sync of a log covers.
pub(crate) struct Round {
    /// The written end when it began.
    pub(crate) end: Offset,
    /// The leader epoch of the last batch written by then.
    pub(crate) epoch: LeaderEpoch,
    /// The active segment when it began.
    pub(crate) active: Offset,
    /// Whether files of sealed segments are among `files`.
    pub(crate) sealed: bool,
    pub(crate) files: SortedSet<(Offset, Kind)>,
    /// Whether the folder is to be synced too.
    pub(crate) names: bool,
}

impl Segments {
    /// Of a new log.
    pub(crate) fn empty() -> Self {
        Self {
            sealed: SortedMap::new(),
            active: Segment::empty(Offset::ZERO),
            tail: Tail::new(Offset::ZERO),
            end: Offset::ZERO,
            epoch: LeaderEpoch(-1),
            epochs: Arc::default(),
            synced: Offset::ZERO,
            snapshots: SortedSet::new(),
            dirty: SortedSet::new(),
            names_dirty: false,
            compacted: None,
        }
    }

    /// Of a log that recovery has made durable.
    pub(crate) fn recovered(
        log: &Recovered,
        tail: Tail,
        snapshots: SortedSet<Offset>,
        compacted: Option<Compacted>,
    ) -> Self {
        let (active, sealed) = log.segments.split_last().expect("a log has a segment");
        Self {
            sealed: sealed.iter().map(|segment| (segment.base, *segment)).collect(),
            active: *active,
            tail,
            end: log.end,
            epoch: log.epochs.latest().unwrap_or(LeaderEpoch(-1)),
            epochs: Arc::new(log.epochs.clone()),
            synced: log.end,
            snapshots,
            dirty: SortedSet::new(),
            names_dirty: false,
            compacted,
        }
    }

    pub(crate) fn active(&self) -> &Segment {
        &self.active
    }

    pub(crate) fn tail(&self) -> &Tail {
        &self.tail
    }

    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub(crate) fn synced(&self) -> Offset {
        self.synced
    }

    pub(crate) fn compacted(&self) -> Option<Compacted> {
        self.compacted
    }

    pub(crate) fn first_base(&self) -> Offset {
        *self.sealed.keys().next().unwrap_or(&self.active.base)
    }

    /// The sealed segments, and where each ends.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = (Segment, Offset)> {
        self.sealed
            .values()
            .copied()
            .zip(self.sealed.keys().skip(1).copied().chain([self.active.base]))
    }

    /// All segments, and where each ends.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Segment, Offset)> {
        self.sealed().chain([(self.active, self.end)])
    }

    /// The last segment that begins at or below `offset`, and where it ends.
    pub(crate) fn floor(&self, offset: Offset) -> Option<(Segment, Offset)> {
        if offset >= self.active.base {
            return Some((self.active, self.end));
        }
        let (_, segment) = self.sealed.range(..=offset).next_back()?;
        Some((
            *segment,
            self.sealed.range(offset.plus(1)..).next().map_or(self.active.base, |(base, _)| *base),
        ))
    }

    pub(crate) fn contains(&self, base: Offset) -> bool {
        self.active.base == base || self.sealed.contains_key(&base)
    }

    /// Whether the log has this sealed segment, unchanged.
    pub(crate) fn has_sealed(&self, segment: &Segment) -> bool {
        self.sealed.get(&segment.base) == Some(segment)
    }

    /// Whether at least `count` segments begin at `offset` or above.
    pub(crate) fn has_at_least(&self, count: usize, offset: Offset) -> bool {
        self.sealed.range(offset..).take(count).count() + usize::from(self.active.base >= offset)
            >= count
    }

    /// What a cursor needs to know about one of the segments, which ends at `end`.
    pub(crate) fn span(&self, segment: &Segment, end: Offset) -> Span {
        let (has_gaps, may_end_early) =
            (self.compacted.is_some(), Compacted::allows_gap_before(self.compacted, end));
        Span {
            base: segment.base,
            bytes: segment.bytes,
            end,
            has_gaps,
            may_end_early,
            may_be_torn: false,
            synced: None,
            epochs: Arc::clone(&self.epochs),
        }
    }

    pub(crate) fn cleaned_size(&self) -> CleanedSize {
        let Some((compacted, from)) = self.compacted.zip(self.sealed.keys().next().copied()) else {
            return CleanedSize::default();
        };
        let until = compacted.gaps_below.min(self.active.base);
        CleanedSize {
            from,
            until,
            bytes: self.sealed.range(..until).map(|(_, segment)| segment.bytes).sum(),
        }
    }

    /// Makes batches readable that were written to the active segment.
    pub(crate) fn append<'a>(
        &mut self,
        headers: impl Iterator<Item = &'a BatchHeader>,
        index_interval: u64,
    ) {
        for header in headers {
            let position = self.active.bytes;
            self.tail.note(&mut self.active, header, position, index_interval);
            self.note_epoch(header.leader_epoch, header.base_offset);
            self.end = header.next_offset();
        }
        self.mark_dirty(Kind::Log);
    }

    fn note_epoch(&mut self, epoch: LeaderEpoch, offset: Offset) {
        self.epoch = epoch;
        if self.epochs.latest() > Some(epoch) {
            // A log whose records are all deleted can continue in an older epoch, after an unclean
            // election.
            self.epochs = Arc::default();
        }
        if self.epochs.latest() != Some(epoch) {
            let first = self.first_base();
            let epochs = Arc::make_mut(&mut self.epochs);
            epochs.truncate_from_start(first);
            epochs.assign(epoch, offset);
        }
    }

    /// Completes the active segment's time index. Returns the last entries of its layout file, if
    /// the next segment begins at `next_base`.
    pub(crate) fn finish_indexes(&mut self, next_base: Option<Offset>) -> Entries {
        let mut last = Entries::default();
        self.tail.note_time(&self.active);
        last.note_end(&self.active, &self.tail, self.end, next_base.unwrap_or(self.end));
        last
    }

    pub(crate) fn mark_index_written(&mut self, kind: Kind) {
        self.tail.mark_written(kind);
    }

    pub(crate) fn trim_indexes(&mut self, index_run: usize) {
        self.tail.trim(index_run);
    }

    /// Seals the active segment. The file of the next one has been created.
    pub(crate) fn roll(&mut self, at: Offset) {
        // A round may have taken its files meanwhile, as those of the active segment. That round
        // does not move the recovery point past it.
        self.mark_dirty(Kind::Log);
        let sealed = replace(&mut self.active, Segment::empty(at));
        self.sealed.insert(sealed.base, sealed);
        (self.tail, self.end, self.names_dirty) = (Tail::new(at), at, true);
        self.mark_dirty(Kind::Log);
    }

    /// Removes the sealed segments that end at or below `offset`, and returns their base offsets.
    pub(crate) fn remove_below(&mut self, offset: Offset) -> Vec<Offset> {
        let bases: Vec<Offset> = self
            .sealed()
            .take_while(|(_, end)| *end <= offset)
            .map(|(segment, _)| segment.base)
            .collect();
        self.dirty.retain(|(base, _)| bases.binary_search(base).is_err());
        for base in &bases {
            self.sealed.remove(base);
        }
        bases
    }

    /// Replaces sealed segments with their compacted copy.
    pub(crate) fn swap(&mut self, bases: &[Offset], copy: Segment) {
        for base in bases {
            self.sealed.remove(base);
        }
        self.sealed.insert(copy.base, copy);
    }

    pub(crate) fn set_compacted(&mut self, compacted: Compacted) {
        self.compacted = Some(compacted);
    }

    pub(crate) fn add_snapshot(&mut self, at: Offset) {
        self.snapshots.insert(at);
    }

    pub(crate) fn remove_snapshot(&mut self, at: Offset) {
        self.snapshots.remove(&at);
    }

    pub(crate) fn take_snapshots_below(&mut self, offset: Offset) -> SortedSet<Offset> {
        let kept = self.snapshots.split_off(&offset);
        replace(&mut self.snapshots, kept)
    }

    /// Notes that a file of the active segment has bytes which no sync has covered.
    pub(crate) fn mark_dirty(&mut self, kind: Kind) {
        self.dirty.insert((self.active.base, kind));
    }

    pub(crate) fn mark_names_dirty(&mut self) {
        self.names_dirty = true;
    }

    /// The caller must sync these files.
    pub(crate) fn take_dirty(&mut self) -> SortedSet<(Offset, Kind)> {
        take(&mut self.dirty)
    }

    /// A round that covers all appends through the journal, and so syncs no file of the log.
    pub(crate) fn journal_round(&self) -> Round {
        Round {
            end: self.end,
            epoch: self.epoch,
            active: self.active.base,
            sealed: false,
            files: SortedSet::new(),
            names: false,
        }
    }

    /// Begins a round that syncs everything.
    pub(crate) fn begin_round(&mut self) -> Round {
        let sealed = self.dirty.iter().any(|(base, _)| *base != self.active.base);
        Round {
            sealed,
            files: self.take_dirty(),
            names: take(&mut self.names_dirty),
            ..self.journal_round()
        }
    }

    /// Begins a round that lets the recovery point move to the active segment; `None` if no sealed
    /// segment is dirty.
    pub(crate) fn begin_sealed_round(&mut self) -> Option<Round> {
        let active = self.active.base;
        // No file is synced twice at once: if the first sync fails, the second one finds nothing
        // left to write, and succeeds.
        let files: SortedSet<_>;
        (files, self.dirty) = self.take_dirty().into_iter().partition(|(base, _)| *base != active);
        (!files.is_empty()).then_some(Round {
            end: active,
            epoch: self.epoch,
            active,
            sealed: true,
            files,
            names: self.names_dirty,
        })
    }

    pub(crate) fn set_synced(&mut self, end: Offset) {
        self.synced = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::batch;

    /// Segments at 0, 10 and 20, with ten records each.
    fn three_segments() -> Segments {
        let mut segments = Segments::empty();
        for base in [0, 10, 20] {
            if base > 0 {
                segments.roll(Offset(base));
            }
            segments.append([batch(base, 1, 10, 1000, 1).header()].into_iter(), 4096);
        }
        segments
    }

    fn bases(round: &Round) -> Vec<i64> {
        round.files.iter().map(|(base, _)| base.0).collect()
    }

    #[test]
    fn only_whole_sealed_segments_are_removed() {
        let mut segments = three_segments();
        assert_eq!(
            segments.floor(Offset(19)).map(|(segment, end)| (segment.base.0, end.0)),
            Some((10, 20))
        );
        assert_eq!(segments.remove_below(Offset(19)), [Offset(0)]);
        assert_eq!(segments.floor(Offset(9)), None);
        assert_eq!(segments.remove_below(Offset(99)), [Offset(10)]);
        assert_eq!(bases(&segments.begin_round()), [20], "removed segments are not synced");
    }

    #[test]
    fn each_dirty_file_is_in_one_round() {
        let mut segments = three_segments();
        let sealed = segments.begin_sealed_round().unwrap();
        assert_eq!((bases(&sealed), sealed.end), (vec![0, 10], Offset(20)));
        assert!(segments.begin_sealed_round().is_none());
        let rest = segments.begin_round();
        assert_eq!(
            (bases(&rest), rest.end, rest.sealed, rest.names),
            (vec![20], Offset(30), false, true)
        );
    }

    #[test]
    fn a_segment_that_is_sealed_during_its_sync_is_synced_again() {
        let mut segments = three_segments();
        segments.begin_round();
        segments.roll(Offset(30));
        assert_eq!(bases(&segments.begin_sealed_round().unwrap()), [20]);
    }
}
