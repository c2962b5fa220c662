//! Creates, recovers, truncates and replaces logs, and takes them offline after a fault. Each step
//! is an event of `state.rs`.

use super::events::{MetadataLogEvent, ReplicaEvent};
use super::provision::ReplicaSpec;
use super::stale_logs::has_no_log;
use super::state::{Event, LogState};
use super::{METADATA, Operation, ReplicaManager};
use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::io::{Halt, Level};
use crate::broker::storage::CheckpointFile;
use klamm_log::log::{Log, Recovered};
use klamm_log::partition::follower::Follower;
use klamm_log::partition::{LogOperation, Owner, Partition, Role};
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, DirId, LeaderEpoch, LogId, Offset, PartitionId};
use klamm_protocol::probe;

const CORRUPTION_ADVICE: &str = "Its files are kept until another replica can replace them. If \
                                 there is none, stop the partition's leader and run `klamm \
                                 repair` there";

impl ReplicaManager {
    /// Adds a replica in the state `Opening`.
    pub(super) fn add_replica(&mut self, spec: &ReplicaSpec, dir: DirId, log: LogId) {
        let ReplicaSpec { id, topic, config } = spec.clone();
        let owner = Owner::of(&topic);
        let high = if id == METADATA {
            Offset::ZERO
        } else {
            self.storage.claim_high_watermark(dir, &spec.folder())
        };
        let role = Role::Opening;
        self.table.insert(Partition {
            id,
            topic,
            config,
            dir,
            log,
            owner,
            incarnation: 0,
            high_watermark: high,
            corruption: None,
            previous_leadership: None,
            role,
        });
        self.states.add(id);
    }

    pub(super) fn remove_replica(&mut self, id: PartitionId) -> Option<Partition> {
        self.states.remove(id);
        self.restarts.remove(&id);
        self.newer_leaders.remove(&id);
        self.sequence_gaps.remove(id);
        self.table.remove(id)
    }

    /// Enters `Online`, as a follower without a leader until `update_role`.
    pub(super) fn go_online(&mut self, id: PartitionId, log: Log) {
        let Some(partition) = self.table.get_mut(id) else { return };
        self.states.apply(partition, &Event::Open);
        partition.role = Role::Follower(Box::new(Follower::new(
            LeaderEpoch(-1),
            None,
            log,
            partition.high_watermark,
        )));
    }

    /// Puts back online a log that was closed without being changed.
    pub(super) fn resume_log(&mut self, id: PartitionId, mut log: Log) {
        // The outcomes of its saves were ignored meanwhile, and a deferred one may have missed its
        // turn.
        log.forget_snapshots();
        log.on_epochs_saved(false);
        self.go_online(id, log);
    }

    /// Ends the replica's role, and fails the requests that wait for it. Returns the log if it was
    /// online.
    pub(super) fn close_log(&mut self, cx: &Context, id: PartitionId, event: Event) -> Option<Log> {
        let partition = self.table.get_mut(id)?;
        let follows_fault = event == Event::Reopen;
        let role = self.states.close(partition, event);
        self.tails.forget(partition.log);
        let is_offline = matches!(role, Role::Offline { .. });
        if !is_offline {
            self.remember_leadership(cx, id);
        }
        let code = if is_offline || follows_fault {
            ErrorCode::KAFKA_STORAGE_ERROR
        } else {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        };
        self.end_role(id, role, code)
    }

    /// Recovers a log from its files.
    pub(super) fn reopen(&mut self, cx: &mut Context, id: PartitionId) {
        self.close_log(cx, id, Event::Reopen);
        self.submit_log_operation(cx, id, LogOperation::Reopen);
    }

    /// Truncates a follower's log so that it ends at or below `to`.
    pub(crate) fn truncate(&mut self, cx: &mut Context, id: PartitionId, to: Offset) {
        probe!("a follower truncates its log");
        let Some(partition) = self.get(id).filter(|partition| partition.open_log().is_some())
        else {
            return;
        };
        log_truncation(cx, partition, to);
        if let Some(log) = self.close_log(cx, id, Event::Truncate) {
            for (base, time) in log.segments().write_times() {
                self.storage.add_write_time(log.id(), base, time);
            }
        }
        if let Some(partition) =
            self.table.get_mut(id).filter(|partition| to < partition.high_watermark)
        {
            probe!("a follower truncates below its high watermark");
            partition.high_watermark = to;
            self.write_checkpoints(cx, CheckpointFile::HighWatermarks);
        }
        self.submit_log_operation(cx, id, LogOperation::Truncate { to });
    }

