//! The `Fs` implementation of the faulty disk. Each operation waits for its latency, and then takes
//! effect atomically.

use super::descriptors::{Descriptor, Descriptors};
use super::watch::Change;
use super::{Cost, FaultCounts, Faults, Ino, Latency, NameChange, State, below, folder_of};
use crate::world::decisions::{Decider, Subject};
use crate::world::disk::inode::{Inode, SECTOR};
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_sys::fs::{Entry, File, Fs, Open, Space};
use std::io::{Error, ErrorKind, Result};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The size that a disk without a capacity limit reports.
const UNBOUNDED_BYTES: u64 = 1 << 50;

/// A simulated disk. Clones share the state, which outlives the node that uses it.
#[derive(Clone)]
pub struct Disk {
    pub(super) state: Arc<Mutex<State>>,
    latency: Arc<dyn Latency>,
    /// The incarnation that this handle belongs to. A crash invalidates it.
    incarnation: u64,
    descriptors: Descriptors,
    /// The threads for `together`. `None` on one of them.
    threads: Option<Arc<Semaphore>>,
    /// How many operations have begun.
    operations: Arc<AtomicU32>,
}

/// An open file.
#[derive(Clone)]
pub struct Handle {
    disk: Disk,
    ino: Ino,
    _descriptor: Arc<Descriptor>,
    /// Dropping the last clone releases the lock.
    _lock: Option<Arc<Lock>>,
}

struct Lock {
    disk: Disk,
    path: String,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut state = self.disk.lock_state();
        if state.incarnation == self.disk.incarnation {
            state.locked.remove(&self.path);
        }
    }
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Disk(incarnation {})", self.incarnation)
    }
}

impl Disk {
    /// Creates the empty disk number `disk` of `node`.
    pub fn new(decider: Decider, node: u32, disk: u32, latency: Arc<dyn Latency>) -> Self {
        let loss = decider.stream_of(Subject::Loss { node, disk });
        let torn = decider.stream_of(Subject::Torn { node, disk });
        Self {
            state: Arc::new(Mutex::new(State::new(loss, torn))),
            latency,
            incarnation: 0,
            descriptors: Descriptors::default(),
            threads: threads(),
            operations: Arc::default(),
        }
    }

    /// A panic ends the run. A second one, in a destructor, would abort the whole sweep without
    /// naming the seed.
    pub(super) fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn delay(&self, cost: Cost) {
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.latency.delay(cost).await;
        self.until_unstalled(cost).await;
    }

    /// Crashes the node. With `power`, the machine loses power too, and any unsynced data may be
    /// lost. Invalidates existing handles, and returns the disk for the next incarnation.
    pub fn crash(&self, power: bool) -> Self {
        let mut state = self.lock_state();
        state.crash(!power);
        Self {
            incarnation: state.incarnation,
            descriptors: Descriptors::default(),
            threads: threads(),
            ..self.clone()
        }
    }

