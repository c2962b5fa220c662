//! Moves a replica to another log directory (`AlterReplicaLogDirs`, KIP-113) by copying its log
//! into a future log there.
//!
//! ```text
//!   replica Online:  Marking ──► Copying ──┐
//!   replica Moving:                        └─► SavingProducers ──► SavingStart ──► Switching ──► the old log is deleted
//!                                                                                      └─► RollingBack, if the target directory has failed
//! ```
//!
//! The stale log file always says durably which of the two logs is current. `log::copy` says what
//! the future log takes from the current one, which is not compacted during a move
//! (`compaction.rs`). Source: Kafka's `ReplicaAlterLogDirsThread`.

use super::catch_up::CatchUp;
use super::stale_logs::stale_entry;
use super::state::{Event, LogState};
use super::{Operation, ReplicaManager, Timer};
use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::storage::{AfterSave, CheckpointFile, StaleLog};
use klamm_log::log::aborted::index_path;
use klamm_log::log::{Log, Recovered, SmallFile};
use klamm_log::partition::{Owner, Partition, Role};
use klamm_log::store::Ops;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, LogId, Offset, PartitionIndex};
use klamm_protocol::topic::name;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};
use std::time::Duration;

/// Bytes per read.
const READ_BYTES: u32 = 1 << 20;
/// Concurrent reads of all moves together.
const READS_MAX: usize = 4;
/// Concurrent moves, so that their entries fit into the stale log file. Further requests get a
/// retriable error.
const MOVES_MAX: usize = 10_000;
/// Remembered directory requests for replicas that are not on this broker yet.
const PREFERRED_DIRS_MAX: usize = 10_000;
/// How long moves pause when they are throttled or cannot proceed.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The future log is being marked as stale, and does not exist yet.
    Marking,
    Copying,
    /// The future log has caught up, and its producer snapshot is being written.
    SavingProducers,
    /// Its start offset is being checkpointed, so that deleted records cannot come back.
    SavingStart,
    /// The current log is being marked as stale instead. From here on a restart may use the future
    /// log.
    Switching,
    /// The future log is being marked as stale again. Nothing was written to either log since the
    /// switch began.
    RollingBack,
}

/// A store operation of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Create,
    /// Restarts the future log at the first segment of the current one.
    Restart,
    Read,
    Write,
    /// Saves the leader epochs, or the producer snapshot or transaction index of a segment. The
    /// store saves a log's files in order, so all are durable before `SaveProducers` completes.
    SaveFile,
    Sync,
    SaveProducers,
}

