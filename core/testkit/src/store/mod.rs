//! A store in memory, which implements [the store's contract](klamm_log::store).
//!
//! An operation completes within [`MemoryStore::execute`], so the caller decides the order and the
//! delays. There is no compaction: `Clean` always ends early. Size limits of reads are ignored.

mod faults;
mod log;

pub use faults::Faults;
pub use log::{Corruption, MemoryLog};

use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::checkpoint::{SYNCED_METADATA, encode_tail};
use klamm_log::log::producers::Producers;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::{Cleaned, Outcome, READ_ERROR, StoreFault, StoreOp, Stored};
use klamm_protocol::Response;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use klamm_protocol::wire::{Chunk, Records};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Small files, by log directory and path.
pub type Files = BTreeMap<(DirId, String), Bytes>;

/// The log directories of one node. Clones share what neither has changed.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    /// How the disks misbehave.
    pub faults: Faults,
    /// Whether the next start finds the marks of a clean shutdown.
    pub is_clean: bool,
    logs: SortedMap<LogId, Rc<MemoryLog>>,
    /// The logs that the current process has deleted.
    deleted: SortedSet<LogId>,
    files: Rc<Files>,
}

impl MemoryStore {
    /// Opens these directories for a new process. The logs get new handles.
    pub fn open(&mut self, dirs: &[(DirId, Uuid)]) -> Vec<FoundDir> {
        self.deleted.clear();
        for (log, number) in std::mem::take(&mut self.logs).into_values().zip(0..) {
            // The broker may allocate any handle above those that it is given.
            let is_opened = dirs.iter().any(|(dir, _)| *dir == log.dir);
            self.logs.insert(LogId(if is_opened { number } else { u64::MAX - number }), log);
        }
        let found = dirs.iter().map(|(dir, id)| self.open_dir(*dir, *id)).collect();
        self.is_clean = false;
        found
    }

    fn open_dir(&mut self, dir: DirId, id: Uuid) -> FoundDir {
        let mut logs = Vec::new();
        let mut synced = None;
        for (handle, log) in self.logs.clone().into_iter().filter(|(_, log)| log.dir == dir) {
            if let Some(last) = log.batches.last().filter(|_| log.name == METADATA_FOLDER) {
                synced = Some(encode_tail((last.header().leader_epoch, log.end())));
            }
            let state = self.recover(handle);
            logs.push(FoundLog { log: handle, name: log.name.clone(), topic: log.topic, state });
        }
        let mut saved = self.files_in(dir);
        saved.extend(synced.map(|tail| (SYNCED_METADATA.to_owned(), tail)));
        FoundDir { dir, id, clean: self.is_clean.then(Bytes::new), logs, saved }
    }

