//! The bounds file of a log directory: one [`Bound`] for each log, which tells corruption from a
//! torn write (docs/internals/adr/0008).
//!
//! Invariant: every valid record on disk is true of its log. An end offset is raised after the
//! log's sync and before its acknowledgement, without a sync of its own, so it survives a killed
//! process at once and a power loss after the next [`Bounds::flush`]. A bound is relaxed, and
//! flushed, before the log's files are truncated or deleted.

use super::bound::{Bound, SLOT_BYTES};
use super::io::{LARGE_BYTES, read_at_most, sync_dir, sync_file};
use crate::tasks::lock;
use bytes::Bytes;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::probe;
use klamm_sys::fs::{AnyFile, AnyFs, Open, is_full};
use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use tokio::sync::Semaphore;
use tracing::warn;

/// The file with the synced range of each log.
pub const BOUNDS_FILE: &str = "durable-bounds";

static FREE_SLOT: [u8; SLOT_BYTES] = [0; SLOT_BYTES];

/// The synced end offset of each log, by folder, from the content of a [`BOUNDS_FILE`].
#[must_use]
pub fn synced_ends(file: &[u8]) -> BTreeMap<String, Offset> {
    file.chunks(SLOT_BYTES)
        .filter_map(Bound::decode)
        .map(|(folder, bound)| (folder, bound.end))
        .collect()
}

/// The bounds of all logs in one directory.
pub(crate) struct Bounds {
    fs: AnyFs,
    state: Mutex<State>,
    /// Held while the file is changed, so that writes reach it in the order in which they were
    /// encoded.
    writing: Semaphore,
    /// Held while the file is synced; callers that wait meanwhile share the next sync.
    flushing: Semaphore,
}

struct State {
    /// `None` until the first write, or while a full disk has no room for it.
    file: Option<AnyFile>,
    bounds: SortedMap<String, Bound>,
    /// The position of each log's record, in slots. A log has none before its first write.
    slots: SortedMap<String, u64>,
    free: SortedSet<u64>,
    /// The slots that are neither valid nor free, until [`Bounds::reset`].
    corrupt: Vec<u64>,
    /// The length of the file, in slots.
    length: u64,
    writes: u64,
    flushed: u64,
    /// Until [`Bounds::reset`], a record that was read may be only in the page cache.
    is_reset: bool,
}

impl Bounds {
    /// Reads the directory's file, if there is one.
    pub(crate) async fn read(fs: AnyFs) -> io::Result<Self> {
        Self::read_from(fs, BOUNDS_FILE).await
    }

    /// The same for a file that gets its usual name before the first write.
    pub(crate) async fn read_from(fs: AnyFs, name: &str) -> io::Result<Self> {
        let content = read_at_most(&fs, name, LARGE_BYTES).await?.unwrap_or_default();
        let (bounds, slots, free, corrupt) = Default::default();
        let mut state = State {
            file: None,
            bounds,
            slots,
            free,
            corrupt,
            length: 0,
            writes: 0,
            flushed: 0,
            is_reset: false,
        };
        for slot in content.as_chunks::<SLOT_BYTES>().0 {
            if let Some((folder, bound)) = Bound::decode(slot) {
                state.slots.insert(folder.clone(), state.length);
                state.bounds.insert(folder, bound);
            } else if *slot == FREE_SLOT {
                state.free.insert(state.length);
            } else {
                warn!(
                    "{BOUNDS_FILE}: record {} is corrupt; a log without a valid record will not \
                     be truncated",
                    state.length
                );
                state.corrupt.push(state.length);
            }
            state.length += 1;
        }
        Ok(Self {
            fs,
            state: Mutex::new(state),
            writing: Semaphore::new(1),
            flushing: Semaphore::new(1),
        })
    }

    pub(crate) fn get(&self, folder: &str) -> Option<Bound> {
        lock(&self.state).bounds.get(folder).copied()
    }

    pub(crate) fn all(&self) -> SortedMap<String, Bound> {
        lock(&self.state).bounds.clone()
    }

    pub(crate) fn has_corrupt_record(&self) -> bool {
        !lock(&self.state).corrupt.is_empty()
    }

    /// Whether the log's record may be one of the corrupt ones.
    pub(crate) fn may_be_lost(&self, folder: &str) -> bool {
        let state = lock(&self.state);
        !state.corrupt.is_empty() && !state.slots.contains_key(folder)
    }

