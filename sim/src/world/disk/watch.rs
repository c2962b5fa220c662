//! Shows a checker what would survive a power loss, and notifies it of every change that can
//! destroy data.

use super::inode::Inode;
use super::{Disk, Ino, State, below, has_folders};
use std::any::Any;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

/// A change that has just been made. A power loss can keep it, even before a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The file was overwritten or truncated from this position on.
    Overwritten(usize),
    /// The name was removed, or renamed to another one.
    Removed,
    /// A file or folder was renamed to this name.
    Replaced,
    /// A fault or an operator has edited or removed the file.
    Tampered,
}

pub(crate) trait Watcher: Any + Debug + Send {
    fn on_change(&mut self, image: Image<'_>, path: &str, change: Change);
}

/// A disk at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Image<'a>(&'a State);

impl<'a> Image<'a> {
    /// The file that a process finds under this name.
    pub(crate) fn file(self, path: &str) -> Option<&'a Inode> {
        self.0.inodes.get((*self.0.names.get(path)?)?)
    }

    /// The file that has this name if all unsynced changes of folders are lost.
    pub(crate) fn durable_file(self, path: &str) -> Option<&'a Inode> {
        self.0
            .inodes
            .get((*self.0.durable.get(path).filter(|_| has_folders(path, &self.0.durable))?)?)
    }

    /// The file that has this name in both cases.
    pub(crate) fn stable_file(self, path: &str) -> Option<&'a Inode> {
        self.durable_file(path).filter(|_| self.0.names.get(path) == self.0.durable.get(path))
    }

    /// The durable paths in a folder.
    pub(crate) fn durable_paths(self, folder: &str) -> impl Iterator<Item = &'a str> {
        below(&self.0.durable, folder).map(|(path, _)| path.as_str())
    }

    /// How often bit rot or misdirected reads were injected.
    pub(crate) fn corruptions(self) -> u64 {
        self.0.fault_counts.rotten
    }
}

/// A disk and its watcher, which outlives the processes that use the disk.
#[derive(Debug)]
pub(crate) struct Watched<W>(Arc<Mutex<State>>, PhantomData<fn() -> W>);

impl<W: Watcher> Watched<W> {
    /// Calls `watcher` unless the disk has one.
    pub(crate) fn new(disk: &Disk, watcher: impl FnOnce() -> W) -> Self {
        disk.lock_state().watcher.get_or_insert_with(|| Box::new(watcher()));
        Self(Arc::clone(&disk.state), PhantomData)
    }

    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut W, Image<'_>) -> T) -> T {
        let mut state = self.0.lock().expect("the lock is not poisoned");
        let result = state.with_watcher(|watcher, image| {
            (watcher as &mut dyn Any).downcast_mut().map(|watcher| call(watcher, image))
        });
        result.flatten().expect("a disk has one kind of watcher")
    }
}

impl State {
    fn with_watcher<T>(
        &mut self,
        call: impl FnOnce(&mut dyn Watcher, Image<'_>) -> T,
    ) -> Option<T> {
        let mut watcher = self.watcher.take()?;
        let result = call(watcher.as_mut(), Image(self));
        self.watcher = Some(watcher);
        Some(result)
    }

    pub(super) fn notify(&mut self, path: &str, change: Change) {
        self.with_watcher(|watcher, image| watcher.on_change(image, path, change));
    }

    /// Lets the process change a file from position `from` on.
    pub(super) fn write_file(
        &mut self,
        ino: Ino,
        from: u64,
        change: impl FnOnce(&mut Inode),
    ) -> Option<()> {
        let mut overwritten = None;
        self.change_file(ino, |inode| {
            overwritten = inode.path.clone().filter(|_| from < inode.size());
            change(inode);
        })?;
        if let Some(path) = overwritten {
            self.notify(&path, Change::Overwritten(from as usize));
        }
        Some(())
    }
}
