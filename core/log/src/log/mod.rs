//! The in-memory state of one partition's log. It does no I/O: it issues store operations and is
//! notified of their results.
//!
//! ```text
//!   start ≤ high watermark ≤ durable        durable: synced under fsync, else written
//!           high watermark ≤ written ≤ end  end: accepted, and given to the store
//! ```

pub mod aborted;
pub mod checkpoint;
pub mod clean;
mod copy;
pub mod epochs;
pub mod producers;
mod recovered;
pub mod repair;
pub mod replaced;
pub mod segments;
pub mod snapshot;
pub mod store;
pub mod tail;
pub mod transactions;

pub use recovered::{FoundDir, FoundLog, Recovered};

use bytes::Bytes;
use clean::{CleanOptions, DirtySection};
use epochs::Epochs;
use klamm_config::{Durability, TopicConfig};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, LogId, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};
use producers::Producers;
use segments::Segments;
use std::collections::VecDeque;
use store::{Cleaned, Ops, StoreOp};

/// Producer snapshots within a segment are one more interval apart for each such part of their
/// size.
const SNAPSHOT_BYTES_PER_INTERVAL: u64 = 256 << 10;

/// A live log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Log {
    id: LogId,
    name: String,
    durability: Durability,
    start: Offset,
    written: Offset,
    synced: Offset,
    end: Offset,
    syncing: bool,
    segments: Segments,
    epochs: Epochs,
    /// The epochs of all existing segments, as in the checkpoint file. Until the log start offset
    /// is durable, a crash resets it to the start of the first segment.
    file_epochs: Epochs,
    producers: Producers,
    has_gaps: bool,
    cleaned: Offset,
    /// The producer snapshots that were recovered or saved, or (`false`) given to the store to be
    /// saved.
    snapshots: SortedMap<Offset, bool>,
    /// The bytes that were appended since the last snapshot, and that snapshot's size.
    bytes_since_snapshot: u64,
    snapshot_bytes: u64,
    /// The leader epoch checkpoint could not be saved, and lacks some epochs.
    epochs_unsaved: bool,
    /// That file lacks the latest epochs, and has not been given to the store yet.
    epochs_deferred: bool,
    /// The markers that may be above the high watermark, each with the first offset of the oldest
    /// transaction that was open before it.
    unreplicated: VecDeque<(Offset, Offset)>,
    /// `unreplicated` lacks the markers below this offset, because recovery has replayed them.
    recovered_end: Offset,
    /// The transaction indexes that the last rolls have completed, by base offset, until they are
    /// given to the store.
    sealed_indexes: Vec<(Offset, Bytes)>,
}

impl Log {
    /// The log as recovered, in folder `name`.
    #[must_use]
    pub fn new(id: LogId, name: String, durability: Durability, found: Recovered) -> Self {
        let mut epochs = found.epochs.clone();
        epochs.truncate_from_start(found.start);
        let unsnapshotted = found.segments.last().filter(|_| found.snapshot != Some(found.end));
        Self {
            bytes_since_snapshot: unsnapshotted.map_or(0, |active| active.bytes),
            snapshot_bytes: 0,
            id,
            name,
            durability,
            start: found.start,
            written: found.end,
            synced: found.end,
            end: found.end,
            syncing: false,
            segments: Segments::new(found.segments),
            file_epochs: found.epochs,
            epochs,
            producers: found.producers,
            has_gaps: found.has_gaps,
            cleaned: found.cleaned,
            snapshots: found.snapshot.map(|at| (at, true)).into_iter().collect(),
            epochs_unsaved: guard!(EpochsTakenForSaved, !found.epochs_saved),
            epochs_deferred: false,
            unreplicated: VecDeque::new(),
            recovered_end: found.end,
            sealed_indexes: Vec::new(),
        }
    }

    /// Its handle.
    #[must_use]
    pub fn id(&self) -> LogId {
        self.id
    }

    /// Its folder.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The log start offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// Whether it is empty, and its start offset is inside `batch` but not at the batch's first
    /// record.
    #[must_use]
    pub fn begins_within(&self, batch: &Batch) -> bool {
        let header = batch.header();
        self.start == self.end && header.base_offset < self.end && header.next_offset() > self.end
    }

    /// The log end offset: next offset to be assigned.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The offset up to which it is readable.
    #[must_use]
    pub fn written(&self) -> Offset {
        self.written
    }

    /// The offset up to which it is durable enough to acknowledge.
    #[must_use]
    pub fn durable(&self) -> Offset {
        match self.durability {
            Durability::Fsync => self.synced,
            Durability::PageCache => self.written,
        }
    }

