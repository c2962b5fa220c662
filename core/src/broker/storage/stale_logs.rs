//! The file that says which of two logs of one replica is stale: a future log that is still being
//! copied, the log that a future log has replaced, or a log in an offline directory whose replica
//! got a new one. (Kafka marks a future log by its folder name instead.)
//!
//! The file is replaced whole. A log is stale from the moment the file durably lists it, so no
//! record is acknowledged by a log that a restart would delete. A new log reuses the folder of a
//! stale one only after the entry is durably gone. An entry for an offline directory stays until
//! the directory is back. See docs/internals/adr/0006.

use super::{LogManager, Operation, StorageEvent};
use crate::broker::context::{Context, StoreOutcome, Version};
use klamm_log::files::STALE_LOGS_FILE;
use klamm_log::log::FoundDir;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, LogId, Uuid};
use klamm_protocol::{mutant, probe};
use std::fmt::Write as _;

/// An entry of the file: a log's folder, topic id and directory id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StaleLog {
    pub(crate) folder: String,
    pub(crate) topic: Uuid,
    pub(crate) dir: Uuid,
}

impl StaleLog {
    pub(crate) fn new(cx: &Context, folder: &str, topic: Uuid, dir: DirId) -> Self {
        Self { folder: folder.to_owned(), topic, dir: cx.dir(dir).id }
    }
}

/// A step that waits until the file is durable. `number` identifies one attempt to move the
/// replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AfterSave {
    CreateFutureLog { partition: PartitionId, number: u64 },
    SwitchToFutureLog { partition: PartitionId, number: u64 },
    RollBackSwitch { partition: PartitionId, number: u64 },
    ReleaseFolder(String),
    ForgetLostDir,
}

/// The entries, including changes that are not durable yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct StaleLogs {
    entries: SortedSet<StaleLog>,
    /// For logs replaced by a future log: the directory id of the replacement.
    moved_to: SortedMap<StaleLog, Uuid>,
    /// Entries whose logs are deleted, kept until the controller knows the replica's new directory.
    retained: SortedSet<StaleLog>,
    /// Stale logs that startup did not delete, because the current log may be in a missing
    /// directory.
    spared: Vec<(StaleLog, LogId)>,
    /// Deletions in flight. A restarted move reuses the entry of the previous attempt.
    deleting: SortedMap<StaleLog, usize>,
    /// The steps that wait for a version of the file, oldest first.
    waiting: Vec<(Version, AfterSave)>,
}

impl StaleLogs {
    pub(super) fn decode(text: &str) -> Self {
        let uuid = |text: &str| Some(Uuid(u128::from_str_radix(text, 16).ok()?.to_be_bytes()));
        let entry = |line: &str| {
            let mut parts = line.split(' ');
            let (folder, topic, dir) = (parts.next()?, parts.next()?, parts.next()?);
            Some((
                StaleLog { folder: folder.to_owned(), topic: uuid(topic)?, dir: uuid(dir)? },
                parts.next().and_then(uuid),
            ))
        };
        let mut logs = Self::default();
        for (log, moved_to) in text.lines().filter_map(entry) {
            match moved_to {
                Some(to) => logs.insert_moved(log, to),
                None => logs.insert(log),
            }
        }
        logs
    }