#[derive(Clone, Debug)]
struct Move {
    /// Distinguishes this attempt from earlier ones, whose completions may still arrive.
    number: u64,
    to: DirId,
    handle: LogId,
    stage: Stage,
    /// `None` until the store has created it.
    future: Option<Log>,
    /// The current log, from `Stage::SavingProducers` on.
    replaced: Option<Log>,
    /// The next step waits for the store.
    is_busy: bool,
    catch_up: CatchUp,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Moves {
    active: SortedMap<PartitionId, Move>,
    /// The moves with a read in flight.
    reading: SortedSet<PartitionId>,
    is_paused: bool,
    preferred_dirs: SortedMap<(String, PartitionIndex), DirId>,
    next_number: u64,
}

impl Moves {
    pub(super) fn take_preferred_dir(
        &mut self,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<DirId> {
        self.preferred_dirs.remove(&(topic.to_owned(), index))
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.active.contains_key(&id)
    }

    /// The directory that each replica is moving to.
    pub(super) fn targets(&self) -> impl Iterator<Item = (PartitionId, DirId)> {
        self.active.iter().map(|(id, m)| (*id, m.to))
    }

    /// The future logs in `dir` whose start offsets belong in its checkpoint.
    pub(super) fn complete_logs(&self, dir: DirId) -> impl Iterator<Item = (PartitionId, &Log)> {
        let complete = self.active.iter().filter(move |(_, m)| {
            m.to == dir
                && matches!(m.stage, Stage::SavingStart | Stage::Switching | Stage::RollingBack)
        });
        complete.filter_map(|(id, m)| Some((*id, m.future.as_ref()?)))
    }

    /// The log of a replica in `LogState::Moving`.
    pub(super) fn replaced_log(&self, id: PartitionId) -> Option<&Log> {
        self.active.get(&id)?.replaced.as_ref()
    }

    fn attempt(&mut self, id: PartitionId, number: u64) -> Option<&mut Move> {
        self.active.get_mut(&id).filter(|m| m.number == number)
    }
}

impl ReplicaManager {
    /// Starts a move, or cancels one if `to` is the current directory. For a replica that is not
    /// here yet, the directory is remembered.
    pub(crate) fn move_replica(
        &mut self,
        cx: &mut Context,
        image: &Image,
        topic: &str,
        index: PartitionIndex,
        to: DirId,
    ) -> Result<(), ErrorCode> {
        if !self.storage.is_online(to) {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        let partition = match self.hosted(
            image,
            self.resolve(image, topic, index),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ) {
            Ok(partition) => partition,
            Err(code) => {
                if self.moves.preferred_dirs.len() < PREFERRED_DIRS_MAX
                    && name::validate(topic).is_ok()
                {
                    self.moves.preferred_dirs.insert((topic.to_owned(), index), to);
                }
                // Kafka still uses the older error code here.
                return Err(if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                    ErrorCode::REPLICA_NOT_AVAILABLE
                } else {
                    code
                });
            }
        };
        match partition.role {
            Role::Offline { .. } => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
            Role::Opening => return Err(ErrorCode::REPLICA_NOT_AVAILABLE),
            Role::Leader(_) | Role::Follower(_) => {}
        }
        let (id, from, future) = (partition.id, partition.dir, stale_entry(cx, partition, to));
        self.forget_interrupted_move(id);
        if self.moves.active.get(&id).is_some_and(|m| m.to == to) {
            return Ok(());
        }
        self.cancel_move(cx, image, id);
        if from == to {
            return Ok(());
        }
        // An earlier move must be cleaned up and known to the controller, which tracks one
        // directory per replica.
        let stale = self.storage.stale();
        let is_unfinished = self.storage.is_folder_held(&future.folder)
            || stale.is_retained(&future.folder, id.topic)
            || stale.contains(&future);
        if is_unfinished || self.moves.active.len() >= MOVES_MAX {
            return Err(ErrorCode::REPLICA_NOT_AVAILABLE);
        }
        self.start_move(cx, id, to);
        Ok(())
    }

    fn start_move(&mut self, cx: &mut Context, id: PartitionId, to: DirId) {
        let Some(partition) = self.table.get(&id) else { return };
        probe!("a replica begins to move to another directory");
        let (number, handle) = (self.moves.next_number, self.storage.new_log());
        self.moves.next_number += 1;
        let attempt = Move {
            number,
            to,
            handle,
            stage: Stage::Marking,
            future: None,
            replaced: None,
            is_busy: true,
            catch_up: CatchUp::default(),
        };
        self.moves.active.insert(id, attempt);
        self.storage.stale_mut().insert(stale_entry(cx, partition, to));
        self.storage
            .save_stale_logs(cx, Some(AfterSave::CreateFutureLog { partition: id, number }));
        self.watch_pending_moves(cx);
    }

    /// Ends a move and deletes its future log.
    pub(super) fn cancel_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(cancelled) = self.moves.active.remove(&id) else { return };
        self.moves.reading.remove(&id);
        let Some(partition) = self.table.get(&id) else { return };
        let future = stale_entry(cx, partition, cancelled.to);
        if cancelled.stage == Stage::Switching {
            probe!("a replica is deleted while it switches to its future log");
            self.storage.stale_mut().remove(&stale_entry(cx, partition, partition.dir));
            self.storage.stale_mut().insert(future.clone());
        }
        if cancelled.stage == Stage::Marking {
            self.storage.hold_folder(&future.folder);
            self.retire_stale_log(cx, image, &future, true);
        } else {
            probe!("a move to another directory is cancelled");
            self.storage.delete_stale_log(cx, future, cancelled.handle);
        }
    }

