//! One log directory: its online state, group commit, and recovery points.

use super::bound::Bound;
use super::bounds::{BOUNDS_FILE, Bounds};
use super::files::Kind;
use super::log::Log;
use super::meta::{replace, sync_dir, sync_file};
use super::permits::Activity;
use super::tasks::{Signal, at_most, lock};
use super::{Shared, Slip};
use crate::fs::{Fs, is_full};
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::id::{DirId, LeaderEpoch, LogId, Offset};
use klamm_core::log::checkpoint;
use klamm_core::probe;
use klamm_core::store::{StoreFault, Stored};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// The file of the recovery points.
pub(crate) const POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// So many logs are synced at once within a round.
const SYNCS_AT_ONCE: usize = 16;
/// So many files of one log are: a clean stop may find thousands of segments that page-cache durability never synced.
const FILES_AT_ONCE: usize = 8;
/// So many folders are made at once: a topic of ten thousand partitions must not take all file descriptors of the process.
const FOLDERS_AT_ONCE: usize = 16;
/// So many segments may follow one that holds records which were reported as durable, while the checkpoint's point has not passed those.
const SEGMENTS_AHEAD: usize = 2;

/// One log directory.
pub(crate) struct Dir<F: Fs> {
    pub(crate) id: DirId,
    pub(crate) fs: Arc<F>,
    pub(crate) state: Mutex<DirState<F>>,
    pub(crate) bounds: Bounds<F>,
    saved: Signal,
    named: Signal,
    /// Turns to make a folder.
    pub(crate) turns: Semaphore,
}

pub(crate) struct DirState<F: Fs> {
    /// Why the directory is offline.
    offline: Option<String>,
    /// Held as long as the store lives.
    held: Option<F::File>,
    /// Logs that the next round shall sync.
    waiting: BTreeMap<LogId, Arc<Log<F>>>,
    in_round: bool,
    /// Logs with sealed segments that are to be synced beside the rounds.
    sealed: BTreeMap<LogId, Arc<Log<F>>>,
    sealed_running: bool,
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

impl<F: Fs> Dir<F> {
    pub(crate) fn new(id: DirId, fs: Arc<F>, held: Option<F::File>, points: BTreeMap<String, Offset>, bounds: Bounds<F>) -> Self {
        let state = DirState {
            offline: None,
            held,
            waiting: BTreeMap::new(),
            in_round: false,
            sealed: BTreeMap::new(),
            sealed_running: false,
            points_saved: points.clone(),
            points,
            points_saving: false,
            forgotten: BTreeSet::new(),
            chores: VecDeque::new(),
            chores_running: false,
            names: Names::default(),
        };
        let (saved, named) = (Signal::default(), Signal::default());
        Self { id, fs, state: Mutex::new(state), bounds, saved, named, turns: Semaphore::new(FOLDERS_AT_ONCE) }
    }