    /// Carries out an operation.
    ///
    /// # Errors
    /// It meets a fault, or its log or file does not exist.
    ///
    /// # Panics
    /// If the operation breaks the contract.
    pub fn execute(&mut self, op: StoreOp) -> Outcome {
        self.check_faults(&op)?;
        match op {
            StoreOp::Create { log, dir, name, topic } => {
                let is_taken = self.logs().any(|(_, log)| log.dir == dir && log.name == name);
                assert!(!is_taken, "{name} exists already");
                self.insert(log, MemoryLog::new(dir, &name, topic, Offset::ZERO));
            }
            StoreOp::Delete { log, .. } => {
                self.remove_files(log, |_| true)?;
                self.logs.remove(&log);
                self.deleted.insert(log);
            }
            StoreOp::Append { log, at, batches } => {
                let log = self.log_mut(log)?;
                assert_eq!(at, log.end(), "an append to {} is not at its end", log.name);
                log.batches.extend(batches);
                return Ok(Stored::Appended { end: log.end() });
            }
            StoreOp::Roll { log, at } => self.log_mut(log)?.roll(at),
            StoreOp::Sync { log } => {
                return Ok(Stored::Synced { end: self.log_mut(log)?.sync(usize::MAX) });
            }
            StoreOp::Truncate { log, to } => {
                self.log_mut(log)?.truncate(to);
                return self.reopen(log);
            }
            StoreOp::Restart { log, at } => {
                self.log_mut(log)?.restart(at);
                self.remove_files(log, |name| snapshot_offset(name).is_some())?;
                return self.reopen(log);
            }
            StoreOp::Discard { log, start, below } => self.log_mut(log)?.discard(start, below),
            StoreOp::Clean { dirty, .. } => return Ok(aborted_compaction(dirty)),
            StoreOp::Reopen { log } => return self.reopen(log),
            StoreOp::Locate { log, from, until, .. } => {
                return self.log(log)?.locate(log, from, until).map(Stored::Located);
            }
            StoreOp::Load { log, from, until, .. } => {
                let batches_max = self.faults.batches_per_load.unwrap_or(usize::MAX);
                return self.log(log)?.load(from, until, batches_max).map(Stored::Loaded);
            }
            StoreOp::FindTime { log, time, from, until } => {
                return Ok(Stored::Found(self.log(log)?.find_time(time, from, until)));
            }
            StoreOp::Save { dir, name, bytes } => {
                self.files_mut().insert((dir, name), bytes);
            }
            StoreOp::Remove { dir, name } => {
                self.files_mut().remove(&(dir, name));
            }
            StoreOp::Read { dir, name, from, max_bytes } => {
                return self.read_file(dir, name, from, max_bytes);
            }
            StoreOp::Space { dir } => return Ok(self.space(dir)),
        }
        Ok(Stored::Done)
    }

    fn reopen(&mut self, log: LogId) -> Outcome {
        Ok(Stored::Reopened(Box::new(self.recover(log)?)))
    }

    /// Opens a log. Its producer snapshots outside its segments are removed.
    fn recover(&mut self, id: LogId) -> Result<Recovered, StoreFault> {
        let log = self.log(id)?;
        if self.faults.fails_reads == Some(&log.name) && !log.batches.is_empty() {
            return Err(StoreFault::Damaged { at: log.base(), why: READ_ERROR.to_owned() });
        }
        let offsets = log.base()..=log.end();
        self.remove_files(id, |name| {
            snapshot_offset(name).is_some_and(|at| !offsets.contains(&at))
        })?;
        let log = self.log(id)?;
        let newest = self.files.iter().rev().find_map(|(path, bytes)| {
            let at = snapshot_offset(name_in_folder(log, path)?)?;
            Some((at, Producers::decode(bytes.clone()).expect("the snapshot is valid")))
        });
        self.log_mut(id)?.recover(newest)
    }

    /// Removes the small files in a log's folder whose names `is_removed` selects.
    fn remove_files(
        &mut self,
        log: LogId,
        is_removed: impl Fn(&str) -> bool,
    ) -> Result<(), StoreFault> {
        let log = self.logs.get(&log).ok_or(StoreFault::Gone)?;
        Rc::make_mut(&mut self.files)
            .retain(|path, _| !name_in_folder(log, path).is_some_and(&is_removed));
        Ok(())
    }

    fn read_file(&self, dir: DirId, name: String, from: u64, max_bytes: u32) -> Outcome {
        let bytes = self.files.get(&(dir, name)).ok_or(StoreFault::Gone)?;
        let from = usize::try_from(from).expect("the file is small").min(bytes.len());
        let until = bytes.len().min(from + max_bytes as usize);
        Ok(Stored::Read { size: bytes.len() as u64, bytes: bytes.slice(from..until) })
    }

    fn space(&self, dir: DirId) -> Stored {
        let is_full = self.faults.full.contains(&dir);
        let free = if is_full { 0 } else { self.faults.free_bytes.unwrap_or(1 << 40) };
        Stored::Space { total: 1 << 41, free }
    }

