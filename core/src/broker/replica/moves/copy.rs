//! The store operations that fill a future log. `log::copy` says what it takes from the current
//! one, which is not compacted during a move (`compaction.rs`).
//!
//! While the current log is closed, as for a truncation, the move does nothing. It restarts
//! afterwards.

use super::{Moves, Next, Stage};
use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::replica::ReplicaTable;
use crate::broker::replica::corruption::find_corrupt_header;
use crate::broker::storage::LogManager;
use klamm_log::log::aborted::index_path;
use klamm_log::log::{Log, Recovered};
use klamm_log::partition::{Owner, Partition};
use klamm_log::store::{Ops, StoreFault, StoreOp, Stored};
use klamm_protocol::id::{Offset, PartitionId, Ticket};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};

/// Bytes per read.
const READ_BYTES: u32 = 1 << 20;
/// Concurrent reads of all moves together.
const READS_MAX: usize = 4;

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

/// What can hold up the move of a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) is_compacting: bool,
    pub(crate) has_replaced_segments: bool,
    pub(crate) is_repaired: bool,
    pub(crate) is_over_quota: bool,
    /// The controller has yet to learn the replica's directory, or its loss.
    pub(crate) has_report_due: bool,
}

impl Moves {
    pub(crate) fn create_future_log(&mut self, cx: &mut Context, id: PartitionId, number: u64) {
        let Some(attempt) = self.attempt_mut(id, number) else { return };
        attempt.stage = Stage::Copying;
        let (log, dir, name) = (attempt.handle, attempt.to, attempt.future_entry.folder.clone());
        self.submit_step(cx, id, StoreOp::Create { log, dir, name, topic: id.topic }, Step::Create);
    }

    /// Submits an operation that the move waits for.
    fn submit_step(&mut self, cx: &mut Context, id: PartitionId, op: StoreOp, step: Step) {
        let attempt = self.active.get_mut(&id).expect("the replica is being moved");
        attempt.is_busy = true;
        if step == Step::Read {
            self.reading.insert(id);
        } else {
            self.reading.remove(&id);
        }
        // The sync of a whole pass may take long on a healthy disk, so it is timed only while
        // clients wait for it.
        if attempt.catch_up.pauses_appends || step == Step::SaveProducers {
            self.operations.submit_write(cx, attempt.to, op, (id, attempt.number, step));
        } else {
            self.operations.submit(cx, op, (id, attempt.number, step));
        }
    }

    fn submit_log_ops(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        id: PartitionId,
        ops: Ops,
    ) {
        let attempt = self.active.get_mut(&id).expect("the replica is being moved");
        let (number, dir) = (attempt.number, attempt.to);
        let future = attempt.future.as_mut().expect("the future log is open");
        let sealed = future.take_sealed_indexes().into_iter();
        let mut indexes: Vec<_> =
            sealed.map(|(base, bytes)| (index_path(future.name(), base), bytes)).collect();
        // A shutdown during the switch does not save this one.
        if attempt.stage == Stage::SavingProducers {
            indexes.extend(future.active_index());
        }
        mutant!(MoveForgetsAborts, indexes.clear());
        storage.count_appends(cx, dir, &ops.writes);
        for op in ops.writes {
            self.operations.submit_write(cx, dir, op, (id, number, Step::Write));
        }
        let files = ops.saves.into_iter().map(|file| (file.name, file.bytes));
        for (name, bytes) in indexes.into_iter().chain(files) {
            let save = StoreOp::Save { dir, name, bytes };
            self.operations.submit(cx, save, (id, number, Step::SaveFile));
        }
    }

