//! The faulty disk: an `Fs` that loses unsynced data, tears and reorders writes, fails, fills up
//! and is slow. It is independent of the log format.
//!
//! A write is readable when its future completes, and durable when a sync that began later has
//! completed. A name is durable when its folder has been synced.
//!
//! What survives a power loss is drawn from the disk's own random stream:
//! - For each file, either any subset of the unsynced writes in any order, with the last one torn
//!   at a sector boundary, or any subset of their sectors.
//! - For each folder, any prefix of the unsynced changes to its names.
//!
//! After a failed sync, the bytes that it covered stay readable but never become durable, as in
//! Linux. A caller that trusts a second sync loses them.

mod copy;
mod descriptors;
mod fs;
mod inode;
mod sectors;
mod stall;
pub(crate) mod watch;

pub(crate) use copy::DiskCopy;
pub use fs::{Disk, Handle};
pub(crate) use inode::{Inode, SECTOR};
pub(crate) use stall::Stall;

use crate::random::Random as _;
use crate::world::decisions::DecisionStream;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::rng;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;

/// The kind and size of a disk operation, which determine its latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cost {
    /// An operation on names or sizes.
    Meta,
    /// A read of this many bytes.
    Read(u64),
    /// A write of this many bytes to the page cache.
    Write(u64),
    /// A sync of this many bytes.
    Sync(u64),
}

/// Simulates the latency of a disk. Each tier has an implementation.
pub trait Latency: Send + Sync + 'static {
    /// Completes when an operation of that cost is done.
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Faults that are switched on. All off by default.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// This many of the next syncs fail, and lose the data that they covered.
    pub failing_syncs: u32,
    /// This many of the next writes fail after a partial write.
    pub failing_writes: u32,
    /// This many of the next reads fail.
    pub failing_reads: u32,
    /// The size of the disk in bytes, if limited.
    pub capacity: Option<u64>,
    /// The disk is out of inodes: no file can be created, but existing ones can be written.
    pub no_new_files: bool,
    /// All operations fail.
    pub broken: bool,
}

impl Faults {
    /// Ends the faults that make the disk full.
    pub fn make_room(&mut self) {
        (self.capacity, self.no_new_files) = (None, false);
    }
}

/// How often each fault took effect, and what was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Crashes that lost at least one unsynced write.
    pub lost_writes: u64,
    /// Writes that a crash tore.
    pub torn_writes: u64,
    /// Names that a crash lost.
    pub lost_names: u64,
    /// Syncs, writes and reads that failed.
    pub io_errors: u64,
    /// Writes that found the disk full.
    pub full: u64,
    /// Injected bit flips and misdirected reads.
    pub rotten: u64,
}

impl FaultCounts {
    /// The sum of the counts of two disks.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            lost_writes: self.lost_writes + other.lost_writes,
            torn_writes: self.torn_writes + other.torn_writes,
            lost_names: self.lost_names + other.lost_names,
            io_errors: self.io_errors + other.io_errors,
            full: self.full + other.full,
            rotten: self.rotten + other.rotten,
        }
    }

    /// Whether a crash lost anything unsynced.
    #[must_use]
    pub(crate) fn has_lost(&self) -> bool {
        self.lost_writes > 0 || self.torn_writes > 0 || self.lost_names > 0
    }
}

/// An index into `State::inodes`.
type Ino = usize;

/// A change of a folder's names that is not durable yet.
#[derive(Clone, Debug)]
enum NameChange {
    Add { path: String, ino: Option<Ino> },
    Remove { path: String },
    Rename { from: String, to: String },
}

/// The contents of the disk.
#[derive(Debug)]
struct State {
    /// Decides what survives a power loss.
    loss: DecisionStream,
    /// Decides how much of a failed write takes effect.
    torn: DecisionStream,
    /// Incremented by each crash, which invalidates older handles.
    incarnation: u64,
    /// Every file that was ever created.
    inodes: Vec<Inode>,
    /// The inode of each path, as the running process sees it. Folders have none.
    names: SortedMap<String, Option<Ino>>,
    /// The same without the unsynced changes.
    durable: SortedMap<String, Option<Ino>>,
    /// Unsynced changes in order, by folder.
    changes: SortedMap<String, Vec<NameChange>>,
    locked: BTreeSet<String>,
    faults: Faults,
    gate: stall::Gate,
    /// There is no space for new files whose names contain this, outside the metadata log's folder.
    no_space_for: Option<&'static str>,
    /// Whether that has failed a creation since the last `take_denial`.
    has_denied: bool,
    fault_counts: FaultCounts,
    /// The total size of all linked files. Cached, because every write to a nearly full disk needs
    /// it.
    used: u64,
    watcher: Option<Box<dyn watch::Watcher>>,
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}

