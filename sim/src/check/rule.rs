//! The form of a check, and the events that it can observe.

use super::Facts;
use super::exchanges::Exchange;
use super::node_state::{Fingerprint, NodeState};
use super::replica::Replica;
use super::run::Planned;
use crate::world::disk::Disk;
use klamm_core::broker::{Effect, Input, View};
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::id::{Offset, PartitionId, Ticket};
use klamm_protocol::wire::batch::Batch;

/// One check. It implements the hooks that it needs, and the others cost nothing, because they
/// are inlined.
///
/// The hooks from `on_input` to `after_event` are in the order in which an event reaches them.
pub(super) trait Rule {
    /// A node's disk is about to be formatted.
    #[inline]
    fn on_formatted(&mut self, _: &Facts, _node: u32) {}

    /// A new process of the node is seen for the first time.
    #[inline]
    fn on_start(&mut self, _node: u32) {}

    #[inline]
    fn on_exit(&mut self, _node: u32) {}

    /// A node is about to get an input. The results of its store go to `on_stored`.
    #[inline]
    fn on_input(&mut self, _: &Facts, _node: u32, _: &Input) {}

    #[inline]
    fn on_stored(&mut self, _: &Facts, _: Stored<'_>) -> Verdict {
        Ok(())
    }

    /// A node emits an effect. The facts do not include it yet.
    #[inline]
    fn on_effect(&mut self, _: Node<'_>, _: &Effect) -> Verdict {
        Ok(())
    }

    /// The effect responds to a request, in a run with a plan. Fetches of replicas are left out.
    #[inline]
    fn on_response(&mut self, _: Node<'_>, _: &Exchange, _: &Response) -> Verdict {
        Ok(())
    }

    /// The effect is an operation of its store.
    #[inline]
    fn on_store_op(&mut self, _: Node<'_>, _: Ticket, _: &StoreOp) -> Verdict {
        Ok(())
    }

    /// The operation appends to a replica, whose model now has the batches.
    #[inline]
    fn on_append(&mut self, _: Node<'_>, _: &Partition, _: &[Batch]) -> Verdict {
        Ok(())
    }

    /// A node has applied metadata.
    #[inline]
    fn on_applied(&mut self, _: Node<'_>) -> Verdict {
        Ok(())
    }

    /// It was the first to apply it. The newest metadata was `before`.
    #[inline]
    fn on_metadata(&mut self, _: &Facts, _before: &Image) -> Verdict {
        Ok(())
    }

    /// That has changed a partition's state or its `min.insync.replicas`.
    #[inline]
    fn on_partition(&mut self, _: &Facts, _: &PartitionChange<'_>) -> Verdict {
        Ok(())
    }

    /// A replica has changed. Its model still has the batches that it has deleted.
    #[inline]
    fn before_replica(&mut self, _: Node<'_>, _: &ReplicaChange<'_>) -> Verdict {
        Ok(())
    }

    /// Its model now matches its log.
    #[inline]
    fn on_replica(&mut self, _: Node<'_>, _: &ReplicaChange<'_>) -> Verdict {
        Ok(())
    }

    /// Its high watermark commits a batch. This hook and the next leave out the partitions that may
    /// lose committed records.
    #[inline]
    fn on_commit(&mut self, _: Node<'_>, _: &Partition, _: &Batch) -> Verdict {
        Ok(())
    }

    /// The facts now have its commits and its leadership.
    #[inline]
    fn after_replica(&mut self, _: Node<'_>, _: &ReplicaChange<'_>) -> Verdict {
        Ok(())
    }

    /// All effects, changes and commits of a node's event have been passed on.
    #[inline]
    fn after_event(&mut self, _: Node<'_>) -> Verdict {
        Ok(())
    }

    /// Called ten times per second in a run with a plan, for the rules that need one.
    #[inline]
    fn on_tick(&mut self, _: Planned<'_>) -> Verdict {
        Ok(())
    }
}

/// The node at which an event happens.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) id: u32,
    pub(super) view: View<'a>,
    pub(super) facts: &'a Facts,
}

impl<'a> Node<'a> {
    pub(super) fn state(self) -> &'a NodeState {
        &self.facts.nodes[&self.id]
    }

    pub(super) fn replica(self, id: PartitionId) -> Option<&'a Replica> {
        self.facts.replica(self.id, id)
    }

    /// Whether a partition may lose committed records, according to this node's metadata.
    pub(super) fn may_lose(self, id: PartitionId) -> bool {
        self.facts.may_lose_by(self.view.image(), id)
    }
}

/// A completed operation of a node's store.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) node: u32,
    pub(super) ticket: Ticket,
    pub(super) is_ok: bool,
    pub(super) disks: &'a [Disk],
}

/// A partition in two consecutive states of the newest metadata.
pub(super) struct PartitionChange<'a> {
    pub(super) topic: &'a str,
    pub(super) id: PartitionId,
    pub(super) before: &'a Image,
    /// `None` if it is new.
    pub(super) former: Option<&'a PartitionState>,
    pub(super) state: &'a PartitionState,
    pub(super) is_min_isr_changed: bool,
}

/// A replica whose offsets or leadership an event has changed.
pub(super) struct ReplicaChange<'a> {
    pub(super) partition: &'a Partition,
    pub(super) log: &'a Log,
    /// `None` if the log has just been opened or created.
    pub(super) before: Option<Fingerprint>,
    /// The end and the durable end of its model before the event.
    pub(super) end_before: Offset,
    pub(super) durable_before: Offset,
    /// Its high watermark has advanced.
    pub(super) has_advanced: bool,
    /// That is above the high watermark of all other replicas.
    pub(super) has_committed: bool,
    pub(super) is_new_leadership: bool,
    pub(super) may_lose: bool,
}

impl<'a> ReplicaChange<'a> {
    /// `None` for a follower, and for the metadata log.
    pub(super) fn leader(&self) -> Option<(&'a Leader, &'a Isr)> {
        self.partition.leader().and_then(|leader| Some((leader, leader.isr()?)))
    }
}
