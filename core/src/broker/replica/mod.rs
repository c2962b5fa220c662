//! `ReplicaManager`: the replicas on this broker, their logs, roles and high watermarks.
//!
//! In reading order: `provision` turns metadata changes into replicas, `state` has the state of
//! each and its transitions, `log_operations` opens and closes logs, `roles` makes an online
//! replica leader or follower, and `append` and `isr` move its watermarks. `moves`, `quotas` and
//! `remote` are components with private state. The other files handle faults and log directories.
//!
//! It never calls a higher layer. What the layers above need to know is queued as a
//! [`ReplicaEvent`].

mod append;
mod assignments;
mod at_risk;
mod by_topic;
mod checkpoints;
mod compaction;
mod corruption;
mod dir_changes;
mod epoch_saves;
mod events;
mod handover;
mod isr;
mod log_operations;
mod lost_logs;
mod moves;
mod newer_leaders;
mod offset_query;
mod producer_limits;
mod provision;
mod quotas;
mod remote;
mod replaced;
mod restart;
mod roles;
mod sequence_gaps;
mod sole_copy;
mod stale_logs;
mod state;
mod strays;
mod table;
mod tiered;
mod traffic;
mod write_off;

pub(crate) use append::Appended;
pub(crate) use at_risk::is_metadata_current;
pub(crate) use events::{Leadership, MetadataLogEvent, ReplicaEvent};
pub(crate) use handover::HANDOVER_DURATION;
pub(crate) use isr::IsrResult;
pub(crate) use offset_query::LogBound;
pub(crate) use quotas::is_follower_throttled;
pub(crate) use remote::{CachedBlock, RemoteRead, search_deadline};
pub(crate) use table::ReplicaTable;
pub use traffic::Traffic;

use super::context::{
    CallOutcome, Calls, Context, Deadline, Operations, StoreOutcome, TimerKind, Timers, earliest,
};
use super::health_reports::CurrentLeader;
use super::storage::{CheckpointFile, LogManager, StorageEvent};
use klamm_config::keys;
use klamm_log::log::Log;
use klamm_log::log::tail::TailCache;
use klamm_log::partition::follower::Follower;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{LogOperation, Partition, Role};
use klamm_log::store::Stored;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{
    CallId, DirId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, Ticket, Uuid,
};
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, required};
use std::collections::VecDeque;

/// The metadata log, with the topic id that Kafka gives it.
pub(crate) const METADATA: PartitionId = PartitionId {
    topic: Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
    index: PartitionIndex(0),
};

/// The purpose of a store operation. `incarnation` is `Partition::incarnation` at the time it was
/// submitted.
#[derive(Clone, Copy, Debug)]
enum Operation {
    /// The log is created, recovered, truncated or replaced.
    Log {
        id: PartitionId,
        operation: LogOperation,
    },
    Write {
        id: PartitionId,
        incarnation: u32,
    },
    Sync {
        id: PartitionId,
        incarnation: u32,
    },
    SyncWrittenOff {
        id: PartitionId,
        incarnation: u32,
    },
    SaveProducers {
        id: PartitionId,
        incarnation: u32,
        at: Offset,
    },
    /// The producer snapshot of a log that has restarted at `at`.
    SaveRestartProducers {
        id: PartitionId,
        log: LogId,
        incarnation: u32,
        at: Offset,
    },
    SaveEpochs {
        id: PartitionId,
        dir: DirId,
        incarnation: u32,
    },
    SaveIndex {
        id: PartitionId,
        incarnation: u32,
        base: Offset,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    AssignReplicasToDirs,
    /// Asks whether the leader of that epoch serves a partition whose local log is corrupt.
    ProbeLeader(PartitionId, LeaderEpoch),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Checkpoint,
    LogStarts(DirId),
    RetryAssignments,
    OfferLeadership(PartitionId),
    ProbeLeader(PartitionId),
    ResolveRepair(PartitionId),
    DeleteReplaced,
    ResumeMoves,
    PendingMoves,
    EndHandover(PartitionId),
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::Checkpoint | Self::LogStarts(_) => "offset checkpoints",
            Self::RetryAssignments => "directory assignment retry",
            Self::OfferLeadership(_) => "leadership handover of a corrupt replica",
            Self::ProbeLeader(_) => "replacement of a corrupt log",
            Self::ResolveRepair(_) => "election or replacement of a repaired log",
            Self::DeleteReplaced => "deletion of replaced segments",
            Self::ResumeMoves | Self::PendingMoves => "moves between log directories",
            Self::EndHandover(_) => "end of a handover",
        }
    }
}

