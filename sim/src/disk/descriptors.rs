//! The open files of one process on one disk.

use super::Ino;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Debug, Default)]
struct Table {
    by_inode: BTreeMap<Ino, usize>,
    open: usize,
    writing: usize,
    peak: usize,
}

/// Clones share the table.
#[derive(Clone, Debug, Default)]
pub(super) struct Descriptors(Arc<Mutex<Table>>);

/// Closes when it is dropped.
pub(super) struct Descriptor(Descriptors, Ino);

impl Descriptors {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("nothing panics holding it")
    }

    pub(super) fn open(&self, ino: Ino) -> Descriptor {
        let table = &mut *self.table();
        *table.by_inode.entry(ino).or_default() += 1;
        table.open += 1;
        table.peak = table.peak.max(table.open.saturating_sub(table.writing));
        Descriptor(self.clone(), ino)
    }

    /// A real write blocks its thread, so files that are held open only for a write do not add up.
    pub(super) async fn while_writing(&self, write: impl Future<Output = ()>) {
        self.table().writing += 1;
        write.await;
        self.table().writing -= 1;
    }

    pub(super) fn peak(&self) -> usize {
        self.table().peak
    }

    pub(super) fn inodes(&self) -> Vec<Ino> {
        self.table().by_inode.keys().copied().collect()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        let table = &mut *self.0.table();
        table.open -= 1;
        let count = table.by_inode.get_mut(&self.1).expect("it was counted when it was opened");
        *count -= 1;
        if *count == 0 {
            table.by_inode.remove(&self.1);
        }
    }
}
