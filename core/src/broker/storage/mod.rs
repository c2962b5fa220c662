//! `LogManager`: the log directories, their free space, their checkpoint files, and the folder
//! names in them.
//!
//! It knows logs by folder name and handle only. Partitions, roles and cluster metadata belong to
//! the layers above.

mod catch_up;
mod checkpoints;
mod dir_ids;
mod disk_space;
mod folders;
mod stale_logs;

pub(crate) use catch_up::{Risk, lists_lost_tails};
pub(crate) use checkpoints::{CheckpointFile, start_to_checkpoint};
pub(crate) use dir_ids::restore_dir_ids;
pub(crate) use stale_logs::{AfterSave, StaleLog, StaleLogs};

use super::config::{RecoveredNode, SmallFiles};
use super::context::{Context, Deadline, Operations, StateFile, StoreOutcome, Timers};
use bytes::Bytes;
use klamm_log::files::DIR_IDS_FILE;
use klamm_log::files::STALE_LOGS_FILE;
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, LogId, Ticket, Uuid};
use klamm_protocol::probe;

/// The result of a storage operation, for the owner of the `LogManager`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StorageEvent {
    /// `is_outdated`: offsets changed during the write, so the file has to be written again.
    CheckpointWritten { dir: DirId, file: CheckpointFile, is_saved: bool, is_outdated: bool },
    /// The stale log file is durable, and these steps can proceed.
    StaleLogsSaved(Vec<AfterSave>),
    /// The stale log file could not be written. These moves cannot start; all other steps wait for
    /// `retry_stale_logs`.
    StaleLogsNotSaved { moves: Vec<(PartitionId, u64)>, fault: StoreFault },
    /// `is_deleted` is false if the log's directory went offline first.
    StaleLogDeleted { log: StaleLog, is_deleted: bool },
    /// Nothing holds this folder name any more.
    FolderReleased(String),
    /// `has_recovered`: the directory was below its reserve, and is now above it.
    SpaceMeasured { dir: DirId, free: u64, has_recovered: bool },
}

#[derive(Clone, Debug)]
enum Operation {
    Checkpoint {
        dir: DirId,
        file: CheckpointFile,
    },
    Delete {
        folder: String,
    },
    DeleteStale(StaleLog),
    /// Requested when `appended` bytes had been appended to the directory.
    MeasureSpace {
        dir: DirId,
        appended: u64,
    },
}

#[derive(Clone, Debug, Default)]
struct Directory {
    /// Why it cannot be used.
    offline: Option<String>,
    /// It failed to open at startup, so its contents are unknown.
    is_missing: bool,
    space: disk_space::DiskSpace,
    checkpoints: checkpoints::Checkpoints,
}

#[derive(Clone, Debug)]
pub(crate) struct LogManager {
    dirs: Vec<Directory>,
    folders: folders::Folders,
    stale: StaleLogs,
    stale_file: StateFile,
    risks: catch_up::Risks,
    risks_file: StateFile,
    /// Checkpoint files to write at the end of the current input. Each covers a whole directory, so
    /// changes are batched.
    outdated_checkpoints: SortedSet<(DirId, CheckpointFile)>,
    /// The contents of `DIR_IDS_FILE` at startup.
    dir_ids_on_disk: Option<Bytes>,
    dir_ids_file: StateFile,
    /// A directory was replaced or removed, and the logs that were lost with it are not recorded
    /// yet.
    has_lost_dir: bool,
    next_log: u64,
    operations: Operations<Operation>,
    timers: Timers<disk_space::MeasureTimer>,
}

impl LogManager {
    /// Takes over what the store recovered, and starts deleting the logs that are stale.
    pub(crate) fn new(cx: &mut Context, recovered: RecoveredNode, files: &SmallFiles) -> Self {
        let mut dirs = vec![Directory::default(); cx.config().dirs.len()];
        for found in &recovered.dirs {
            if let Some(dir) = dirs.get_mut(usize::from(found.dir.0)) {
                dir.checkpoints = checkpoints::Checkpoints::recovered(found);
            }
        }
        let mut storage = Self {
            dirs,
            folders: folders::Folders::recovered(&recovered.dirs),
            stale: files
                .get(STALE_LOGS_FILE)
                .map(|bytes| StaleLogs::decode(&String::from_utf8_lossy(bytes)))
                .unwrap_or_default(),
            stale_file: StateFile::default(),
            risks: catch_up::Risks::default(),
            risks_file: StateFile::default(),
            outdated_checkpoints: SortedSet::new(),
            dir_ids_on_disk: files.get(DIR_IDS_FILE).cloned(),
            dir_ids_file: StateFile::default(),
            has_lost_dir: dir_ids::has_lost_dir(&cx.config().dirs, files),
            next_log: recovered
                .dirs
                .iter()
                .flat_map(|dir| &dir.logs)
                .map(|found| found.log.0 + 1)
                .max()
                .unwrap_or(0),
            operations: Operations::default(),
            timers: Timers::default(),
        };
        storage.classify_recovered_logs(cx, recovered.dirs);
        storage.restore_risks(files);
        for (dir, why) in recovered.offline {
            storage.mark_missing(cx, dir, why);
        }
        storage
    }

