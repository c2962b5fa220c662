//! A partition's manifest: its log start offset and its remote segments.
//!
//! Segments never overlap. The first may begin below `start`. They are contiguous, unless records
//! were lost before their upload.

mod rebuild;

pub use rebuild::Rebuilder;

use super::layout::{PartitionDir, SegmentName, sequences};
use super::{RemoteFault, RemoteOp, RemoteOutcome, UNKNOWN_FORMAT, seal, unseal};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use std::collections::VecDeque;
use std::ops::Range;

const MAGIC: &[u8; 4] = b"KLM1";
const PROVISIONAL_MAGIC: &[u8; 4] = b"KLP1";
/// It is followed by the lineage.
const TAKEN_OVER_MAGIC: &[u8; 4] = b"KLT1";
const HEADER_BYTES: usize = 8 + 8 + 4 + 4 + 8 + 8 + 8 + 4;
const ENTRY_BYTES: usize = 8 + 8 + 8 + 4 + 4 + 4 + 8 + 4 + 4;
/// A manifest with at most this many segments is never the base of another.
const SHORT: usize = 8;

/// An entry of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RemoteSegment {
    /// Its first offset.
    pub base: Offset,
    /// The offset after its last.
    pub end: Offset,
    /// Its object.
    pub name: SegmentName,
    /// The size of its batches.
    pub bytes: u32,
    /// The highest timestamp of its records.
    pub max_timestamp: Timestamp,
    /// The size of its index.
    pub index_bytes: u32,
    /// The leader epoch of its first batch.
    pub first_epoch: LeaderEpoch,
    /// The leader epoch of its last batch.
    pub last_epoch: LeaderEpoch,
}

impl RemoteSegment {
    /// The size of its object.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        u64::from(self.bytes) + u64::from(self.index_bytes)
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_i64(self.base.0);
        out.put_i64(self.end.0);
        out.put_u64(self.name.term);
        out.put_u32(self.name.number);
        out.put_u32(self.bytes);
        out.put_u32(self.index_bytes);
        out.put_i64(self.max_timestamp.0);
        out.put_i32(self.first_epoch.0);
        out.put_i32(self.last_epoch.0);
    }

    fn decode(mut entry: &[u8]) -> Self {
        Self {
            base: Offset(entry.get_i64()),
            end: Offset(entry.get_i64()),
            name: SegmentName { term: entry.get_u64(), number: entry.get_u32() },
            bytes: entry.get_u32(),
            index_bytes: entry.get_u32(),
            max_timestamp: Timestamp(entry.get_i64()),
            first_epoch: LeaderEpoch(entry.get_i32()),
            last_epoch: LeaderEpoch(entry.get_i32()),
        }
    }
}

/// An earlier manifest, which lists the segments below `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Base {
    sequence: u64,
    crc: u32,
    end: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Header {
    /// 0 before the first commit.
    sequence: u64,
    term: u64,
    leader_epoch: LeaderEpoch,
    /// The leader epoch in which `end` last rose.
    data_epoch: LeaderEpoch,
    start: Offset,
    end: Offset,
    base: Option<Base>,
    /// A replica may have deleted records beyond `end` before it learned that the topic is tiered.
    is_provisional: bool,
    /// The takeover after which it was written, or 0.
    lineage: u64,
}

/// The next manifest, while it is being committed.
#[derive(Clone, Debug)]
pub struct Update {
    header: Header,
    added: Vec<RemoteSegment>,
    content: Bytes,
}

impl Update {
    /// The sequence number of the new manifest.
    pub fn sequence(&self) -> u64 {
        self.header.sequence
    }

    /// The log start offset of the new manifest.
    pub fn start(&self) -> Offset {
        self.header.start
    }

    /// The number of segments that it adds.
    pub fn added(&self) -> usize {
        self.added.len()
    }

