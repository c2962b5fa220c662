//! The two checkpoint files of each log directory: `replication-offset-checkpoint` (high
//! watermarks) and `log-start-offset-checkpoint`.
//!
//! Each file is replaced whole, with one write in flight at a time. After a failed write its
//! contents are unknown until the next write succeeds.

use super::{LogManager, Operation, StorageEvent};
use crate::broker::context::Context;
use bytes::Bytes;
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE, START_OFFSETS_FILE};
use klamm_log::log::{FoundDir, Log};
use klamm_log::store::StoreOp;
use klamm_protocol::id::{DirId, Offset};
use klamm_protocol::probe;
use std::collections::BTreeMap;

type Offsets = BTreeMap<String, Offset>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckpointFile {
    HighWatermarks,
    LogStarts,
}

impl CheckpointFile {
    fn name(self) -> &'static str {
        match self {
            Self::HighWatermarks => HIGH_WATERMARKS_FILE,
            Self::LogStarts => START_OFFSETS_FILE,
        }
    }
}

/// The state of one file. Offsets are keyed by log folder.
#[derive(Clone, Debug, Default)]
struct OffsetsFile {
    durable: Offsets,
    /// The last write failed, so the file may hold the old offsets, the new ones, or neither.
    is_unknown: bool,
    writing: Option<Offsets>,
    /// Another write was requested while `writing` was in flight.
    is_outdated: bool,
}

impl OffsetsFile {
    fn new(durable: Offsets) -> Self {
        Self { durable, ..Self::default() }
    }

    fn newest(&self) -> &Offsets {
        self.writing.as_ref().unwrap_or(&self.durable)
    }

    /// Whether `test` could hold for the contents that a restart would find.
    fn could_satisfy(&self, test: impl Fn(&Offsets) -> bool) -> bool {
        self.is_unknown || test(&self.durable) || self.writing.as_ref().is_some_and(test)
    }

    fn may_contain(&self, folder: &str) -> bool {
        self.could_satisfy(|offsets| offsets.contains_key(folder))
    }

    /// Returns whether a write may begin now. If not, `end_write` asks for it.
    fn request_write(&mut self) -> bool {
        self.is_outdated = self.writing.is_some();
        !self.is_outdated
    }

    /// The bytes to write so that the file holds `offsets`. `None` if it already does.
    fn begin_write(&mut self, offsets: Offsets) -> Option<Bytes> {
        if self.durable == offsets && !self.is_unknown {
            return None;
        }
        let bytes = checkpoint::encode(&offsets).into();
        self.writing = Some(offsets);
        Some(bytes)
    }

    /// Returns whether another write was requested meanwhile.
    fn end_write(&mut self, is_saved: bool) -> bool {
        self.is_unknown = !is_saved;
        if let Some(offsets) = self.writing.take()
            && is_saved
        {
            self.durable = offsets;
        }
        self.is_outdated
    }
}

/// A log's entry in the log start checkpoint. Only a start of 0 needs none: segments before the
/// first known one may still be on disk after a crash, and compaction may have merged that one with
/// them.
pub(crate) fn start_to_checkpoint(log: &Log) -> Option<Offset> {
    Some(log.start()).filter(|start| *start > Offset::ZERO)
}

/// The checkpoint files of one directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Checkpoints {
    /// High watermarks read at startup that no replica has claimed yet.
    unclaimed: Offsets,
    high_watermarks: OffsetsFile,
    log_starts: OffsetsFile,
}

impl Checkpoints {
    /// A missing or unreadable file counts as empty.
    pub(super) fn recovered(found: &FoundDir) -> Self {
        let read = |file: CheckpointFile| {
            found
                .saved
                .get(file.name())
                .and_then(|bytes| checkpoint::decode(&String::from_utf8_lossy(bytes)))
        };
        let [highs, starts] = [CheckpointFile::HighWatermarks, CheckpointFile::LogStarts]
            .map(|file| read(file).unwrap_or_default());
        Self {
            unclaimed: highs.clone(),
            high_watermarks: OffsetsFile::new(highs),
            log_starts: OffsetsFile::new(starts),
        }
    }

    fn file(&mut self, file: CheckpointFile) -> &mut OffsetsFile {
        match file {
            CheckpointFile::HighWatermarks => &mut self.high_watermarks,
            CheckpointFile::LogStarts => &mut self.log_starts,
        }
    }
}

impl LogManager {
    /// The high watermark that the previous process checkpointed for this folder. The log may have
    /// been truncated below it since.
    pub(crate) fn claim_high_watermark(&mut self, dir: DirId, folder: &str) -> Offset {
        let high = self.dir_mut(dir).checkpoints.unclaimed.remove(folder);
        if high.is_some() {
            probe!("a high watermark is restored from its checkpoint");
        }
        high.unwrap_or(Offset::ZERO)
    }

    pub(crate) fn drop_unclaimed_high_watermarks(&mut self) {
        self.dirs.iter_mut().for_each(|dir| dir.checkpoints.unclaimed.clear());
    }

