//! Rebuilds leader epochs and producer state from the checkpoint, the snapshots and the batch
//! headers after them.

use crate::segment::window::{Unreadable, Window};
use klamm_log::log::epochs::Epochs;
use klamm_log::log::producers::Producers;
use klamm_protocol::guard;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::BatchHeader;
use std::collections::BTreeMap;

/// A replay that goes forward through a log.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// The producers up to where the replay is.
    pub(crate) producers: Producers,
    /// The epochs up to where the replay is, and what the checkpoint says of later ones.
    pub(crate) epochs: Epochs,
    /// All that the checkpoint says: it may be older than the log, or of what was cut since.
    pub(crate) noted: Epochs,
    /// Behind the last batch, or where the replay begins.
    pub(crate) next: Offset,
    /// Valid snapshots ahead: each takes over where it was made, since it also knows producers of
    /// segments that were discarded.
    pub(crate) snapshots: BTreeMap<Offset, Producers>,
    /// The last one that took over.
    pub(crate) taken: Option<Offset>,
    /// The epoch of the last batch.
    pub(crate) last: Option<LeaderEpoch>,
    /// The first batch whose epoch contradicts the previous batch, the durable bound or the
    /// checkpoint.
    pub(crate) falls_back: Option<Offset>,
    /// The synced end of the log and the epoch of the batch that ends there, which no later batch
    /// may exist to check.
    pub(crate) synced: Option<(Offset, LeaderEpoch)>,
}

impl Replay {
    /// Takes in the next batch, which is at `position`. Only a transaction marker is read beyond
    /// its header.
    pub(crate) async fn visit(
        &mut self,
        window: &mut Window,
        position: u64,
        header: &BatchHeader,
    ) -> Result<(), Unreadable> {
        let marker = if header.is_control() && header.is_transactional() {
            Some(window.batch(position).await?)
        } else {
            None
        };
        self.visit_header(header);
        marker.iter().for_each(|marker| self.producers.replay_batch(marker));
        Ok(())
    }

    fn visit_header(&mut self, header: &BatchHeader) {
        self.reach(header.base_offset);
        let is_too_new = self
            .synced
            .is_some_and(|(end, epoch)| header.next_offset() == end && header.leader_epoch > epoch);
        if self.last.replace(header.leader_epoch) > Some(header.leader_epoch)
            || is_too_new
            || self.contradicts_checkpoint(header)
        {
            self.falls_back.get_or_insert(header.base_offset);
        }
        if self.epochs.latest() < Some(header.leader_epoch) {
            self.begin_epoch(header);
        }
        self.next = header.next_offset();
        guard!(SnapshotLostNoReplay, self.producers.replay(header));
    }

    /// An epoch has one past, so a checkpoint that has the epoch of the last synced batch is true
    /// of all synced batches.
    fn contradicts_checkpoint(&self, header: &BatchHeader) -> bool {
        let Some((end, epoch)) = self
            .synced
            .filter(|(end, _)| header.base_offset < *end && !self.noted.matches_batch(header))
        else {
            return false;
        };
        self.noted.at(end.plus(-1)) <= Some(epoch)
            && self.noted.entries().iter().any(|(noted, _)| *noted == epoch)
    }

    /// Records an epoch at its first remaining batch. After a gap, it and earlier epochs may have
    /// begun anywhere in the gap. A checkpoint that has the epoch has those too, since an epoch has
    /// one history. Otherwise it is taken to begin with the gap: a follower that gets too early an
    /// end offset fetches records again, but one that gets too late an end offset keeps uncommitted
    /// records.
    fn begin_epoch(&mut self, header: &BatchHeader) {
        let (gap, noted) = (self.next.min(header.base_offset), self.noted.entries());
        let Some(known) = noted.iter().position(|(epoch, _)| *epoch == header.leader_epoch) else {
            return self.epochs.assign(header.leader_epoch, gap);
        };
        for (epoch, start) in &noted[..=known] {
            self.epochs.assign(*epoch, (*start).clamp(gap, header.base_offset));
        }
    }

    /// Takes over the snapshots made at or before `offset`.
    pub(crate) fn reach(&mut self, offset: Offset) {
        while let Some(entry) = self.snapshots.first_entry()
            && *entry.key() <= offset
        {
            self.taken = Some(*entry.key());
            self.producers = entry.remove();
        }
    }
}