    /// Starts a move over, because the current log may no longer contain what was copied.
    pub(super) fn restart_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(to) = self.moves.active.get(&id).map(|m| m.to) else { return };
        self.cancel_move(cx, image, id);
        self.start_move(cx, id, to);
    }

    /// Releases the replicas that wait for a stalled target directory. Their moves continue when it
    /// recovers.
    pub(crate) fn restart_stalled_moves(&mut self, cx: &mut Context, image: &Image) {
        let stalled = self.moves.active.iter().filter(|(_, m)| cx.disks().verdict(m.to).is_stalled);
        for (id, stage) in stalled.map(|(id, m)| (*id, m.stage)).collect::<Vec<_>>() {
            self.update_catch_up(cx, image, id);
            if matches!(stage, Stage::SavingProducers | Stage::SavingStart)
                && cx.phase() != Phase::Stopping
                && self.reopen_replaced_log(id)
            {
                self.restart_move(cx, image, id);
                self.update_role(cx, image, id);
            }
        }
    }

    pub(super) fn create_future_log(&mut self, cx: &mut Context, id: PartitionId, number: u64) {
        let (Some(partition), Some(attempt)) =
            (self.table.get(&id), self.moves.attempt(id, number))
        else {
            return;
        };
        attempt.stage = Stage::Copying;
        let create = StoreOp::Create {
            log: attempt.handle,
            dir: attempt.to,
            name: partition.folder(),
            topic: id.topic,
        };
        self.submit_step(cx, id, create, Step::Create);
    }

    /// Submits an operation that the move waits for.
    fn submit_step(&mut self, cx: &mut Context, id: PartitionId, op: StoreOp, step: Step) {
        let attempt = self.moves.active.get_mut(&id).expect("the replica is being moved");
        attempt.is_busy = true;
        if step == Step::Read {
            self.moves.reading.insert(id);
        } else {
            self.moves.reading.remove(&id);
        }
        let purpose = Operation::Move { id, number: attempt.number, step };
        // The sync of a whole pass may take long on a healthy disk, so it is timed only while
        // clients wait for it.
        if attempt.catch_up.pauses_appends || step == Step::SaveProducers {
            self.operations.submit_write(cx, attempt.to, op, purpose);
        } else {
            self.operations.submit(cx, op, purpose);
        }
    }

    fn submit_future_log_ops(&mut self, cx: &mut Context, id: PartitionId, ops: Ops) {
        let attempt = self.moves.active.get_mut(&id).expect("the replica is being moved");
        let (number, dir, future) =
            (attempt.number, attempt.to, attempt.future.as_mut().expect("the future log is open"));
        let mut indexes: Vec<_> = future
            .take_sealed_indexes()
            .into_iter()
            .map(|(base, bytes)| (index_path(future.name(), base), bytes))
            .collect();
        // A shutdown during the switch does not save this one.
        if attempt.stage == Stage::SavingProducers {
            indexes.extend(future.active_index());
        }
        mutant!(MoveForgetsAborts, indexes.clear());
        self.storage.count_appends(cx, dir, &ops.writes);
        for op in ops.writes {
            self.operations.submit_write(
                cx,
                dir,
                op,
                Operation::Move { id, number, step: Step::Write },
            );
        }
        for (name, bytes) in indexes
            .into_iter()
            .chain(ops.saves.into_iter().map(|SmallFile { name, bytes, .. }| (name, bytes)))
        {
            self.operations.submit(
                cx,
                StoreOp::Save { dir, name, bytes },
                Operation::Move { id, number, step: Step::SaveFile },
            );
        }
    }