    /// Switches faults on or off.
    pub fn faults(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.lock_state().faults);
    }

    /// Fails the creation of files whose names contain `pattern`, as a full disk would. The
    /// metadata log is exempt.
    pub(crate) fn deny_space_for(&self, pattern: Option<&'static str>) {
        self.lock_state().no_space_for = pattern;
    }

    /// Whether that has failed a creation since the last call.
    pub(crate) fn take_denial(&self) -> bool {
        std::mem::take(&mut self.lock_state().has_denied)
    }

    /// Ends the faults that make the disk full.
    pub(crate) fn make_room(&self) {
        self.faults(Faults::make_room);
        self.deny_space_for(None);
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.faults(|faults| *faults = Faults::default());
        self.set_stall(None);
        self.deny_space_for(None);
    }

    /// How often faults took effect.
    pub fn fault_counts(&self) -> FaultCounts {
        self.lock_state().fault_counts
    }

    /// Bytes that are in use.
    pub fn used(&self) -> u64 {
        self.lock_state().used
    }

    /// The former paths of the deleted files that the process keeps open.
    pub(crate) fn deleted_but_open(&self) -> Vec<String> {
        let (open, state) = (self.descriptors.files(), self.lock_state());
        let deleted = open.into_iter().filter(|(ino, _)| state.inodes[*ino].path.is_none());
        // Compaction replaces a file of the same name again and again.
        deleted.map(|(ino, path)| format!("{path}, inode {ino:?}")).collect()
    }

    /// The most files that the process has had open at once, and the last of them.
    #[doc(hidden)]
    #[must_use]
    pub fn peak_descriptors(&self) -> (usize, String) {
        self.descriptors.peak()
    }

    /// All files, with their sizes, in order of their paths.
    pub fn files(&self) -> Vec<(String, u64)> {
        let state = self.lock_state();
        let file = |(path, ino): (&String, &Option<Ino>)| {
            Some((path.clone(), state.inodes[(*ino)?].size()))
        };
        state.names.iter().filter_map(file).collect()
    }

    /// Whether the path of some file satisfies `is_wanted`.
    pub(crate) fn has_file(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.lock_state().names.iter().any(|(path, ino)| ino.is_some() && is_wanted(path))
    }

    /// Whether any segment in `folder` has unsynced bytes.
    #[must_use]
    pub fn has_unsynced(&self, folder: &str) -> bool {
        let state = self.lock_state();
        let is_log = |path: &str| {
            path.ends_with(".log") && path.rsplit_once('/').is_some_and(|(of, _)| of == folder)
        };
        let mut logs = state
            .names
            .iter()
            .filter(|(path, _)| is_log(path))
            .filter_map(|(_, ino)| state.inodes.get((*ino)?));
        logs.any(|log| log.dirty() > 0)
    }

    /// A file's bytes, as the running process sees them.
    #[must_use]
    pub fn content(&self, path: &str) -> Option<Bytes> {
        let state = self.lock_state();
        let ino = (*state.names.get(path)?)?;
        Some(Bytes::copy_from_slice(state.inodes[ino].bytes()))
    }

    /// A file's bytes, if its name and all its bytes would survive a power loss.
    #[must_use]
    pub fn durable_content(&self, path: &str) -> Option<Bytes> {
        let state = self.lock_state();
        let ino = (*state.names.get(path).filter(|ino| state.durable.get(path) == Some(ino))?)?;
        Some(&state.inodes[ino])
            .filter(|file| file.dirty() == 0)
            .map(|file| Bytes::copy_from_slice(file.bytes()))
    }

    /// A file's bytes as of its last sync.
    pub(crate) fn synced_content(&self, path: &str) -> Option<Bytes> {
        let [_, durable] = self.synced_versions(path);
        durable
    }

    /// The synced bytes of the file that has this name, and of the one that a power loss can put
    /// back in its place.
    pub(crate) fn synced_versions(&self, path: &str) -> [Option<Bytes>; 2] {
        let state = self.lock_state();
        [&state.names, &state.durable].map(|names| {
            Some(Bytes::copy_from_slice(state.inodes[(*names.get(path)?)?].synced_bytes()))
        })
    }

    /// The files of a folder with their bytes, as the running process sees them.
    #[must_use]
    pub fn contents(&self, folder: &str) -> Vec<(String, Bytes)> {
        let state = self.lock_state();
        let file = |(path, ino): (&String, &Option<Ino>)| {
            Some((path.clone(), Bytes::copy_from_slice(state.inodes[(*ino)?].bytes())))
        };
        below(&state.names, folder).filter_map(file).collect()
    }

    /// A file's bytes without the effects of bit rot.
    pub(crate) fn written_content(&self, path: &str) -> Option<Bytes> {
        let state = self.lock_state();
        Some(state.inodes[state.file(path).ok()?].written_bytes().into())
    }

    /// The same for the files of a folder.
    pub(crate) fn written_contents(&self, folder: &str) -> Vec<(String, Bytes)> {
        let state = self.lock_state();
        below(&state.names, folder)
            .filter_map(|(path, ino)| {
                Some((path.clone(), state.inodes[(*ino)?].written_bytes().into()))
            })
            .collect()
    }

    /// Durably flips one bit of the byte at `at`.
    pub fn rot(&self, path: &str, at: u64) {
        self.rot_bit(path, at, 4);
    }

    /// The same for one of the byte's eight bits.
    pub(crate) fn rot_bit(&self, path: &str, at: u64, bit: u64) {
        self.inject_corruption(path, |inode| inode.rot(at, 1 << bit));
    }

    /// Flips a bit while no process runs. Like an edit, this does not count as rot.
    pub(crate) fn corrupt_bit(&self, path: &str, at: usize, bit: u64) {
        self.edit(path, |bytes| bytes[at] ^= 1 << bit);
        let mut state = self.lock_state();
        let ino = state.file(path).expect("it was just edited");
        state.change_file(ino, |inode| inode.corrupted_offline.push((at, 1 << bit)));
    }

    /// Whether `corrupt_bit` has changed the file.
    pub(crate) fn is_corrupted_offline(&self, path: &str) -> bool {
        !self.corrupted_positions(path).is_empty()
    }

    /// Whether it has changed any file.
    pub(crate) fn has_corrupt_file(&self) -> bool {
        let state = self.lock_state();
        state.names.values().flatten().any(|ino| !state.inodes[*ino].corrupted_offline.is_empty())
    }

    /// Whether the disk is broken or full.
    pub(crate) fn is_faulty(&self) -> bool {
        let faults = &self.lock_state().faults;
        faults.broken || faults.capacity.is_some() || faults.no_new_files
    }

    /// The positions that `corrupt_bit` has changed.
    pub(crate) fn corrupted_positions(&self, path: &str) -> Vec<usize> {
        let state = self.lock_state();
        state
            .file(path)
            .iter()
            .flat_map(|ino| &state.inodes[*ino].corrupted_offline)
            .map(|(at, _)| *at)
            .collect()
    }

    /// Undoes `corrupt_bit` in a file that has not been written since.
    pub(crate) fn undo_corruption(&self, path: &str) {
        let mut state = self.lock_state();
        let ino = state.file(path).expect("the file exists");
        state.change_file(ino, |inode| {
            for (at, mask) in std::mem::take(&mut inode.corrupted_offline) {
                inode.edit(|bytes| bytes[at] ^= mask);
            }
        });
    }

    /// Durably changes a file while no process runs. This does not count as bit rot, for which the
    /// checks make allowances.
    pub fn edit(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.lock_state();
        let ino = state.file(path).expect("the file exists");
        state.change_file(ino, |inode| inode.edit(change));
        state.notify(path, Change::Tampered);
    }

    /// As after a failed sync without a reboot: the file's unsynced writes stay readable, but never
    /// become durable.
    pub fn forget_writes(&self, path: &str) {
        let mut state = self.lock_state();
        let ino = state.file(path).expect("the file exists");
        state.change_file(ino, |inode| inode.synced(inode.changes(), true));
    }

    /// Removes a file while no process runs, and syncs its folder.
    pub fn remove_externally(&self, path: &str) {
        let mut state = self.lock_state();
        state.notify(path, Change::Tampered);
        state.change(NameChange::Remove { path: path.to_owned() });
        state.sync_names(folder_of(path));
    }

    /// Makes the next `reads` reads of the file return another sector.
    pub fn misdirect(&self, path: &str, reads: u32) {
        self.inject_corruption(path, |inode| inode.misreads = Some(reads));
    }

    fn inject_corruption(&self, path: &str, corrupt: impl FnOnce(&mut Inode)) {
        let mut state = self.lock_state();
        let Some(Some(ino)) = state.names.get(path).copied() else { return };
        corrupt(&mut state.inodes[ino]);
        state.fault_counts.rotten += 1;
    }

    /// Undoes bit rot in the files whose paths begin with `prefix`. Returns whether there was any.
    pub fn restore(&self, prefix: &str) -> bool {
        let State { names, inodes, .. } = &mut *self.lock_state();
        let matching =
            names.iter().filter(|(path, _)| path.starts_with(prefix)).filter_map(|(_, ino)| *ino);
        let mut has_restored = false;
        for ino in matching {
            has_restored |= inodes[ino].restore();
        }
        has_restored
    }

    /// Whether any file still has a flipped bit or a pending misdirected read.
    #[must_use]
    pub(crate) fn is_rotten(&self) -> bool {
        let state = self.lock_state();
        state.fault_counts.rotten > 0
            && state.names.values().flatten().any(|ino| state.inodes[*ino].is_rotten())
    }

    /// The paths of the files that have a flipped bit.
    #[must_use]
    pub fn flipped(&self) -> Vec<String> {
        let state = self.lock_state();
        state
            .names
            .iter()
            .filter(|(_, ino)| ino.is_some_and(|ino| state.inodes[ino].has_flipped()))
            .map(|(path, _)| path.clone())
            .collect()
    }

    fn checked_state(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.lock_state();
        if state.incarnation != self.incarnation {
            return Err(Error::other("the node has crashed"));
        }
        if state.faults.broken { Err(io_error()) } else { Ok(state) }
    }

    fn handle(&self, ino: Ino, path: &str) -> Handle {
        Handle {
            disk: self.clone(),
            ino,
            _descriptor: Arc::new(self.descriptors.open(ino, path)),
            _lock: None,
        }
    }
}