    fn encode(&self) -> String {
        let hex = |uuid: Uuid| u128::from_be_bytes(uuid.0);
        self.entries.iter().fold(
            String::new(),
            |mut text, log @ StaleLog { folder, topic, dir }| {
                let moved_to = self
                    .moved_to
                    .get(log)
                    .map(|to| format!(" {:032x}", hex(*to)))
                    .unwrap_or_default();
                let _ =
                    writeln!(text, "{folder} {:032x} {:032x}{moved_to}", hex(*topic), hex(*dir));
                text
            },
        )
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &StaleLog> {
        self.entries.iter()
    }

    pub(crate) fn contains(&self, log: &StaleLog) -> bool {
        self.entries.contains(log)
    }

    /// The directory id of the log that replaced this one.
    pub(crate) fn moved_to(&self, log: &StaleLog) -> Option<Uuid> {
        self.moved_to.get(log).copied()
    }

    /// The entries whose logs are already deleted.
    pub(crate) fn retained(&self) -> impl Iterator<Item = &StaleLog> {
        self.retained.iter()
    }

    pub(crate) fn is_retained(&self, folder: &str, topic: Uuid) -> bool {
        self.retained().any(|log| log.folder == folder && log.topic == topic)
    }

    pub(crate) fn is_deleting(&self, log: &StaleLog) -> bool {
        self.deleting.contains_key(log)
    }

    pub(crate) fn insert(&mut self, log: StaleLog) {
        self.retained.remove(&log);
        self.moved_to.remove(&log);
        self.entries.insert(log);
    }

    pub(crate) fn insert_moved(&mut self, log: StaleLog, to: Uuid) {
        self.insert(log.clone());
        self.moved_to.insert(log, to);
    }

    pub(crate) fn remove(&mut self, log: &StaleLog) {
        self.moved_to.remove(log);
        self.entries.remove(log);
    }

    /// Keeps the entry of a deleted log until `release`.
    pub(crate) fn retain(&mut self, log: StaleLog) {
        self.retained.insert(log);
    }

    pub(crate) fn release(&mut self, log: &StaleLog) {
        self.retained.remove(log);
        self.remove(log);
    }
}

impl LogManager {
    pub(crate) fn stale(&self) -> &StaleLogs {
        &self.stale
    }

    /// Changes take effect with the next `save_stale_logs`.
    pub(crate) fn stale_mut(&mut self) -> &mut StaleLogs {
        &mut self.stale
    }

    /// The entries of one replica, with their directories.
    pub(crate) fn stale_logs_of(
        &self,
        cx: &Context,
        folder: &str,
        topic: Uuid,
    ) -> impl Iterator<Item = (DirId, StaleLog)> {
        self.dirs()
            .map(move |dir| (dir, StaleLog::new(cx, folder, topic, dir)))
            .filter(|(_, log)| self.stale.contains(log))
    }

    pub(crate) fn has_stale_log(&self, cx: &Context, folder: &str, topic: Uuid) -> bool {
        self.stale_logs_of(cx, folder, topic).next().is_some()
    }

    /// Before a replica gets a new log, marks as stale whatever offline directories may hold of it.
    /// Returns whether that added an entry.
    ///
    /// A directory whose id is unknown cannot be listed. When it returns, two logs are found and
    /// the operator has to choose.
    pub(crate) fn mark_stale_in_offline_dirs(
        &mut self,
        cx: &Context,
        folder: &str,
        topic: Uuid,
    ) -> bool {
        mutant!(OfflineLogCounts, return false);
        let before = self.stale.entries.len();
        for dir in self.offline_dir_ids(cx) {
            self.stale.insert(StaleLog { folder: folder.to_owned(), topic, dir });
        }
        self.stale.entries.len() > before
    }

    /// Deletes the recovered logs that are stale, and offers the others to be claimed.
    pub(super) fn classify_recovered_logs(&mut self, cx: &mut Context, dirs: Vec<FoundDir>) {
        let opened: SortedSet<Uuid> = dirs.iter().map(|dir| dir.id).collect();
        let mut on_disk: Vec<(StaleLog, LogId)> = Vec::new();
        for dir in dirs {
            for found in dir.logs {
                let log = StaleLog { folder: found.name.clone(), topic: found.topic, dir: dir.id };
                if self.stale.contains(&log) {
                    on_disk.push((log, found.log));
                } else {
                    self.add_unclaimed(dir.dir, found);
                }
            }
        }
        let is_deleted = |log: &&StaleLog| {
            opened.contains(&log.dir) && !on_disk.iter().any(|(found, _)| found == *log)
        };
        self.stale.retained = self.stale.iter().filter(is_deleted).cloned().collect();
        let missing: Vec<Uuid> =
            cx.config().dirs.iter().map(|dir| dir.id).filter(|id| !opened.contains(id)).collect();
        for (log, handle) in on_disk {
            // If the current log is in a missing directory, the stale one may be all that is left
            // of the replica.
            let is_not_in_missing_dir = missing
                .iter()
                .all(|dir| self.stale.contains(&StaleLog { dir: *dir, ..log.clone() }));
            if is_not_in_missing_dir || self.has_unclaimed(&log.folder, log.topic) {
                probe!("a stale log is deleted at startup");
                self.delete_stale_log(cx, log, handle);
            } else {
                self.stale.spared.push((log, handle));
            }
        }
    }

