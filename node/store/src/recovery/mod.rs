//! Recovers one log: scans the unsynced part, truncates a torn tail, rebuilds indexes, leader
//! epochs and producer state, and syncs the result.
//!
//! Everything below the recovery point or the durable bound was synced. An invalid batch there is
//! corruption: it is never truncated, and the log is reported as `Damaged`. So is one above them
//! that no torn write explains (`torn.rs`).

mod aborted;
mod checkpoints;
pub(super) mod first_snapshot;
mod rebuild;
pub(super) mod reconcile;
mod replay;
pub(super) mod restart;
pub(super) mod salvage;
mod scan;
mod segments;
mod snapshots;
mod torn;
mod walk;

use super::directory::Dir;
use super::format::bound::Bound;
use super::format::deletion::{log_deletion, unlink};
use super::format::inventory::Inventory;
use super::format::io::{remove_if_there, sync_dir, sync_file};
use super::format::names::{EPOCHS_FILE, Kind, snapshot_path};
use super::format::replace::replace;
use super::format::swap::{self, Compacted};
use super::options::Options;

use super::segment::segments::Segments;
use klamm_log::log::Recovered;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::producers::SNAPSHOTS_LOST;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Offset;
use klamm_protocol::{guard, mutant, probe};
use klamm_sys::fs::{AnyFile, Open};
use replay::Replay;
use std::fmt::Display;
use std::io;
use tracing::{info, warn};
use walk::{Rules, Walk};

/// A scan reads so much at a time.
const SCAN_BYTES: usize = 1 << 20;
/// A walk over headers reads so much at a time.
const WALK_BYTES: usize = 64 << 10;
/// A log may have thousands of segments to scan: their files are synced and closed in groups of
/// about this many.
const UNSYNCED_FILES_MAX: usize = 8;

/// How far the files are believed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum How {
    /// They were closed cleanly, with at least `point` in them, or were just emptied.
    Trust {
        /// The log does not end below.
        point: Offset,
    },
    /// Anything from the segment that holds `point` on may be torn.
    Scan {
        /// The recovery point.
        point: Offset,
    },
    /// The log was open and has just been truncated, so nothing in it is torn.
    Truncated,
}

impl How {
    /// For a log that was just emptied.
    pub(crate) const EMPTY: Self = Self::Trust { point: Offset::ZERO };

    /// The log does not end below this offset.
    pub(crate) fn point(self) -> Offset {
        match self {
            Self::Trust { point } | Self::Scan { point } => point,
            Self::Truncated => Offset::ZERO,
        }
    }
}

/// What to do with an invalid batch above the durable bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidTail {
    /// The bound is exact, or acknowledgements did not depend on syncs.
    Truncate,
    /// Truncate it only if it looks like a torn write.
    Inspect,
}

/// A log as it was found.
pub(crate) struct Loaded {
    /// For the store.
    pub(crate) segments: Segments,
    /// For the core.
    pub(crate) recovered: Recovered,
}

/// Reads a log from its folder. `start` is the log start offset, as far as it is known.
///
/// # Errors
/// `Damaged`; `Offline` where the directory cannot be worked with; `Full` where the log has no
/// segment, and there is no room for one.
pub(crate) async fn load(
    dir: &Dir,
    folder: &str,
    how: How,
    tail: InvalidTail,
    start: Offset,
    options: &Options,
) -> Result<Loaded, StoreFault> {
    let mut loader = Loader::new(dir, folder, how, tail, options);
    match loader.run(start).await {
        // An index may have misled it.
        Err(StoreFault::Damaged { .. }) if loader.skip == Skip::Done => {
            scan_whole(dir, folder, how.point(), tail, start, options).await
        }
        loaded => loaded,
    }
}

/// As `load` with `How::Scan`, but it relies on no index of the segments that it scans.
async fn scan_whole(
    dir: &Dir,
    folder: &str,
    point: Offset,
    tail: InvalidTail,
    start: Offset,
    options: &Options,
) -> Result<Loaded, StoreFault> {
    Loader { skip: Skip::Forbidden, ..Loader::new(dir, folder, How::Scan { point }, tail, options) }
        .run(start)
        .await
}