    fn mark_missing(&mut self, cx: &mut Context, dir: DirId, why: String) {
        assert!(
            dir != cx.quorum_config().dir,
            "a node cannot start without the directory of its metadata log"
        );
        probe!("a log directory is missing at the start");
        cx.error(format!(
            "log directory {} and all its partitions are offline: {why}. Repair it, then restart \
             the node",
            cx.dir(dir).path
        ));
        let directory = self.dir_mut(dir);
        (directory.offline, directory.is_missing) = (Some(why), true);
    }

    /// Marks a directory as failed. Returns `false` if it was offline already.
    pub(crate) fn mark_offline(&mut self, cx: &mut Context, dir: DirId, why: &str) -> bool {
        let Some(directory) =
            self.dirs.get_mut(usize::from(dir.0)).filter(|directory| directory.offline.is_none())
        else {
            return false;
        };
        probe!("a log directory goes offline");
        directory.offline = Some(why.to_owned());
        cx.error(format!("log directory {} is offline: {why}", cx.dir(dir).path));
        true
    }

    fn dir(&self, dir: DirId) -> &Directory {
        &self.dirs[usize::from(dir.0)]
    }

    fn dir_mut(&mut self, dir: DirId) -> &mut Directory {
        &mut self.dirs[usize::from(dir.0)]
    }

    pub(crate) fn dirs(&self) -> impl Iterator<Item = DirId> + use<> {
        (0..).map(DirId).take(self.dirs.len())
    }

    pub(crate) fn offline_reason(&self, dir: DirId) -> Option<&str> {
        self.dir(dir).offline.as_deref()
    }

    pub(crate) fn is_online(&self, dir: DirId) -> bool {
        self.dir(dir).offline.is_none()
    }

    /// Whether the directory failed to open at startup.
    pub(crate) fn is_missing(&self, dir: DirId) -> bool {
        self.dir(dir).is_missing
    }

    pub(crate) fn offline_dirs(&self) -> impl Iterator<Item = DirId> + '_ {
        self.dirs().filter(|dir| !self.is_online(*dir))
    }

    /// The directory ids of the offline directories. One that has never been opened has no id.
    pub(crate) fn offline_dir_ids(&self, cx: &Context) -> Vec<Uuid> {
        self.offline_dirs().map(|dir| cx.dir(dir).id).filter(|id| *id != Uuid::ZERO).collect()
    }

    /// The online directory with this directory id.
    pub(crate) fn online_dir(&self, cx: &Context, id: Uuid) -> Option<DirId> {
        self.dirs().find(|dir| cx.dir(*dir).id == id && self.is_online(*dir))
    }

    /// Allocates the handle of a new log.
    pub(crate) fn new_log(&mut self) -> LogId {
        self.next_log += 1;
        LogId(self.next_log - 1)
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        let files = [&self.stale_file, &self.risks_file, &self.dir_ids_file];
        self.operations.contains(ticket) || files.iter().any(|file| file.awaits(ticket))
    }

    /// Lets `write_state_files` repeat the failed writes that nothing waits for.
    pub(crate) fn retry_state_files(&mut self) {
        self.risks_file.retry();
        self.dir_ids_file.retry();
    }

    /// Called at the end of each input, so that one write covers all its changes.
    pub(crate) fn write_state_files(&mut self, cx: &mut Context) {
        self.write_risks(cx);
        self.write_dir_ids(cx);
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) -> Option<StorageEvent> {
        if self.stale_file.awaits(ticket) {
            return Some(self.on_stale_logs_written(cx, outcome));
        } else if self.risks_file.awaits(ticket) {
            self.risks_file.on_stored(&outcome);
        } else if self.dir_ids_file.awaits(ticket) {
            self.dir_ids_file.on_stored(&outcome);
        }
        match self.operations.take(ticket)? {
            Operation::Checkpoint { dir, file } => {
                Some(self.on_checkpoint_written(dir, file, outcome.is_ok()))
            }
            Operation::Delete { folder } => {
                self.release_folder(&folder).then_some(StorageEvent::FolderReleased(folder))
            }
            Operation::DeleteStale(log) => Some(self.on_stale_log_deleted(log, &outcome)),
            Operation::MeasureSpace { dir, appended } => {
                let Ok(Stored::Space { total, free }) = outcome else { return None };
                Some(self.on_space_measured(cx, dir, total, free, appended))
            }
        }
    }
}

#[cfg(test)]
mod tests;