    /// Drops a follower's whole log, which restarts at `at`. Everything below that was committed,
    /// and has been deleted by the leader.
    pub(crate) fn restart_at(&mut self, cx: &mut Context, id: PartitionId, at: Offset) {
        let Some(partition) = self.get(id).filter(|partition| partition.open_log().is_some())
        else {
            return;
        };
        log_restart(cx, partition, at);
        self.replace_log(cx, id, at);
    }

    /// Enters `Replacing`: the log, online or not, is replaced by an empty one at `at`.
    pub(crate) fn replace_log(&mut self, cx: &mut Context, id: PartitionId, at: Offset) {
        let Some(partition) = self.get(id) else { return };
        // After a crash, a log that ends below its checkpointed start would count as deleted. So
        // the checkpoint has to go first.
        let (dir, must_wait) = (partition.dir, self.may_start_above(partition, at));
        self.close_log(cx, id, Event::Replace { awaits_checkpoint: must_wait.then_some(at) });
        self.schedule_replaced_deletion(cx);
        self.table.get_mut(id).expect("found above").high_watermark = at;
        if must_wait {
            probe!("a log restarts below its checkpointed start offset");
            self.storage.mark_checkpoint_outdated(dir, CheckpointFile::LogStarts);
        } else {
            self.submit_log_operation(cx, id, LogOperation::Restart { at });
        }
    }

    fn may_start_above(&self, partition: &Partition, at: Offset) -> bool {
        partition.id != METADATA
            && self.storage.may_start_above(partition.dir, &partition.folder(), at)
    }

    /// Continues the replacements whose old start offset has left the checkpoint. A failed write is
    /// repeated by the periodic checkpoint.
    pub(super) fn resume_replacements(&mut self, cx: &mut Context) {
        let ready = self.states.not_online().filter_map(|(id, state)| {
            let &LogState::Replacing { awaits_checkpoint: Some(at), .. } = state else {
                return None;
            };
            (!self.may_start_above(&self.table[&id], at)).then_some((id, at))
        });
        for (id, at) in ready.collect::<Vec<_>>() {
            self.states.on_start_uncheckpointed(id);
            self.submit_log_operation(cx, id, LogOperation::Restart { at });
        }
    }

    /// Whether a follower of `leader` is being truncated or replaced, and should be back soon. On a
    /// full disk it may take until space is freed.
    pub(crate) fn expects_follower_back(&self, leader: BrokerId) -> bool {
        self.states.not_online().any(|(id, state)| {
            matches!(state, LogState::Truncating { leader: from } | LogState::Replacing { leader: from, .. } if *from == Some(leader))
                && !self.storage.is_full(self.table[&id].dir)
        })
    }

    /// Asks the store to create, recover, truncate or replace a log. `on_log_operation` follows.
    pub(super) fn submit_log_operation(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        operation: LogOperation,
    ) {
        let Some(partition) = self.table.get_mut(id) else { return };
        self.states.on_submitted(partition, operation);
        let (log, dir) = (partition.log, partition.dir);
        let op = match operation {
            LogOperation::Create => {
                StoreOp::Create { log, dir, name: partition.folder(), topic: id.topic }
            }
            LogOperation::Reopen => StoreOp::Reopen { log },
            LogOperation::Truncate { to } => StoreOp::Truncate { log, to },
            LogOperation::Restart { at } => StoreOp::Restart { log, at },
        };
        self.operations.submit(cx, op, Operation::Log { id, operation });
    }

    pub(super) fn on_log_operation(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        operation: LogOperation,
        outcome: StoreOutcome,
    ) {
        if matches!(operation, LogOperation::Restart { .. }) && outcome.is_ok() {
            self.remove_repair_marker(cx, id);
        }
        match (operation, outcome) {
            // Its directory failed meanwhile.
            (_, Ok(_)) if *self.states.get(id) == LogState::Unavailable => {}
            (LogOperation::Create, Ok(_)) => self.on_opened(cx, image, id, Recovered::empty()),
            // A full disk refused the truncation, and the log had to be reopened first.
            (LogOperation::Truncate { to }, Ok(Stored::Reopened(found))) if found.end > to => {
                self.submit_log_operation(cx, id, operation)
            }
            (LogOperation::Restart { at }, Ok(Stored::Reopened(found)))
                if found.producers.is_empty() && self.has_restart_producers(id, at) =>
            {
                self.save_restart_producers(cx, id);
            }
            (_, Ok(Stored::Reopened(found))) => {
                self.on_opened(cx, image, id, *found);
                if let (LogOperation::Restart { .. }, Some(dir)) =
                    (operation, self.get(id).map(|partition| partition.dir))
                {
                    // The new log may lie below the checkpointed offsets of the old one, and a
                    // restart would treat its records as deleted.
                    self.write_checkpoint(cx, dir, CheckpointFile::LogStarts);
                    self.write_checkpoint(cx, dir, CheckpointFile::HighWatermarks);
                }
            }
            (_, Ok(other)) => unreachable!("the store completed {operation:?} with {other:?}"),
            (_, Err(fault)) if id == METADATA => {
                cx.halt_on_metadata(format!("cannot create or truncate the metadata log: {fault}"))
            }
            (_, Err(fault)) => self.on_open_failed(cx, image, id, operation, &fault),
        }
        if operation == LogOperation::Create {
            self.events.push_back(ReplicaEvent::CreationFinished(id));
        }
    }