    /// Deletes the stale logs with this folder name that startup spared, to make way for a new log.
    pub(crate) fn delete_spared_logs(&mut self, cx: &mut Context, folder: &str) {
        let spared: Vec<(StaleLog, LogId)> =
            self.stale.spared.extract_if(.., |(log, _)| log.folder == folder).collect();
        for (log, handle) in spared {
            self.delete_stale_log(cx, log, handle);
        }
    }

    /// `StorageEvent::StaleLogDeleted` follows. The folder name stays held until an
    /// `AfterSave::ReleaseFolder`.
    pub(crate) fn delete_stale_log(&mut self, cx: &mut Context, log: StaleLog, handle: LogId) {
        *self.stale.deleting.entry(log.clone()).or_default() += 1;
        cx.info(format!(
            "{}: deleting all segments of the copy in directory {}: the replica is in another log \
             directory",
            log.folder, log.dir
        ));
        self.hold_folder(&log.folder);
        self.operations.submit(
            cx,
            StoreOp::Delete { log: handle, aside: false },
            Operation::DeleteStale(log),
        );
    }

    pub(super) fn on_stale_log_deleted(
        &mut self,
        log: StaleLog,
        outcome: &StoreOutcome,
    ) -> StorageEvent {
        let left = self.stale.deleting.remove(&log).expect("the deletion was counted") - 1;
        self.stale.deleting.extend((left > 0).then(|| (log.clone(), left)));
        StorageEvent::StaleLogDeleted {
            log,
            is_deleted: !matches!(outcome, Err(StoreFault::Offline { .. })),
        }
    }

    /// Writes the current entries. `then` comes back in `StorageEvent::StaleLogsSaved`.
    pub(crate) fn save_stale_logs(&mut self, cx: &mut Context, then: Option<AfterSave>) {
        let version = self.stale_file.mark_changed();
        self.stale.waiting.extend(then.map(|step| (version, step)));
        self.write_stale_logs(cx);
    }

    pub(crate) fn retry_stale_logs(&mut self, cx: &mut Context) {
        self.stale_file.retry();
        self.write_stale_logs(cx);
    }

    fn write_stale_logs(&mut self, cx: &mut Context) {
        self.stale_file.write(cx, STALE_LOGS_FILE, |_| Some(self.stale.encode().into()));
    }

    pub(super) fn on_stale_logs_written(
        &mut self,
        cx: &mut Context,
        outcome: StoreOutcome,
    ) -> StorageEvent {
        let written = self.stale_file.on_stored(&outcome);
        let Err(fault) = outcome else {
            self.write_stale_logs(cx);
            let steps = self.stale.waiting.extract_if(.., |(version, _)| *version <= written);
            return StorageEvent::StaleLogsSaved(steps.map(|(_, step)| step).collect());
        };
        probe!("the stale log file could not be saved");
        let mut moves = Vec::new();
        self.stale.waiting.retain(|(version, step)| {
            let AfterSave::CreateFutureLog { partition, number } = *step else { return true };
            moves.extend((*version <= written).then_some((partition, number)));
            *version > written
        });
        StorageEvent::StaleLogsNotSaved { moves, fault }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_round_trips() {
        let log = |folder: &str, topic, dir| StaleLog {
            folder: folder.to_owned(),
            topic: Uuid([topic; 16]),
            dir: Uuid([dir; 16]),
        };
        let mut logs = StaleLogs::default();
        logs.insert(log("t-0", 9, 1));
        logs.insert_moved(log("t-0", 9, 2), Uuid([3; 16]));
        let read = StaleLogs::decode(&logs.encode());
        assert_eq!((&read.entries, &read.moved_to), (&logs.entries, &logs.moved_to));
        assert!(read.contains(&log("t-0", 9, 1)));
        assert!(!read.contains(&log("t-0", 8, 1)), "another topic had that name");
    }
}
