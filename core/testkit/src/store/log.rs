//! One log of the in-memory store.

use bytes::Bytes;
use klamm_log::log::Recovered;
use klamm_log::log::producers::Producers;
use klamm_log::log::segments::Segment;
use klamm_log::store::{FoundTime, Located, Region, StoreFault};
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::scan::find_time;
use klamm_protocol::wire::work::Work;

/// A log, as a list of batches. Tests inspect and corrupt its public fields.
#[derive(Clone, Debug, Hash)]
pub struct MemoryLog {
    /// Its log directory.
    pub dir: DirId,
    /// Its folder.
    pub name: String,
    /// The id of its topic.
    pub topic: Uuid,
    /// The written batches.
    pub batches: Vec<Batch>,
    /// The number of batches that survive a power loss.
    pub synced: usize,
    /// Where it is corrupt, until it is restarted.
    pub corruption: Corruption,
    /// The offset at which it was created or last restarted.
    pub origin: Offset,
    start: Offset,
    /// The base offsets of its segments. Never empty.
    segments: Vec<Offset>,
    /// A full disk has refused a write, and the log has not been reopened since.
    pub(super) is_closed: bool,
}

/// The corrupt batches of a log, by what finds them.
#[derive(Clone, Debug, Default, Hash)]
pub struct Corruption {
    /// Recovery fails at this offset.
    pub on_recovery: Option<Offset>,
    /// `Locate` and `Load` fail at this offset.
    pub on_read: Option<Offset>,
    /// A bit of this batch's records is flipped. `Load` fails, but its region is sent.
    pub records: Option<BatchHeader>,
}

fn damaged(at: Offset) -> StoreFault {
    StoreFault::Damaged { at, why: "a bit has rotted".to_owned() }
}

impl MemoryLog {
    /// An empty log that starts and ends at `at`.
    #[must_use]
    pub fn new(dir: DirId, name: &str, topic: Uuid, at: Offset) -> Self {
        Self {
            dir,
            name: name.to_owned(),
            topic,
            batches: Vec::new(),
            synced: 0,
            corruption: Corruption::default(),
            origin: at,
            start: at,
            segments: vec![at],
            is_closed: false,
        }
    }

    /// The log start offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The base offset of its first segment.
    #[must_use]
    pub fn base(&self) -> Offset {
        self.segments[0]
    }

    /// The log end offset.
    #[must_use]
    pub fn end(&self) -> Offset {
        let active = *self.segments.last().expect("a log has a segment");
        self.batches.last().map_or(active, |batch| batch.header().next_offset().max(active))
    }

    /// Completes a sync that began when the log had this many batches. Returns the synced end.
    pub fn sync(&mut self, batches: usize) -> Offset {
        self.synced = self.synced.max(batches.min(self.batches.len()));
        self.batches.get(self.synced).map_or(self.end(), |next| next.header().base_offset)
    }

    /// Loses all but the first `kept` batches in a power loss. The log start offset survives.
    pub fn lose_power(&mut self, kept: usize) {
        let Some(lost) = self.batches.get(kept) else { return };
        let (to, start) = (lost.header().base_offset, self.start);
        if to < start { self.restart(start) } else { self.truncate(to) }
    }

    pub(super) fn roll(&mut self, at: Offset) {
        self.segments.push(at);
    }

    pub(super) fn truncate(&mut self, to: Offset) {
        self.batches.retain(|batch| batch.header().next_offset() <= to);
        self.segments.retain(|base| *base <= to);
        if self.segments.is_empty() {
            self.segments.push(to);
        }
        self.start = self.start.min(self.end());
    }

    pub(super) fn restart(&mut self, at: Offset) {
        *self = Self::new(self.dir, &self.name, self.topic, at);
    }

    pub(super) fn discard(&mut self, start: Offset, below: Offset) {
        let sealed = self.segments[1..].partition_point(|next| *next <= below);
        self.segments.drain(..sealed);
        let base = self.base();
        let deleted = self.batches.partition_point(|batch| batch.header().next_offset() <= base);
        self.batches.drain(..deleted);
        self.synced = self.synced.saturating_sub(deleted);
        self.start = self.start.max(start);
    }

