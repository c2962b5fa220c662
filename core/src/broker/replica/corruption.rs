//! Finds corruption in a log that is in use. `write_off.rs` has what follows.

use super::events::{MetadataLogEvent, ReplicaEvent};
use super::{METADATA, ReplicaManager};
use crate::broker::context::{Context, StoreOutcome};
use klamm_log::log::Log;
use klamm_log::partition::Corruption;
use klamm_log::store::{StoreFault, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::probe;
use klamm_protocol::wire::batch::Batch;

/// Finds the first batch whose base offset or leader epoch cannot be right. The checksum covers
/// neither, since leaders overwrite them.
pub(super) fn find_corrupt_header(
    log: &Log,
    from: Offset,
    batches: &[Batch],
) -> Option<StoreFault> {
    let mut next = from;
    for (at, header) in batches.iter().map(Batch::header).enumerate() {
        // A read can start within a batch. Only compaction leaves gaps.
        let is_too_low = header.base_offset < next && (at > 0 || header.next_offset() <= from);
        if is_too_low || (header.base_offset > next && !log.has_gaps()) {
            return Some(StoreFault::Damaged {
                at: next,
                why: format!("the batch there has base offset {}", header.base_offset),
            });
        }
        if !log.epochs().matches_batch(header) {
            return Some(StoreFault::Damaged {
                at: next,
                why: format!("the batch there has the wrong leader epoch, {}", header.leader_epoch),
            });
        }
        next = header.next_offset();
    }
    None
}

impl ReplicaManager {
    /// See the function of that name. Only an online log is checked.
    pub(crate) fn find_corrupt_header(
        &self,
        id: PartitionId,
        from: Offset,
        batches: &[Batch],
    ) -> Option<StoreFault> {
        find_corrupt_header(self.log(id)?, from, batches)
    }

    /// Turns batches that were loaded for replay into a fault if their offsets or epochs are
    /// corrupt.
    pub(crate) fn verify_loaded(&self, id: PartitionId, loaded: Stored) -> StoreOutcome {
        let Stored::Loaded(batches) = &loaded else { return Ok(loaded) };
        batches
            .first()
            .and_then(|first| self.find_corrupt_header(id, first.header().base_offset, batches))
            .map_or(Ok(loaded), Err)
    }

    /// Must be called for every failed read of an online log. Acts on corruption only.
    pub(crate) fn on_read_fault(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        fault: &StoreFault,
    ) {
        let StoreFault::Damaged { at, why } = fault else { return };
        if id == METADATA {
            return self.events.push_back(ReplicaEvent::MetadataLog(
                MetadataLogEvent::CorruptBatch { at: *at, why: why.clone() },
            ));
        }
        let is_last =
            image.partition(id).is_none_or(|state| !state.can_spare(cx.me(), image.brokers()));
        let is_needed = self.is_needed_for_min_isr(cx, image, id);
        let Some(partition) =
            self.table.get_mut(id).filter(|partition| partition.open_log().is_some())
        else {
            return;
        };
        if self.states.add_corruption(partition, Corruption { at: *at, is_last }) {
            let consequence = if is_last {
                probe!("the last copy of a log is found corrupt");
                "No other live replica has all of it, so it stays in use. If there is no other \
                 copy, stop the node and run `klamm repair`"
            } else if is_needed {
                probe!("a log that min.insync.replicas needs is found corrupt");
                "It stays in use, as a follower, until another replica is in sync, and is then \
                 re-replicated"
            } else {
                probe!("a log is found corrupt while it is in use");
                "It will be re-replicated from another broker"
            };
            cx.error(format!(
                "{} is corrupt at offset {at}: {why}. {consequence}",
                partition.folder()
            ));
        }
        self.check_assignment(cx, image, id);
    }

    /// The replicas in whose logs a corrupt batch was found.
    pub(crate) fn corrupt_replicas(&self) -> Vec<PartitionId> {
        self.states.corrupt().collect()
    }
}
