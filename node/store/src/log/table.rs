//! The logs of one directory, by id and by folder name.

use super::Log;
use crate::tasks::lock;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::LogId;
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub(crate) struct LogTable(Mutex<State>);

#[derive(Default)]
struct State {
    by_id: SortedMap<LogId, Arc<Log>>,
    /// Without those whose deletion was issued.
    by_name: SortedMap<String, LogId>,
    /// Logs that are being deleted, and still hold their folder names.
    deleting: SortedMap<String, Arc<Log>>,
    removed: Vec<LogId>,
}

impl LogTable {
    /// Returns the log of the same name that is still being deleted.
    pub(crate) fn insert(&self, log: &Arc<Log>) -> Option<Arc<Log>> {
        let mut state = lock(&self.0);
        state.by_id.insert(log.id, Arc::clone(log));
        assert!(
            state.by_name.insert(log.folder.clone(), log.id).is_none(),
            "folder {} is created twice",
            log.folder
        );
        state.deleting.get(&log.folder).cloned()
    }

    pub(crate) fn get(&self, id: LogId) -> Option<Arc<Log>> {
        lock(&self.0).by_id.get(&id).cloned()
    }

    pub(crate) fn get_by_name(&self, folder: &str) -> Option<Arc<Log>> {
        let state = lock(&self.0);
        state.by_id.get(state.by_name.get(folder)?).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Log>> {
        lock(&self.0).by_id.values().cloned().collect()
    }

    /// Whether the log's deletion has not been issued.
    pub(crate) fn is_listed(&self, log: &Log) -> bool {
        lock(&self.0).by_name.get(&log.folder) == Some(&log.id)
    }

    /// Frees the log's name for a new log.
    pub(crate) fn begin_deletion(&self, log: &Arc<Log>) {
        let mut state = lock(&self.0);
        state.by_name.remove(&log.folder);
        state.deleting.insert(log.folder.clone(), Arc::clone(log));
    }

    /// Removes a log that could not be created.
    pub(crate) fn remove(&self, log: &Log) {
        let is_listed = self.is_listed(log);
        let mut state = lock(&self.0);
        // Otherwise the name may belong to a newer log.
        if is_listed {
            state.by_name.remove(&log.folder);
        }
        state.by_id.remove(&log.id);
        state.removed.push(log.id);
    }

    pub(crate) fn end_deletion(&self, log: &Log) {
        self.remove(log);
        let deleting = &mut lock(&self.0).deleting;
        // Otherwise a newer log of that name is being deleted too.
        if deleting.get(&log.folder).is_some_and(|last| last.id == log.id) {
            deleting.remove(&log.folder);
        }
    }

    /// The logs that were removed since the last call.
    pub(crate) fn take_removed(&self) -> Vec<LogId> {
        std::mem::take(&mut lock(&self.0).removed)
    }

    /// Drops the logs, whose queued jobs may refer to the table.
    pub(crate) fn clear(&self) {
        let state = std::mem::take(&mut *lock(&self.0));
        drop(state);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DirContext, LogState};
    use super::*;

    #[tokio::test]
    async fn a_name_is_reused_while_its_former_log_is_being_deleted() {
        let (cx, _, _root) = DirContext::temporary().await;
        let (table, [old, new]) = (
            LogTable::default(),
            [0, 1].map(|id| Log::new(LogId(id), "t-0".to_owned(), &cx, LogState::creating())),
        );
        assert!(table.insert(&old).is_none());
        table.begin_deletion(&old);
        assert_eq!(table.insert(&new).map(|log| log.id), Some(old.id));
        assert!(table.get(old.id).is_some() && !table.is_listed(&old));
        table.end_deletion(&old);
        assert_eq!(
            (table.get_by_name("t-0").map(|log| log.id), table.take_removed()),
            (Some(new.id), vec![old.id])
        );
    }
}