    /// The operation that commits it. That fails if another writer has used the sequence number.
    pub fn put(&self, dir: PartitionDir) -> RemoteOp {
        RemoteOp::Put {
            key: dir.manifest(self.header.sequence),
            content: vec![self.content.clone()],
            is_exclusive: true,
        }
    }
}

/// What the bucket holds of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    header: Header,
    segments: VecDeque<RemoteSegment>,
    bytes: u64,
    /// Why it was rebuilt, until that is committed.
    rebuilt: Option<String>,
}

impl Manifest {
    /// The state before the first commit, for a log that starts at `start`.
    #[must_use]
    pub fn empty(start: Offset) -> Self {
        let none = LeaderEpoch(-1);
        let header = Header {
            sequence: 0,
            term: 0,
            leader_epoch: none,
            data_epoch: none,
            start,
            end: start,
            base: None,
            is_provisional: false,
            lineage: 0,
        };
        Self { header, segments: VecDeque::new(), bytes: 0, rebuilt: None }
    }

    /// Like `empty`, for a topic that was tiered after its creation.
    pub fn provisional(start: Offset) -> Self {
        let empty = Self::empty(start);
        Self { header: Header { is_provisional: true, ..empty.header }, ..empty }
    }

    /// Whether a replica may have deleted records beyond its end, before the topic was tiered.
    pub fn is_provisional(&self) -> bool {
        self.header.is_provisional
    }

    /// It reaches the bucket with the next commit.
    pub fn set_provisional(&mut self, is_provisional: bool) {
        self.header.is_provisional = is_provisional;
    }

    /// The log start offset, for a leader whose local log starts at `local_start`. If that is
    /// beyond a provisional manifest, the records below it were deleted, and a replica that had
    /// missed the deletion has uploaded some of them.
    pub fn start_with(&self, local_start: Offset) -> Offset {
        if self.header.is_provisional && self.end() < local_start {
            local_start
        } else {
            self.start()
        }
    }

    /// What was wrong with the stored manifest, if this one was rebuilt from the segments.
    #[must_use]
    pub fn rebuilt(&self) -> Option<&str> {
        self.rebuilt.as_deref()
    }

    /// Leaves a gap in place of a segment that is lost.
    pub fn forget(&mut self, name: SegmentName) {
        if let Some(lost) = self
            .segments
            .binary_search_by_key(&name, |it| it.name)
            .ok()
            .and_then(|at| self.segments.remove(at))
        {
            self.bytes -= u64::from(lost.bytes);
            self.header.base = None;
        }
    }

    fn may_be_base(&self) -> bool {
        self.header.base.is_some_and(|base| base.sequence == self.header.sequence)
    }

    /// The takeover after which it was written, or 0.
    pub fn lineage(&self) -> u64 {
        self.header.lineage
    }

    /// Takes over a manifest of another lineage, whose leader epochs mean nothing here. The next
    /// update must be a claim.
    pub fn adopt(&mut self, lineage: u64, epoch: LeaderEpoch) {
        let data_epoch = self.header.data_epoch.min(epoch);
        self.header = Header {
            lineage,
            leader_epoch: epoch,
            data_epoch,
            is_provisional: false,
            ..self.header
        };
    }

    /// The ranges of offsets below `until` that no segment has, although they are not deleted.
    pub fn gaps(&self, until: Offset) -> impl Iterator<Item = Range<Offset>> {
        let ends =
            [self.start()].into_iter().chain(self.segments.iter().map(|segment| segment.end));
        let bases = self.segments.iter().map(|segment| segment.base).chain([until]);
        ends.zip(bases).map(move |(end, base)| end..base.min(until)).filter(|gap| !gap.is_empty())
    }

    /// Where the records from before `epoch` end, or the log start offset if they are deleted.
    #[must_use]
    pub(crate) fn end_before(&self, epoch: LeaderEpoch) -> Offset {
        self.segments
            .iter()
            .find(|segment| segment.first_epoch >= epoch)
            .map_or(self.end(), |segment| segment.base)
    }