    /// Writes `offsets` to a checkpoint file if that changes it. The entries of unclaimed logs are
    /// preserved. `offsets` is not called while a write is in flight, because it visits all logs.
    pub(crate) fn write_checkpoint(
        &mut self,
        cx: &mut Context,
        dir: DirId,
        file: CheckpointFile,
        offsets: impl FnOnce(&Self) -> Vec<(String, Offset)>,
    ) {
        if !self.is_online(dir) || !self.dir_mut(dir).checkpoints.file(file).request_write() {
            return;
        }
        let checkpoints = &self.dir(dir).checkpoints;
        let preserved: Vec<(&String, &Offset)> = match file {
            CheckpointFile::HighWatermarks => checkpoints.unclaimed.iter().collect(),
            CheckpointFile::LogStarts => checkpoints
                .log_starts
                .newest()
                .iter()
                .filter(|(folder, _)| self.is_unclaimed(folder))
                .collect(),
        };
        let all = preserved
            .into_iter()
            .map(|(folder, offset)| (folder.clone(), *offset))
            .chain(offsets(self))
            .collect();
        if let Some(bytes) = self.dir_mut(dir).checkpoints.file(file).begin_write(all) {
            self.operations.submit(
                cx,
                StoreOp::Save { dir, name: file.name().to_owned(), bytes },
                Operation::Checkpoint { dir, file },
            );
        }
    }

    pub(super) fn on_checkpoint_written(
        &mut self,
        dir: DirId,
        file: CheckpointFile,
        is_saved: bool,
    ) -> StorageEvent {
        let is_outdated = self.dir_mut(dir).checkpoints.file(file).end_write(is_saved);
        StorageEvent::CheckpointWritten { dir, file, is_saved, is_outdated }
    }

    /// Marks a file to be written at the end of the current input.
    pub(crate) fn mark_checkpoint_outdated(&mut self, dir: DirId, file: CheckpointFile) {
        self.outdated_checkpoints.insert((dir, file));
    }

    pub(crate) fn pop_outdated_checkpoint(&mut self) -> Option<(DirId, CheckpointFile)> {
        self.outdated_checkpoints.pop_first()
    }

    /// The newest log start offset given to the file, durable or not.
    pub(crate) fn checkpointed_start(&self, dir: DirId, folder: &str) -> Option<Offset> {
        self.dir(dir).checkpoints.log_starts.newest().get(folder).copied()
    }

    /// The log start offset that would survive a crash now.
    pub(crate) fn durable_start(&self, dir: DirId, log: &Log) -> Offset {
        self.dir(dir)
            .checkpoints
            .log_starts
            .durable
            .get(log.name())
            .map_or(Offset::ZERO, |start| log.start().min(*start))
    }

    /// Whether a restart is certain to find exactly this log's start offset in the file.
    pub(crate) fn is_start_checkpointed(&self, dir: DirId, log: &Log) -> bool {
        !self
            .dir(dir)
            .checkpoints
            .log_starts
            .could_satisfy(|starts| starts.get(log.name()).copied() != start_to_checkpoint(log))
    }

    /// Whether a restart could find a log start offset above `offset` for this folder.
    pub(crate) fn may_start_above(&self, dir: DirId, folder: &str, offset: Offset) -> bool {
        self.is_online(dir)
            && self
                .dir(dir)
                .checkpoints
                .log_starts
                .could_satisfy(|starts| starts.get(folder).is_some_and(|start| *start > offset))
    }

    /// Whether a restart could apply the offsets of an earlier log to a new log of this name.
    pub(crate) fn is_in_checkpoints(&self, folder: &str) -> bool {
        let mut online =
            self.dirs.iter().filter(|dir| dir.offline.is_none()).map(|dir| &dir.checkpoints);
        online.any(|files| {
            files.high_watermarks.may_contain(folder) || files.log_starts.may_contain(folder)
        })
    }

    /// Has all files rewritten without the entries of a deleted log.
    pub(crate) fn remove_from_checkpoints(&mut self, folder: &str) {
        for dir in self.dirs() {
            self.dir_mut(dir).checkpoints.unclaimed.remove(folder);
            self.outdated_checkpoints
                .extend([(dir, CheckpointFile::HighWatermarks), (dir, CheckpointFile::LogStarts)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(at: i64) -> Offsets {
        [("t-0".to_owned(), Offset(at))].into()
    }

    #[test]
    fn a_file_has_one_write_in_flight_and_is_written_only_after_a_change() {
        let mut file = OffsetsFile::new(offsets(1));
        assert_eq!(file.begin_write(offsets(1)), None);
        assert_eq!(file.begin_write(offsets(2)), Some("0\n1\nt 0 2\n".into()));
        assert!(!file.request_write(), "a write is in flight");
        assert!(file.end_write(true), "the later change still has to be written");
        assert!(file.request_write());
        assert!(file.begin_write(offsets(3)).is_some());
        assert!(!file.end_write(true));
        assert_eq!(file.begin_write(offsets(3)), None);
    }

    #[test]
    fn after_a_failed_write_a_file_may_hold_anything() {
        let mut file = OffsetsFile::new(BTreeMap::new());
        assert!(!file.may_contain("t-0"));
        assert!(file.begin_write(offsets(1)).is_some());
        assert!(file.may_contain("t-0"), "a restart may find it written");
        file.end_write(false);
        assert!(file.may_contain("t-0") && file.may_contain("u-0"));
        assert!(file.begin_write(BTreeMap::new()).is_some(), "even though it held the same before");
        file.end_write(true);
        assert!(!file.may_contain("t-0"));
    }
}
