//! The write-ahead journal of a log directory: one sync makes small appends to any number of logs durable (docs/adr/0014).
//!
//! Appends go to their segments at once, and a copy goes to the journal when they are synced. The journal has two files, which successive *generations*
//! use in turn. A *checkpoint* syncs the segments that the previous generation has entries for, and then invalidates its file.
//!
//! Invariant: every valid entry on disk matches its segment, so that replaying it is harmless. [`release`] upholds this for truncation and deletion.

mod frame;
mod leftovers;
mod overlay;
mod reader;
mod replay;
mod staging;

pub use frame::JOURNAL_FILES;
pub(crate) use leftovers::{Leftovers, is_journal_file, journal_files};
pub(crate) use overlay::Overlay;
pub(crate) use replay::replay;
pub(crate) use staging::Staging;

use super::Shared;
use super::dir::Dir;
use super::log::{Job, Log, enqueue};
use super::meta::sync_file;
use super::sync;
use super::tasks::{Signal, at_most, lock};
use crate::sys::fs::{AnyFile, Open, is_full};
use crate::sys::limiter::Limiter;
use bytes::Bytes;
use frame::Entry;
use klamm_core::collections::SortedMap;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::id::{LogId, Offset};
use klamm_core::store::StoreFault;
use klamm_core::{mutant, probe};
use std::io;
use std::sync::{Arc, Mutex};

/// A log with more unsynced bytes than this syncs its own segment, which then costs less than writing them twice.
const LOG_BYTES_MAX: u64 = 64 << 10;
/// The memory for appends that wait for a commit, in one directory.
const STAGED_BYTES_MAX: usize = 8 << 20;
/// A write that begins a page fills it with zeros. Otherwise the kernel would first read the page, if it has left the cache since the file's last use.
static PAGE: [u8; 4 << 10] = [0; 4 << 10];
/// A generation ends at this age at the latest. The kernel may forget a write error of a file that stays closed and unsynced for long.
const AGE_SECONDS_MAX: u32 = 60;
/// The segments that a checkpoint syncs at once. More would delay commits.
const FLUSHES_AT_ONCE: usize = 8;

pub(crate) struct Journal {
    state: Mutex<State>,
    memory: Limiter,
    checkpointed: Signal,
}

struct State {
    /// The size limit of each file. 0 turns the journal off.
    file_bytes: u64,
    /// Added to a generation's number on disk. It is secret, so that no record's content can pass for a frame when a file is reused.
    salt: u64,
    /// The files that exist.
    files: [Option<AnyFile>; 2],
    /// How far each file has been written.
    lengths: [u64; 2],
    /// Whether the directory is below its reserve of free space. A checkpoint then empties its file.
    is_space_low: bool,
    generation: u64,
    /// Where the next frame goes.
    position: u64,
    /// The logs with entries in this generation.
    logs: SortedMap<LogId, Arc<Log>>,
    /// The oldest generation whose file is valid. While it is below `generation`, a checkpoint is running.
    oldest: u64,
    is_checkpoint_wanted: bool,
    /// For how long this generation has had entries.
    age_seconds: u32,
    /// The logs for the next commit.
    waiting: Vec<Arc<Log>>,
    is_committing: bool,
    /// The entries from before the start that wait for logs which have not opened.
    pending: Leftovers,
}

impl Journal {
    pub(crate) fn new() -> Self {
        let state = State {
            file_bytes: 0,
            salt: 0,
            files: [None, None],
            lengths: [0, 0],
            is_space_low: false,
            generation: 0,
            position: 0,
            logs: SortedMap::new(),
            oldest: 0,
            is_checkpoint_wanted: false,
            age_seconds: 0,
            waiting: Vec::new(),
            is_committing: false,
            pending: Leftovers::default(),
        };
        Self { state: Mutex::new(state), memory: Limiter::new(STAGED_BYTES_MAX), checkpointed: Signal::default() }
    }

    pub(crate) fn configure(&self, bytes: u64, salt: u64) {
        let state = &mut *lock(&self.state);
        assert!(state.files[0].is_none(), "the journal is configured before its first use");
        (state.file_bytes, state.salt) = (bytes / 2, salt);
    }

    pub(crate) fn set_pending(&self, pending: Leftovers) {
        lock(&self.state).pending = pending;
    }

    /// Drops its references to logs, which refer to the directory in turn.
    pub(crate) fn clear(&self) {
        let mut state = lock(&self.state);
        let logs = (std::mem::take(&mut state.waiting), std::mem::take(&mut state.logs));
        drop(state);
        drop(logs);
    }
}