    /// The offset up to which it survives a power loss.
    #[must_use]
    pub fn synced(&self) -> Offset {
        self.synced
    }

    /// Whether there may be gaps between batches, because compaction has removed some.
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.has_gaps
    }

    /// The offset below which it was compacted.
    #[must_use]
    pub fn cleaned(&self) -> Offset {
        self.cleaned
    }

    /// Its segments.
    #[must_use]
    pub fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Notes when segments were last written, by base offset, according to a clock that may have
    /// been `lag_ms` behind.
    pub fn note_write_times(&mut self, times: &[(Offset, Timestamp)], lag_ms: i64) {
        for (base, time) in times {
            self.segments.note_written(*base, Timestamp(time.0.saturating_add(lag_ms)));
        }
    }

    /// Takes `wall` as the write time of the segments for which that is unknown.
    pub fn fill_write_times(&mut self, wall: Timestamp) {
        self.segments.fill_write_times(wall);
    }

    /// Its leader epochs.
    #[must_use]
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Its producers.
    #[must_use]
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Whether it may have restarted without the producers of earlier offsets: it has neither
    /// batches nor producers, and ends above 0.
    pub fn may_lack_producers(&self) -> bool {
        self.end > Offset::ZERO
            && self.segments.all()[0].base == self.end
            && self.producers.is_empty()
    }

    /// The last stable offset, given the high watermark: every transaction that began below it has
    /// a committed marker.
    #[must_use]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let ending = self
            .unreplicated
            .get(self.unreplicated.partition_point(|(marker, _)| *marker < high_watermark))
            .map(|(_, oldest)| *oldest);
        let oldest =
            ending.or_else(|| self.producers.transactions().oldest().map(|(first, _)| first));
        oldest.map_or(high_watermark, |first| first.max(self.start).min(high_watermark))
    }

    /// Compaction stays below this offset, so that it never acts on a marker that may still be
    /// truncated.
    pub fn compactable(&self, high_watermark: Offset) -> Offset {
        if high_watermark < self.recovered_end && !self.producers.transactions().is_empty() {
            self.start.min(high_watermark)
        } else {
            self.last_stable_offset(high_watermark)
        }
    }

    /// The high watermark has advanced.
    pub fn on_committed(&mut self, high_watermark: Offset) {
        while self.unreplicated.pop_front_if(|(marker, _)| *marker < high_watermark).is_some() {}
    }

    /// Completes the transaction indexes that sealed segments lack.
    pub fn seal_indexes(&mut self) {
        let sealed = self.segments.all().windows(2).map(|pair| (pair[0].base, pair[1].base));
        self.sealed_indexes.extend(self.producers.aborted_mut().seal(sealed));
    }

    /// Takes the transaction indexes that are to be saved, by base offset. Nothing waits for that,
    /// since recovery rebuilds a missing one.
    pub fn take_sealed_indexes(&mut self) -> Vec<(Offset, Bytes)> {
        std::mem::take(&mut self.sealed_indexes)
    }

    /// The store could not save the transaction index of the segment at `base`.
    pub fn on_index_save_failed(&mut self, base: Offset) {
        self.producers.aborted_mut().unseal(base);
    }

    /// Whether a sealed segment may lack its transaction index.
    pub fn lacks_indexes(&self) -> bool {
        self.producers
            .transactions()
            .aborted()
            .first_unsealed()
            .is_some_and(|marker| marker < self.segments.active().base)
    }

    /// What a clean shutdown saves, in this order. The store refuses the snapshot if it could not
    /// save the epochs.
    pub fn shutdown_files(&self) -> impl Iterator<Item = (String, Bytes)> {
        let epochs = (self.epochs_unsaved || self.epochs_deferred)
            .then(|| self.epoch_checkpoint())
            .map(|file| (file.name, file.bytes));
        epochs.into_iter().chain(self.active_index()).chain([self.snapshot()])
    }

    /// The transaction index of the active segment, if it has entries. It is only for Kafka and its
    /// tools.
    pub fn active_index(&self) -> Option<(String, Bytes)> {
        let base = self.segments.active().base;
        let bytes = self.producers.transactions().aborted().encode_index(base, self.end);
        (!bytes.is_empty()).then(|| (aborted::index_path(&self.name, base), bytes))
    }

    /// Expires the producers that have been idle since `before`.
    pub fn expire_producers(&mut self, before: Timestamp) {
        self.producers.expire(before);
    }

    /// Forgets the older half of the producers that have only a marker in their epoch.
    pub fn evict_marker_only_producers(&mut self) {
        self.producers.evict_marker_only();
    }

    /// Appends `batch` in `epoch`, rolling first if necessary. The store operations are pushed to
    /// `ops` in order. Returns the stamped batch.
    pub fn append_as_leader(
        &mut self,
        batch: &Batch,
        epoch: LeaderEpoch,
        config: &TopicConfig,
        wall: Timestamp,
        ops: &mut Ops,
    ) -> Batch {
        let stamped = batch.stamp(self.end, epoch);
        self.append_stamped(&stamped, config, wall, ops);
        stamped
    }

    /// Appends a batch as its leader stamped it. It starts at the log end offset, or later if
    /// compaction has removed the batches in between.
    pub fn append_stamped(
        &mut self,
        stamped: &Batch,
        config: &TopicConfig,
        wall: Timestamp,
        ops: &mut Ops,
    ) {
        let header = *stamped.header();
        assert!(
            header.base_offset >= self.end,
            "a batch at {} at the end {} of {}",
            header.base_offset,
            self.end,
            self.name
        );
        // A new epoch after a gap is taken to start where the gap starts, because the previous
        // epoch may have ended anywhere in it.
        let gap = self.end;
        if header.base_offset > gap {
            probe!("a follower appends a batch after an offset gap");
            self.has_gaps = true;
        }
        let is_far = |base: Offset| header.last_offset().since(base) > i64::from(i32::MAX);
        if is_far(self.end) {
            // KAFKA-4451: after a large compaction gap, the relative offset would not fit in the
            // previous segment's files.
            probe!("a segment is rolled after an offset gap beyond 32 bits");
            self.end = header.base_offset;
        }
        let active = self.segments.active();
        if is_far(active.base)
            || active.must_roll(&header, config, wall)
            || self.segments.must_roll_untimed(config, wall)
        {
            self.roll_segment(ops);
        }
        let before = self.epochs.latest();
        self.epochs.assign(header.leader_epoch, gap);
        self.file_epochs.assign(header.leader_epoch, gap);
        if self.epochs.latest() != before {
            ops.saves.push(self.epoch_checkpoint());
        }
        self.segments.append(&header);
        self.segments.note_append(wall);
        self.bytes_since_snapshot += u64::from(header.bytes);
        if header.is_control()
            && let Some((oldest, _)) = self.producers.transactions().oldest()
        {
            self.unreplicated.push_back((header.base_offset, oldest));
        }
        self.producers.replay_batch(stamped);
        ops.writes.push(StoreOp::Append {
            log: self.id,
            at: self.end,
            batches: vec![stamped.clone()],
        });
        self.end = header.next_offset();
    }

    /// Seals the active segment, and snapshots the producer state at its end.
    pub fn roll_segment(&mut self, ops: &mut Ops) {
        self.segments.roll(self.end);
        ops.writes.push(StoreOp::Roll { log: self.id, at: self.end });
        self.seal_indexes();
        self.save_producers(ops);
    }

    /// Recovery reads only the batches after the newest snapshot, so none is taken while the leader
    /// epoch checkpoint lacks earlier epochs.
    fn save_producers(&mut self, ops: &mut Ops) {
        mutant!(DiscardUnremembered, return);
        if self.epochs_unsaved {
            return;
        }
        guard!(SnapshotOvertakesEpochs, self.save_deferred_epochs(ops));
        self.snapshots.insert(self.end, false);
        let (name, bytes) = self.snapshot();
        self.bytes_since_snapshot = 0;
        self.snapshot_bytes = bytes.len() as u64;
        ops.saves.push(SmallFile { name, bytes, kind: FileKind::Producers(self.end) });
    }

    /// Takes a producer snapshot within the active segment every `interval` bytes, from which
    /// recovery can begin. Returns the names of the earlier such snapshots that a committed one has
    /// replaced.
    pub fn snapshot_if_due(
        &mut self,
        interval: u64,
        high_watermark: Offset,
        ops: &mut Ops,
    ) -> Vec<String> {
        let is_due = self.bytes_since_snapshot
            >= interval.saturating_mul(1 + self.snapshot_bytes / SNAPSHOT_BYTES_PER_INTERVAL);
        let is_saving = || self.snapshots.values().next_back() == Some(&false);
        if !is_due || self.durability != Durability::Fsync || self.epochs_unsaved || is_saving() {
            return Vec::new();
        }
        probe!("a producer snapshot is taken within a segment");
        let committed = self.committed_snapshot(high_watermark).unwrap_or_default();
        let is_at_base = |at: &Offset| {
            self.segments.all().binary_search_by_key(at, |segment| segment.base).is_ok()
        };
        let replaced: Vec<Offset> = self
            .snapshots
            .extract_if(..committed, |at, _| !is_at_base(at))
            .map(|(at, _)| at)
            .collect();
        self.save_producers(ops);
        replaced.into_iter().map(|at| snapshot_path(&self.name, at)).collect()
    }

    /// The last saved snapshot that is committed and within the durable part of the log. A later
    /// one may still be truncated.
    fn committed_snapshot(&self, high_watermark: Offset) -> Option<Offset> {
        self.snapshots
            .range(..=high_watermark.min(self.durable()))
            .rev()
            .find(|(_, is_saved)| **is_saved)
            .map(|(at, _)| *at)
    }

    /// Records whether the store has saved the epochs.
    pub fn on_epochs_saved(&mut self, is_saved: bool) {
        if !is_saved {
            probe!("the epochs of a log could not be saved");
        }
        self.epochs_unsaved = !is_saved;
    }

    /// Whether the last save of the leader epoch checkpoint failed.
    pub fn has_unsaved_epochs(&self) -> bool {
        self.epochs_unsaved
    }

    /// Saves the epochs, if they could not be saved before.
    pub fn retry_saving_epochs(&mut self, ops: &mut Ops) {
        if self.epochs_unsaved {
            ops.saves.push(self.epoch_checkpoint());
        }
    }

    /// The caller has dropped a save of the epochs, and will call `save_deferred_epochs`.
    pub fn defer_epochs(&mut self) {
        self.epochs_deferred = true;
    }

    /// Saves the leader epoch checkpoint, if a save was deferred.
    pub fn save_deferred_epochs(&mut self, ops: &mut Ops) {
        if std::mem::take(&mut self.epochs_deferred) {
            ops.saves.push(self.epoch_checkpoint());
        }
    }

    /// The producer snapshot, or the leader epochs if those are not saved yet.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn first_shutdown_file(&self) -> (String, Bytes) {
        if self.epochs_unsaved || self.epochs_deferred {
            let SmallFile { name, bytes, .. } = self.epoch_checkpoint();
            return (name, bytes);
        }
        self.snapshot()
    }

    /// Records whether the store has saved the producer snapshot at `at`.
    pub fn on_snapshot_saved(&mut self, at: Offset, is_saved: bool) {
        if is_saved {
            self.snapshots.insert(at, true);
        } else {
            probe!("a producer snapshot could not be saved");
            self.snapshots.remove(&at);
        }
    }

    /// The store has skipped the snapshot at `at` in favor of a later one.
    pub fn forget_snapshot(&mut self, at: Offset) {
        self.snapshots.remove(&at);
    }

    /// Adopts the producers of another copy of this log with the same end offset. The aborted
    /// transactions stay, since they describe this copy's records.
    pub(crate) fn adopt_producers(&mut self, producers: &Producers) {
        let aborted = std::mem::take(self.producers.aborted_mut());
        self.producers = producers.clone();
        *self.producers.aborted_mut() = aborted;
    }

    /// Forgets all snapshots, because it is unknown whether those given to the store became
    /// durable, and that will never be reported.
    pub fn forget_snapshots(&mut self) {
        self.snapshots.clear();
    }

    /// The snapshot file of the producers as of the log's end.
    #[must_use]
    pub fn snapshot(&self) -> (String, Bytes) {
        (snapshot_path(&self.name, self.end), self.producers.encode())
    }

    /// Whether appends are synced before they count as durable.
    pub fn syncs_appends(&self) -> bool {
        self.durability == Durability::Fsync
    }

    /// Whether a sync is due. The caller must then issue it. At most one is in flight, and the next
    /// covers everything appended meanwhile.
    pub fn wants_sync(&mut self) -> bool {
        self.syncs_appends() && self.begin_sync()
    }

    /// Like `wants_sync`, but in either durability mode.
    pub fn begin_sync(&mut self) -> bool {
        let due = !self.syncing && self.synced < self.end;
        self.syncing |= due;
        due
    }

    /// The store has written up to `end`.
    pub fn on_written(&mut self, end: Offset) {
        assert!(
            self.written <= end && end <= self.end,
            "written up to {end}, between {} and {}",
            self.written,
            self.end
        );
        self.written = end;
    }

    /// The store has synced up to `end`.
    pub fn on_synced(&mut self, end: Offset) {
        assert!(end <= self.end, "synced up to {end}, past the end {}", self.end);
        self.syncing = false;
        self.synced = self.synced.max(end);
    }

    /// Moves the start up to `to` (retention, `DeleteRecords`). The segments below stay until they
    /// are discarded.
    pub fn raise_start(&mut self, to: Offset, ops: &mut Ops) {
        if to <= self.start {
            return;
        }
        assert!(to <= self.end, "the start {to} would pass the end {}", self.end);
        self.start = to;
        // If the store recovers the log again, it must start there.
        ops.writes.push(StoreOp::Discard { log: self.id, start: to, below: Offset::ZERO });
        self.epochs.truncate_from_start(to);
    }

    /// Discards the segments below the start offset whose producer state is in a durable snapshot.
    /// After a crash, nothing else would give a producer's next sequence. If there is no such
    /// snapshot, one is taken now and the segments are discarded later. A snapshot that is not
    /// committed, or is above the local durable offset, may be truncated away and does not count.
    pub fn discard_segments(&mut self, high_watermark: Offset, ops: &mut Ops) {
        if let Some(at) = self.committed_snapshot(high_watermark) {
            self.discard_segments_below(at, ops);
        }
        mutant!(DiscardUnremembered, return self.discard_segments_below(self.end, ops));
        let Some(base) =
            self.segments.all().get(1).map(|next| next.base).filter(|base| *base <= self.start)
        else {
            return;
        };
        if self.snapshots.range(base..).next().is_none() {
            probe!("a producer snapshot is taken so that segments can be deleted");
            self.save_producers(ops);
        }
    }

    /// Discards the segments below the start that end at or below `limit`.
    pub fn discard_segments_below(&mut self, limit: Offset, ops: &mut Ops) {
        let below = self.start.min(limit);
        if self.segments.discard(below) {
            self.snapshots = self.snapshots.split_off(&below);
            mutant!(SegmentsStay, let below = Offset::ZERO);
            ops.writes.push(StoreOp::Discard { log: self.id, start: self.start, below });
            self.file_epochs.truncate_from_start(self.segments.all()[0].base);
            // The store deletes their indexes with the segments.
            self.producers.aborted_mut().forget_below(self.segments.all()[0].base);
        }
    }

    /// Removes all leader epochs, because the log has no records of any.
    pub fn clear_epochs(&mut self, ops: &mut Ops) {
        self.epochs = Epochs::default();
        self.file_epochs = Epochs::default();
        ops.saves.push(self.epoch_checkpoint());
    }

    /// A compaction begins, so from now on there may be gaps between batches.
    pub fn expect_gaps(&mut self) {
        self.has_gaps = true;
    }

    /// The inputs that a compaction of this log needs.
    #[must_use]
    pub fn clean_options(
        &self,
        config: &TopicConfig,
        wall: Timestamp,
        key_bytes: u64,
        keeps_tombstones: bool,
    ) -> CleanOptions {
        CleanOptions {
            wall,
            keeps_tombstones,
            delete_retention_ms: config.delete_retention_ms,
            producers: self.producers.ids().collect(),
            segment_bytes: config.segment_bytes,
            key_bytes,
        }
    }

    /// The part that may be compacted, if the log is committed below `limit`.
    #[must_use]
    pub fn dirty_section(
        &self,
        limit: Offset,
        config: &TopicConfig,
        wall: Timestamp,
    ) -> Option<DirtySection> {
        DirtySection::of(&self.segments, self.start, self.cleaned, limit, config, wall)
    }

    /// Applies a complete or partial compaction by the store. The producer snapshots of merged
    /// segments are removed if they are below the newest durable one, and so are their transaction
    /// indexes if they have no aborted records left. Returns the names of those files.
    pub fn on_cleaned(&mut self, cleaned: &Cleaned) -> Vec<String> {
        self.has_gaps |= cleaned.has_gaps;
        self.cleaned = cleaned.dirty;
        let merged = self.segments.replace(&cleaned.segments, cleaned.until);
        let newest = self
            .snapshots
            .iter()
            .rev()
            .find(|(_, is_saved)| **is_saved)
            .map_or(Offset::ZERO, |(at, _)| *at);
        let removed: Vec<Offset> = merged
            .into_iter()
            .filter(|base| *base < newest && self.snapshots.remove(base).is_some())
            .collect();
        let mut forgotten = self.producers.aborted_mut().forget_below(self.cleaned);
        // The store has moved the entries of joined segments into the index of the segment that
        // remains.
        forgotten.retain(|base| {
            self.segments.all().binary_search_by_key(base, |segment| segment.base).is_err()
        });
        let indexes = forgotten.into_iter().map(|base| aborted::index_path(&self.name, base));
        removed.into_iter().map(|at| snapshot_path(&self.name, at)).chain(indexes).collect()
    }

    fn epoch_checkpoint(&self) -> SmallFile {
        SmallFile {
            name: format!("{}/leader-epoch-checkpoint", self.name),
            bytes: self.file_epochs.encode().into(),
            kind: FileKind::Epochs,
        }
    }

    /// Checks the invariants that must hold after every step.
    pub fn check(&self, high_watermark: Offset) {
        assert!(
            self.start <= high_watermark,
            "start {} passed high {high_watermark} of {}",
            self.start,
            self.name
        );
        assert!(
            high_watermark <= self.end,
            "high {high_watermark} passed the end {} of {}",
            self.end,
            self.name
        );
        assert!(
            self.written <= self.end,
            "written {} passed end {} of {}",
            self.written,
            self.end,
            self.name
        );
        assert!(
            self.segments.active().base <= self.end,
            "the active segment begins behind the end of {}",
            self.name
        );
        let is_held = |(_, at): &(LeaderEpoch, Offset)| *at < self.end || *at == self.start;
        assert!(
            self.epochs.entries().last().is_none_or(is_held),
            "{} knows an epoch that begins behind its end {}",
            self.name,
            self.end
        );
    }
}