/// Compares the leader epoch in a request with the current one (KIP-320). -1 skips the check; lower
/// values count as older than any epoch.
pub(crate) fn check_leader_epoch(
    requested: LeaderEpoch,
    current: LeaderEpoch,
) -> Result<(), ErrorCode> {
    if requested.0 == -1 || required!(FetchWithoutEpoch, requested == current) {
        return Ok(());
    }
    Err(if requested < current {
        ErrorCode::FENCED_LEADER_EPOCH
    } else {
        ErrorCode::UNKNOWN_LEADER_EPOCH
    })
}

#[derive(Clone, Debug)]
pub(crate) struct ReplicaManager {
    storage: LogManager,
    table: ReplicaTable,
    states: state::ReplicaStates,
    restarts: SortedMap<PartitionId, restart::Restart>,
    epoch_saves: epoch_saves::EpochSaves,
    provisioning: provision::Provisioning,
    not_found: lost_logs::NotFound,
    assignments: assignments::Assignments,
    compaction: compaction::Compaction,
    moves: moves::Moves,
    pending_moves: moves::PendingMoves,
    newer_leaders: SortedMap<PartitionId, CurrentLeader>,
    sequence_gaps: sequence_gaps::SequenceGaps,
    /// Until when a leader proposes no larger ISR, because the controller has kept a demoted
    /// replica out.
    deferred_expansions: SortedMap<PartitionId, Instant>,
    /// The newest batches of each log.
    tails: TailCache,
    committed_last: Option<PartitionId>,
    /// `log.recovery.interval.bytes`
    recovery_interval_bytes: u64,
    remote: remote::RemoteLogs,
    quotas: quotas::Quotas,
    producer_limits: producer_limits::ProducerLimits,
    counters: traffic::Counters,
    operations: Operations<Operation>,
    calls: Calls<Call>,
    timers: Timers<Timer>,
    events: VecDeque<ReplicaEvent>,
}

impl ReplicaManager {
    pub(crate) fn new(cx: &Context, storage: LogManager, tail_bytes_max: u64) -> Self {
        Self {
            storage,
            table: ReplicaTable::default(),
            states: state::ReplicaStates::default(),
            restarts: SortedMap::new(),
            epoch_saves: epoch_saves::EpochSaves::default(),
            provisioning: provision::Provisioning::default(),
            not_found: lost_logs::NotFound::default(),
            assignments: assignments::Assignments::default(),
            compaction: compaction::Compaction::default(),
            moves: moves::Moves::default(),
            pending_moves: moves::PendingMoves::default(),
            newer_leaders: SortedMap::new(),
            sequence_gaps: sequence_gaps::SequenceGaps::default(),
            deferred_expansions: SortedMap::new(),
            committed_last: None,
            tails: TailCache::new(tail_bytes_max),
            recovery_interval_bytes: cx
                .config()
                .get(keys::LOG_RECOVERY_INTERVAL_BYTES)
                .unsigned_abs(),
            remote: remote::RemoteLogs::new(cx),
            quotas: quotas::Quotas::default(),
            producer_limits: producer_limits::ProducerLimits::new(cx.config().static_layers()),
            counters: traffic::Counters::default(),
            operations: Operations::default(),
            calls: Calls::default(),
            timers: Timers::default(),
            events: VecDeque::new(),
        }
    }