    /// Replaces the regions in a response with their bytes, as a connection does.
    #[must_use]
    pub fn read_regions(&self, mut response: Response) -> Response {
        let Response::Fetch(fetch) = &mut response else { return response };
        for partition in fetch.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let Some(records) = &mut partition.records else { continue };
            let mut bytes = Vec::new();
            for chunk in &records.0 {
                match chunk {
                    Chunk::Bytes(piece) => bytes.extend_from_slice(piece),
                    Chunk::Region(region) => bytes.extend(self.logs[&region.log].read(region)),
                }
            }
            *records =
                if bytes.is_empty() { Records::default() } else { Bytes::from(bytes).into() };
        }
        response
    }

    /// Loses the batches that are not synced.
    pub fn lose_power(&mut self) {
        for log in self.logs.values_mut().map(Rc::make_mut) {
            log.lose_power(log.synced);
        }
    }

    /// Removes everything in a directory.
    pub fn erase(&mut self, dir: DirId) {
        self.logs.retain(|_, log| log.dir != dir);
        self.files_mut().retain(|(of, _), _| *of != dir);
    }

    /// Adds a log without an operation.
    pub fn insert(&mut self, id: LogId, log: MemoryLog) {
        self.logs.insert(id, Rc::new(log));
    }

    /// All logs, with their handles.
    pub fn logs(&self) -> impl Iterator<Item = (LogId, &MemoryLog)> {
        self.logs.iter().map(|(id, log)| (*id, log.as_ref()))
    }

    /// The log with a handle.
    ///
    /// # Errors
    /// There is none.
    pub fn log(&self, id: LogId) -> Result<&MemoryLog, StoreFault> {
        self.logs.get(&id).map(Rc::as_ref).ok_or(StoreFault::Gone)
    }

    fn log_mut(&mut self, id: LogId) -> Result<&mut MemoryLog, StoreFault> {
        self.logs.get_mut(&id).map(Rc::make_mut).ok_or(StoreFault::Gone)
    }

    /// The handle of the first log in a folder of this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<LogId> {
        self.logs().find(|(_, log)| log.name == name).map(|(id, _)| id)
    }

    /// The first log in a folder of this name.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn folder(&self, name: &str) -> &MemoryLog {
        &self.logs[&self.find(name).expect("the folder exists")]
    }

    /// The same, to change it.
    ///
    /// # Panics
    /// If there is none.
    pub fn folder_mut(&mut self, name: &str) -> &mut MemoryLog {
        let log = self.logs.values_mut().find(|log| log.name == name);
        Rc::make_mut(log.expect("the folder exists"))
    }

    /// The small files of all directories.
    #[must_use]
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// The same, to change them.
    pub fn files_mut(&mut self) -> &mut Files {
        Rc::make_mut(&mut self.files)
    }

    /// The small files of one directory, by path.
    #[must_use]
    pub fn files_in(&self, dir: DirId) -> BTreeMap<String, Bytes> {
        let files = self.files.iter().filter(|((of, _), _)| *of == dir);
        files.map(|((_, path), bytes)| (path.clone(), bytes.clone())).collect()
    }
}

/// The name of a small file, if it is in the folder of `log`.
fn name_in_folder<'a>(log: &MemoryLog, (dir, path): &'a (DirId, String)) -> Option<&'a str> {
    let (folder, name) = path.split_once('/')?;
    (*dir == log.dir && folder == log.name).then_some(name)
}

/// The offset of the producer snapshot with this file name.
fn snapshot_offset(name: &str) -> Option<Offset> {
    name.strip_suffix(".snapshot")?.parse().ok().map(Offset)
}

fn aborted_compaction(dirty: Offset) -> Stored {
    Stored::Cleaned(Box::new(Cleaned {
        dirty,
        until: Offset::ZERO,
        segments: Vec::new(),
        has_gaps: false,
        bytes: 0,
        fault: Some(StoreFault::Gone),
    }))
}