/// The path of the producer snapshot at offset `at`.
pub fn snapshot_path(folder: &str, at: Offset) -> String {
    format!("{folder}/{:020}.snapshot", at.0)
}

/// A small file of a log's folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallFile {
    /// Its path below the log directory.
    pub name: String,
    /// Its content.
    pub bytes: Bytes,
    /// The kind of content.
    pub kind: FileKind,
}

/// What a small file of a log's folder holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// The leader epochs of all segments.
    Epochs,
    /// The producers as of an offset.
    Producers(Offset),
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_config::Properties;
    use klamm_config::layers::Layers;

    use crate::log::segments::Segment;
    use klamm_protocol::passes;
    use klamm_protocol::testing::numbered;
    use klamm_protocol::testing::panics;
    use klamm_protocol::wire::batch::BatchHeader;

    /// A log that ends at 1, where it was rolled, and is durable up to there. All of it may be
    /// deleted.
    fn rolled() -> Log {
        let mut log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, Recovered::empty());
        let none = Properties::new();
        let config = TopicConfig::new(&none, Layers::of_static(&none));
        let mut ops = Ops::default();
        log.append_as_leader(&numbered(0), LeaderEpoch(0), &config, Timestamp(1000), &mut ops);
        log.roll_segment(&mut ops);
        log.on_written(Offset(1));
        log.on_synced(Offset(1));
        log.raise_start(Offset(1), &mut ops);
        log
    }

    #[test]
    fn segments_of_one_age_roll_at_different_times() {
        let none = Properties::new();
        let rolling = |jitter: &str, age: i64| {
            let own = [("segment.ms", "1000"), ("segment.jitter.ms", jitter)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            let config = TopicConfig::new(&Properties::from(own), Layers::of_static(&none));
            let rolls = |base: &i64| {
                let mut segment = Segment::empty(Offset(*base));
                segment.append(numbered(0).header());
                let next = BatchHeader {
                    base_offset: Offset(base + 1),
                    max_timestamp: Timestamp(1000 + age),
                    ..*numbered(1).header()
                };
                segment.must_roll(&next, &config, Timestamp(1000 + age))
            };
            (0..100).filter(rolls).count()
        };
        assert_eq!([rolling("0", 1000), rolling("0", 1001), rolling("1000", 1001)], [0, 100, 100]);
        assert!(
            (30..70).contains(&rolling("1000", 500)),
            "about half of them: {}",
            rolling("1000", 500)
        );
        assert!(
            (1..20).contains(&rolling("100", 910)),
            "and none long before: {}",
            rolling("100", 910)
        );
        assert_eq!(rolling("100", 900), 0);
    }

    #[test]
    fn an_index_is_not_full_before_it_has_as_many_batches_as_entries() {
        let none = Properties::new();
        let own = [("index.interval.bytes", "0"), ("segment.index.bytes", "24")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = TopicConfig::new(&Properties::from(own), Layers::of_static(&none));
        let mut segment = Segment::empty(Offset(0));
        let rolls = [0, 1, 2, 3].map(|at| {
            let next = BatchHeader { base_offset: Offset(at), ..*numbered(0).header() };
            let rolls = segment.must_roll(&next, &config, Timestamp(1000));
            segment.append(&next);
            rolls
        });
        assert_eq!(rolls, [false, false, false, true]);
    }

    /// KAFKA-4451: files store offsets relative to the segment's base offset, in 32 bits.
    #[test]
    fn a_gap_beyond_32_bits_rolls_a_segment() {
        passes!("a segment is rolled after an offset gap beyond 32 bits");
        let none = Properties::new();
        let config = TopicConfig::new(&none, Layers::of_static(&none));
        let mut log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, Recovered::empty());
        for (base, bases) in
            [(3_000_000_000, vec![0, 3_000_000_000]), (3_000_000_009, vec![0, 3_000_000_000])]
        {
            log.append_stamped(
                &numbered(0).stamp(Offset(base), LeaderEpoch(0)),
                &config,
                Timestamp(1000),
                &mut Ops::default(),
            );
            assert_eq!(
                log.segments().all().iter().map(|segment| segment.base.0).collect::<Vec<_>>(),
                bases
            );
            assert_eq!(log.end(), Offset(base + 1));
        }
        let mut ops = Ops::default();
        log.append_stamped(
            &numbered(0).stamp(Offset(9_000_000_000), LeaderEpoch(1)),
            &config,
            Timestamp(1000),
            &mut ops,
        );
        assert_eq!(
            log.epochs().end_of(LeaderEpoch(0), log.end()),
            (LeaderEpoch(0), Offset(3_000_000_010))
        );
        assert!(matches!(
            ops.writes[..],
            [
                StoreOp::Roll { at: Offset(9_000_000_000), .. },
                StoreOp::Append { at: Offset(9_000_000_000), .. }
            ]
        ));
    }

    #[test]
    fn segments_without_timestamps_do_not_block_retention() {
        let none = Properties::new();
        let own =
            [("retention.ms", "1000")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = TopicConfig::new(&Properties::from(own), Layers::of_static(&none));
        let segment = |base: i64, bytes: u64, time: i64| Segment {
            bytes,
            first_timestamp: Timestamp(time),
            max_timestamp: Timestamp(time),
            ..Segment::empty(Offset(base))
        };
        let mut segments = Segments::new(vec![
            segment(0, 9, -1),
            segment(10, 0, -1),
            segment(20, 9, 5_000),
            segment(30, 9, 9_000),
        ]);
        segments.fill_write_times(Timestamp(5_000));
        let from = |wall| segments.retained_from(Offset(0), Offset(99), &config, Timestamp(wall)).0;
        assert_eq!([from(6_000), from(6_001)], [0, 30]);
    }

    fn discard(log: &mut Log, high_watermark: i64) -> Ops {
        let mut ops = Ops::default();
        log.discard_segments(Offset(high_watermark), &mut ops);
        ops
    }

    const GOES: StoreOp = StoreOp::Discard { log: LogId(1), start: Offset(1), below: Offset(1) };

    #[test]
    fn segments_are_deleted_once_a_snapshot_has_their_producers() {
        let mut log = rolled();
        assert_eq!(discard(&mut log, 1), Ops::default(), "the snapshot of the roll is being saved");
        log.on_snapshot_saved(Offset(1), true);
        assert_eq!(discard(&mut log, 0), Ops::default(), "it may still be truncated");
        assert_eq!(discard(&mut log, 1).writes, [GOES]);
        assert_eq!(log.segments().all().len(), 1);
    }

    #[test]
    fn a_snapshot_within_a_segment_is_removed_only_when_a_later_one_is_committed() {
        let (mut log, none) = (rolled(), Properties::new());
        let config = TopicConfig::new(&none, Layers::of_static(&none));
        let interval = 2 * u64::from(numbered(0).header().bytes);
        // Appends and syncs a batch. Returns whether a snapshot is taken, and those that are
        // removed.
        let append = |log: &mut Log, high_watermark: i64| {
            let mut ops = Ops::default();
            log.append_as_leader(
                &numbered(log.end().0 as i32),
                log.epochs().latest().unwrap(),
                &config,
                Timestamp(1000),
                &mut ops,
            );
            log.on_synced(log.end());
            let removed = log.snapshot_if_due(interval, Offset(high_watermark), &mut ops);
            (!ops.saves.is_empty(), removed)
        };
        assert_eq!(
            [append(&mut log, 0), append(&mut log, 0)],
            [(false, vec![]), (false, vec![])],
            "the roll's is not saved yet"
        );
        log.on_snapshot_saved(Offset(1), true);
        assert_eq!(append(&mut log, 0), (true, vec![]));
        let first = log.end();
        for (high_watermark, removed) in [
            (first, vec![]),
            (first.plus(1), vec![]),
            (first.plus(2), vec![snapshot_path("t-0", first)]),
        ] {
            log.on_snapshot_saved(log.end(), true);
            assert_eq!(
                [append(&mut log, high_watermark.0), append(&mut log, high_watermark.0)],
                [(false, vec![]), (true, removed)]
            );
        }
        assert_eq!(
            log.committed_snapshot(Offset(1)),
            Some(Offset(1)),
            "that of the segment's base stays"
        );
    }

    /// Else a disk that was full at a crash could stay full: no new snapshot can be saved there.
    #[test]
    fn a_snapshot_that_was_recovered_counts() {
        let segments = vec![Segment::empty(Offset(0)), Segment::empty(Offset(1))];
        let found = Recovered {
            start: Offset(1),
            end: Offset(1),
            segments,
            snapshot: Some(Offset(1)),
            ..Recovered::empty()
        };
        let mut log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, found);
        assert_eq!(discard(&mut log, 0), Ops::default(), "it may still be truncated");
        assert_eq!(discard(&mut log, 1).writes, [GOES]);
    }

    /// Seed 42 with three nodes: the log start offset was not durable when the node crashed, and
    /// the checkpoint assigned the first records to the next epoch.
    #[test]
    fn the_epoch_checkpoint_covers_all_existing_segments() {
        let mut epochs = Epochs::default();
        [(11, 0), (12, 2)]
            .iter()
            .for_each(|(epoch, at)| epochs.assign(LeaderEpoch(*epoch), Offset(*at)));
        let text = epochs.encode();
        let found = Recovered { end: Offset(5), epochs, ..Recovered::empty() };
        let mut log = Log::new(LogId(1), "t-0".into(), Durability::Fsync, found);
        log.raise_start(Offset(4), &mut Ops::default());
        assert_eq!(log.epochs().entries(), [(LeaderEpoch(12), Offset(4))]);
        assert_eq!(log.epoch_checkpoint().bytes, text);
    }

    /// Seed 30369 with two nodes: recovery found an epoch but had no space to save it, and a
    /// snapshot made the next recovery skip it.
    #[test]
    fn epochs_that_recovery_could_not_save_are_saved_before_any_snapshot() {
        let mut epochs = Epochs::default();
        epochs.assign(LeaderEpoch(4), Offset(0));
        let found = Recovered { end: Offset(3), epochs, epochs_saved: false, ..Recovered::empty() };
        let mut log = Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, found);
        let mut ops = Ops::default();
        log.roll_segment(&mut ops);
        assert!(ops.saves.is_empty(), "{ops:?}");
        assert_eq!(log.first_shutdown_file().0, "t-0/leader-epoch-checkpoint");
        log.retry_saving_epochs(&mut ops);
        assert!(matches!(&ops.saves[..], [SmallFile { kind: FileKind::Epochs, .. }]), "{ops:?}");
        log.on_epochs_saved(true);
        assert_eq!(log.first_shutdown_file().0, "t-0/00000000000000000003.snapshot");
    }

    /// Seed 2159: the disk was full.
    #[test]
    fn a_snapshot_that_could_not_be_saved_is_taken_again() {
        passes!("a producer snapshot could not be saved");
        passes!("a producer snapshot is taken so that segments can be deleted");
        let mut log = rolled();
        log.on_snapshot_saved(Offset(1), false);
        let again = discard(&mut log, 1);
        assert!(again.writes.is_empty(), "{again:?}");
        let [SmallFile { name, kind: FileKind::Producers(Offset(1)), .. }] = &again.saves[..]
        else {
            panic!("{again:?}")
        };
        assert_eq!(name, "t-0/00000000000000000001.snapshot");
        assert_eq!(discard(&mut log, 1), Ops::default(), "once at a time");
        log.on_snapshot_saved(Offset(1), true);
        assert_eq!(discard(&mut log, 1).writes, [GOES]);
    }

    #[test]
    fn check_detects_offsets_out_of_order() {
        rolled().check(Offset(1));
        panics("start 1 passed high 0", || rolled().check(Offset(0)));
        panics("high 2 passed the end 1", || rolled().check(Offset(2)));
        panics("written 2 passed end 1", || {
            Log { written: Offset(2), ..rolled() }.check(Offset(1))
        });
        let segments = Segments::new(vec![Segment::empty(Offset(2))]);
        panics("the active segment begins behind the end", || {
            Log { segments, ..rolled() }.check(Offset(1))
        });
        let mut epochs = Epochs::default();
        epochs.assign(LeaderEpoch(1), Offset(2));
        panics("knows an epoch that begins behind its end", || {
            Log { epochs, ..rolled() }.check(Offset(1))
        });
    }
}