/// Whether a scan skips the synced part of the last segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Skip {
    Allowed,
    Done,
    Forbidden,
}

struct Loader<'a> {
    dir: &'a Dir,
    folder: &'a str,
    how: How,
    tail: InvalidTail,
    skip: Skip,
    interval: u64,
    index_run: usize,
    /// What compaction has done to the log.
    compacted: Option<Compacted>,
    /// The content of the leader epoch checkpoint.
    saved_epochs: Option<String>,
    /// Files that must be synced before the log is reported.
    unsynced: Vec<AnyFile>,
    /// Whether names in the folder changed.
    changed: bool,
}

impl<'a> Loader<'a> {
    fn new(dir: &'a Dir, folder: &'a str, how: How, tail: InvalidTail, options: &Options) -> Self {
        mutant!(TornTailKept, let how = if let How::Scan { .. } = how { How::EMPTY } else { how });

        Self {
            dir,
            folder,
            how,
            tail,
            skip: Skip::Allowed,
            interval: options.index_interval_bytes,
            index_run: options.index_run,
            compacted: None,
            saved_epochs: None,
            unsynced: Vec::new(),
            changed: false,
        }
    }

    async fn run(&mut self, start: Offset) -> Result<Loaded, StoreFault> {
        let mut inventory = self.inventory().await?;
        if inventory.has_compacted_file {
            self.compacted = Some(self.read_compacted(&inventory).await?);
        }
        self.mark_legacy_snapshots(&inventory).await?;
        if inventory.has_epochs_file {
            self.saved_epochs = Some(self.read_epochs(&inventory, start).await?);
        }
        self.require_segments(&inventory)?;
        if inventory.logs.is_empty() {
            self.begin(&mut inventory, start).await?;
        }
        let (mut walks, mut replay) = match self.how {
            How::Trust { .. } | How::Truncated => (self.trust(&inventory).await?, None),
            How::Scan { point } => {
                let scanned = self.scan(&mut inventory, point).await?;
                // The crash may have come before the last changes of names were durable.
                self.changed = true;
                scanned
            }
        };
        let synced = self.synced();
        let mut end = walks.last().expect("a log has a segment").next;
        if end < synced {
            probe!("a log ended below its recovery point");
            return Err(damaged(
                end,
                format!("the log ends there, but was synced up to offset {synced}"),
            ));
        }
        if end < start {
            probe!("a log ended below its start");
            warn!(
                "{}: truncating the whole log: it ends at offset {end}, below its log start \
                 offset {start}",
                self.folder
            );
            (walks, replay) = (self.restart(&mut inventory, start).await?, None);
            end = start;
        }
        let mut replay = match replay {
            Some(replay) => replay,
            None => self.replay_all(&inventory, &walks, end).await?,
        };
        if let Some(at) = guard!(RottenEpochTaken, replay.falls_back) {
            return Err(damaged(
                at,
                "the leader epoch of the batch there is inconsistent with the adjacent batches",
            ));
        }
        self.complete_producers(&mut inventory, &walks, &mut replay, end).await?;
        self.complete_aborted(&inventory, &walks, replay.producers.aborted_mut(), end).await?;
        let loaded = self.finish(&inventory, walks, replay, start, end).await?;
        let lacks_snapshot = loaded.recovered.snapshot.is_none()
            && self.bound().is_some_and(|bound| bound.needs_snapshot);
        if guard!(LostProducersIgnored, lacks_snapshot) {
            probe!("a log has lost the producers of its deleted segments");
            return Err(damaged(loaded.recovered.start, SNAPSHOTS_LOST));
        }
        Ok(loaded)
    }

