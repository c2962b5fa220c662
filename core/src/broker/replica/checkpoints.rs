//! Collects the replicas' offsets for the checkpoint files.
//!
//! High watermarks are written every `replica.high.watermark.checkpoint.interval.ms`, and at once
//! after a truncation below one. That of the metadata log is read only by `metadata/history.rs`.
//! Log start offsets are written when one moves, or shortly after if it is tiered.

use super::events::ReplicaEvent;
use super::state::{LogState, ReplicaStates};
use super::{METADATA, ReplicaManager, Timer};
use crate::broker::config::period;
use crate::broker::context::Context;
use crate::broker::storage::{CheckpointFile, LogManager, start_to_checkpoint};
use klamm_config::keys;
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_log::store::{StoreFault, StoreOp};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{DirId, Offset, PartitionId};
use std::time::Duration;

/// How long the start of a tiered log waits for its checkpoint, for each replica of the broker. It
/// is many times the cost of an entry.
const START_DELAY_PER_REPLICA: Duration = Duration::from_micros(20);

impl ReplicaManager {
    /// The periodic task: writes what has changed, and repeats failed writes.
    pub(super) fn checkpoint_all(&mut self, cx: &mut Context, image: &Image) {
        self.timers.set(
            cx,
            period(cx.config().get(keys::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS)),
            Timer::Checkpoint,
        );
        self.write_checkpoints(cx, CheckpointFile::HighWatermarks);
        self.write_checkpoints(cx, CheckpointFile::LogStarts);
        let unsaved = self
            .table
            .values()
            .filter(|partition| partition.open_log().is_some_and(Log::has_unsaved_epochs));
        for id in unsaved.map(|partition| partition.id).collect::<Vec<_>>() {
            self.update_log(cx, id, Log::retry_saving_epochs);
        }
        // A compaction rewrites the same files.
        self.save_missing_indexes(cx, |replicas, id| !replicas.is_compacting(id));
        self.prune_risks(cx, image);
        self.storage.retry_state_files();
        // The files of a directory that has gone offline no longer block a name.
        self.unblock_after_checkpoints(cx, image);
    }

    /// Writes the transaction indexes that a full disk has refused. Without them, Kafka would serve
    /// the aborted records of their segments.
    fn save_missing_indexes(
        &mut self,
        cx: &mut Context,
        is_due: impl Fn(&Self, PartitionId) -> bool,
    ) {
        let lacking = self
            .table
            .values()
            .filter(|p| p.open_log().is_some_and(Log::lacks_indexes) && is_due(self, p.id));
        for id in lacking.map(|partition| partition.id).collect::<Vec<_>>() {
            self.update_log(cx, id, |log, _| log.seal_indexes());
        }
    }

    /// Has the new start of a log written. Each tiered log moves its start in an input of its own,
    /// and a write lists all logs. So their writes are combined, and take a bounded share of the
    /// time however many logs there are.
    pub(super) fn checkpoint_log_start(&mut self, cx: &Context, id: PartitionId, dir: DirId) {
        if self.remote.topic(id).is_none() {
            self.storage.mark_checkpoint_outdated(dir, CheckpointFile::LogStarts);
        } else if !self.timers.is_set(Timer::LogStarts(dir)) {
            self.timers.set(
                cx,
                START_DELAY_PER_REPLICA.saturating_mul(self.table.values().count() as u32),
                Timer::LogStarts(dir),
            );
        }
    }

    /// Writes the files that the current input has outdated.
    pub(crate) fn flush_checkpoints(&mut self, cx: &mut Context) {
        self.storage.write_state_files(cx);
        while let Some((dir, file)) = self.storage.pop_outdated_checkpoint() {
            self.write_checkpoint(cx, dir, file);
        }
    }

