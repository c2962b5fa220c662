//! The files of replaced segments (`klamm_log::log::replaced`), named
//! `BASE.END.N.replaced.deleted`. Kafka and older releases delete them at startup.

use super::deletion::log_deletion;
use super::io::{remove_if_there, sync_dir};
use super::names::{Kind, offset_of};
use klamm_protocol::id::Offset;
use klamm_sys::fs::{AnyFs, Entry};
use std::io;
use std::ops::Range;

const SUFFIX: &str = ".replaced.deleted";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplacedSegment {
    /// Counts the restarts of the log: it can restart again before its replaced segments are gone.
    pub(crate) number: usize,
    pub(crate) base: Offset,
    /// `replaced::ALL` for the last segment of a log.
    pub(crate) end: Offset,
}

impl ReplacedSegment {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_suffix(SUFFIX)?.split('.');
        Some(Self {
            base: offset_of(parts.next()?)?,
            end: Offset(parts.next()?.parse().ok()?),
            number: parts.next()?.parse().ok()?,
        })
    }

    /// Those in a folder, by number and base offset.
    pub(crate) fn among(entries: &[Entry]) -> Vec<Self> {
        let mut all: Vec<Self> =
            entries.iter().filter_map(|entry| Self::parse(&entry.name)).collect();
        all.sort_unstable();
        all
    }

    pub(crate) fn path(self, folder: &str) -> String {
        format!("{folder}/{:020}.{}.{}{SUFFIX}", self.base.0, self.end, self.number)
    }
}

/// Renames the segments with these offsets. `earlier` are the replaced segments that the folder has
/// already.
pub(crate) async fn keep(
    fs: &AnyFs,
    folder: &str,
    segments: &[Range<Offset>],
    earlier: &[ReplacedSegment],
) -> io::Result<()> {
    let number = earlier.iter().map(|segment| segment.number).max().unwrap_or(0) + 1;
    for offsets in segments {
        let replaced = ReplacedSegment { base: offsets.start, end: offsets.end, number };
        fs.rename(&Kind::Log.path(folder, offsets.start), &replaced.path(folder)).await?;
    }
    Ok(())
}

/// Deletes those that end at or below `offset`.
pub(crate) async fn delete(fs: &AnyFs, folder: &str, offset: Offset) -> io::Result<()> {
    let mut segments = ReplacedSegment::among(&fs.list(folder).await?);
    segments.retain(|segment| segment.end <= offset);
    log_deletion(folder, segments.iter().map(|segment| segment.base), "the log has replaced them");
    for segment in &segments {
        remove_if_there(fs, &segment.path(folder)).await?;
    }
    if segments.is_empty() { Ok(()) } else { sync_dir(fs, folder).await }
}