/// Records that `pieces` were appended to a segment at a position. The metadata log is always synced itself, since tools read it while the node is down.
pub(crate) fn stage(log: &Log, at: (Offset, u64), pieces: &[Bytes]) {
    let journal = &log.dir.journal;
    let bytes_max = if log.folder == METADATA_FOLDER { 0 } else { LOG_BYTES_MAX.min(lock(&journal.state).file_bytes / 4) };
    let state = &mut *lock(&log.state);
    // Replay skips such a segment. It is the active one only after an interrupted roll.
    if state.body.as_ref().and_then(|body| body.compacted).is_some_and(|compacted| at.0 < compacted.gaps_below) {
        return state.staging.bypass();
    }
    state.staging.push(at, pieces, bytes_max as usize, &journal.memory);
}

/// Adds a log to the next commit.
pub(crate) fn request_commit(shared: &Arc<Shared>, log: &Arc<Log>) {
    lock(&log.dir.journal.state).waiting.push(Arc::clone(log));
    start(shared, &log.dir);
}

/// Called once a second.
pub(crate) fn tick(shared: &Arc<Shared>, dir: &Arc<Dir>) {
    if !lock(&dir.journal.state).logs.is_empty() {
        lock(&dir.journal.state).age_seconds += 1;
        start(shared, dir);
    }
}

/// While space is low, checkpoints follow each other until both files are small.
pub(crate) fn set_space_low(shared: &Arc<Shared>, dir: &Arc<Dir>, is_low: bool) {
    let mut state = lock(&dir.journal.state);
    state.is_space_low = is_low;
    if is_low && state.lengths.iter().any(|len| *len > state.file_bytes / 64) {
        state.is_checkpoint_wanted = true;
        drop(state);
        start(shared, dir);
    }
}

/// Starts the task that writes frames and begins checkpoints, unless it is running.
fn start(shared: &Arc<Shared>, dir: &Arc<Dir>) {
    if std::mem::replace(&mut lock(&dir.journal.state).is_committing, true) {
        return;
    }
    let (again, dir) = (Arc::clone(shared), Arc::clone(dir));
    shared.spawner.spawn(async move {
        loop {
            begin_checkpoint_if_due(&again, &dir);
            let logs = std::mem::take(&mut lock(&dir.journal.state).waiting);
            if logs.is_empty() {
                return lock(&dir.journal.state).is_committing = false;
            }
            commit(&again, &dir, logs).await;
        }
    });
}

/// Writes and syncs one frame. A log that it cannot take syncs its own files.
async fn commit(shared: &Arc<Shared>, dir: &Dir, logs: Vec<Arc<Log>>) {
    let (generation, id, mut room) = {
        let state = lock(&dir.journal.state);
        let room = state.file_bytes.saturating_sub(state.position + frame::HEADER_BYTES as u64);
        (state.generation, state.salt.wrapping_add(state.generation), room)
    };
    let (mut entries, mut syncs) = (Vec::with_capacity(logs.len()), Vec::with_capacity(logs.len()));
    for log in logs {
        let staged = lock(&log.state).staging.staged_bytes();
        let Some(left) = staged.and_then(|bytes| room.checked_sub(Entry::encoded_len(&log.folder, bytes))) else {
            probe!("a log that waited for the journal syncs its own files");
            sync::request_round(shared, &log);
            continue;
        };
        room = left;
        entries.push(lock(&log.state).staging.take(&log.folder, generation));
        lock(&dir.journal.state).logs.entry(log.id).or_insert_with(|| Arc::clone(&log));
        syncs.push(sync::Journaled::begin(log));
    }
    if entries.is_empty() {
        return;
    }
    let outcome = write_frame(dir, generation, frame::encode(id, entries)).await;
    syncs.into_iter().for_each(|sync| sync.finish(shared, outcome.clone()));
}