/// The entries below `folder`. Uses a range, because a run may have thousands of files.
fn below<'a, T>(
    names: &'a SortedMap<String, T>,
    folder: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    // `0` follows `/`.
    names.range([folder, "/"].concat()..[folder, "0"].concat())
}

/// `path`, if it exists, and everything below it.
fn from_path<T>(names: &SortedMap<String, T>, path: &str) -> Vec<String> {
    let itself = names.get_key_value(path);
    itself.into_iter().chain(below(names, path)).map(|(path, _)| path.clone()).collect()
}

/// Moves `from`, and everything below it, to `to`.
fn rename_in(names: &mut SortedMap<String, Option<Ino>>, from: &str, to: &str) {
    if let Some(file) = names.get(from).copied().flatten() {
        names.remove(from);
        names.insert(to.to_owned(), Some(file));
        return;
    }
    for path in from_path(names, from) {
        let node = names.remove(&path).expect("listed above");
        names.insert(format!("{to}{}", &path[from.len()..]), node);
    }
}

impl State {
    fn new(loss: DecisionStream, torn: DecisionStream) -> Self {
        Self {
            loss,
            torn,
            incarnation: 0,
            inodes: Vec::new(),
            names: SortedMap::new(),
            durable: SortedMap::new(),
            changes: SortedMap::new(),
            locked: BTreeSet::new(),
            faults: Faults::default(),
            gate: stall::Gate::default(),
            no_space_for: None,
            has_denied: false,
            fault_counts: FaultCounts::default(),
            used: 0,
            watcher: None,
        }
    }

    /// Recomputes the total size of all linked files.
    fn count_used(&self) -> u64 {
        self.names.values().flatten().map(|ino| self.inodes[*ino].size()).sum()
    }

    /// Changes a file's bytes.
    fn change_file(&mut self, ino: Ino, change: impl FnOnce(&mut Inode)) -> Option<()> {
        let inode = self.inodes.get_mut(ino)?;
        let before = inode.size();
        change(inode);
        if inode.path.is_some() {
            self.used = self.used - before + inode.size();
        }
        Some(())
    }

    fn record_path(&mut self, path: &str) {
        if let Some(Some(ino)) = self.names.get(path) {
            self.inodes[*ino].path = Some(path.into());
        }
    }

    /// Removes a file's name. Open handles can still access it.
    fn unlink(&mut self, path: &str) {
        let Some(Some(ino)) = self.names.remove(path) else { return };
        let inode = &mut self.inodes[ino];
        inode.path = None;
        self.used -= inode.size();
    }

    /// Applies a name change for the running process, and records it as unsynced in its folder.
    fn change(&mut self, change: NameChange) {
        let folder = match &change {
            NameChange::Add { path, ino } => {
                if ino.is_none() {
                    self.forget_removed_folder(path);
                }
                self.names.insert(path.clone(), *ino);
                self.record_path(path);
                folder_of(path)
            }
            NameChange::Remove { path } => {
                self.unlink(path);
                self.notify(path, watch::Change::Removed);
                folder_of(path)
            }
            NameChange::Rename { from, to } => {
                self.unlink(to);
                if self.names.get(from) == Some(&None) {
                    rename_in_keys(&mut self.changes, from, to);
                }
                rename_in(&mut self.names, from, to);
                from_path(&self.names, to).iter().for_each(|path| self.record_path(path));
                self.notify(to, watch::Change::Replaced);
                self.notify(from, watch::Change::Removed);
                folder_of(to)
            }
        };
        self.changes.entry(folder.to_owned()).or_default().push(change);
    }

    /// A new folder does not inherit the unsynced entries of a removed one with its name.
    fn forget_removed_folder(&mut self, path: &str) {
        let is_renamed =
            |change: &NameChange| matches!(change, NameChange::Rename { from, .. } if from == path);
        if !self.changes.get(folder_of(path)).is_some_and(|changes| changes.iter().any(is_renamed))
        {
            self.changes.remove(path);
            for entry in from_path(&self.durable, path).iter().filter(|it| *it != path) {
                _ = self.durable.remove(entry);
            }
        }
    }