    pub(super) fn on_move_step(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
        step: Step,
        outcome: StoreOutcome,
    ) {
        let Some(attempt) = self.moves.attempt(id, number) else { return };
        if step == Step::SaveFile && outcome.is_ok() {
            return;
        }
        attempt.is_busy = false;
        match (step, outcome) {
            (Step::Create, Ok(_)) => return self.on_future_log_created(cx, image, id),
            (Step::Restart, Ok(Stored::Reopened(found))) => self.open_future_log(cx, id, *found),
            (Step::Read, Ok(Stored::Loaded(batches))) => {
                return self.copy_batches(cx, image, id, &batches);
            }
            // The offset is below the first segment by now.
            (Step::Read, Err(StoreFault::Gone)) => return self.copy_batches(cx, image, id, &[]),
            (Step::Read, Err(fault)) => {
                return self.on_move_read_failed(cx, image, id, number, &fault);
            }
            (Step::Write, Ok(Stored::Appended { end })) => {
                attempt.future.iter_mut().for_each(|log| log.on_written(end))
            }
            (Step::Sync, Ok(Stored::Synced { end })) => {
                attempt.future.iter_mut().for_each(|log| log.on_synced(end))
            }
            (Step::SaveProducers, Ok(_)) => {
                attempt.stage = Stage::SavingStart;
                let to = attempt.to;
                self.write_checkpoint(cx, to, CheckpointFile::LogStarts);
                return self.commit_checkpointed_moves(cx, image, to, true);
            }
            (_, Ok(_)) => {}
            (_, Err(fault)) => return self.fail_move(cx, image, id, number, &fault),
        }
        self.advance_move(cx, image, id);
    }

    fn on_future_log_created(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(base) = self.log(id).map(|log| log.segments().all()[0].base) else { return };
        if base == Offset::ZERO {
            self.open_future_log(cx, id, Recovered::empty());
            return self.advance_move(cx, image, id);
        }
        probe!("a log that does not begin at 0 moves to another directory");
        self.submit_step(
            cx,
            id,
            StoreOp::Restart { log: self.moves.active[&id].handle, at: base },
            Step::Restart,
        );
    }

    fn open_future_log(&mut self, cx: &mut Context, id: PartitionId, found: Recovered) {
        let (Some(partition), Some(attempt)) =
            (self.table.get(&id), self.moves.active.get_mut(&id))
        else {
            return;
        };
        // If the current log is being truncated, the move restarts afterwards.
        let Some(current) = partition.open_log() else { return };
        let durability = partition.owner.durability(cx.config().durability);
        let mut ops = Ops::default();
        attempt
            .future
            .insert(Log::new(attempt.handle, partition.folder(), durability, found))
            .begin_copy(current, &mut ops);
        self.submit_future_log_ops(cx, id, ops);
    }

