//! A snapshot of a whole disk, which an operator can restore.

use super::{Disk, Ino, Inode, NameChange};
use klamm_protocol::collections::SortedMap;

/// The contents of a disk at one moment, including unsynced data.
#[derive(Clone, Debug)]
pub(crate) struct DiskCopy {
    inodes: Vec<Inode>,
    names: SortedMap<String, Option<Ino>>,
    durable: SortedMap<String, Option<Ino>>,
    changes: SortedMap<String, Vec<NameChange>>,
}

impl Disk {
    pub(crate) fn copy(&self) -> DiskCopy {
        let state = self.lock_state();
        DiskCopy {
            inodes: state.inodes.clone(),
            names: state.names.clone(),
            durable: state.durable.clone(),
            changes: state.changes.clone(),
        }
    }

    /// Restores a snapshot. No process may be using the disk.
    pub(crate) fn restore_copy(&self, copy: DiskCopy) {
        let mut state = self.lock_state();
        state.inodes = copy.inodes;
        state.names = copy.names;
        state.durable = copy.durable;
        state.changes = copy.changes;
        state.used = state.count_used();
        state.watcher = None;
    }
}
