//! The write-ahead journal of a log directory: one sync makes small appends to any number of logs
//! durable (docs/internals/adr/0014).
//!
//! Appends go to their segments at once, and a copy goes to the journal when they are synced. The
//! journal has two files, which successive *generations* use in turn. A *checkpoint* syncs the
//! segments that the previous generation has entries for, and then invalidates its file.
//!
//! Invariant: every valid entry on disk matches its segment, so that replaying it is harmless.
//! [`Committer::release`] upholds this for truncation and deletion.

use super::{Committer, acknowledge, record_sync};
use crate::format::io::sync_file;
use crate::journal::Leftovers;
use crate::journal::frame::{self, Entry};
use crate::journal::{self, JOURNAL_FILES, JournalCounters};
use crate::log::{Log, SyncRequests};
use crate::segment::segments::Round;
use crate::tasks::{Signal, at_most, lock};
use bytes::Bytes;
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::{guard, mutant, probe};
use klamm_sys::fs::{AnyFile, Open, is_full};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// A write that begins a page fills it with zeros. Otherwise the kernel would first read the page,
/// if it has left the cache since the file's last use.
static PAGE: [u8; 4 << 10] = [0; 4 << 10];
/// A generation ends at this age at the latest. The kernel may forget a write error of a file that
/// stays closed and unsynced for long.
const AGE_SECONDS_MAX: u32 = 60;
/// The most segments that a checkpoint syncs at once. It takes fewer while commits are slow, unless
/// an operation waits for it.
const FLUSHES_AT_ONCE: usize = 8;
/// A file grows by this many zeros at a time, so that the commits in between change no file system
/// metadata.
const PREWRITE_BYTES: u64 = 256 << 10;

pub(super) struct Journal {
    state: Mutex<State>,
    checkpointed: Signal,
    counters: Arc<JournalCounters>,
}

struct State {
    /// The size limit of each file. 0 turns the journal off.
    file_bytes: u64,
    /// The files that exist.
    files: [Option<AnyFile>; 2],
    /// How far each file has been written.
    lengths: [u64; 2],
    /// Whether the directory is below its reserve of free space. A checkpoint then empties its
    /// file.
    is_space_low: bool,
    generation: u64,
    /// Where the next frame goes.
    position: u64,
    /// The logs with entries in this generation.
    logs: SortedMap<LogId, Arc<Log>>,
    /// The oldest generation whose file is valid. While it is below `generation`, a checkpoint is
    /// running.
    oldest: u64,
    is_checkpoint_wanted: bool,
    /// Operations wait for the checkpoints of the generations below this one.
    awaited_below: u64,
    /// For how long this generation has had entries.
    age_seconds: u32,
    /// The logs for the next commit.
    waiting: Vec<Arc<Log>>,
    is_committing: bool,
    /// The entries from before the start that wait for logs which have not opened.
    pending: Leftovers,
}

impl Journal {
    pub(super) fn new(file_bytes: u64, pending: Leftovers) -> Self {
        let state = State {
            file_bytes,
            files: [None, None],
            lengths: [0, 0],
            is_space_low: false,
            generation: 0,
            position: 0,
            logs: SortedMap::new(),
            oldest: 0,
            is_checkpoint_wanted: false,
            awaited_below: 0,
            age_seconds: 0,
            waiting: Vec::new(),
            is_committing: false,
            pending,
        };
        Self { state: Mutex::new(state), checkpointed: Signal::default(), counters: Arc::default() }
    }

    pub(super) fn clear(&self) {
        let mut state = lock(&self.state);
        let logs = (std::mem::take(&mut state.waiting), std::mem::take(&mut state.logs));
        drop(state);
        drop(logs);
    }
}