    /// Lets go of the logs that hold on to it, and of the lock.
    pub(crate) fn clear(&self) {
        let mut state = lock(&self.state);
        let logs = [std::mem::take(&mut state.waiting), std::mem::take(&mut state.sealed)];
        state.held = None;
        drop(state);
        drop(logs);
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
        let outcome = sync_dir(&*self.fs, "").await;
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
    fn saved_point(&self, folder: &str) -> Offset {
        lock(&self.state).points_saved.get(folder).copied().unwrap_or_default()
    }

    /// Has the checkpoint tell how far the point of that log has moved. All who wait meanwhile share one write.
    async fn save_point(&self, folder: &str) {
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
        let outcome = replace(&*self.fs, POINTS_FILE, checkpoint::encode(&points).into()).await;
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

/// Asks that everything written to `log` so far becomes durable; `slip` is answered then.
pub(crate) fn request_sync<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>, slip: Slip) {
    {
        let mut state = lock(&log.state);
        state.syncs += 1;
        state.sync_slips.push(slip);
    }
    let start = {
        let mut dir = lock(&log.dir.state);
        dir.waiting.insert(log.id, Arc::clone(log));
        !std::mem::replace(&mut dir.in_round, true)
    };
    if start {
        let (again, dir) = (Arc::clone(shared), Arc::clone(&log.dir));
        shared.spawner.spawn(async move { rounds(&again, &dir).await });
    }
}

/// Group commit: one round after the other, each syncing all logs that asked before it began.
async fn rounds<F: Fs>(shared: &Arc<Shared<F>>, dir: &Arc<Dir<F>>) {
    loop {
        let logs = {
            let mut state = lock(&dir.state);
            if state.waiting.is_empty() {
                state.in_round = false;
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        at_most(SYNCS_AT_ONCE, logs.into_values().map(|log| sync_log(shared, log))).await;
    }
}

/// Has the sealed segments of `log` synced and its recovery point moved, beside the rounds: nobody's acknowledgement waits for a whole segment.
pub(crate) fn request_sealed<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>) {
    let start = {
        let mut dir = lock(&log.dir.state);
        if dir.sealed.insert(log.id, Arc::clone(log)).is_none() {
            lock(&log.state).syncs += 1;
        }
        !std::mem::replace(&mut dir.sealed_running, true)
    };
    if !start {
        return;
    }
    let (again, dir) = (Arc::clone(shared), Arc::clone(&log.dir));
    shared.spawner.spawn(async move {
        while let Some(log) = next_sealed(&dir) {
            sync_sealed(&again, &log).await;
            lock(&log.state).syncs -= 1;
            log.idle.ring();
            dir.save_point(&log.folder).await;
        }
    });
}

fn next_sealed<F: Fs>(dir: &Dir<F>) -> Option<Arc<Log<F>>> {
    let mut state = lock(&dir.state);
    let next = state.sealed.pop_first();
    state.sealed_running = next.is_some();
    next.map(|(_, log)| log)
}

/// Waits, before a segment is begun, until the recovery point has caught up, if it has fallen behind. A full disk does not hold the segment up.
pub(crate) async fn keep_point_up<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>) -> Result<(), StoreFault> {
    let synced = lock(&log.state).body.as_ref().map(|body| body.synced);
    if synced.is_some_and(|synced| is_point_behind(log, synced)) {
        probe!("a new segment waits for the recovery point");
        sync_sealed(shared, log).await;
        log.dir.save_point(&log.folder).await;
        return log.dir.offline().map_or(Ok(()), Err);
    }
    Ok(())
}

/// Whether a start would take rot just below `synced` for a torn tail, although the log has gone on by [`SEGMENTS_AHEAD`] since.
fn is_point_behind<F: Fs>(log: &Log<F>, synced: Offset) -> bool {
    let has_gone_on = lock(&log.state).has_segments_from(synced, SEGMENTS_AHEAD);
    has_gone_on && log.dir.saved_point(&log.folder) < synced
}

/// Syncs the sealed segments of one log when nobody else does, and moves its recovery point.
async fn sync_sealed<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>) {
    // A round that has taken some of them moves the recovery point itself, when it ends.
    let is_free = || {
        let state = lock(&log.state);
        !state.in_round && !state.is_sealing
    };
    log.idle.until(is_free).await;
    pass_sealed(shared, log).await;
}

/// Syncs the sealed segments of one log, and moves its recovery point past them. No other sync of it may be under way.
async fn pass_sealed<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>) {
    let Some(round) = lock(&log.state).begin_sealed() else { return };
    if make_durable(shared, log, &round).await.is_ok() {
        advance_point(log, &round);
    }
    lock(&log.state).is_sealing = false;
    log.idle.ring();
}

/// Moves the recovery point to the active segment, when all sealed ones are durable.
fn advance_point<F: Fs>(log: &Log<F>, round: &Round) {
    if round.sealed && log.dir.point(&log.folder).is_none_or(|point| point < round.active) {
        log.dir.set_point(&log.folder, round.active);
    }
}

/// Syncs one log and answers those who asked.
async fn sync_log<F: Fs>(shared: &Arc<Shared<F>>, log: Arc<Log<F>>) {
    let (slips, round) = {
        let mut state = lock(&log.state);
        // The round before has answered those who asked for this one, and whoever cuts the log does not wait for a sync that nobody counts.
        if state.sync_slips.is_empty() {
            return;
        }
        (std::mem::take(&mut state.sync_slips), state.begin_sync())
    };
    let asked = slips.len();
    let outcome = match &round {
        Some(round) => {
            let outcome = make_durable(shared, &log, round).await;
            // What was written may lie in segments that were sealed meanwhile, and are synced beside the round.
            log.idle.until(|| !lock(&log.state).is_sealing).await;
            match outcome.and(log.dir.offline().map_or(Ok(()), Err)) {
                Ok(()) => conclude(shared, &log, round).await,
                Err(fault) => Err(fault),
            }
        }
        None => Ok(()),
    };
    for slip in slips {
        let answer = match (&outcome, &round) {
            (Err(fault), _) => Err(fault.clone()),
            (Ok(()), Some(round)) => Ok(Stored::Synced { end: round.end }),
            (Ok(()), None) => Err(lock(&log.state).refusal()),
        };
        shared.finish(slip, &log.dir, answer);
    }
    {
        let mut state = lock(&log.state);
        state.syncs -= asked;
        state.in_round = false;
    }
    log.idle.ring();
}

/// Advances the durable bound and the recovery point before a sync is acknowledged. Above both, recovery takes corruption for a torn tail.
async fn conclude<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>, round: &Round) -> Result<(), StoreFault> {
    log.dir.advance_bound(&log.folder, round.end, round.epoch).await?;
    advance_point(log, round);
    // Once for each segment.
    log.dir.save_point(&log.folder).await;
    // From here on no segment is begun that would leave the point behind.
    if let Some(body) = &mut lock(&log.state).body {
        body.synced = round.end;
    }
    if is_point_behind(log, round.end) {
        probe!("the log went on by segments during a sync");
        pass_sealed(shared, log).await;
        log.dir.save_point(&log.folder).await;
        return log.dir.offline().map_or(Ok(()), Err);
    }
    Ok(())
}