    /// Opens the log, with its newest producer snapshot. Afterwards all of it is synced.
    pub(super) fn recover(
        &mut self,
        snapshot: Option<(Offset, Producers)>,
    ) -> Result<Recovered, StoreFault> {
        self.is_closed = false;
        self.synced = self.batches.len();
        if let Some(at) = self.corruption.on_recovery {
            return Err(damaged(at));
        }
        let mut found = Recovered {
            start: self.start,
            end: self.end(),
            segments: self.segments.iter().copied().map(Segment::empty).collect(),
            snapshot: snapshot.as_ref().map(|(at, _)| *at),
            ..Recovered::empty()
        };
        let (replay_from, producers) = snapshot.unwrap_or_default();
        found.producers = producers;
        for batch in &self.batches {
            let header = batch.header();
            found.epochs.assign(header.leader_epoch, header.base_offset);
            if header.next_offset() > replay_from {
                found.producers.replay_batch(batch);
            }
            found.segments[self.segment_of(header.base_offset)].append(header);
        }
        found.epochs.truncate_from_start(self.start);
        Ok(found)
    }

    /// The index of the segment that holds an offset.
    fn segment_of(&self, offset: Offset) -> usize {
        self.segments[1..].partition_point(|next| *next <= offset)
    }

    /// The batches from the one that holds `from`, as far as they end at or below `until`.
    fn range(&self, from: Offset, until: Offset) -> impl Iterator<Item = &Batch> {
        self.batches.iter().filter(move |batch| {
            let next = batch.header().next_offset();
            from < next && next <= until
        })
    }

    pub(super) fn load(
        &self,
        from: Offset,
        until: Offset,
        batches_max: usize,
    ) -> Result<Vec<Batch>, StoreFault> {
        if from < self.base() {
            return Err(StoreFault::Gone);
        }
        let batches: Vec<Batch> = self.range(from, until).take(batches_max).cloned().collect();
        let Corruption { on_read, records, .. } = self.corruption;
        for header in batches.iter().map(Batch::header) {
            if on_read == Some(header.base_offset) || records == Some(*header) {
                return Err(damaged(header.base_offset));
            }
        }
        Ok(batches)
    }

    /// A region's position is the base offset of its first batch, and its length is the number of
    /// its batches.
    pub(super) fn locate(
        &self,
        log: LogId,
        from: Offset,
        until: Offset,
    ) -> Result<Option<Located>, StoreFault> {
        if from < self.base() {
            return Err(StoreFault::Gone);
        }
        if let Some(at) = self.corruption.on_read.filter(|at| (from..until).contains(at)) {
            return Err(damaged(at));
        }
        let next_segment = self.segments.get(self.segment_of(from) + 1);
        let until = next_segment.map_or(until, |next| until.min(*next));
        let batches: Vec<&Batch> = self.range(from, until).collect();
        let Some((first, last)) = batches.first().zip(batches.last()) else { return Ok(None) };
        let first = first.header().base_offset;
        let region = Region {
            log,
            segment: first,
            version: 0,
            position: u64::try_from(first.0).expect("offsets are not negative"),
            len: u32::try_from(batches.len()).expect("the log is short"),
            checksum: 0,
        };
        Ok(Some(Located { region, first, next: last.header().next_offset() }))
    }

    /// The bytes of a region.
    pub(super) fn read(&self, region: &Region) -> Bytes {
        let first = Offset(i64::try_from(region.position).expect("it is an offset"));
        let mut bytes = Vec::new();
        for batch in self.range(first, Offset(i64::MAX)).take(region.len as usize) {
            for piece in batch.pieces() {
                bytes.extend_from_slice(piece);
            }
            if self.corruption.records == Some(*batch.header()) {
                *bytes.last_mut().expect("a batch is not empty") ^= 1;
            }
        }
        bytes.into()
    }

    pub(super) fn find_time(
        &self,
        time: Timestamp,
        from: Offset,
        until: Offset,
    ) -> Option<FoundTime> {
        self.batches.iter().find_map(|batch| {
            let (offset, time) =
                find_time(batch, time, from, &mut Work::unlimited()).ok()?.ok()??;
            let epoch = batch.header().leader_epoch;
            (offset < until).then_some(FoundTime { offset, time, epoch })
        })
    }
}
