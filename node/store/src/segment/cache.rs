//! A bounded cache of open files, so that thousands of partitions do not need thousands of
//! descriptors.

use super::retired::{Retired, SegmentId, segment_of};
use crate::format::names::Kind;
use crate::options::SpacePolicy;
use crate::pacer::Pacer;
use crate::permits::{Activity, Permits};
use crate::tasks::lock;
use klamm_log::store::Region;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::probe;
use klamm_sys::descriptors::{self, FileCache};
use klamm_sys::fs::{AnyFile, AnyFs, Open};
use std::io;

use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::OwnedSemaphorePermit;

type Key = (LogId, Offset, Kind);

struct Place {
    fs: AnyFs,
    permits: Permits,
    folder: String,
    /// Segments below are being deleted. They are not cached, since that would keep their disk
    /// space in use.
    first: Offset,
}

struct Inner {
    places: SortedMap<LogId, Place>,
    open: SortedMap<Key, (AnyFile, u64)>,
    by_use: SortedMap<u64, Key>,
    uses: u64,
    limit: usize,
    /// The version of all segments of a log from that offset on, up to the next entry; zero before
    /// the first. A name that comes again has another.
    versions: SortedMap<(LogId, Offset), u32>,
    /// The last version that was given.
    newest: u32,
    retired: Retired,
}

/// Marks segments as awaited by a slow reader, until it is dropped: if one is deleted, it stays
/// open for the whole delete delay.
pub struct Awaited {
    files: Files,
    segments: Vec<SegmentId>,
}

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Ok(mut inner) = self.files.0.inner.lock() {
            inner.retired.remove_awaited(&self.segments);
        }
    }
}

/// Resolves segments to open files; the least recently used are closed beyond the limit. A file
/// that is closed before its sync is reopened for it: Linux reports a write-back error that nobody
/// has seen yet on a new descriptor too, as long as the inode stays cached. Handles are cheap
/// clones of one cache; connections hold one to send regions.
#[derive(Clone)]
pub struct Files(Arc<Shared>);

struct Shared {
    inner: Mutex<Inner>,
    policy: SpacePolicy,
}

impl Files {
    pub(crate) fn new(limit: usize, policy: SpacePolicy) -> Self {
        let inner = Inner {
            places: SortedMap::new(),
            open: SortedMap::new(),
            by_use: SortedMap::new(),
            uses: 0,
            limit,
            versions: SortedMap::new(),
            newest: 0,
            retired: Retired::new(),
        };
        let inner = Arc::new(Shared { inner: Mutex::new(inner), policy });
        descriptors::register(Arc::<Shared>::downgrade(&inner));
        Self(inner)
    }

