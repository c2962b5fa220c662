//! Defers the leader epoch checkpoint of a log while its log directory is writing those of others.
//!
//! After a failover, the first append to each partition changes that file, and a write of it takes
//! two syncs. A thousand at once would delay all commits. They can wait, because recovery rebuilds
//! the epochs after the last producer snapshot, and a log saves them before its next snapshot.

use super::{METADATA, ReplicaManager};
use crate::broker::context::{Context, Phase};
use klamm_log::log::{FileKind, Log, SmallFile};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, PartitionId};
use klamm_protocol::probe;

const IN_FLIGHT_MAX: usize = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct EpochSaves(SortedMap<DirId, Queue>);

#[derive(Clone, Debug, Default)]
struct Queue {
    in_flight: usize,
    deferred: SortedSet<PartitionId>,
}

impl EpochSaves {
    /// Takes the files that a log is about to save. If the last is its leader epoch checkpoint and
    /// the directory is busy, defers that one.
    pub(super) fn admit(
        &mut self,
        cx: &Context,
        (id, dir): (PartitionId, DirId),
        log: &mut Log,
        saves: &mut Vec<SmallFile>,
    ) {
        let is_epochs = |file: &SmallFile| file.kind == FileKind::Epochs;
        if !saves.iter().any(is_epochs) {
            return;
        }
        let queue = self.0.entry(dir).or_default();
        let may_defer =
            queue.in_flight >= IN_FLIGHT_MAX && id != METADATA && cx.phase() != Phase::Stopping;
        if may_defer && saves.pop_if(|file| is_epochs(file)).is_some() {
            probe!("a leader epoch checkpoint waits for those of other logs");
            log.defer_epochs();
            queue.deferred.insert(id);
        }
        queue.in_flight += saves.iter().filter(|file| is_epochs(file)).count();
    }

    /// The next log whose turn it is.
    fn next(&mut self, dir: DirId) -> Option<PartitionId> {
        self.0.get_mut(&dir).filter(|queue| queue.in_flight < IN_FLIGHT_MAX)?.deferred.pop_first()
    }
}

impl ReplicaManager {
    /// A save in `dir` has ended, even if its log has been closed since. A shutdown saves all
    /// deferred checkpoints together.
    pub(super) fn on_epoch_save_ended(&mut self, cx: &mut Context, dir: DirId) {
        self.epoch_saves.0.get_mut(&dir).expect("the save was admitted").in_flight -= 1;
        while cx.phase() != Phase::Stopping
            && let Some(id) = self.epoch_saves.next(dir)
        {
            self.update_log(cx, id, Log::save_deferred_epochs);
        }
    }
}