    /// Returns `None` if the move has ended since.
    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        table: &ReplicaTable,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) -> Option<(PartitionId, Next)> {
        let (id, number, step) = self.operations.take(ticket)?;
        let (attempt, partition) = (self.attempt_mut(id, number)?, &table[&id]);
        if step == Step::SaveFile && outcome.is_ok() {
            return Some((id, Next::Wait));
        }
        attempt.is_busy = false;
        let next = match (step, outcome) {
            (Step::Create, Ok(_)) => self.on_created(cx, storage, partition),
            (Step::Restart, Ok(Stored::Reopened(found))) => {
                self.open_future_log(cx, storage, partition, *found)
            }
            (Step::Read, Ok(Stored::Loaded(batches))) => {
                self.copy_batches(cx, storage, partition, &batches)
            }
            // The offset is below the first segment by now.
            (Step::Read, Err(StoreFault::Gone)) => self.copy_batches(cx, storage, partition, &[]),
            (Step::Read, Err(fault)) => Next::FailRead(fault),
            (Step::Write, Ok(Stored::Appended { end })) => {
                attempt.future.iter_mut().for_each(|log| log.on_written(end));
                Next::Advance
            }
            (Step::Sync, Ok(Stored::Synced { end })) => {
                attempt.future.iter_mut().for_each(|log| log.on_synced(end));
                Next::Advance
            }
            (Step::SaveProducers, Ok(_)) => {
                attempt.stage = Stage::SavingStart;
                Next::Checkpoint(attempt.to)
            }
            (_, Ok(_)) => Next::Advance,
            (_, Err(fault)) => Next::Fail(fault),
        };
        Some((id, next))
    }

    fn on_created(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        partition: &Partition,
    ) -> Next {
        let Some(current) = partition.open_log() else { return Next::Wait };
        let (log, at) = (self.active[&partition.id].handle, current.segments().all()[0].base);
        if at == Offset::ZERO {
            return self.open_future_log(cx, storage, partition, Recovered::empty());
        }
        probe!("a log that does not begin at 0 moves to another directory");
        self.submit_step(cx, partition.id, StoreOp::Restart { log, at }, Step::Restart);
        Next::Wait
    }

    fn open_future_log(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        partition: &Partition,
        found: Recovered,
    ) -> Next {
        let Some(current) = partition.open_log() else { return Next::Wait };
        let attempt = self.active.get_mut(&partition.id).expect("the replica is being moved");
        let durability = partition.owner.durability(cx.config().durability);
        let future = Log::new(attempt.handle, partition.folder(), durability, found);
        let mut ops = Ops::default();
        attempt.future.insert(future).begin_copy(current, &mut ops);
        self.submit_log_ops(cx, storage, partition.id, ops);
        Next::Advance
    }

    /// Takes the next step of copying, unless the move has to wait.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        storage: &LogManager,
        partition: &Partition,
        conditions: Conditions,
    ) -> Next {
        self.update_catch_up(cx, storage, partition, conditions);
        let attempt = &self.active[&partition.id];
        let Some((future, current)) = attempt.future.as_ref().zip(partition.open_log()) else {
            return Next::Wait;
        };
        if attempt.is_busy
            || attempt.stage != Stage::Copying
            || cx.phase() == Phase::Stopping
            || future.written() < future.end()
            || guard!(MoveWhileCompacting, conditions.is_compacting)
        {
            return Next::Wait;
        }
        // The switch would delete the replaced segments, or the marker of a repair, with the
        // current log.
        if conditions.has_replaced_segments || conditions.is_repaired {
            return Next::Pause;
        }
        if future.end() < attempt.catch_up.goal.min(current.written()) {
            let is_throttled = self.reading.len() >= READS_MAX || conditions.is_over_quota;
            if (is_throttled && !attempt.catch_up.pauses_appends) || storage.is_full(attempt.to) {
                return Next::Pause;
            }
            let (log, from, until) = (current.id(), future.end(), current.written());
            let read = StoreOp::Load { log, from, until, max_bytes: READ_BYTES };
            self.submit_step(cx, partition.id, read, Step::Read);
        } else if future.synced() < future.end() {
            self.submit_step(cx, partition.id, StoreOp::Sync { log: future.id() }, Step::Sync);
        } else if future.end() == current.end() && current.durable() == current.end() {
            // A report of the current directory may still reach the controller, and the stale log
            // entry is retained only once this broker has seen it.
            if conditions.has_report_due {
                probe!("a move waits until the controller knows the current directory");
                return Next::Pause;
            }
            return Next::Switch;
        }
        Next::Wait
    }

    /// Begins another pass if the future log has finished one and is behind again.
    pub(crate) fn update_catch_up(
        &mut self,
        cx: &Context,
        storage: &LogManager,
        partition: &Partition,
        conditions: Conditions,
    ) {
        let attempt = self.active.get_mut(&partition.id).expect("the replica is being moved");
        let (Some(future), Some(current)) = (&attempt.future, partition.open_log()) else { return };
        if !attempt.is_busy
            && future.synced() >= future.end()
            && (attempt.catch_up.goal..current.written()).contains(&future.end())
        {
            attempt.catch_up = attempt.catch_up.next(cx.now(), current.written());
        }
        // A full or stalled disk or an absent controller could make the pause arbitrarily long, and
        // a coordinator cannot wait.
        let is_coordinator = partition.owner == Owner::Coordinator && partition.leader().is_some();
        let is_blocked = storage.is_full(attempt.to)
            || cx.disks().verdict(attempt.to).is_stalled
            || conditions.has_replaced_segments
            || conditions.has_report_due;
        attempt.catch_up.pauses_appends &= !is_blocked && !is_coordinator;
    }

    fn copy_batches(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        partition: &Partition,
        batches: &[Batch],
    ) -> Next {
        self.reading.remove(&partition.id);
        let future = self.active.get_mut(&partition.id).and_then(|m| m.future.as_mut());
        let Some((future, current)) = future.zip(partition.open_log()) else { return Next::Wait };
        let before = future.end();
        if let Some(fault) = find_corrupt_header(current, before, batches) {
            return Next::FailRead(fault);
        }
        let mut ops = Ops::default();
        for batch in batches.iter().take_while(|batch| batch.header().base_offset >= before) {
            future.copy_batch(current, batch, &partition.config, cx.wall(), &mut ops);
        }
        future.on_committed(partition.high_watermark());
        if future.end() == before {
            if current.segments().all()[0].base > before {
                probe!("records were deleted before a move had copied them");
                return Next::Restart;
            }
            return Next::Fail(StoreFault::Gone);
        }
        self.submit_log_ops(cx, storage, partition.id, ops);
        Next::Charge(batches.iter().map(|batch| u64::from(batch.header().bytes)).sum())
    }

    /// Both logs are equal. The move keeps the current one until the switch is durable.
    pub(crate) fn finish_copy(
        &mut self,
        cx: &mut Context,
        storage: &mut LogManager,
        id: PartitionId,
        current: Log,
    ) {
        let attempt = self.active.get_mut(&id).expect("the replica is being moved");
        let future = attempt.future.as_mut().expect("the future log has caught up");
        let mut ops = Ops::default();
        future.finish_copy(&current, &mut ops);
        let (dir, (name, bytes)) = (attempt.to, future.snapshot());
        (attempt.stage, attempt.replaced) = (Stage::SavingProducers, Some(current));
        self.submit_log_ops(cx, storage, id, ops);
        self.submit_step(cx, id, StoreOp::Save { dir, name, bytes }, Step::SaveProducers);
    }
}