/// After `StoreFault::Full` the frame may or may not be valid, and the next one overwrites it.
async fn write_frame(dir: &Dir, generation: u64, mut frame: Vec<Bytes>) -> Result<(), StoreFault> {
    dir.offline().map_or(Ok(()), Err)?;
    let (slot, name) = file_of(generation);
    let (file, position, file_bytes) = {
        let state = lock(&dir.journal.state);
        (state.files[slot].clone(), state.position, state.file_bytes)
    };
    let file = match file {
        Some(file) => file,
        None => {
            let file = dir.fs.open(name, Open::Empty).await.map_err(|error| dir.fault("creating", name, &error))?;
            dir.sync_names().await.map_err(|error| dir.take_offline(format!("creating {name}: {error}")))?;
            lock(&dir.journal.state).files[slot].insert(file).clone()
        }
    };
    let end = position + frame.iter().map(|piece| piece.len() as u64).sum::<u64>();
    let page_end = end.next_multiple_of(PAGE.len() as u64);
    if page_end - position >= PAGE.len() as u64 {
        frame.push(Bytes::from_static(&PAGE[..(page_end.min(file_bytes) - end) as usize]));
    }
    file.write_at(position, &frame).await.map_err(|error| dir.fault("writing", name, &error))?;
    if !mutant!(JournalNotSynced) {
        sync_file(&file).await.map_err(|error| dir.take_offline(format!("syncing {name}: {error}")))?;
    }
    let state = &mut *lock(&dir.journal.state);
    (state.position, state.lengths[slot]) = (end, state.lengths[slot].max(end));
    Ok(())
}

fn file_of(generation: u64) -> (usize, &'static str) {
    let slot = usize::from(generation % 2 == 1);
    (slot, JOURNAL_FILES[slot])
}

/// A generation ends when its file is three quarters full. The rest is for commits while the previous checkpoint is still running.
fn begin_checkpoint_if_due(shared: &Arc<Shared>, dir: &Arc<Dir>) {
    let (generation, logs) = {
        let state = &mut *lock(&dir.journal.state);
        let is_due = state.is_checkpoint_wanted || state.age_seconds >= AGE_SECONDS_MAX || state.position > state.file_bytes / 4 * 3;
        if !is_due || state.oldest < state.generation {
            return;
        }
        state.generation += 1;
        (state.position, state.age_seconds, state.is_checkpoint_wanted) = (0, 0, false);
        (state.oldest, std::mem::take(&mut state.logs))
    };
    let (again, dir) = (Arc::clone(shared), Arc::clone(dir));
    shared.spawner.spawn(async move {
        let logs = logs.into_values().filter(|_| !mutant!(JournalCheckpointEarly));
        at_most(FLUSHES_AT_ONCE, logs.map(|log| flush_for_checkpoint(&again, log, generation))).await;
        if dir.offline().is_none()
            && let Err(error) = invalidate(&dir, generation).await
        {
            dir.take_offline(format!("resetting {}: {error}", file_of(generation).1));
        }
        lock(&dir.journal.state).oldest = generation + 1;
        dir.journal.checkpointed.ring();
        start(&again, &dir);
    });
}

async fn flush_for_checkpoint(shared: &Arc<Shared>, log: Arc<Log>, generation: u64) {
    let is_done = || lock(&log.state).staging.unflushed().is_none_or(|(oldest, _)| oldest > generation) || log.dir.offline().is_some();
    if !is_done() {
        // Like any sync, it must not begin during a truncation.
        enqueue(shared, &log, Job::Flush);
        log.idle.until(is_done).await;
    }
}

