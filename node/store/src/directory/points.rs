//! The recovery points of a directory's logs, and their checkpoint. Below its recovery point a log
//! is durable and intact.

use super::Dir;
use crate::format::names::POINTS_FILE;
use crate::format::replace::replace;
use crate::tasks::{Signal, lock};
use klamm_log::log::checkpoint;
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

pub(super) struct RecoveryPoints {
    state: Mutex<State>,
    saved: Signal,
}

struct State {
    /// What the next checkpoint will contain.
    current: BTreeMap<String, Offset>,
    /// What the last one contains.
    saved: BTreeMap<String, Offset>,
    is_saving: bool,
    /// The number of writes that have begun, and the number of the last one that has succeeded.
    writes: u64,
    saved_write: u64,
    /// Deleted logs that the checkpoint may still list. It can be written late, or not at all on a
    /// full disk.
    forgotten: BTreeSet<String>,
}

impl RecoveryPoints {
    pub(super) fn new(saved: BTreeMap<String, Offset>) -> Self {
        let state = State {
            current: saved.clone(),
            saved,
            is_saving: false,
            writes: 0,
            saved_write: 0,
            forgotten: BTreeSet::new(),
        };
        Self { state: Mutex::new(state), saved: Signal::default() }
    }
}

impl Dir {
    fn points(&self) -> MutexGuard<'_, State> {
        lock(&self.points.state)
    }

    /// The recovery point of a log, as the next checkpoint will have it.
    pub(crate) fn point(&self, folder: &str) -> Option<Offset> {
        self.points().current.get(folder).copied()
    }

    /// The recovery point of a log, as a start would find it.
    pub(crate) fn saved_point(&self, folder: &str) -> Offset {
        self.points().saved.get(folder).copied().unwrap_or_default()
    }

    /// Whether a start would find the log's current recovery point, or a higher one.
    pub(crate) fn is_point_saved(&self, folder: &str) -> bool {
        self.saved_point(folder) >= self.point(folder).unwrap_or_default()
    }

    pub(crate) fn set_point(&self, folder: &str, point: Offset) {
        self.points().current.insert(folder.to_owned(), point);
    }

    /// Forgets the point of a log that is deleted or emptied.
    pub(crate) fn forget_point(&self, folder: &str) {
        let state = &mut *self.points();
        state.forgotten.extend(state.current.remove_entry(folder).map(|(folder, _)| folder));
    }

    /// Forgets the points of all other logs.
    pub(crate) fn keep_points(&self, folders: &[String]) {
        let folders: SortedSet<&String> = folders.iter().collect();
        let state = &mut *self.points();
        state.forgotten.extend(
            state
                .current
                .extract_if(.., |folder, _| !folders.contains(folder))
                .map(|(folder, _)| folder),
        );
    }

    /// Removes a deleted log from the checkpoint before its folder is reused. The new log would
    /// count as corrupt while it ends below that point.
    pub(crate) async fn free_point(&self, folder: &str) -> Result<(), StoreFault> {
        if self.points().forgotten.contains(folder) {
            self.save_points().await?;
        }
        Ok(())
    }

    /// Durably lowers a recovery point. If that fails the point stays, so that the next attempt
    /// saves it again.
    pub(crate) async fn lower_point(
        &self,
        folder: &str,
        point: Option<Offset>,
    ) -> Result<(), StoreFault> {
        let Some(former) = self.point(folder) else { return Ok(()) };
        match point {
            Some(point) => self.set_point(folder, point),
            None => self.forget_point(folder),
        }
        self.save_points().await.inspect_err(|_| self.set_point(folder, former))
    }

    /// Writes the checkpoint, if it is behind for this log. Concurrent callers share one write.
    pub(crate) async fn save_point(&self, folder: &str) {
        let point = self.point(folder).unwrap_or_default();
        let is_saved = || self.saved_point(folder) >= point;
        self.points.saved.until(|| is_saved() || !self.points().is_saving).await;
        if !is_saved() && self.offline().is_none() && self.save_points().await.is_err() {
            probe!("the recovery points could not be saved");
        }
    }

    /// Writes the checkpoint. Callers that wait for a write in progress share the next one.
    pub(crate) async fn save_points(&self) -> Result<(), StoreFault> {
        let earlier_writes = self.points().writes;
        let is_saved = || self.points().saved_write > earlier_writes;
        self.points.saved.until(|| is_saved() || !self.points().is_saving).await;
        if is_saved() {
            return Ok(());
        }
        let (points, omitted) = {
            let mut state = self.points();
            state.is_saving = true;
            state.writes += 1;
            (state.current.clone(), state.forgotten.clone())
        };
        let outcome = replace(&self.fs, POINTS_FILE, checkpoint::encode(&points).into()).await;
        {
            let state = &mut *self.points();
            state.is_saving = false;
            if outcome.is_ok() {
                state.forgotten.retain(|folder| !omitted.contains(folder));
                (state.saved, state.saved_write) = (points, state.writes);
            }
        }
        self.points.saved.notify();
        outcome.map_err(|error| self.fault("replacing", POINTS_FILE, &error))
    }

    #[cfg(test)]
    pub(crate) fn point_writes(&self) -> u64 {
        self.points().writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::try_join_all;

    #[tokio::test]
    async fn points_that_are_lowered_during_a_write_share_the_next() {
        let (dir, _root) = Dir::temporary().await;
        let folders: Vec<String> = (0..9).map(|index| format!("t-{index}")).collect();
        folders.iter().for_each(|folder| dir.set_point(folder, Offset(9)));
        let lower = async |folder: &String| {
            dir.lower_point(folder, Some(Offset(1))).await.map(|()| dir.saved_point(folder))
        };
        assert_eq!(try_join_all(folders.iter().map(lower)).await, Ok(vec![Offset(1); 9]));
        assert_eq!(dir.point_writes(), 2);
    }

    #[tokio::test]
    async fn the_point_of_a_deleted_log_leaves_the_checkpoint_before_its_folder_is_reused() {
        let (dir, root) = Dir::temporary().await;
        let on_disk = || {
            checkpoint::decode(&std::fs::read_to_string(root.path().join(POINTS_FILE)).unwrap())
                .unwrap()
                .get("t-0")
                .copied()
        };
        dir.set_point("t-0", Offset(9));
        assert_eq!(dir.saved_point("t-0"), Offset::ZERO);
        dir.save_point("t-0").await;
        dir.forget_point("t-0");
        assert_eq!(on_disk(), Some(Offset(9)));
        dir.free_point("t-0").await.unwrap();
        assert_eq!(on_disk(), None);
    }
}