    /// Fails if segments are missing that the durable bound records.
    fn require_segments(&self, inventory: &Inventory) -> Result<(), StoreFault> {
        let first = inventory.logs.keys().next().copied();
        if let Some((first, bound)) =
            first.zip(self.bound()).filter(|(first, bound)| *first > bound.start)
        {
            return Err(damaged(
                bound.start,
                format!("the segments below offset {first} are missing"),
            ));
        }
        let cleaned = self.bound().map(|bound| bound.cleaned).unwrap_or_default();
        if let missing @ 1.. = cleaned.missing_from(&inventory.logs) {
            return Err(damaged(
                cleaned.from,
                format!(
                    "{missing} bytes of the compacted segments below offset {} are missing",
                    cleaned.until
                ),
            ));
        }
        Ok(())
    }

    fn bound(&self) -> Option<Bound> {
        guard!(CorruptionTakenForTorn, self.dir.bounds.get(self.folder))
    }

    /// Up to where the log is known to have been synced.
    fn synced(&self) -> Offset {
        let point = self.how.point();
        self.bound().map_or(point, |bound| bound.end.max(point))
    }

    async fn inventory(&mut self) -> Result<Inventory, StoreFault> {
        let mut inventory = self.list().await?;
        if !inventory.swaps.is_empty() {
            self.finish_swaps(&inventory).await?;
            inventory = self.list().await?;
        }
        if let Some(at) = inventory.restart {
            probe!("recovery finished emptying a log");
            info!("{}: completing an interrupted restart of the log at offset {at}", self.folder);
            restart::restart_at(self.dir, self.folder, at).await?;
            inventory = self.list().await?;
            self.how = How::EMPTY;
        }
        let orphans =
            inventory.indexes.iter().filter(|(base, _)| !inventory.logs.contains_key(base));
        let orphans: Vec<String> =
            orphans.map(|(base, kind)| kind.path(self.folder, *base)).collect();
        let junk: Vec<String> =
            inventory.junk.drain(..).map(|name| format!("{}/{name}", self.folder)).collect();
        for path in orphans.into_iter().chain(junk) {
            probe!("recovery removed what an interrupted operation had left");
            self.remove(&path).await?;
        }
        Ok(inventory)
    }

    async fn list(&self) -> Result<Inventory, StoreFault> {
        let entries = self.dir.fs.list(self.folder).await;
        Ok(Inventory::of(entries.map_err(|error| self.offline("listing", self.folder, &error))?))
    }

    /// Cleaned segments take the place that was decided for them before a crash.
    async fn finish_swaps(&mut self, inventory: &Inventory) -> Result<(), StoreFault> {
        for (base, end) in &inventory.swaps {
            probe!("recovery finished the swap of a cleaned segment");
            let logs = inventory.logs.range(*base..*end).map(|(base, _)| *base);
            let indexes = inventory
                .indexes
                .range((*base, Kind::Log)..(*end, Kind::Log))
                .map(|(base, _)| *base);
            let sources: SortedSet<Offset> = logs.chain(indexes).collect();
            let sources: Vec<Offset> = sources.into_iter().collect();
            let done = swap::carry_out(&self.dir.fs, self.folder, *base, *end, &sources).await;
            done.map_err(|error| self.offline("replacing segments of", self.folder, &error))?;
        }
        Ok(())
    }

    /// How a walk goes.
    fn rules(&self, check: bool) -> Rules {
        Rules { interval: self.interval, check }
    }

    /// An empty segment at `base`.
    async fn begin(&mut self, inventory: &mut Inventory, base: Offset) -> Result<(), StoreFault> {
        let path = Kind::Log.path(self.folder, base);
        let file = self
            .dir
            .fs
            .open(&path, Open::New)
            .await
            .map_err(|error| self.dir.fault("creating", &path, &error))?;
        self.unsynced.push(file);
        self.changed = true;
        inventory.logs.insert(base, 0);
        Ok(())
    }

    /// Restarts the log at `start`, which is above all its records.
    async fn restart(
        &mut self,
        inventory: &mut Inventory,
        start: Offset,
    ) -> Result<Vec<Walk>, StoreFault> {
        self.dir
            .relax_bound(self.folder, |bound| {
                *bound = Bound { end: Offset::ZERO, ..Bound::empty(bound.topic, start) }
            })
            .await?;
        let bases: Vec<Offset> = inventory.logs.keys().rev().copied().collect();
        log_deletion(
            self.folder,
            bases.iter().copied(),
            format_args!("the log start offset is {start}"),
        );
        for base in bases {
            self.unlink(inventory, base).await?;
        }
        self.begin(inventory, start).await?;
        Ok(vec![Walk::empty(start)])
    }

