//! What a follower's restarted log must have before the follower fetches again. That fetch can add
//! it to the ISR, and so make it leader.
//!
//! The producers of the deleted records are saved as the snapshot of the first segment, and the log
//! is then recovered from its files. The replica is `Replacing` meanwhile. A crash leaves either
//! that snapshot, or an empty log without producers, for which the fetcher asks the leader again.

use super::state::Event;
use super::{Operation, ReplicaManager};
use crate::broker::context::{Context, StoreOutcome};
use bytes::Bytes;
use klamm_log::log::producers::Producers;
use klamm_log::log::snapshot_path;
use klamm_log::partition::LogOperation;
use klamm_log::store::{StoreFault, StoreOp};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{LogId, Offset, PartitionId};
use klamm_protocol::probe;
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

/// What a log is to start with. It is kept until the log is online again.
#[derive(Clone, Debug)]
pub(super) struct Restart {
    /// The batch that straddles the leader's log start offset, and that offset.
    first: Option<(Batch, Offset)>,
    /// The offset and the content of the producer snapshot.
    producers: Option<(Offset, Bytes)>,
}

/// `None` if no producer has batches or markers below `at`.
fn snapshot_at(at: Offset, producers: &Producers) -> Option<(Offset, Bytes)> {
    let producers = producers.for_restart_at(at);
    (!producers.is_empty()).then(|| (at, producers.encode()))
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
        let Some(log) = self.log(id) else { return };
        let at = first.header().base_offset;
        let producers = snapshot_at(at, log.producers());
        self.restarts.insert(id, Restart { first: Some((first.clone(), leader_start)), producers });
        self.restart_at(cx, id, at);
    }

    /// Gives a follower's empty log the producers that its leader has sent. Unless there are none,
    /// the log is closed until they are durable.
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
        if let Some(snapshot) = snapshot_at(at, producers) {
            probe!("a follower copies the producers of deleted records");
            self.restarts.insert(id, Restart { first: None, producers: Some(snapshot) });
            self.close_log(cx, id, Event::AdoptProducers);
            self.save_restart_producers(cx, id);
        }
    }

    pub(super) fn has_restart_producers(&self, id: PartitionId, at: Offset) -> bool {
        let snapshot = self.restarts.get(&id).and_then(|restart| restart.producers.as_ref());
        snapshot.is_some_and(|(offset, _)| *offset == at)
    }

    pub(super) fn save_restart_producers(&mut self, cx: &mut Context, id: PartitionId) {
        let partition = &self.table[&id];
        let (at, bytes) = self.restarts[&id].producers.clone().expect("it has producers");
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
        let (first, start) = self.restarts.remove(&id)?.first?;
        let is_committed =
            self.append_as_follower(cx, id, &first, false) && first.header().base_offset < start;
        is_committed.then(|| start..first.header().next_offset())
    }
}
