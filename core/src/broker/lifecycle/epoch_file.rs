//! The broker epoch on disk. A restarted broker presents it to claim that it has lost no
//! acknowledged record, and so stays in the ELR (KIP-966).

use super::Lifecycle;
use crate::broker::config::{RecoveredNode, SmallFiles};
use crate::broker::context::{Context, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use crate::broker::storage::lists_lost_tails;
use klamm_log::files::EPOCH_FILE;
use klamm_log::files::encode_epoch;
use klamm_log::files::ran_with_fsync;
use klamm_log::log::repair::NO_EPOCH;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::image::Registration;
use klamm_protocol::id::Ticket;
use klamm_protocol::{guard, probe};

#[derive(Clone, Debug)]
pub(super) struct EpochFile {
    /// The epoch to present when registering.
    previous: Option<i64>,
    /// A directory has no mark of a clean shutdown, or a log has not been in sync since the last
    /// crash.
    has_crashed: bool,
    /// The file was there at startup, and may name an epoch.
    was_found: bool,
    /// The last write, while it is in flight.
    write: Option<Ticket>,
    /// The first write after a registration has not completed.
    is_new: bool,
    is_saved: bool,
}

impl EpochFile {
    pub(super) fn new(cx: &Context, recovered: &RecoveredNode, files: &SmallFiles) -> Self {
        Self {
            previous: previous_epoch(cx, recovered, files),
            has_crashed: !was_stopped_cleanly(cx, recovered) || lists_lost_tails(files),
            was_found: files
                .get(EPOCH_FILE)
                .is_some_and(|bytes| !bytes.starts_with(NO_EPOCH.as_bytes())),
            write: None,
            is_new: false,
            is_saved: false,
        }
    }

    pub(super) fn previous(&self) -> Option<i64> {
        self.previous
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    /// Whether an earlier process has served under a later epoch than that of the file, so that the
    /// disk is an old copy.
    pub(super) fn is_older_than(&self, own: &Registration) -> bool {
        own.last_unfenced_epoch
            .zip(self.previous)
            .is_some_and(|(served, previous)| previous < served && served < own.epoch)
    }

    /// The broker does not ask to be unfenced before the epoch is on disk. The next process could
    /// not prove to have kept what it is then assigned.
    pub(super) fn blocks_heartbeats(&self) -> bool {
        self.is_new
    }

    pub(super) fn save_new(&mut self, cx: &mut Context, epoch: i64) {
        (self.is_new, self.is_saved) = (true, false);
        self.save(cx, epoch);
    }

    fn save(&mut self, cx: &mut Context, epoch: i64) {
        let bytes = encode_epoch(epoch, cx.config().durability);
        self.write = Some(cx.store(StoreOp::Save {
            dir: cx.quorum_config().dir,
            name: EPOCH_FILE.to_owned(),
            bytes,
        }));
    }

    /// This process has lost nothing, so it presents its own epoch when it registers again.
    pub(super) fn on_registration_lost(&mut self, cx: &Context) {
        self.previous = cx.status().broker_epoch().or(self.previous);
    }

    /// Removes the file if data may have been lost since it was written. Otherwise a clean shutdown
    /// before the next registration would make it valid again. A removal works even on a full disk.
    pub(super) fn withdraw_if_unclean(&self, cx: &mut Context) {
        if self.previous.is_none() && guard!(LossForgotten, self.was_found) {
            cx.store(StoreOp::Remove { dir: cx.quorum_config().dir, name: EPOCH_FILE.to_owned() });
        }
    }
}

impl Lifecycle {
    /// The broker epoch of the previous process, if that has lost no acknowledged record.
    pub(crate) fn previous_epoch(&self) -> Option<i64> {
        self.epoch_file.previous
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.epoch_file.write == Some(ticket)
    }

    /// Heartbeats start even if the disk is full. A restart would then count as unclean, but
    /// without this broker no client could free space.
    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        outcome: &StoreOutcome,
    ) {
        (self.epoch_file.write, self.epoch_file.is_saved) = (None, outcome.is_ok());
        if *outcome == Err(StoreFault::Full) {
            replicas.on_disk_full(cx, cx.quorum_config().dir);
        }
        if std::mem::take(&mut self.epoch_file.is_new) {
            self.heartbeat_now(cx);
        }
    }

    pub(crate) fn on_disk_space_recovered(&mut self, cx: &mut Context) {
        if let Some(epoch) = cx.status().broker_epoch()
            && !self.epoch_file.is_saved
            && !self.epoch_file.is_new
        {
            probe!("a broker saves its epoch when its disk has room again");
            self.epoch_file.save(cx, epoch);
        }
    }
}

/// The epoch in the file, if the previous process lost nothing.
///
/// Under fsync no crash loses acknowledged records, a missing directory has them when it returns,
/// and a corrupt log is reported by itself. In page-cache mode all directories must have been shut
/// down cleanly, with all logs intact.
fn previous_epoch(cx: &Context, recovered: &RecoveredNode, files: &SmallFiles) -> Option<i64> {
    let epoch =
        String::from_utf8_lossy(files.get(EPOCH_FILE)?).trim().split_once(' ')?.0.parse().ok()?;
    let was_synced = ran_with_fsync(files);
    let mut faults =
        recovered.dirs.iter().flat_map(|dir| &dir.logs).filter_map(|log| log.state.as_ref().err());
    let is_intact = faults.all(|fault| was_synced && matches!(fault, StoreFault::Damaged { .. }));
    ((was_synced || was_stopped_cleanly(cx, recovered)) && is_intact).then_some(epoch)
}

fn was_stopped_cleanly(cx: &Context, recovered: &RecoveredNode) -> bool {
    cx.config()
        .data_dirs()
        .all(|(id, _)| recovered.dirs.iter().any(|dir| dir.dir == id && dir.clean.is_some()))
}