    /// The log start offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.header.start
    }

    /// The first offset that is neither uploaded nor deleted.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.header.end
    }

    /// The leader epoch of its writer. No record in the bucket has a higher one.
    #[must_use]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.header.leader_epoch
    }

    /// Its segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> &VecDeque<RemoteSegment> {
        &self.segments
    }

    /// The size of all their batches.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the manifest object with this sequence number is needed to load this state.
    #[must_use]
    pub fn needs(&self, sequence: u64) -> bool {
        sequence == self.header.sequence
            || self.header.base.is_some_and(|base| base.sequence == sequence)
    }

    /// Whether it lists the segment.
    #[must_use]
    pub fn lists(&self, name: SegmentName) -> bool {
        self.segments.binary_search_by_key(&name, |segment| segment.name).is_ok()
    }

    /// The operation that creates its first copy in another folder.
    #[must_use]
    pub fn copy_to(&self, dir: PartitionDir) -> RemoteOp {
        self.encode(
            Header {
                sequence: self.header.sequence + 1,
                base: None,
                is_provisional: false,
                lineage: 0,
                ..self.header
            },
            Vec::new(),
        )
        .put(dir)
    }

    /// The sequence number of the manifest with which its writer claimed the partition.
    pub fn term(&self) -> u64 {
        self.header.term
    }

    /// The leader epoch in which its end offset last advanced.
    pub fn data_epoch(&self) -> LeaderEpoch {
        self.header.data_epoch
    }

    /// The segments that end after `offset`.
    pub fn segments_from(&self, offset: Offset) -> impl Iterator<Item = &RemoteSegment> + Clone {
        self.segments.range(self.segments.partition_point(|segment| segment.end <= offset)..)
    }

    /// Forgets the offsets from `end` on. The next update must be a claim.
    pub fn truncate(&mut self, end: Offset) {
        while let Some(segment) = self.segments.pop_back_if(|segment| segment.base >= end) {
            self.bytes -= u64::from(segment.bytes);
        }
        if let Some(last) = self.segments.back_mut() {
            last.end = last.end.min(end);
        }
        // A replica may have deleted its copy of the forgotten records because they were uploaded.
        self.header = Header {
            start: self.header.start.min(end),
            end,
            base: None,
            is_provisional: false,
            ..self.header
        };
    }

    /// The update that fences all earlier writers, and raises the log start offset.
    pub fn claim(&self, leader_epoch: LeaderEpoch, start: Offset) -> Update {
        self.extend(
            Header { term: self.header.sequence + 1, leader_epoch, ..self.header },
            start,
            Vec::new(),
        )
    }

    /// The update that adds segments and raises the log start offset. It is not provisional if it
    /// reaches `deletable`.
    pub fn update(&self, start: Offset, added: Vec<RemoteSegment>, deletable: Offset) -> Update {
        let is_provisional = self.header.is_provisional
            && added.last().map_or(self.end(), |last| last.end) < deletable;
        self.extend(Header { is_provisional, ..self.header }, start, added)
    }

    fn extend(&self, before: Header, start: Offset, added: Vec<RemoteSegment>) -> Update {
        let start = start.max(before.start);
        let end = added.last().map_or(start, |last| last.end).max(start).max(before.end);
        let data_epoch = if end > before.end { before.leader_epoch } else { before.data_epoch };
        self.encode(
            Header { sequence: before.sequence + 1, data_epoch, start, end, ..before },
            added,
        )
    }

    /// With n segments, about one update in √n lists them all, so the average size is proportional
    /// to √n.
    fn encode(&self, mut header: Header, added: Vec<RemoteSegment>) -> Update {
        let is_useful = |base: &Base| {
            base.end > header.start
                && self.segments_from(base.end).count() + added.len()
                    <= SHORT.max(self.segments.len().isqrt())
        };
        header.base = header.base.filter(is_useful);
        let mut out = BytesMut::new();
        if header.lineage == 0 {
            out.put_slice(if header.is_provisional { PROVISIONAL_MAGIC } else { MAGIC });
        } else {
            out.put_slice(TAKEN_OVER_MAGIC);
            out.put_u64(header.lineage);
        }
        out.put_u64(header.sequence);
        out.put_u64(header.term);
        out.put_i32(header.leader_epoch.0);
        out.put_i32(header.data_epoch.0);
        out.put_i64(header.start.0);
        out.put_i64(header.end.0);
        out.put_u64(header.base.map_or(0, |base| base.sequence));
        out.put_u32(header.base.map_or(0, |base| base.crc));
        let from = header.base.map_or(header.start, |base| base.end);
        let new = added.iter().filter(|segment| segment.end > from);
        for segment in self.segments_from(from).chain(new) {
            segment.encode(&mut out);
        }
        Update { header, added, content: seal(out) }
    }

    /// Applies a committed update. Returns the segments that are no longer listed.
    pub fn apply(&mut self, update: Update) -> Vec<SegmentName> {
        self.header = update.header;
        self.rebuilt = None;
        for segment in update.added {
            self.push(segment);
        }
        let dropped = self.drop_deleted();
        self.offer_as_base(&update.content);
        dropped
    }

    fn push(&mut self, segment: RemoteSegment) {
        // Doubling would waste too much of a long list.
        if self.segments.len() == self.segments.capacity() {
            self.segments.reserve_exact(1 + self.segments.len() / 8);
        }
        self.segments.push_back(segment);
        self.bytes += u64::from(segment.bytes);
    }

    fn drop_deleted(&mut self) -> Vec<SegmentName> {
        let mut dropped = Vec::new();
        while let Some(segment) =
            self.segments.pop_front_if(|segment| segment.end <= self.header.start)
        {
            self.bytes -= u64::from(segment.bytes);
            dropped.push(segment.name);
        }
        dropped
    }

    /// Makes the manifest that was just committed or loaded the base of the next ones, if it is
    /// complete and long.
    fn offer_as_base(&mut self, content: &[u8]) {
        if self.header.base.is_none() && self.segments.len() > SHORT {
            self.header.base = Some(Base {
                sequence: self.header.sequence,
                crc: stored_crc(content),
                end: self.header.end,
            });
        }
    }

    /// Reads one object. If it has a base, the segments and the end of that are missing.
    fn decode(sequence: u64, content: &[u8]) -> Result<Self, String> {
        let magic = [PROVISIONAL_MAGIC, TAKEN_OVER_MAGIC]
            .into_iter()
            .find(|magic| content.starts_with(*magic))
            .unwrap_or(MAGIC);
        let mut content = unseal(content, magic)?;
        let lineage = if magic == TAKEN_OVER_MAGIC {
            content.try_get_u64().map_err(|_| "it is incomplete")?
        } else {
            0
        };
        let (mut fields, entries) =
            content.split_at_checked(HEADER_BYTES).ok_or("it is incomplete")?;
        let header = Header {
            sequence: fields.get_u64(),
            term: fields.get_u64(),
            leader_epoch: LeaderEpoch(fields.get_i32()),
            data_epoch: LeaderEpoch(fields.get_i32()),
            start: Offset(fields.get_i64()),
            end: Offset(fields.get_i64()),
            base: Some(Base {
                sequence: fields.get_u64(),
                crc: fields.get_u32(),
                end: Offset::UNKNOWN,
            })
            .filter(|base| base.sequence > 0),
            is_provisional: magic == PROVISIONAL_MAGIC,
            lineage,
        };
        if header.sequence != sequence
            || !entries.len().is_multiple_of(ENTRY_BYTES)
            || !(Offset::ZERO..=header.end).contains(&header.start)
        {
            return Err("its fields contradict each other".to_owned());
        }
        let segments: VecDeque<_> = entries
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .map(|entry| RemoteSegment::decode(entry))
            .collect();
        Ok(Self {
            header,
            bytes: segments.iter().map(|segment| u64::from(segment.bytes)).sum(),
            segments,
            rebuilt: None,
        })
    }
}