    pub(super) fn on_opened(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        found: Recovered,
    ) {
        let Some(partition) = self.table.get_mut(id) else { return };
        let mut log = Log::new(
            partition.log,
            partition.folder(),
            partition.owner.durability(cx.config().durability),
            found,
        );
        // Files are dated by this node's own clock.
        let clock_lag_ms = cx.wall().0.saturating_sub(cx.own_clock().wall.0).max(0);
        log.note_write_times(
            &self.storage.take_write_times(partition.log).unwrap_or_default(),
            clock_lag_ms,
        );
        let was_refused = self.states.has_run_out_of_space(id);
        self.go_online(id, log);
        if id == METADATA {
            return self.events.push_back(ReplicaEvent::MetadataLog(MetadataLogEvent::Opened));
        }
        let committed = self.finish_restart(cx, id);
        if was_refused {
            probe!("a log operation that a full disk refused is completed");
            cx.info(format!(
                "{} is online again: its log directory has free space",
                self.table[&id].folder()
            ));
        }
        self.restart_move(cx, image, id);
        self.update_role(cx, image, id);
        // This follows the role change, which resets the leader's log start offset.
        if let Some(committed) = committed {
            self.follow_high_watermark(id, committed.end);
            self.follow_log_start(cx, id, committed.start);
        }
        self.check_assignment(cx, image, id);
    }

