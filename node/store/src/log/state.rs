//! The life cycle of a log, and which operations it allows.
//!
//! ```text
//!   Creating ──► Open ◄──► Unloaded        Any of them ──► Deleted
//! ```

use crate::segment::segments::Segments;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;

pub(crate) struct LogState {
    phase: Phase,
    /// Why writes are refused.
    fault: Option<StoreFault>,
    /// The log start offset, as far as the store knows.
    start: Offset,
    compaction: Compaction,
    /// Whether files are being truncated, replaced or scanned. Reads wait meanwhile.
    is_rewriting: bool,
    version: Version,
    /// Whether the last save of the leader epochs has failed.
    are_epochs_unsaved: bool,
    /// The same for a producer snapshot.
    is_snapshot_unsaved: bool,
    /// The segments for which the last save of the transaction index has failed.
    unsaved_indexes: Vec<Offset>,
}

#[expect(clippy::large_enum_variant, reason = "nearly all logs are open")]
enum Phase {
    /// Its folder does not exist yet, or could not be created.
    Creating,
    Open(Segments),
    /// It is corrupt, or is being emptied.
    Unloaded,
    /// The name of its folder is free.
    Deleted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Compaction {
    Idle,
    Running,
    Aborting,
}

/// Tells a reader whether the files have changed under it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Version {
    /// Counts the beginnings and ends of rewrites.
    rewrites: u64,
    /// Counts the swaps of compacted segments.
    swaps: u64,
}

impl LogState {
    pub(crate) fn creating() -> Self {
        Self {
            phase: Phase::Creating,
            fault: None,
            start: Offset::ZERO,
            compaction: Compaction::Idle,
            is_rewriting: false,
            version: Version::default(),
            are_epochs_unsaved: false,
            is_snapshot_unsaved: false,
            unsaved_indexes: Vec::new(),
        }
    }

    pub(crate) fn recovered(start: Offset, segments: Result<Segments, StoreFault>) -> Self {
        match segments {
            Ok(segments) => Self { phase: Phase::Open(segments), start, ..Self::creating() },
            Err(fault) => {
                Self { phase: Phase::Unloaded, fault: Some(fault), start, ..Self::creating() }
            }
        }
    }

    pub(crate) fn segments(&self) -> Option<&Segments> {
        if let Phase::Open(segments) = &self.phase { Some(segments) } else { None }
    }

    pub(crate) fn segments_mut(&mut self) -> Option<&mut Segments> {
        if let Phase::Open(segments) = &mut self.phase { Some(segments) } else { None }
    }

    /// The fault of an operation on a log that is not open.
    pub(crate) fn refusal(&self) -> StoreFault {
        self.fault.clone().unwrap_or(StoreFault::Gone)
    }

    pub(crate) fn for_read(&self) -> Result<&Segments, StoreFault> {
        self.segments().ok_or_else(|| self.refusal())
    }

    /// After a failed write, appends fail in the same way until the log is reopened.
    pub(crate) fn for_append(&self) -> Result<&Segments, StoreFault> {
        self.fault.clone().map_or_else(|| self.for_read(), Err)
    }

    /// For a sync, roll or truncation, whose caller assumes that all earlier appends were written.
    pub(crate) fn for_change(&self) -> Result<&Segments, StoreFault> {
        self.for_append()
            .map_err(|fault| if fault == StoreFault::Full { StoreFault::Closed } else { fault })
    }

