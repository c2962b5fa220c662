//! The open files of one process on one disk.

use super::Ino;
use klamm_protocol::collections::SortedMap;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Debug, Default)]
struct Table {
    /// How often each file is open, and the path by which it was first opened.
    by_inode: SortedMap<Ino, (usize, String)>,
    open: usize,
    writing: usize,
    /// The highest number of open files, and the path that reached it.
    peak: (usize, String),
}

/// Clones share the table.
#[derive(Clone, Debug, Default)]
pub(super) struct Descriptors(Arc<Mutex<Table>>);

/// Closes when it is dropped.
pub(super) struct Descriptor(Descriptors, Ino);

impl Descriptors {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub(super) fn open(&self, ino: Ino, path: &str) -> Descriptor {
        let table = &mut *self.table();
        table.by_inode.entry(ino).or_insert_with(|| (0, path.to_owned())).0 += 1;
        table.open += 1;
        if table.open > table.peak.0 + table.writing {
            table.peak = (table.open - table.writing, path.to_owned());
        }
        Descriptor(self.clone(), ino)
    }

    /// A real write blocks its thread, so files that are held open only for a write do not add up.
    pub(super) async fn while_writing(&self, write: impl Future<Output = ()>) {
        self.table().writing += 1;
        write.await;
        self.table().writing -= 1;
    }

    pub(super) fn peak(&self) -> (usize, String) {
        self.table().peak.clone()
    }

    pub(super) fn files(&self) -> Vec<(Ino, String)> {
        self.table().by_inode.iter().map(|(ino, (_, path))| (*ino, path.clone())).collect()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        let table = &mut *self.0.table();
        table.open -= 1;
        let (count, _) =
            table.by_inode.get_mut(&self.1).expect("it was counted when it was opened");
        *count -= 1;
        if *count == 0 {
            table.by_inode.remove(&self.1);
        }
    }
}