    /// Believes the files: sealed segments by their indexes, the active one by a walk from its last
    /// index entry.
    async fn trust(&mut self, inventory: &Inventory) -> Result<Vec<Walk>, StoreFault> {
        let (active, bytes) = inventory.logs.last_key_value().expect("a log has a segment");
        let mut walks = self.sealed(inventory, ..*active).await?;
        let mut walk = self.open_active(inventory, *active, *bytes).await?;
        if let Some(stop) = &walk.stopped {
            // If the first batch does not fit, the file's name may be wrong, and with it
            // `walk.next`.
            if stop.verified < self.synced()
                || stop.unreadable
                || walk.segment.bytes == 0
                || matches!(self.how, How::Truncated)
            {
                return Err(damaged(stop.verified, &stop.why));
            }
            guard!(TornTailKept, self.cut_unscanned(inventory, &walk).await?);
            mutant!(TornTailKept, walk.segment.bytes = *bytes);
        }
        self.trim_layout(inventory, &walk.segment).await?;
        walks.push(walk);
        Ok(walks)
    }

    /// Truncates an invalid tail that was found without a scan.
    async fn cut_unscanned(
        &mut self,
        inventory: &Inventory,
        walk: &Walk,
    ) -> Result<(), StoreFault> {
        self.require_bound(inventory, walk.next).await?;
        probe!("a tail was cut that had not been scanned");
        self.cut(walk).await
    }

    async fn sealed(
        &mut self,
        inventory: &Inventory,
        range: impl std::ops::RangeBounds<Offset>,
    ) -> Result<Vec<Walk>, StoreFault> {
        let mut walks = Vec::new();
        for (base, bytes) in inventory.logs.range(range) {
            walks.push(self.open_sealed(inventory, *base, *bytes).await?);
        }
        Ok(walks)
    }

    /// Writes both index files of a segment whole. What does not fit a full disk is left out: that
    /// makes reads slow, not wrong.
    async fn write_indexes(&mut self, walk: &mut Walk) -> Result<(), StoreFault> {
        if self.unsynced.len() >= UNSYNCED_FILES_MAX {
            self.sync_files().await?;
        }
        walk.tail.note_time(&walk.segment);

        walk.tail.mark_unwritten();
        for (kind, bytes) in [
            (Kind::Times, walk.tail.unwritten_times().1),
            (Kind::Offsets, walk.tail.unwritten_offsets().1),
        ] {
            let path = kind.path(self.folder, walk.segment.base);
            let made = async {
                let file = self.dir.fs.open(&path, Open::Empty).await?;
                file.write_at(0, &[bytes]).await.map(|()| file)
            };
            self.changed = true;
            match made.await {
                Ok(file) => self.unsynced.push(file),
                Err(error) if klamm_sys::fs::is_full(&error) => {
                    probe!("an index could not be rebuilt on a full disk");
                    // The old ones may be torn, or refer to truncated batches.
                    if kind == Kind::Times {
                        self.remove(&Kind::Offsets.path(self.folder, walk.segment.base)).await?;
                    }
                    return self.remove(&path).await;
                }
                Err(error) => return Err(self.offline("writing", &path, &error)),
            }
            walk.tail.mark_written(kind);
        }
        Ok(())
    }

