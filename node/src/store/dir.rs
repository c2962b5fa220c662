//! One log directory: its online state, durable bounds and recovery points.

use super::bound::Bound;
use super::bounds::{BOUNDS_FILE, Bounds};
use super::journal::Journal;
use super::meta::{replace, sync_dir};
use super::sync::Queues;
use super::tasks::{Signal, lock};
use crate::sys::fs::{AnyFile, AnyFs, is_full};
use klamm_core::collections::SortedSet;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::id::{DirId, LeaderEpoch, Offset};
use klamm_core::log::checkpoint;
use klamm_core::probe;
use klamm_core::store::StoreFault;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Mutex;
use tokio::sync::Semaphore;

/// The file of the recovery points.
pub(crate) const POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// So many folders are made at once: a topic of ten thousand partitions must not take all file descriptors of the process.
const FOLDERS_AT_ONCE: usize = 16;

/// One log directory.
pub(crate) struct Dir {
    pub(crate) id: DirId,
    pub(crate) fs: AnyFs,
    pub(crate) state: Mutex<DirState>,
    pub(crate) bounds: Bounds,
    pub(crate) journal: Journal,
    pub(crate) syncs: Mutex<Queues>,
    saved: Signal,
    named: Signal,
    /// Turns to make a folder.
    pub(crate) turns: Semaphore,
}

pub(crate) struct DirState {
    /// Why the directory is offline.
    offline: Option<String>,
    /// Held as long as the store lives.
    held: Option<AnyFile>,
    /// Up to where each log is known to be durable and whole, as far as the checkpoint shall tell.
    points: BTreeMap<String, Offset>,
    /// And as it does.
    points_saved: BTreeMap<String, Offset>,
    points_saving: bool,
    /// Logs that are gone, whose recovery points the checkpoint may tell yet: it may be written late, or not at all on a full disk.
    forgotten: BTreeSet<String>,
    /// Small files of the directory itself that wait to be saved or removed, in order.
    pub(crate) chores: VecDeque<super::side::Chore>,
    pub(crate) chores_running: bool,
    /// Before this start, the node has moved a log between any of its directories.
    pub(crate) has_moved_logs: bool,
    names: Names,
}

/// Rounds in which the names of folders become durable: who asks while one runs shares the next. A topic of a thousand partitions is as many new names.
#[derive(Default)]
struct Names {
    /// Who asks takes the next number, when its name is changed.
    asked: u64,
    durable: u64,
    running: bool,
    /// What the last round that failed ended with, for the numbers after the first and up to the second. All of them see it before another round ends:
    /// tasks that were woken are polled before any that are woken later.
    failed: Option<(u64, u64, io::ErrorKind, String)>,
}

impl Names {
    fn outcome_of(&self, number: u64) -> Option<io::Result<()>> {
        match &self.failed {
            Some((after, until, kind, why)) if *after < number && number <= *until => Some(Err(io::Error::new(*kind, why.clone()))),
            _ => (number <= self.durable).then_some(Ok(())),
        }
    }
}

impl Dir {
    pub(crate) fn new(id: DirId, fs: AnyFs, held: Option<AnyFile>, points: BTreeMap<String, Offset>, bounds: Bounds) -> Self {
        let state = DirState {
            offline: None,
            held,
            points_saved: points.clone(),
            points,
            points_saving: false,
            forgotten: BTreeSet::new(),
            chores: VecDeque::new(),
            chores_running: false,
            has_moved_logs: false,
            names: Names::default(),
        };
        let (saved, named) = (Signal::default(), Signal::default());
        let (journal, syncs) = (Journal::new(), Mutex::default());
        Self { id, fs, state: Mutex::new(state), bounds, journal, syncs, saved, named, turns: Semaphore::new(FOLDERS_AT_ONCE) }
    }

    /// Lets go of the logs that hold on to it, and of the lock.
    pub(crate) fn clear(&self) {
        let logs = std::mem::take(&mut *lock(&self.syncs));
        drop(logs);
        self.journal.clear();
        lock(&self.state).held = None;
    }

    /// The fault that everything here ends with, once the directory is offline.
    pub(crate) fn offline(&self) -> Option<StoreFault> {
        lock(&self.state).offline.clone().map(|why| StoreFault::Offline { dir: self.id, why })
    }

    /// Takes the directory offline, for good: the first reason stays.
    pub(crate) fn take_offline(&self, why: String) -> StoreFault {
        probe!("a log directory went offline");
        let why = lock(&self.state).offline.get_or_insert(why).clone();
        StoreFault::Offline { dir: self.id, why }
    }

    /// What a failed change means: a full disk is an ordinary fault, anything else takes the directory offline.
    pub(crate) fn fault(&self, doing: &str, path: &str, error: &io::Error) -> StoreFault {
        if is_full(error) {
            return StoreFault::Full;
        }
        self.take_offline(format!("{doing} {path}: {error}"))
    }

    /// Records that a log is synced up to `end`. For the metadata log the record is durable at once, because votes depend on it.
    pub(crate) async fn advance_bound(&self, folder: &str, end: Offset, epoch: LeaderEpoch) -> Result<(), StoreFault> {
        let advanced = self.bounds.update(folder, |bound| (bound.end, bound.epoch) = (end, epoch)).await;
        advanced.map_err(|error| self.bounds_failed(&error))?;
        if folder == METADATA_FOLDER { self.flush_bounds().await } else { Ok(()) }
    }