impl State {
    fn file(&self, path: &str) -> Result<Ino> {
        match self.names.get(path) {
            Some(Some(ino)) => Ok(*ino),
            Some(None) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn create_file(&mut self, path: &str) -> Result<Ino> {
        let folder = folder_of(path);
        if !folder.is_empty() && self.names.get(folder) != Some(&None) {
            return Err(ErrorKind::NotFound.into());
        }
        self.check_space_for(path)?;
        let ino = self.inodes.len();
        self.inodes.push(Inode::default());
        self.change(NameChange::Add { path: path.to_owned(), ino: Some(ino) });
        Ok(ino)
    }

    fn check_space_for(&mut self, path: &str) -> Result<()> {
        let is_denied = self
            .no_space_for
            .is_some_and(|pattern| path.contains(pattern) && !path.starts_with(METADATA_FOLDER));
        self.has_denied |= is_denied;
        if self.faults.no_new_files || is_denied {
            self.fault_counts.full += 1;
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Counts down a fault. Returns whether it takes effect.
    fn consume_fault(&mut self, which: fn(&mut Faults) -> &mut u32) -> bool {
        let left = which(&mut self.faults);
        let hit = *left > 0;
        *left -= u32::from(hit);
        self.fault_counts.io_errors += u64::from(hit);
        hit
    }

    fn free(&self) -> u64 {
        self.faults.capacity.map_or(UNBOUNDED_BYTES, |capacity| capacity.saturating_sub(self.used))
    }
}

/// As many as a real node has.
fn threads() -> Option<Arc<Semaphore>> {
    Some(Arc::new(Semaphore::new(24)))
}

fn io_error() -> Error {
    Error::other("an injected I/O error")
}

impl Fs for Disk {
    type File = Handle;

    async fn together<T, W>(&self, work: impl FnOnce(Self) -> W + Send + 'static) -> Result<T>
    where
        T: Send + 'static,
        W: Future<Output = Result<T>> + Send,
    {
        let _thread = match &self.threads {
            Some(threads) => threads.acquire().await.ok(),
            None => None,
        };
        work(Self { threads: None, ..self.clone() }).await
    }

    async fn open(&self, path: &str, mode: Open) -> Result<Handle> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        let existing = state.file(path);
        let ino = match (mode, existing) {
            (Open::Existing | Open::Empty, Ok(ino)) => ino,
            (Open::New, Ok(_)) => return Err(ErrorKind::AlreadyExists.into()),
            (Open::New | Open::Empty, Err(e)) if e.kind() == ErrorKind::NotFound => {
                state.create_file(path)?
            }
            (_, Err(e)) => return Err(e),
        };
        if mode == Open::Empty {
            state.write_file(ino, 0, |inode| inode.set_len(0)).expect("a name has its inode");
        }
        Ok(self.handle(ino, path))
    }

    async fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        if !state.names.contains_key(from) {
            return Err(ErrorKind::NotFound.into());
        }
        if state.names.get(to) == Some(&None)
            && state.names.keys().any(|path| folder_of(path) == to)
        {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        state.change(NameChange::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    async fn remove_file(&self, path: &str) -> Result<()> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        state.file(path)?;
        state.change(NameChange::Remove { path: path.to_owned() });
        Ok(())
    }

    async fn create_dir(&self, path: &str) -> Result<()> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        if state.names.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let folder = folder_of(path);
        if !folder.is_empty() && state.names.get(folder) != Some(&None) {
            return Err(ErrorKind::NotFound.into());
        }
        state.check_space_for(path)?;
        state.change(NameChange::Add { path: path.to_owned(), ino: None });
        Ok(())
    }

    async fn remove_dir(&self, path: &str) -> Result<()> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        if state.names.get(path) != Some(&None) {
            return Err(ErrorKind::NotFound.into());
        }
        if below(&state.names, path).next().is_some() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        state.change(NameChange::Remove { path: path.to_owned() });
        Ok(())
    }

    async fn list(&self, path: &str) -> Result<Vec<Entry>> {
        self.delay(Cost::Meta).await;
        let state = self.checked_state()?;
        if !path.is_empty() && state.names.get(path) != Some(&None) {
            return Err(ErrorKind::NotFound.into());
        }
        let all: Box<dyn Iterator<Item = _> + Send> = if path.is_empty() {
            Box::new(state.names.iter())
        } else {
            Box::new(below(&state.names, path))
        };
        let inside = all.filter(|(other, _)| folder_of(other) == path);
        let entry = |(other, node): (&String, &Option<Ino>)| Entry {
            name: other.rsplit('/').next().expect("a split has a last part").to_owned(),
            is_dir: node.is_none(),
            len: node.map_or(0, |ino| state.inodes[ino].size()),
        };
        Ok(inside.map(entry).collect())
    }

    async fn sync_dir(&self, path: &str) -> Result<()> {
        let count = self.checked_state()?.changes.get(path).map_or(0, Vec::len);
        self.delay(Cost::Sync(64 * count as u64)).await;
        let mut state = self.checked_state()?;
        if state.consume_fault(|faults| &mut faults.failing_syncs) {
            return Err(io_error());
        }
        state.sync_names(path);
        Ok(())
    }

    /// Counts operations, so a commit is slow if many others overlap it.
    fn clock(&self) -> Duration {
        Duration::from_micros(500) * self.operations.load(Ordering::Relaxed)
    }

    async fn space(&self) -> Result<Space> {
        self.delay(Cost::Meta).await;
        let state = self.checked_state()?;
        Ok(Space { total: state.faults.capacity.unwrap_or(UNBOUNDED_BYTES), free: state.free() })
    }

    async fn lock(&self, path: &str) -> Result<Handle> {
        self.delay(Cost::Meta).await;
        let mut state = self.checked_state()?;
        let ino = match state.file(path) {
            Ok(ino) => ino,
            Err(_) => state.create_file(path)?,
        };
        if !state.locked.insert(path.to_owned()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let lock = Lock { disk: self.clone(), path: path.to_owned() };
        Ok(Handle { _lock: Some(Arc::new(lock)), ..self.handle(ino, path) })
    }
}

impl Handle {
    fn change(&self, state: &mut State, from: u64, change: impl FnOnce(&mut Inode)) -> Result<()> {
        state.write_file(self.ino, from, change).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn inode<'a>(&self, state: &'a mut State) -> Result<&'a mut Inode> {
        state.inodes.get_mut(self.ino).ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl File for Handle {
    async fn write_at(&self, at: u64, pieces: &[Bytes]) -> Result<()> {
        let mut bytes = Vec::with_capacity(pieces.iter().map(Bytes::len).sum());
        pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
        self.disk.descriptors.while_writing(self.disk.delay(Cost::Write(bytes.len() as u64))).await;
        let mut state = self.disk.checked_state()?;
        let size = self.inode(&mut state)?.size();
        let growth = (at + bytes.len() as u64).saturating_sub(size);
        let free = state.free();
        // A write of whole sectors does not stop within one.
        let unit = if (at as usize).is_multiple_of(SECTOR) && bytes.len().is_multiple_of(SECTOR) {
            SECTOR
        } else {
            1
        };
        if growth > free {
            state.fault_counts.full += 1;
            // The part that fits is written.
            let kept = bytes.len().saturating_sub((growth - free) as usize);
            bytes.truncate(kept - kept % unit);
            if at <= size + free {
                self.change(&mut state, at, |inode| inode.write(at, bytes))?;
            }
            return Err(ErrorKind::StorageFull.into());
        }
        if state.consume_fault(|faults| &mut faults.failing_writes) {
            let kept = state.torn.fraction_of(bytes.len());
            bytes.truncate(kept - kept % unit);
            self.change(&mut state, at, |inode| inode.write(at, bytes))?;
            return Err(io_error());
        }
        self.change(&mut state, at, |inode| inode.write(at, bytes))
    }

    async fn read_at(&self, at: u64, len: usize) -> Result<Bytes> {
        self.disk.delay(Cost::Read(len as u64)).await;
        let mut state = self.disk.checked_state()?;
        if state.consume_fault(|faults| &mut faults.failing_reads) {
            return Err(io_error());
        }
        Ok(self.inode(&mut state)?.read(at, len).into())
    }

    /// One range in eight has left the page cache.
    fn is_warm(&self, at: u64, len: usize) -> bool {
        !(self.ino as u64 + at + len as u64).is_multiple_of(8)
    }

    async fn warm(&self, _at: u64, len: usize) -> Result<()> {
        self.disk.delay(Cost::Read(len as u64)).await;
        self.disk.checked_state().map(drop)
    }

    async fn set_len(&self, len: u64) -> Result<()> {
        self.disk.delay(Cost::Meta).await;
        let mut state = self.disk.checked_state()?;
        self.change(&mut state, len, |inode| inode.set_len(len))
    }

    async fn sync(&self) -> Result<()> {
        let (count, dirty) = {
            let mut state = self.disk.checked_state()?;
            let inode = self.inode(&mut state)?;
            (inode.changes(), inode.dirty())
        };
        self.disk.delay(Cost::Sync(dirty)).await;
        let mut state = self.disk.checked_state()?;
        let failed = state.consume_fault(|faults| &mut faults.failing_syncs);
        self.inode(&mut state)?.synced(count, failed);
        if failed { Err(io_error()) } else { Ok(()) }
    }

    async fn size(&self) -> Result<u64> {
        self.disk.delay(Cost::Meta).await;
        let mut state = self.disk.checked_state()?;
        Ok(self.inode(&mut state)?.size())
    }
}