    /// Corrects what goes beyond the log's end, syncs everything, and reports.
    async fn finish(
        &mut self,
        inventory: &Inventory,
        walks: Vec<Walk>,
        replay: Replay,
        start: Offset,
        end: Offset,
    ) -> Result<Loaded, StoreFault> {
        let start = start.max(walks[0].segment.base);
        mutant!(StartForgotten, let start = walks[0].segment.base);
        for offset in inventory.snapshots.iter().filter(|offset| **offset > end) {
            probe!("a producer snapshot lay beyond the log's end");
            self.remove(&snapshot_path(self.folder, *offset)).await?;
        }
        // Each clean stop leaves one. Those at the beginning of a segment make a later cut quick.
        let is_old = |offset: &&Offset| {
            replay.taken.is_some_and(|taken| **offset < taken)
                && !inventory.logs.contains_key(offset)
        };
        for offset in inventory.snapshots.iter().filter(is_old) {
            probe!("an old producer snapshot was removed");
            self.remove(&snapshot_path(self.folder, *offset)).await?;
        }
        let mut epochs = replay.epochs;
        guard!(EpochCacheNotCut, self.cut_epochs(&mut epochs, start, end));
        // The file covers all segments that are there: until its checkpoint is saved, the log start
        // may still go back.
        epochs.truncate_from_start(walks[0].segment.base);
        let epochs_saved = self.save_epochs(&epochs).await?;
        self.sync_files().await?;
        if self.changed {
            sync_dir(&self.dir.fs, self.folder)
                .await
                .map_err(|error| self.offline("syncing directory", self.folder, &error))?;
        }
        let segments: Vec<Segment> = walks.iter().map(|walk| walk.segment).collect();
        let tail = walks.into_iter().next_back().expect("a log has a segment").tail;
        let Replay { producers, taken: snapshot, .. } = replay;
        let (has_gaps, cleaned) =
            self.compacted.map_or((false, Offset::ZERO), |compacted| (true, compacted.clean_below));
        let recovered = Recovered {
            start,
            end,
            segments,
            epochs,
            epochs_saved,
            producers,
            has_gaps,
            cleaned,
            snapshot,
        };
        let mut segments =
            Segments::recovered(&recovered, tail, inventory.snapshots.clone(), self.compacted);
        segments.trim_indexes(self.index_run);
        Ok(Loaded { segments, recovered })
    }

    /// Syncs and closes the files that were scanned or written so far.
    async fn sync_files(&mut self) -> Result<(), StoreFault> {
        for file in std::mem::take(&mut self.unsynced) {
            sync_file(&file)
                .await
                .map_err(|error| self.offline("syncing a file of", self.folder, &error))?;
        }
        Ok(())
    }

    /// Saves the epochs, if their file says something else. Answers whether there was room for it.
    async fn save_epochs(&mut self, epochs: &Epochs) -> Result<bool, StoreFault> {
        let path = format!("{}/{EPOCHS_FILE}", self.folder);
        let text = epochs.encode();
        let old = self.saved_epochs.take();
        if old.as_ref() == Some(&text) || (old.is_none() && epochs.entries().is_empty()) {
            return Ok(true);
        }
        match replace(&self.dir.fs, &path, text.into()).await {
            Err(error) if klamm_sys::fs::is_full(&error) => {
                probe!("the epochs could not be saved on a full disk");
                Ok(false)
            }
            outcome => {
                outcome.map(|_| true).map_err(|error| self.offline("replacing", &path, &error))
            }
        }
    }

    async fn open(&self, kind: Kind, base: Offset) -> Result<AnyFile, StoreFault> {
        let path = kind.path(self.folder, base);
        self.dir
            .fs
            .open(&path, Open::Existing)
            .await
            .map_err(|error| self.offline("opening", &path, &error))
    }

    async fn remove(&mut self, path: &str) -> Result<(), StoreFault> {
        self.changed = true;
        remove_if_there(&self.dir.fs, path)
            .await
            .map_err(|error| self.offline("removing", path, &error))
    }

    async fn unlink(&mut self, inventory: &mut Inventory, base: Offset) -> Result<(), StoreFault> {
        inventory.logs.remove(&base);
        inventory.snapshots.remove(&base);
        unlink(&self.dir.fs, self.folder, &[base])
            .await
            .map_err(|error| self.offline("deleting segments of", self.folder, &error))
    }

    fn offline(&self, doing: &str, path: &str, error: &io::Error) -> StoreFault {
        self.dir.take_offline(format!("{doing} {path}: {error}"))
    }
}

fn damaged(at: Offset, why: impl Display) -> StoreFault {
    StoreFault::Damaged { at, why: why.to_string() }
}
