//! The faults of the in-memory store, and the operations that they fail.

use super::MemoryStore;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::store::{StoreFault, StoreOp};
use klamm_protocol::id::{DirId, LogId};
use std::collections::BTreeSet;

/// How the disks misbehave. By default they do not.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// The directories in which every operation fails.
    pub failed: BTreeSet<DirId>,
    /// The directories that have no free space.
    pub full: BTreeSet<DirId>,
    /// The free space that the other directories report. Writes succeed regardless.
    pub free_bytes: Option<u64>,
    /// The directory in which only small files find no space.
    pub refuses_saves: Option<DirId>,
    /// The folder whose next append finds no space.
    pub refuses_append: Option<String>,
    /// The topic whose logs cannot be loaded.
    pub refuses_loads: Option<&'static str>,
    /// The folder whose log does not open because of an I/O error.
    pub fails_reads: Option<&'static str>,
    /// The most batches that a load returns, so that its caller must continue.
    pub batches_per_load: Option<usize>,
}

impl MemoryStore {
    /// Fails an operation that meets a fault.
    pub(super) fn check_faults(&mut self, op: &StoreOp) -> Result<(), StoreFault> {
        match *op {
            StoreOp::Create { dir, .. } => self.check_space(dir),
            StoreOp::Save { dir, .. } => {
                self.check_space(dir)?;
                if self.faults.refuses_saves == Some(dir) { Err(StoreFault::Full) } else { Ok(()) }
            }
            StoreOp::Read { dir, .. } | StoreOp::Remove { dir, .. } | StoreOp::Space { dir } => {
                self.check_online(dir)
            }
            StoreOp::Append { log, .. }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Restart { log, .. } => self.check_write(log, op),
            StoreOp::Load { log, .. } => {
                let log = self.log(log)?;
                self.check_online(log.dir)?;
                match self.faults.refuses_loads {
                    Some(topic) if log.name.starts_with(topic) => Err(StoreFault::Gone),
                    _ => Ok(()),
                }
            }
            StoreOp::Roll { log, .. } | StoreOp::Discard { log, .. } => {
                self.check_online(self.written_dir(log))
            }
            StoreOp::Delete { log, .. } => {
                assert!(!self.deleted.contains(&log), "{log:?} is deleted twice");
                self.check_online(self.log(log)?.dir)
            }
            StoreOp::Sync { log }
            | StoreOp::Clean { log, .. }
            | StoreOp::Reopen { log }
            | StoreOp::Locate { log, .. }
            | StoreOp::FindTime { log, .. } => self.check_online(self.log(log)?.dir),
        }
    }

    /// The directory of a log that the broker writes to. Writes are ordered, so the log exists.
    fn written_dir(&self, log: LogId) -> DirId {
        self.log(log).unwrap_or_else(|_| panic!("a write to {log:?}, which does not exist")).dir
    }

    fn check_online(&self, dir: DirId) -> Result<(), StoreFault> {
        if self.faults.failed.contains(&dir) {
            return Err(StoreFault::Offline { dir, why: "broken".to_owned() });
        }
        Ok(())
    }

    fn check_space(&self, dir: DirId) -> Result<(), StoreFault> {
        self.check_online(dir)?;
        if self.faults.full.contains(&dir) { Err(StoreFault::Full) } else { Ok(()) }
    }

    /// A write that finds no space closes its log.
    fn check_write(&mut self, id: LogId, op: &StoreOp) -> Result<(), StoreFault> {
        let dir = self.written_dir(id);
        self.check_online(dir)?;
        let log = &self.logs[&id];
        if log.is_closed && !matches!(op, StoreOp::Restart { .. }) {
            return Err(StoreFault::Closed);
        }
        let mut is_full = self.faults.full.contains(&dir);
        if matches!(op, StoreOp::Append { .. }) {
            // The metadata log has space in its last block. Otherwise the node would stop.
            is_full &= log.name != METADATA_FOLDER;
            is_full |= self.faults.refuses_append.take_if(|name| *name == log.name).is_some();
        }
        if is_full {
            self.log_mut(id)?.is_closed = true;
            return Err(StoreFault::Full);
        }
        Ok(())
    }
}
