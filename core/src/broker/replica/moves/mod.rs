//! `Moves`: copies a replica's log into a future log in another log directory
//! (`AlterReplicaLogDirs`, KIP-113).
//!
//! ```text
//!   replica Online:  Marking ──► Copying ──┐
//!   replica Moving:                        └─► SavingProducers ──► SavingStart ──► Switching ──► the old log is deleted
//!                                                                                      └─► RollingBack, if the target directory has failed
//! ```
//!
//! The stale log file always says durably which of the two logs is current. A move changes no
//! replica: it returns what is [`Next`], and `dir_changes.rs` does that. Source: Kafka's
//! `ReplicaAlterLogDirsThread`.

mod catch_up;
mod copy;
mod pending;

pub(super) use copy::Conditions;
pub(super) use pending::PendingMoves;

use super::ReplicaTable;
use super::stale_logs::{has_no_log, stale_entry};
use crate::broker::context::{Context, Operations};
use crate::broker::storage::{AfterSave, LogManager, StaleLog};
use catch_up::CatchUp;
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_log::store::StoreFault;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId, PartitionId, PartitionIndex, Ticket};
use klamm_protocol::probe;
use klamm_protocol::topic::name;

/// Concurrent moves, so that their entries fit into the stale log file. Further requests get a
/// retriable error.
const MOVES_MAX: usize = 10_000;
/// Remembered directory requests for replicas that are not on this broker yet.
const PREFERRED_DIRS_MAX: usize = 10_000;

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

/// What a move needs from the owner of its replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Wait,
    Advance,
    /// Count these bytes against the quota, and advance.
    Charge(u64),
    /// Advance after a while.
    Pause,
    /// Close the current log, which the future log has caught up with.
    Switch,
    /// Write the log start checkpoint of this directory.
    Checkpoint(DirId),
    Restart,
    Fail(StoreFault),
    /// The fault is in the current log.
    FailRead(StoreFault),
}