    /// Records that a log was synced at least up to `end`, without a sync.
    pub(crate) async fn raise(
        &self,
        folder: &str,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> io::Result<()> {
        lock(&self.state)
            .bounds
            .entry(folder.to_owned())
            .or_insert(Bound::up_to(Uuid::ZERO, Offset::ZERO));
        self.update(folder, |bound| {
            (bound.end, bound.epoch) = (bound.end, bound.epoch).max((end, epoch))
        })
        .await
    }

    /// Starts to track a log that has no record. Nothing is written until its bound changes.
    pub(crate) fn track(&self, folder: &str, bound: Bound) {
        lock(&self.state).bounds.insert(folder.to_owned(), bound);
    }

    /// Writes the bound of a new log, without a sync.
    pub(crate) async fn add(&self, folder: &str, bound: Bound) -> io::Result<()> {
        let _turn = self.writing.acquire().await;
        self.track(folder, bound);
        self.write(folder, bound).await
    }

    /// Changes the bound of a log and writes it, without a sync.
    pub(crate) async fn update(
        &self,
        folder: &str,
        change: impl FnOnce(&mut Bound),
    ) -> io::Result<()> {
        let _turn = self.writing.acquire().await;
        let is_reset = lock(&self.state).is_reset;
        let changed = lock(&self.state).bounds.get_mut(folder).and_then(|bound| {
            let before = *bound;
            change(bound);
            (*bound != before || !is_reset).then_some(*bound)
        });
        match changed {
            // The same change from another caller would find nothing to write, so its flush must
            // fail.
            Some(bound) => self.write(folder, bound).await.inspect_err(|_| self.flushing.close()),
            None => Ok(()),
        }
    }

    /// Durably forgets a log that is about to be deleted.
    pub(crate) async fn remove(&self, folder: &str) -> io::Result<()> {
        let turn = self.writing.acquire().await;
        let Some(slot) = self.release(folder) else { return Ok(()) };
        self.overwrite(slot, Bytes::from_static(&FREE_SLOT)).await?;
        drop(turn);
        self.flush().await
    }

    fn release(&self, folder: &str) -> Option<u64> {
        let state = &mut *lock(&self.state);
        state.bounds.remove(folder);
        state.slots.remove(folder).inspect(|slot| _ = state.free.insert(*slot))
    }

    /// Durably replaces all bounds, at a start. Existing records are rewritten even if unchanged:
    /// the previous process may have failed to sync them.
    pub(crate) async fn reset(&self, bounds: SortedMap<String, Bound>) -> io::Result<()> {
        let turn = self.writing.acquire().await;
        self.all()
            .keys()
            .filter(|folder| !bounds.contains_key(*folder))
            .for_each(|folder| _ = self.release(folder));
        let (content, without_slot) = {
            let state = &mut *lock(&self.state);
            let by_slot: SortedMap<u64, Bytes> = state
                .slots
                .iter()
                .map(|(folder, slot)| (*slot, bounds[folder].encode(folder)))
                .collect();
            let content: Vec<u8> = (0..state.length)
                .flat_map(|slot| by_slot.get(&slot).map_or(&FREE_SLOT[..], |it| it))
                .copied()
                .collect();
            let without_slot: Vec<_> = bounds
                .clone()
                .into_iter()
                .filter(|(folder, _)| !state.slots.contains_key(folder))
                .collect();
            state.free.extend(state.corrupt.drain(..));
            (state.bounds, state.is_reset) = (bounds, true);
            (content, without_slot)
        };
        if !content.is_empty() {
            self.overwrite(0, content.into()).await?;
        }
        for (folder, bound) in without_slot {
            self.write(&folder, bound).await?;
        }
        drop(turn);
        self.flush().await
    }

    /// Makes everything written so far durable.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let wanted = lock(&self.state).writes;
        let _turn = self
            .flushing
            .acquire()
            .await
            .map_err(|_| io::Error::other("an earlier write or sync failed"))?;
        let (file, writes) = {
            let state = lock(&self.state);
            (state.file.clone().filter(|_| state.flushed < wanted), state.writes)
        };
        if let Some(file) = file {
            // A second sync after a failed one would report success for pages that the kernel has
            // dropped.
            sync_file(&file).await.inspect_err(|_| self.flushing.close())?;
            lock(&self.state).flushed = writes;
        }
        Ok(())
    }

    async fn write(&self, folder: &str, bound: Bound) -> io::Result<()> {
        let (slot, length) = {
            let state = &mut *lock(&self.state);
            let own = state.slots.get(folder).copied();
            (
                own.or_else(|| {
                    state
                        .free
                        .pop_first()
                        .inspect(|slot| _ = state.slots.insert(folder.to_owned(), *slot))
                }),
                state.length,
            )
        };
        match slot {
            Some(slot) => self.overwrite(slot, bound.encode(folder)).await,
            None => self.append(folder, length, bound.encode(folder)).await,
        }
    }

    /// Adds a record at the end. On a full disk the log goes without one until its bound changes
    /// again.
    async fn append(&self, folder: &str, slot: u64, record: Bytes) -> io::Result<()> {
        let position = slot * SLOT_BYTES as u64;
        let appended = async { self.file().await?.write_at(position, &[record]).await };
        match appended.await {
            Err(error) if is_full(&error) => {
                probe!("a durable bound does not fit the disk");
                let file = lock(&self.state).file.clone();
                if let Some(file) = file {
                    file.set_len(position).await?;
                }
            }
            outcome => {
                outcome?;
                let state = &mut *lock(&self.state);
                state.slots.insert(folder.to_owned(), slot);
                state.length += 1;
                state.writes += 1;
            }
        }
        Ok(())
    }

    /// Writes over existing records. A full copy-on-write file system refuses even that; then all
    /// records are dropped, which keeps the invariant.
    async fn overwrite(&self, slot: u64, records: Bytes) -> io::Result<()> {
        let file = self.file().await?;
        let outcome = file.write_at(slot * SLOT_BYTES as u64, &[records]).await;
        lock(&self.state).writes += 1;
        if !outcome.as_ref().is_err_and(is_full) {
            return outcome;
        }
        file.set_len(0).await?;
        {
            let state = &mut *lock(&self.state);
            (state.slots, state.free, state.corrupt, state.length) = Default::default();
            state.writes += 1;
        }
        self.flush().await
    }

    async fn file(&self) -> io::Result<AnyFile> {
        if let Some(file) = lock(&self.state).file.clone() {
            return Ok(file);
        }
        let file = match self.fs.open(BOUNDS_FILE, Open::Existing).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.fs.open(BOUNDS_FILE, Open::New).await?
            }
            outcome => outcome?,
        };
        sync_dir(&self.fs, "").await?;
        lock(&self.state).file = Some(file.clone());
        Ok(file)
    }
}