    /// Makes a folder's pending changes durable.
    fn sync_names(&mut self, folder: &str) {
        for change in self.changes.remove(folder).unwrap_or_default() {
            self.make_durable(change);
        }
    }

    fn make_durable(&mut self, change: NameChange) {
        match change {
            NameChange::Add { path, ino } => drop(self.durable.insert(path, ino)),
            NameChange::Remove { path } => drop(self.durable.remove(&path)),
            NameChange::Rename { from, to } => {
                self.durable.remove(&to);
                rename_in(&mut self.durable, &from, &to);
            }
        }
    }

    /// Simulates a power loss: keeps the durable state and a random part of the rest. With
    /// `keep_all`, only the process crashes and nothing is lost.
    fn crash(&mut self, keep_all: bool) {
        self.incarnation += 1;
        self.locked.clear();
        if keep_all {
            // The page cache outlives the process, but the crash makes nothing durable.
            return;
        }
        // Each file and folder has its own stream, so that their outcomes are independent.
        let salt = self.loss.rng().random();
        let paths: SortedMap<Ino, String> = self
            .durable
            .iter()
            .chain(&self.names)
            .filter_map(|(path, ino)| Some(((*ino)?, path.clone())))
            .collect();
        let folders: Vec<String> = self.changes.keys().cloned().collect();
        for folder in folders {
            let mut changes = self.changes.remove(&folder).expect("listed above");
            let kept = rng::stream(salt, &format!("{folder}/")).random_range(0..=changes.len());
            self.fault_counts.lost_names += (changes.len() - kept) as u64;
            changes.truncate(kept);
            changes.into_iter().for_each(|change| self.make_durable(change));
        }
        for (ino, inode) in self.inodes.iter_mut().enumerate() {
            let lost =
                inode.crash(|| rng::stream(salt, paths.get(&ino).map_or("", String::as_str)));
            self.fault_counts.lost_writes += u64::from(lost.writes > 0);
            self.fault_counts.torn_writes += lost.torn;
        }
        // Drop the names whose folder was lost.
        let names = std::mem::take(&mut self.durable);
        self.durable = names
            .iter()
            .filter(|(path, _)| has_folders(path, &names))
            .map(|(path, node)| (path.clone(), *node))
            .collect();
        self.names = self.durable.clone();
        let alive: SortedSet<Ino> = self.names.values().flatten().copied().collect();
        for ino in (0..self.inodes.len()).filter(|ino| !alive.contains(ino)) {
            self.inodes[ino] = Inode::default();
        }
        names.keys().for_each(|path| self.record_path(path));
        self.used = self.count_used();
    }
}

fn has_folders(path: &str, names: &SortedMap<String, Option<Ino>>) -> bool {
    let folder = folder_of(path);
    folder.is_empty() || (names.contains_key(folder) && has_folders(folder, names))
}

