//! Keeps the state of a corrupt log from its write-off until it is emptied, so that it can go back
//! in use if the other replicas fail first.
//!
//! Recovering it from its files would fail at the corrupt batch. It is synced at once, because a
//! start takes a corrupt batch that was never synced for a torn write, and truncates the intact
//! ones after it.

use super::{Operation, ReplicaManager};
use crate::broker::context::{Context, StoreOutcome};
use klamm_log::log::Log;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::{guard, probe};

#[derive(Clone, Debug, Default)]
pub(super) struct WrittenOff(SortedMap<PartitionId, KeptLog>);

#[derive(Clone, Debug)]
struct KeptLog {
    log: Log,
    /// `Partition::incarnation` after the write-off.
    incarnation: u32,
    is_synced: bool,
}

impl WrittenOff {
    pub(super) fn remove(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }
}

impl ReplicaManager {
    /// Takes the log of a replica that has just gone offline. A running compaction would change its
    /// segments unnoticed.
    pub(super) fn keep_written_off_log(&mut self, cx: &mut Context, id: PartitionId, log: Log) {
        let (dir, incarnation) = (self.table[&id].dir, self.table[&id].incarnation);
        self.operations.submit_write(
            cx,
            dir,
            StoreOp::Sync { log: log.id() },
            Operation::SyncWrittenOff { id, incarnation },
        );
        if guard!(WrittenOffForGood, !self.is_compacting(id)) {
            self.written_off.0.insert(id, KeptLog { log, incarnation, is_synced: false });
        }
    }

    /// The sync follows all appends, whose own outcomes were ignored.
    pub(super) fn on_written_off_synced(
        &mut self,
        cx: &mut Context,
        image: &Image,
        (id, incarnation): (PartitionId, u32),
        outcome: &StoreOutcome,
    ) {
        let Some(kept) =
            self.written_off.0.get_mut(&id).filter(|kept| kept.incarnation == incarnation)
        else {
            return;
        };
        let end = kept.log.end();
        if *outcome != Ok(Stored::Synced { end }) {
            return self.written_off.remove(id);
        }
        kept.log.on_written(end);
        kept.log.on_synced(end);
        kept.is_synced = true;
        self.update_role(cx, image, id);
    }

    /// Does nothing for a log that was offline before its write-off. That needs a restart or a
    /// repair.
    pub(super) fn resume_written_off_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        if !self.written_off.0.get(&id).is_some_and(|kept| kept.is_synced) {
            return;
        }
        let Some(KeptLog { mut log, .. }) = self.written_off.0.remove(&id) else { return };
        probe!("a log that was written off goes back in use");
        cx.warn(format!(
            "{}: using the corrupt log again: the partition has no leader",
            log.name()
        ));
        // The outcomes of its saves were ignored too.
        log.forget_snapshots();
        log.on_epochs_saved(false);
        self.go_online(id, log);
        self.restart_move(cx, image, id);
        self.update_role(cx, image, id);
    }
}