impl Committer {
    fn journal(&self) -> MutexGuard<'_, State> {
        lock(&self.journal.state)
    }

    pub(crate) fn journal_counters(&self) -> Arc<JournalCounters> {
        Arc::clone(&self.journal.counters)
    }

    /// Adds a log to the next commit.
    pub(super) fn request_commit(self: &Arc<Self>, log: &Arc<Log>) {
        self.journal().waiting.push(Arc::clone(log));
        self.start();
    }

    /// Called once a second.
    pub(crate) fn tick(self: &Arc<Self>) {
        if !self.journal().logs.is_empty() {
            self.journal().age_seconds += 1;
            self.start();
        }
    }

    /// While space is low, checkpoints follow each other until both files are small.
    pub(crate) fn set_space_low(self: &Arc<Self>, is_low: bool) {
        let mut state = self.journal();
        state.is_space_low = is_low;
        if is_low && state.lengths.iter().any(|len| *len > state.file_bytes / 64) {
            state.is_checkpoint_wanted = true;
            drop(state);
            self.start();
        }
    }

    /// Starts the task that writes frames and begins checkpoints, unless it is running.
    fn start(self: &Arc<Self>) {
        if std::mem::replace(&mut self.journal().is_committing, true) {
            return;
        }
        let this = Arc::clone(self);
        self.cx.spawner.spawn(async move {
            loop {
                this.begin_checkpoint_if_due();
                let logs = std::mem::take(&mut this.journal().waiting);
                if logs.is_empty() {
                    return this.journal().is_committing = false;
                }
                this.commit(logs).await;
            }
        });
    }

    /// Writes and syncs one frame. A log that it cannot take syncs its own files.
    async fn commit(self: &Arc<Self>, logs: Vec<Arc<Log>>) {
        let (generation, id, mut room) = {
            let state = self.journal();
            let room = state.file_bytes.saturating_sub(state.position + frame::HEADER_BYTES as u64);
            // The salt is secret, so that no record's content can pass for a frame when a file is
            // reused.
            (state.generation, self.cx.options.salt.wrapping_add(state.generation), room)
        };
        let (mut entries, mut syncs) =
            (Vec::with_capacity(logs.len()), Vec::with_capacity(logs.len()));
        for log in logs {
            let staged = log.staging().staged_bytes();
            let Some(left) =
                staged.and_then(|bytes| room.checked_sub(Entry::encoded_len(&log.folder, bytes)))
            else {
                probe!("a log that waited for the journal syncs its own files");
                self.journal.counters.overflows.add(1);
                self.request_round(&log);
                continue;
            };
            room = left;
            entries.push(log.staging().take(&log.folder, generation));
            self.journal().logs.entry(log.id).or_insert_with(|| Arc::clone(&log));
            let round =
                log.state().segments().expect("a log with staged appends is open").journal_round();
            log.syncs().begin_round();
            let requests = log.syncs().take_requests();
            syncs.push((log, requests, round));
        }
        if entries.is_empty() {
            return;
        }
        let outcome = self.write_frame(generation, frame::encode(id, entries)).await;
        if outcome.is_ok() {
            self.journal.counters.commits.add(1);
            self.journal.counters.entries.add(syncs.len() as u64);
        }
        for (log, requests, round) in syncs {
            self.on_committed(log, requests, round, outcome.clone());
        }
    }

    fn on_committed(
        self: &Arc<Self>,
        log: Arc<Log>,
        requests: SyncRequests,
        round: Round,
        outcome: Result<(), StoreFault>,
    ) {
        let is_full = outcome == Err(StoreFault::Full);
        mutant!(JournalFullAcked, let outcome = if is_full { Ok(()) } else { outcome });
        if guard!(JournalFullAcked, is_full) {
            probe!("a commit of the journal does not fit the disk");
            self.journal.counters.overflows.add(1);
            log.syncs().put_back(requests);
            return self.request_round(&log);
        }
        // It may have to wait for a sealed segment, which must not delay the next commit.
        let this = Arc::clone(self);
        self.cx.spawner.spawn(async move {
            let outcome = match record_sync(&log, &round, outcome).await {
                Ok(()) => acknowledge(&log, &round).await,
                Err(fault) => Err(fault),
            };
            this.complete(&log, requests, outcome);
        });
    }

    /// After `StoreFault::Full` the frame may or may not be valid, and the next one overwrites it.
    async fn write_frame(&self, generation: u64, mut frame: Vec<Bytes>) -> Result<(), StoreFault> {
        let dir = &self.cx.dir;
        dir.check_online()?;
        let (slot, name) = file_of(generation);
        let (file, position, file_bytes) = {
            let state = self.journal();
            (state.files[slot].clone(), state.position, state.file_bytes)
        };
        let file = match file {
            Some(file) => file,
            None => {
                let file = dir
                    .fs
                    .open(name, Open::Empty)
                    .await
                    .map_err(|error| dir.fault("creating", name, &error))?;
                dir.sync_names()
                    .await
                    .map_err(|error| dir.take_offline(format!("creating {name}: {error}")))?;
                self.journal().files[slot].insert(file).clone()
            }
        };
        let end = position + frame.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let page_end = end.next_multiple_of(PAGE.len() as u64);
        if page_end - position >= PAGE.len() as u64 {
            frame.push(Bytes::from_static(&PAGE[..(page_end.min(file_bytes) - end) as usize]));
        }
        file.write_at(position, &frame)
            .await
            .map_err(|error| dir.fault("writing", name, &error))?;
        let zeros = self
            .prewrite(&file, slot, end)
            .await
            .map_err(|error| dir.fault("writing", name, &error))?;
        let began = self.cx.pacer().now();
        let failed = |error| dir.take_offline(format!("syncing {name}: {error}"));
        guard!(JournalNotSynced, sync_file(&file).await.map_err(failed)?);
        self.cx.pacer().on_committed(began);
        if zeros > 0 {
            // The page cache holds them in large folios, of which each commit would write a whole
            // one.
            file.evict(page_end, zeros);
        }
        self.journal.counters.bytes.add(end - position);
        let state = &mut *self.journal();
        (state.position, state.lengths[slot]) =
            (end, state.lengths[slot].max(if zeros > 0 { page_end + zeros } else { end }));
        Ok(())
    }

    /// If the frame that ends at `end` has made its file longer, adds zeros from the next page on.
    /// Returns how many, though they may not have fit.
    async fn prewrite(&self, file: &AnyFile, slot: usize, end: u64) -> io::Result<u64> {
        let (page, from) = (PAGE.len() as u64, end.next_multiple_of(PAGE.len() as u64));
        let pages = {
            let state = self.journal();
            let is_due = end > state.lengths[slot] && !state.is_space_low;
            if is_due {
                PREWRITE_BYTES.min(state.file_bytes / 8).min(state.file_bytes.saturating_sub(from))
                    / page
            } else {
                0
            }
        };
        if pages > 0 {
            probe!("the journal is prewritten");
            let written =
                file.write_at(from, &vec![Bytes::from_static(&PAGE); pages as usize]).await;
            written.or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })?;
        }
        Ok(pages * page)
    }

    /// A generation ends when its file is three quarters full. The rest is for commits while the
    /// previous checkpoint is still running.
    fn begin_checkpoint_if_due(self: &Arc<Self>) {
        let (generation, logs) = {
            let state = &mut *self.journal();
            let is_due = state.is_checkpoint_wanted
                || state.age_seconds >= AGE_SECONDS_MAX
                || state.position > state.file_bytes / 4 * 3;
            if !is_due || state.oldest < state.generation {
                return;
            }
            state.generation += 1;
            (state.position, state.age_seconds, state.is_checkpoint_wanted) = (0, 0, false);
            (state.oldest, std::mem::take(&mut state.logs))
        };
        let this = Arc::clone(self);
        self.cx.spawner.spawn(async move {
            let mut logs = guard!(JournalCheckpointEarly, logs).into_values().peekable();
            while logs.peek().is_some() {
                let count = if this.is_checkpoint_urgent(generation) {
                    usize::MAX
                } else {
                    this.cx.pacer().operations()
                };
                let flushes: Vec<_> = logs
                    .by_ref()
                    .take(count)
                    .map(|log| this.flush_for_checkpoint(log, generation))
                    .collect();
                at_most(FLUSHES_AT_ONCE, flushes).await;
            }
            if this.cx.dir.offline().is_none()
                && let Err(error) = this.invalidate(generation).await
            {
                this.cx.dir.take_offline(format!("resetting {}: {error}", file_of(generation).1));
            }
            this.journal.counters.checkpoints.add(this.cx.dir.offline().is_none().into());
            this.journal().oldest = generation + 1;
            this.journal.checkpointed.notify();
            this.start();
        });
    }

    /// Whether an operation waits for the checkpoint of `generation`, or the next generation's file
    /// is filling up.
    fn is_checkpoint_urgent(&self, generation: u64) -> bool {
        let state = self.journal();
        generation < state.awaited_below || state.position > state.file_bytes / 4
    }

    async fn flush_for_checkpoint(self: &Arc<Self>, log: Arc<Log>, generation: u64) {
        let is_done = || {
            log.staging().unflushed().is_none_or(|(oldest, _)| oldest > generation)
                || log.dir.offline().is_some()
        };
        if !is_done() {
            // Like any sync, it must not begin during a truncation.
            let this = Arc::clone(self);
            log.enqueue_call(move |log| this.begin_flush(log));
            log.idle.until(is_done).await;
        }
    }

    /// Durably erases the first frame's header, without which no frame of the file counts.
    ///
    /// It begins at the version, because a write that failed after erasing only the checksum would
    /// look like corruption.
    async fn invalidate(&self, generation: u64) -> io::Result<()> {
        let (slot, _) = file_of(generation);
        let Some(file) = self.journal().files[slot].clone() else { return Ok(()) };
        match file
            .write_at(frame::VERSION_AT, &[Bytes::from_static(&PAGE[..frame::HEADER_BYTES])])
            .await
        {
            Err(error) if is_full(&error) => {
                probe!("a journal file is emptied on a full disk");
                file.set_len(0).await?;
            }
            outcome => outcome?,
        }
        sync_file(&file).await?;
        if self.journal().is_space_low {
            match file.set_len(0).await {
                Ok(()) => self.journal().lengths[slot] = 0,
                // A full copy-on-write file system can refuse a truncation. A later checkpoint
                // tries again.
                Err(error) if is_full(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Starts a sync of the log's files, if it depends on the journal. Only the log's writer may
    /// call it.
    fn begin_flush(self: &Arc<Self>, log: &Arc<Log>) {
        if log.staging().unflushed().is_some() {
            log.staging().bypass();
            self.request_sync(log, None);
        }
    }

    /// Waits until no segment below `offset` depends on the journal. Only the log's writer may call
    /// it.
    pub(crate) async fn flush_below(self: &Arc<Self>, log: &Arc<Log>, offset: Offset) {
        let is_done = || {
            log.staging().unflushed().is_none_or(|(_, oldest)| oldest >= offset)
                || log.dir.offline().is_some()
        };
        if !is_done() {
            self.begin_flush(log);
            log.idle.until(is_done).await;
        }
    }

    /// Waits until nothing but the caller works on the log's files, and the journal has no entry
    /// for them, or the directory is offline. Only the log's writer may call it, and must before
    /// bytes or names of segments can be reused.
    pub(crate) async fn release(self: &Arc<Self>, log: &Arc<Log>) {
        log.quiesce().await;
        // The checkpoint's own flush would be queued behind the caller.
        self.flush_below(log, Offset(i64::MAX)).await;
        log.quiesce().await;
        let newest = log.staging().newest();
        if let Some(newest) = guard!(JournalOutlivesTruncation, newest) {
            self.checkpoint(newest).await;
        }
        let pending = self.journal().pending.take(&log.folder);
        if let Err(error) = pending.remove(&log.dir.fs).await {
            log.dir.take_offline(format!(
                "removing the pending journal entries of {}: {error}",
                log.folder
            ));
        }
        log.staging().bypass();
    }

    /// Waits for the checkpoint of `generation`, and starts it if that is the current one.
    async fn checkpoint(self: &Arc<Self>, generation: u64) {
        let awaited_below = self.journal().awaited_below;
        self.journal().awaited_below = awaited_below.max(generation + 1);
        if self.journal().generation == generation {
            probe!("an operation waits for a checkpoint of the journal");
            self.journal().is_checkpoint_wanted = true;
            self.start();
        }
        self.journal.checkpointed.until(|| self.journal().oldest > generation).await;
    }

    /// At a clean shutdown, after the last operation: syncs all segments that depend on the
    /// journal, and removes it.
    pub(crate) async fn close_journal(self: &Arc<Self>) -> Result<(), StoreFault> {
        let generation = {
            let state = self.journal();
            if state.generation == 0 && state.logs.is_empty() {
                return Ok(());
            }
            state.generation
        };
        self.checkpoint(generation).await;
        let dir = &self.cx.dir;
        dir.check_online()?;
        journal::remove(&dir.fs)
            .await
            .map_err(|error| dir.take_offline(format!("removing the journal: {error}")))
    }
}

fn file_of(generation: u64) -> (usize, &'static str) {
    let slot = usize::from(generation % 2 == 1);
    (slot, JOURNAL_FILES[slot])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, MetaProperties, Options, SpacePolicy, Store, contract, format, open};
    use klamm_log::store::StoreOp;
    use klamm_protocol::id::{BrokerId, DirId, Ticket, Uuid};
    use klamm_sys::fs::{AnyFs, Disk};

    async fn run(store: &mut Store, op: StoreOp) {
        store.start(Ticket(1), op);
        store.completion().await.1.unwrap();
    }

    #[tokio::test]
    async fn both_files_are_emptied_when_the_directory_is_below_its_reserve() {
        let root = tempfile::tempdir().unwrap();
        let (disk, dir, log) = (Disk::new(root.path()).unwrap(), DirId(0), LogId(0));
        let owner = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
        format(
            &AnyFs::new(disk.clone()),
            &MetaProperties { owner: owner.clone(), directory: Uuid([1; 16]) },
        )
        .await
        .unwrap();
        let space_policy = SpacePolicy::new(1, 0);
        let options =
            Options { journal_bytes: 64 << 10, salt: 7, space_policy, ..Options::DEFAULT };
        let mut store = open(vec![(dir, AnyFs::new(disk.clone()))], &owner, options).await.store;
        run(&mut store, StoreOp::Create { log, dir, name: "t-0".to_owned(), topic: Uuid([2; 16]) })
            .await;
        for at in 0..12 {
            run(
                &mut store,
                StoreOp::Append {
                    log,
                    at: Offset(at),
                    batches: vec![contract::batch(at, 1, 1, 1000, 4000)],
                },
            )
            .await;
            run(&mut store, StoreOp::Sync { log }).await;
            run(&mut store, StoreOp::Space { dir }).await;
        }
        let lengths =
            || JOURNAL_FILES.map(|name| std::fs::metadata(root.path().join(name)).unwrap().len());
        assert!(!lengths().contains(&0), "{:?}", lengths());
        let (_, counters) = store.journal_counters().remove(0);
        let (commits, entries, bytes) =
            (counters.commits.get(), counters.entries.get(), counters.bytes.get());
        assert!(
            commits == entries && (commits * 4000..commits * 4300).contains(&bytes),
            "{counters:?}"
        );
        assert!((7..=12).contains(&(commits + counters.overflows.get())), "{counters:?}");

        disk.set_full(true);
        for _ in 0..6000 {
            if lengths() != [0, 0] {
                run(&mut store, StoreOp::Space { dir }).await;
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        }
        assert_eq!(lengths(), [0, 0]);
        assert!(counters.checkpoints.get() > 0);
    }
}
