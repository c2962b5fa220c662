//! Offline repair of corrupt logs, for when no other replica has a good copy. Intact batches keep
//! their offsets; corrupt segments are kept aside.

mod copies;
mod epochs;
mod interrupted;
mod lost_metadata;
mod metadata;
mod replaced;
mod snapshots;

use super::format::bound::{Bound, CleanedSize};
use super::format::bounds::Bounds;
use super::format::checksum::{Checksums, Verdict};
use super::format::deletion::{aside_path, remove_indexes};
use super::format::inventory::Inventory;
use super::format::io::{read_at_most, read_text, remove_if_there, sync_dir, sync_file};
use super::format::mark::take_mark;
pub use super::format::names::CORRUPT;
use super::format::names::{CLEAN_FILE, EPOCHS_FILE, Kind, LOCK_FILE, POINTS_FILE, is_log_folder};
use super::format::ownership::holds_no_log;
use super::format::replace::replace;
use super::format::swap::{Compacted, read_compacted, save_compacted};
use super::format::{state_file, version};
use super::journal::{self, Leftovers, Overlay};
use super::legacy;
use super::recovery::salvage::{Salvaged, Skipped, salvage_with_epochs};
use super::tasks::lock;
use bytes::Bytes;
use interrupted::Interrupted;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::log::repair::{NO_EPOCH, first_dropped, marker_path};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerId, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::reduce::reduce;
use klamm_sys::fs::{AnyFile, AnyFs, Entry, Open};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use std::ops::Range;
use std::sync::Mutex;

/// A position in an offset index has 32 bits.
const SEGMENT_BYTES_MAX: u64 = u32::MAX as u64;

/// The position of the magic byte in a batch.
const MAGIC_AT: u64 = 16;

/// A locked log directory.
pub struct Directory {
    fs: AnyFs,
    bounds: Bounds,
    /// Empty once the journal has been replayed.
    journal: Mutex<Overlay>,
    /// `None` if there is no lock file, and nothing has been written yet.
    lock: Mutex<Option<AnyFile>>,
}

/// What is wrong with one log.
#[derive(Debug)]
pub struct Damage {
    folder: String,
    lost: Vec<Range<Offset>>,
    /// For each lost range, the leader epoch that follows it.
    epochs_after: Vec<LeaderEpoch>,
    /// What copies of the log have, and the ranges that are therefore not lost.
    found: copies::Found,
    restored: Vec<Range<Offset>>,
    wrong_epochs: Vec<Offset>,
    interrupted: Interrupted,
    /// Segments to rewrite, with the arguments that select their intact batches.
    segments: Vec<(Range<Offset>, LeaderEpoch)>,
    /// The log after the repair.
    offsets: Range<Offset>,
    /// The leader epoch at its end.
    epoch: LeaderEpoch,
    /// What other nodes have of the metadata log.
    copies: metadata::Parts,
}

impl Damage {
    /// The offsets whose records cannot be read. In a compacted log some of them may have been
    /// compacted away before.
    #[must_use]
    pub fn lost(&self) -> &[Range<Offset>] {
        &self.lost
    }

    /// The offsets that are corrupt or missing here, and that a repair takes from another copy.
    #[must_use]
    pub fn restored(&self) -> &[Range<Offset>] {
        &self.restored
    }

    /// The base offsets of the batches whose leader epoch is corrupt. A repair corrects it.
    #[must_use]
    pub fn wrong_epochs(&self) -> &[Offset] {
        &self.wrong_epochs
    }

    /// The transactions that were open at a loss, which may include their markers. A repair drops
    /// these batches of theirs, although they are intact.
    #[must_use]
    pub fn interrupted_transactions(&self) -> &[(ProducerId, Vec<Range<Offset>>)] {
        &self.interrupted.transactions
    }
}