#[derive(Clone, Debug)]
struct Move {
    /// Distinguishes this attempt from earlier ones, whose completions may still arrive.
    number: u64,
    from: DirId,
    to: DirId,
    /// The entries that would mark the current and the future log as stale.
    current_entry: StaleLog,
    future_entry: StaleLog,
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

impl Move {
    /// Takes back the changes that the switch has made to the stale log file.
    fn undo_switch(&self, storage: &mut LogManager) {
        storage.stale_mut().remove(&self.current_entry);
        storage.stale_mut().insert(self.future_entry.clone());
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Moves {
    active: SortedMap<PartitionId, Move>,
    /// The moves with a read in flight.
    reading: SortedSet<PartitionId>,
    preferred_dirs: SortedMap<(String, PartitionIndex), DirId>,
    next_number: u64,
    operations: Operations<(PartitionId, u64, copy::Step)>,
}

impl Moves {
    /// Remembers the directory for a replica that is not here yet.
    pub(super) fn prefer_dir(&mut self, topic: &str, index: PartitionIndex, dir: DirId) {
        if self.preferred_dirs.len() < PREFERRED_DIRS_MAX && name::validate(topic).is_ok() {
            self.preferred_dirs.insert((topic.to_owned(), index), dir);
        }
    }

    pub(super) fn take_preferred_dir(
        &mut self,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<DirId> {
        self.preferred_dirs.remove(&(topic.to_owned(), index))
    }

    /// An earlier move must be cleaned up and known to the controller, which tracks one directory
    /// per replica.
    pub(super) fn can_start(&self, storage: &LogManager, future: &StaleLog) -> bool {
        let is_unfinished = storage.is_folder_held(&future.folder)
            || storage.stale().is_retained(&future.folder, future.topic)
            || storage.stale().contains(future);
        !is_unfinished && self.active.len() < MOVES_MAX
    }

    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        partition: &Partition,
        to: DirId,
    ) {
        probe!("a replica begins to move to another directory");
        let number = self.next_number;
        self.next_number += 1;
        let attempt = Move {
            number,
            from: partition.dir,
            to,
            current_entry: stale_entry(cx, partition, partition.dir),
            future_entry: stale_entry(cx, partition, to),
            handle: storage.new_log(),
            stage: Stage::Marking,
            future: None,
            replaced: None,
            is_busy: true,
            catch_up: CatchUp::default(),
        };
        storage.stale_mut().insert(attempt.future_entry.clone());
        self.active.insert(partition.id, attempt);
        let then = AfterSave::CreateFutureLog { partition: partition.id, number };
        storage.save_stale_logs(cx, Some(then));
    }

    /// Ends a move and deletes its future log. If that was never created, returns its entry, which
    /// the caller must retire.
    pub(super) fn cancel(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        id: PartitionId,
    ) -> Option<StaleLog> {
        let cancelled = self.active.remove(&id)?;
        self.reading.remove(&id);
        if cancelled.stage == Stage::Marking {
            storage.hold_folder(&cancelled.future_entry.folder);
            return Some(cancelled.future_entry);
        }
        if cancelled.stage == Stage::Switching {
            probe!("a replica is deleted while it switches to its future log");
            cancelled.undo_switch(storage);
        }
        probe!("a move to another directory is cancelled");
        storage.delete_stale_log(cx, cancelled.future_entry, cancelled.handle);
        None
    }

    /// Begins the switch of the moves into `dir` whose start offsets are checkpointed.
    pub(super) fn switch_checkpointed(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        dir: DirId,
    ) {
        for (id, attempt) in self.active.iter_mut() {
            if (attempt.stage, attempt.to) == (Stage::SavingStart, dir)
                && let Some(future) = &attempt.future
                && storage.is_start_checkpointed(dir, future)
            {
                attempt.stage = Stage::Switching;
                storage.stale_mut().remove(&attempt.future_entry);
                storage.stale_mut().insert_moved(attempt.current_entry.clone(), cx.dir(dir).id);
                let then = AfterSave::SwitchToFutureLog { partition: *id, number: attempt.number };
                storage.save_stale_logs(cx, Some(then));
            }
        }
    }

    /// The switch is durable. Ends the move and returns the future log with its directory, unless
    /// the switch has to be rolled back.
    pub(super) fn finish(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        id: PartitionId,
        number: u64,
    ) -> Option<(Log, DirId)> {
        let attempt = self.attempt_mut(id, number)?;
        if !storage.is_online(attempt.to) && storage.is_online(attempt.from) {
            probe!("a switch is rolled back because the target directory went offline");
            attempt.stage = Stage::RollingBack;
            attempt.undo_switch(storage);
            storage.save_stale_logs(cx, Some(AfterSave::RollBackSwitch { partition: id, number }));
            return None;
        }
        probe!("a replica has moved to another directory");
        let Move { future, to, .. } = self.active.remove(&id)?;
        let mut log = future.expect("the future log has caught up");
        log.forget_snapshots();
        log.on_snapshot_saved(log.end(), true);
        Some((log, to))
    }

    /// Gives back the current log, if the move has taken it.
    pub(super) fn take_replaced_log(&mut self, id: PartitionId) -> Option<Log> {
        self.active.get_mut(&id)?.replaced.take()
    }

    fn attempt_mut(&mut self, id: PartitionId, number: u64) -> Option<&mut Move> {
        self.active.get_mut(&id).filter(|m| m.number == number)
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.operations.contains(ticket)
    }

    /// Whether this is the replica's current attempt.
    pub(super) fn is_current(&self, id: PartitionId, number: u64) -> bool {
        self.active.get(&id).is_some_and(|m| m.number == number)
    }

    /// Whether a restart could already use the future log.
    pub(super) fn has_begun_switch(&self, id: PartitionId) -> bool {
        self.active
            .get(&id)
            .is_some_and(|m| matches!(m.stage, Stage::Switching | Stage::RollingBack))
    }

    /// The directory that a replica is moving to.
    pub(super) fn target(&self, id: PartitionId) -> Option<DirId> {
        self.active.get(&id).map(|m| m.to)
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = (PartitionId, DirId)> {
        self.active.iter().map(|(id, m)| (*id, m.to))
    }

    fn bound_for(&self, dir: DirId) -> impl Iterator<Item = (PartitionId, &Move)> {
        self.active.iter().filter(move |(_, m)| m.to == dir).map(|(id, m)| (*id, m))
    }

    /// The moves that wait for the log start checkpoint of `dir`.
    pub(super) fn awaiting_checkpoint(&self, dir: DirId) -> Vec<PartitionId> {
        self.bound_for(dir).filter(|(_, m)| m.stage == Stage::SavingStart).map(|it| it.0).collect()
    }

    /// The replicas that a restart might already find in `dir`.
    pub(crate) fn switching_to(&self, dir: DirId) -> impl Iterator<Item = PartitionId> {
        self.bound_for(dir).filter(|(_, m)| m.stage == Stage::Switching).map(|(id, _)| id)
    }

    pub(crate) fn future_logs(&self, dir: DirId) -> impl Iterator<Item = (PartitionId, &Log)> {
        self.bound_for(dir).filter_map(|(id, m)| Some((id, m.future.as_ref()?)))
    }

    /// The future logs in `dir` whose start offsets belong in its checkpoint.
    pub(super) fn complete_logs(&self, dir: DirId) -> impl Iterator<Item = &Log> {
        self.bound_for(dir)
            .filter(|(_, m)| {
                matches!(m.stage, Stage::SavingStart | Stage::Switching | Stage::RollingBack)
            })
            .filter_map(|(_, m)| m.future.as_ref())
    }

    /// The log of a replica in `LogState::Moving`.
    pub(super) fn replaced_log(&self, id: PartitionId) -> Option<&Log> {
        self.active.get(&id)?.replaced.as_ref()
    }

    /// Whether `log` is the future log of a move that has not begun to switch.
    pub(super) fn is_future_log(&self, log: &StaleLog) -> bool {
        self.active.values().any(|m| m.stage != Stage::Switching && m.future_entry == *log)
    }

    /// Whether a log rejects appends for a moment, so that its future log can catch up.
    pub(crate) fn are_appends_paused(&self, id: PartitionId) -> bool {
        self.active.get(&id).is_some_and(|m| m.catch_up.pauses_appends)
    }

    /// Asserts that exactly one of a replica's two logs is stale: the future log, until the switch
    /// begins.
    pub(super) fn check(&self, cx: &Context, storage: &LogManager, table: &ReplicaTable) {
        // This runs after every input in simulation, and the entries below are expensive to build.
        let stale = storage.stale().iter().map(|log| log.topic);
        let topics: SortedSet<_> = stale.chain(self.active.keys().map(|id| id.topic)).collect();
        let partitions = topics.into_iter().flat_map(|topic| table.of_topic(topic));
        for partition in partitions.filter(|it| !has_no_log(cx, storage, it)) {
            let attempt = self.active.get(&partition.id);
            let is_stale = |dir| storage.stale().contains(&stale_entry(cx, partition, dir));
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
