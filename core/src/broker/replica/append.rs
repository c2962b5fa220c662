//! Changes to an online log: appends by leaders and followers, the watermarks that move when the
//! store completes them, and the log start offset.

use super::events::{Leadership, MetadataLogEvent, ReplicaEvent};
use super::{METADATA, Operation, ReplicaManager};
use crate::broker::context::{Context, StoreOutcome};
use klamm_config::topic::TimestampType;
use klamm_log::log::aborted::index_path;
use klamm_log::log::producers::Verdict;
use klamm_log::log::{FileKind, Log, SmallFile};
use klamm_log::partition::leader::ProduceWait;
use klamm_log::partition::{Owner, Partition, Role};
use klamm_log::store::{Cleaned, Ops, StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionId, Ticket};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant};

/// Where a batch is in the log. For a duplicate, where the original is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Appended {
    pub(crate) base: Offset,
    /// The offset that a watermark must reach before the batch may be acknowledged.
    pub(crate) next: Offset,
    /// The log append time, or the timestamp of a duplicate's original. Otherwise -1.
    pub(crate) append_time: Timestamp,
}

impl ReplicaManager {
    /// Appends a validated batch to a partition that this broker leads.
    pub(crate) fn append(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        batch: &Batch,
    ) -> Result<Appended, ErrorCode> {
        let leader = self.leader(id).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let verdict = leader.log.producers().check_batch(batch.header());
        if verdict == Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER) {
            return Err(self.sequence_error(id, batch.header()));
        }
        if let Verdict::Duplicate { base, last, timestamp } = verdict? {
            return Ok(Appended { base, next: last.plus(1), append_time: timestamp });
        }
        self.append_unchecked(cx, id, batch)
    }

    /// Appends a batch that the broker itself has made, and that has no sequence numbers to check:
    /// a coordinator's records, or a marker.
    pub(crate) fn append_unchecked(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        batch: &Batch,
    ) -> Result<Appended, ErrorCode> {
        let Partition { config, role, .. } =
            self.table.get_mut(id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let Role::Leader(leader) = role else { return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        let append_time = if config.timestamp_type == TimestampType::Append {
            cx.wall()
        } else {
            Timestamp::NONE
        };
        let with_time = (config.timestamp_type == TimestampType::Append)
            .then(|| batch.append_time(append_time));
        let mut ops = Ops::default();
        let producers = leader.log.producers().len();
        let stamped = leader.log.append_as_leader(
            with_time.as_ref().unwrap_or(batch),
            leader.epoch,
            config,
            cx.wall(),
            &mut ops,
        );
        let header = *stamped.header();
        let is_new_producer = leader.log.producers().len() > producers;
        self.tails.push(leader.log.id(), stamped);
        let traffic = self.counters.topic(id.topic);
        traffic.bytes_in += u64::from(header.bytes);
        traffic.records_in += u64::try_from(header.records).unwrap_or(0);
        self.submit(cx, id, ops);
        if is_new_producer {
            self.on_producer_added(cx, id);
        }
        Ok(Appended { base: header.base_offset, next: header.next_offset(), append_time })
    }

    /// Arranges for `ReplicaEvent::ProduceCompleted` once the append that ends at `next` is written
    /// or, for acks=all, committed. Returns `false`, and arranges nothing, if it already is.
    pub(crate) fn await_acks(
        &mut self,
        id: PartitionId,
        next: Offset,
        is_acks_all: bool,
        wait: ProduceWait,
    ) -> bool {
        let leader = self.table.leader_mut(id).expect("the leader has just appended");
        if !is_acks_all {
            leader.acks_one_end = leader.acks_one_end.max(next);
        }
        let is_sole_replica = || leader.commits_alone(next) && !leader.has_candidates();
        let (reached, waits) = if guard!(AckBeforeHw, is_acks_all) {
            (leader.high_watermark(), &mut leader.until_committed)
        } else if guard!(AckBeforeReadable, guard!(AckBeforeHw, is_sole_replica())) {
            // As in Kafka, the records are then readable as soon as they are acknowledged.
            (leader.log.durable(), &mut leader.until_durable)
        } else {
            (leader.acknowledged_by_one(), &mut leader.until_written)
        };
        if next > reached {
            waits.park(next, wait);
        }
        next > reached
    }

    /// Appends a batch fetched from the leader, if it continues the log. `may_leave_gap`:
    /// compaction may have removed the offsets before it. Returns whether it was appended.
    pub(crate) fn append_as_follower(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        batch: &Batch,
        may_leave_gap: bool,
    ) -> bool {
        let Some(Partition { config, role: Role::Follower(follower), .. }) = self.table.get_mut(id)
        else {
            return false;
        };
        let (base, end) = (batch.header().base_offset, follower.log.end());
        if base < end || (base > end && !may_leave_gap) {
            return false;
        }
        let mut ops = Ops::default();
        let producers = follower.log.producers().len();
        follower.log.append_stamped(batch, config, cx.wall(), &mut ops);
        let is_new_producer = follower.log.producers().len() > producers;
        // A follower of the metadata log serves no reads.
        if id != METADATA {
            self.tails.push(follower.log.id(), batch.clone());
        }
        self.submit(cx, id, ops);
        if is_new_producer {
            self.on_producer_added(cx, id);
        }
        true
    }

    /// Changes an online log, and submits the store operations that this needs.
    pub(crate) fn update_log<R>(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        update: impl FnOnce(&mut Log, &mut Ops) -> R,
    ) -> Option<R> {
        let mut ops = Ops::default();
        let result = update(self.table.log_mut(id)?, &mut ops);
        self.submit(cx, id, ops);
        Some(result)
    }

    /// Submits a log's operations to the store. Under fsync a sync follows every append, whatever
    /// its acks.
    fn submit(&mut self, cx: &mut Context, id: PartitionId, mut ops: Ops) {
        let Some(partition) = self.table.get_mut(id) else { return };
        let (dir, log, incarnation) = (partition.dir, partition.log, partition.incarnation);
        self.storage.count_appends(cx, dir, &ops.writes);
        let high = partition.high_watermark();
        let has_appends = matches!(ops.writes.last(), Some(StoreOp::Append { .. }));
        if let Some(log) = partition.open_log_mut()
            && has_appends
            && id != METADATA
        {
            for name in log.snapshot_if_due(self.recovery_interval_bytes, high, &mut ops) {
                cx.store(StoreOp::Remove { dir, name });
            }
        }
        for op in ops.writes {
            self.operations.submit_write(cx, dir, op, Operation::Write { id, incarnation });
        }
        for (base, bytes) in
            partition.open_log_mut().map(Log::take_sealed_indexes).unwrap_or_default()
        {
            let name = index_path(&partition.folder(), base);
            self.operations.submit(
                cx,
                StoreOp::Save { dir, name, bytes },
                Operation::SaveIndex { id, incarnation, base },
            );
        }
        if let Some(log) = partition.open_log_mut() {
            self.epoch_saves.admit(cx, (id, dir), log, &mut ops.saves);
        }
        for SmallFile { name, bytes, kind: holds } in ops.saves {
            let operation = match holds {
                FileKind::Epochs => Operation::SaveEpochs { id, dir, incarnation },
                FileKind::Producers(at) => Operation::SaveProducers { id, incarnation, at },
            };
            self.operations.submit(cx, StoreOp::Save { dir, name, bytes }, operation);
        }
        if partition.open_log_mut().is_some_and(Log::wants_sync) {
            self.operations.submit_write(
                cx,
                dir,
                StoreOp::Sync { log },
                Operation::Sync { id, incarnation },
            );
        }
    }

    /// Whether nothing waits for this append to be written: no fetch, no producer and no
    /// coordinator.
    pub(crate) fn awaits_only_sync(&self, append: Ticket) -> bool {
        let Some(&Operation::Write { id, .. }) = self.operations.get(append) else { return false };
        let Some(partition) = self.get(id).filter(|_| id != METADATA) else { return false };
        match &partition.role {
            Role::Leader(leader) => {
                let is_only_replica = leader
                    .isr()
                    .is_some_and(|isr| isr.is_fully_replicated() && isr.confirmed().len() == 1);
                leader.log.syncs_appends()
                    && is_only_replica
                    && leader.until_written.is_empty()
                    && partition.owner != Owner::Coordinator
            }
            Role::Follower(follower) => follower.log.syncs_appends() && follower.fetches.is_empty(),
            Role::Opening | Role::Offline { .. } => false,
        }
    }

    /// The store has written the log up to `end`.
    pub(super) fn on_written(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        end: Offset,
    ) {
        let Some(partition) = self.table.get_mut(id) else { return };
        let Some(log) = partition.open_log_mut() else { return };
        log.on_written(end);
        mutant!(FlushAckNone, log.on_synced(end));
        let is_coordinator_log_written = log.written() == log.end()
            && partition.owner == Owner::Coordinator
            && partition.leader().is_some();
        match &mut partition.role {
            Role::Leader(leader) => {
                self.events.extend(
                    leader
                        .until_written
                        .release(leader.acknowledged_by_one())
                        .into_iter()
                        .map(acknowledged),
                );
                let woken = leader.replica_fetches.iter().copied().map(ReplicaEvent::FetchWoken);
                guard!(FollowersSleep, self.events.extend(woken));
            }
            Role::Follower(follower) => {
                self.events.extend(follower.fetches.iter().copied().map(ReplicaEvent::FetchWoken))
            }
            Role::Opening | Role::Offline { .. } => {}
        }
        self.on_durable_end_moved(cx, image, id);
        if is_coordinator_log_written {
            self.notify_coordinator(id, Leadership::Written);
        }
    }

    /// The store has synced the log up to `end`. Appends that arrived during the sync share the
    /// next one.
    pub(super) fn on_synced(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        end: Offset,
    ) {
        let Some(log) = self.table.log_mut(id) else { return };
        log.on_synced(end);
        self.on_durable_end_moved(cx, image, id);
        self.submit(cx, id, Ops::default());
        self.sync_if_under_min_isr(cx, id);
    }

    fn on_durable_end_moved(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        if id == METADATA {
            return self.events.push_back(ReplicaEvent::MetadataLog(MetadataLogEvent::Flushed));
        }
        match self.follower(id) {
            Some(follower) if follower.log.durable() >= follower.log.end() => {
                self.events.extend(
                    follower.leader.map(|leader| ReplicaEvent::FollowerFlushed { id, leader }),
                );
                self.follow_leader_start(cx, id);
            }
            Some(_) => {}
            None => self.advance_high_watermark(cx, id),
        }
        self.advance_move(cx, image, id);
    }

    /// Moves a leader's high watermark as far as the ISR allows, and releases the requests that
    /// waited for it.
    pub(super) fn advance_high_watermark(&mut self, cx: &Context, id: PartitionId) {
        let Some(leader) = self.table.leader_mut(id) else { return };
        let advanced = leader.advance();
        if !leader.until_durable.is_empty() {
            self.events.extend(
                leader.until_durable.release(leader.log.durable()).into_iter().map(acknowledged),
            );
        }
        if !leader.until_written.is_empty() {
            self.events.extend(
                leader
                    .until_written
                    .release(leader.acknowledged_by_one())
                    .into_iter()
                    .map(acknowledged),
            );
        }
        self.events.extend(
            leader.until_committed.release(leader.high_watermark()).into_iter().map(acknowledged),
        );
        let Some(advanced) = advanced else { return };
        // KAFKA-9731: followers that serve clients learn the new high watermark at once.
        let followers = leader.replica_fetches.iter().filter(|_| cx.config().is_rack_aware);
        self.events
            .extend(leader.fetches.iter().chain(followers).copied().map(ReplicaEvent::FetchWoken));
        self.committed_last = Some(id);
        self.notify_coordinator(id, Leadership::HighWatermarkAdvanced(advanced.high_watermark));
    }

    /// The partition whose high watermark this broker has advanced last.
    pub(crate) fn committed_last(&self) -> Option<PartitionId> {
        self.committed_last
    }

    /// Sets the high watermark of the metadata log, which this node leads. Returns whether it
    /// advanced.
    pub(crate) fn commit_metadata_log(&mut self, high: Offset) -> bool {
        let Some(leader) = self.table.leader_mut(METADATA) else { return false };
        let has_advanced = leader.advance_to(high).is_some();
        if has_advanced {
            self.events.extend(
                leader
                    .fetches
                    .iter()
                    .chain(&leader.replica_fetches)
                    .copied()
                    .map(ReplicaEvent::FetchWoken),
            );
        }
        has_advanced
    }

    /// Gives a follower its leader's high watermark. Returns whether its own advanced.
    pub(crate) fn follow_high_watermark(&mut self, id: PartitionId, high: Offset) -> bool {
        let Some(follower) = self.table.follower_mut(id) else { return false };
        self.states.on_leader_high_watermark(id, high);
        let has_advanced = follower.update_high_watermark(high);
        if has_advanced {
            self.events.extend(follower.fetches.iter().copied().map(ReplicaEvent::FetchWoken));
        }
        has_advanced
    }

    /// Gives a follower its leader's log start offset.
    pub(crate) fn follow_log_start(&mut self, cx: &mut Context, id: PartitionId, start: Offset) {
        if let Some(follower) = self.table.follower_mut(id) {
            follower.update_leader_start(start);
        }
        self.follow_leader_start(cx, id);
    }

    fn follow_leader_start(&mut self, cx: &mut Context, id: PartitionId) {
        if let Some(follower) =
            self.follower(id).filter(|follower| follower.start() > follower.log.start())
        {
            self.advance_log_start(cx, id, follower.start());
        }
    }

    /// Raises a log's start offset to `to`, and has it checkpointed.
    pub(crate) fn advance_log_start(&mut self, cx: &mut Context, id: PartitionId, to: Offset) {
        let Some((dir, high)) =
            self.get(id).filter(|p| p.open_log().is_some()).map(|p| (p.dir, p.high_watermark()))
        else {
            return;
        };
        assert!(to <= high, "the log start offset {to} would pass the high watermark {high}");
        self.update_log(cx, id, |log, ops| log.raise_start(to, ops));
        self.delete_old_segments(cx, id);
        self.checkpoint_log_start(cx, id, dir);
    }

    /// Deletes the segments below a log's start, as far as a producer snapshot covers them.
    pub(crate) fn delete_old_segments(&mut self, cx: &mut Context, id: PartitionId) {
        let Some(high) = self.get(id).map(Partition::high_watermark) else { return };
        self.update_log(cx, id, |log, ops| {
            // The metadata log has no producers.
            if id == METADATA {
                return log.discard_segments_below(log.start(), ops);
            }
            // An active segment whose records are all deleted must be rolled before it can go.
            if log.start() == log.end() && log.segments().active().bytes > 0 {
                log.roll_segment(ops);
            }
            log.discard_segments(high, ops);
        });
    }

    /// After a failure the next retention check takes another snapshot.
    pub(super) fn on_producers_saved(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        at: Offset,
        outcome: &StoreOutcome,
    ) {
        let Some(log) = self.table.log_mut(id) else { return };
        if matches!(outcome, Ok(Stored::Superseded)) {
            return log.forget_snapshot(at);
        }
        log.on_snapshot_saved(at, outcome.is_ok());
        if outcome.is_ok() {
            self.delete_old_segments(cx, id);
        }
    }

    /// Adopts the segments that compaction has rewritten.
    pub(crate) fn on_compacted(&mut self, cx: &mut Context, id: PartitionId, cleaned: &Cleaned) {
        let Some(partition) = self.table.get_mut(id) else { return };
        let dir = partition.dir;
        let Some(log) = partition.open_log_mut() else { return };
        for name in log.on_cleaned(cleaned) {
            cx.store(StoreOp::Remove { dir, name });
        }
        // If the log starts beyond the last compacted segment, so does its dirty section.
        guard!(CleanedShown, self.tails.forget_below(log.id(), cleaned.until.max(cleaned.dirty)));
    }
}

fn acknowledged(wait: ProduceWait) -> ReplicaEvent {
    ReplicaEvent::ProduceCompleted { wait, code: ErrorCode::NONE }
}