impl Directory {
    /// Locks the directory. It writes nothing: a journal that a crash has left is replayed only
    /// before a repair, and until then in memory. An earlier format is upgraded then too.
    ///
    /// # Errors
    /// `WouldBlock` if a node is running on it, and `Unsupported` if it has a newer format;
    /// otherwise as the disk reports.
    pub async fn lock(fs: AnyFs) -> io::Result<Self> {
        // A node creates the file, so without it none is running.
        let has_lock_file = fs.list("").await?.iter().any(|entry| entry.name == LOCK_FILE);
        let lock = Mutex::new(if has_lock_file { Some(fs.lock(LOCK_FILE).await?) } else { None });
        version::read(&fs).await?;
        let journal = Mutex::new(Overlay::read(&fs).await?);
        let bounds =
            Bounds::read_from(fs.clone(), legacy::bounds_file(&fs.list("").await?)).await?;
        Ok(Self { fs, bounds, journal, lock })
    }

    /// Must precede every change.
    async fn prepare_to_write(&self) -> io::Result<Leftovers> {
        if lock(&self.lock).is_none() {
            let held = self.fs.lock(LOCK_FILE).await?;
            *lock(&self.lock) = Some(held);
        }
        legacy::upgrade(&self.fs, version::read(&self.fs).await?).await?;
        let leftovers = journal::replay(&self.fs, &self.bounds).await?;
        *lock(&self.journal) = Overlay::default();
        Ok(leftovers)
    }

