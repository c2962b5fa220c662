//! Tracks the logs that may lack a tombstone or transaction marker which other replicas have
//! already removed (docs/internals/adr/0007).
//!
//! Those are removed only after all replicas have fetched them. So a log is at risk from the moment
//! that it begins empty or loses its end outside the ISR, until it is in the ISR again. The risk is
//! durable before the log changes.

use super::roles::is_registered;
use super::{METADATA, ReplicaManager};
use crate::broker::context::Context;
use crate::broker::storage::Risk;
use klamm_log::partition::Partition;
use klamm_log::partition::follower::Follower;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{Offset, PartitionId};

/// Whether the ISRs in the metadata refer to this process, and not to an earlier one that may have
/// had more records.
pub(crate) fn is_metadata_current(cx: &Context, image: &Image) -> bool {
    cx.status().has_caught_up() && is_registered(cx, image)
}

/// A member of the ISR has all committed records, and truncates none of them.
pub(super) fn is_in_sync(cx: &Context, image: &Image, id: PartitionId) -> bool {
    image.partition(id).is_some_and(|state| state.isr.contains(&cx.me()))
        && is_metadata_current(cx, image)
}

impl ReplicaManager {
    /// The logs may have been longer: the previous process has crashed, or the disk is an old copy.
    pub(crate) fn note_lost_tails(&mut self) {
        self.storage.put_recovered_logs_at_risk();
        for partition in self.table.values().filter(|partition| partition.id != METADATA) {
            self.storage.set_risk(&partition.folder(), Risk::Unknown);
        }
    }

    /// Returns whether a follower may append to its empty log now. If not, it has to ask again
    /// later.
    #[must_use]
    pub(crate) fn prepare_copy(&mut self, cx: &Context, image: &Image, id: PartitionId) -> bool {
        let Some(follower) = self.table.get(&id).and_then(Partition::follower) else {
            return false;
        };
        let is_ready = is_in_sync(cx, image, id)
            || self.storage.set_risk(follower.log.name(), Risk::Copied(follower.epoch));
        self.storage.set_copy_waiting(follower.log.name(), !is_ready);
        self.clear_risk_if_in_sync(cx, image, id);
        is_ready
    }

    /// Returns whether a follower may truncate its log now. If not, it has to ask again later.
    #[must_use]
    pub(crate) fn prepare_truncation(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> bool {
        let Some(log) = self.table.get(&id).and_then(Partition::open_log) else { return false };
        let risk = match self.storage.risk(log.name()) {
            None => Risk::Truncated(log.end()),
            Some(Risk::Truncated(end)) => Risk::Truncated(end.max(log.end())),
            Some(risk @ (Risk::Copied(_) | Risk::Unknown)) => risk,
        };
        is_in_sync(cx, image, id) || self.storage.set_risk(log.name(), risk)
    }

    /// Whether the leader may have removed tombstones or markers at `offset` without waiting for
    /// this follower.
    pub(crate) fn may_miss_tombstones(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        offset: Offset,
    ) -> bool {
        let Some(follower) = self.follower(id).filter(|_| !is_in_sync(cx, image, id)) else {
            return false;
        };
        match self.storage.risk(follower.log.name()) {
            Some(Risk::Unknown) => true,
            Some(Risk::Copied(epoch)) => epoch != follower.epoch,
            Some(Risk::Truncated(end)) if offset < end => true,
            // The log may be left over from an earlier assignment, whose end this broker has not
            // seen.
            Some(Risk::Truncated(_)) | None => {
                image.partition(id).is_some_and(|state| state.adding.contains(&cx.me()))
            }
        }
    }

    /// Whether the leader's log may have been repaired since this follower fetched its own. A
    /// repair needs a new leader epoch.
    pub(crate) fn may_predate_repair(&self, cx: &Context, image: &Image, id: PartitionId) -> bool {
        self.follower(id).filter(|_| !is_in_sync(cx, image, id)).is_some_and(
            |Follower { log, epoch, .. }| {
                log.epochs().latest() < Some(*epoch)
                    && self.storage.risk(log.name()) != Some(Risk::Copied(*epoch))
            },
        )
    }

    pub(super) fn clear_risk_if_in_sync(&mut self, cx: &Context, image: &Image, id: PartitionId) {
        if let Some(partition) = self
            .table
            .get(&id)
            .filter(|it| self.storage.has_risks() && self.is_risk_over(cx, image, it))
        {
            self.storage.clear_risk(&partition.folder());
        }
    }

    /// Removes the entries of deleted replicas, and of those that were in the ISR at startup.
    pub(super) fn prune_risks(&mut self, cx: &Context, image: &Image) {
        if self.storage.has_risks() {
            self.storage.retain_risks(
                &self
                    .table
                    .values()
                    .filter(|it| !self.is_risk_over(cx, image, it))
                    .map(Partition::folder)
                    .collect(),
            );
        }
    }

    /// An empty follower can join the ISR and be removed again as lagging before it repeats its
    /// fetch. If that cleared the entry for which it is waiting, its copy might never begin.
    fn is_risk_over(&self, cx: &Context, image: &Image, partition: &Partition) -> bool {
        let is_waiting = partition
            .follower()
            .is_some_and(|it| self.storage.is_copy_waiting(it.log.name(), it.epoch));
        is_in_sync(cx, image, partition.id) && !is_waiting
    }
}