    /// A restart needs none of the records.
    pub(crate) fn check_restart(&self) -> Result<(), StoreFault> {
        match self.for_append() {
            Ok(_) | Err(StoreFault::Full | StoreFault::Damaged { .. }) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Refuses later writes. Returns the first fault.
    pub(crate) fn fail(&mut self, fault: StoreFault) -> StoreFault {
        self.fault.get_or_insert(fault).clone()
    }

    pub(crate) fn has_folder(&self) -> bool {
        matches!(self.phase, Phase::Open(_) | Phase::Unloaded)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.phase, Phase::Deleted)
    }

    pub(crate) fn open(&mut self, segments: Segments) {
        (self.phase, self.fault) = (Phase::Open(segments), None);
    }

    pub(crate) fn unload(&mut self) {
        if self.has_folder() {
            self.phase = Phase::Unloaded;
        }
    }

    pub(crate) fn delete(&mut self) {
        self.phase = Phase::Deleted;
    }

    pub(crate) fn start(&self) -> Offset {
        self.start
    }

    pub(crate) fn set_start(&mut self, start: Offset) {
        self.start = start;
    }

    /// The base offset of the segment that holds `offset`, or would.
    pub(crate) fn base_of(&self, offset: Offset) -> Offset {
        self.segments().map_or(Offset::ZERO, |segments| {
            segments.floor(offset).map_or(offset, |(segment, _)| segment.base)
        })
    }

    pub(crate) fn has_segment(&self, base: Offset) -> bool {
        self.segments().is_some_and(|segments| segments.contains(base))
    }

    pub(crate) fn begin_compaction(&mut self) -> Result<(), StoreFault> {
        self.for_read()?;
        if self.is_compacting() {
            return Err(StoreFault::Gone);
        }
        self.compaction = Compaction::Running;
        Ok(())
    }

    pub(super) fn abort_compaction(&mut self) {
        if self.is_compacting() {
            self.compaction = Compaction::Aborting;
        }
    }

    pub(crate) fn end_compaction(&mut self) {
        self.compaction = Compaction::Idle;
    }

    pub(crate) fn is_compacting(&self) -> bool {
        self.compaction != Compaction::Idle
    }

    pub(crate) fn is_compaction_aborted(&self) -> bool {
        self.compaction != Compaction::Running
    }

    pub(crate) fn begin_rewrite(&mut self) {
        self.is_rewriting = true;
        self.version.rewrites += 1;
    }

    fn end_rewrite(&mut self) {
        self.is_rewriting = false;
        self.version.rewrites += 1;
    }

    /// Ends a rewrite after which the log was recovered. Recovery has saved the leader epochs, or
    /// reports that it could not.
    pub(crate) fn end_reload(&mut self, fault: Option<StoreFault>) {
        self.end_rewrite();
        self.are_epochs_unsaved = false;
        self.fault = fault.or(self.fault.take());
    }

    /// Ends a rewrite by compaction.
    pub(crate) fn end_swap(&mut self) {
        self.end_rewrite();
        self.version.swaps += 1;
    }

    pub(super) fn is_rewriting(&self) -> bool {
        self.is_rewriting
    }

    pub(super) fn version(&self) -> Version {
        self.version
    }

    /// Whether segments are being removed or replaced, or have been since `version`.
    pub(super) fn is_rewritten_since(&self, version: Version) -> bool {
        self.is_rewriting || self.version.rewrites != version.rewrites
    }

    /// Whether what was read since `version` may mix a segment with its compacted copy.
    pub(super) fn is_swapped_since(&self, version: Version) -> bool {
        self.is_rewriting || self.version.swaps != version.swaps
    }

    pub(super) fn are_epochs_unsaved(&self) -> bool {
        self.are_epochs_unsaved
    }

    pub(super) fn on_epochs_saved(&mut self, has_succeeded: bool) {
        self.are_epochs_unsaved = !has_succeeded;
    }

    pub(super) fn on_snapshot_saved(&mut self, has_succeeded: bool) {
        self.is_snapshot_unsaved = !has_succeeded;
    }

    pub(super) fn on_transaction_index_saved(&mut self, base: Offset, has_succeeded: bool) {
        self.unsaved_indexes.retain(|other| *other != base);
        self.unsaved_indexes.extend((!has_succeeded).then_some(base));
    }

    /// Whether a full disk has refused a file that Kafka would not rebuild after a clean shutdown.
    pub(crate) fn lacks_files(&self) -> bool {
        self.are_epochs_unsaved
            || self.is_snapshot_unsaved
            || self.unsaved_indexes.iter().any(|base| self.has_segment(*base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults of a read, an append, a sync and a restart.
    fn faults(state: &LogState) -> [Option<StoreFault>; 4] {
        [
            state.for_read().err(),
            state.for_append().err(),
            state.for_change().err(),
            state.check_restart().err(),
        ]
    }

    fn open() -> LogState {
        LogState::recovered(Offset::ZERO, Ok(Segments::empty()))
    }

    #[test]
    fn after_a_full_disk_a_log_is_readable_but_not_synced_until_it_is_reopened() {
        let mut state = open();
        assert_eq!(
            [state.fail(StoreFault::Full), state.fail(StoreFault::Gone)],
            [StoreFault::Full, StoreFault::Full]
        );
        assert_eq!(faults(&state), [None, Some(StoreFault::Full), Some(StoreFault::Closed), None]);
        state.open(Segments::empty());
        assert_eq!(faults(&state), [None, None, None, None]);
    }

    #[test]
    fn a_corrupt_log_allows_only_a_restart_and_one_without_a_folder_nothing() {
        let damaged = StoreFault::Damaged { at: Offset(3), why: String::new() };
        let state = LogState::recovered(Offset::ZERO, Err(damaged.clone()));
        assert_eq!(
            faults(&state),
            [Some(damaged.clone()), Some(damaged.clone()), Some(damaged), None]
        );
        assert!(state.has_folder());
        assert_eq!(faults(&LogState::creating()), [const { Some(StoreFault::Gone) }; 4]);
    }

    #[test]
    fn a_reader_notices_every_rewrite_that_overlaps_it() {
        let mut state = open();
        let before = state.version();
        state.begin_rewrite();
        let during = state.version();
        state.end_reload(None);
        assert!(
            state.is_rewritten_since(before)
                && state.is_rewritten_since(during)
                && !state.is_swapped_since(before)
        );
        assert!(!state.is_rewritten_since(state.version()));
        state.begin_rewrite();
        state.end_swap();
        assert!(state.is_swapped_since(before));
    }

    #[test]
    fn an_aborted_compaction_must_end_before_the_next_begins() {
        let mut state = open();
        state.begin_compaction().unwrap();
        state.abort_compaction();
        assert!(state.is_compaction_aborted() && state.begin_compaction().is_err());
        state.end_compaction();
        state.begin_compaction().unwrap();
        assert!(!state.is_compaction_aborted());
    }
}