    /// The file that holds a region. Stays readable while the handle lives, even when the segment
    /// is removed.
    ///
    /// # Errors
    /// `NotFound` if the log or segment is gone; otherwise as the disk reports.
    pub async fn resolve(&self, region: &Region) -> io::Result<AnyFile> {
        let former = segment_of(region);
        if let Some(file) = lock(&self.0.inner).retired.get(former) {
            return Ok(file);
        }
        let file = self.get(region.log, region.segment, Kind::Log).await?;
        let inner = lock(&self.0.inner);
        if inner.version(region.log, region.segment) == region.version {
            return Ok(file);
        }
        // It was replaced before, or while it was being opened.
        inner.retired.get(former).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Waits until one more connection may wait for the disk that holds `region`.
    pub async fn warm_permit(&self, region: Region) -> Option<(OwnedSemaphorePermit, Arc<Pacer>)> {
        let permits = lock(&self.0.inner).places.get(&region.log)?.permits.clone();
        Some((permits.acquire(Activity::Warm).await, Arc::clone(permits.pacer())))
    }

    /// Notes that a response with these regions waits for its reader.
    pub fn await_regions(&self, regions: impl Iterator<Item = Region>) -> Awaited {
        let segments: Vec<SegmentId> = regions.map(|region| segment_of(&region)).collect();
        lock(&self.0.inner).retired.add_awaited(&segments);
        Awaited { files: self.clone(), segments }
    }

    /// Waits until one more operation of that kind may run in the log's directory. A deleted log
    /// has no permits.
    async fn permit(&self, log: LogId, activity: Activity) -> Option<OwnedSemaphorePermit> {
        let permit = lock(&self.0.inner).places.get(&log)?.permits.acquire(activity);
        Some(permit.await)
    }

    pub(crate) fn policy(&self) -> SpacePolicy {
        self.0.policy
    }

    pub(crate) fn has_retired(&self, fs: &AnyFs) -> bool {
        lock(&self.0.inner).retired.has_any_in(fs)
    }

    /// See [`Retired::count_check`].
    pub(crate) fn count_check(&self, fs: &AnyFs) {
        lock(&self.0.inner).retired.count_check(fs);
    }

    /// See [`Retired::take_expired`].
    pub(crate) fn take_expired(&self, fs: &AnyFs, max_checks: u64) -> Option<AnyFile> {
        lock(&self.0.inner).retired.take_expired(fs, max_checks)
    }

    /// Which version of a segment's files is the current one.
    pub(crate) fn version(&self, log: LogId, base: Offset) -> u32 {
        lock(&self.0.inner).version(log, base)
    }

    /// The names of the segments that begin within `bases` stand, or may stand, for other bytes
    /// from now on.
    pub(crate) fn renamed(&self, log: LogId, bases: Range<Offset>) {
        let inner = &mut *lock(&self.0.inner);
        inner
            .keys_of(log)
            .into_iter()
            .filter(|key| bases.contains(&key.1))
            .for_each(|key| inner.remove(key));
        let behind = inner.version(log, bases.end);
        inner.versions.extract_if((log, bases.start)..(log, bases.end), |_, _| true).for_each(drop);
        inner.newest = inner.newest.wrapping_add(1);
        inner.versions.extend([((log, bases.start), inner.newest), ((log, bases.end), behind)]);
    }

    /// Closes the files of a segment.
    fn forget(&self, log: LogId, base: Offset) {
        let mut inner = lock(&self.0.inner);
        Kind::ALL.into_iter().for_each(|kind| inner.remove((log, base, kind)));
    }

    pub(crate) fn place(&self, log: LogId, fs: &AnyFs, permits: &Permits, folder: &str) {
        lock(&self.0.inner).places.insert(
            log,
            Place {
                fs: fs.clone(),
                permits: permits.clone(),
                folder: folder.to_owned(),
                first: Offset::ZERO,
            },
        );
    }

    /// Notes the base offset of a log's first segment.
    pub(crate) fn set_first(&self, log: LogId, first: Offset) {
        if let Some(place) = lock(&self.0.inner).places.get_mut(&log) {
            place.first = first;
        }
    }

    /// Opens an existing file, or takes it from the cache.
    pub(crate) async fn get(&self, log: LogId, base: Offset, kind: Kind) -> io::Result<AnyFile> {
        loop {
            let (fs, path, version) = {
                let mut inner = lock(&self.0.inner);
                if let Some(file) = inner.touch((log, base, kind)) {
                    return Ok(file);
                }
                let place = inner.places.get(&log).ok_or(io::ErrorKind::NotFound)?;
                (place.fs.clone(), kind.path(&place.folder, base), inner.version(log, base))
            };
            let _permit = self.permit(log, Activity::Open).await;
            let file = fs.open(&path, Open::Existing).await?;
            let mut inner = lock(&self.0.inner);
            // Else it may be the one that was replaced meanwhile.
            if inner.version(log, base) == version {
                inner.insert((log, base, kind), file.clone());
                return Ok(file);
            }
        }
    }

    /// Creates a file that must not exist yet, and caches it.
    pub(crate) async fn create(&self, log: LogId, base: Offset, kind: Kind) -> io::Result<AnyFile> {
        let (fs, path) = {
            let inner = lock(&self.0.inner);
            let place = inner.places.get(&log).ok_or(io::ErrorKind::NotFound)?;
            (place.fs.clone(), kind.path(&place.folder, base))
        };
        let _permit = self.permit(log, Activity::Open).await;
        let file = fs.open(&path, Open::New).await?;
        lock(&self.0.inner).insert((log, base, kind), file.clone());
        Ok(file)
    }

    /// Closes the files of a segment that is being unlinked; its batches stay readable for a while,
    /// for regions that were located before.
    pub(crate) fn retire(&self, log: LogId, base: Offset) {
        let file = lock(&self.0.inner).touch((log, base, Kind::Log));
        match file {
            Some(file) => self.retire_as(log, base, file),
            None => self.forget(log, base),
        }
    }

    /// The same, where the file is at hand, whether it is kept open or not.
    pub(crate) fn retire_as(&self, log: LogId, base: Offset, file: AnyFile) {
        {
            let inner = &mut *lock(&self.0.inner);
            let version = inner.version(log, base);
            if let Some(place) = inner.places.get(&log) {
                inner.retired.push((log, base, version), file, place.fs.clone());
            }
        }
        self.forget(log, base);
    }

    /// Forgets the files of a log, but not where they are.
    pub(crate) fn forget_files(&self, log: LogId) {
        let mut inner = lock(&self.0.inner);
        let keys = inner.keys_of(log);
        for key in keys {
            inner.remove(key);
        }
    }

    /// Forgets a log that is being deleted.
    pub(crate) fn forget_log(&self, log: LogId) {
        let bases: Vec<Offset> = lock(&self.0.inner)
            .keys_of(log)
            .into_iter()
            .filter(|key| key.2 == Kind::Log)
            .map(|key| key.1)
            .collect();
        for base in bases {
            self.retire(log, base);
        }
        self.forget_files(log);
        let inner = &mut *lock(&self.0.inner);
        inner.places.remove(&log);
        let versions = (log, Offset(i64::MIN))..=(log, Offset(i64::MAX));
        inner.versions.extract_if(versions, |_, _| true).for_each(drop);
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        lock(&self.0.inner).open.len()
    }
}

impl FileCache for Shared {
    fn close_all(&self) -> usize {
        let (open, retired) = {
            let mut inner = lock(&self.inner);
            inner.by_use.clear();
            (std::mem::take(&mut inner.open), inner.retired.take_all())
        };
        open.len() + retired.len()
    }