    pub(super) fn on_open_failed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        operation: LogOperation,
        fault: &StoreFault,
    ) {
        let Some(partition) = self.get(id) else { return };
        let why = match fault {
            StoreFault::Full | StoreFault::Closed => return self.wait_for_space(cx, id, operation),
            StoreFault::Damaged { .. } if fault.is_loss_of_snapshots() => {
                return self.on_snapshots_lost(cx, image, id);
            }
            StoreFault::Damaged { at, why } => format!("it is corrupt at offset {at}: {why}"),
            StoreFault::Offline { why, .. } => format!("its log directory is offline: {why}"),
            StoreFault::Gone => "its log is missing".to_owned(),
        };
        let text = format!("{} is offline: {why}", partition.folder());
        let is_corrupt = matches!(fault, StoreFault::Damaged { .. });
        if id == METADATA {
            probe!("a node finds its metadata log corrupt");
            if !is_corrupt {
                return cx.halt_on_metadata(text);
            }
            return self
                .events
                .push_back(ReplicaEvent::MetadataLog(MetadataLogEvent::Unreadable { why: text }));
        }
        if is_corrupt {
            self.close_log(cx, id, Event::LoseLog(why));
            cx.error(format!("{text}. {CORRUPTION_ADVICE}"));
        } else {
            self.close_log(cx, id, Event::LoseDirectory(why));
            cx.error(text);
        }
        self.check_assignment(cx, image, id);
    }

    /// A full disk refused `operation`. To other brokers this looks like a slow disk, and no record
    /// is lost.
    fn wait_for_space(&mut self, cx: &mut Context, id: PartitionId, operation: LogOperation) {
        if id == METADATA {
            return cx.halt_on_metadata("cannot open the metadata log: the disk is full");
        }
        probe!("a full disk refuses to create, open or truncate a log");
        let is_repeat = self.states.has_run_out_of_space(id);
        self.close_log(cx, id, Event::RunOutOfSpace(operation));
        if !is_repeat {
            let (name, path) = (self.table[&id].folder(), &cx.dir(self.table[&id].dir).path);
            cx.error(format!(
                "{name} is offline: no space left in log directory {path}. It comes back online \
                 when space is freed"
            ));
        }
    }

    /// Repeats the operations that a full disk refused in this directory.
    pub(super) fn retry_failed_log_operations(&mut self, cx: &mut Context, dir: DirId) {
        if cx.phase() != Phase::Running {
            return;
        }
        let refused = self.states.not_online().filter_map(|(id, state)| {
            let LogState::DiskFull(operation) = state else { return None };
            (self.table[&id].dir == dir).then_some((id, *operation))
        });
        for (id, operation) in refused.collect::<Vec<_>>() {
            match operation {
                LogOperation::Create => {
                    self.close_log(cx, id, Event::Reopen);
                    // The store has discarded the handle of a log that it could not create.
                    self.table.get_mut(id).expect("listed above").log = self.storage.new_log();
                    self.submit_log_operation(cx, id, operation);
                }
                LogOperation::Reopen => self.reopen(cx, id),
                LogOperation::Truncate { .. } => {
                    self.close_log(cx, id, Event::Truncate);
                    // The store has closed a log that it could not truncate.
                    let reopen = StoreOp::Reopen { log: self.table[&id].log };
                    self.operations.submit(cx, reopen, Operation::Log { id, operation });
                }
                LogOperation::Restart { at } => self.replace_log(cx, id, at),
            }
        }
    }

    /// An append or sync failed. The appends behind it are lost too; none of them was acknowledged.
    pub(super) fn on_write_failed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        fault: &StoreFault,
    ) {
        let Some(partition) = self.get(id) else { return };
        match fault {
            StoreFault::Full => {
                probe!("an append finds the disk full");
                self.storage.mark_full(cx, partition.dir);
                self.reopen(cx, id);
            }
            StoreFault::Damaged { at, why } => {
                let why = format!("{} is corrupt at offset {at}: {why}", partition.folder());
                cx.error(format!("{why}. The partition is offline; nothing was truncated"));
                self.close_log(cx, id, Event::LoseLog(why));
                self.check_assignment(cx, image, id);
            }
            // `on_directory_failed` has handled `Offline`. `Gone` and `Closed` follow a deletion or
            // an earlier fault.
            StoreFault::Offline { .. } | StoreFault::Closed | StoreFault::Gone => {}
        }
        if id == METADATA {
            cx.halt_on_metadata("an append to the metadata log failed");
        }
    }

    /// Takes all replicas in a failed directory offline. The broker halts if it held the metadata
    /// log, or was the last one for partitions.
    pub(crate) fn on_directory_failed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        dir: DirId,
        why: &str,
    ) {
        if !self.storage.mark_offline(cx, dir, why) {
            return;
        }
        let affected: Vec<PartitionId> = self
            .table
            .values()
            .filter(|p| p.dir == dir && !has_no_log(cx, &self.storage, p))
            .map(|p| p.id)
            .collect();
        for id in &affected {
            let event = Event::LoseDirectory(format!("its log directory is offline: {why}"));
            self.close_log(cx, *id, event);
        }
        if dir == cx.quorum_config().dir
            || cx.config().data_dirs().all(|(dir, _)| !self.storage.is_online(dir))
        {
            return cx.halt(Halt::DirsOffline { why: why.to_owned() });
        }
        // A replica that moved here and then ran out of space has not been reported yet, and the
        // failure of its former directory would wait for that.
        for id in affected {
            self.check_assignment(cx, image, id);
        }
    }
}

fn log_truncation(cx: &mut Context, partition: &Partition, to: Offset) {
    let Some(follower) = partition.follower().filter(|follower| to < follower.log.end()) else {
        return;
    };
    let leader = follower.leader.map_or_else(String::new, |leader| format!(", node {leader}"));
    let text = format!(
        "{}: truncating the log from offset {} to {to}: it diverges from the leader{leader}",
        partition.folder(),
        follower.log.end()
    );
    if to < follower.high_watermark() {
        cx.warn(format!(
            "{text}. This is below the local high watermark, {}",
            follower.high_watermark()
        ));
    } else {
        cx.info(text);
    }
}

fn log_restart(cx: &mut Context, partition: &Partition, at: Offset) {
    let Some((start, end)) = partition
        .follower()
        .map(|f| (f.log.start(), f.log.end()))
        .filter(|(start, end)| start < end)
    else {
        return;
    };
    let text = format!(
        "{}: deleting offsets {start} to {end} and restarting the log at {at}: the leader's log \
         does not continue them",
        partition.folder()
    );
    cx.log(if at < start { Level::Warn } else { Level::Info }, text);
}
