//! What the store finds at startup: log directories, their logs, and each log's state.

use super::epochs::Epochs;
use super::producers::Producers;
use super::segments::Segment;
use super::store::StoreFault;
use bytes::Bytes;
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use std::collections::BTreeMap;

/// A log's state as recovered from its files. All of it is written and synced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recovered {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// In order; the last one is the active one. Never empty.
    pub segments: Vec<Segment>,
    /// Truncated to `start..end`.
    pub epochs: Epochs,
    /// Whether the leader epoch checkpoint has all epochs. On a full disk it may lack some.
    pub epochs_saved: bool,
    /// Equal to a replay of the whole log.
    pub producers: Producers,
    /// Whether compaction may have left gaps between its batches.
    pub has_gaps: bool,
    /// The log was compacted below this offset.
    pub cleaned: Offset,
    /// The offset of the newest producer snapshot that was found intact and is durable.
    pub snapshot: Option<Offset>,
}

impl Recovered {
    /// A newly created log.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            start: Offset::ZERO,
            end: Offset::ZERO,
            segments: vec![Segment::empty(Offset::ZERO)],
            epochs: Epochs::default(),
            epochs_saved: true,
            producers: Producers::default(),
            has_gaps: false,
            cleaned: Offset::ZERO,
            snapshot: None,
        }
    }
}

/// A log directory as the store found it at startup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FoundDir {
    /// Its index in `log.dirs`.
    pub dir: DirId,
    /// Its `directory.id`, which changes each time it is formatted.
    pub id: Uuid,
    /// What was written when it was closed cleanly; `None` after a crash.
    pub clean: Option<Bytes>,
    /// Its logs, by name.
    pub logs: Vec<FoundLog>,
    /// Every small file that was saved there, by relative path; the store's own are left out.
    pub saved: BTreeMap<String, Bytes>,
}

/// A log that the store found at startup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FoundLog {
    /// The handle that the store gave it.
    pub log: LogId,
    /// Its folder: `topic-partition`.
    pub name: String,
    /// From `partition.metadata`; `Uuid::ZERO` if that file is missing.
    pub topic: Uuid,
    /// The log, or why it is offline.
    pub state: Result<Recovered, StoreFault>,
}
