//! Deleted and replaced segments that stay open briefly, for fetch responses that refer to them.
//! Their disk space is freed when they are closed.
//!
//! The store has no clock: age is counted in free-space checks, which the core requests once a
//! second.

use klamm_log::store::Region;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::{LogId, Offset};
use klamm_sys::fs::{AnyFile, AnyFs};
use std::collections::VecDeque;

/// How many stay open.
pub(crate) const RETIRED_FILES: usize = 16;
/// A file that no connection is waiting to send is closed at this age.
const UNUSED_CHECKS: u64 = 3;

/// Log, base offset and version of a segment.
pub(super) type SegmentId = (LogId, Offset, u32);

pub(super) fn segment_of(region: &Region) -> SegmentId {
    (region.log, region.segment, region.version)
}

struct Entry {
    segment: SegmentId,
    file: AnyFile,
    /// Identifies its log directory.
    fs: AnyFs,
    checks: u64,
}

/// The files, oldest first.
pub(super) struct Retired {
    entries: VecDeque<Entry>,
    /// How many regions of each segment, retired or not, are in responses that wait for a slow
    /// reader.
    awaited: SortedMap<SegmentId, usize>,
}

impl Retired {
    pub(super) fn new() -> Self {
        Self { entries: VecDeque::new(), awaited: SortedMap::new() }
    }

    pub(super) fn push(&mut self, segment: SegmentId, file: AnyFile, fs: AnyFs) {
        self.entries.push_back(Entry { segment, file, fs, checks: 0 });
        if self.entries.len() > RETIRED_FILES {
            let unused =
                self.entries.iter().position(|entry| !self.awaited.contains_key(&entry.segment));
            self.entries.remove(unused.unwrap_or(0));
        }
    }

    pub(super) fn get(&self, segment: SegmentId) -> Option<AnyFile> {
        self.entries
            .iter()
            .rev()
            .find(|entry| entry.segment == segment)
            .map(|entry| entry.file.clone())
    }

    pub(super) fn has_any_in(&self, fs: &AnyFs) -> bool {
        self.entries.iter().any(|entry| entry.fs.is_same(fs))
    }

    /// Counts one free-space check of a directory.
    pub(super) fn count_check(&mut self, fs: &AnyFs) {
        self.entries
            .iter_mut()
            .filter(|entry| entry.fs.is_same(fs))
            .for_each(|entry| entry.checks += 1);
    }

    /// Takes out the directory's oldest file that is unused or has reached `max_checks`.
    pub(super) fn take_expired(&mut self, fs: &AnyFs, max_checks: u64) -> Option<AnyFile> {
        let at = self.entries.iter().position(|entry| {
            let max = if self.awaited.contains_key(&entry.segment) {
                max_checks
            } else {
                max_checks.min(UNUSED_CHECKS)
            };
            entry.fs.is_same(fs) && guard!(DeletedFilesStayOpen, entry.checks >= max)
        })?;
        self.entries.remove(at).map(|entry| entry.file)
    }

    /// Takes out all files.
    pub(super) fn take_all(&mut self) -> Vec<AnyFile> {
        self.entries.drain(..).map(|entry| entry.file).collect()
    }

    pub(super) fn add_awaited(&mut self, segments: &[SegmentId]) {
        segments.iter().for_each(|segment| *self.awaited.entry(*segment).or_default() += 1);
    }

    pub(super) fn remove_awaited(&mut self, segments: &[SegmentId]) {
        for segment in segments {
            let count = self.awaited.get_mut(segment).expect("it was added");
            *count -= 1;
            if *count == 0 {
                self.awaited.remove(segment);
            }
        }
    }
}
