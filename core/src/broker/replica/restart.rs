//! What a follower's restarted log must have before the follower fetches again. That fetch can add
//! it to the ISR, and so make it leader.
//!
//! The producers of the deleted records are saved as the snapshot of the first segment, and the log
//! is then recovered from its files. The replica is `Replacing` meanwhile. A crash leaves either
//! that snapshot, or an empty log without producers, for which the fetcher asks the leader again.

use super::log_operations::{LogState, fetches_from};
use super::{Operation, ReplicaManager};
use crate::broker::context::{Context, StoreOutcome};
use bytes::Bytes;
use klamm_log::log::producers::Producers;
use klamm_log::log::snapshot_path;
use klamm_log::partition::LogOperation;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::probe;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

/// The state that is kept until a log is online again.
#[derive(Clone, Debug, Default)]
pub(super) struct Restarts {
    /// The leader's log start offset, for each log that has a `Partition::first`.
    leader_starts: SortedMap<PartitionId, Offset>,
    /// The offset and the content of the producer snapshot that each log is to start with.
    producers: SortedMap<PartitionId, (Offset, Bytes)>,
}

impl Restarts {
    /// Returns `false`, and keeps nothing, if no producer has batches or markers below `at`.
    fn keep_producers(&mut self, id: PartitionId, at: Offset, producers: &Producers) -> bool {
        let producers = producers.for_restart_at(at);
        if !producers.is_empty() {
            self.producers.insert(id, (at, producers.encode()));
        }
        !producers.is_empty()
    }

    pub(super) fn has_producers(&self, id: PartitionId, at: Offset) -> bool {
        self.producers.get(&id).is_some_and(|(offset, _)| *offset == at)
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.leader_starts.remove(&id);
        self.producers.remove(&id);
    }
}

impl ReplicaManager {
    /// Restarts a follower's log with a batch that straddles the leader's log start offset. The
    /// batch is kept until the log is online, because the leader would reject a fetch below its
    /// start. (Kafka: `UnexpectedAppendOffsetException`.)
    pub(crate) fn restart_with(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        first: &Batch,
        leader_start: Offset,
    ) {
        probe!("a follower restarts with a batch that straddles its leader's log start");
        let Some(partition) = self.table.get_mut(id) else { return };
        partition.first = Some(first.clone());
        self.restarts.leader_starts.insert(id, leader_start);
        let at = first.header().base_offset;
        if let Some(log) = partition.open_log() {
            self.restarts.keep_producers(id, at, log.producers());
        }
        self.restart_at(cx, id, at);
    }

    /// Gives a follower's empty log the producers that its leader has sent. Unless there are none,
    /// the log is suspended until they are durable.
    pub(crate) fn adopt_producers(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        producers: &Producers,
    ) {
        let Some(at) = self
            .follower(id)
            .filter(|follower| follower.log.may_lack_producers())
            .map(|follower| follower.log.end())
        else {
            return;
        };
        if self.restarts.keep_producers(id, at, producers) {
            probe!("a follower copies the producers of deleted records");
            let next = LogState::Replacing {
                leader: fetches_from(&self.table[&id]),
                awaits_checkpoint: None,
            };
            self.suspend(cx, id, next, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            self.save_restart_producers(cx, id);
        }
    }

    pub(super) fn save_restart_producers(&mut self, cx: &mut Context, id: PartitionId) {
        let (partition, (at, bytes)) = (&self.table[&id], self.restarts.producers[&id].clone());
        let save = StoreOp::Save {
            dir: partition.dir,
            name: snapshot_path(&partition.folder(), at),
            bytes,
        };
        self.operations.submit(
            cx,
            save,
            Operation::SaveRestartProducers {
                id,
                log: partition.log,
                incarnation: partition.incarnation,
                at,
            },
        );
    }

    /// Both outcomes count as those of a restart at `at`, so that all steps are repeated if a full
    /// disk refuses one.
    pub(super) fn on_restart_producers_saved(
        &mut self,
        cx: &mut Context,
        image: &Image,
        (id, log): (PartitionId, LogId),
        at: Offset,
        outcome: &StoreOutcome,
    ) {
        // The replica may have been deleted and assigned again.
        let Some(dir) =
            self.get(id).filter(|partition| partition.log == log).map(|partition| partition.dir)
        else {
            return;
        };
        let operation = LogOperation::Restart { at };
        let Err(fault) = outcome else {
            return self.operations.submit(
                cx,
                StoreOp::Reopen { log },
                Operation::Log { id, operation },
            );
        };
        if *fault == StoreFault::Full {
            self.storage.mark_full(cx, dir);
        }
        self.on_open_failed(cx, image, id, operation, fault);
    }

    /// Appends the straddling batch, if there is one, to a log that has just come online. If the
    /// leader has deleted a part of it, it is committed, and the remaining offsets are returned.
    pub(super) fn finish_restart(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
    ) -> Option<Range<Offset>> {
        let start = self.restarts.leader_starts.get(&id).copied();
        self.restarts.remove(id);
        let (first, start) = self.table.get_mut(id)?.first.take().zip(start)?;
        let is_committed =
            self.append_as_follower(cx, id, &first, false) && first.header().base_offset < start;
        is_committed.then(|| start..first.header().next_offset())
    }
}