/// Durably erases the first frame's header, without which no frame of the file counts.
async fn invalidate(dir: &Dir, generation: u64) -> io::Result<()> {
    let (slot, _) = file_of(generation);
    let Some(file) = lock(&dir.journal.state).files[slot].clone() else { return Ok(()) };
    match file.write_at(0, &[Bytes::from_static(&PAGE[..frame::HEADER_BYTES])]).await {
        Err(error) if is_full(&error) => {
            probe!("a journal file is emptied on a full disk");
            file.set_len(0).await?;
        }
        outcome => outcome?,
    }
    sync_file(&file).await?;
    if lock(&dir.journal.state).is_space_low {
        match file.set_len(0).await {
            Ok(()) => lock(&dir.journal.state).lengths[slot] = 0,
            // A full copy-on-write file system can refuse a truncation. A later checkpoint tries again.
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Executes `Job::Flush`: starts a sync of the log's files, if it depends on the journal.
pub(crate) fn begin_flush(shared: &Arc<Shared>, log: &Arc<Log>) {
    if lock(&log.state).staging.unflushed().is_some() {
        lock(&log.state).staging.bypass();
        sync::request_sync(shared, log, None);
    }
}

/// Waits until no segment below `offset` depends on the journal. Only the log's writer may call it.
pub(crate) async fn flush_below(shared: &Arc<Shared>, log: &Arc<Log>, offset: Offset) {
    let is_done = || lock(&log.state).staging.unflushed().is_none_or(|(_, oldest)| oldest >= offset) || log.dir.offline().is_some();
    if !is_done() {
        begin_flush(shared, log);
        log.idle.until(is_done).await;
    }
}

/// Waits until nothing but the caller works on the log's files, and the journal has no entry for them, or the directory is offline. Only the log's
/// writer may call it, and must before bytes or names of segments can be reused.
pub(crate) async fn release(shared: &Arc<Shared>, log: &Arc<Log>) {
    log.alone().await;
    // The checkpoint's own `Job::Flush` would be queued behind the caller.
    flush_below(shared, log, Offset(i64::MAX)).await;
    log.alone().await;
    let newest = lock(&log.state).staging.newest();
    if let Some(newest) = newest.filter(|_| !mutant!(JournalOutlivesTruncation)) {
        checkpoint(shared, &log.dir, newest).await;
    }
    let pending = lock(&log.dir.journal.state).pending.take(&log.folder);
    if let Err(error) = pending.remove(&log.dir.fs).await {
        log.dir.take_offline(format!("removing the pending journal entries of {}: {error}", log.folder));
    }
    lock(&log.state).staging.bypass();
}

/// Waits for the checkpoint of `generation`, and starts it if that is the current one.
async fn checkpoint(shared: &Arc<Shared>, dir: &Arc<Dir>, generation: u64) {
    let journal = &dir.journal;
    if lock(&journal.state).generation == generation {
        probe!("an operation waits for a checkpoint of the journal");
        lock(&journal.state).is_checkpoint_wanted = true;
        start(shared, dir);
    }
    journal.checkpointed.until(|| lock(&journal.state).oldest > generation).await;
}

/// At a clean shutdown, after the last operation: syncs all segments that depend on the journal, and removes it.
pub(crate) async fn close(shared: &Arc<Shared>, dir: &Arc<Dir>) -> Result<(), StoreFault> {
    let generation = {
        let state = lock(&dir.journal.state);
        if state.generation == 0 && state.logs.is_empty() {
            return Ok(());
        }
        state.generation
    };
    checkpoint(shared, dir, generation).await;
    dir.offline().map_or(Ok(()), Err)?;
    replay::remove(&dir.fs).await.map_err(|error| dir.take_offline(format!("removing the journal: {error}")))
}

#[cfg(test)]
mod tests {
    use super::super::space::SpacePolicy;
    use super::super::{Identity, MetaProperties, Options, Store, contract, format, open};
    use super::*;
    use crate::sys::fs::Disk;
    use klamm_core::id::{BrokerId, DirId, Ticket, Uuid};
    use klamm_core::store::op::StoreOp;

    async fn run(store: &mut Store<Disk>, op: StoreOp) {
        store.start(Ticket(1), op);
        store.completion().await.1.unwrap();
    }

    #[tokio::test]
    async fn both_files_are_emptied_when_the_directory_is_below_its_reserve() {
        let root = std::env::temp_dir().join(format!("klamm-journal-{}", std::process::id()));
        let (disk, dir, log) = (Disk::new(&root).unwrap(), DirId(0), LogId(0));
        let owner = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
        format(&disk, &MetaProperties { owner: owner.clone(), directory: Uuid([1; 16]) }).await.unwrap();
        let mut store = open(vec![(dir, disk)], &owner, Options::default()).await.store;
        store.use_journal(64 << 10, 7);
        run(&mut store, StoreOp::Create { log, dir, name: "t-0".to_owned(), topic: Uuid([2; 16]) }).await;
        for at in 0..12 {
            run(&mut store, StoreOp::Append { log, at: Offset(at), batches: vec![contract::batch(at, 1, 1, 1000, 4000)] }).await;
            run(&mut store, StoreOp::Sync { log }).await;
            run(&mut store, StoreOp::Space { dir }).await;
        }
        let lengths = || JOURNAL_FILES.map(|name| std::fs::metadata(root.join(name)).unwrap().len());
        assert!(!lengths().contains(&0), "{:?}", lengths());

        store.set_space_policy(SpacePolicy::new(u64::MAX, 0));
        for _ in 0..6000 {
            if lengths() != [0, 0] {
                run(&mut store, StoreOp::Space { dir }).await;
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        }
        assert_eq!(lengths(), [0, 0]);
        std::fs::remove_dir_all(&root).unwrap();
    }
}