    /// The broker has caught up with the metadata: resolves what startup left open, and starts the
    /// periodic tasks.
    pub(crate) fn start(&mut self, cx: &mut Context, image: &Image, has_snapshot: bool) {
        self.resolve_recovered_logs(cx, image, has_snapshot);
        self.storage.start(cx);
        self.storage.drop_unclaimed_high_watermarks();
        self.checkpoint_all(cx, image);
        for id in self.ids() {
            self.open_without_snapshots_if_last(cx, image, id);
            self.check_assignment(cx, image, id);
        }
        self.send_assignments(cx, image);
        self.watch_pending_moves(cx);
    }

    /// The part of [`Self::start`] for a node without the broker role. With each measurement, the
    /// store also closes deleted segments.
    pub(crate) fn start_without_broker(&mut self, cx: &mut Context, image: &Image) {
        self.checkpoint_all(cx, image);
        guard!(ControllerKeepsDeletedFiles, self.storage.start(cx));
    }

    pub(crate) fn storage(&self) -> &LogManager {
        &self.storage
    }

    pub(crate) fn table(&self) -> &ReplicaTable {
        &self.table
    }

    pub(crate) fn moves(&self) -> &moves::Moves {
        &self.moves
    }

    pub(crate) fn quotas(&self) -> &quotas::Quotas {
        &self.quotas
    }

    pub(crate) fn quotas_mut(&mut self) -> &mut quotas::Quotas {
        &mut self.quotas
    }

    pub(crate) fn remote(&self) -> &remote::RemoteLogs {
        &self.remote
    }

