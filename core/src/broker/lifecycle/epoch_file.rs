//! The broker epoch on disk. A restarted broker presents it to claim that it has lost no
//! acknowledged record, and so stays in the ELR (KIP-966).

use super::Lifecycle;
use crate::broker::config::{RecoveredNode, SmallFiles};
use crate::broker::context::{Context, StateFile, StoreOutcome, Version};
use crate::broker::replica::ReplicaManager;
use crate::broker::storage::lists_lost_tails;
use klamm_log::files::EPOCH_FILE;
use klamm_log::files::encode_epoch;
use klamm_log::files::ran_with_fsync;
use klamm_log::log::repair::NO_EPOCH;
use klamm_log::store::StoreFault;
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
    /// The epoch that the file is to have.
    current: Option<i64>,
    /// The first write after a registration, until it has ended.
    first_write: Option<Version>,
    file: StateFile,
}

impl EpochFile {
    pub(super) fn new(cx: &Context, recovered: &RecoveredNode, files: &SmallFiles) -> Self {
        Self {
            previous: previous_epoch(cx, recovered, files),
            has_crashed: !was_stopped_cleanly(cx, recovered) || lists_lost_tails(files),
            was_found: files
                .get(EPOCH_FILE)
                .is_some_and(|bytes| !bytes.starts_with(NO_EPOCH.as_bytes())),
            current: None,
            first_write: None,
            file: StateFile::default(),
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
        self.first_write.is_some()
    }

    pub(super) fn save_new(&mut self, cx: &mut Context, epoch: i64) {
        self.current = Some(epoch);
        self.first_write = Some(self.file.mark_changed());
        self.write(cx);
    }

    fn write(&mut self, cx: &mut Context) {
        self.file
            .write(cx, EPOCH_FILE, |cx| Some(encode_epoch(self.current?, cx.config().durability)));
    }

    /// This process has lost nothing, so it presents its own epoch when it registers again.
    pub(super) fn on_registration_lost(&mut self, cx: &Context) {
        self.previous = cx.status().broker_epoch().or(self.previous);
    }

    /// Removes the file if data may have been lost since it was written. Otherwise a clean shutdown
    /// before the next registration would make it valid again. A removal works even on a full disk.
    pub(super) fn withdraw_if_unclean(&mut self, cx: &mut Context) {
        if self.previous.is_none() && guard!(LossForgotten, self.was_found) {
            self.current = None;
            self.file.mark_changed();
            self.write(cx);
        }
    }
}

impl Lifecycle {
    /// The broker epoch of the previous process, if that has lost no acknowledged record.
    pub(crate) fn previous_epoch(&self) -> Option<i64> {
        self.epoch_file.previous
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.epoch_file.file.awaits(ticket)
    }

    /// Heartbeats start even if the disk is full. A restart would then count as unclean, but
    /// without this broker no client could free space.
    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        outcome: &StoreOutcome,
    ) {
        let written = self.epoch_file.file.on_stored(outcome);
        self.epoch_file.write(cx);
        if *outcome == Err(StoreFault::Full) {
            replicas.on_disk_full(cx, cx.quorum_config().dir);
        }
        if self.epoch_file.first_write.take_if(|first| *first <= written).is_some() {
            self.heartbeat_now(cx);
        }
    }

    pub(crate) fn on_disk_space_recovered(&mut self, cx: &mut Context) {
        if cx.status().broker_epoch().is_some() && self.epoch_file.file.retry() {
            probe!("a broker saves its epoch when its disk has room again");
            self.epoch_file.write(cx);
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