    /// Takes the next step of copying, unless the move has to wait.
    pub(super) fn advance_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        self.update_catch_up(cx, image, id);
        let Some(attempt) =
            self.moves.active.get(&id).filter(|m| !m.is_busy && m.stage == Stage::Copying)
        else {
            return;
        };
        // If the current log is being truncated, the move restarts afterwards.
        let (Some(future), Some(current)) = (&attempt.future, self.log(id)) else { return };
        if cx.phase() == Phase::Stopping
            || future.written() < future.end()
            || guard!(MoveWhileCompacting, self.is_compacting(id))
        {
            return;
        }
        // The switch would delete the replaced segments, or the marker of a repair, with the
        // current log.
        if self.states.has_replaced_segments(id) || self.is_repaired(id) {
            return self.pause_moves(cx);
        }
        if future.end() < attempt.catch_up.goal.min(current.written()) {
            let is_throttled =
                self.moves.reading.len() >= READS_MAX || self.quotas.is_move_quota_exceeded(cx);
            if (is_throttled && !attempt.catch_up.pauses_appends)
                || self.storage.is_full(attempt.to)
            {
                return self.pause_moves(cx);
            }
            let read = StoreOp::Load {
                log: current.id(),
                from: future.end(),
                until: current.written(),
                max_bytes: READ_BYTES,
            };
            self.submit_step(cx, id, read, Step::Read);
        } else if future.synced() < future.end() {
            self.submit_step(cx, id, StoreOp::Sync { log: future.id() }, Step::Sync);
        } else if future.end() == current.end() && current.durable() == current.end() {
            // A report of the current directory may still reach the controller, and the stale log
            // entry is retained only once this broker has seen it.
            if self.dir_to_report(cx, image, id).is_some() {
                probe!("a move waits until the controller knows the current directory");
                return self.pause_moves(cx);
            }
            self.begin_switch(cx, id);
        }
    }

    /// Begins another pass if the future log has finished one and is behind again.
    fn update_catch_up(&mut self, cx: &Context, image: &Image, id: PartitionId) {
        let (Some(attempt), Some(partition)) = (self.moves.active.get(&id), self.table.get(&id))
        else {
            return;
        };
        let (Some(future), Some(current)) = (&attempt.future, partition.open_log()) else { return };
        let mut catch_up = attempt.catch_up;
        if !attempt.is_busy
            && future.synced() >= future.end()
            && (catch_up.goal..current.written()).contains(&future.end())
        {
            catch_up = catch_up.next(cx.now(), current.written());
        }
        // A full or stalled disk or an absent controller could make the pause arbitrarily long, and
        // a coordinator cannot wait.
        let is_coordinator = partition.owner == Owner::Coordinator && partition.leader().is_some();
        let is_blocked = self.storage.is_full(attempt.to)
            || cx.disks().verdict(attempt.to).is_stalled
            || self.states.has_replaced_segments(id);
        catch_up.pauses_appends &=
            !is_blocked && self.dir_to_report(cx, image, id).is_none() && !is_coordinator;
        self.moves.active.get_mut(&id).expect("found above").catch_up = catch_up;
    }

    /// Whether a log rejects appends for a moment, so that its future log can catch up.
    pub(crate) fn are_appends_paused(&self, id: PartitionId) -> bool {
        self.moves.active.get(&id).is_some_and(|m| m.catch_up.pauses_appends)
    }

    /// Schedules `resume_moves`, once for all moves.
    pub(super) fn pause_moves(&mut self, cx: &Context) {
        if !std::mem::replace(&mut self.moves.is_paused, true) {
            self.timers.set(cx, PAUSE, Timer::ResumeMoves);
        }
    }

    pub(super) fn resume_moves(&mut self, cx: &mut Context, image: &Image) {
        self.moves.is_paused = false;
        self.storage.retry_stale_logs(cx);
        for id in self.moves.active.keys().copied().collect::<Vec<_>>() {
            self.advance_move(cx, image, id);
        }
    }

    fn copy_batches(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        batches: &[Batch],
    ) {
        self.moves.reading.remove(&id);
        let Some((number, before)) =
            self.moves.active.get(&id).and_then(|m| Some((m.number, m.future.as_ref()?.end())))
        else {
            return;
        };
        if let Some(fault) = self.find_corrupt_header(id, before, batches) {
            return self.on_move_read_failed(cx, image, id, number, &fault);
        }
        let (Some(partition), Some(attempt)) =
            (self.table.get(&id), self.moves.active.get_mut(&id))
        else {
            return;
        };
        // If the current log is being truncated, the move restarts afterwards.
        let (Some(current), Some(future)) = (partition.open_log(), &mut attempt.future) else {
            return;
        };
        let mut ops = Ops::default();
        for batch in batches.iter().take_while(|batch| batch.header().base_offset >= before) {
            future.copy_batch(current, batch, &partition.config, cx.wall(), &mut ops);
        }
        future.on_committed(partition.high_watermark());
        if future.end() == before {
            if current.segments().all()[0].base > before {
                probe!("records were deleted before a move had copied them");
                return self.restart_move(cx, image, id);
            }
            return self.fail_move(cx, image, id, number, &StoreFault::Gone);
        }
        self.submit_future_log_ops(cx, id, ops);
        self.quotas
            .charge_move(cx, batches.iter().map(|batch| u64::from(batch.header().bytes)).sum());
        self.advance_move(cx, image, id);
    }

    fn on_move_read_failed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
        fault: &StoreFault,
    ) {
        self.fail_move(cx, image, id, number, fault);
        self.on_read_fault(cx, image, id, fault);
    }

    /// Both logs are equal. The replica has no role until the switch is durable.
    fn begin_switch(&mut self, cx: &mut Context, id: PartitionId) {
        let current = self.close_log(cx, id, Event::Switch).expect("the replica was online");
        let attempt = self.moves.active.get_mut(&id).expect("the replica is being moved");
        let (future, mut ops) =
            (attempt.future.as_mut().expect("the future log has caught up"), Ops::default());
        future.finish_copy(&current, &mut ops);
        let (dir, (name, bytes)) = (attempt.to, future.snapshot());
        (attempt.stage, attempt.replaced) = (Stage::SavingProducers, Some(current));
        self.submit_future_log_ops(cx, id, ops);
        self.submit_step(cx, id, StoreOp::Save { dir, name, bytes }, Step::SaveProducers);
    }

    /// Continues the moves into `dir` whose start offsets are checkpointed, or fails them if the
    /// checkpoint could not be written.
    pub(super) fn commit_checkpointed_moves(
        &mut self,
        cx: &mut Context,
        image: &Image,
        dir: DirId,
        is_saved: bool,
    ) {
        let is_due = |(id, log): &(PartitionId, &Log)| {
            self.moves.active[id].stage == Stage::SavingStart
                && (!is_saved || self.storage.is_start_checkpointed(dir, log))
        };
        for id in self.moves.complete_logs(dir).filter(is_due).map(|(id, _)| id).collect::<Vec<_>>()
        {
            let (partition, attempt) =
                (&self.table[&id], self.moves.active.get_mut(&id).expect("listed above"));
            let number = attempt.number;
            if !is_saved {
                self.fail_move(cx, image, id, number, &StoreFault::Full);
                continue;
            }
            attempt.stage = Stage::Switching;
            self.storage.stale_mut().remove(&stale_entry(cx, partition, dir));
            self.storage
                .stale_mut()
                .insert_moved(stale_entry(cx, partition, partition.dir), cx.dir(dir).id);
            self.storage
                .save_stale_logs(cx, Some(AfterSave::SwitchToFutureLog { partition: id, number }));
        }
    }

    pub(super) fn switch_to_future_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
    ) {
        let (Some(attempt), Some(partition)) =
            (self.moves.attempt(id, number), self.table.get_mut(id))
        else {
            return;
        };
        let (from, to, old_handle) = (partition.dir, attempt.to, partition.log);
        let (old, future) = (stale_entry(cx, partition, from), stale_entry(cx, partition, to));
        if !self.storage.is_online(to) && self.storage.is_online(from) {
            probe!("a switch is rolled back because the target directory went offline");
            attempt.stage = Stage::RollingBack;
            self.storage.stale_mut().remove(&old);
            self.storage.stale_mut().insert(future);
            return self
                .storage
                .save_stale_logs(cx, Some(AfterSave::RollBackSwitch { partition: id, number }));
        }
        probe!("a replica has moved to another directory");
        (partition.log, partition.dir) = (attempt.handle, to);
        let mut log = self
            .moves
            .active
            .remove(&id)
            .and_then(|m| m.future)
            .expect("the future log has caught up");
        log.forget_snapshots();
        log.on_snapshot_saved(log.end(), true);
        self.go_online(id, log);
        cx.info(format!("{}: moved to log directory {}", old.folder, cx.dir(to).path));
        self.storage.delete_stale_log(cx, old, old_handle);
        self.write_checkpoint(cx, from, CheckpointFile::LogStarts);
        self.write_checkpoint(cx, to, CheckpointFile::LogStarts);
        self.write_checkpoint(cx, to, CheckpointFile::HighWatermarks);
        if let Some(why) = self.storage.offline_reason(to) {
            probe!("a replica has moved to a directory that went offline meanwhile");
            let event = Event::LoseDirectory(format!("its log directory is offline: {why}"));
            self.close_log(cx, id, event);
        }
        self.update_role(cx, image, id);
    }

    pub(super) fn on_switch_rolled_back(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
    ) {
        let Some(dir) = self.moves.attempt(id, number).map(|m| m.to) else { return };
        let why = self.storage.offline_reason(dir).unwrap_or_default().to_owned();
        self.abort_move(cx, image, id, &StoreFault::Offline { dir, why });
    }

    /// Aborts a move after a fault, unless a restart could already use its future log.
    pub(super) fn fail_move(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
        fault: &StoreFault,
    ) {
        if self
            .moves
            .attempt(id, number)
            .is_some_and(|m| !matches!(m.stage, Stage::Switching | Stage::RollingBack))
        {
            self.abort_move(cx, image, id, fault);
        }
    }

    fn abort_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId, fault: &StoreFault) {
        let is_back_online = self.reopen_replaced_log(id);
        cx.warn(format!(
            "{}: the move to another log directory failed, and the replica stays where it is: \
             {fault}",
            self.table[&id].folder()
        ));
        self.cancel_move(cx, image, id);
        if is_back_online {
            self.update_role(cx, image, id);
        }
    }

    /// Puts the current log back online. Returns whether the move had suspended it.
    fn reopen_replaced_log(&mut self, id: PartitionId) -> bool {
        let replaced = self
            .moves
            .active
            .get_mut(&id)
            .and_then(|m| m.replaced.take())
            .filter(|_| *self.states.get(id) == LogState::Moving);
        let Some(log) = replaced else { return false };
        probe!("a move fails after its future log has caught up");
        self.resume_log(id, log);
        true
    }

    /// Whether `log` is the future log of a move that has not begun to switch.
    pub(super) fn is_future_log(&self, cx: &Context, log: &StaleLog) -> bool {
        self.moves.active.iter().any(|(id, m)| {
            m.stage != Stage::Switching
                && self.get(*id).is_some_and(|p| stale_entry(cx, p, m.to) == *log)
        })
    }

    /// The replicas that are being moved.
    pub(crate) fn moving(&self) -> impl Iterator<Item = &Partition> {
        self.moves.active.keys().filter_map(|id| self.get(*id))
    }

    /// The replicas that a restart might already find in `dir`.
    pub(crate) fn switching_to(&self, dir: DirId) -> impl Iterator<Item = PartitionId> {
        self.moves
            .active
            .iter()
            .filter(move |(_, m)| m.stage == Stage::Switching && m.to == dir)
            .map(|(id, _)| *id)
    }

    /// A replica's log while it is online or being switched.
    pub(crate) fn current_log<'a>(&'a self, partition: &'a Partition) -> Option<&'a Log> {
        partition.open_log().or_else(|| self.moves.replaced_log(partition.id))
    }

    /// The future logs in a directory, with their replicas.
    pub(crate) fn future_logs(&self, dir: DirId) -> impl Iterator<Item = (&Partition, &Log)> {
        self.moves
            .active
            .iter()
            .filter(move |(_, m)| m.to == dir)
            .filter_map(|(id, m)| Some((self.get(*id)?, m.future.as_ref()?)))
    }

    /// Asserts that exactly one of a replica's two logs is stale: the future log, until the switch
    /// begins.
    pub(super) fn check_moves(&self, cx: &Context) {
        // This runs after every input in simulation, and the entries below are expensive to build.
        let topics: SortedSet<_> = self
            .storage
            .stale()
            .iter()
            .map(|log| log.topic)
            .chain(self.moves.active.keys().map(|id| id.topic))
            .collect();
        for partition in topics
            .into_iter()
            .flat_map(|topic| self.table.of_topic(topic))
            .filter(|it| !self.has_no_log(cx, it))
        {
            let attempt = self.moves.active.get(&partition.id);
            let is_stale = |dir| self.storage.stale().contains(&stale_entry(cx, partition, dir));
            let is_switching = attempt.is_some_and(|m| m.stage == Stage::Switching);
            assert!(
                is_stale(partition.dir) == is_switching,
                "the current log of {} must be stale exactly during a switch",
                partition.folder()
            );
            assert!(
                attempt.is_none_or(|m| is_stale(m.to) != is_switching),
                "the future log of {} must be stale until the switch",
                partition.folder()
            );
        }
    }
}
