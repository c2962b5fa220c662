//! Decides when an entry can leave the stale log file.
//!
//! The entry of a deleted log is retained as long as the controller assigns the replica to that
//! log's directory. If the directory that the replica moved to were lost meanwhile, nothing else
//! would tell a restarted broker that a new log lacks the replica's records, and the controller
//! would count on them. See docs/internals/adr/0006.

use super::ReplicaManager;
use super::assignments::assigned_dir;
use crate::broker::context::Context;
use crate::broker::storage::{AfterSave, LogManager, StaleLog};
use klamm_log::partition::{Loss, Partition, Role};
use klamm_metadata::controller::{Image, directory};
use klamm_protocol::id::{DirId, PartitionId, PartitionIndex, Uuid};
use klamm_protocol::{guard, probe, required};

impl ReplicaManager {
    pub(super) fn on_stale_logs_saved(&mut self, cx: &mut Context, image: &Image, step: AfterSave) {
        match step {
            AfterSave::CreateFutureLog { partition, number } => {
                self.moves.create_future_log(cx, partition, number)
            }
            AfterSave::SwitchToFutureLog { partition, number } => {
                self.switch_to_future_log(cx, image, partition, number)
            }
            AfterSave::RollBackSwitch { partition, number } => {
                self.on_switch_rolled_back(cx, image, partition, number)
            }
            AfterSave::ForgetLostDir => self.storage.forget_lost_dir(cx),
            AfterSave::ReleaseFolder(folder) => {
                if self.storage.release_folder(&folder) {
                    self.create_blocked_replica(cx, image, &folder);
                }
            }
        }
    }

    /// A stale log was deleted or never created. Its entry stays while another stale log may have
    /// the same name. The caller has held the folder name.
    pub(super) fn retire_stale_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        log: &StaleLog,
        is_deleted: bool,
    ) {
        let is_gone = is_deleted && !self.storage.offline_dir_ids(cx).contains(&log.dir);
        // For a blocked replica, the assignment names the directory of the log that is about to be
        // created.
        let is_still_assigned = !cx.status().has_caught_up()
            || (is_in_assigned_dir(cx, image, log) && !self.provisioning.is_blocked(&log.folder));
        if self.moves.is_future_log(log) {
            probe!("a move restarts in the place of a deleted future log");
        } else if self.storage.stale().is_deleting(log) {
            probe!("a move is cancelled while the previous future log is being deleted");
        } else if is_gone
            && guard!(MoveUntold, is_still_assigned || self.is_only_record_of_replica(cx, log))
        {
            self.storage.stale_mut().retain(log.clone());
        } else if required!(VoidForgotten, is_gone) {
            self.storage.stale_mut().remove(log);
        } else {
            probe!("a stale log stays in a directory that has gone offline");
        }
        self.storage.save_stale_logs(cx, Some(AfterSave::ReleaseFolder(log.folder.clone())));
    }

    /// Removes the entries that the current metadata makes unnecessary.
    pub(super) fn prune_stale_logs(&mut self, cx: &mut Context, image: &Image) {
        if !cx.status().has_caught_up() {
            return;
        }
        // Topic ids are never reused, so the logs of a deleted topic in an offline directory cannot
        // be mistaken for current ones.
        let is_obsolete = |log: &&StaleLog| {
            self.storage.online_dir(cx, log.dir).is_none() && image.topic_by_id(log.topic).is_none()
        };
        let obsolete: Vec<StaleLog> =
            self.storage.stale().iter().filter(is_obsolete).cloned().collect();
        if !obsolete.is_empty() {
            probe!("stale logs in an offline directory are forgotten with their topic");
            obsolete.iter().for_each(|log| self.storage.stale_mut().remove(log));
            self.storage.save_stale_logs(cx, None);
        }
        let can_go = |log: &&StaleLog| {
            !is_in_assigned_dir(cx, image, log) && !self.is_only_record_of_replica(cx, log)
        };
        for log in self.storage.stale().retained().filter(can_go).cloned().collect::<Vec<_>>() {
            self.storage.stale_mut().release(&log);
            self.storage.hold_folder(&log.folder);
            self.storage.save_stale_logs(cx, Some(AfterSave::ReleaseFolder(log.folder)));
        }
    }

    /// The entry that shows that a replica has moved out of the directory to which the controller
    /// still assigns it.
    pub(super) fn stale_log_in_assigned_dir(
        &self,
        cx: &Context,
        image: &Image,
        folder: &str,
        topic: Uuid,
    ) -> Option<(DirId, StaleLog)> {
        self.storage
            .stale_logs_of(cx, folder, topic)
            .find(|(_, log)| is_in_assigned_dir(cx, image, log))
    }

    /// The offline or missing directory into which a replica moved from its assigned one.
    pub(super) fn unavailable_move_target(
        &self,
        cx: &Context,
        image: &Image,
        partition: &Partition,
    ) -> Option<Uuid> {
        let (_, log) =
            self.stale_log_in_assigned_dir(cx, image, &partition.folder(), partition.id.topic)?;
        let target = self.storage.stale().moved_to(&log)?;
        (cx.status().has_caught_up()
            && !directory::is_reserved(target)
            && self.storage.online_dir(cx, target).is_none())
        .then_some(target)
    }

    /// Whether a replica moved to its current directory from `from`, which this broker no longer
    /// has.
    pub(super) fn has_moved_from_removed_dir(
        &self,
        cx: &Context,
        partition: &Partition,
        from: Uuid,
    ) -> bool {
        cx.config().dirs.iter().all(|dir| dir.id != from)
            && self.storage.stale().moved_to(&StaleLog {
                folder: partition.folder(),
                topic: partition.id.topic,
                dir: from,
            }) == Some(cx.dir(partition.dir).id)
    }

    /// Whether `dir` has a stale log whose current log this process has found in another directory.
    pub(super) fn has_moved_out_of(&self, dir: Uuid) -> bool {
        self.storage.stale().iter().filter(|log| log.dir == dir).any(
            |StaleLog { folder, topic, .. }| {
                self.storage.has_unclaimed(folder, *topic)
                    || self
                        .table
                        .of_topic(*topic)
                        .filter_map(Partition::open_log)
                        .any(|log| log.name() == folder)
            },
        )
    }

    fn is_only_record_of_replica(&self, cx: &Context, log: &StaleLog) -> bool {
        self.table.of_topic(log.topic).any(|partition| {
            partition.folder() == log.folder && has_no_log(cx, &self.storage, partition)
        })
    }
}

/// Whether a replica has no log at all: it moved out of `partition.dir`, and the new log was
/// lost.
pub(super) fn has_no_log(cx: &Context, storage: &LogManager, partition: &Partition) -> bool {
    matches!(partition.role, Role::Offline { loss: Loss::Log | Loss::Replaceable, .. })
        && storage.stale().contains(&stale_entry(cx, partition, partition.dir))
}

/// The entry that would mark the replica's log in `dir` as stale.
pub(super) fn stale_entry(cx: &Context, partition: &Partition, dir: DirId) -> StaleLog {
    StaleLog::new(cx, &partition.folder(), partition.id.topic, dir)
}

fn is_in_assigned_dir(cx: &Context, image: &Image, log: &StaleLog) -> bool {
    let index = log.folder.rsplit_once('-').and_then(|(_, index)| index.parse().ok());
    index.and_then(|index| {
        assigned_dir(cx, image, PartitionId { topic: log.topic, index: PartitionIndex(index) })
    }) == Some(log.dir)
}