    /// The folders of the logs that are in the directory, or should be.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn logs(&self) -> io::Result<BTreeSet<String>> {
        let mut logs: BTreeSet<String> = self.bounds.all().into_keys().collect();
        for entry in self.fs.list("").await? {
            if entry.is_dir
                && is_log_folder(&entry.name)
                && !holds_no_log(&self.fs, &entry.name).await
            {
                logs.insert(entry.name);
            }
        }
        Ok(logs)
    }

    /// Reads a whole log without changing it; `None` if it is intact. A torn tail is not damage:
    /// the next start truncates it.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn check(&self, folder: &str) -> io::Result<Option<Damage>> {
        self.check_with(folder, &[]).await
    }

    /// As [`Self::check`], for a repair that takes a partition's lost batches from these
    /// directories of other nodes where they have them.
    ///
    /// # Errors
    /// As a disk reports.
    pub async fn check_with(&self, folder: &str, others: &[Self]) -> io::Result<Option<Damage>> {
        let damage = self.scan(folder, copies::Found::default()).await?;
        let Some(lossy) = damage.as_ref().filter(|_| folder != METADATA_FOLDER) else {
            return Ok(damage);
        };
        let found = self.find_in_copies(lossy, others).await?;
        if found.is_empty() { Ok(damage) } else { self.scan(folder, found).await }
    }

    async fn scan(&self, folder: &str, found: copies::Found) -> io::Result<Option<Damage>> {
        let inventory = self.inventory(folder).await?;
        require_settled(&inventory)?;
        let first = inventory.logs.keys().next().copied();
        let point = self.checkpointed(POINTS_FILE, folder).await?;
        let checkpointed = self.checkpointed(START_OFFSETS_FILE, folder).await?;
        let bound = self.bounds.get(folder).unwrap_or(Bound::up_to(Uuid::ZERO, point));
        let synced = bound.end.max(point);
        // From here on, the log ends at a torn write, as in recovery. It must not pass for a gap.
        let unsynced = if self.bounds.may_be_lost(folder) { Offset(i64::MAX) } else { synced };
        let start = bound.start.min(first.unwrap_or(checkpointed));
        let compacted = read_compacted(&self.fs, folder).await;
        let has_gaps = !matches!(compacted, Ok(None));
        let is_cleaned_part_whole = bound.cleaned.missing_from(&inventory.logs) == 0;
        let mut damage = Damage::new(folder, start, bound.epoch, found);
        let mut intact_segments = Vec::new();
        damage.skip_to(first.unwrap_or(start), Skipped::Unknown);
        let mut epoch = LeaderEpoch(0);
        for base in inventory.logs.keys() {
            let following = inventory.logs.range(base.plus(1)..).next().map(|(base, _)| *base);
            let offsets = *base..following.unwrap_or(bound.end);
            let mut segment = self.salvage(folder, offsets.clone(), epoch).await?;
            let restored = damage.found.fill(*base, &mut segment);
            let Salvaged { batches, tail, corrected, .. } = segment;
            damage.wrong_epochs.extend(corrected.iter().map(|(_, header)| header.base_offset));
            let is_whole = tail == Skipped::Nothing
                && batches.iter().all(|(skipped, _)| *skipped == Skipped::Nothing);
            let lost_before = damage.lost.len();
            let epoch_before = epoch;
            let in_segment = batches
                .iter()
                .take_while(|(_, it)| it.header().base_offset < offsets.end || following.is_none());
            for (skipped, batch) in in_segment {
                if *skipped != Skipped::Nothing && damage.offsets.end >= unsynced {
                    break;
                }
                damage.on_batch(batch.header(), *skipped, has_gaps, synced);
                epoch = batch.header().leader_epoch;
            }
            let is_cleaned = |next| {
                compacted
                    .as_ref()
                    .map_or(true, |compacted| Compacted::allows_gap_before(*compacted, next))
            };
            let may_end_early = is_cleaned_part_whole && following.is_some_and(is_cleaned);
            if !(may_end_early && tail == Skipped::Nothing) {
                // Unless its size is known to be right, the file may have lost more after the
                // skipped bytes.
                let has_its_size = may_end_early
                    && (bound.cleaned.from..bound.cleaned.until).contains(base)
                    && first == Some(bound.cleaned.from);
                damage.skip_to(
                    offsets.end.min(synced),
                    if has_its_size { tail } else { Skipped::Unknown },
                );
            }
            let is_torn = following.is_some_and(|next| {
                (unsynced..next).contains(&damage.offsets.end) && !is_cleaned(next)
            });
            if !is_torn {
                damage.offsets.end = damage.offsets.end.max(following.unwrap_or(*base));
            }
            if (!is_whole && damage.lost.len() > lost_before) || !restored.is_empty() {
                damage.segments.push((offsets, epoch_before));
            } else {
                intact_segments.push((offsets, epoch_before));
            }
            damage.restored.extend(restored);
            if is_torn {
                break;
            }
        }
        damage.skip_to(bound.end, Skipped::Unknown);
        damage.epochs_after.resize(damage.lost.len(), bound.epoch);
        damage.add_segments_to_drop_from(intact_segments);
        damage.epoch = damage.epoch.max(epoch);
        if folder == METADATA_FOLDER {
            self.check_metadata(&mut damage).await?;
        }
        let has_bad_batches =
            damage.lost.len() + damage.restored.len() + damage.wrong_epochs.len() > 0;
        let has_bad_files =
            !is_cleaned_part_whole || compacted.is_err() || damage.offsets.end < point;
        Ok((has_bad_batches || has_bad_files).then_some(damage))
    }

    /// A log's offset in a checkpoint file; zero if it has none.
    async fn checkpointed(&self, file: &str, folder: &str) -> io::Result<Offset> {
        Ok(self.offsets(file).await?.get(folder).copied().unwrap_or_default())
    }

    /// Repairs a log, and returns the files that hold its original bytes. The offsets of lost
    /// records are not reused.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn repair(&self, damage: &Damage) -> io::Result<Vec<String>> {
        let (fs, folder) = (&self.fs, &*damage.folder);
        // Entries that are still pending would not match the repaired log.
        let mut kept = self.prepare_to_write().await?.take(folder).set_aside(fs).await?;
        match fs.create_dir(folder).await {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            outcome => outcome?,
        }
        self.reset_derived_files(folder).await?;
        kept.extend(if folder == METADATA_FOLDER {
            self.restart_metadata(damage).await?
        } else {
            self.close_gaps(damage).await?
        });
        Ok(kept)
    }

    /// Makes the next start rebuild the log's indexes and leader epochs from its batches.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn reset_derived_files(&self, folder: &str) -> io::Result<()> {
        self.prepare_to_write().await?;
        let fs = &self.fs;
        take_mark(fs, CLEAN_FILE).await?;
        let mut points = self.offsets(POINTS_FILE).await?;
        points.remove(folder);
        self.bounds.update(folder, |bound| bound.needs_snapshot = false).await?;
        self.bounds.flush().await?;
        replace(fs, POINTS_FILE, checkpoint::encode(&points).into()).await?;
        self.correct_epochs(folder).await?;
        remove_if_there(fs, &format!("{folder}/{EPOCHS_FILE}")).await?;
        // Also for the changes of an earlier repair that was killed.
        if self.entries(folder).await?.is_empty() { Ok(()) } else { sync_dir(fs, folder).await }
    }

    /// Makes the node's next start count as unclean (KIP-966), so that a repaired replica is not
    /// elected in place of a complete one. The file keeps the last durability mode, by which
    /// recovery tells corruption from a torn write.
    ///
    /// # Errors
    /// As the disk reports.
    pub async fn forget_broker_epoch(&self) -> io::Result<()> {
        self.prepare_to_write().await?;
        // A corrupt file proves no epoch.
        let Some(content) = state_file::read(&self.fs, EPOCH_FILE).await? else { return Ok(()) };
        let text = String::from_utf8_lossy(&content);
        let Some((_, durability)) = text.split_once(' ') else { return Ok(()) };
        replace(&self.fs, EPOCH_FILE, format!("{NO_EPOCH} {durability}").into()).await
    }

    /// Removes or replaces the corrupt batches of a partition. If any are lost, it marks the log as
    /// incomplete, and as one with gaps.
    async fn close_gaps(&self, damage: &Damage) -> io::Result<Vec<String>> {
        let (fs, folder, Range { start, end }) =
            (&self.fs, &*damage.folder, damage.offsets.clone());
        let dropped: SortedSet<Offset> = damage.interrupted.batches().collect();
        let changed =
            dropped.first().into_iter().chain(damage.lost.first().map(|lost| &lost.start)).min();
        if let Some(&changed) = changed {
            let earlier = state_file::read(fs, &marker_path(folder))
                .await?
                .map_or(changed, |marker| first_dropped(&marker));
            replace(fs, &marker_path(folder), format!("{}\n", changed.min(earlier).0).into())
                .await?;
        }
        let compacted = read_compacted(fs, folder).await;
        if !damage.lost.is_empty() || !matches!(compacted, Ok(None)) {
            let before = compacted.ok().flatten().unwrap_or_default();
            save_compacted(
                fs,
                folder,
                Compacted { gaps_below: end.max(before.gaps_below), ..before },
            )
            .await?;
        }
        if changed.is_some() {
            self.reset_snapshots(folder, start).await?;
        }
        let mut kept = Vec::new();
        for (offsets, epoch) in &damage.segments {
            let mut segment = self.salvage(folder, offsets.clone(), *epoch).await?;
            kept.push(self.keep_original(folder, offsets.start).await?);
            self.invalidate_misplaced(folder, offsets.start, &segment).await?;
            remove_indexes(fs, folder, offsets.start).await?;
            damage.found.fill(offsets.start, &mut segment);
            let batches = segment
                .batches
                .iter()
                .map(|(_, batch)| batch)
                .filter(|batch| batch.header().base_offset < end)
                .filter(|batch| !dropped.contains(&batch.header().base_offset));
            self.replace_segment(folder, offsets.start, &pieces_of(batches)).await?;
        }
        if damage.lost.last().is_some_and(|lost| lost.end == end) {
            let last = end.plus(-1);
            let new = self.stage(folder, &pieces_of([&empty_batch(last, damage.epoch)])).await?;
            fs.rename(&new, &Kind::Log.path(folder, last)).await?;
        }
        let present = self.inventory(folder).await?.logs;
        for base in
            SortedSet::from([start, end]).into_iter().filter(|base| !present.contains_key(base))
        {
            fs.open(&Kind::Log.path(folder, base), Open::New).await?;
        }
        sync_dir(fs, folder).await?;
        self.bounds.update(folder, |bound| bound.cleaned = CleanedSize::default()).await?;
        self.bounds.flush().await?;
        Ok(kept)
    }

    /// Copies a segment, so that the log has it at every step. Returns the path of the copy.
    async fn keep_original(&self, folder: &str, base: Offset) -> io::Result<String> {
        let path = Kind::Log.path(folder, base);
        let original = read_at_most(&self.fs, &path, SEGMENT_BYTES_MAX).await?;
        let copy = self.stage(folder, &[original.unwrap_or_default()]).await?;
        let aside = aside_path(&self.fs, folder, base).await?;
        self.fs.rename(&copy, &aside).await.map(|()| aside)
    }

    /// The recorded size of the compacted segments shrinks first. Otherwise a repair that is
    /// repeated after a crash would take each gap at the end of a segment for a loss.
    async fn replace_segment(
        &self,
        folder: &str,
        base: Offset,
        pieces: &[Bytes],
    ) -> io::Result<()> {
        let old = self.inventory(folder).await?.logs.get(&base).copied().unwrap_or_default();
        let removed = old.saturating_sub(pieces.iter().map(|piece| piece.len() as u64).sum());
        let new = self.stage(folder, pieces).await?;
        let shrink = |Bound { cleaned, .. }: &mut Bound| {
            if (cleaned.from..cleaned.until).contains(&base) {
                cleaned.bytes = cleaned.bytes.saturating_sub(removed);
            }
        };
        self.bounds.update(folder, shrink).await?;
        self.bounds.flush().await?;
        self.fs.rename(&new, &Kind::Log.path(folder, base)).await
    }

    /// Overwrites the magic byte of each corrupt batch whose checksum is valid. Only the layout file
    /// may show that its offset is wrong, and a repair can be interrupted after removing that.
    async fn invalidate_misplaced(
        &self,
        folder: &str,
        base: Offset,
        segment: &Salvaged,
    ) -> io::Result<()> {
        let sizes = segment.batches.iter().map(|(_, batch)| u64::from(batch.header().bytes));
        let mut position = 0;
        for (hole, following) in segment.holes.iter().zip(sizes.chain([0])) {
            if Batch::first(hole).is_ok() {
                let file = self.fs.open(&Kind::Log.path(folder, base), Open::Existing).await?;
                file.write_at(position + MAGIC_AT, &[Bytes::from_static(&[0xff])]).await?;
                sync_file(&file).await?;
            }
            position += hole.len() as u64 + following;
        }
        Ok(())
    }

    async fn salvage(
        &self,
        folder: &str,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> io::Result<Salvaged> {
        let (fs, base) = (&self.fs, offsets.start);
        let stored = read_at_most(fs, &Kind::Log.path(folder, base), SEGMENT_BYTES_MAX)
            .await?
            .unwrap_or_default();
        let bytes = lock(&self.journal).apply(folder, base, stored);
        let layout = legacy::open_layout(fs, folder, base).await?;
        salvage_with_epochs(&bytes, offsets, epoch, layout, self.true_epochs(folder).await?).await
    }

    /// Writes a durable temporary file and returns its path.
    async fn stage(&self, folder: &str, pieces: &[Bytes]) -> io::Result<String> {
        let path = format!("{folder}/repaired.tmp");
        let file = self.fs.open(&path, Open::Empty).await?;
        file.write_at(0, pieces).await?;
        sync_file(&file).await.map(|()| path)
    }

    async fn inventory(&self, folder: &str) -> io::Result<Inventory> {
        self.entries(folder).await.map(Inventory::of)
    }

    async fn entries(&self, folder: &str) -> io::Result<Vec<Entry>> {
        match self.fs.list(folder).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            outcome => outcome,
        }
    }

    async fn offsets(&self, name: &str) -> io::Result<BTreeMap<String, Offset>> {
        Ok(self
            .intact_text(name)
            .await?
            .and_then(|text| checkpoint::decode(&text))
            .unwrap_or_default())
    }

    async fn intact_text(&self, name: &str) -> io::Result<Option<String>> {
        let Some(text) = read_text(&self.fs, name).await? else { return Ok(None) };
        let verdict = Checksums::find(&self.fs, name, Some(text.as_bytes()))
            .await?
            .compare(name, text.as_bytes());
        Ok((verdict != Verdict::Corrupt).then_some(text))
    }
}