    pub(crate) fn remote_mut(&mut self) -> remote::RemoteLogsMut<'_> {
        self.remote.with(&mut self.table, &mut self.events)
    }

    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.table.get(&id)
    }

    pub(crate) fn ids(&self) -> Vec<PartitionId> {
        self.table.keys().copied().collect()
    }

    /// The replica's log, if it is online.
    pub(crate) fn log(&self, id: PartitionId) -> Option<&Log> {
        self.table.log(id)
    }

    pub(crate) fn leader(&self, id: PartitionId) -> Option<&Leader> {
        self.table.leader(id)
    }

    pub(crate) fn follower(&self, id: PartitionId) -> Option<&Follower> {
        self.get(id)?.follower()
    }

    /// Resolves the topic name of a request, whether or not the partition has a replica here.
    pub(crate) fn resolve(
        &self,
        image: &Image,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<PartitionId> {
        let topic =
            self.table.topic_id(topic).or_else(|| image.topic(topic).map(|known| known.id))?;
        Some(PartitionId { topic, index })
    }

    /// The local replica that a request refers to (Kafka's `ReplicaManager.getPartitionOrError`).
    ///
    /// # Errors
    /// `unknown_topic`, which depends on whether the request has names or ids;
    /// `NOT_LEADER_OR_FOLLOWER` if only other brokers have a replica.
    pub(crate) fn hosted(
        &self,
        image: &Image,
        id: Option<PartitionId>,
        unknown_topic: ErrorCode,
    ) -> Result<&Partition, ErrorCode> {
        let id = id.ok_or(unknown_topic)?;
        if let Some(partition) = self.get(id) {
            return Ok(partition);
        }
        let is_elsewhere =
            image.topic_by_id(id.topic).ok_or(unknown_topic)?.partitions.contains_key(&id.index);
        Err(if is_elsewhere {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        } else {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        })
    }

    /// As `hosted`, for a request that names its topic and needs the leader.
    pub(crate) fn hosted_leader(
        &self,
        image: &Image,
        id: Option<PartitionId>,
    ) -> Result<(&Partition, &Leader), ErrorCode> {
        let partition = self.hosted(image, id, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        match &partition.role {
            Role::Leader(leader) => Ok((partition, leader)),
            Role::Opening | Role::Follower(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Role::Offline { .. } => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    pub(crate) fn tails(&self) -> &TailCache {
        &self.tails
    }

    pub(crate) fn bypass_tails(&mut self, is_set: bool) {
        self.tails.bypass(is_set);
    }

    pub(crate) fn poll_event(&mut self) -> Option<ReplicaEvent> {
        self.events.pop_front()
    }

    /// The next replica that may have changed in any way, or was added or removed.
    pub(crate) fn poll_changed(&mut self) -> Option<PartitionId> {
        self.table.poll_changed()
    }

    pub(crate) fn deadline(&self) -> Deadline {
        earliest([self.timers.deadline(), self.storage.deadline(), self.remote.deadline()])
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context, image: &Image) {
        match self.timers.pop_expired(cx) {
            Some(Timer::Checkpoint) => self.checkpoint_all(cx, image),
            Some(Timer::LogStarts(dir)) => {
                self.write_checkpoint(cx, dir, CheckpointFile::LogStarts)
            }
            Some(Timer::RetryAssignments) => self.send_assignments(cx, image),
            Some(Timer::OfferLeadership(id)) => self.offer_leadership_again(cx, image, id),
            Some(Timer::ProbeLeader(id)) => self.replace_lost_replica(cx, image, id),
            Some(Timer::ResolveRepair(id)) => self.update_role(cx, image, id),
            Some(Timer::DeleteReplaced) => self.delete_replaced_segments(cx, image),
            Some(Timer::ResumeMoves) => self.resume_moves(cx, image),
            Some(Timer::PendingMoves) => self.on_pending_moves_timer(cx, image),
            Some(Timer::EndHandover(id)) => self.end_handover(cx, id),
            None => {
                self.storage.on_timer(cx);
                self.remote_mut().on_timer(cx);
            }
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        call: CallId,
        outcome: CallOutcome,
    ) {
        match self.calls.take(call) {
            Some(Call::AssignReplicasToDirs) => self.on_assignments_response(cx, image, outcome),
            Some(Call::ProbeLeader(id, epoch)) => {
                self.on_leader_probed(cx, image, id, epoch, &outcome)
            }
            None => {}
        }
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.operations.contains(ticket)
            || self.storage.awaits(ticket)
            || self.moves.awaits(ticket)
            || self.pending_moves.awaits(ticket)
            || self.remote.awaits_local_search(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        image: &Image,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        let Some(operation) = self.operations.take(ticket) else {
            if self.remote.awaits_local_search(ticket) {
                return self.remote_mut().on_local_search(cx, ticket, outcome);
            }
            if self.moves.awaits(ticket) {
                let step =
                    self.moves.on_stored(cx, &mut self.storage, &self.table, ticket, outcome);
                if let Some((id, next)) = step {
                    self.continue_move(cx, image, id, next);
                }
            } else if self.pending_moves.awaits(ticket) {
                self.pending_moves.on_stored(cx, &outcome);
            } else if let Some(event) = self.storage.on_stored(cx, ticket, outcome) {
                self.on_storage_event(cx, image, event);
            }
            return;
        };
        match operation {
            Operation::Log { id, operation } => {
                self.on_log_operation(cx, image, id, operation, outcome)
            }
            Operation::Write { id, incarnation }
            | Operation::Sync { id, incarnation }
            | Operation::SyncWrittenOff { id, incarnation }
            | Operation::SaveProducers { id, incarnation, .. }
            | Operation::SaveRestartProducers { id, incarnation, .. }
            | Operation::SaveIndex { id, incarnation, .. }
                if !self.is_current(id, incarnation) => {}
            Operation::Write { id, .. } | Operation::Sync { id, .. } => match outcome {
                Ok(Stored::Appended { end }) => self.on_written(cx, image, id, end),
                Ok(Stored::Synced { end }) => self.on_synced(cx, image, id, end),
                Ok(_) => {}
                Err(fault) => self.on_write_failed(cx, image, id, &fault),
            },
            Operation::SyncWrittenOff { id, .. } => {
                self.on_written_off_synced(cx, image, id, &outcome)
            }
            Operation::SaveProducers { id, at, .. } => {
                self.on_producers_saved(cx, id, at, &outcome)
            }
            Operation::SaveRestartProducers { id, log, at, .. } => {
                self.on_restart_producers_saved(cx, image, (id, log), at, &outcome)
            }
            Operation::SaveIndex { .. } if outcome.is_ok() => {}
            Operation::SaveIndex { id, base, .. } => {
                if let Some(log) = self.table.log_mut(id) {
                    log.on_index_save_failed(base);
                }
            }
            Operation::SaveEpochs { id, dir, incarnation } => {
                if self.is_current(id, incarnation)
                    && let Some(log) = self.table.log_mut(id)
                {
                    log.on_epochs_saved(outcome.is_ok());
                }
                self.on_epoch_save_ended(cx, dir);
            }
        }
    }

    /// Whether an operation submitted in that `incarnation` still applies, because the log has not
    /// been closed since.
    pub(crate) fn is_current(&self, id: PartitionId, incarnation: u32) -> bool {
        self.get(id).is_some_and(|partition| partition.incarnation == incarnation)
    }

    fn on_storage_event(&mut self, cx: &mut Context, image: &Image, event: StorageEvent) {
        match event {
            StorageEvent::CheckpointWritten { dir, file, is_saved, is_outdated } => {
                if is_outdated {
                    self.write_checkpoint(cx, dir, file);
                }
                self.on_checkpoint_written(cx, image, dir, file, is_saved);
            }
            StorageEvent::StaleLogsSaved(steps) => {
                for step in steps {
                    self.on_stale_logs_saved(cx, image, step);
                }
            }
            StorageEvent::StaleLogsNotSaved { moves, fault } => {
                for (id, number) in moves {
                    if self.moves.is_current(id, number) {
                        self.fail_move(cx, image, id, &fault);
                    }
                }
                self.pause_moves(cx);
            }
            StorageEvent::StaleLogDeleted { log, is_deleted } => {
                self.retire_stale_log(cx, image, &log, is_deleted)
            }
            StorageEvent::FolderReleased(folder) => self.create_blocked_replica(cx, image, &folder),
            StorageEvent::SpaceMeasured { dir, free, has_recovered } => {
                // Creating or truncating a log takes little space, and may use the reserve.
                if free > 0 {
                    self.retry_failed_log_operations(cx, dir);
                }
                if has_recovered {
                    self.events.push_back(ReplicaEvent::DiskSpaceRecovered);
                }
            }
        }
    }

    /// Asserts the invariants of every replica that may have changed since `forget_touched`.
    pub(crate) fn check(&self, cx: &Context, image: &Image) {
        self.moves.check(cx, &self.storage, &self.table);
        self.tails.check();
        for partition in self.table.touched() {
            self.states.check(partition);
            let Some(log) = partition.open_log() else { continue };
            log.check(partition.high_watermark());
            let is_stale = self.tails.oldest_end(log.id()).is_some_and(|end| end <= log.cleaned());
            assert!(
                !is_stale,
                "{} is compacted below {}, but older batches are still cached",
                log.name(),
                log.cleaned()
            );
            // The metadata log has no ISR: a majority of the quorum can commit what this disk does
            // not have yet.
            let Some((leader, isr)) =
                partition.leader().and_then(|leader| Some((leader, leader.isr()?)))
            else {
                continue;
            };
            let (name, high) = (log.name(), leader.high_watermark());
            assert!(
                roles::is_registered(cx, image),
                "{name} is led on behalf of an earlier incarnation"
            );
            assert!(
                high <= log.durable(),
                "the high watermark {high} of {name} is above the durable end"
            );
            let committed = isr.committed(log.durable()).unwrap_or(high);
            assert!(
                committed <= high,
                "the high watermark {high} of {name} lags behind its ISR, which has {committed}"
            );
        }
    }

    pub(crate) fn check_timers(&self) {
        self.timers.check_periodic(Timer::Checkpoint);
        self.storage.check_timers();
    }

    pub(crate) fn forget_touched(&mut self) {
        self.table.forget_touched();
    }

    pub(crate) fn touch_all(&mut self) {
        self.table.touch_all();
    }
}

#[cfg(test)]
mod tests;
