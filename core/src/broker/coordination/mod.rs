//! `CoordinatorRuntime`: runs a coordinator on the partitions of its internal topic that this
//! broker leads.
//!
//! `klamm_coordinator::runtime` decides what to read, append and respond. This module connects it
//! to the replicas and the store: it reports leadership and high watermarks, and carries out the
//! decisions.

mod groups;
mod markers;
mod persister;
mod resumer;
mod share;
mod transactions;

pub(crate) use groups::{GroupRuntime, caller};
pub(crate) use markers::{MARKER_WAIT, MarkerSender};
pub(crate) use persister::{Persister, Requester, Results};
pub(crate) use resumer::DeadLetterResumer;
pub(crate) use share::{ShareRuntime, share_state_partition};
pub(crate) use transactions::{
    TransactionRuntime, are_transactions_supported, is_transaction_v2, transaction_partition,
};

use super::context::{Context, Deadline, Operations, StoreOutcome, TimerKind, Timers};
use super::replica::{Leadership, ReplicaManager};
use klamm_coordinator::runtime::{Decision, Lifecycle, StateMachine};
use klamm_log::partition::Partition;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{PartitionIndex, Ticket};
use klamm_protocol::probe;
use klamm_protocol::time::Now;
use std::time::Duration;

/// The delay before a partition that could not be read is loaded again.
const RELOAD: Duration = Duration::from_secs(10);
/// Bytes replayed per read.
const READ_BYTES: u32 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reload(PartitionId);

impl TimerKind for Reload {
    fn reason(self) -> &'static str {
        "coordinator load retry"
    }
}

#[derive(Clone, Debug)]
pub(crate) struct CoordinatorRuntime<C> {
    coordinator: C,
    /// Reads in flight, each with the coordinator's number for that load.
    reads: Operations<(PartitionId, u64)>,
    timers: Timers<Reload>,
}

impl<C: StateMachine> CoordinatorRuntime<C> {
    pub(crate) fn new(coordinator: C) -> Self {
        Self { coordinator, reads: Operations::default(), timers: Timers::default() }
    }

    pub(crate) fn coordinator(&self) -> &C {
        &self.coordinator
    }

    /// Lets `action` use the coordinator, and carries out the decisions that result.
    pub(crate) fn run(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        action: impl FnOnce(&mut C, Now),
    ) {
        self.coordinator.runtime_mut().set_uncertainty(cx.time().uncertainty_ms());
        action(&mut self.coordinator, cx.clock());
        self.carry_out(cx, image, replicas);
    }

    fn carry_out(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager) {
        let partition_of =
            |index| image.topic(C::TOPIC).map(|topic| PartitionId { topic: topic.id, index });
        while let Some(decision) = self.coordinator.poll_decision() {
            match decision {
                Decision::Reply { token, body } => cx.reply(token, body),
                Decision::Append { partition, mark, batch } => {
                    match partition_of(partition)
                        .and_then(|id| replicas.append_unchecked(cx, id, &batch).ok())
                    {
                        Some(appended) => {
                            self.coordinator.on_appended(partition, mark, appended.next)
                        }
                        // It is loaded again on the next `Leadership::Gained`.
                        None => self.coordinator.unload(partition),
                    }
                }
                Decision::Load { partition, run, from, until } => {
                    if let Some((id, leader)) =
                        partition_of(partition).and_then(|id| Some((id, replicas.leader(id)?)))
                    {
                        self.reads.submit(
                            cx,
                            StoreOp::Load {
                                log: leader.log.id(),
                                from,
                                until,
                                max_bytes: READ_BYTES,
                            },
                            (id, run),
                        );
                    }
                }
                Decision::Warn(text) => cx.warn(text),
            }
        }
    }

    /// Handles `ReplicaEvent::Coordinator`. Other coordinators' topics are ignored.
    pub(crate) fn on_leadership(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        topic: &str,
        id: PartitionId,
        change: Leadership,
    ) {
        if topic != C::TOPIC {
            return;
        }
        match change {
            Leadership::Written if self.coordinator.runtime().has_shard(id.index) => {}
            Leadership::Gained | Leadership::Written => self.load(cx, image, replicas, id),
            Leadership::HighWatermarkAdvanced(high) => {
                self.coordinator.on_committed(id.index, high)
            }
            Leadership::Lost => self.coordinator.unload(id.index),
        }
        self.carry_out(cx, image, replicas);
    }

    fn load(&mut self, cx: &Context, image: &Image, replicas: &ReplicaManager, id: PartitionId) {
        let (Some(topic), Some(leader)) =
            (image.topic(C::TOPIC).filter(|topic| topic.id == id.topic), replicas.leader(id))
        else {
            return;
        };
        // A read would miss the appends in flight. `Leadership::Written` follows.
        if leader.log.written() < leader.log.end() {
            return probe!("a coordinator waits for its own writes before it loads");
        }
        self.coordinator.load(
            cx.clock(),
            id.index,
            topic.partition_count(),
            leader.log.start()..leader.log.end(),
            leader.high_watermark(),
        );
    }

    /// Whether the coordinator is replaying this partition.
    pub(crate) fn is_loading(&self, partition: &Partition) -> bool {
        &*partition.topic == C::TOPIC && self.coordinator.runtime().is_loading(partition.id.index)
    }

    /// Whether the coordinator has loaded this partition of its topic.
    pub(crate) fn is_loaded(&self, shard: PartitionIndex) -> bool {
        self.coordinator.runtime().active(shard).is_ok()
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.reads.contains(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        mut outcome: StoreOutcome,
    ) {
        let Some((id, run)) = self.reads.take(ticket) else { return };
        if replicas.leader(id).is_some() {
            outcome = outcome.and_then(|loaded| replicas.verify_loaded(id, loaded));
        }
        self.coordinator.runtime_mut().set_uncertainty(cx.time().uncertainty_ms());
        match outcome {
            Ok(Stored::Loaded(batches)) => {
                self.coordinator.on_read(cx.clock(), id.index, run, &batches)
            }
            Ok(other) => unreachable!("the store completed a load with {other:?}"),
            // The replica is offline, so the shard has been unloaded.
            Err(StoreFault::Offline { .. }) => {}
            Err(fault) => {
                replicas.on_read_fault(cx, image, id, &fault);
                if self.coordinator.on_read_failed(id.index, run) {
                    if let StoreFault::Damaged { at, why } = fault {
                        cx.error(format!(
                            "cannot load {}-{}: it is corrupt at offset {at}: {why}",
                            C::TOPIC,
                            id.index
                        ));
                    }
                    // The records may just have been deleted, or the disk may recover.
                    self.timers.set(cx, RELOAD, Reload(id));
                }
            }
        }
        self.carry_out(cx, image, replicas);
    }

    /// Without the coordinator's own deadline: see `coordinator_deadline`.
    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) {
        if let Some(Reload(id)) = self
            .timers
            .pop_expired(cx)
            .filter(|Reload(id)| !self.coordinator.runtime().has_shard(id.index))
        {
            probe!("a coordinator loads a partition again after a failed read");
            self.load(cx, image, replicas, id);
            self.carry_out(cx, image, replicas);
        }
    }

    pub(crate) fn coordinator_deadline(&self) -> Deadline {
        self.coordinator.deadline().map(|at| (at, "coordinator timer or response timeout"))
    }

    pub(crate) fn tick(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager) {
        if self.coordinator.deadline().is_some_and(|at| at <= cx.now()) {
            self.run(cx, image, replicas, |coordinator, now| coordinator.tick(now, image));
        }
    }
}

#[cfg(test)]
mod tests;