impl Damage {
    /// Of a log that is read from `start`, before its first batch.
    fn new(folder: &str, start: Offset, epoch: LeaderEpoch, found: copies::Found) -> Self {
        Self {
            folder: folder.to_owned(),
            lost: Vec::new(),
            epochs_after: Vec::new(),
            found,
            restored: Vec::new(),
            wrong_epochs: Vec::new(),
            interrupted: Interrupted::default(),
            segments: Vec::new(),
            offsets: start..start,
            epoch,
            copies: metadata::Parts::default(),
        }
    }

    /// Records an intact batch, and the loss before it if that is below `synced`.
    fn on_batch(&mut self, header: &BatchHeader, skipped: Skipped, has_gaps: bool, synced: Offset) {
        // In a compacted log, a gap is a loss only where bytes were skipped.
        if !(has_gaps && skipped == Skipped::Nothing) && self.offsets.end < synced {
            self.skip_to(header.base_offset, skipped);
        }
        self.epochs_after.resize(self.lost.len(), header.leader_epoch);
        self.interrupted.on_batch(header);
        self.offsets.end = header.next_offset();
    }

    /// Also rewrites those of the `intact` segments that hold batches of interrupted transactions.
    fn add_segments_to_drop_from(&mut self, intact: Vec<(Range<Offset>, LeaderEpoch)>) {
        let dropped: SortedSet<Offset> = self.interrupted.batches().collect();
        let has_dropped = |offsets: &Range<Offset>| {
            dropped.range(offsets.start..).next().is_some_and(|base| *base < offsets.end)
        };
        // These come first, so that a repair that is cut short still finds the loss.
        self.segments.splice(..0, intact.into_iter().filter(|(offsets, _)| has_dropped(offsets)));
    }

    /// Records that nothing readable lies between the end reached so far and `offset`.
    fn skip_to(&mut self, offset: Offset, skipped: Skipped) {
        if offset > self.offsets.end {
            self.lost.push(self.offsets.end..offset);
            if skipped != Skipped::DataBatch {
                self.interrupted.on_loss();
            }
            self.offsets.end = offset;
        }
    }
}

fn require_settled(inventory: &Inventory) -> io::Result<()> {
    if inventory.restart.is_some() || !inventory.swaps.is_empty() {
        return Err(io::Error::other(
            "a compaction or truncation was interrupted; start the node once to complete it",
        ));
    }
    Ok(())
}

fn pieces_of<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> Vec<Bytes> {
    batches.into_iter().flat_map(Batch::pieces).cloned().collect()
}

/// A batch without records. At the end of a gap, it lets followers and consumers reach the end of
/// the log.
fn empty_batch(offset: Offset, epoch: LeaderEpoch) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp::NONE, &Payload { key: None, value: None, headers: Vec::new() });
    reduce(&builder.finish(Identity::NONE).stamp(offset, epoch), &[], None, true)
}