    /// Writes producer snapshots and checkpoints, so that the next startup need not replay the
    /// logs.
    pub(crate) fn save_for_shutdown(&mut self, cx: &mut Context) {
        self.save_missing_indexes(cx, |_, _| true);
        self.storage.save_unclaimed(cx);
        self.save_logs(cx, |_| true);
        let dirs: SortedSet<DirId> = self.table.values().map(|partition| partition.dir).collect();
        for dir in dirs {
            self.write_checkpoint(cx, dir, CheckpointFile::LogStarts);
        }
        self.write_checkpoints(cx, CheckpointFile::HighWatermarks);
        self.pending_moves.save(cx, &self.moves);
        self.storage.retry_state_files();
    }

    /// Writes the producer snapshot of each wanted log, and the transaction index of its active
    /// segment.
    pub(crate) fn save_logs(&self, cx: &mut Context, is_wanted: impl Fn(&Log) -> bool) {
        for (dir, log) in self
            .table
            .values()
            .filter_map(|p| Some((p.dir, self.current_log(p).filter(|log| is_wanted(log))?)))
        {
            for (name, bytes) in log.shutdown_files() {
                cx.store(StoreOp::Save { dir, name, bytes });
            }
        }
    }

    pub(super) fn write_checkpoints(&mut self, cx: &mut Context, file: CheckpointFile) {
        self.storage.dirs().for_each(|dir| self.write_checkpoint(cx, dir, file));
    }

    pub(super) fn write_checkpoint(&mut self, cx: &mut Context, dir: DirId, file: CheckpointFile) {
        let here = self.table.values().filter(|partition| partition.dir == dir);
        self.storage.write_checkpoint(cx, dir, file, |storage| match file {
            CheckpointFile::HighWatermarks => {
                // Until a leader has said what is committed, the metadata log keeps its old entry.
                let is_known = |p: &&Partition| {
                    p.id != METADATA
                        || p.open_log().is_some_and(|log| p.high_watermark() > log.start())
                };
                here.filter(is_known).map(|p| (p.folder(), p.high_watermark())).collect()
            }
            CheckpointFile::LogStarts => {
                let future = self
                    .moves
                    .complete_logs(dir)
                    .filter_map(|log| Some((log.name().to_owned(), start_to_checkpoint(log)?)));
                here.filter_map(|p| start_entry(storage, &self.states, p)).chain(future).collect()
            }
        });
    }

    pub(super) fn on_checkpoint_written(
        &mut self,
        cx: &mut Context,
        image: &Image,
        dir: DirId,
        file: CheckpointFile,
        is_saved: bool,
    ) {
        if file == CheckpointFile::LogStarts {
            if is_saved {
                self.moves.switch_checkpointed(cx, &mut self.storage, dir);
            } else {
                for id in self.moves.awaiting_checkpoint(dir) {
                    self.fail_move(cx, image, id, &StoreFault::Full);
                }
            }
            self.resume_replacements(cx);
            self.events.push_back(ReplicaEvent::LowWatermarksChanged);
        }
        self.unblock_after_checkpoints(cx, image);
    }

    pub(crate) fn save_dir_ids(&mut self, cx: &mut Context) {
        self.storage.save_dir_ids(cx);
    }

    /// Records that a small file could not be written to `dir` for lack of space.
    pub(crate) fn on_disk_full(&mut self, cx: &mut Context, dir: DirId) {
        self.storage.mark_full(cx, dir);
    }
}

/// A log that is not online keeps its entry, unless its replacement waits for the entry to go.
fn start_entry(
    storage: &LogManager,
    states: &ReplicaStates,
    partition: &Partition,
) -> Option<(String, Offset)> {
    let awaits_removal =
        |id| matches!(states.get(id), LogState::Replacing { awaits_checkpoint: Some(_), .. });
    let start = match partition.open_log() {
        Some(log) => start_to_checkpoint(log),
        None if awaits_removal(partition.id) => None,
        None => storage.checkpointed_start(partition.dir, &partition.folder()),
    };
    start.map(|start| (partition.folder(), start))
}