/// Moves the unsynced changes of a renamed folder to its new name.
fn rename_in_keys(changes: &mut SortedMap<String, Vec<NameChange>>, from: &str, to: &str) {
    for folder in from_path(changes, from) {
        let list = changes.remove(&folder).expect("listed above");
        let renamed = |path: &str| {
            if path == from || is_below(path, from) {
                format!("{to}{}", &path[from.len()..])
            } else {
                path.to_owned()
            }
        };
        let list = list.into_iter().map(|change| match change {
            NameChange::Add { path, ino } => NameChange::Add { path: renamed(&path), ino },
            NameChange::Remove { path } => NameChange::Remove { path: renamed(&path) },
            NameChange::Rename { from, to } => {
                NameChange::Rename { from: renamed(&from), to: renamed(&to) }
            }
        });
        changes.insert(renamed(&folder), list.collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::decisions::Decider;
    use bytes::Bytes;
    use klamm_sys::fs::{File as _, Fs as _, Open};
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    struct NoLatency;

    impl Latency for NoLatency {
        fn delay(&self, _: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
            Box::pin(std::future::ready(()))
        }
    }

    fn block_on<T>(work: impl Future<Output = T>) -> T {
        match std::pin::pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => done,
            Poll::Pending => panic!("the disk has no latency"),
        }
    }

    fn disk(seed: u64) -> Disk {
        Disk::new(Decider::of_seed(seed), 1, 0, Arc::new(NoLatency))
    }

    /// Creates a file `a` with the durable bytes `synced`, followed by the unsynced bytes
    /// `unsynced`.
    async fn written(disk: &Disk, fail: bool) -> Handle {
        let file = disk.open("a", Open::New).await.unwrap();
        disk.sync_dir("").await.unwrap();
        file.write_at(0, &[Bytes::from_static(b"synced ")]).await.unwrap();
        file.sync().await.unwrap();
        file.write_at(7, &[Bytes::from_static(b"unsynced")]).await.unwrap();
        if fail {
            disk.faults(|faults| faults.failing_syncs = 1);
            file.sync().await.unwrap_err();
        }
        file
    }

    async fn content(disk: &Disk) -> Bytes {
        disk.open("a", Open::Existing).await.unwrap().read_at(0, 100).await.unwrap()
    }

    #[test]
    fn a_power_loss_keeps_what_was_synced_and_may_lose_the_rest() {
        let mut seen = SortedSet::new();
        for seed in 0..40 {
            let disk = disk(seed);
            block_on(written(&disk, false));
            let after = block_on(content(&disk.crash(true)));
            assert!(after.starts_with(b"synced "));
            seen.insert(after);
        }
        assert!(
            seen.contains(&Bytes::from_static(b"synced unsynced"))
                && seen.contains(&Bytes::from_static(b"synced "))
        );
    }

    #[test]
    fn used_bytes_follow_every_change() {
        let disk = disk(1);
        let used = |disk: &Disk| {
            let state = disk.lock_state();
            assert_eq!(state.used, state.count_used());
            state.used
        };
        let file = block_on(written(&disk, false));
        assert_eq!(used(&disk), 15);
        block_on(disk.rename("a", "b")).unwrap();
        block_on(file.set_len(9)).unwrap();
        assert_eq!(used(&disk), 9);
        let other = block_on(disk.open("c", Open::New)).unwrap();
        block_on(other.write_at(0, &[Bytes::from_static(b"four")])).unwrap();
        block_on(disk.rename("c", "b")).unwrap();
        block_on(file.write_at(0, &[Bytes::from_static(b"the file has been unlinked")])).unwrap();
        assert_eq!(used(&disk), 4);
        block_on(disk.remove_file("b")).unwrap();
        assert_eq!(used(&disk), 0);
        used(&disk.crash(true));
    }

    #[test]
    fn a_process_crash_loses_nothing() {
        let disk = disk(1);
        block_on(written(&disk, false));
        assert_eq!(block_on(content(&disk.crash(false))), "synced unsynced");
    }

    #[test]
    fn writes_covered_by_a_failed_sync_never_become_durable() {
        for seed in 0..40 {
            let disk = disk(seed);
            let file = block_on(written(&disk, true));
            assert_eq!(block_on(content(&disk)), "synced unsynced", "still readable");
            block_on(file.sync()).unwrap();
            assert_eq!(
                block_on(content(&disk.crash(false))),
                "synced unsynced",
                "the page cache outlives the process"
            );
            assert_eq!(block_on(content(&disk.crash(true))), "synced ");
        }
    }

    #[test]
    fn a_name_is_durable_when_its_folder_is_synced() {
        let mut lost = 0;
        for seed in 0..40 {
            let unsynced_disk = disk(seed);
            block_on(written(&unsynced_disk, false));
            block_on(unsynced_disk.rename("a", "b")).unwrap();
            let names: Vec<String> =
                unsynced_disk.crash(true).files().into_iter().map(|(name, _)| name).collect();
            assert!(names == ["a"] || names == ["b"], "{names:?}");
            lost += usize::from(names == ["a"]);
            let disk = disk(seed);
            block_on(written(&disk, false));
            block_on(disk.rename("a", "b")).unwrap();
            block_on(disk.sync_dir("")).unwrap();
            assert_eq!(disk.crash(true).files()[0].0, "b");
        }
        assert!(lost > 0 && lost < 40);
    }

    #[test]
    fn a_full_disk_writes_what_fits_and_a_stale_handle_fails() {
        let disk = disk(1);
        disk.faults(|faults| faults.capacity = Some(10));
        let file = block_on(disk.open("a", Open::New)).unwrap();
        let error = block_on(file.write_at(0, &[Bytes::from_static(b"twelve bytes")])).unwrap_err();
        assert!(klamm_sys::fs::is_full(&error));
        assert_eq!(disk.used(), 10);
        disk.crash(false);
        block_on(file.write_at(0, &[Bytes::new()])).unwrap_err();
    }
}