    /// Durably changes the bound of a log, before its files stop covering the old one.
    pub(crate) async fn relax_bound(&self, folder: &str, change: impl FnOnce(&mut Bound)) -> Result<(), StoreFault> {
        self.bounds.update(folder, change).await.map_err(|error| self.bounds_failed(&error))?;
        self.flush_bounds().await
    }

    pub(crate) async fn flush_bounds(&self) -> Result<(), StoreFault> {
        self.bounds.flush().await.map_err(|error| self.bounds_failed(&error))
    }

    pub(crate) fn bounds_failed(&self, error: &io::Error) -> StoreFault {
        self.take_offline(format!("writing {BOUNDS_FILE}: {error}"))
    }

    /// The recovery point of a log, as the next checkpoint will tell it.
    pub(crate) fn point(&self, folder: &str) -> Option<Offset> {
        lock(&self.state).points.get(folder).copied()
    }

    pub(crate) fn set_point(&self, folder: &str, point: Offset) {
        lock(&self.state).points.insert(folder.to_owned(), point);
    }

    /// Forgets the point of a log that is gone, or is about to be.
    pub(crate) fn forget_point(&self, folder: &str) {
        let state = &mut *lock(&self.state);
        state.forgotten.extend(state.points.remove_entry(folder).map(|(folder, _)| folder));
    }

    /// Forgets the points of logs that are not there.
    pub(crate) fn keep_points(&self, folders: &[String]) {
        let folders: SortedSet<&String> = folders.iter().collect();
        let state = &mut *lock(&self.state);
        state.forgotten.extend(state.points.extract_if(.., |folder, _| !folders.contains(folder)).map(|(folder, _)| folder));
    }

    /// Has the checkpoint tell nothing of a log that is gone: a new one gets its folder, and would count as damaged where it ends below that point.
    pub(crate) async fn free_point(&self, folder: &str) -> Result<(), StoreFault> {
        if lock(&self.state).forgotten.contains(folder) {
            self.save_points().await?;
        }
        Ok(())
    }

    /// Makes every change of a folder's name durable that was made before.
    pub(crate) async fn sync_names(&self) -> io::Result<()> {
        let number = {
            let names = &mut lock(&self.state).names;
            names.asked += 1;
            names.asked
        };
        let mut outcome = None;
        let ready = || {
            let names = &mut lock(&self.state).names;
            outcome = names.outcome_of(number);
            outcome.is_some() || !std::mem::replace(&mut names.running, true)
        };
        self.named.until(ready).await;
        if let Some(outcome) = outcome {
            return outcome;
        }
        let (before, until) = {
            let names = &lock(&self.state).names;
            (names.durable, names.asked)
        };
        let outcome = sync_dir(&self.fs, "").await;
        {
            let names = &mut lock(&self.state).names;
            names.running = false;
            match &outcome {
                Ok(()) => names.durable = until,
                Err(error) => names.failed = Some((before, until, error.kind(), error.to_string())),
            }
        }
        self.named.ring();
        outcome
    }

    /// Durably moves a recovery point back. Where that cannot be saved it stays where it is: else nobody would save it the next time.
    pub(crate) async fn lower_point(&self, folder: &str, point: Option<Offset>) -> Result<(), StoreFault> {
        let Some(former) = self.point(folder) else { return Ok(()) };
        match point {
            Some(point) => self.set_point(folder, point),
            None => self.forget_point(folder),
        }
        self.save_points().await.inspect_err(|_| self.set_point(folder, former))
    }

    /// The recovery point of a log, as a start would find it.
    pub(crate) fn saved_point(&self, folder: &str) -> Offset {
        lock(&self.state).points_saved.get(folder).copied().unwrap_or_default()
    }

    /// Has the checkpoint tell how far the point of that log has moved. All who wait meanwhile share one write.
    pub(crate) async fn save_point(&self, folder: &str) {
        let point = self.point(folder).unwrap_or_default();
        let is_saved = || self.saved_point(folder) >= point;
        self.saved.until(|| is_saved() || !lock(&self.state).points_saving).await;
        if !is_saved() && self.offline().is_none() && self.save_points().await.is_err() {
            probe!("the recovery points could not be saved");
        }
    }

    /// Writes the recovery points as they are now.
    pub(crate) async fn save_points(&self) -> Result<(), StoreFault> {
        self.saved.until(|| !std::mem::replace(&mut lock(&self.state).points_saving, true)).await;
        let (points, untold) = {
            let state = lock(&self.state);
            (state.points.clone(), state.forgotten.clone())
        };
        let outcome = replace(&self.fs, POINTS_FILE, checkpoint::encode(&points).into()).await;
        {
            let state = &mut *lock(&self.state);
            state.points_saving = false;
            if outcome.is_ok() {
                state.forgotten.retain(|folder| !untold.contains(folder));
                state.points_saved = points;
            }
        }
        self.saved.ring();
        outcome.map_err(|error| self.fault("replacing", POINTS_FILE, &error))
    }
}
