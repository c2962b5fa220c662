//! What a move between log directories does to its replica. `moves` has the copy.

use super::moves::{Conditions, Next};
use super::stale_logs::stale_entry;
use super::state::{Event, LogState};
use super::{ReplicaManager, Timer};
use crate::broker::context::{Context, Phase};
use crate::broker::storage::CheckpointFile;
use klamm_log::log::Log;
use klamm_log::partition::{Partition, Role};
use klamm_log::store::StoreFault;
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{DirId, PartitionId, PartitionIndex};
use klamm_protocol::probe;
use std::time::Duration;

/// How long moves pause when they are throttled or cannot proceed.
const PAUSE: Duration = Duration::from_millis(100);
/// How often the file of pending moves is brought up to date while there are any.
const PENDING_INTERVAL: Duration = Duration::from_millis(200);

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
        let id = self.resolve(image, topic, index);
        let partition = match self.hosted(image, id, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
            Ok(partition) => partition,
            Err(code) => {
                self.moves.prefer_dir(topic, index, to);
                // Kafka still uses the older error code here.
                let is_elsewhere = code == ErrorCode::NOT_LEADER_OR_FOLLOWER;
                return Err(if is_elsewhere { ErrorCode::REPLICA_NOT_AVAILABLE } else { code });
            }
        };
        match partition.role {
            Role::Offline { .. } => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
            Role::Opening => return Err(ErrorCode::REPLICA_NOT_AVAILABLE),
            Role::Leader(_) | Role::Follower(_) => {}
        }
        let (id, from, future) = (partition.id, partition.dir, stale_entry(cx, partition, to));
        self.pending_moves.forget_interrupted(id);
        if self.moves.target(id) == Some(to) {
            return Ok(());
        }
        self.cancel_move(cx, image, id);
        if from == to {
            return Ok(());
        }
        if !self.moves.can_start(&self.storage, &future) {
            return Err(ErrorCode::REPLICA_NOT_AVAILABLE);
        }
        self.start_move(cx, id, to);
        Ok(())
    }

    fn start_move(&mut self, cx: &mut Context, id: PartitionId, to: DirId) {
        self.moves.start(cx, &mut self.storage, &self.table[&id], to);
        self.watch_pending_moves(cx);
    }

    pub(super) fn cancel_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        if let Some(unused) = self.moves.cancel(cx, &mut self.storage, id) {
            self.retire_stale_log(cx, image, &unused, true);
        }
    }

    /// Starts a move over, because the current log may no longer contain what was copied.
    pub(super) fn restart_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(to) = self.moves.target(id) else { return };
        self.cancel_move(cx, image, id);
        self.start_move(cx, id, to);
    }

    /// Releases the replicas that wait for a stalled target directory. Their moves continue when it
    /// recovers.
    pub(crate) fn restart_stalled_moves(&mut self, cx: &mut Context, image: &Image) {
        let stalled = self.moves.targets().filter(|(_, to)| cx.disks().verdict(*to).is_stalled);
        for (id, _) in stalled.collect::<Vec<_>>() {
            let conditions = self.move_conditions(cx, image, id);
            self.moves.update_catch_up(cx, &self.storage, &self.table[&id], conditions);
            if !self.moves.has_begun_switch(id)
                && cx.phase() != Phase::Stopping
                && self.resume_replaced_log(id)
            {
                self.restart_move(cx, image, id);
                self.update_role(cx, image, id);
            }
        }
    }

    pub(crate) fn restore_pending_moves(&mut self, file: &[u8]) {
        self.pending_moves.restore(file);
    }

    pub(super) fn watch_pending_moves(&mut self, cx: &Context) {
        if self.pending_moves.has_any(&self.moves) && !self.timers.is_set(Timer::PendingMoves) {
            self.timers.set(cx, PENDING_INTERVAL, Timer::PendingMoves);
        }
    }

    /// Requests the moves of the previous process again, and brings their file up to date.
    pub(super) fn on_pending_moves_timer(&mut self, cx: &mut Context, image: &Image) {
        if cx.phase() == Phase::Stopping {
            return;
        }
        for (id, target) in self.pending_moves.interrupted() {
            let topic = self.get(id).map(|partition| partition.topic.clone());
            self.pending_moves.forget_interrupted(id);
            let Some((topic, to)) = topic.zip(self.storage.online_dir(cx, target)) else {
                continue;
            };
            probe!("a move to another directory is requested again after a restart");
            let outcome = self.move_replica(cx, image, &topic, id.index, to);
            if outcome == Err(ErrorCode::REPLICA_NOT_AVAILABLE) {
                self.pending_moves.postpone(id, target);
            }
        }
        self.pending_moves.save(cx, &self.moves);
        self.watch_pending_moves(cx);
    }

    fn move_conditions(&self, cx: &Context, image: &Image, id: PartitionId) -> Conditions {
        Conditions {
            is_compacting: self.is_compacting(id),
            has_replaced_segments: self.states.has_replaced_segments(id),
            is_repaired: self.states.is_repaired(id),
            is_over_quota: self.quotas.is_move_quota_exceeded(cx),
            has_report_due: self.dir_to_report(cx, image, id).is_some(),
        }
    }

    pub(super) fn advance_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        if self.moves.target(id).is_some() {
            let conditions = self.move_conditions(cx, image, id);
            let next = self.moves.advance(cx, &self.storage, &self.table[&id], conditions);
            self.continue_move(cx, image, id, next);
        }
    }

    pub(super) fn continue_move(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        next: Next,
    ) {
        match next {
            Next::Wait => {}
            Next::Advance => self.advance_move(cx, image, id),
            Next::Charge(bytes) => {
                self.quotas.charge_move(cx, bytes);
                self.advance_move(cx, image, id);
            }
            Next::Pause => self.pause_moves(cx),
            Next::Switch => {
                let current = self.close_log(cx, id, Event::Switch).expect("it was online");
                self.moves.finish_copy(cx, &mut self.storage, id, current);
            }
            Next::Checkpoint(dir) => {
                self.write_checkpoint(cx, dir, CheckpointFile::LogStarts);
                self.moves.switch_checkpointed(cx, &mut self.storage, dir);
            }
            Next::Restart => self.restart_move(cx, image, id),
            Next::Fail(fault) => self.fail_move(cx, image, id, &fault),
            Next::FailRead(fault) => {
                self.fail_move(cx, image, id, &fault);
                self.on_read_fault(cx, image, id, &fault);
            }
        }
    }

    /// Schedules `resume_moves`, once for all moves.
    pub(super) fn pause_moves(&mut self, cx: &Context) {
        if !self.timers.is_set(Timer::ResumeMoves) {
            self.timers.set(cx, PAUSE, Timer::ResumeMoves);
        }
    }

    pub(super) fn resume_moves(&mut self, cx: &mut Context, image: &Image) {
        self.storage.retry_stale_logs(cx);
        for (id, _) in self.moves.targets().collect::<Vec<_>>() {
            self.advance_move(cx, image, id);
        }
    }

    pub(super) fn switch_to_future_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        number: u64,
    ) {
        let Some(partition) = self.table.get_mut(id) else { return };
        let Some((log, to)) = self.moves.finish(cx, &mut self.storage, id, number) else { return };
        let (from, old_handle) = (partition.dir, partition.log);
        let old = stale_entry(cx, partition, from);
        partition.log = log.id();
        self.table.set_dir(id, to);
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
        if let Some(dir) = self.moves.target(id).filter(|_| self.moves.is_current(id, number)) {
            let why = self.storage.offline_reason(dir).unwrap_or_default().to_owned();
            self.abort_move(cx, image, id, &StoreFault::Offline { dir, why });
        }
    }

    /// Aborts a move after a fault, unless a restart could already use its future log.
    pub(super) fn fail_move(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        fault: &StoreFault,
    ) {
        if !self.moves.has_begun_switch(id) {
            self.abort_move(cx, image, id, fault);
        }
    }

    fn abort_move(&mut self, cx: &mut Context, image: &Image, id: PartitionId, fault: &StoreFault) {
        let is_back_online = self.resume_replaced_log(id);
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

    /// Puts the current log back online. Returns whether the move had closed it.
    fn resume_replaced_log(&mut self, id: PartitionId) -> bool {
        let is_moving = *self.states.get(id) == LogState::Moving;
        let Some(log) = self.moves.take_replaced_log(id).filter(|_| is_moving) else {
            return false;
        };
        probe!("a move fails after its future log has caught up");
        self.resume_log(id, log);
        true
    }

    /// A replica's log while it is online or being switched.
    pub(crate) fn current_log<'a>(&'a self, partition: &'a Partition) -> Option<&'a Log> {
        partition.open_log().or_else(|| self.moves.replaced_log(partition.id))
    }
}