    fn shrink(&self) {
        // In a simulation, the caches of other runs are registered too. Without a descriptor limit
        // this changes none of them.
        self.inner.lock().iter_mut().for_each(|inner| inner.evict());
    }
}

impl Inner {
    fn keys_of(&self, log: LogId) -> Vec<Key> {
        self.open
            .range((log, Offset(i64::MIN), Kind::Log)..)
            .map(|(key, _)| *key)
            .take_while(|key| key.0 == log)
            .collect()
    }

    fn version(&self, log: LogId, base: Offset) -> u32 {
        self.versions
            .range(..=(log, base))
            .next_back()
            .filter(|((of, _), _)| *of == log)
            .map_or(0, |(_, version)| *version)
    }

    fn touch(&mut self, key: Key) -> Option<AnyFile> {
        let (file, used) = self.open.get_mut(&key)?;
        if *used != self.uses {
            self.by_use.remove(used);
            self.uses += 1;
            *used = self.uses;
            self.by_use.insert(self.uses, key);
        }
        Some(file.clone())
    }

    fn insert(&mut self, key: Key, file: AnyFile) {
        // The log or the segment may have been deleted while the file was being opened.
        if self.places.get(&key.0).is_none_or(|place| key.1 < place.first) {
            return;
        }
        self.remove(key);
        self.uses += 1;
        self.open.insert(key, (file, self.uses));
        self.by_use.insert(self.uses, key);
        self.evict();
    }

    fn evict(&mut self) {
        let limit = self.limit + descriptors::borrowable_files();
        while self.open.len() > limit {
            probe!("the cache of open files closed one");
            let (_, oldest) = self.by_use.pop_first().expect("each open file has a last use");
            self.open.remove(&oldest);
        }
    }

    fn remove(&mut self, key: Key) {
        if let Some((_, used)) = self.open.remove(&key) {
            self.by_use.remove(&used);
        }
    }
}
