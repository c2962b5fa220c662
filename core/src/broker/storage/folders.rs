//! Folder names such as `orders-0`: which are taken by a recovered log, which are being deleted,
//! and which a new log may use.

use super::{LogManager, Operation};
use crate::broker::context::Context;
use klamm_log::log::aborted::index_path;
use klamm_log::log::{FoundDir, FoundLog, Log, repair, replaced};
use klamm_log::store::StoreOp;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use klamm_protocol::time::Timestamp;

#[derive(Clone, Debug, Default)]
pub(super) struct Folders {
    /// Logs recovered at startup that no replica has claimed yet.
    unclaimed: SortedMap<String, Vec<(DirId, FoundLog)>>,
    /// File times of recovered segments whose records have no timestamps, by base offset.
    write_times: SortedMap<LogId, Vec<(Offset, Timestamp)>>,
    /// The recovered logs that have replaced segments.
    with_replaced: SortedSet<LogId>,
    /// The recovered logs from which a repair has dropped records, with the first of those.
    repaired: SortedMap<LogId, Offset>,
    /// Names that a new log cannot use yet, with the number of deletions and file updates that hold
    /// each.
    held: SortedMap<String, u32>,
    /// Logs that belong to no topic and were left in place.
    strays: SortedMap<String, Vec<(DirId, LogId)>>,
}

impl Folders {
    pub(super) fn recovered(dirs: &[FoundDir]) -> Self {
        let files = |path: fn(&str) -> String| {
            dirs.iter().flat_map(move |dir| {
                dir.logs
                    .iter()
                    .filter_map(move |log| Some((log.log, dir.saved.get(&path(&log.name))?)))
            })
        };
        let with_replaced =
            files(|folder| replaced::path(folder, replaced::ALL)).map(|(log, _)| log).collect();
        let repaired = files(repair::marker_path)
            .map(|(log, marker)| (log, repair::first_dropped(marker)))
            .collect();
        Self { with_replaced, repaired, ..Self::default() }
    }
}

impl LogManager {
    /// Whether a recovered log had replaced segments at startup.
    pub(crate) fn has_replaced_segments(&self, log: LogId) -> bool {
        self.folders.with_replaced.contains(&log)
    }

    /// The first offset that a repair has dropped, if a recovered log had its marker at startup.
    pub(crate) fn first_dropped(&self, log: LogId) -> Option<Offset> {
        self.folders.repaired.get(&log).copied()
    }

    pub(crate) fn add_unclaimed(&mut self, dir: DirId, found: FoundLog) {
        self.folders.unclaimed.entry(found.name.clone()).or_default().push((dir, found));
    }

    /// Removes and returns the recovered logs with this folder name.
    pub(crate) fn claim(&mut self, folder: &str) -> Vec<(DirId, FoundLog)> {
        self.folders.unclaimed.remove(folder).unwrap_or_default()
    }

    /// Removes and returns all recovered logs that are still unclaimed.
    pub(crate) fn claim_all(&mut self) -> Vec<(DirId, FoundLog)> {
        std::mem::take(&mut self.folders.unclaimed).into_values().flatten().collect()
    }

    /// Saves for each unclaimed log what a shutdown saves for a replica, and what recovery had no
    /// space for. After a clean shutdown, Kafka would not notice that a transaction index or the
    /// producer snapshot is missing.
    pub(crate) fn save_unclaimed(&self, cx: &mut Context) {
        for (dir, found) in
            self.folders.unclaimed.values().flatten().filter(|(dir, _)| self.is_online(*dir))
        {
            let Ok(recovered) = &found.state else { continue };
            let mut log =
                Log::new(found.log, found.name.clone(), cx.config().durability, recovered.clone());
            log.seal_indexes();
            let sealed = log
                .take_sealed_indexes()
                .into_iter()
                .map(|(base, bytes)| (index_path(&found.name, base), bytes));
            let mut files: Vec<_> = sealed.collect();
            let has_snapshot =
                recovered.end == Offset::ZERO || recovered.snapshot == Some(recovered.end);
            if has_snapshot && files.is_empty() && !log.has_unsaved_epochs() {
                files.extend(log.active_index());
            } else {
                files.extend(log.shutdown_files());
            }
            for (name, bytes) in files {
                cx.store(StoreOp::Save { dir: *dir, name, bytes });
            }
        }
    }

    pub(super) fn unclaimed_folders(&self) -> impl Iterator<Item = &String> {
        self.folders.unclaimed.keys()
    }

    pub(super) fn is_unclaimed(&self, folder: &str) -> bool {
        self.folders.unclaimed.contains_key(folder)
    }

    pub(crate) fn has_unclaimed(&self, folder: &str, topic: Uuid) -> bool {
        self.folders
            .unclaimed
            .get(folder)
            .is_some_and(|logs| logs.iter().any(|(_, found)| found.topic == topic))
    }

    pub(crate) fn add_write_time(&mut self, log: LogId, base: Offset, time: Timestamp) {
        self.folders.write_times.entry(log).or_default().push((base, time));
    }

    pub(crate) fn take_write_times(&mut self, log: LogId) -> Option<Vec<(Offset, Timestamp)>> {
        self.folders.write_times.remove(&log)
    }

    /// Deletes a log. `StorageEvent::FolderReleased` follows when its name can be reused.
    pub(crate) fn delete_log(&mut self, cx: &mut Context, folder: String, log: LogId) {
        self.hold_folder(&folder);
        self.operations.submit(
            cx,
            StoreOp::Delete { log, aside: false },
            Operation::Delete { folder },
        );
    }

    /// Renames a log's folder to a name ending in `-stray`, and releases its name like
    /// `delete_log`.
    pub(crate) fn rename_stray(&mut self, cx: &mut Context, folder: String, log: LogId) {
        self.hold_folder(&folder);
        self.operations.submit(
            cx,
            StoreOp::Delete { log, aside: true },
            Operation::Delete { folder },
        );
    }

    /// Records that a log of no topic stays in place and blocks its folder name.
    pub(crate) fn keep_stray(&mut self, folder: String, dir: DirId, log: LogId) {
        self.folders.strays.entry(folder).or_default().push((dir, log));
    }

    /// Renames the logs that were left in place under this name, which a new replica needs.
    pub(crate) fn rename_kept_strays(&mut self, cx: &mut Context, folder: &str) {
        for (dir, log) in self.folders.strays.remove(folder).unwrap_or_default() {
            let stray = format!("the log {folder} in {} belongs to no topic", cx.dir(dir).path);
            cx.warn(format!(
                "{stray}, and a new replica needs its name; renaming its folder to end in -stray"
            ));
            self.rename_stray(cx, folder.to_owned(), log);
        }
    }

    pub(crate) fn stray_dir(&self, folder: &str) -> Option<DirId> {
        self.folders.strays.get(folder)?.first().map(|(dir, _)| *dir)
    }

    /// Keeps new logs from using this name until the matching `release_folder`.
    pub(crate) fn hold_folder(&mut self, folder: &str) {
        *self.folders.held.entry(folder.to_owned()).or_default() += 1;
    }

    /// Returns whether that was the last hold on the name.
    pub(crate) fn release_folder(&mut self, folder: &str) -> bool {
        let holds = self.folders.held.get_mut(folder).expect("the folder was held");
        *holds -= 1;
        *holds == 0 && self.folders.held.remove(folder).is_some()
    }

    pub(crate) fn is_folder_held(&self, folder: &str) -> bool {
        self.folders.held.contains_key(folder)
    }

    /// Whether any deletion is unfinished.
    pub(crate) fn is_deleting(&self) -> bool {
        !self.folders.held.is_empty()
    }
}