fn stored_crc(content: &[u8]) -> u32 {
    content.last_chunk().map_or(0, |crc| u32::from_be_bytes(*crc))
}

/// Finds and reads the newest manifest of a partition. It fails if a writer replaces that
/// meanwhile, and can then be repeated.
#[derive(Clone, Debug)]
pub struct ManifestLoader {
    dir: PartitionDir,
    /// The sequence number of the object that is being read.
    reading: Option<u64>,
    /// The newest manifest, while its base is being read.
    head: Option<Box<Manifest>>,
}

/// What a [`ManifestLoader`] needs or has found.
#[derive(Debug)]
pub enum LoadStep<Loader = ManifestLoader> {
    /// Perform this, and pass its outcome to the loader.
    Next(Loader, RemoteOp),
    /// The manifest, if there is one.
    Done(Option<Manifest>),
}

/// Why a manifest was not loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// One line.
    pub why: String,
    /// If an object is corrupt or missing, a hash of what was read.
    damage: Option<u64>,
}

impl From<Unreadable> for String {
    fn from(error: Unreadable) -> Self {
        error.why
    }
}

impl ManifestLoader {
    /// A loader, and its first operation.
    #[must_use]
    pub fn start(dir: PartitionDir) -> (Self, RemoteOp) {
        (Self { dir, reading: None, head: None }, RemoteOp::List { dir: dir.manifests() })
    }