/// What one sync of a log covers.
pub(crate) struct Round {
    /// The written end when it began.
    pub(crate) end: Offset,
    /// The leader epoch of the last batch written by then.
    pub(crate) epoch: LeaderEpoch,
    /// The active segment when it began.
    pub(crate) active: Offset,
    /// Whether files of sealed segments are among them.
    pub(crate) sealed: bool,
    /// What is to be synced.
    pub(crate) files: BTreeSet<(Offset, Kind)>,
    /// Whether names in the folder changed.
    pub(crate) names: bool,
}

pub(crate) async fn make_durable<F: Fs>(shared: &Arc<Shared<F>>, log: &Arc<Log<F>>, round: &Round) -> Result<(), StoreFault> {
    if let Some(fault) = log.dir.offline() {
        return Err(fault);
    }
    let syncing = round.files.clone().into_iter().map(|(base, kind)| sync_one(Arc::clone(shared), Arc::clone(log), base, kind));
    at_most(FILES_AT_ONCE, syncing).await.into_iter().collect::<Result<Vec<()>, StoreFault>>()?;
    if round.names
        && let Err(error) = sync_dir(&*log.dir.fs, &log.folder).await
    {
        return Err(log.dir.take_offline(format!("syncing directory {}: {error}", log.folder)));
    }
    Ok(())
}

/// Syncs one file of a log. Once that has failed nothing may count on a later one: the kernel forgets what it could not write.
async fn sync_one<F: Fs>(shared: Arc<Shared<F>>, log: Arc<Log<F>>, base: Offset, kind: Kind) -> Result<(), StoreFault> {
    let cuts = lock(&log.state).cuts;
    let _permit = shared.files.permit(Activity::Sync).await;
    let synced = match shared.files.get(log.id, base, kind).await {
        Ok(file) => sync_file(&file).await,
        Err(error) => Err(error),
    };
    match synced {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !lock(&log.state).holds(base) => {
            probe!("a segment was deleted before its sync");
            Ok(())
        }
        // A start counts what it has found as durable, so that it may be cleaned before it is synced here; and what takes its place is durable as well.
        Err(error) if error.kind() == io::ErrorKind::NotFound && lock(&log.state).is_reshaped_since(cuts) => {
            probe!("a segment was replaced before its sync");
            Ok(())
        }
        Err(error) => {
            probe!("a sync failed");
            Err(log.dir.take_offline(format!("syncing {}: {error}", kind.path(&log.folder, base))))
        }
        Ok(()) => Ok(()),
    }
}