    /// Takes the outcome of its last operation.
    ///
    /// # Errors
    /// The operation failed, or the manifest is corrupt.
    pub fn advance(self, outcome: RemoteOutcome) -> Result<LoadStep, Unreadable> {
        let Some(sequence) = self.reading else {
            let failed = |fault| Unreadable {
                why: format!("cannot list {}: {fault}", self.dir.manifests()),
                damage: None,
            };
            let names = outcome.map_err(failed)?.into_names();
            return Ok(sequences(&names)
                .max()
                .map_or(LoadStep::Done(None), |newest| self.read(newest, None)));
        };
        let error = |why: String, damage| Unreadable {
            why: format!("cannot read {}: {why}", self.dir.manifest(sequence)),
            damage,
        };
        let content = outcome
            .map_err(|fault| {
                error(fault.to_string(), (fault == RemoteFault::NotFound).then_some(0))
            })?
            .into_content();
        let unreadable = |why: String| {
            let hash = (content.len() as u64) << 32 | u64::from(crc32c::crc32c(&content));
            let damage = (why != UNKNOWN_FORMAT).then_some(hash);
            error(why, damage)
        };
        let mut manifest = Manifest::decode(sequence, &content).map_err(unreadable)?;
        match (&self.head, manifest.header.base) {
            (None, Some(base)) => return Ok(self.read(base.sequence, Some(Box::new(manifest)))),
            (None, None) => manifest.offer_as_base(&content),
            (Some(head), None)
                if head.header.base.is_some_and(|base| base.crc == stored_crc(&content)) =>
            {
                let base = head.header.base.map(|base| Base { end: manifest.header.end, ..base });
                manifest.header = Header { base, ..head.header };
                head.segments.iter().for_each(|segment| manifest.push(*segment));
                manifest.drop_deleted();
            }
            (Some(_), _) => {
                return Err(unreadable(
                    "it is not the base that the newest manifest names".to_owned(),
                ));
            }
        }
        Ok(LoadStep::Done(Some(manifest)))
    }

    fn read(&self, sequence: u64, head: Option<Box<Manifest>>) -> LoadStep {
        LoadStep::Next(
            Self { dir: self.dir, reading: Some(sequence), head },
            RemoteOp::Get { key: self.dir.manifest(sequence) },
        )
    }
}
